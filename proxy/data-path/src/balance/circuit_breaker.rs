//! Per-cluster circuit breakers and retry budget.

use proxy_rules::snapshot::{ClusterLimits, RetryBudget};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// A circuit breaker limit is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the {what} limit of {limit} is reached")]
pub(crate) struct Overloaded {
    what: &'static str,
    limit: u32,
}

/// A cluster's in-flight counters.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    requests: AtomicU32,
    connections: AtomicU32,
    pending: AtomicU32,
    retries: AtomicU32,
}

/// A request or connection, counted until it is dropped.
#[derive(Debug)]
pub(crate) struct CircuitPermit {
    counts: Arc<InFlight>,
    counter: fn(&InFlight) -> &AtomicU32,
}

impl Drop for CircuitPermit {
    fn drop(&mut self) {
        (self.counter)(&self.counts).fetch_sub(1, Ordering::Relaxed);
    }
}

/// A retry, counted from when it is granted until it ends.
#[derive(Debug)]
pub(crate) struct RetryPermit {
    _permit: CircuitPermit,
}

impl InFlight {
    pub(super) fn request(
        self: &Arc<Self>,
        limits: &ClusterLimits,
    ) -> Result<CircuitPermit, Overloaded> {
        self.acquire(
            |counts| &counts.requests,
            limits.max_requests,
            "maxRequests",
        )
    }

    pub(super) fn connection(
        self: &Arc<Self>,
        limits: &ClusterLimits,
    ) -> Result<CircuitPermit, Overloaded> {
        self.acquire(
            |counts| &counts.connections,
            limits.max_connections,
            "maxConnections",
        )
    }

    pub(super) fn pending(
        self: &Arc<Self>,
        limits: &ClusterLimits,
    ) -> Result<CircuitPermit, Overloaded> {
        self.acquire(
            |counts| &counts.pending,
            limits.max_pending_requests,
            "maxPendingRequests",
        )
    }

    /// Acquires a retry permit. The budget is a percentage of the requests in flight, with a
    /// minimum.
    pub(super) fn retry(self: &Arc<Self>, budget: &RetryBudget) -> Option<RetryPermit> {
        let active = f64::from(self.requests.load(Ordering::Relaxed));
        let share = (active * budget.percent.clamp(0.0, 100.0) / 100.0).floor();
        // A percentage of a `u32` is non-negative and fits in a `u32`.
        let limit = (share as u32).max(budget.min_concurrency);
        let permit = self.acquire(|counts| &counts.retries, Some(limit), "retries");
        permit.ok().map(|permit| RetryPermit { _permit: permit })
    }

    fn acquire(
        self: &Arc<Self>,
        counter: fn(&InFlight) -> &AtomicU32,
        limit: Option<u32>,
        what: &'static str,
    ) -> Result<CircuitPermit, Overloaded> {
        let before = counter(self).fetch_add(1, Ordering::Relaxed);
        let permit = CircuitPermit {
            counts: self.clone(),
            counter,
        };
        match limit {
            Some(limit) if before >= limit => Err(Overloaded { what, limit }),
            _ => Ok(permit),
        }
    }
}
