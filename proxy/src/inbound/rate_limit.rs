//! Enforces a port's rate limit policies on an authorized request.

use super::port::PortView;
use super::request::InboundCaller;
use crate::http::Failure;
use crate::limiter::{LimitedRequest, PolicyLimiter};
use crate::record::Record;
use crate::shared::WorkerContext;
use crate::snapshot::InboundResource;
use http::request::Parts;

/// Returns the limiters of a port's policies.
pub(super) fn limiters(
    shared: &WorkerContext,
    inbound: &InboundResource,
    port: u16,
) -> Vec<PolicyLimiter> {
    let policies = inbound.rate_limits.iter();
    policies
        .filter(|policy| policy.ports.contains(&port))
        .map(|policy| shared.limiter.policy(policy, &shared.metrics))
        .collect()
}

/// Fails if the request exceeds an enforced limit. Records the policy whose limit it exceeds.
pub(super) fn enforce_rate_limits(
    caller: &InboundCaller,
    view: &PortView,
    head: &Parts,
    record: &mut Record,
) -> Result<(), Failure> {
    let request = LimitedRequest {
        head,
        identity: caller.peer.as_ref().map(|peer| &*peer.id),
        address: caller.addrs.client.ip(),
    };
    acquire_tokens(&view.rate_limits, &request, record)
}

/// Like [`enforce_rate_limits`], for any list of policies.
pub(crate) fn acquire_tokens(
    limiters: &[PolicyLimiter],
    request: &LimitedRequest<'_>,
    record: &mut Record,
) -> Result<(), Failure> {
    for limiter in limiters {
        let Err(wait) = limiter.acquire(request, record.started) else {
            continue;
        };
        let name = &*limiter.policy.name;
        if !limiter.policy.audit {
            record.policy = Some(name.into());
            // `Retry-After` has whole seconds, and must not be early.
            let seconds = u16::try_from(wait.as_secs()).unwrap_or(u16::MAX);
            return Err(Failure::RateLimited(seconds.saturating_add(1)));
        }
        record.audit.get_or_insert_with(|| name.into());
    }
    Ok(())
}
