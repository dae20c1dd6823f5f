//! Each request is counted once from either perspective, whichever ends report it.

use xds_api::maille::v1::traffic_request::Perspective;

use super::*;
use crate::traffic::Coverage;

/// Checks both perspectives on one report of the client `web-1` and one of the server `api-1`.
#[track_caller]
fn check_once(
    client: Option<(Series, TrafficStats)>,
    server: Option<(Series, TrafficStats)>,
    expected: &str,
) {
    let mut histories = Vec::new();
    for (party, report) in [(pod("web", 1), client), (pod("api", 1), server)] {
        histories.extend(report.map(|(series, stats)| reporting(party, 0..10, series, stats)));
    }
    let mut scenario = Scenario::at(10, histories);
    for perspective in [Perspective::Server, Perspective::Client] {
        scenario.request.set_perspective(perspective);
        check(&scenario, &[expected]);
    }
}

fn seven(series: Series) -> Option<(Series, TrafficStats)> {
    Some((series, requests(7)))
}

fn seven_denied(series: Series) -> Option<(Series, TrafficStats)> {
    let stats = TrafficStats {
        denied: 7,
        ..requests(7)
    };
    Some((series, stats))
}

fn client_with(mesh: api::Mesh) -> Party {
    Party {
        mesh: mesh.into(),
        ..pod("web", 1)
    }
}

fn unmeshed(owner: &str) -> Party {
    Party {
        mesh: api::Mesh::None.into(),
        identity: String::new(),
        ..pod(owner, 1)
    }
}

/// Returns a series as `xds::loads` builds it.
fn load_report(server: Party, coverage: Coverage) -> Series {
    Series {
        coverage,
        ..outbound(server, false)
    }
}

#[test]
fn request_is_counted_once_for_every_pair_of_ends() {
    let native = || outbound(pod("api", 1), true);
    let loads = || load_report(pod("api", 1), Coverage::BothEnds);
    for (client, server) in [
        (seven(native()), seven(inbound(pod("web", 1)))),
        (
            seven(loads()),
            seven(inbound(client_with(api::Mesh::Envoy))),
        ),
        (seven(loads()), seven(inbound(client_with(api::Mesh::Grpc)))),
        (None, seven(inbound(unmeshed("web")))),
        (seven(outbound(unmeshed("api"), false)), None),
        (seven(load_report(unmeshed("api"), Coverage::OneEnd)), None),
        // The server has an Envoy, which does not report inbound traffic.
        (seven(outbound(pod("api", 1), false)), None),
    ] {
        check_once(client, server, "web-1 > api-1: 7 in 10 s");
    }
}

#[test]
fn denial_is_counted_once_for_every_kind_of_client() {
    for (client, party) in [
        (seven_denied(outbound(pod("api", 1), true)), pod("web", 1)),
        // Envoy reports a denial as a success.
        (
            seven(load_report(pod("api", 1), Coverage::BothEnds)),
            client_with(api::Mesh::Envoy),
        ),
        (None, unmeshed("web")),
    ] {
        let server = seven_denied(inbound(party));
        check_once(client, server, "web-1 > api-1: 7 in 10 s, 7 denied");
    }
}

#[test]
fn retried_request_counts_once_at_the_client_and_per_attempt_at_the_server() {
    let (web, server) = (pod("web", 1), pod("api", 1));
    let sent = outbound(server.clone(), true);
    let histories = vec![
        reporting(web.clone(), 0..10, sent, requests(1)),
        reporting(server, 0..10, inbound(web), requests(3)),
    ];
    let mut scenario = Scenario::at(10, histories);
    check(&scenario, &["web-1 > api-1: 3 in 10 s"]);
    scenario.request.set_perspective(Perspective::Client);
    check(&scenario, &["web-1 > api-1: 1 in 10 s"]);
}
