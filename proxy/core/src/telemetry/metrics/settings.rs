//! The mesh's settings of the traffic metrics, which change while the proxy runs.

use super::Metrics;
use super::bounded::BoundedFamily;
use super::labels::Folded;
use super::latency::LatencyHistogram;
use parking_lot::RwLock;
use proxy_rules::snapshot::MetricsConfig;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The current settings. Cheap to clone.
pub(super) type SharedSettings = Arc<RwLock<Settings>>;

#[derive(Debug, Default)]
pub(super) struct Settings {
    /// Empty means the defaults.
    bucket_millis: Vec<u64>,
    /// The additional labels, by the `workload` label. A scrape adds them, so they create no
    /// series.
    pub(super) labels: HashMap<Option<Arc<str>>, BTreeMap<String, String>>,
}

impl Metrics {
    /// Applies this workload's settings, also to the existing series.
    pub fn configure(&self, config: &MetricsConfig) {
        let families = &self.families;
        let mut settings = families.settings.write();
        settings.bucket_millis.clone_from(&config.bucket_millis);
        let workload = self.workload.clone();
        settings.labels.insert(workload, config.labels.clone());
        drop(settings);
        let update = |histogram: &LatencyHistogram| histogram.set_bounds(&config.bucket_millis);
        families.latency.for_each(update);
        families.mirrors.latency.for_each(update);
    }

    /// Creates empty families that follow the same settings.
    pub fn with_same_settings(&self) -> Self {
        Self::with_settings(self.families.settings.clone())
    }

    /// Returns a histogram of this workload, with the current buckets.
    pub(super) fn histogram<L: Folded>(
        &self,
        family: &BoundedFamily<L, LatencyHistogram>,
        labels: &L,
    ) -> Arc<LatencyHistogram> {
        let histogram = family.get(labels, self.workload());
        histogram.set_bounds(&self.families.settings.read().bucket_millis);
        histogram
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::telemetry::metrics::{Direction, RequestLabels};
    use std::time::Duration;

    #[test]
    fn buckets_and_labels_change_for_existing_and_new_series() {
        let metrics = Metrics::new();
        let route = |service: &str| {
            metrics.requests(RequestLabels {
                direction: Direction::Inbound,
                service: service.to_owned(),
                route: String::new(),
                backend: String::new(),
                peer: String::new(),
            })
        };
        let buckets = |service: &str| {
            let text = metrics.encode().unwrap();
            let lines = text
                .lines()
                .filter(|it| it.contains("_bucket{") && it.contains(service));
            let bucket = |line: &str| {
                let bound = line
                    .split("le=\"")
                    .nth(1)
                    .unwrap()
                    .split('"')
                    .next()
                    .unwrap();
                format!("{bound}:{}", line.rsplit(' ').next().unwrap())
            };
            Vec::from_iter(lines.map(bucket)).join(" ")
        };
        let old = route("old");
        old.finished(None, Duration::from_micros(2_000_001));
        assert!(
            buckets("old").contains("1.0:0 2.0:0 3.0:1"),
            "{}",
            buckets("old")
        );

        metrics.configure(&MetricsConfig {
            bucket_millis: vec![250, 1_100],
            labels: [("zone".to_owned(), "a".to_owned())].into(),
        });
        for requests in [old, route("new")] {
            requests.finished(None, Duration::from_millis(1_100));
        }
        for service in ["old", "new"] {
            assert_eq!(buckets(service), "0.25:0 1.1:1 +Inf:1");
        }
        let text = metrics.encode().unwrap();
        let mut series = text.lines().filter(|it| it.contains("service="));
        assert!(series.all(|line| line.contains(r#"zone="a""#)), "{text}");
    }
}
