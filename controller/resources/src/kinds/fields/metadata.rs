//! Object metadata and label selection.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kinds::{StringFormat, is_default, labels, ordered};

/// An object's name, namespace, labels and annotations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Metadata {
    /// The name, unique within the kind and namespace. A Service's name must be an RFC 1123 label.
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: String,
    /// The namespace of the resource. Default: `default`.
    #[serde(default = "default_namespace")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: String,
    /// Labels for selectors to match.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(transform = labels)]
    pub labels: BTreeMap<String, String>,
    /// Stored and displayed, but never interpreted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("keyFormat" = StringFormat::AnnotationKey))]
    pub annotations: BTreeMap<String, String>,
    /// The creation time in Kubernetes, as RFC 3339 in UTC, which sorts chronologically. Users do
    /// not set it.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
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
