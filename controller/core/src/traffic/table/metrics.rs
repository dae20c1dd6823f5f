//! The metrics of the traffic table.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

use crate::util::telemetry::Metrics;

/// The metrics that successive tables share.
#[derive(Debug, Clone, Default)]
pub(in crate::traffic) struct TableMetrics {
    pub(super) bytes: Gauge,
    pub(super) archive_bytes: Gauge,
    pub(super) limit_bytes: Gauge,
    pub(super) folded: Counter,
    pub(super) evicted: Counter,
}

impl TableMetrics {
    pub(in crate::traffic) fn register(metrics: &Metrics) -> Self {
        let table = Self::default();
        metrics.register(|registry| {
            let help = "Memory of the traffic statistics";
            registry.register("traffic_bytes", help, table.bytes.clone());
            let help = "Memory of the traffic statistics that are older than 15 minutes";
            registry.register("traffic_archive_bytes", help, table.archive_bytes.clone());
            let help = "Limit on the memory of the traffic statistics";
            registry.register("traffic_limit_bytes", help, table.limit_bytes.clone());
            let help = "Reported flows that were merged with others because of a limit";
            registry.register("traffic_flows_folded", help, table.folded.clone());
            let help =
                "Workloads whose statistics were archived early or dropped because of a limit";
            registry.register("traffic_workloads_evicted", help, table.evicted.clone());
        });
        table
    }
}
