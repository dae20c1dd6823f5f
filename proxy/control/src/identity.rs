//! Workload identity: the private key, which never leaves the host, the certificate and the trust
//! roots.

mod application;
mod credentials;
mod issue;
mod bootstrap;
mod key;
mod lockout;
mod pod;
mod renewal;
mod store;
mod succession;
#[cfg(test)]
mod tests;
mod verify;
mod requested_id;

pub use application::{ApplicationCertificate, start_application};
pub use bootstrap::{JoinMethod, TokenSource};
pub use credentials::Credentials;
#[cfg(any(test, feature = "testing"))]
pub(crate) use key::PrivateKey;
pub use lockout::Lockout;
pub use pod::{PodIdentity, token_credentials};
pub use renewal::now;
pub use renewal::{Identity, IdentitySettings, start};
pub use store::IdentityStore;
pub(crate) use verify::spiffe_id_of;
pub use verify::{SpiffeVerifier, spiffe_path, trust_domain};

/// Returns the SPIFFE ID of the trust domain's controllers.
pub(crate) fn controller_id(trust_domain: &str) -> String {
    format!("spiffe://{trust_domain}/ns/maille-system/sa/maille-controller")
}
