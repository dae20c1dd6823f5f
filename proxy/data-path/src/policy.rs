//! The sequence in which sidecars and gateways enforce policies on a request:
//!
//! 1. [`admit`] authenticates, authorizes and rate limits it, without waiting. A gateway does that
//!    for the listener, and again for the route.
//! 2. [`wait_for_tokens`] awaits the leader's share of a mesh-wide limit.
//! 3. `auth` runs the external and basic authentication.
//! 4. An [`OpenRequest`] is authorized again whenever its policies change.

mod authenticate;
mod rate_limit;
mod open_request;

pub(crate) use open_request::{Admission, OpenRequest, ReceivedHead};
pub(crate) use rate_limit::wait_for_tokens;

use crate::rate_limit::{LimitedRequest, PendingTokens, PolicyLimiter};
use http::request::Parts;
use proxy_core::telemetry::record::Record;
use proxy_rules::jwt::{Claims, JwtVerifier, KeyRefreshQueue, TokenError};
use proxy_rules::policy::{ClientAttributes, Denial, Verdict};
use proxy_wire::http::{Body, Failure};

/// The policies of a sidecar's port, or of a gateway's listener or route.
pub(crate) trait PolicySet {
    fn verifier(&self) -> Option<&JwtVerifier>;

    /// Authorizes an authenticated request, and counts and records the decision.
    fn authorize_request(
        &self,
        client: ClientAttributes<'_>,
        head: &mut Parts,
        record: &mut Record,
    ) -> Result<(), Failure>;

    fn limiters(&self) -> &[PolicyLimiter];
}

/// Fails unless all these policies admit a request. Returns the tokens that it must then wait for.
pub(crate) fn admit(
    policies: &[&impl PolicySet],
    client: ClientAttributes<'_>,
    key_refresh: &KeyRefreshQueue,
    (head, body): (&mut Parts, &mut Body),
    record: &mut Record,
) -> Result<Vec<PendingTokens>, Failure> {
    let mut limiters: Vec<&PolicyLimiter> = Vec::new();
    for policy in policies {
        // A route without its own JWT policy uses the claims that the listener's has verified.
        if let Some(verifier) = policy.verifier() {
            head.extensions.remove::<Claims>();
            authenticate::authenticate(verifier, head, body, key_refresh)?;
        }
        policy.authorize_request(client, head, record)?;
        for limiter in policy.limiters() {
            // The rules of one route each have its limits, but a request takes one token.
            let name = &limiter.policy.name;
            if limiters.iter().all(|known| known.policy.name != *name) {
                limiters.push(limiter);
            }
        }
    }
    let request = LimitedRequest {
        head,
        identity: client.peer.map(|peer| &*peer.id),
        address: client.address,
    };
    rate_limit::acquire_tokens(limiters, &request, record)
}

/// Fails if a verdict denies the request, with the reason why its token is invalid if it needs one.
pub(crate) fn require_allowed(verdict: Verdict<'_>, head: &Parts) -> Result<(), Failure> {
    match verdict {
        Verdict::Allow(_) | Verdict::Audit(_) => Ok(()),
        Verdict::Deny(Denial::Unauthenticated(_)) => {
            let error = head.extensions.get::<TokenError>().copied();
            Err(Failure::Unauthenticated(
                error.unwrap_or(TokenError::Missing),
            ))
        }
        Verdict::Deny(_) => Err(Failure::Denied),
    }
}
