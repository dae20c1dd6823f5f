#![allow(clippy::unwrap_used)]

use super::table::{MAX_DETAILED_FLOWS, MAX_NAMED_FLOWS};
use super::*;
use crate::telemetry::metrics::{Direction, Metrics, RequestLabels, RequestMetrics};
use crate::telemetry::record::{DENIED, EndReason};
use crate::telemetry::recorder::Recorder;
use http::{Request, StatusCode};
use xds_api::maille::v1::tap_filter::StatusRange;
use xds_api::maille::v1::{ProxyTap, TapFilter, TrafficStats};

const WEB: &str = "spiffe://mesh.local/ns/shop/sa/web";

fn request_metrics() -> Arc<RequestMetrics> {
    Metrics::new().requests(RequestLabels {
        direction: Direction::Inbound,
        service: String::new(),
        route: String::new(),
        backend: String::new(),
        peer: String::new(),
    })
}

/// Records an inbound `GET` from `identity`, which is empty for plaintext.
fn request(monitor: &TrafficMonitor, identity: &str, target: &str, status: u16) {
    let metrics = request_metrics();
    let mut record = Record::new(Direction::Inbound, RecordKind::Http, "shop/api:80".into());
    record.client.identity = (!identity.is_empty()).then(|| identity.into());
    record.status = StatusCode::from_u16(status).ok();
    record.reason = (status == 403).then_some(EndReason::Failed(DENIED));
    let request = Request::get(target).header("authorization", "s3cret");
    let request = request.header("accept", "*/*").body(()).unwrap();
    Recorder::request(record, &metrics, monitor).inspect(&request);
}

fn total(flows: &[ObservedFlow]) -> TrafficStats {
    let mut total = TrafficStats::default();
    let all = flows.iter().filter_map(|flow| flow.stats.as_ref());
    all.for_each(|stats| total.merge(stats));
    total
}

fn tap(monitor: &TrafficMonitor, config: ProxyTap) -> ActiveTaps {
    let mut taps = ActiveTaps::new(monitor.clone());
    taps.replace(vec![ProxyTap {
        max_events_per_second: 10,
        visible_headers: vec!["Accept".to_owned()],
        ..config
    }]);
    taps
}

#[test]
fn a_full_table_merges_flows_and_keeps_exact_totals() {
    let monitor = TrafficMonitor::default();
    for number in 0..2 * MAX_DETAILED_FLOWS {
        let path = format!("/{}/{}", "a".repeat(number % 100), "b".repeat(number / 100));
        request(&monitor, "", &path, 404);
    }
    request(&monitor, WEB, "/checkout", 500);
    for number in 0..2 * MAX_NAMED_FLOWS {
        request(&monitor, &format!("{WEB}-{number}"), "/", 403);
    }
    let flows = monitor.take_flows();
    assert_eq!(flows.len(), MAX_NAMED_FLOWS + 1);
    let stats = total(&flows);
    let counts = (stats.succeeded(), stats.failed, stats.denied);
    assert_eq!(counts, (1_024, 1, 2_048));
    let mut flows = flows.into_iter().filter_map(|flow| flow.flow);
    let failed = flows.find(|flow| flow.error == "HTTP 500").unwrap();
    assert_eq!(failed.operation, "GET /checkout");
    assert_eq!(failed.client.unwrap().identity, WEB, "a scan hides no peer");
    assert_eq!(monitor.take_flows(), []);
}

#[test]
fn a_call_that_is_cancelled_at_its_deadline_has_failed() {
    let exceeded = "gRPC DEADLINE_EXCEEDED";
    // The timeout, whether the headers arrived, and the error of a call cancelled after 195 ms.
    for (timeout, has_headers, expected) in [
        ("200m", true, exceeded),
        ("200000u", false, exceeded),
        ("5M", true, ""),
        ("5M", false, "cancelled"),
        ("99999999H", true, ""),
        ("m", true, ""),
    ] {
        let monitor = TrafficMonitor::default();
        let mut record = Record::new(Direction::Inbound, RecordKind::Grpc, "shop/api:80".into());
        record.reason = Some(EndReason::Cancelled);
        record.status = has_headers.then_some(StatusCode::OK);
        record.grpc_status = has_headers.then_some(crate::telemetry::recorder::GRPC_CANCELLED);
        let mut recorder = Recorder::request(record, &request_metrics(), &monitor);
        let request = Request::post("/a.B/C").header("grpc-timeout", timeout);
        recorder.inspect(&request.body(()).unwrap());
        recorder.record.started -= std::time::Duration::from_millis(195);
        drop(recorder);
        let flow = monitor.take_flows().remove(0).flow.unwrap();
        assert_eq!(flow.error, expected, "{timeout}, {has_headers}");
    }
}

