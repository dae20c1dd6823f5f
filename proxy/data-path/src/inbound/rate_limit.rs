//! Enforces a port's rate limit policies on an authorized request.

use super::port::PortView;
use super::request::InboundCaller;
use crate::rate_limit::{Acquired, LimitedRequest, PendingTokens, PolicyLimiter};
use crate::shared::WorkerContext;
use http::request::Parts;
use proxy_core::telemetry::record::Record;
use proxy_rules::snapshot::InboundResource;
use proxy_wire::http::Failure;
use std::time::Duration;

/// Returns the limiters of a port's policies.
pub(super) fn limiters(
    shared: &WorkerContext,
    inbound: &InboundResource,
    port: u16,
) -> Vec<PolicyLimiter> {
    let policies = inbound.rate_limits.iter();
    policies
        .filter(|policy| policy.all_ports || policy.ports.contains(&port))
        .map(|policy| shared.limiter.policy(policy, &shared.metrics))
        .collect()
}

/// Fails if the request exceeds an enforced limit. Records the policy whose limit it exceeds.
/// Returns the tokens that only the leader can grant.
pub(super) fn enforce_rate_limits(
    caller: &InboundCaller,
    view: &PortView,
    head: &Parts,
    record: &mut Record,
) -> Result<Vec<PendingTokens>, Failure> {
    let request = LimitedRequest {
        head,
        identity: caller.peer.as_ref().map(|peer| &*peer.id),
        address: caller.addrs.client.ip(),
    };
    acquire_tokens(&view.rate_limits, &request, record)
}

/// Like [`enforce_rate_limits`], for any list of policies.
pub(crate) fn acquire_tokens<'a>(
    limiters: impl IntoIterator<Item = &'a PolicyLimiter>,
    request: &LimitedRequest<'_>,
    record: &mut Record,
) -> Result<Vec<PendingTokens>, Failure> {
    let mut pending = Vec::new();
    for limiter in limiters {
        let name = &*limiter.policy.name;
        match limiter.acquire(request, record.started) {
            Acquired::Yes => {}
            Acquired::Pending(tokens) => pending.push(tokens),
            Acquired::No(_) if limiter.policy.audit => {
                record.audit.get_or_insert_with(|| name.into());
            }
            Acquired::No(wait) => return Err(reject(name, wait, record)),
        }
    }
    Ok(pending)
}

/// Waits for the tokens that [`acquire_tokens`] has requested from the leader.
pub(crate) async fn wait_for_tokens(
    pending: Vec<PendingTokens>,
    record: &mut Record,
) -> Result<(), Failure> {
    for tokens in pending {
        let acquired = tokens.wait().await;
        acquired.map_err(|wait| reject(tokens.policy(), wait, record))?;
    }
    Ok(())
}

fn reject(policy: &str, wait: Duration, record: &mut Record) -> Failure {
    record.policy = Some(policy.into());
    // `Retry-After` has whole seconds, and must not be early.
    let seconds = u16::try_from(wait.as_secs()).unwrap_or(u16::MAX);
    Failure::RateLimited(seconds.saturating_add(1))
}
