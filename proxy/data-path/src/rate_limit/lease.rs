//! The limiter's reports to the leader, and the requests that wait for its response.

use super::limit::{LimitState, WithoutCredit};
use super::{Acquired, PolicyLimiter, RateLimiter};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use xds_api::maille::v1::{ShareDemand, ShareRequest, ShareResponse};
use xds_api::rate_limit::MAX_LIMITS;

/// How long a request waits for one response, after which the leader counts as unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);
/// The responses that a request waits for: one to a report in flight, and one for each limit.
const MAX_RESPONSES: usize = 1 + MAX_LIMITS;

/// The signals between a workload's requests and the task that reports to the leader.
#[derive(Debug, Default)]
pub(super) struct LeaseSignals {
    report_wanted: Notify,
    responses: watch::Sender<()>,
}

impl LeaseSignals {
    pub(super) fn request_report(&self) {
        self.report_wanted.notify_one();
    }
}

/// The buckets that a report covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportKind {
    /// The total, and the busiest keys of each other limit.
    Periodic,
    /// The buckets whose credit is running out.
    Urgent,
}

impl RateLimiter {
    /// Completes when a policy may have an urgent report.
    pub async fn urgent_report(&self) {
        self.signals.report_wanted.notified().await;
    }

    /// Makes the waiting requests try again, after a round of reports.
    pub fn wake_requests(&self) {
        self.signals.responses.send_replace(());
    }
}

impl PolicyLimiter {
    /// Returns a report without its node, or `None` if there is nothing to report.
    pub fn report(&self, kind: ReportKind, now: Instant) -> Option<ShareRequest> {
        let (replicas, mut limits) = (self.policy.replicas?, self.state.lock());
        let mut demands = Vec::new();
        for (state, limit) in limits.iter_mut().zip(0..) {
            let keys = match kind {
                ReportKind::Periodic => state.demands(replicas, now),
                ReportKind::Urgent => state.take_queued(replicas, now),
            };
            demands.extend(keys.into_iter().map(|(key, demand)| ShareDemand {
                limit,
                key,
                demand,
                usage: state.usage(key, replicas, now),
            }));
            if !state.queued.is_empty() {
                self.signals.request_report();
            }
        }
        (kind == ReportKind::Periodic || !demands.is_empty()).then(|| ShareRequest {
            node: None,
            policy: self.policy.name.to_string(),
            demands,
            counts_tokens: limits.iter().any(LimitState::is_slow),
        })
    }

    /// Applies the response to a report. That to a periodic one replaces all shares, unless the
    /// leader is still collecting demands.
    pub fn apply(
        &self,
        kind: ReportKind,
        demands: &[ShareDemand],
        response: &ShareResponse,
        now: Instant,
    ) {
        let Some(replicas) = self.policy.replicas else {
            return;
        };
        for (state, limit) in self.state.lock().iter_mut().zip(0_u32..) {
            state.is_counted = true;
            if kind == ReportKind::Periodic && response.shares.len() == demands.len() {
                let granted = demands.iter().zip(&response.shares);
                let granted = granted.filter(|(it, share)| it.limit == limit && **share > 0.0);
                let granted = granted.map(|(it, share)| (it.key, share.min(1.0)));
                state.shares = granted.collect();
            }
            for (demand, index) in demands.iter().zip(0..).filter(|(it, _)| it.limit == limit) {
                if let Some(granted) = demand.usage.as_ref().zip(response.grants.get(&index)) {
                    state.grant(demand.key, granted, replicas, now);
                }
            }
        }
    }

    /// Makes requests use this replica's part of each bucket, until the leader responds again.
    pub fn lose_leader(&self) {
        for state in self.state.lock().iter_mut() {
            state.is_counted = false;
        }
    }
}

/// A request's claim to tokens that only the leader can grant.
#[derive(Debug)]
pub(crate) struct PendingTokens {
    limiter: PolicyLimiter,
    keys: [u64; MAX_LIMITS],
    responses: watch::Receiver<()>,
}

impl PendingTokens {
    pub(super) fn new(limiter: &PolicyLimiter, keys: [u64; MAX_LIMITS]) -> Self {
        Self {
            limiter: limiter.clone(),
            keys,
            responses: limiter.signals.responses.subscribe(),
        }
    }

    /// Returns the name of the policy.
    pub(crate) fn policy(&self) -> &str {
        &self.limiter.policy.name
    }

    /// Waits for the tokens. If a bucket is empty, returns the time until it has one.
    pub(crate) async fn wait(&self) -> Result<(), Duration> {
        let (mut responses, mut count) = (self.responses.clone(), 0);
        loop {
            if timeout(RESPONSE_TIMEOUT, responses.changed())
                .await
                .is_err()
            {
                self.limiter.lose_leader();
            }
            count += 1;
            let mode = if count < MAX_RESPONSES {
                WithoutCredit::Wait
            } else {
                WithoutCredit::UseLocalBucket
            };
            match self.limiter.acquire_keys(self.keys, mode, Instant::now()) {
                Acquired::Yes => return Ok(()),
                Acquired::No(wait) => return Err(wait),
                Acquired::Pending(_) => {}
            }
        }
    }
}
