//! Rate limiting: the token bucket that every rate limit uses, a per-caller rate limiter built on
//! it, and a filter for repeated log messages. All state is in this controller's memory.

mod token_bucket;

use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::Counter;
use tonic::Status;
use tracing::warn;

use crate::util::prune::prune_before_growth;
use crate::util::telemetry::Metrics;

pub use token_bucket::{Rate, TokenBucket};

/// The limit on tracked callers, a few megabytes. Each is tracked until its bucket is full again.
/// Beyond the limit, all are reset, so that no caller is rejected because of others.
const MAX_CALLERS: usize = 16_384;

/// A caller has exceeded its rate limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("rate limit exceeded: too many {resource} for one caller; retry in {seconds} s")]
pub struct RateLimited {
    resource: &'static str,
    seconds: u64,
}

impl From<RateLimited> for Status {
    fn from(error: RateLimited) -> Self {
        Self::resource_exhausted(error.to_string())
    }
}

/// Per-caller rate limit (burst, then a steady rate) for requests that write to the Raft log.
#[derive(Debug)]
pub struct RateLimiter {
    resource: &'static str,
    burst: u32,
    callers: Mutex<HashMap<String, CallerBucket>>,
    rejected: Counter,
}

#[derive(Debug, Default)]
struct CallerBucket {
    tokens: TokenBucket,
    /// Whether the violation was logged. It is logged once until the bucket is full again.
    is_logged: bool,
}

impl RateLimiter {
    /// Creates a limiter with a per-caller `burst`. `resource` names the limited items, in the
    /// plural.
    pub fn new(resource: &'static str, burst: u32) -> Self {
        Self {
            resource,
            burst,
            callers: Mutex::default(),
            rejected: Counter::default(),
        }
    }

    /// Registers the counter of rejected requests.
    pub fn register_metrics(&self, metrics: &Metrics) {
        let name = format!("{}_over_limit", self.resource);
        let help = format!(
            "Requests for {} rejected by the per-caller rate limit",
            self.resource
        );
        metrics.register(|registry| registry.register(name, help, self.rejected.clone()));
    }

    /// Takes one token from the bucket of `who`, which refills by one each `interval`. Fails if the
    /// bucket is empty; a failed attempt costs nothing.
    pub fn try_acquire(
        &self,
        who: &str,
        interval: Duration,
        now: Instant,
    ) -> Result<(), RateLimited> {
        let rate = Rate::new(self.burst, interval);
        let mut callers = self.callers();
        let is_at_limit = callers.len() >= MAX_CALLERS;
        let is_live = |bucket: &mut CallerBucket| !bucket.tokens.is_full(rate, now);
        prune_before_growth(&mut callers, MAX_CALLERS, is_live);
        if is_at_limit && callers.len() > MAX_CALLERS / 2 {
            callers.clear();
        }
        let bucket = callers.entry(who.to_owned()).or_default();
        if bucket.tokens.is_full(rate, now) {
            bucket.is_logged = false;
        }
        let Err(wait) = bucket.tokens.try_acquire(rate, now) else {
            return Ok(());
        };
        self.rejected.inc();
        if !bucket.is_logged {
            bucket.is_logged = true;
            warn!(target: "audit", who, what = self.resource, "a caller exceeded its rate limit");
        }
        Err(RateLimited {
            resource: self.resource,
            seconds: wait.as_secs() + 1,
        })
    }

    /// Refunds a token that was not used.
    pub(crate) fn refund(&self, caller: &str) {
        if let Some(bucket) = self.callers().get_mut(caller) {
            bucket.tokens.refund();
        }
    }

    fn callers(&self) -> MutexGuard<'_, HashMap<String, CallerBucket>> {
        self.callers.lock()
    }
}

/// Log throttle for a retry loop: lets an error through only if it differs from the previous one.
#[derive(Debug, Default)]
pub struct RepeatFilter(Option<String>);

impl RepeatFilter {
    /// Records an error message, and returns whether to log it.
    pub fn should_log(&mut self, message: &str) -> bool {
        self.0.replace(message.to_owned()).as_deref() != Some(message)
    }

    /// Records a success, after which any error is logged.
    pub fn reset(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(60);

    #[test]
    fn each_caller_gets_a_burst_and_then_a_steady_rate() {
        let (limiter, start) = (RateLimiter::new("things", 3), Instant::now());
        let acquire =
            |who, seconds| limiter.try_acquire(who, INTERVAL, start + Duration::from_secs(seconds));
        let limited = |seconds| {
            Err::<(), _>(RateLimited {
                resource: "things",
                seconds,
            })
        };
        for _ in 0..3 {
            assert_eq!(Ok(()), acquire("one", 0));
        }
        assert_eq!(limited(61), acquire("one", 0));
        assert_eq!(
            limited(21),
            acquire("one", 40),
            "a rejected attempt costs nothing"
        );
        assert_eq!(Ok(()), acquire("other", 40));
        assert_eq!(Ok(()), acquire("one", 60));
        assert_eq!(limited(61), acquire("one", 60));
        limiter.refund("one");
        assert_eq!(Ok(()), acquire("one", 60));
        assert_eq!(3, limiter.rejected.get());
    }

    #[test]
    fn used_tokens_refill_at_the_new_interval_when_it_changes() {
        let (limiter, start) = (RateLimiter::new("things", 2), Instant::now());
        let acquire = |interval, seconds| {
            let now = start + Duration::from_secs(seconds);
            let result = limiter.try_acquire("one", interval, now);
            result.map_err(|limited| limited.seconds)
        };
        for _ in 0..2 {
            assert_eq!(Ok(()), acquire(INTERVAL, 0));
        }
        let shorter = Duration::from_secs(10);
        assert_eq!(Err(6), acquire(shorter, 5));
        assert_eq!(Ok(()), acquire(shorter, 10));
        assert_eq!(Err(11), acquire(shorter, 10));
        // A longer interval also applies to the tokens that are already used.
        assert_eq!(Err(51), acquire(INTERVAL, 20));
        assert_eq!(Ok(()), acquire(INTERVAL, 70));
    }

    #[test]
    fn repeated_error_is_logged_again_only_after_a_success() {
        let mut filter = RepeatFilter::default();
        let logged = ["a", "a", "b", "a"].map(|message| filter.should_log(message));
        assert_eq!([true, false, true, true], logged);
        filter.reset();
        assert!(filter.should_log("a"));
    }

    #[test]
    fn tracked_callers_are_bounded_and_new_callers_are_not_rejected() {
        let (limiter, now) = (RateLimiter::new("things", 1), Instant::now());
        for caller in 0..3 * MAX_CALLERS {
            assert_eq!(
                Ok(()),
                limiter.try_acquire(&caller.to_string(), INTERVAL, now)
            );
            assert!(limiter.callers().len() <= MAX_CALLERS);
        }
    }
}
