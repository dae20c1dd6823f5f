//! The request latency histogram. The library's histogram takes a lock for each single observation.
//! This one is lock-free, and can import another process's counts in bulk.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Bucket bounds, from a cache hit on the same host to the longest request that users wait for.
const BOUNDS_MS: [u64; 12] = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 5_000, 30_000];

/// A histogram with the proxy's buckets. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct LatencyHistogram(Arc<HistogramData>);

#[derive(Debug, Default)]
struct HistogramData {
    /// The last bucket counts durations beyond every bound.
    buckets: [AtomicU64; BOUNDS_MS.len() + 1],
    microseconds: AtomicU64,
}

impl LatencyHistogram {
    /// Records `count` observations of the same duration.
    pub(super) fn observe(&self, duration: Duration, count: u64) {
        let within = |bound: &u64| duration <= Duration::from_millis(*bound);
        let bucket = BOUNDS_MS.iter().position(within).unwrap_or(BOUNDS_MS.len());
        self.0.buckets[bucket].fetch_add(count, Relaxed);
        let microseconds = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let total = microseconds.saturating_mul(count);
        self.0.microseconds.fetch_add(total, Relaxed);
    }
}

impl TypedMetric for LatencyHistogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for LatencyHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
        let seconds = BOUNDS_MS.map(|bound| Duration::from_millis(bound).as_secs_f64());
        let bounds = seconds.into_iter().chain([f64::INFINITY]);
        let counts = self.0.buckets.iter().map(|count| count.load(Relaxed));
        let buckets: Vec<(f64, u64)> = bounds.zip(counts).collect();
        let count = buckets.iter().map(|(_, count)| count).sum();
        let sum = Duration::from_micros(self.0.microseconds.load(Relaxed)).as_secs_f64();
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
