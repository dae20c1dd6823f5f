//! Workload identity: the private key, which never leaves the host, the certificate and the trust
//! roots.

mod credentials;
mod issue;
mod bootstrap;
mod key;
mod pod;
mod renewal;
mod store;
#[cfg(test)]
mod tests;
mod verify;
mod requested_id;

pub use bootstrap::{JoinMethod, TokenSource};
pub use credentials::{CredentialError, Credentials};
pub use issue::{IssueError, JoinFailure};
pub use key::{KeyError, PrivateKey};
pub use pod::PodIdentity;
pub(crate) use renewal::now;
pub use renewal::{Identity, IdentityError, IdentitySettings, start};
pub use store::{IdentityStore, StoreError};
pub use verify::{LeafError, spiffe_id_of};
pub(crate) use verify::{SpiffeVerifier, tls13_signature_methods};

/// Returns the SPIFFE ID of the trust domain's controllers.
pub fn controller_id(trust_domain: &str) -> String {
    format!("spiffe://{trust_domain}/ns/maille-system/sa/maille-controller")
}
