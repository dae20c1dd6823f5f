//! The peer CA: the secrets directory, each controller's short-lived peer certificate, and
//! administrators' certificates.
//!
//! It is not stored in Raft, because controllers need it to reach Raft. The admin port also trusts
//! it, and so works without a quorum.

mod bundle;
mod credentials;
mod files;
mod grant;
mod init;
mod k8s_user;
mod secrets;
mod verify;

pub use bundle::{
    bundle_files, bundle_from_files, new_secrets, read_bundle, replace_bundle, write_bundle,
};
pub use credentials::{PeerTls, SERVER_NAME, admin_server_config};
pub use grant::{AdminGrant, Role};
pub use init::{
    AdminCertificateSpec, AdminFiles, InitError, InitOutput, admin_files, init, new_kek,
    write_admin_certificate,
};
pub use k8s_user::{AccessRequest, K8sRbac, K8sUser, user_certificate};
pub use secrets::{ClusterSecrets, Kek, SecretsError};
pub use verify::PeerIdentity;

/// File names in the secrets directory.
pub mod names {
    /// The peer CA's certificates as PEM, the signing one first. A list, to allow rotation.
    pub const CA_CERTIFICATE: &str = "peer-ca.crt";
    /// The key of its first certificate.
    pub const CA_KEY: &str = "peer-ca.key";
    /// The key-encryption key: 32 random bytes.
    pub const KEK: &str = "kek";
    /// The cluster's UUID, which detects a data directory of another cluster.
    pub const CLUSTER_ID: &str = "cluster-id";
    /// The trust domain, as given to `init`.
    pub const TRUST_DOMAIN: &str = "trust-domain";
}

#[cfg(test)]
mod tests;
