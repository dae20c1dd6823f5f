//! Fetches the keys of JWT issuers (JWKS and OpenID Connect discovery) on the leader, and commits
//! them.
//!
//! Users choose the URLs, so `guard` decides which ones the controller may fetch. `download` makes
//! the requests, and `refresh` decides when.

mod guard;
mod download;
mod refresh;

pub use refresh::KeyRefresher;
