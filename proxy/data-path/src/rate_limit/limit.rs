//! The state of one limit: its buckets and, if it is mesh-wide, their shares.

use super::bucket::{Rate, TokenBucket};
use super::quota::{Availability, Quota};
use super::table::BucketTable;
use prometheus_client::metrics::counter::Counter;
use proxy_rules::snapshot::{RateLimit, RateLimitKey, RateLimitReplicas};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use xds_api::maille::v1::{QuotaGrant, QuotaUsage};
use xds_api::rate_limit::{MAX_LEASED_KEYS, TOTAL_KEY, spare_credit};

/// A key needs no lease while its demand is below this fraction of an equal share.
const MIN_LEASED_DEMAND: f64 = 0.1;
/// The keys that wait for a report. Requests for further keys soon use the local bucket.
const MAX_QUEUED_KEYS: usize = 1_024;

/// What a request does if only the leader can grant its token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WithoutCredit {
    Wait,
    /// Takes the token on trust. A policy in audit mode delays no request.
    Overdraw,
    /// Uses this replica's part of the bucket.
    UseLocalBucket,
}

/// The reason why a request has no token.
#[derive(Debug)]
pub(super) enum Shortage {
    /// The bucket is empty for this long.
    Empty(Duration),
    /// The key is queued for a report, whose response may have the token.
    AtLeader,
}

#[derive(Debug)]
pub(super) struct LimitState {
    rate: Rate,
    is_total: bool,
    pub(super) buckets: BucketTable,
    /// The last shares that were granted, by key. They do not expire.
    pub(super) shares: HashMap<u64, f64>,
    /// Whether the leader is believed to count the tokens of slow buckets.
    pub(super) is_counted: bool,
    /// The keys whose credit is running out.
    pub(super) queued: VecDeque<u64>,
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
            is_counted: true,
            queued: VecDeque::new(),
        }
    }

    pub(super) fn is_slow(&self) -> bool {
        self.rate.is_slow()
    }

    /// Returns a key's bucket if it has a token.
    pub(super) fn available_bucket(
        &mut self,
        key: u64,
        replicas: Option<RateLimitReplicas>,
        mode: WithoutCredit,
        now: Instant,
    ) -> Result<&mut TokenBucket, Shortage> {
        let (limit, rate) = (self.rate, self.local_rate(key, replicas));
        let bucket = self
            .buckets
            .get_or_insert(key, || TokenBucket::full(rate, now));
        if replicas.is_some() {
            bucket.add_demand(limit, now);
        }
        let local = bucket.refill(rate, now).map_err(Shortage::Empty);
        let Some(replicas) = replicas.filter(|_| limit.is_slow()) else {
            return local.map(|()| bucket);
        };
        let shared = limit.scaled(replicas.native_fraction());
        let credit = spare_credit(shared.burst, replicas.native);
        let create = || Box::new(Quota::full(shared, credit, now));
        let quota = bucket.quota.get_or_insert_with(create);
        quota.refill(shared, now);
        if !self.is_counted || mode == WithoutCredit::UseLocalBucket {
            return local.map(|()| bucket);
        }
        let must_wait = match quota.availability(shared) {
            Availability::Empty(wait) => return Err(Shortage::Empty(wait)),
            Availability::Credit => false,
            Availability::AtLeader => mode == WithoutCredit::Wait,
        };
        if quota.is_running_out() && !quota.is_queued && self.queued.len() < MAX_QUEUED_KEYS {
            quota.is_queued = true;
            self.queued.push_back(key);
        }
        if must_wait {
            quota.want();
            return Err(Shortage::AtLeader);
        }
        Ok(bucket)
    }

    /// Returns the size and the fill rate of this replica's part of a bucket.
    fn local_rate(&self, key: u64, replicas: Option<RateLimitReplicas>) -> Rate {
        let Some(replicas) = replicas else {
            return self.rate;
        };
        let scaled = |share: f64| self.rate.scaled(replicas.native_fraction() * share);
        let equal = scaled(replicas.equal_share());
        let mut rate = self.shares.get(&key).map_or(equal, |share| scaled(*share));
        if self.is_slow() {
            // A moment without demand must not discard tokens that take long to regain.
            rate.burst = rate.burst.max(equal.burst);
        }
        rate
    }

    /// Takes the first queued keys, each with its demand.
    pub(super) fn take_queued(
        &mut self,
        replicas: RateLimitReplicas,
        now: Instant,
    ) -> Vec<(u64, f64)> {
        let shared_rate = self.rate.per_second * replicas.native_fraction();
        let keys = self.queued.drain(..self.queued.len().min(MAX_LEASED_KEYS));
        let demand = |key: u64| {
            let bucket = self.buckets.get_mut(key)?;
            bucket.quota.as_mut()?.is_queued = false;
            Some((key, bucket.demand(self.rate, now) / shared_rate))
        };
        keys.filter_map(demand).collect()
    }

    /// Returns the report on a key's quota, if it has one.
    pub(super) fn usage(
        &mut self,
        key: u64,
        replicas: RateLimitReplicas,
        now: Instant,
    ) -> Option<QuotaUsage> {
        let shared = self.rate.scaled(replicas.native_fraction());
        let quota = self.buckets.get_mut(key)?.quota.as_mut()?;
        Some(quota.report(shared, now))
    }

    /// Applies the leader's response to a report.
    pub(super) fn grant(
        &mut self,
        key: u64,
        (report, grant): (&QuotaUsage, &QuotaGrant),
        replicas: RateLimitReplicas,
        now: Instant,
    ) {
        if let Some(bucket) = self.buckets.get_mut(key)
            && let Some(quota) = &mut bucket.quota
        {
            let remaining = quota.grant(report, grant, now);
            bucket.set_tokens(remaining * replicas.equal_share());
        }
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
