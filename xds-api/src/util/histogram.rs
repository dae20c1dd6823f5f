//! A mergeable latency histogram with logarithmic buckets.
//!
//! Each power of two of microseconds is divided into 16 buckets, as in HdrHistogram. A quantile is
//! the middle of its bucket, so its relative error is at most 1/32. The bucket indices are part of
//! the protocol between proxies and controllers.

use std::time::Duration;

use crate::maille::v1::LatencyHistogram;

/// The base 2 logarithm of the number of buckets for each power of two.
const PRECISION: u32 = 4;
/// Longer durations, beyond 38 hours, fall into the last bucket.
const MAX_MICROS: u64 = (1 << 37) - 1;

impl LatencyHistogram {
    /// Counts one duration.
    pub fn observe(&mut self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.add(bucket_of(micros), 1);
    }

    /// Adds the counts of another histogram.
    pub fn merge(&mut self, other: &Self) {
        // Both are sorted and have mostly the same buckets, so the next position is usually right.
        let mut next = 0;
        for (&bucket, &count) in other.buckets.iter().zip(&other.counts) {
            if self.buckets.get(next) == Some(&bucket) {
                self.counts[next] = self.counts[next].saturating_add(count);
            } else {
                next = add_sparse(&mut self.buckets, &mut self.counts, bucket, count);
            }
            next += 1;
        }
    }

    /// Returns the duration that `quantile`, from 0 to 1, of the observations do not exceed, or
    /// `None` if there are none.
    pub fn quantile(&self, quantile: f64) -> Option<Duration> {
        let total: u128 = self.counts.iter().copied().map(u128::from).sum();
        let rank = ((quantile * total as f64).ceil() as u128).max(1).min(total);
        let mut seen = 0;
        let mut buckets = self.buckets.iter().zip(&self.counts);
        let (bucket, _) = buckets.find(|(_, count)| {
            seen += u128::from(**count);
            seen >= rank && seen > 0
        })?;
        Some(middle_of(*bucket))
    }

    /// Returns the histogram with a quarter of the buckets, and a relative error of at most 1/6.
    #[must_use]
    pub fn coarsened(&self) -> Self {
        let mut coarse = Self::default();
        for (&bucket, &count) in self.buckets.iter().zip(&self.counts) {
            coarse.add(bucket / 4 * 4 + 2, count);
        }
        coarse
    }

    /// Returns whether a histogram from the network is well formed, as the other methods assume.
    pub fn is_valid(&self) -> bool {
        self.buckets.len() == self.counts.len()
            && self.buckets.is_sorted_by(|a, b| a < b)
            && self.buckets.last() <= Some(&bucket_of(MAX_MICROS))
    }

    fn add(&mut self, bucket: u32, count: u64) {
        add_sparse(&mut self.buckets, &mut self.counts, bucket, count);
    }
}

/// Adds to the count of `key`, in parallel lists that are sorted by key. Returns its position.
pub(crate) fn add_sparse(
    keys: &mut Vec<u32>,
    counts: &mut Vec<u64>,
    key: u32,
    count: u64,
) -> usize {
    let index = keys.binary_search(&key).unwrap_or_else(|index| {
        keys.insert(index, key);
        counts.insert(index, 0);
        index
    });
    counts[index] = counts[index].saturating_add(count);
    index
}

fn bucket_of(micros: u64) -> u32 {
    let micros = micros.min(MAX_MICROS);
    let shift = micros.max(1).ilog2().saturating_sub(PRECISION);
    // At most `PRECISION + 1` bits remain.
    (shift << PRECISION) + (micros >> shift) as u32
}

fn middle_of(bucket: u32) -> Duration {
    let bucket = bucket.min(bucket_of(MAX_MICROS));
    let shift = (bucket >> PRECISION).saturating_sub(1);
    let lowest = u64::from(bucket - (shift << PRECISION)) << shift;
    Duration::from_micros(lowest + ((1 << shift) >> 1))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    fn histogram(micros: &[u64]) -> LatencyHistogram {
        let mut histogram = LatencyHistogram::default();
        for micros in micros {
            histogram.observe(Duration::from_micros(*micros));
        }
        histogram
    }

    proptest! {
        #[test]
        fn quantiles_of_merged_histograms_are_within_one_part_in_32(
            mut micros in prop::collection::vec((0..37u32, any::<u64>()).prop_map(|(bits, n)| n % (2 << bits)), 1..300),
            split in any::<prop::sample::Index>(),
            quantile in 0.0..=1.0f64,
        ) {
            let (left, right) = micros.split_at(split.index(micros.len()));
            let mut merged = histogram(left);
            merged.merge(&histogram(right));
            prop_assert!(merged.is_valid());
            micros.sort_unstable();
            let rank = (quantile * micros.len() as f64).ceil() as usize;
            let exact = micros[rank.max(1) - 1];
            let estimate = u64::try_from(merged.quantile(quantile).unwrap().as_micros()).unwrap();
            prop_assert!(estimate.abs_diff(exact) <= exact / 32, "{estimate} for {exact}");
        }
    }

    #[test]
    fn bucket_indices_are_stable() {
        let micros = [0, 31, 32, 34, 1_000, 1_000_000, u64::MAX];
        assert_eq!(histogram(&micros).buckets, [0, 31, 32, 33, 111, 270, 543]);
        assert_eq!(histogram(&[]).quantile(0.5), None);
    }

    #[test]
    fn malformed_histograms_are_detected() {
        for (buckets, counts) in [
            (vec![1, 2], vec![1]),
            (vec![2, 2], vec![1, 1]),
            (vec![544], vec![1]),
        ] {
            assert!(!LatencyHistogram { buckets, counts }.is_valid());
        }
    }
}
