//! How much of a thing one caller may have at a time, at the controller that is asked. It leaves the others theirs.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus_client::metrics::counter::Counter;
use tracing::warn;

use crate::telemetry::Metrics;

/// A caller would have too much.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{who} may have at most {most} {what} at a time")]
pub struct TooMuch {
    who: String,
    most: usize,
    what: &'static str,
}

/// What all callers have.
#[derive(Debug)]
pub struct Quota {
    what: &'static str,
    most: usize,
    callers: Mutex<HashMap<String, Had>>,
    refused: Counter,
}

/// By one caller.
#[derive(Debug, Default)]
struct Had {
    amount: usize,
    /// The log says once that it wants too much, until it has nothing any more.
    is_told: bool,
}

/// One of the things that make up what a caller has. Given back when dropped.
#[derive(Debug)]
pub struct Part {
    quota: Arc<Quota>,
    who: String,
    amount: usize,
}

impl Quota {
    /// `most` for each caller. `what` is their name, in the plural.
    pub fn new(what: &'static str, most: usize) -> Arc<Self> {
        Arc::new(Self {
            what,
            most,
            callers: Mutex::default(),
            refused: Counter::default(),
        })
    }

    /// Shows in these metrics, under this name, how often somebody was refused.
    pub fn count_in(&self, metrics: &Metrics, name: &'static str) {
        let help = format!(
            "Rejections because one caller exceeded its quota of {}",
            self.what
        );
        metrics.register(|registry| registry.register(name, help, self.refused.clone()));
    }

    /// Lets `who` have so much more.
    ///
    /// # Errors
    /// That is too much, with what it has.
    pub fn take(self: &Arc<Self>, who: String, amount: usize) -> Result<Part, TooMuch> {
        self.change(&who, 0, amount)?;
        Ok(Part {
            quota: self.clone(),
            who,
            amount,
        })
    }

    fn change(&self, who: &str, before: usize, now: usize) -> Result<(), TooMuch> {
        let mut callers = self.callers();
        let had = callers.entry(who.to_owned()).or_default();
        let amount = had.amount - before + now;
        if now > before && amount > self.most {
            self.refused.inc();
            let refusal = TooMuch {
                who: who.to_owned(),
                most: self.most,
                what: self.what,
            };
            if !had.is_told {
                had.is_told = true;
                warn!(target: "audit", %refusal, "a caller exceeded its quota");
            }
            return Err(refusal);
        }
        had.amount = amount;
        if amount == 0 {
            callers.remove(who);
        }
        Ok(())
    }

    fn callers(&self) -> MutexGuard<'_, HashMap<String, Had>> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Part {
    /// Makes it larger by `more`, then smaller by `less`.
    ///
    /// # Errors
    /// That is too much, with what the caller has beside it. Then it is as it was.
    pub fn change(&mut self, less: usize, more: usize) -> Result<(), TooMuch> {
        let amount = self.amount - less + more;
        self.quota.change(&self.who, self.amount, amount)?;
        self.amount = amount;
        Ok(())
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // Less is never refused.
        self.quota.change(&self.who, self.amount, 0).ok();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_caller_has_so_much_at_a_time_and_leaves_others_theirs() {
        let quota = Quota::new("things", 10);
        let take = |who: &str, amount| quota.take(who.to_owned(), amount);
        let mut first = take("one", 6).unwrap();
        let second = take("one", 4).unwrap();
        let refused = take("one", 1).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "one may have at most 10 things at a time"
        );
        let other = take("other", 10).unwrap();

        first.change(6, 7).unwrap_err();
        drop(second);
        first.change(6, 7).unwrap();
        take("one", 4).unwrap_err();
        take("one", 3).unwrap();
        assert_eq!(quota.refused.get(), 3);

        drop((first, other));
        assert!(quota.callers().is_empty());
    }
}
