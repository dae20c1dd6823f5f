//! Metrics of the sync loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use tracing::error;

use crate::client::watch::WatchedKind;
use controller_core::util::telemetry::Metrics;

/// A list that ends a routine interruption arrives within this time.
const LIST_GRACE: Duration = Duration::from_secs(5);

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
    /// Since when each input of policies has awaited a list.
    unwatched: Arc<Mutex<BTreeMap<WatchedKind, Instant>>>,
    unwatched_count: Gauge,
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
                ("kubernetes_unwatched", "Kinds on which policies depend, and which the leader cannot watch. New meshed pods wait meanwhile", &this.unwatched_count),
            ];
            for (name, help, gauge) in gauges {
                registry.register(name, help, gauge.clone());
            }
            let help = "Objects that were missing from a Kubernetes list and are retained until a second list confirms their deletion, by kind";
            registry.register("kubernetes_unconfirmed_deletions", help, this.unconfirmed.clone());
        });
        this
    }

    /// Returns the inputs of policies that this controller, as the leader, cannot watch.
    pub fn unwatched(&self) -> Vec<String> {
        let unwatched = self.unwatched.lock();
        let overdue = unwatched
            .iter()
            .filter(|(_, since)| since.elapsed() > LIST_GRACE);
        overdue.map(|(kind, _)| kind.name().to_owned()).collect()
    }

    /// Records the inputs of policies that await a list.
    pub(super) fn set_unwatched(&self, kinds: &BTreeSet<WatchedKind>) {
        let mut unwatched = self.unwatched.lock();
        unwatched.retain(|kind, _| kinds.contains(kind));
        for kind in kinds {
            unwatched.entry(*kind).or_insert_with(Instant::now);
        }
        swap_gauge(&self.unwatched_count, unwatched.len());
    }

    /// Resets the gauges of a term.
    pub(super) fn end_term(&self) {
        self.observing.set(0);
        self.unconfirmed.clear();
        self.unaddressed.set(0);
        self.unwatched.lock().clear();
        self.unwatched_count.set(0);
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
