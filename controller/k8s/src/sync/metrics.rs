//! Metrics of the sync loop.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use tracing::error;

use crate::client::watch::WatchedKind;
use controller_core::util::telemetry::Metrics;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct KindLabels {
    pub(super) kind: &'static str,
}

/// Metrics of the sync loop.
#[derive(Debug, Clone, Default)]
pub struct K8sSyncMetrics {
    pub(super) batches: Counter,
    pub(super) objects: Counter,
    pub(super) skipped: Counter,
    unaddressed: Gauge,
    pub(super) unconfirmed: Family<KindLabels, Gauge>,
    pub(super) observing: Gauge,
}

impl K8sSyncMetrics {
    /// Creates and registers the metrics.
    pub fn new(metrics: &Metrics) -> Self {
        let this = Self::default();
        metrics.register(|registry| {
            let counters = [
                ("kubernetes_observations", "Batches of changes from Kubernetes that were committed to the Raft log", &this.batches),
                ("kubernetes_observed", "Objects in the committed batches of changes from Kubernetes", &this.objects),
                ("kubernetes_skipped", "Objects from Kubernetes that were skipped, because `maille apply` manages them or a newer version is stored", &this.skipped),
            ];
            for (name, help, counter) in counters {
                registry.register(name, help, counter.clone());
            }
            let gauges = [
                ("kubernetes_unaddressed", "Services without a virtual IP, because the vipRange of MeshSettings is exhausted", &this.unaddressed),
                ("kubernetes_observing", "1 if this controller is watching Kubernetes, otherwise 0", &this.observing),
            ];
            for (name, help, gauge) in gauges {
                registry.register(name, help, gauge.clone());
            }
            let help = "Objects that were missing from a Kubernetes list and are retained until a second list confirms their deletion, by kind";
            // The second is the released name of the first.
            for name in ["kubernetes_unconfirmed_deletions", "kubernetes_doubted"] {
                registry.register(name, help, this.unconfirmed.clone());
            }
        });
        this
    }

    /// Records the number of unconfirmed deletions in a kind's latest list.
    pub(super) fn set_unconfirmed(&self, kind: WatchedKind, missing: usize) {
        let labels = KindLabels { kind: kind.name() };
        swap_gauge(&self.unconfirmed.get_or_create(&labels), missing);
    }

    /// Records the number of Services without a virtual IP.
    pub(super) fn set_unaddressed(&self, unaddressed: usize) {
        if swap_gauge(&self.unaddressed, unaddressed) < unaddressed {
            error!(
                services = unaddressed,
                "some services have no virtual IP, because the vipRange of MeshSettings is exhausted; widen the range"
            );
        }
    }
}

/// Sets a gauge and returns its previous value.
fn swap_gauge(gauge: &Gauge, count: usize) -> usize {
    let before = gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    usize::try_from(before).unwrap_or_default()
}
