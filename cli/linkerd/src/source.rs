//! The objects that the translation reads, and their kinds.

use cli_core::util::json::ValueExt;
use serde_json::Value;

pub const POLICY_GROUP: &str = "policy.linkerd.io";
pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
pub const PROFILE_GROUP: &str = "linkerd.io";
pub(crate) const SPLIT_GROUP: &str = "split.smi-spec.io";
pub const MAILLE_GROUP: &str = "maille.dev";

/// Returns whether only Linkerd and its extensions read the objects of an API group.
pub fn is_linkerd_group(group: &str) -> bool {
    matches!(group, PROFILE_GROUP | SPLIT_GROUP) || group.ends_with(".linkerd.io")
}

/// An object's identity. Several groups have a kind such as `HTTPRoute`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct SourceId {
    /// For a Namespace, its name.
    pub namespace: String,
    pub kind: String,
    pub name: String,
    /// Empty for the core group.
    pub group: String,
}

impl std::fmt::Display for SourceId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}/{}", self.kind, self.namespace, self.name)
    }
}

/// An object of the input, in any API version.
#[derive(Clone, Debug, PartialEq)]
pub struct SourceObject {
    pub id: SourceId,
    /// Has no `null` fields. Its labels and annotations are strings.
    pub manifest: Value,
}

impl SourceObject {
    /// `namespace` applies if the manifest specifies none.
    pub fn new(mut manifest: Value, namespace: &str) -> Self {
        normalize(&mut manifest);
        let (kind, metadata) = (manifest["kind"].text(), &manifest["metadata"]);
        let name = metadata.get("name").unwrap_or(&metadata["generateName"]);
        let namespace = match metadata["namespace"].text() {
            _ if kind == "Namespace" => name.text(),
            "" => namespace,
            own => own,
        };
        let api = manifest["apiVersion"].text().trim().split_once('/');
        let id = SourceId {
            namespace: namespace.to_owned(),
            kind: kind.to_owned(),
            name: name.text().to_owned(),
            group: api.map_or("", |(group, _)| group).to_ascii_lowercase(),
        };
        Self { id, manifest }
    }

    pub(crate) fn is(&self, group: &str, kind: &str) -> bool {
        self.id.group == group && self.id.kind == kind
    }

    pub fn namespace(&self) -> &str {
        &self.id.namespace
    }

    pub(crate) fn name(&self) -> &str {
        &self.id.name
    }

    pub(crate) fn spec(&self) -> &Value {
        &self.manifest["spec"]
    }

    pub(crate) fn annotation(&self, key: &str) -> Option<&str> {
        self.manifest["metadata"]["annotations"][key].as_str()
    }
}

/// Drops `null` fields, as the API server does, and quotes the values that YAML reads as numbers
/// or booleans where only strings are valid.
fn normalize(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            for (key, field) in fields {
                normalize(field);
                match (key.as_str(), field) {
                    ("labels" | "annotations" | "matchLabels" | "selector", Value::Object(map)) => {
                        map.values_mut().for_each(quote);
                    }
                    ("name" | "namespace", field) => quote(field),
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

fn quote(value: &mut Value) {
    if value.is_number() || value.is_boolean() {
        *value = Value::String(value.to_string());
    }
}
