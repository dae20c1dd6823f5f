//! The deny list: certificates and identities that are refused though their chains are good.

use std::sync::Arc;

use imbl::OrdMap;

use super::Mesh;

/// An entry of the deny list.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Revocation {
    /// What is refused: a leaf's SHA-256 in lower-case hex, or a SPIFFE id with all its certificates.
    #[prost(string, tag = "1")]
    pub subject: String,
    /// Whose the certificate is; the same as `subject` for an identity.
    #[prost(string, tag = "2")]
    pub spiffe_id: String,
    /// The certificate's, hex; empty for an identity.
    #[prost(string, tag = "3")]
    pub serial: String,
    /// As the author gave it.
    #[prost(string, tag = "4")]
    pub reason: String,
    /// Unix seconds; forgotten after it. 0, for an identity: never.
    #[prost(int64, tag = "5")]
    pub expires_at: i64,
    /// Who revoked it; given by `apply`.
    #[prost(string, tag = "6")]
    pub author: String,
    /// Unix seconds; given by `apply`.
    #[prost(int64, tag = "7")]
    pub revoked_at: i64,
}

/// The deny list, by subject.
pub type Revocations = OrdMap<String, Arc<Revocation>>;

impl Revocation {
    /// Whether it is about one certificate; otherwise about an identity.
    pub fn is_certificate(&self) -> bool {
        self.subject != self.spiffe_id
    }

    /// Whether it is about an administrator. No client of the mesh has such an identity, and none is told of it.
    pub fn is_administrator(&self) -> bool {
        // spiffe://<trust domain>/admin/<name>
        self.spiffe_id.split('/').nth(3) == Some("admin")
    }

    /// What whoever is refused by it is told.
    pub fn rejection_message(&self) -> String {
        let subject = match self.is_certificate() {
            true => format!("this certificate of {}", self.spiffe_id),
            false => self.spiffe_id.clone(),
        };
        format!(
            "{subject} was revoked: {}. See `maille ca revoked`; to keep running, the workload needs {}",
            self.reason,
            match self.is_certificate() {
                true => "a new certificate, obtained with a new join token",
                false => "`maille ca unrevoke`, or another identity",
            }
        )
    }
}

impl Mesh {
    /// What is refused.
    pub const fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// The mesh index at which something was revoked last; 0 before the first time. It stays when entries go.
    pub const fn revoked_at(&self) -> u64 {
        self.revoked_at
    }

    /// Why a certificate is refused, by its SHA-256 or by whose it is.
    pub fn revocation(&self, leaf_sha256: &[u8], spiffe_id: &str) -> Option<&Revocation> {
        if self.revocations.is_empty() {
            return None;
        }
        let by_identity = self.revocations.get(spiffe_id);
        let found = by_identity.or_else(|| self.revocations.get(&hex::encode(leaf_sha256)));
        found.map(|revocation| &**revocation)
    }

    /// Why an administrator's certificate of this time (Unix seconds) is refused. One that was made after the revocation is not: nobody else can make it.
    pub fn administrator_revocation(&self, spiffe_id: &str, issued_at: i64) -> Option<&Revocation> {
        let found = self.revocations.get(spiffe_id);
        let found = found.filter(|revocation| issued_at <= revocation.revoked_at);
        found.map(|revocation| &**revocation)
    }
}
