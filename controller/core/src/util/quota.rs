//! Per-caller resource quotas, local to each controller, so that one caller cannot starve others.

use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use tracing::warn;

use crate::util::telemetry::Metrics;

/// A request would exceed the caller's quota.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{caller} may have at most {limit} {resource} at a time")]
pub struct QuotaExceeded {
    caller: String,
    limit: usize,
    resource: &'static str,
}

/// Tracks each caller's usage of one resource.
#[derive(Debug)]
pub struct Quota {
    resource: &'static str,
    limit: usize,
    callers: Mutex<HashMap<String, CallerUsage>>,
    rejected: Counter,
}

#[derive(Debug, Default)]
struct CallerUsage {
    amount: usize,
    /// Whether a rejection has been logged. Resets when the usage drops to zero.
    is_logged: bool,
}

/// A share of a caller's quota, released on drop.
#[derive(Debug)]
pub struct QuotaPermit {
    quota: Arc<Quota>,
    caller: String,
    amount: usize,
}

impl Quota {
    /// Creates a quota of `limit` per caller. `resource` is a plural noun for messages.
    pub fn new(resource: &'static str, limit: usize) -> Arc<Self> {
        Arc::new(Self {
            resource,
            limit,
            callers: Mutex::default(),
            rejected: Counter::default(),
        })
    }

    /// Registers the rejection counter under `name`.
    pub fn register_metrics(&self, metrics: &Metrics, name: &'static str) {
        let help = format!(
            "Rejections because one caller exceeded its quota of {}",
            self.resource
        );
        metrics.register(|registry| registry.register(name, help, self.rejected.clone()));
    }

    /// Acquires `amount` for `caller`. Fails if the caller's total would exceed the limit.
    pub fn acquire(
        self: &Arc<Self>,
        caller: String,
        amount: usize,
    ) -> Result<QuotaPermit, QuotaExceeded> {
        self.update(&caller, 0, amount)?;
        Ok(QuotaPermit {
            quota: self.clone(),
            caller,
            amount,
        })
    }

    fn update(&self, caller: &str, old: usize, new: usize) -> Result<(), QuotaExceeded> {
        let mut callers = self.callers();
        let usage = callers.entry(caller.to_owned()).or_default();
        let amount = usage.amount - old + new;
        if new > old && amount > self.limit {
            self.rejected.inc();
            let error = QuotaExceeded {
                caller: caller.to_owned(),
                limit: self.limit,
                resource: self.resource,
            };
            if !usage.is_logged {
                usage.is_logged = true;
                warn!(target: "audit", refusal = %error, "a caller exceeded its quota");
            }
            return Err(error);
        }
        usage.amount = amount;
        if amount == 0 {
            callers.remove(caller);
        }
        Ok(())
    }

    fn callers(&self) -> MutexGuard<'_, HashMap<String, CallerUsage>> {
        self.callers.lock()
    }
}

impl QuotaPermit {
    /// Grows the permit by `more` and shrinks it by `less`. Fails, leaving the permit unchanged, if
    /// the caller's total would exceed the limit.
    pub fn resize(&mut self, less: usize, more: usize) -> Result<(), QuotaExceeded> {
        let amount = self.amount - less + more;
        self.quota.update(&self.caller, self.amount, amount)?;
        self.amount = amount;
        Ok(())
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        // Shrinking never fails.
        self.quota.update(&self.caller, self.amount, 0).ok();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn quota_limits_each_caller_independently() {
        let quota = Quota::new("things", 10);
        let acquire = |caller: &str, amount| quota.acquire(caller.to_owned(), amount);
        let mut first = acquire("one", 6).unwrap();
        let second = acquire("one", 4).unwrap();
        let rejected = acquire("one", 1).unwrap_err();
        assert_eq!(
            rejected.to_string(),
            "one may have at most 10 things at a time"
        );
        let other = acquire("other", 10).unwrap();

        first.resize(6, 7).unwrap_err();
        drop(second);
        first.resize(6, 7).unwrap();
        acquire("one", 4).unwrap_err();
        acquire("one", 3).unwrap();
        assert_eq!(quota.rejected.get(), 3);

        drop((first, other));
        assert!(quota.callers().is_empty());
    }
}
