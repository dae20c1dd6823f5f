//! Tests for the load table's windows, retention and limits.

use std::time::Duration;

use tokio::time::Instant;
use xds_api::maille::v1 as api;

use super::super::RETENTION;
use super::super::report::{InFlight, LoadCounts, LoadReport, LoadTarget, TargetLoad};
use super::super::table::{BUCKET_WIDTH, LoadQuery, LoadTable, LoadTableFull, MAX_STREAMS};
use crate::names::ServicePortRef;
use controller_model::Name;

const INTERVAL: Duration = Duration::from_secs(10);
const MINUTE: Duration = Duration::from_secs(60);
/// Reports for this port are for a pod addressed by IP.
const POD_PORT: u16 = 9999;

struct Fixture {
    table: LoadTable,
    /// The most recently opened stream, which reports and disconnects.
    stream: u64,
    now: Instant,
}

impl Fixture {
    fn new() -> Self {
        let now = Instant::now();
        Self {
            table: LoadTable::new(INTERVAL, now),
            stream: 0,
            now,
        }
    }

    fn advance(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
    }

    fn connect(&mut self, client: &str) -> Result<(), LoadTableFull> {
        let name = Name::new("shop", client);
        self.stream = self.table.open_stream(&name, "envoy", self.now)?;
        Ok(())
    }

    fn disconnect(&mut self, client: &str) {
        self.table
            .close_stream(&Name::new("shop", client), self.stream);
    }

    /// Reports `issued` requests to each of one service's `ports`.
    fn report(&mut self, client: &str, ports: &[u16], issued: u64) -> usize {
        let line = |port: &u16| TargetLoad {
            target: LoadTarget {
                port: ServicePortRef::new("shop", "api", *port),
                pod: (*port == POD_PORT).then(|| Name::new("shop", "api-1")),
            },
            counts: LoadCounts {
                issued,
                ..LoadCounts::default()
            },
            in_flight: InFlight {
                requests: issued,
                connections: 0,
            },
        };
        let report = LoadReport {
            loads: ports.iter().map(line).collect(),
            interval: INTERVAL,
        };
        self.table
            .record(&Name::new("shop", client), self.stream, report, self.now)
    }

    fn query(&mut self, request: &api::LoadsRequest) -> (Vec<api::Load>, Vec<api::Reporter>, bool) {
        let query = LoadQuery {
            window: MINUTE,
            request,
        };
        self.table.query(&query, self.now)
    }

    /// Returns the issued requests, in-flight requests and measured seconds of the only load.
    fn single_load(&mut self) -> Option<(u64, u64, u64)> {
        let (loads, _, _) = self.query(&api::LoadsRequest::default());
        assert!(loads.len() < 2, "{loads:?}");
        let load = loads.first()?;
        Some((load.issued, load.in_progress, load.measured_millis / 1_000))
    }
}

#[test]
fn window_sums_the_reports_within_it() {
    let mut fixture = Fixture::new();
    fixture.connect("web-1").unwrap();
    assert_eq!(fixture.single_load(), None);
    for _ in 0..3 {
        fixture.advance(10);
        fixture.report("web-1", &[80], 5);
    }
    assert_eq!(fixture.single_load(), Some((15, 5, 30)));
    for _ in 0..10 {
        fixture.advance(10);
        fixture.report("web-1", &[80], 5);
    }
    // Six reports of ten seconds each.
    assert_eq!(fixture.single_load(), Some((30, 5, 60)));
    fixture.advance(9);
    assert_eq!(fixture.single_load(), Some((30, 5, 60)));
}

#[test]
fn in_flight_counts_of_two_clusters_for_a_port_are_summed() {
    let mut fixture = Fixture::new();
    fixture.connect("web-1").unwrap();
    for _ in 0..2 {
        fixture.advance(10);
        fixture.report("web-1", &[80, 80], 5);
    }
    assert_eq!(fixture.single_load(), Some((20, 10, 20)));
}

#[test]
fn in_flight_counts_persist_until_their_stream_reports_or_closes() {
    let mut fixture = Fixture::new();
    fixture.connect("web-1").unwrap();
    let first = fixture.stream;
    fixture.advance(10);
    fixture.report("web-1", &[80], 5);
    // A second stream, as a proxyless gRPC app opens for another target.
    fixture.connect("web-1").unwrap();
    fixture.report("web-1", &[], 0);
    assert_eq!(fixture.single_load(), Some((5, 5, 10)));
    fixture.stream = first;
    fixture.disconnect("web-1");
    assert_eq!(fixture.single_load(), Some((5, 0, 10)));
}

#[test]
fn connected_client_without_reports_counts_as_idle() {
    let mut fixture = Fixture::new();
    fixture.connect("web-1").unwrap();
    fixture.advance(10);
    fixture.report("web-1", &[80], 5);
    fixture.advance(30);
    assert_eq!(fixture.single_load(), Some((5, 5, 30)));
    fixture.report("web-1", &[], 0);
    assert_eq!(fixture.single_load(), Some((5, 0, 40)));
    fixture.advance(40);
    assert_eq!(fixture.single_load(), None);
    let (_, reporters, _) = fixture.query(&api::LoadsRequest::default());
    assert!(reporters[0].reports);
}

