//! A digest of the parts of a host's registration that select its policies.
//!
//! A sidecar reports its own in the metadata of its xDS node. A controller can then tell whether
//! the registered instance describes that process, or its predecessor or successor.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};

use crate::envoy::config::core::v3::Node;
use crate::google::protobuf::{Value, value};

const METADATA_KEY: &str = "workload_digest";

/// The SHA-256 of a workload's labels and named ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkloadDigest([u8; 32]);

impl WorkloadDigest {
    /// Computes the digest. The order of the ports, and those without a name, do not matter.
    pub fn new<'a>(
        labels: &BTreeMap<String, String>,
        ports: impl Iterator<Item = (&'a str, u32)>,
    ) -> Self {
        let mut named: Vec<_> = ports.filter(|(name, _)| !name.is_empty()).collect();
        named.sort_unstable();
        let text = serde_json::json!([Vec::from_iter(labels), named]).to_string();
        let mut bytes = [0; 32];
        bytes.copy_from_slice(digest(&SHA256, text.as_bytes()).as_ref());
        Self(bytes)
    }

    /// Returns the digest's bytes.
    pub const fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the digest that a node reports.
    pub fn from_node(node: &Node) -> Option<Self> {
        match &node.metadata.as_ref()?.fields.get(METADATA_KEY)?.kind {
            Some(value::Kind::StringValue(text)) => hex::FromHex::from_hex(text).ok().map(Self),
            _ => None,
        }
    }

    /// Reports the digest in a node.
    pub fn add_to(self, node: &mut Node) {
        let kind = Some(value::Kind::StringValue(hex::encode(self.0)));
        let fields = &mut node.metadata.get_or_insert_default().fields;
        fields.insert(METADATA_KEY.to_owned(), Value { kind });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Proxies and controllers of different releases compare digests, and proxies store them.
    #[test]
    fn digest_is_stable_and_round_trips() {
        let labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
        let ports = [("http", 80), ("", 81), ("admin", 90)];
        let found = WorkloadDigest::new(&labels, ports.into_iter());
        let text = br#"[[["app","web"]],[["admin",90],["http",80]]]"#;
        assert_eq!(found.as_bytes(), digest(&SHA256, text).as_ref());
        let mut node = Node::default();
        assert_eq!(WorkloadDigest::from_node(&node), None);
        found.add_to(&mut node);
        assert_eq!(WorkloadDigest::from_node(&node), Some(found));
    }
}
