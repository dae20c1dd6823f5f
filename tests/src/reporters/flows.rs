//! The reports of one synthetic workload. Pure and deterministic.

use std::time::Duration;

use xds_api::maille::v1::flow::Protocol;
use xds_api::maille::v1::{
    Direction, Flow, LatencyHistogram, ObservedFlow, Party, StatusCounts, TrafficPeriod,
    TrafficReport, TrafficStats,
};

use super::graph::{CallEdge, CallGraph, EdgeKind, PORT, hash};

/// The width of a histogram, which spans 2.5 standard deviations on each side of the median.
const BUCKETS: u32 = 40;
const OPERATIONS: [&str; 4] = [
    "GET /items",
    "GET /items/{id}",
    "POST /orders",
    "GET /users/{id}",
];

/// One end of each edge of a workload.
#[derive(Debug)]
pub(super) struct FlowSource {
    ends: Vec<(CallEdge, Direction, Flow)>,
    elapsed: Duration,
}

impl FlowSource {
    pub(super) fn new(graph: &CallGraph, workload: usize) -> Self {
        let mut ends = Vec::new();
        for edge in &graph.edges {
            if edge.server == workload {
                ends.push((*edge, Direction::Inbound, inbound(graph, edge)));
            } else if edge.client == workload && edge.kind != EdgeKind::Plaintext {
                ends.push((*edge, Direction::Outbound, outbound(graph, edge)));
            }
        }
        Self {
            ends,
            elapsed: Duration::ZERO,
        }
    }

    /// Returns the report of the next period.
    pub(super) fn next_report(&mut self, period: Duration) -> TrafficReport {
        self.elapsed += period;
        let mut flows = Vec::new();
        for (edge, direction, flow) in &self.ends {
            for (error, stats) in outcomes(edge, self.elapsed, period) {
                flows.push(ObservedFlow {
                    direction: (*direction).into(),
                    flow: Some(Flow {
                        error: error.to_owned(),
                        ..flow.clone()
                    }),
                    stats: Some(stats),
                    reported_by_server: *direction == Direction::Outbound,
                });
            }
        }
        TrafficReport {
            period: Some(TrafficPeriod {
                duration_millis: period.as_millis() as u64,
                flows,
            }),
            ..TrafficReport::default()
        }
    }
}

/// Returns the attributes on which both ends agree.
fn common(edge: &CallEdge) -> Flow {
    Flow {
        port: PORT,
        mtls: edge.kind != EdgeKind::Plaintext,
        protocol: Protocol::Http.into(),
        operation: OPERATIONS[edge.number % OPERATIONS.len()].to_owned(),
        ..Flow::default()
    }
}

fn inbound(graph: &CallGraph, edge: &CallEdge) -> Flow {
    let client = &graph.workloads[edge.client];
    let (identity, address) = if edge.kind == EdgeKind::Plaintext {
        let address = format!("198.19.{}.{}", edge.number / 250, edge.number % 250 + 1);
        (String::new(), address)
    } else {
        (client.identity(), client.address.clone())
    };
    Flow {
        client: Some(Party {
            identity,
            address,
            ..Party::default()
        }),
        ..common(edge)
    }
}

fn outbound(graph: &CallGraph, edge: &CallEdge) -> Flow {
    let server = &graph.workloads[edge.server];
    let service = format!("{}/{}:80", server.namespace, server.name);
    Flow {
        server: Some(Party {
            namespace: server.namespace.clone(),
            name: server.name.clone(),
            identity: server.identity(),
            address: server.address.clone(),
            ..Party::default()
        }),
        backend: service.clone(),
        service,
        ..common(edge)
    }
}

/// Returns an edge's counts by error, for the period that ends at `end`. An edge averages 10 to 60
/// requests a second, and its rate swings by a fifth within about five minutes.
fn outcomes(edge: &CallEdge, end: Duration, period: Duration) -> Vec<(&'static str, TrafficStats)> {
    let seed = hash(edge.number as u64);
    let swing = 1.0 + 0.2 * (end.as_secs_f64() / 50.0 + edge.number as f64).sin();
    let requests = ((10 + seed % 50) as f64 * swing * period.as_secs_f64()).ceil() as u64;
    let median = Duration::from_millis(2 + (seed >> 32) % 80);
    let stats = |requests: u64, failed: u64, denied: u64| TrafficStats {
        requests,
        failed,
        denied,
        latency: Some(log_normal(median, requests)),
        statuses: Some(StatusCounts {
            codes: vec![if failed > 0 {
                503
            } else if denied > 0 {
                403
            } else {
                200
            }],
            counts: vec![requests],
        }),
        response_bytes: requests * 1_500,
        ..TrafficStats::default()
    };
    match edge.kind {
        EdgeKind::Healthy | EdgeKind::Plaintext => vec![("", stats(requests, 0, 0))],
        EdgeKind::Denied => vec![("HTTP 403", stats(requests, 0, requests))],
        EdgeKind::Failing => {
            let failed = requests.div_ceil(4);
            vec![
                ("", stats(requests - failed, 0, 0)),
                ("HTTP 503", stats(failed, failed, 0)),
            ]
        }
    }
}

/// Spreads exactly `count` observations in a bell curve over the logarithmic buckets.
pub(crate) fn log_normal(median: Duration, count: u64) -> LatencyHistogram {
    let mut middle = LatencyHistogram::default();
    middle.observe(median);
    let first = middle.buckets[0] - BUCKETS / 2;
    let weight = |step: u32| {
        let deviations = (f64::from(step) / f64::from(BUCKETS) - 0.5) * 5.0;
        (1_000.0 * (-deviations * deviations / 2.0).exp()) as u64
    };
    let total: u64 = (0..BUCKETS).map(weight).sum();
    let mut histogram = LatencyHistogram::default();
    let (mut cumulative, mut assigned) = (0, 0);
    for step in 0..BUCKETS {
        cumulative += weight(step);
        let due = count * cumulative / total;
        if due > assigned {
            histogram.buckets.push(first + step);
            histogram.counts.push(due - assigned);
            assigned = due;
        }
    }
    histogram
}
