//! Rate limiting of inbound requests, by token buckets. No IO.
//!
//! [`RateLimiter`] holds a workload's buckets, which all workers share and which outlive config
//! updates. For a mesh-wide policy, each bucket has a share of the limit, or a `quota` if it
//! refills slowly. `xds::shares` sends the reports of `lease` to the control plane.

mod bucket;
mod quota;
mod table;
mod limit;
mod request;
mod lease;
#[cfg(test)]
mod tests;

pub(crate) use lease::PendingTokens;
pub use lease::ReportKind;
pub(crate) use request::LimitedRequest;

use lease::LeaseSignals;
use limit::{LimitState, Shortage, WithoutCredit};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use proxy_core::telemetry::metrics::Metrics;
use proxy_rules::snapshot::{RateLimit, RateLimitPolicy, RateLimitReplicas};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use xds_api::rate_limit::MAX_LIMITS;

/// A policy's name and limits. Its buckets are retained for as long as these do not change.
type PolicyId = (Arc<str>, Vec<RateLimit>);
/// The state of each limit of a policy.
type PolicyState = Arc<Mutex<Vec<LimitState>>>;

/// The token buckets of one workload. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct RateLimiter {
    policies: Arc<Mutex<HashMap<PolicyId, PolicyState>>>,
    signals: Arc<LeaseSignals>,
    /// The limited ports without a declared protocol whose application has responded in HTTP.
    http_ports: Arc<Mutex<HashSet<u16>>>,
}

impl RateLimiter {
    /// Records that the application on a limited port has responded in HTTP.
    pub(crate) fn add_http_port(&self, port: u16) {
        self.http_ports.lock().insert(port);
    }

    /// Returns whether the application on a limited port is known to serve HTTP.
    pub(crate) fn is_http_port(&self, port: u16) -> bool {
        self.http_ports.lock().contains(&port)
    }

    /// Returns the limiter of a policy. All those of one policy share its buckets.
    pub fn policy(&self, policy: &Arc<RateLimitPolicy>, metrics: &Metrics) -> PolicyLimiter {
        let create = || {
            let evicted = metrics.rate_limit_evictions(&policy.name);
            let limits = policy.limits.iter();
            let limits = limits.map(|limit| LimitState::new(limit, evicted.clone()));
            Arc::new(Mutex::new(limits.collect::<Vec<_>>()))
        };
        let id = (policy.name.clone(), policy.limits.clone());
        let state = self
            .policies
            .lock()
            .entry(id)
            .or_insert_with(create)
            .clone();
        let mode = if policy.audit { "audit" } else { "enforce" };
        PolicyLimiter {
            policy: policy.clone(),
            state,
            signals: self.signals.clone(),
            limited: metrics.rate_limited(&policy.name, mode),
        }
    }

    /// Frees the buckets of all policies but these.
    pub fn retain(&self, policies: &[Arc<RateLimitPolicy>]) {
        self.policies.lock().retain(|(name, limits), _| {
            policies
                .iter()
                .any(|it| it.name == *name && it.limits == *limits)
        });
    }
}

/// A policy with its token buckets. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PolicyLimiter {
    /// The policy.
    pub policy: Arc<RateLimitPolicy>,
    state: PolicyState,
    signals: Arc<LeaseSignals>,
    limited: Arc<Counter>,
}

/// Whether a request has its tokens.
#[derive(Debug)]
pub(crate) enum Acquired {
    /// It has them, or the policy does not apply to it.
    Yes,
    /// A bucket is empty for this long.
    No(Duration),
    /// The leader decides.
    Pending(PendingTokens),
}

impl PolicyLimiter {
    /// Takes a token from each of the request's buckets, or else none.
    pub(crate) fn acquire(&self, request: &LimitedRequest<'_>, now: Instant) -> Acquired {
        if !self.policy.selects(request.head) {
            return Acquired::Yes;
        }
        // Hash before locking, because other workers wait for the lock.
        let mut keys = [0; MAX_LIMITS];
        for (key, limit) in keys.iter_mut().zip(&self.policy.limits) {
            *key = request.key(&limit.key);
        }
        let mode = if self.policy.audit {
            WithoutCredit::Overdraw
        } else {
            WithoutCredit::Wait
        };
        self.acquire_keys(keys, mode, now)
    }

    fn acquire_keys(&self, keys: [u64; MAX_LIMITS], mode: WithoutCredit, now: Instant) -> Acquired {
        let mut limits = self.state.lock();
        let acquired = match acquire_all(&mut limits, &keys, self.policy.replicas, mode, now) {
            Ok(()) => Acquired::Yes,
            Err(Shortage::AtLeader) => Acquired::Pending(PendingTokens::new(self, keys)),
            Err(Shortage::Empty(wait)) => {
                self.limited.inc();
                Acquired::No(wait)
            }
        };
        if limits.iter().any(|limit| !limit.queued.is_empty()) {
            self.signals.request_report();
        }
        acquired
    }
}

fn acquire_all(
    limits: &mut [LimitState],
    keys: &[u64],
    replicas: Option<RateLimitReplicas>,
    mode: WithoutCredit,
    now: Instant,
) -> Result<(), Shortage> {
    let (Some((limit, others)), Some((key, other_keys))) =
        (limits.split_first_mut(), keys.split_first())
    else {
        return Ok(());
    };
    let bucket = limit.available_bucket(*key, replicas, mode, now)?;
    acquire_all(others, other_keys, replicas, mode, now)?;
    bucket.take();
    Ok(())
}
