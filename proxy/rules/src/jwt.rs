//! Verification of JSON Web Tokens (RFC 7519), with a cache of verified tokens. No IO.
//!
//! Verification only yields claims. Authorization decides whether a request needs them.

mod claims;
mod cache;
mod refresh;
mod token;
mod source;
mod verifier;

pub use claims::Claims;
pub use refresh::KeyRefreshQueue;
pub(crate) use source::TokenSource;
pub(crate) use token::{ClaimHeader, TrustedIssuer};
pub use token::{TokenError, UnverifiedToken, verify_for};
pub use verifier::JwtVerifier;

#[cfg(test)]
mod tests;
