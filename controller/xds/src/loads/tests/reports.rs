//! Tests for parsing valid and invalid load reports.

use std::time::Duration;

use xds_api::envoy::config::endpoint::v3::{
    ClusterStats, EndpointLoadMetricStats, UpstreamLocalityStats,
};
use xds_api::google::protobuf;
use xds_api::load_metrics::RESPONSE_SECONDS;

use super::super::report::{
    InFlight, LoadCounts, LoadTarget, MAX_CLUSTERS, MAX_LOCALITIES, MAX_METRICS, TargetLoad, parse,
};
use crate::names::ServicePortRef;
use crate::scope::Dialect;
use crate::translate::native::tests::sample;
use controller_model::testing::TestLog;
use controller_model::testing::observe::{headless_shop, shop};
use controller_model::{Command, Name, Observe};

/// Returns a locality with all counters set.
pub(super) fn locality() -> UpstreamLocalityStats {
    UpstreamLocalityStats {
        total_successful_requests: 5,
        total_requests_in_progress: 3,
        total_error_requests: 2,
        total_issued_requests: 8,
        total_active_connections: 1,
        total_new_connections: 4,
        total_fail_connections: 6,
        load_metric_stats: vec![EndpointLoadMetricStats {
            metric_name: RESPONSE_SECONDS.to_owned(),
            num_requests_finished_with_metric: 7,
            total_metric_value: 0.5,
        }],
        ..UpstreamLocalityStats::default()
    }
}

pub(super) fn cluster(name: &str, localities: Vec<UpstreamLocalityStats>) -> ClusterStats {
    ClusterStats {
        cluster_name: name.to_owned(),
        upstream_locality_stats: localities,
        total_dropped_requests: 9,
        load_report_interval: Some(protobuf::Duration {
            seconds: 10,
            nanos: 500_000_000,
        }),
        ..ClusterStats::default()
    }
}

fn check(dialect: Dialect, name: &str, expected: Option<(LoadCounts, InFlight)>) {
    let log = sample();
    let stats = [cluster(name, vec![locality(), locality()])];
    let report = parse(log.state.mesh(), dialect, &stats).unwrap();
    assert_eq!(report.interval, Duration::from_millis(10_500));
    let line = |(counts, in_flight)| TargetLoad {
        target: LoadTarget {
            port: ServicePortRef::new("shop", "web", 80),
            pod: None,
        },
        counts,
        in_flight,
    };
    assert_eq!(
        report.loads,
        expected.map(line).into_iter().collect::<Vec<_>>(),
        "{dialect:?} {name}"
    );
}

#[test]
fn cluster_maps_to_a_service_port_and_localities_are_summed() {
    let requests = LoadCounts {
        issued: 16,
        succeeded: 10,
        failed: 4,
        dropped: 9,
        ..LoadCounts::default()
    };
    let in_flight = InFlight {
        requests: 6,
        connections: 0,
    };
    check(Dialect::Envoy, "shop/web:80", Some((requests, in_flight)));
    check(Dialect::Grpc, "shop/web:80", Some((requests, in_flight)));
    let native = LoadCounts {
        timed: 14,
        seconds: 1.0,
        connections: 8,
        connections_failed: 12,
        ..requests
    };
    let with_connections = InFlight {
        requests: 6,
        connections: 2,
    };
    check(
        Dialect::Native,
        "shop/web:80",
        Some((native, with_connections)),
    );
}

#[test]
fn envoy_opaque_connections_are_not_counted_as_requests() {
    let opaque = LoadCounts {
        connections: 16,
        dropped: 9,
        ..LoadCounts::default()
    };
    let in_flight = InFlight {
        requests: 0,
        connections: 6,
    };
    check(Dialect::Envoy, "shop/web:80/tcp", Some((opaque, in_flight)));
    check(Dialect::Native, "shop/web:80/tcp", None);
}

#[test]
fn clusters_that_are_not_services_are_ignored() {
    for name in [
        "",
        "agent",
        "passthrough",
        "app/shop/web-1:8080",
        "shop/web:8888",
        "shop/nobody:80",
        "pay/web:80",
    ] {
        check(Dialect::Envoy, name, None);
    }
}

