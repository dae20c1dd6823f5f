//! Tests of the translation with stats recorded from Envoy 1.40.
#![allow(clippy::unwrap_used)]

use super::*;

fn nonzero_series(text: &str) -> String {
    let translated = parse_envoy_stats(text).encode().unwrap();
    let is_nonzero = |line: &&str| !line.starts_with('#') && !line.ends_with(" 0");
    let mut series: Vec<&str> = translated.lines().filter(is_nonzero).collect();
    // The order within a family is that of a hash table.
    series.sort_unstable();
    series.join("\n")
}

#[test]
fn outbound_requests() {
    insta::assert_snapshot!(nonzero_series(include_str!("recorded/caller.txt")));
}

#[test]
fn inbound_requests() {
    insta::assert_snapshot!(nonzero_series(include_str!("recorded/server.txt")));
}

#[test]
fn opaque_connections() {
    insta::assert_snapshot!(nonzero_series(include_str!("recorded/opaque.txt")));
}

#[test]
fn durations_from_under_a_millisecond_to_a_second() {
    insta::assert_snapshot!(nonzero_series(include_str!("recorded/times.txt")));
}

#[test]
fn shadow_denials_count_as_audit_decisions() {
    let text = "authz.rbac.shadow_denied: 2\nhttp.app/shop/one:80.rbac.shadow_denied: 3\n";
    let series = |port: u16, count: u64| {
        format!(
            "maille_authorizations_total{{decision=\"audit\",port=\"{port}\",policy=\"other\",peer=\"other\"}} {count}"
        )
    };
    assert_eq!(
        nonzero_series(text),
        format!("{}\n{}", series(0, 2), series(80, 3))
    );
}

#[test]
fn injected_aborts_count_as_faults_and_as_errors() {
    let expected = [
        r#"maille_errors_total{direction="outbound",service="shop/web:80",reason="fault"} 7"#,
        r#"maille_faults_injected_total{service="shop/web:80",policy="other",fault="abort"} 7"#,
    ];
    let text = "http.shop/web:80.fault.aborts_injected: 7\n";
    assert_eq!(nonzero_series(text), expected.join("\n"));
}

#[test]
fn malformed_stats_are_ignored() {
    for text in [
        "",
        "<html>",
        "http.shop/web_80.downstream_rq_2xx: many",
        "a: 1\n  totals=1,1:1",
    ] {
        assert_eq!(nonzero_series(text), "", "{text}");
    }
}
