//! The certificate authority: the root sealed in Raft, an issuing key of our own in memory, tokens, and a record of every leaf.
//!
//! The root key is opened only for the moment of a signature; the data key likewise. Absent: who may talk to whom
//! (`model`'s policies), and the peers' own CA.

mod accounts;
mod authority;
mod first_trust;
mod handout;
mod issue;
mod lapsed;
mod ledger;
mod request;
mod root;
mod rotation;
mod seal;
mod service;
mod server_tls;
mod tokens;
mod trial;

pub use accounts::{AUDIENCE, Account, AccountError, Accounts};
pub use authority::{Asking, Authority, AuthoritySettings, Certified, Standing, Witness};
pub use first_trust::{FirstTrustError, fetch_secrets};
pub use issue::IssueError;
pub use lapsed::LapsedError;
pub(crate) use request::RequestedKey;
pub use root::{RootError, check_key};
pub use rotation::{Remaining, RotationError, other_root};
pub use seal::{Keyring, SealError};
pub use server_tls::ServerTls;
pub use service::IdentityService;
pub use tokens::{NewToken, TokenError, new_token};

pub(crate) use crate::pki::now;

/// The identity under which every controller serves xDS.
pub fn controller_identity(trust_domain: &str) -> String {
    format!("spiffe://{trust_domain}/ns/maille-system/sa/maille-controller")
}

#[cfg(test)]
mod tests;
