//! Object metadata and label selection.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::is_default;

/// An object's name, namespace, labels and annotations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Metadata {
    /// An RFC 1123 subdomain, unique within kind and namespace.
    pub name: String,
    /// Always serialized. Defaults to `default` on input.
    #[serde(default = "default_namespace")]
    pub namespace: String,
    /// Labels for selectors to match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
    /// Stored and displayed, but never interpreted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub annotations: BTreeMap<String, String>,
    /// The creation time in Kubernetes, as RFC 3339 in UTC, which sorts chronologically. Users do
    /// not set it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub creation_timestamp: Option<String>,
}

/// The namespace of an object that specifies none.
pub const DEFAULT_NAMESPACE: &str = "default";

fn default_namespace() -> String {
    DEFAULT_NAMESPACE.to_owned()
}

/// Returns whether `labels` match a selector. An empty one matches nothing, as in a core `Service`.
pub fn selects(selector: &BTreeMap<String, String>, labels: &BTreeMap<String, String>) -> bool {
    !selector.is_empty()
        && selector
            .iter()
            .all(|(key, value)| labels.get(key) == Some(value))
}
