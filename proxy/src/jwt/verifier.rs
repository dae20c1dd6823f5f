//! Authenticates the requests of one port, and sets their claim headers.

use super::cache::TokenCache;
use super::token::{self, VerifiedToken};
use super::{ClaimHeader, Claims, KeyRefreshQueue, TokenError, TrustedIssuer};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName};
use serde::Serialize;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use xds_api::jwt::MAX_TOKEN_BYTES;

/// The authentication scheme, in any letter case (RFC 6750 §2.1).
const SCHEME: &[u8] = b"bearer ";

/// The JWT policy of one port. Each config has a new cache, so a cached token cannot outlive its
/// key.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct JwtVerifier {
    issuers: Vec<TrustedIssuer>,
    claim_headers: Vec<ClaimHeader>,
    /// Shared by all workers. It holds only valid tokens, so clients cannot flush it with junk.
    #[serde(skip)]
    cache: Mutex<TokenCache<Arc<VerifiedToken>>>,
}

impl JwtVerifier {
    /// Creates a verifier with an empty cache.
    pub fn new(issuers: Vec<TrustedIssuer>, claim_headers: Vec<ClaimHeader>) -> Self {
        Self {
            issuers,
            claim_headers,
            cache: Mutex::new(TokenCache::new()),
        }
    }

    /// Verifies a request's token at `now`, in Unix seconds. Removes the claim headers that the
    /// client sent, and sets those of a valid token.
    pub fn authenticate(
        &self,
        headers: &mut HeaderMap,
        now: i64,
        refresh: &KeyRefreshQueue,
    ) -> Result<Claims, TokenError> {
        let forged = headers
            .keys()
            .filter(|name| self.is_claim_header(name.as_str()));
        let forged: Vec<HeaderName> = forged.cloned().collect();
        for name in forged {
            headers.remove(name);
        }
        let token = self.verify(bearer_token(headers)?, now, refresh)?;
        for (name, value) in &token.headers {
            headers.insert(name.clone(), value.clone());
        }
        Ok(token.claims.clone())
    }

    /// Returns whether claims are copied to any header.
    pub fn has_claim_headers(&self) -> bool {
        !self.claim_headers.is_empty()
    }

    /// Returns whether an application may read `name` as a claim header. CGI-style servers (WSGI,
    /// Rack) treat `_` as `-`, and lighttpd does so for every non-alphanumeric character.
    pub fn is_claim_header(&self, name: &str) -> bool {
        let is_same = |(left, right): (u8, u8)| {
            left.eq_ignore_ascii_case(&right)
                || !(left.is_ascii_alphanumeric() || right.is_ascii_alphanumeric())
        };
        self.claim_headers.iter().any(|item| {
            let header = item.header.as_str();
            header.len() == name.len() && header.bytes().zip(name.bytes()).all(is_same)
        })
    }

    fn verify(
        &self,
        token: &[u8],
        now: i64,
        refresh: &KeyRefreshQueue,
    ) -> Result<Arc<VerifiedToken>, TokenError> {
        let cached = self.cache().get(token);
        if let Some(verified) = cached {
            verified.validity.check(now)?;
            return Ok(verified);
        }
        let verified = token::verify(token, &self.issuers, &self.claim_headers, now, refresh)?;
        let verified = Arc::new(verified);
        self.cache().insert(token, verified.clone());
        Ok(verified)
    }

    fn cache(&self) -> MutexGuard<'_, TokenCache<Arc<VerifiedToken>>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn bearer_token(headers: &HeaderMap) -> Result<&[u8], TokenError> {
    let mut values = headers.get_all(AUTHORIZATION).into_iter();
    let value = values.next().ok_or(TokenError::Missing)?.as_bytes();
    if values.next().is_some() {
        // The application might read the one that was not verified.
        return Err(TokenError::Malformed);
    }
    let (scheme, token) = value
        .split_at_checked(SCHEME.len())
        .ok_or(TokenError::Missing)?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return Err(TokenError::Missing);
    }
    if token.len() > MAX_TOKEN_BYTES {
        return Err(TokenError::TooLarge);
    }
    Ok(token.trim_ascii_start())
}

impl PartialEq for JwtVerifier {
    fn eq(&self, other: &Self) -> bool {
        self.issuers == other.issuers && self.claim_headers == other.claim_headers
    }
}

impl Eq for JwtVerifier {}

impl fmt::Debug for JwtVerifier {
    /// Omits the cache, which holds credentials.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("JwtVerifier")
            .field("issuers", &self.issuers)
            .field("claim_headers", &self.claim_headers)
            .finish_non_exhaustive()
    }
}
