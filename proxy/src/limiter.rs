//! Rate limiting of inbound requests, by token buckets. No IO, and time is an argument.
//!
//! [`RateLimiter`] holds a workload's buckets, which all workers share and which outlive config
//! updates. For a mesh-wide policy, each bucket has a share of the limit. `xds::shares` reports the
//! demand to the control plane, and sets the shares that it grants.

mod bucket;
mod table;
mod limit;
mod request;
#[cfg(test)]
mod tests;

pub use request::LimitedRequest;

use crate::metrics::Metrics;
use crate::snapshot::{RateLimit, RateLimitPolicy, RateLimitReplicas};
use limit::LimitState;
use prometheus_client::metrics::counter::Counter;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use xds_api::maille::v1::ShareDemand;
use xds_api::rate_limit::MAX_LIMITS;

/// A policy's name and limits. Its buckets are retained for as long as these do not change.
type PolicyId = (Arc<str>, Vec<RateLimit>);
/// The state of each limit of a policy.
type PolicyState = Arc<Mutex<Vec<LimitState>>>;

/// The token buckets of one workload. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct RateLimiter(Arc<Mutex<HashMap<PolicyId, PolicyState>>>);

impl RateLimiter {
    /// Returns the limiter of a policy. All those of one policy share its buckets.
    pub fn policy(&self, policy: &Arc<RateLimitPolicy>, metrics: &Metrics) -> PolicyLimiter {
        let create = || {
            let evicted = metrics.rate_limit_evictions(&policy.name);
            let limits = policy.limits.iter();
            let limits = limits.map(|limit| LimitState::new(limit, evicted.clone()));
            Arc::new(Mutex::new(limits.collect::<Vec<_>>()))
        };
        let id = (policy.name.clone(), policy.limits.clone());
        let state = lock(&self.0).entry(id).or_insert_with(create).clone();
        let mode = if policy.audit { "audit" } else { "enforce" };
        PolicyLimiter {
            policy: policy.clone(),
            state,
            limited: metrics.rate_limited(&policy.name, mode),
        }
    }

    /// Frees the buckets of all policies but these.
    pub fn retain(&self, policies: &[Arc<RateLimitPolicy>]) {
        lock(&self.0).retain(|(name, limits), _| {
            policies
                .iter()
                .any(|it| it.name == *name && it.limits == *limits)
        });
    }
}

/// A policy with its token buckets.
#[derive(Debug)]
pub struct PolicyLimiter {
    /// The policy.
    pub policy: Arc<RateLimitPolicy>,
    state: PolicyState,
    limited: Arc<Counter>,
}

impl PolicyLimiter {
    /// Takes a token from each of the request's buckets. If one is empty, takes none, counts the
    /// request, and returns the time until that bucket has a token.
    pub fn acquire(&self, request: &LimitedRequest<'_>, now: Instant) -> Result<(), Duration> {
        if !request.is_selected_by(&self.policy.matches) {
            return Ok(());
        }
        // Hash before locking, because other workers wait for the lock.
        let mut keys = [0; MAX_LIMITS];
        for (key, limit) in keys.iter_mut().zip(&self.policy.limits) {
            *key = request.key(&limit.key);
        }
        let result = acquire_all(&mut lock(&self.state), &keys, self.policy.replicas, now);
        result.inspect_err(|_| {
            self.limited.inc();
        })
    }

    /// Returns the demand for the total, and for the busiest keys of each other limit.
    pub fn demands(&self, now: Instant) -> Vec<ShareDemand> {
        let Some(replicas) = self.policy.replicas else {
            return Vec::new();
        };
        let mut demands = Vec::new();
        for (state, limit) in lock(&self.state).iter().zip(0..) {
            let busiest = state.demands(replicas, now).into_iter();
            demands.extend(busiest.map(|(key, demand)| ShareDemand { limit, key, demand }));
        }
        demands
    }

    /// Replaces all shares with those that were granted for `demands`.
    pub fn set_shares(&self, demands: &[ShareDemand], shares: &[f64]) {
        for (state, limit) in lock(&self.state).iter_mut().zip(0_u32..) {
            let granted = demands.iter().zip(shares);
            let granted = granted.filter(|(it, share)| it.limit == limit && **share > 0.0);
            state.shares = granted
                .map(|(it, share)| (it.key, share.min(1.0)))
                .collect();
        }
    }
}

fn acquire_all(
    limits: &mut [LimitState],
    keys: &[u64],
    replicas: Option<RateLimitReplicas>,
    now: Instant,
) -> Result<(), Duration> {
    let (Some((limit, others)), Some((key, other_keys))) =
        (limits.split_first_mut(), keys.split_first())
    else {
        return Ok(());
    };
    let bucket = limit.available_bucket(*key, replicas, now)?;
    acquire_all(others, other_keys, replicas, now)?;
    bucket.take();
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
