//! A metric family with a cardinality limit.

use super::labels::{Folded, ScrapedLabels, WorkloadLabels};
use super::settings::SharedSettings;
use parking_lot::RwLock;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// A series that is idle for this long may be evicted. If it returns it starts at zero, as after a
/// restart.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// A family whose label sets beyond the limit are folded into `other`, and counted. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct BoundedFamily<L, M> {
    series: Arc<RwLock<HashMap<WorkloadLabels<L>, Series<M>>>>,
    limit: usize,
    folded: Counter,
    settings: SharedSettings,
}

#[derive(Debug)]
struct Series<M> {
    metric: Arc<M>,
    /// Whether the series was looked up since the last eviction pass.
    accessed: AtomicBool,
    /// When the series was last seen in use.
    last_used: Instant,
}

impl<M: Default> Series<M> {
    fn new() -> Self {
        Self {
            metric: Arc::default(),
            accessed: AtomicBool::new(false),
            last_used: Instant::now(),
        }
    }

    fn get(&self) -> Arc<M> {
        self.accessed.store(true, Ordering::Relaxed);
        self.metric.clone()
    }

    fn is_idle(&mut self, now: Instant) -> bool {
        let accessed = std::mem::take(self.accessed.get_mut());
        if accessed || Arc::strong_count(&self.metric) > 1 {
            self.last_used = now;
        }
        now.duration_since(self.last_used) >= IDLE_TIMEOUT
    }
}

impl<L: Folded, M: Default> BoundedFamily<L, M> {
    pub(super) fn new(limit: usize, folded: Counter, settings: SharedSettings) -> Self {
        Self {
            series: Arc::default(),
            limit,
            folded,
            settings,
        }
    }

    /// Visits the metric of every series.
    pub(super) fn for_each(&self, visit: impl Fn(&M)) {
        for series in self.series.read().values() {
            visit(&series.metric);
        }
    }

    /// Returns the metric of `labels`, or the overflow metric. This takes a lock, so cache the
    /// result. The series is not evicted while the result is held.
    pub(super) fn get(&self, labels: &L, workload: Option<&Arc<str>>) -> Arc<M> {
        let mut key = WorkloadLabels {
            labels: labels.clone(),
            workload: workload.cloned(),
        };
        let existing = self.series.read();
        if let Some(existing) = existing.get(&key) {
            return existing.get();
        }
        drop(existing);
        let mut series = self.series.write();
        if series.len() >= self.limit && !series.contains_key(&key) {
            self.folded.inc();
            key.labels.fold();
        }
        series.entry(key).or_insert_with(Series::new).get()
    }

    /// Evicts idle series if the family is over half full. Call it after encoding, so that no count
    /// is lost.
    fn evict_idle(&self, now: Instant) {
        let mut series = self.series.write();
        let is_crowded = series.len() > self.limit / 2;
        series.retain(|_, entry| !entry.is_idle(now) || !is_crowded);
    }
}

impl<L: Folded, M: EncodeMetric + TypedMetric + Default> EncodeMetric for BoundedFamily<L, M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
        let settings = self.settings.read();
        let series = self.series.read();
        for (own, entry) in &*series {
            let added = settings.labels.get(&own.workload);
            let labels = ScrapedLabels { own, added };
            entry.metric.encode(encoder.encode_family(&labels)?)?;
        }
        drop(series);
        drop(settings);
        self.evict_idle(Instant::now());
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }

    fn is_empty(&self) -> bool {
        let series = self.series.read();
        series.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::super::ClusterLabels;
    use super::*;

    #[test]
    fn idle_series_are_evicted_and_held_or_active_ones_stay() {
        let family = BoundedFamily::<ClusterLabels, Counter>::new(
            100,
            Counter::default(),
            SharedSettings::default(),
        );
        let get = |cluster: &str| {
            let cluster = cluster.to_owned();
            family.get(&ClusterLabels { cluster }, None)
        };
        let held = get("held");
        let mut now = Instant::now();
        for minute in 0..1_500 {
            get(&format!("pod-{minute}")).inc();
            if minute % 5 == 0 {
                get("now and then").inc();
            }
            now += Duration::from_secs(60);
            family.evict_idle(now);
        }
        held.inc();
        assert_eq!(family.folded.get(), 0, "no series was folded");
        assert_eq!(get("held").get(), 1);
        assert_eq!(get("now and then").get(), 300);
        assert_eq!(get("pod-0").get(), 0);
    }
}