#[test]
fn pod_addressed_by_ip_is_reported_with_its_service() {
    let check = |observed: Observe, dialect: Dialect, name: &str, expected: Option<(&str, u16)>| {
        let mut log = TestLog::new();
        log.run(Command::Observe(observed)).into_result().unwrap();
        let report = parse(
            log.state.mesh(),
            dialect,
            &[cluster(name, vec![locality()])],
        )
        .unwrap();
        let found: Vec<_> = report.loads.into_iter().map(|line| line.target).collect();
        let target = |(service, port)| LoadTarget {
            port: ServicePortRef::new("shop", service, port),
            pod: Some(Name::new("shop", "web-1")),
        };
        let expected: Vec<_> = expected.map(target).into_iter().collect();
        assert_eq!(found, expected, "{dialect:?} {name}");
    };
    let (native, envoy) = (Dialect::Native, Dialect::Envoy);
    check(
        headless_shop(1),
        native,
        "shop/10.0.0.7:8080",
        Some(("web", 80)),
    );
    check(
        headless_shop(1),
        envoy,
        "shop/10.0.0.7:8080/tcp",
        Some(("web", 80)),
    );
    check(shop(1), native, "shop/10.0.0.7:9999", Some(("web-1", 9999)));
    check(shop(1), native, "shop/10.0.0.9:80", None);
    check(shop(1), native, "bank/10.0.0.7:80", None);
}

fn check_rejected(stats: &[ClusterStats], expected: &str) {
    let log = sample();
    for dialect in Dialect::ALL {
        let reason = parse(log.state.mesh(), dialect, stats).unwrap_err();
        assert!(reason.contains(expected), "{reason}");
    }
}

#[test]
fn oversized_report_is_rejected_naming_the_cluster() {
    let many = vec![ClusterStats::default(); MAX_CLUSTERS + 1];
    check_rejected(&many, "the report has 32769 clusters; the limit is 32768");
    let localities = vec![UpstreamLocalityStats::default(); MAX_LOCALITIES + 1];
    let expected = "cluster \"shop/web:80\": the report has 257 localities; the limit is 256";
    check_rejected(&[cluster("shop/web:80", localities)], expected);
    let mut metrics = locality();
    metrics.load_metric_stats = vec![EndpointLoadMetricStats::default(); MAX_METRICS + 1];
    let expected = "a locality has 257 metrics; the limit is 256";
    check_rejected(&[cluster("shop/web:80", vec![metrics])], expected);
    let long = "x".repeat(5_000);
    let localities = vec![UpstreamLocalityStats::default(); MAX_LOCALITIES + 1];
    let log = sample();
    let stats = [cluster(&long, localities)];
    let reason = parse(log.state.mesh(), Dialect::Envoy, &stats).unwrap_err();
    assert!(reason.len() < 300, "{reason}");
}

#[test]
fn invalid_report_interval_is_rejected() {
    for (seconds, nanos) in [
        (-1, 0),
        (0, -1),
        (0, 1_000_000_000),
        (86_401, 0),
        (i64::MAX, 0),
    ] {
        let mut invalid = cluster("shop/web:80", Vec::new());
        invalid.load_report_interval = Some(protobuf::Duration { seconds, nanos });
        check_rejected(&[invalid], "cluster \"shop/web:80\": load_report_interval");
    }
}

#[test]
fn invalid_response_times_are_rejected_only_from_the_native_proxy() {
    let log = sample();
    let read = |dialect, value| {
        let mut timed = locality();
        timed.load_metric_stats[0].total_metric_value = value;
        parse(
            log.state.mesh(),
            dialect,
            &[cluster("shop/web:80", vec![timed])],
        )
    };
    for value in [-0.1, f64::NAN, f64::INFINITY, 7.0 * 86_400.5] {
        let reason = read(Dialect::Native, value).unwrap_err();
        assert!(reason.contains("maille.answer_seconds is"), "{reason}");
        // A gRPC client's backend may use the same metric name.
        assert_eq!(read(Dialect::Grpc, value).unwrap().loads[0].counts.timed, 0);
    }
}

#[test]
fn counts_saturate() {
    let mut sum = LoadCounts {
        issued: u64::MAX,
        ..LoadCounts::default()
    };
    sum.add(&sum.clone());
    assert_eq!(sum.issued, u64::MAX);
}
