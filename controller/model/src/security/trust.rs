//! Trust roots, sealed secrets and issuing certificates. No secret here is ever in plaintext.

use bytes::Bytes;

use crate::Mesh;
use crate::codec::sha256;

/// A root's phase in a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum RootPhase {
    /// Signs new issuing certificates.
    Active = 0,
    /// In every trust bundle, but not signing yet.
    Prepared = 1,
    /// In every trust bundle until its last leaf has expired.
    Retiring = 2,
}

/// A trust root, which is served to proxies.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Root {
    /// DER.
    #[prost(bytes = "bytes", tag = "1")]
    pub certificate: Bytes,
    #[prost(enumeration = "RootPhase", tag = "2")]
    pub phase: i32,
    /// When the root entered its phase, in Unix seconds.
    #[prost(int64, tag = "3")]
    pub since: i64,
    /// This root cross-signed by the previous one (DER), for clients that know only that one. May
    /// be empty.
    #[prost(bytes = "bytes", tag = "4")]
    pub cross_signed: Bytes,
    /// An external CA's certificate for this root's subject and key, then those of the CAs above
    /// it (DER). The mesh itself trusts none of them.
    #[prost(bytes = "bytes", repeated, tag = "5")]
    pub external_chain: Vec<Bytes>,
    /// Whether an administrator has reported the key as stolen.
    #[prost(bool, tag = "6")]
    pub is_compromised: bool,
}

impl Root {
    /// Returns the SHA-256 of the DER certificate.
    pub fn sha256(&self) -> [u8; 32] {
        sha256(&self.certificate)
    }

    /// Returns whether an external CA has signed this root.
    pub fn is_external(&self) -> bool {
        !self.external_chain.is_empty()
    }
}

impl Mesh {
    /// Whether a root whose key was stolen is still trusted.
    pub fn has_compromised_root(&self) -> bool {
        self.roots.iter().any(|root| root.is_compromised)
    }
}

/// A secret that was encrypted before it was proposed.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SealedSecret {
    /// For example `data-key` or `root/<fingerprint>`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Id of the key that decrypts it.
    #[prost(string, tag = "2")]
    pub sealed_by: String,
    /// Nonce, ciphertext and tag, in the layout of `identity`.
    #[prost(bytes = "bytes", tag = "3")]
    pub blob: Bytes,
}

impl SealedSecret {
    /// The name of the data key, which the cluster's key-encryption key seals.
    pub const DATA_KEY: &str = "data-key";
}

/// The rotations that the last backup predates, each as its log index, or 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rotations {
    /// Another key-encryption key came into use. Controllers then delete the backup's key.
    pub secrets: u64,
    /// Another root became the active one. A restore would then lock the hosts out.
    pub root: u64,
}

/// A controller's issuing certificate.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Issuer {
    /// Hex.
    #[prost(string, tag = "1")]
    pub serial: String,
    /// The controller's name.
    #[prost(string, tag = "2")]
    pub controller: String,
    /// DER.
    #[prost(bytes = "bytes", tag = "3")]
    pub certificate: Bytes,
    /// Unix seconds.
    #[prost(int64, tag = "4")]
    pub not_before: i64,
    /// Unix seconds. The entry is removed after this time.
    #[prost(int64, tag = "5")]
    pub not_after: i64,
}