#[test]
fn an_open_connection_reports_its_bytes_in_every_period() {
    let (monitor, metrics) = (TrafficMonitor::default(), Metrics::new());
    let start = || {
        let record = Record::new(
            Direction::Outbound,
            RecordKind::Connection,
            "shop/db:5432".into(),
        );
        Recorder::connection(record, &metrics, &monitor)
    };
    let check = |expected: [u64; 4]| {
        let it = total(&monitor.take_flows());
        let actual = [
            it.connections,
            it.connections_open,
            it.client_bytes,
            it.server_bytes,
        ];
        assert_eq!(actual, expected);
    };
    drop(start());
    check([0; 4]);
    let mut recorder = start();
    let open = recorder.open(&metrics);
    open.metrics.read.inc_by(5);
    check([1, 1, 5, 0]);
    open.metrics.written.inc_by(7);
    drop((open, recorder));
    check([0, 0, 0, 7]);
    assert_eq!(monitor.take_flows(), []);
}

#[test]
fn tap_filters_apply_to_the_completed_request() {
    let check = |change: fn(&mut ProxyTap, &mut TapFilter), expected: &[&str]| {
        let (mut config, mut filter) = Default::default();
        change(&mut config, &mut filter);
        config.filter = Some(filter);
        let monitor = TrafficMonitor::default();
        let mut taps = tap(&monitor, config);
        request(&monitor, WEB, "/a?key=s3cret", 200);
        request(&monitor, WEB, "/b", 503);
        request(&monitor, "", "/c", 403);
        let events = taps.take_reports().remove(0).events;
        let paths: Vec<&str> = events.iter().map(|event| &*event.path).collect();
        assert_eq!(paths, expected);
    };
    check(|_, _| (), &["/a?key=*", "/b", "/c"]);
    check(
        |_, it| it.statuses = vec![StatusRange { min: 500, max: 599 }],
        &["/b"],
    );
    check(|_, it| it.failed = true, &["/b"]);
    check(|_, it| it.denied = true, &["/c"]);
    check(|_, it| it.or_denied = true, &["/c"]);
    check(
        |_, it| (it.failed, it.or_denied) = (true, true),
        &["/b", "/c"],
    );
    check(|_, it| it.path_prefix = "/a".to_owned(), &["/a?key=*"]);
    check(|_, it| it.path_prefix = "/a?key=s".to_owned(), &[]);
    check(|_, it| it.method = "POST".to_owned(), &[]);
    check(|_, it| it.min_duration_micros = 600_000_000, &[]);
    check(|it, _| it.peers = vec![String::new()], &["/c"]);
    check(
        |it, _| it.peers = vec!["spiffe://*".to_owned()],
        &["/a?key=*", "/b"],
    );
    check(
        |it, _| it.set_direction(xds_api::maille::v1::Direction::Outbound),
        &[],
    );
}

#[test]
fn an_unread_tap_drops_events_and_hides_header_values() {
    let monitor = TrafficMonitor::default();
    let mut taps = tap(&monitor, ProxyTap::default());
    (0..100).for_each(|_| request(&monitor, WEB, "/", 200));
    let report = taps.take_reports().remove(0);
    assert_eq!((report.events.len(), report.dropped), (5, 95));
    let headers = report.events[0].headers.iter();
    let headers: Vec<_> = headers.map(|it| (&*it.name, it.value.as_deref())).collect();
    assert_eq!(headers, [("authorization", None), ("accept", Some("*/*"))]);
    assert_eq!(taps.take_reports(), []);
    drop(taps);
    assert!(!monitor.is_tapped());
}

#[test]
fn a_counting_tap_is_not_rate_limited() {
    let monitor = TrafficMonitor::default();
    let config = ProxyTap {
        count: true,
        ..ProxyTap::default()
    };
    let mut taps = tap(&monitor, config);
    (0..100).for_each(|id| request(&monitor, WEB, &format!("/users/{id}"), 200));
    let report = taps.take_reports().remove(0);
    assert_eq!(
        (report.counts.len(), total(&report.counts).requests),
        (1, 100)
    );
}
