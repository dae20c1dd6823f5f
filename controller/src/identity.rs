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
mod issue;
mod expired;
mod issuance_writer;
mod csr;
mod root;
mod external_chain;
mod rotation;
mod external;
mod seal;
mod secret_keys;
mod service;
mod server_tls;
mod tokens;
mod trial;
mod vault;
pub(crate) mod bundle_endpoint;

pub(crate) use authority::{
    Authority, AuthoritySettings, CaState, ExternalCa, RootSigner, TrustProgress,
};
pub(crate) use bootstrap_client::{ServerTrust, TrustBootstrapError, fetch_secrets};
pub(crate) use csr::VerifiedCsr;
pub(crate) use external::SigningRequest;
pub(crate) use external_chain::check_trust_domain;
pub(crate) use root::check_kek;
pub(crate) use rotation::{RootUsage, RotationError, inactive_root};
pub(crate) use seal::Keyring;
pub(crate) use secret_keys::KeySealer;
pub(crate) use server_tls::ServerTls;
pub(crate) use service::IdentityService;
pub(crate) use service_account::{AUDIENCE, ServiceAccount, TokenReviewError, TokenReviewer};
pub(crate) use tokens::{TokenError, TokenSpec, new_token};
pub(crate) use vault::VaultSigner;
#[cfg(test)]
pub(crate) use {authority::CertifyInput, authority::IssuedCertificate, issue::IssueError};

pub(crate) use crate::security::pki::now;

/// Returns the SPIFFE id under which every controller serves xDS.
pub(crate) fn controller_identity(trust_domain: &str) -> String {
    format!("spiffe://{trust_domain}/ns/maille-system/sa/maille-controller")
}

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
