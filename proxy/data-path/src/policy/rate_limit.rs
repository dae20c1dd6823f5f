//! Enforces rate limit policies on an authorized request.

use crate::rate_limit::{Acquired, LimitedRequest, PendingTokens, PolicyLimiter};
use proxy_core::telemetry::record::Record;
use proxy_wire::http::Failure;
use std::time::Duration;

/// Fails if the request exceeds an enforced limit. Records the policy whose limit it exceeds.
/// Returns the tokens that only the leader can grant.
pub(super) fn acquire_tokens<'a>(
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
