//! Tests of the translation with stats recorded from Envoy 1.40.
#![allow(clippy::unwrap_used)]

use super::*;

fn nonzero_series(text: &str) -> String {
    let translated = parse_envoy_stats(text, &super::Metrics::new())
        .encode()
        .unwrap();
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

/// The sample has eight requests, an enforced limit of five and an audited limit of one.
#[test]
fn rate_limited_requests_count_by_mode_and_rejections_as_errors() {
    let series = nonzero_series(include_str!("recorded/rate_limited.txt"));
    let is_relevant = |line: &&str| !line.starts_with("maille_request");
    let found: Vec<&str> = series.lines().filter(is_relevant).collect();
    let expected = [
        r#"maille_authorizations_total{decision="allow",port="80",policy="other",peer="other"} 8"#,
        r#"maille_errors_total{direction="inbound",service="shop/one:80",reason="rate_limited"} 3"#,
        r#"maille_rate_limited_total{policy="other",mode="audit"} 4"#,
        r#"maille_rate_limited_total{policy="other",mode="enforce"} 3"#,
    ];
    assert_eq!(found, expected);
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
