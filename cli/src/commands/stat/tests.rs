//! Tests of request building and response formatting.

use clap::Parser;

use super::*;
use crate::args::{Arguments, Command};

fn request_names(words: &str) -> [String; 4] {
    let words = ["maille", "stat"]
        .into_iter()
        .chain(words.split_whitespace());
    let Ok(Command::Stat(args)) = Arguments::try_parse_from(words).map(|one| one.command) else {
        panic!("not a valid stat command line");
    };
    let request = request(&args);
    [
        request.service_namespace,
        request.service,
        request.client_namespace,
        request.client,
    ]
}

#[test]
fn unqualified_name_uses_the_selected_namespace() {
    assert_eq!(request_names("-n shop"), ["shop", "", "", ""]);
    assert_eq!(request_names("-A"), ["", "", "", ""]);
    assert_eq!(request_names("-n shop svc/web"), ["shop", "web", "", ""]);
    assert_eq!(
        request_names("-n shop --from web-1"),
        ["shop", "", "shop", "web-1"]
    );
    assert_eq!(
        request_names("-n shop --from pay/db-1"),
        ["shop", "", "pay", "db-1"]
    );
    assert_eq!(request_names("-n shop --to pay/db"), ["pay", "db", "", ""]);
    assert_eq!(
        request_names("-n shop workload/web-1 --to pay/db"),
        ["pay", "db", "shop", "web-1"]
    );
    assert_eq!(request_names("-n shop workload"), ["", "", "shop", ""]);
}

fn loads() -> Vec<api::Load> {
    let native = api::Load {
        client: "shop/web-1".to_owned(),
        kind: "maille-proxy".to_owned(),
        service: "shop/api".to_owned(),
        port: 80,
        issued: 100,
        succeeded: 90,
        failed: 10,
        timed: 100,
        total_seconds: 0.5,
        measured_millis: 50_000,
        ..api::Load::default()
    };
    let envoy = api::Load {
        client: "shop/web-2".to_owned(),
        kind: "envoy".to_owned(),
        issued: 60,
        succeeded: 60,
        in_progress: 3,
        timed: 0,
        failed: 0,
        total_seconds: 0.0,
        measured_millis: 60_000,
        ..native.clone()
    };
    let opaque = api::Load {
        client: String::new(),
        kind: String::new(),
        service: "shop/db".to_owned(),
        port: 5432,
        connections_opened: 4,
        connections_open: 2,
        measured_millis: 60_000,
        ..api::Load::default()
    };
    let pod = api::Load {
        pod: "shop/db-0".to_owned(),
        ..opaque.clone()
    };
    let standalone = api::Load {
        service: "shop/job-1".to_owned(),
        pod: "shop/job-1".to_owned(),
        port: 9000,
        ..opaque.clone()
    };
    vec![native, envoy, opaque, pod, standalone]
}

#[test]
fn rows_are_grouped_by_service_client_or_pair() {
    let render = |end, by_peer| table(end, by_peer, &loads()).render(by_peer);
    insta::assert_snapshot!("services", render(StatKind::Service, false));
    insta::assert_snapshot!("workloads", render(StatKind::Workload, false));
    insta::assert_snapshot!("apart", render(StatKind::Service, true));
}

#[test]
fn success_rate_is_100_percent_only_without_failures() {
    let check = |kind: &str, [succeeded, failed, dropped]: [u64; 3], expected: Option<&str>| {
        let mut totals = LoadTotals::default();
        totals.add(&api::Load {
            kind: kind.to_owned(),
            succeeded,
            failed,
            dropped,
            ..api::Load::default()
        });
        assert_eq!(totals.success().as_deref(), expected);
    };
    check("maille-proxy", [0, 0, 0], None);
    check("maille-proxy", [100_000, 0, 0], Some("100.00%"));
    check("maille-proxy", [99_999, 1, 0], Some("99.99%"));
    check("maille-proxy", [1, 0, 19], Some("5.00%"));
    check(ENVOY_AGENT, [1, 19, 19], Some("5.00%"));
}

#[test]
fn json_output_lists_each_client_with_null_for_unknown_rates() {
    let response = to_output(api::LoadsResponse {
        window_seconds: 60,
        loads: loads(),
        reporters: vec![api::Reporter {
            client: "shop/web-3".to_owned(),
            kind: "gRPC".to_owned(),
            ..api::Reporter::default()
        }],
        ..api::LoadsResponse::default()
    });
    insta::assert_json_snapshot!(response);
}

#[test]
fn notes_list_reporters_and_missing_data() {
    let reporter = |client: &str, kind: &str, reports| api::Reporter {
        client: client.to_owned(),
        kind: kind.to_owned(),
        reports,
        age_millis: 0,
    };
    let mut response = api::LoadsResponse {
        window_seconds: 60,
        ..api::LoadsResponse::default()
    };
    assert_eq!(
        notes(&response),
        ["no proxy reported traffic in the last 60 s"]
    );
    response.reporters = vec![
        reporter("shop/a", "maille-proxy", true),
        reporter("shop/b", "envoy", true),
        reporter("shop/c", "maille-proxy", true),
    ];
    let not_reporting = (0..7).map(|number| reporter(&format!("shop/m{number}"), "gRPC", false));
    response.reporters.extend(not_reporting);
    response.silent_controllers = vec!["c2".to_owned()];
    response.full_controllers = vec!["c1".to_owned()];
    assert_eq!(
        notes(&response),
        [
            "the last 60 s, as reported by 1 envoy, 2 maille-proxy",
            "connected, but not reporting: shop/m0 (gRPC), shop/m1 (gRPC), shop/m2 (gRPC), shop/m3 (gRPC), shop/m4 (gRPC) and 2 more",
            "c2 did not respond: the traffic reported to it is missing",
            "c1 reached its limit for traffic reports: some traffic is missing",
        ]
    );
}

#[test]
fn an_empty_result_waits_only_for_a_report_that_is_due() {
    let check = |loads: usize, age: Option<u64>, waited: u64, expected: bool| {
        let response = api::LoadsResponse {
            loads: vec![api::Load::default(); loads],
            reporters: vec![api::Reporter {
                reports: age.is_some(),
                age_millis: age.unwrap_or_default() * 1_000,
                ..api::Reporter::default()
            }],
            ..api::LoadsResponse::default()
        };
        let is_due = is_report_due(&response, Duration::from_secs(waited));
        assert_eq!(is_due, expected, "{response:?} after {waited} s");
    };
    check(0, Some(4), 0, true);
    check(0, Some(9), 5, true);
    // There is traffic to show.
    check(1, Some(4), 0, false);
    // The proxy has reported since the command started.
    check(0, Some(1), 7, false);
    // It has stopped reporting, or never did.
    check(0, Some(12), 0, false);
    check(0, None, 0, false);
}
