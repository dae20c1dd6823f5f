//! The traffic statistics.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use xds_api::maille::v1::{Direction, Flow, LatencyHistogram, Mesh, Party, TrafficStats, party};

use crate::HeapMeter;
use controller_core::traffic::{Reporter, Series, Traffic};
use controller_core::util::telemetry::Metrics;
use controller_model::Name;

const INTERVAL: Duration = Duration::from_secs(10);

struct Statistics {
    traffic: Traffic,
    metrics: Metrics,
}

impl Statistics {
    fn new() -> Self {
        let metrics = Metrics::new();
        let (_, states) = watch::channel(Arc::default());
        let traffic = Traffic::new(states, "c1", INTERVAL, &metrics);
        Self { traffic, metrics }
    }

    fn open(&self, number: usize) -> Reporter {
        let name = Name::new("shop", pod(number).name);
        self.traffic.open(&name).unwrap()
    }

    fn metric(&self, name: &str) -> usize {
        let mut text = String::new();
        self.metrics.register(|registry| {
            prometheus_client::encoding::text::encode(&mut text, registry).unwrap();
        });
        let prefix = format!("maille_controller_traffic_{name} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
        value.unwrap().parse().unwrap()
    }
}

fn pod(number: usize) -> Party {
    Party {
        kind: party::Kind::Workload.into(),
        namespace: "shop".to_owned(),
        name: format!("web-7d9c6b5f4d-{number:05}"),
        owner_kind: "Deployment".to_owned(),
        owner_name: "web".to_owned(),
        identity: "spiffe://cluster.local/ns/shop/sa/web".to_owned(),
        mesh: Mesh::Native.into(),
        ..Party::default()
    }
}

fn flows(count: usize) -> Vec<(Series, TrafficStats)> {
    let flow = |number| {
        let flow = Flow {
            server: Some(pod(number)),
            operation: format!("GET {}", "/items".repeat(20)),
            ..Flow::default()
        };
        let stats = TrafficStats {
            requests: 3,
            latency: Some(LatencyHistogram {
                buckets: vec![10, 12],
                counts: vec![2, 1],
            }),
            ..TrafficStats::default()
        };
        (Series::native(Direction::Outbound, flow, true), stats)
    };
    (0..count).map(flow).collect()
}

#[test]
fn workloads_are_counted() {
    for (workloads, flow_count) in [(3_000, 0), (3_000, 1), (100, 30)] {
        let meter = HeapMeter::start();
        let statistics = Statistics::new();
        for number in 0..workloads {
            let reporter = statistics.open(number);
            reporter.record(pod(number), INTERVAL, flows(flow_count));
        }
        let part = format!("{workloads} workloads with {flow_count} flows");
        meter.check(&part, statistics.metric("bytes"));
    }
}

#[test]
fn copies_and_their_archives_are_counted() {
    let meter = HeapMeter::start();
    let statistics = Statistics::new();
    for number in 0..20 {
        let reporter = statistics.open(number);
        for age in (0..120).rev() {
            let period = (INTERVAL, age * INTERVAL);
            reporter.record_copy(pod(number), vec![1, 2], period, flows(2));
        }
    }
    assert!(statistics.metric("archive_bytes") > 0);
    meter.check("copies", statistics.metric("bytes"));
}

#[test]
fn replaced_pods_stay_below_the_limit() {
    let meter = HeapMeter::start();
    let statistics = Statistics::new();
    let limit = statistics.metric("limit_bytes");
    for number in 0..1_500 {
        let reporter = statistics.open(number);
        reporter.record(pod(number), INTERVAL, flows(100));
        assert!(meter.bytes() < limit as u64, "{number}");
    }
    assert!(statistics.metric("workloads_evicted_total") > 0);
    meter.check("replaced pods", statistics.metric("bytes"));
}
