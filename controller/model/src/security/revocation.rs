//! The deny list: certificates and identities that are rejected despite a valid chain.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use crate::{Mesh, Name, State};

/// An entry of the deny list.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Revocation {
    /// A leaf's SHA-256 in lower-case hex, or a SPIFFE id, which covers all its certificates.
    #[prost(string, tag = "1")]
    pub subject: String,
    /// The certificate's identity. Equals `subject` if an identity is revoked.
    #[prost(string, tag = "2")]
    pub spiffe_id: String,
    /// The certificate's serial number in hex. Empty for an identity.
    #[prost(string, tag = "3")]
    pub serial: String,
    /// The author's reason.
    #[prost(string, tag = "4")]
    pub reason: String,
    /// When the entry is removed, in Unix seconds. 0, allowed for an identity, means never.
    #[prost(int64, tag = "5")]
    pub expires_at: i64,
    /// Set by `apply`.
    #[prost(string, tag = "6")]
    pub author: String,
    /// Unix seconds. Set by `apply`.
    #[prost(int64, tag = "7")]
    pub revoked_at: i64,
    /// The revoked hosts whose `Workload` has addresses. Without this list, each would become a
    /// plaintext endpoint once its lease has expired.
    #[prost(message, repeated, tag = "8")]
    pub hosts: Vec<Name>,
}

/// The deny list, by subject.
pub(crate) type Revocations = OrdMap<String, Arc<Revocation>>;

impl Revocation {
    /// Whether this revokes one certificate rather than an identity.
    pub fn is_certificate(&self) -> bool {
        self.subject != self.spiffe_id
    }

    /// Whether this revokes an administrator. No xDS client has such an identity, so none receives
    /// the entry.
    pub fn is_administrator(&self) -> bool {
        // spiffe://<trust domain>/admin/<name>
        self.spiffe_id.split('/').nth(3) == Some("admin")
    }

    /// Returns the error message for a caller that this entry rejects.
    pub fn rejection_message(&self) -> String {
        let subject = if self.is_certificate() {
            format!("this certificate of {}", self.spiffe_id)
        } else {
            self.spiffe_id.clone()
        };
        format!(
            "{subject} was revoked: {}. See `maille ca revoked`; to keep running, the workload needs {}",
            self.reason,
            if self.is_certificate() {
                "a new certificate, obtained with a new join token"
            } else {
                "`maille ca unrevoke`, or another identity"
            }
        )
    }
}

impl State {
    /// Returns the `hosts` of a new revocation, including those of one that it replaces. `now` is
    /// in Unix seconds.
    pub fn revoked_hosts(&self, revocation: &Revocation, now: i64) -> Vec<Name> {
        let mesh = self.mesh();
        let replaced = mesh.revocations.get(&revocation.subject).into_iter();
        let mut hosts = BTreeSet::from_iter(replaced.flat_map(|earlier| earlier.hosts.clone()));
        let instances = mesh.instances().values().map(|entry| &entry.instance);
        let registered = instances.filter(|instance| instance.identity == revocation.subject);
        hosts.extend(registered.map(|instance| instance.name.clone()));
        // A stolen host may be offline.
        for record in self.valid_certificates(now) {
            let is_revoked = mesh.stored_identity(&record.spiffe_id) == revocation.subject
                || hex::encode(&record.leaf_sha256) == revocation.subject;
            if is_revoked && let Some((namespace, name)) = record.workload.split_once('/') {
                hosts.insert(Name::new(namespace, name));
            }
        }
        // A host chooses the name in its record, so that counts only in its identity's namespace:
        // spiffe://<trust domain>/ns/<namespace>/sa/<service account>
        let own_namespace = revocation.spiffe_id.split('/').nth(4);
        hosts.retain(|host| {
            let has_addresses = mesh
                .workload(host)
                .is_some_and(|spec| !spec.addresses.is_empty());
            has_addresses && own_namespace == Some(&host.namespace)
        });
        hosts.into_iter().collect()
    }
}

impl Mesh {
    /// Returns whether a revocation lists this host.
    pub(crate) fn is_revoked_host(&self, host: &Name) -> bool {
        let mut revocations = self.revocations.values();
        revocations.any(|revocation| revocation.hosts.contains(host))
    }

    /// Returns the deny list.
    pub const fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// Returns the mesh index of the last revocation, or 0. Removing entries does not change it.
    pub const fn revoked_at(&self) -> u64 {
        self.revoked_at
    }

    /// Returns the revocation that covers a certificate, by its SHA-256 or its identity.
    pub fn revocation(&self, leaf_sha256: &[u8], spiffe_id: &str) -> Option<&Revocation> {
        if self.revocations.is_empty() {
            return None;
        }
        let by_identity = self.revocations.get(&*self.stored_identity(spiffe_id));
        let found = by_identity.or_else(|| self.revocations.get(&hex::encode(leaf_sha256)));
        found.map(|revocation| &**revocation)
    }

    /// Returns the revocation that covers an administrator's certificate issued at `issued_at`
    /// (Unix seconds). Later certificates are not covered, because an unauthorized party cannot
    /// issue them.
    pub fn administrator_revocation(&self, spiffe_id: &str, issued_at: i64) -> Option<&Revocation> {
        let found = self.revocations.get(spiffe_id);
        let found = found.filter(|revocation| issued_at <= revocation.revoked_at);
        found.map(|revocation| &**revocation)
    }
}
