//! Workload identity: the private key, which never leaves the host, the certificate and the trust
//! roots.

mod application;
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

pub(crate) use application::{ApplicationCertificate, start_application};
pub(crate) use bootstrap::{JoinMethod, TokenSource};
pub(crate) use credentials::Credentials;
pub(crate) use pod::{PodIdentity, token_credentials};
pub(crate) use renewal::now;
pub(crate) use renewal::{Identity, IdentitySettings, start};
pub(crate) use verify::{
    SpiffeVerifier, spiffe_id_of, spiffe_path, tls13_signature_methods, trust_domain,
};
#[cfg(test)]
pub(crate) use {key::PrivateKey, store::IdentityStore};

/// Returns the SPIFFE ID of the trust domain's controllers.
pub(crate) fn controller_id(trust_domain: &str) -> String {
    format!("spiffe://{trust_domain}/ns/maille-system/sa/maille-controller")
}
