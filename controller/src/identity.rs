//! The certificate authority: the root sealed in Raft, an issuing key of our own in memory, tokens, and a record of every leaf.
//!
//! The root key is opened only for the moment of a signature; the data key likewise. Absent: who may talk to whom
//! (`model`'s policies), and the peers' own CA.

mod token_review;
mod authority;
mod bootstrap_client;
mod bootstrap_server;
mod issue;
mod expired;
mod issuance_writer;
mod csr;
mod root;
mod rotation;
mod seal;
mod service;
mod server_tls;
mod tokens;
mod trial;

pub use authority::{Asking, Authority, AuthoritySettings, Certified, Standing, Witness};
pub use bootstrap_client::{FirstTrustError, fetch_secrets};
pub(crate) use csr::RequestedKey;
pub use expired::LapsedError;
pub use issue::IssueError;
pub use root::{RootError, check_key};
pub use rotation::{Remaining, RotationError, other_root};
pub use seal::{Keyring, SealError};
pub use server_tls::ServerTls;
pub use service::IdentityService;
pub use token_review::{AUDIENCE, Account, AccountError, Accounts};
pub use tokens::{NewToken, TokenError, new_token};

pub(crate) use crate::pki::now;

/// The identity under which every controller serves xDS.
pub fn controller_identity(trust_domain: &str) -> String {
    format!("spiffe://{trust_domain}/ns/maille-system/sa/maille-controller")
}

#[cfg(test)]
mod tests;
