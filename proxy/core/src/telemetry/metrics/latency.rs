//! The request latency histogram. The library's histogram takes a lock for each single observation.
//! This one is lock-free, and can import another process's counts in bulk.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use xds_api::traffic::MAX_HISTOGRAM_BUCKETS;

/// The default bounds, from a cache hit on the same host to the longest request that users wait
/// for.
const DEFAULT_BOUNDS_MS: [u64; 17] = [
    1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 3_000, 4_000, 5_000, 10_000, 20_000, 30_000,
];
/// The bound of the last bucket in use, and of those after it.
const INFINITE: u64 = u64::MAX;

/// A histogram with the proxy's buckets. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct LatencyHistogram(Arc<HistogramData>);

#[derive(Debug)]
struct HistogramData {
    /// The last one is always infinite.
    buckets: [Bucket; MAX_HISTOGRAM_BUCKETS + 1],
    microseconds: AtomicU64,
}

#[derive(Debug)]
struct Bucket {
    /// Changes in place, because routes hold their histograms for as long as they exist.
    bound_millis: AtomicU64,
    count: AtomicU64,
}

impl Default for HistogramData {
    fn default() -> Self {
        Self {
            buckets: std::array::from_fn(|index| Bucket {
                bound_millis: bound_at(&[], index).into(),
                count: AtomicU64::new(0),
            }),
            microseconds: AtomicU64::new(0),
        }
    }
}

/// Returns one of the `configured` bounds, or of the default ones if there are none.
fn bound_at(configured: &[u64], index: usize) -> u64 {
    let bounds = match configured {
        [] => &DEFAULT_BOUNDS_MS,
        _ => configured,
    };
    let bound = bounds.get(index).filter(|_| index < MAX_HISTOGRAM_BUCKETS);
    bound.copied().unwrap_or(INFINITE)
}

impl LatencyHistogram {
    /// Records `count` observations of the same duration.
    pub(super) fn observe(&self, duration: Duration, count: u64) {
        let microseconds = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let millis = microseconds.div_ceil(1_000);
        let mut buckets = self.0.buckets.iter();
        if let Some(bucket) = buckets.find(|it| millis <= it.bound_millis.load(Relaxed)) {
            bucket.count.fetch_add(count, Relaxed);
        }
        let total = microseconds.saturating_mul(count);
        self.0.microseconds.fetch_add(total, Relaxed);
    }

    /// Sets the bounds, or the default ones if there are none. Other bounds restart the counts.
    pub(super) fn set_bounds(&self, millis: &[u64]) {
        let mut has_changed = false;
        for (index, bucket) in self.0.buckets.iter().enumerate() {
            let bound = bound_at(millis, index);
            has_changed |= bucket.bound_millis.swap(bound, Relaxed) != bound;
        }
        if has_changed {
            self.0.microseconds.store(0, Relaxed);
            for bucket in &self.0.buckets {
                bucket.count.store(0, Relaxed);
            }
        }
    }
}

impl TypedMetric for LatencyHistogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for LatencyHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
        let mut buckets = Vec::new();
        for bucket in &self.0.buckets {
            let count = bucket.count.load(Relaxed);
            match bucket.bound_millis.load(Relaxed) {
                INFINITE => {
                    buckets.push((f64::INFINITY, count));
                    break;
                }
                // As a quotient, 1,100 ms is printed as 1.1.
                millis => buckets.push((millis as f64 / 1e3, count)),
            }
        }
        let count = buckets.iter().map(|(_, count)| count).sum();
        let sum = Duration::from_micros(self.0.microseconds.load(Relaxed)).as_secs_f64();
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
