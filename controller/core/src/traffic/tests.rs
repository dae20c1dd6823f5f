//! Tests of the pure parts: histories are filled with reports, and queried at a given time.
#![allow(clippy::unwrap_used)]

mod archive;
mod counting;
mod limits;
mod resolution;
mod selectors;
mod taps;
mod visibility;
mod windows;

use std::ops::Range;
use std::time::Duration;

use xds_api::maille::v1::party::Kind;
use xds_api::maille::v1::traffic_request::Granularity;
use xds_api::maille::v1::{
    self as api, Direction, Flow, Party, TrafficRequest, TrafficResponse, TrafficRow, TrafficStats,
};

use super::history::History;
use super::query::Query;
use super::table::Clock;
use super::{Series, TrafficAccess, TrafficTotals, Visibility, validate_request};
use controller_model::testing::TestLog;

const INTERVAL: Duration = Duration::from_secs(10);

/// Returns the pod `shop/<owner>-<number>`, which has a native sidecar.
fn pod(owner: &str, number: u32) -> Party {
    Party {
        kind: Kind::Workload.into(),
        namespace: "shop".to_owned(),
        name: format!("{owner}-{number}"),
        owner_kind: "Deployment".to_owned(),
        owner_name: owner.to_owned(),
        identity: format!("spiffe://test.mesh/ns/shop/sa/{owner}"),
        mesh: api::Mesh::Native.into(),
        ..Party::default()
    }
}

/// Returns a server's series. The traffic uses mTLS if the client has an identity.
fn inbound(client: Party) -> Series {
    let flow = Flow {
        mtls: !client.identity.is_empty(),
        client: Some(client),
        ..Flow::default()
    };
    Series::native(Direction::Inbound, flow, false)
}

/// Returns a native client's series.
fn outbound(server: Party, reported_by_server: bool) -> Series {
    let flow = Flow {
        mtls: !server.identity.is_empty(),
        server: Some(server),
        ..Flow::default()
    };
    Series::native(Direction::Outbound, flow, reported_by_server)
}

fn requests(requests: u64) -> TrafficStats {
    TrafficStats {
        requests,
        ..TrafficStats::default()
    }
}

/// Returns the history of a connected workload that has not reported yet.
fn connected(party: Party) -> History {
    let mut history = History::default();
    history.set_party(party);
    history.streams = 1;
    history
}

/// Returns the history of a connected workload that reported `stats` every ten of these seconds.
fn reporting(party: Party, seconds: Range<i64>, series: Series, stats: TrafficStats) -> History {
    let mut history = connected(party);
    for start in seconds.step_by(10) {
        let period = (start * 1_000, (start + 10) * 1_000);
        history.record(vec![(series.clone(), stats.clone())], period, true);
    }
    history
}

fn disconnected(mut history: History) -> History {
    history.streams = 0;
    history
}

/// Returns a request for the default window of one minute.
fn grouped_by(granularity: Granularity) -> TrafficRequest {
    TrafficRequest {
        clients: granularity.into(),
        servers: granularity.into(),
        ..TrafficRequest::default()
    }
}

/// A query, and the histories that it runs on.
struct Scenario {
    /// The histories of each controller.
    controllers: Vec<Vec<History>>,
    request: TrafficRequest,
    access: TrafficAccess,
    /// The time of the query in seconds, both since the controllers started and as Unix time.
    now: i64,
}

impl Scenario {
    /// Creates a query by workload on one controller, for a user who may view everything.
    fn at(now: i64, histories: Vec<History>) -> Self {
        Self {
            controllers: vec![histories],
            request: grouped_by(Granularity::Workload),
            access: TrafficAccess::all(),
            now,
        }
    }

    fn run(&self) -> TrafficResponse {
        let log = TestLog::new();
        let request = validate_request(self.request.clone()).unwrap();
        let clock = Clock {
            now: self.now * 1_000,
            unix_now: self.now * 1_000,
            interval: 10_000,
        };
        let query = Query::new(log.state.mesh(), &request, &self.access, clock, self.now);
        let mut merged = TrafficTotals::new(&request, INTERVAL);
        for histories in &self.controllers {
            let mut totals = TrafficTotals::new(&request, INTERVAL);
            for history in histories {
                query.add(history, &mut totals);
            }
            merged.add_response(totals.finish().unwrap());
        }
        merged.finish().unwrap()
    }
}

/// Checks the sorted rows of a query.
#[track_caller]
fn check(scenario: &Scenario, expected: &[&str]) {
    let mut rows: Vec<String> = scenario.run().rows.iter().map(describe).collect();
    rows.sort();
    assert_eq!(rows, expected, "{:?}", scenario.request);
}

/// Formats a row as `web-1 > api-1: 60 in 60 s`, with its denials and open connections if any.
fn describe(row: &TrafficRow) -> String {
    let name = |party: Option<Party>| {
        let party = party.unwrap();
        let kind = format!("{:?}", party.kind());
        let mut names = [party.name, party.owner_name, party.address].into_iter();
        names.find(|name| !name.is_empty()).unwrap_or(kind)
    };
    let (flow, stats) = (row.flow.clone().unwrap(), row.stats.clone().unwrap());
    let (client, server) = (name(flow.client), name(flow.server));
    let seconds = row.measured_millis / 1_000;
    let mut text = format!("{client} > {server}: {} in {seconds} s", stats.requests);
    for (count, label) in [(stats.denied, "denied"), (stats.connections_open, "open")] {
        if count > 0 {
            text.push_str(&format!(", {count} {label}"));
        }
    }
    text
}
