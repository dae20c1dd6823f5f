//! The state of one limit: its buckets and, if it is mesh-wide, their shares.

use super::bucket::{Rate, TokenBucket};
use super::table::BucketTable;
use crate::snapshot::{RateLimit, RateLimitKey, RateLimitReplicas};
use prometheus_client::metrics::counter::Counter;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use xds_api::rate_limit::{MAX_LEASED_KEYS, TOTAL_KEY};

/// A key needs no lease while its demand is below this fraction of an equal share.
const MIN_LEASED_DEMAND: f64 = 0.1;

#[derive(Debug)]
pub(super) struct LimitState {
    rate: Rate,
    is_total: bool,
    pub(super) buckets: BucketTable,
    /// The last shares that were granted, by key. They do not expire.
    pub(super) shares: HashMap<u64, f64>,
}

impl LimitState {
    pub(super) fn new(limit: &RateLimit, evicted: Arc<Counter>) -> Self {
        Self {
            rate: Rate {
                per_second: f64::from(limit.requests) / f64::from(limit.period_seconds),
                burst: f64::from(limit.burst),
            },
            is_total: limit.key == RateLimitKey::Total,
            buckets: BucketTable::new(evicted),
            shares: HashMap::new(),
        }
    }

    /// Returns a key's bucket if it has a token, or else the time until it has one.
    pub(super) fn available_bucket(
        &mut self,
        key: u64,
        replicas: Option<RateLimitReplicas>,
        now: Instant,
    ) -> Result<&mut TokenBucket, Duration> {
        let limit = self.rate;
        let rate = replicas.map_or(limit, |replicas| {
            let share = self.shares.get(&key).copied();
            limit.scaled(replicas.native_fraction() * share.unwrap_or(replicas.equal_share()))
        });
        let bucket = self
            .buckets
            .get_or_insert(key, || TokenBucket::full(rate, now));
        if replicas.is_some() {
            bucket.add_demand(limit, now);
        }
        bucket.refill(rate, now)?;
        Ok(bucket)
    }

    /// Returns the keys that need a lease, each with its demand as a fraction of the shared rate.
    pub(super) fn demands(&self, replicas: RateLimitReplicas, now: Instant) -> Vec<(u64, f64)> {
        let shared_rate = self.rate.per_second * replicas.native_fraction();
        let buckets = self.buckets.iter();
        let mut all = buckets.map(|(key, it)| (*key, it.demand(self.rate, now) / shared_rate));
        if self.is_total {
            // An idle replica reports too, so that the leader knows of its share.
            return vec![all.next().unwrap_or((TOTAL_KEY, 0.0))];
        }
        let threshold = MIN_LEASED_DEMAND * replicas.equal_share();
        let mut busy: Vec<(u64, f64)> = all.filter(|(_, demand)| *demand >= threshold).collect();
        if busy.len() > MAX_LEASED_KEYS {
            busy.select_nth_unstable_by(MAX_LEASED_KEYS, |a, b| b.1.total_cmp(&a.1));
            busy.truncate(MAX_LEASED_KEYS);
        }
        busy
    }
}
