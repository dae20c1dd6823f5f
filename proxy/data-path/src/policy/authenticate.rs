//! Verifies the JSON Web Token of a request, before the request is authorized.

use http::header::{CONNECTION, TRAILER};
use http::request::Parts;
use proxy_rules::jwt::{JwtVerifier, KeyRefreshQueue};
use proxy_wire::h1_syntax::tokens;
use proxy_wire::http::{Body, Failure};

/// A request extension: the time at which the open request loses its claims, in Unix seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct TokenDeadline(pub(super) i64);

/// Adds the extension `Claims` to a request, or else `TokenError`. Authorization then decides
/// whether the request needs a token.
pub(super) fn authenticate(
    verifier: &JwtVerifier,
    head: &mut Parts,
    body: &mut Body,
    refresh: &KeyRefreshQueue,
) -> Result<(), Failure> {
    if verifier.has_claim_headers() {
        // The header would be stripped as hop-by-hop, so the client could hide a claim.
        if tokens(&head.headers, CONNECTION).any(|name| verifier.is_claim_header(name)) {
            return Err(Failure::BadRequest);
        }
        // Some servers merge trailers into headers.
        head.headers.remove(TRAILER);
        body.clear_trailers();
    }
    let now = jiff::Timestamp::now().as_second();
    match verifier.authenticate(&mut head.headers, now, refresh) {
        Ok(token) => {
            head.extensions.insert(token.claims);
            if let Some(until) = token.until {
                // At a gateway, both a listener and a route may verify a token.
                let deadline = head.extensions.get_or_insert(TokenDeadline(until));
                deadline.0 = deadline.0.min(until);
            }
        }
        Err(error) => {
            head.extensions.insert(error);
        }
    }
    Ok(())
}
