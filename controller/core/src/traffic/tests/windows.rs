//! Windows, rates, open connections, expiry and the timeline.

use super::*;

/// Returns the history of `api-<number>`, which receives one request a second from `web-1`.
fn server(number: u32, seconds: Range<i64>) -> History {
    let series = inbound(pod("web", 1));
    reporting(pod("api", number), seconds, series, requests(10))
}

#[test]
fn window_ends_at_the_last_report() {
    for now in [120, 125, 130] {
        let scenario = Scenario::at(now, vec![server(1, 0..120)]);
        check(&scenario, &["web-1 > api-1: 60 in 60 s"]);
    }
}

#[test]
fn young_workload_is_measured_since_its_first_report() {
    let scenario = Scenario::at(120, vec![server(1, 100..120)]);
    check(&scenario, &["web-1 > api-1: 20 in 20 s"]);
}

#[test]
fn replaced_workload_does_not_inflate_the_rate_of_its_owner() {
    let histories = vec![disconnected(server(1, 0..90)), server(2, 90..120)];
    let mut scenario = Scenario::at(120, histories);
    let pods = ["web-1 > api-1: 30 in 60 s", "web-1 > api-2: 30 in 30 s"];
    check(&scenario, &pods);
    scenario.request = grouped_by(Granularity::Owner);
    check(&scenario, &["web > api: 60 in 60 s"]);
}

#[test]
fn workload_that_moved_between_controllers_keeps_its_rate() {
    let mut scenario = Scenario::at(120, vec![disconnected(server(1, 0..90))]);
    scenario.controllers.push(vec![server(1, 90..120)]);
    check(&scenario, &["web-1 > api-1: 60 in 60 s"]);
}

#[test]
fn open_connections_are_those_of_the_last_report() {
    let open = |seconds: Range<i64>| {
        let stats = TrafficStats {
            connections_open: 3,
            ..requests(10)
        };
        reporting(pod("api", 1), seconds, inbound(pod("web", 1)), stats)
    };
    let mut closed = open(0..50);
    closed.record(Vec::new(), (50_000, 60_000), true);
    for (histories, expected) in [
        (vec![open(0..60)], "60 in 60 s, 3 open"),
        (vec![closed], "50 in 60 s"),
        (vec![disconnected(open(0..60))], "60 in 60 s"),
        (
            vec![disconnected(open(0..30)), open(30..60)],
            "60 in 60 s, 3 open",
        ),
    ] {
        let expected = format!("web-1 > api-1: {expected}");
        check(&Scenario::at(60, histories), &[expected.as_str()]);
    }
}

#[test]
fn reports_leave_the_window_and_then_expire() {
    let mut scenario = Scenario::at(910, vec![disconnected(server(1, 0..20))]);
    scenario.controllers[0][0].expire(10_000);
    check(&scenario, &[]);
    scenario.request.window_seconds = 900;
    check(&scenario, &["web-1 > api-1: 10 in 900 s"]);
    let history = &mut scenario.controllers[0][0];
    assert_eq!((history.slots().count(), history.is_unused()), (1, false));
    history.expire(20_000);
    assert_eq!((history.bytes(), history.is_unused()), (0, true));
}

#[test]
fn timeline_adds_the_rates_of_all_workloads_and_controllers() {
    let mut scenario = Scenario::at(60, vec![server(1, 0..60), server(2, 20..40)]);
    scenario.controllers.push(vec![server(3, 30..60)]);
    for (step, expected) in [
        (0, ""),
        (10, "10:1 20:1 30:2 40:3 50:2 60:2"),
        (20, "20:1 40:2.5 60:2"),
    ] {
        scenario.request.step_seconds = step;
        let points = scenario.run().timeline.into_iter();
        let points: Vec<String> = points
            .map(|point| {
                format!(
                    "{}:{}",
                    point.time,
                    (point.requests * 100.0).round() / 100.0
                )
            })
            .collect();
        assert_eq!(points.join(" "), expected);
    }
}
