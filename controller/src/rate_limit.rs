//! How often one caller may have something written that all controllers keep: so many at once, then one now and then. In memory, at the controller that is asked.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::Counter;
use tonic::Status;
use tracing::warn;

use crate::telemetry::Metrics;

/// Callers that are remembered, each until it has its whole allowance again: a few megabytes. Where there are more, all begin anew: nobody is refused for others.
const CALLERS: usize = 16_384;

/// A caller has asked too often.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("rate limit exceeded: too many {what} for one caller; retry in {seconds} s")]
pub struct TooOften {
    what: &'static str,
    seconds: u64,
}

impl From<TooOften> for Status {
    fn from(refusal: TooOften) -> Self {
        Self::resource_exhausted(refusal.to_string())
    }
}

/// What each caller may have. Whoever is over it is told when to come again; a connection that is accepted waits instead (`tls`).
#[derive(Debug)]
pub struct Allowance {
    what: &'static str,
    burst: u32,
    callers: Mutex<HashMap<String, Spent>>,
    refused: Counter,
}

#[derive(Debug)]
struct Spent {
    /// When the caller has its whole allowance again.
    whole_at: Instant,
    /// The log says once that it asks too often, until then.
    is_told: bool,
}

impl Allowance {
    /// `burst` at once for each caller. `what` is their name, in the plural.
    pub fn new(what: &'static str, burst: u32) -> Self {
        Self {
            what,
            burst,
            callers: Mutex::default(),
            refused: Counter::default(),
        }
    }

    /// Shows in these metrics how many were refused.
    pub fn count_in(&self, metrics: &Metrics) {
        let name = format!("{}_over_limit", self.what);
        let help = format!(
            "Requests for {} rejected by the per-caller rate limit",
            self.what
        );
        metrics.register(|registry| registry.register(name, help, self.refused.clone()));
    }

    /// Takes one of what `who` may have at `now`; another comes after `every`.
    ///
    /// # Errors
    /// There is none left. That costs nothing.
    pub fn take(&self, who: &str, every: Duration, now: Instant) -> Result<(), TooOften> {
        let mut callers = self.callers();
        if callers.len() >= CALLERS {
            callers.retain(|_, spent| spent.whole_at > now);
            if callers.len() > CALLERS / 2 {
                callers.clear();
            }
        }
        let nothing = Spent {
            whole_at: now,
            is_told: false,
        };
        let spent = callers.entry(who.to_owned()).or_insert(nothing);
        if spent.whole_at <= now {
            (spent.whole_at, spent.is_told) = (now, false);
        }
        let whole_at = spent.whole_at + every;
        let wait = whole_at.saturating_duration_since(now + every * self.burst);
        if wait.is_zero() {
            spent.whole_at = whole_at;
            return Ok(());
        }
        self.refused.inc();
        if !spent.is_told {
            spent.is_told = true;
            warn!(target: "audit", who, what = self.what, "a caller exceeded its rate limit");
        }
        Err(TooOften {
            what: self.what,
            seconds: wait.as_secs() + 1,
        })
    }

    /// Gives back what was taken and came to nothing.
    pub fn give_back(&self, who: &str, every: Duration) {
        if let Some(spent) = self.callers().get_mut(who) {
            spent.whole_at -= every;
        }
    }

    fn callers(&self) -> MutexGuard<'_, HashMap<String, Spent>> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_secs(60);

    #[test]
    fn a_caller_has_some_at_once_then_one_now_and_then_and_leaves_others_theirs() {
        let (allowance, start) = (Allowance::new("things", 3), Instant::now());
        let take = |who, seconds| allowance.take(who, EVERY, start + Duration::from_secs(seconds));
        let refused = |seconds| {
            Err::<(), _>(TooOften {
                what: "things",
                seconds,
            })
        };
        for _ in 0..3 {
            assert_eq!(Ok(()), take("one", 0));
        }
        assert_eq!(refused(61), take("one", 0));
        assert_eq!(refused(21), take("one", 40), "asking costs nothing");
        assert_eq!(Ok(()), take("other", 40));
        assert_eq!(Ok(()), take("one", 60));
        assert_eq!(refused(61), take("one", 60));
        allowance.give_back("one", EVERY);
        assert_eq!(Ok(()), take("one", 60));
        assert_eq!(3, allowance.refused.get());
    }

    #[test]
    fn however_many_ask_a_bounded_number_is_remembered_and_nobody_new_is_refused() {
        let (allowance, now) = (Allowance::new("things", 1), Instant::now());
        for caller in 0..3 * CALLERS {
            assert_eq!(Ok(()), allowance.take(&caller.to_string(), EVERY, now));
            assert!(allowance.callers().len() <= CALLERS);
        }
    }
}