#[test]
fn reports_of_a_disconnected_client_remain_until_they_expire() {
    let mut fixture = Fixture::new();
    fixture.connect("web-1").unwrap();
    fixture.advance(10);
    fixture.report("web-1", &[80], 5);
    fixture.disconnect("web-1");
    fixture.advance(50);
    assert_eq!(fixture.single_load(), Some((5, 0, 10)));
    fixture.advance(20);
    assert_eq!(fixture.single_load(), None);
    let (_, reporters, _) = fixture.query(&api::LoadsRequest::default());
    assert_eq!(reporters.len(), 1);
    assert!(!reporters[0].reports);
    fixture.advance(RETENTION.as_secs());
    let (_, reporters, _) = fixture.query(&api::LoadsRequest::default());
    assert!(reporters.is_empty());
}

#[test]
fn client_that_disconnects_without_reporting_is_evicted_at_once() {
    let mut fixture = Fixture::new();
    fixture.connect("web-1").unwrap();
    fixture.disconnect("web-1");
    let (_, reporters, _) = fixture.query(&api::LoadsRequest::default());
    assert!(reporters.is_empty());
}

#[test]
fn filters_exclude_other_clients_and_services() {
    let mut fixture = Fixture::new();
    fixture.connect("web-1").unwrap();
    fixture.connect("web-2").unwrap();
    fixture.advance(10);
    fixture.report("web-1", &[80, POD_PORT], 5);
    fixture.report("web-2", &[80], 5);
    let mut count = |change: fn(&mut api::LoadsRequest)| {
        let mut request = api::LoadsRequest::default();
        change(&mut request);
        let (loads, reporters, _) = fixture.query(&request);
        (loads.len(), reporters.len())
    };
    assert_eq!(count(|_| ()), (3, 2));
    assert_eq!(count(|request| request.client = "web-1".into()), (2, 1));
    assert_eq!(
        count(|request| request.client_namespace = "pay".into()),
        (0, 0)
    );
    assert_eq!(count(|request| request.service = "api".into()), (3, 2));
    assert_eq!(count(|request| request.service = "db".into()), (0, 2));
    assert_eq!(count(|request| request.service = "api-1".into()), (1, 2));
    assert_eq!(
        count(|request| request.service_namespace = "pay".into()),
        (0, 2)
    );
}

#[test]
fn streams_per_workload_are_limited() {
    let mut fixture = Fixture::new();
    for _ in 0..MAX_STREAMS {
        fixture.connect("web-1").unwrap();
    }
    assert_eq!(fixture.connect("web-1"), Err(LoadTableFull::Streams));
    fixture.connect("web-2").unwrap();
    fixture.disconnect("web-1");
    fixture.connect("web-1").unwrap();
}

#[test]
fn clients_are_limited() {
    let mut fixture = Fixture::new();
    let results = (0..).map(|number| fixture.connect(&format!("w{number}")));
    assert_eq!(results.take_while(Result::is_ok).count(), 65_536);
    assert_eq!(fixture.connect("another"), Err(LoadTableFull::Clients));
    fixture.disconnect("w0");
    fixture.connect("another").unwrap();
}

#[test]
fn replaced_pods_do_not_lock_out_new_ones() {
    let mut fixture = Fixture::new();
    for number in 0..70_000 {
        let pod = format!("w{number}");
        fixture.connect(&pod).unwrap();
        fixture.report(&pod, &[80], 1);
        fixture.disconnect(&pod);
    }
    assert_eq!(fixture.connect("new"), Ok(()));
}

#[test]
fn targets_are_limited_per_client_and_in_total_and_drops_are_reported() {
    let mut fixture = Fixture::new();
    let ports: Vec<u16> = (1..=2_049).collect();
    for client in 0..16 {
        let client = format!("w{client}");
        fixture.connect(&client).unwrap();
        assert_eq!(fixture.report(&client, &ports, 1), 1);
    }
    fixture.connect("another").unwrap();
    assert_eq!(fixture.report("another", &[1, 2, 3], 1), 3);
    // Existing targets are still updated.
    assert_eq!(fixture.report("w0", &[1, 2, 3], 1), 0);
    let (loads, _, full) = fixture.query(&api::LoadsRequest::default());
    assert_eq!((loads.len(), full), (32_768, true));
    // Expiry frees capacity.
    fixture.advance(RETENTION.as_secs() + BUCKET_WIDTH.as_secs());
    assert_eq!(fixture.report("another", &[1, 2, 3], 1), 0);
    let (_, _, full) = fixture.query(&api::LoadsRequest::default());
    assert!(!full);
}
