//! A token bucket that refills continuously, and estimates the rate at which requests arrive.

use super::quota::Quota;
use std::time::Duration;
use tokio::time::Instant;

/// The demand is averaged over the time in which the limit admits this many requests.
const DEMAND_REQUESTS: f64 = 10.0;
/// The bounds of that time, in seconds. The lower one lets shares follow the load within 3 s.
const DEMAND_WINDOW: (f64, f64) = (0.25, 60.0);
/// The highest demand, as a multiple of the limit. More gains no share, and takes longer to decay.
const MAX_DEMAND: f64 = 2.0;
/// A bucket that takes at least this many seconds to fill is slow. A faster one soon replaces the
/// tokens that idle replicas hold.
const SLOW_REFILL: f64 = 10.0;

/// The size and fill rate of a bucket.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rate {
    pub(super) per_second: f64,
    pub burst: f64,
}

impl Rate {
    /// Returns a fraction of this rate. The bucket always has room for one token.
    pub(super) fn scaled(self, fraction: f64) -> Self {
        Self {
            per_second: self.per_second * fraction,
            burst: (self.burst * fraction).max(1.0),
        }
    }

    pub(super) fn is_slow(self) -> bool {
        self.burst >= SLOW_REFILL * self.per_second
    }

    /// Returns the time in which this many tokens accrue.
    pub(super) fn time_for(self, tokens: f64) -> Duration {
        Duration::try_from_secs_f64(tokens / self.per_second).unwrap_or(Duration::MAX)
    }

    fn demand_window(self) -> f64 {
        (DEMAND_REQUESTS / self.per_second).clamp(DEMAND_WINDOW.0, DEMAND_WINDOW.1)
    }
}

#[derive(Debug)]
pub(super) struct TokenBucket {
    tokens: f64,
    /// A moving average of the requests per second, including rejected ones, as of `updated`.
    demand: f64,
    updated: Instant,
    /// Set if the limit is mesh-wide and slow. `tokens` then applies only without the leader.
    pub(super) quota: Option<Box<Quota>>,
}

impl TokenBucket {
    pub(super) fn full(rate: Rate, now: Instant) -> Self {
        Self {
            tokens: rate.burst,
            demand: 0.0,
            updated: now,
            quota: None,
        }
    }

    /// Adds a request to the demand for the whole `limit`. Call [`Self::refill`] afterwards.
    pub(super) fn add_demand(&mut self, limit: Rate, now: Instant) {
        let demand = self.demand(limit, now) + 1.0 / limit.demand_window();
        self.demand = demand.min(MAX_DEMAND * limit.per_second);
    }

    /// Returns the recent requests per second.
    pub(super) fn demand(&self, limit: Rate, now: Instant) -> f64 {
        self.demand * (-self.seconds_until(now) / limit.demand_window()).exp()
    }

    /// Adds the tokens that have accrued. If there is still none, returns the time until there is.
    pub(super) fn refill(&mut self, rate: Rate, now: Instant) -> Result<(), Duration> {
        self.tokens = (self.tokens + self.seconds_until(now) * rate.per_second).min(rate.burst);
        // Workers may arrive out of order.
        self.updated = self.updated.max(now);
        if self.tokens >= 1.0 {
            return Ok(());
        }
        Err(rate.time_for(1.0 - self.tokens))
    }

    /// Takes the token that [`Self::refill`] or the quota has found.
    pub(super) fn take(&mut self) {
        self.tokens = (self.tokens - 1.0).max(0.0);
        if let Some(quota) = &mut self.quota {
            quota.take();
        }
    }

    pub(super) fn set_tokens(&mut self, tokens: f64) {
        self.tokens = tokens.max(0.0);
    }

    fn seconds_until(&self, now: Instant) -> f64 {
        now.saturating_duration_since(self.updated).as_secs_f64()
    }
}
