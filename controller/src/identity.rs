//! The certificate authority (CA): a root key sealed in Raft, an in-memory issuing key per
//! controller, join tokens, and an issuance record for every leaf.
//!
//! The root key and the data key are decrypted only while signing. Authorization policies (`model`)
//! and the peer CA are elsewhere.

mod service_account;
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
mod secret_keys;
mod service;
mod server_tls;
mod tokens;
mod trial;

pub use authority::{
    Authority, AuthoritySettings, CaState, CertifyInput, IssuedCertificate, TrustProgress,
};
pub use bootstrap_client::{TrustBootstrapError, fetch_secrets};
pub(crate) use csr::VerifiedCsr;
pub use expired::ExpiredRenewalError;
pub use issue::IssueError;
pub use root::{RootError, check_kek};
pub use rotation::{RootUsage, RotationError, inactive_root};
pub use seal::{Keyring, SealError};
pub use secret_keys::KeySealer;
pub use server_tls::ServerTls;
pub use service::IdentityService;
pub use service_account::{AUDIENCE, ServiceAccount, TokenReviewError, TokenReviewer};
pub use tokens::{TokenError, TokenSpec, new_token};

pub(crate) use crate::pki::now;

/// Returns the SPIFFE id under which every controller serves xDS.
pub fn controller_identity(trust_domain: &str) -> String {
    format!("spiffe://{trust_domain}/ns/maille-system/sa/maille-controller")
}

#[cfg(test)]
mod tests;
