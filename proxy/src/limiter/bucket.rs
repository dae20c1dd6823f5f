//! A token bucket that refills continuously, and estimates the rate at which requests arrive.

use std::time::Duration;
use tokio::time::Instant;

/// The demand is averaged over the time in which the limit admits this many requests.
const DEMAND_REQUESTS: f64 = 10.0;
/// The bounds of that time, in seconds. The lower one lets shares follow the load within 3 s.
const DEMAND_WINDOW: (f64, f64) = (0.25, 60.0);
/// The highest demand, as a multiple of the limit. More gains no share, and takes longer to decay.
const MAX_DEMAND: f64 = 2.0;

/// The size and fill rate of a bucket.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rate {
    pub(super) per_second: f64,
    pub(super) burst: f64,
}

impl Rate {
    /// Returns a fraction of this rate. The bucket always has room for one token.
    pub(super) fn scaled(self, fraction: f64) -> Self {
        Self {
            per_second: self.per_second * fraction,
            burst: (self.burst * fraction).max(1.0),
        }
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
}

impl TokenBucket {
    pub(super) fn full(rate: Rate, now: Instant) -> Self {
        Self {
            tokens: rate.burst,
            demand: 0.0,
            updated: now,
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
        let seconds = (1.0 - self.tokens) / rate.per_second;
        Err(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
    }

    /// Takes the token that [`Self::refill`] has found.
    pub(super) fn take(&mut self) {
        self.tokens -= 1.0;
    }

    fn seconds_until(&self, now: Instant) -> f64 {
        now.saturating_duration_since(self.updated).as_secs_f64()
    }
}
