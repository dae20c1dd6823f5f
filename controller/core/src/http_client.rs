//! The HTTP client for URLs that users choose: those of JWT issuers, ACME servers and Vault.
//!
//! It resolves a name once and connects only to addresses that it has checked, so DNS rebinding
//! cannot bypass the guard. An HTTP proxy resolves the name again, and must guard its own network.
//! The client follows no redirects. Users see its errors, so they never quote a response.

mod error;
mod dial;
mod proxied;
mod exchange;
#[cfg(test)]
pub(crate) mod testing;

pub use dial::Dialer;
pub use error::RequestError;
pub use exchange::HttpClient;
#[cfg(test)]
pub(crate) use exchange::MAX_BODY_BYTES;
