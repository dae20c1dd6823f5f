//! Fetches the keys of JWT issuers (JWKS and OpenID Connect discovery) on the leader, and commits
//! them.
//!
//! Users choose the URLs, so `guard` decides which ones the controller may fetch. `download` makes
//! the requests, and `refresh` decides when. The controller that receives a new policy runs
//! `prefetch`.

mod guard;
mod download;
mod refresh;
mod prefetch;

pub(crate) use download::fetch_keys;
pub use prefetch::prefetch_keys;
pub use refresh::KeyRefresher;
