//! What a host's certificate entitles it to register. The record outlives the host's lease.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;

use crate::{Name, State};

/// A host's name and identity. Another identity that joins under the name has a record of its own.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct HostKey {
    #[prost(message, required, tag = "1")]
    pub name: Name,
    /// The SPIFFE ID, under the original trust domain.
    #[prost(string, tag = "2")]
    pub identity: String,
}

/// The labels that a host registers with, whatever its configuration says.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GrantedLabels {
    #[prost(btree_map = "string, string", tag = "1")]
    pub labels: BTreeMap<String, String>,
}

/// A host whose certificate is valid or can be renewed. From feature level 6.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct HostRecord {
    #[prost(message, required, tag = "1")]
    pub key: HostKey,
    /// `None` until the first registration, if the token has left the labels to the host.
    #[prost(message, optional, tag = "2")]
    pub granted: Option<GrantedLabels>,
    /// The ID of the token that it joined with. Empty if the join is not on record.
    #[prost(string, tag = "3")]
    pub token: String,
    /// SHA-256 of the public key that it joined with, which tells a retry from another host.
    #[prost(bytes = "bytes", tag = "4")]
    pub join_key_sha256: Bytes,
    /// No certificate of the host is valid after this time, in Unix seconds.
    #[prost(int64, tag = "5")]
    pub certified_until: i64,
    /// Whether its certificate had another name when names became binding. Its next one has this.
    #[prost(bool, tag = "6")]
    pub is_renamed: bool,
}

impl HostKey {
    /// Creates a key.
    pub fn new(name: &Name, identity: &str) -> Self {
        Self {
            name: name.clone(),
            identity: identity.to_owned(),
        }
    }

    /// Parses the `<namespace>/<name>` of a certificate.
    pub fn parse(workload: &str, identity: &str) -> Option<Self> {
        let (namespace, name) = workload.split_once('/')?;
        Some(Self::new(&Name::new(namespace, name), identity))
    }
}

impl State {
    /// Returns the hosts whose certificates are valid or can be renewed.
    pub const fn hosts(&self) -> &OrdMap<HostKey, Arc<HostRecord>> {
        &self.hosts
    }

    /// Returns whether a host of any identity has joined under a name.
    pub fn has_host(&self, name: &Name) -> bool {
        let next = self.hosts.get_next(&HostKey::new(name, ""));
        next.is_some_and(|(key, _)| key.name == *name)
    }

    /// Returns whether a certificate for the workload `certified` entitles its holder to a name.
    pub fn may_claim(&self, certified: &str, claimed: &HostKey) -> bool {
        let own = HostKey::parse(certified, &claimed.identity);
        if own.as_ref() == Some(claimed) {
            return true;
        }
        let has_own_name = own.is_some_and(|own| self.hosts.contains_key(&own));
        !has_own_name && self.hosts.get(claimed).is_some_and(|host| host.is_renamed)
    }
}
