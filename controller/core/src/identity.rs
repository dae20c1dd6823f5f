//! The certificate authority (CA): a root key sealed in Raft, an in-memory issuing key per
//! controller, join tokens, and an issuance record for every leaf.
//!
//! The root key and the data key are decrypted only while signing. Authorization policies (`model`)
//! and the peer CA are elsewhere.

mod service_account;
mod authority;
mod bootstrap_client;
mod bootstrap_server;
mod grant;
mod refusals;
mod issue;
mod join_jwt;
mod join_terms;
mod expired;
mod issuance_writer;
mod csr;
mod root;
mod external_chain;
mod rotation;
mod external;
mod seal;
mod secret_keys;
pub mod rekey;
mod service;
mod server_tls;
mod tokens;
mod trial;
mod vault;
pub mod bundle_endpoint;

pub use authority::CertifyInput;
#[cfg(test)]
pub(crate) use authority::IssuedCertificate;
pub use authority::{
    Authority, AuthoritySettings, CaState, ExternalCa, RootSigner, SignerError, TrustProgress,
};
pub use bootstrap_client::{ServerTrust, TrustBootstrapError, fetch_secrets};
pub use csr::VerifiedCsr;
pub use external::SigningRequest;
pub use external_chain::check_trust_domain;
#[cfg(test)]
pub(crate) use issue::IssueError;
pub use join_jwt::fetch_issuer_keys;
pub use refusals::Refusals;
pub use root::check_kek;
pub use rotation::{RootUsage, RotationError, inactive_root};
pub use seal::Keyring;
pub use secret_keys::KeySealer;
pub use server_tls::ServerTls;
pub use service::IdentityService;
pub use service_account::{AUDIENCE, ServiceAccount, TokenReviewError, TokenReviewer};
pub use tokens::{TokenError, TokenSpec, new_token};
pub use vault::VaultSigner;

pub use crate::security::pki::now;

/// Returns the SPIFFE id under which every controller serves xDS.
pub fn controller_identity(trust_domain: &str) -> String {
    format!("spiffe://{trust_domain}/ns/maille-system/sa/maille-controller")
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
