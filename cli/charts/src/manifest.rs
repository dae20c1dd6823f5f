//! Kubernetes manifests: the documents of a rendered template.

use cli_core::failure::Outcome;
use cli_core::util::json::ValueExt;
use serde_json::Value;

use super::values;

/// The apply order, dependencies first. Webhooks come last, after the pods that serve them.
const ORDER: [&str; 14] = [
    "Namespace",
    "ResourceQuota",
    "CustomResourceDefinition",
    "ServiceAccount",
    "Secret",
    "ConfigMap",
    "ClusterRole",
    "ClusterRoleBinding",
    "Role",
    "RoleBinding",
    "Service",
    "StatefulSet",
    "MutatingWebhookConfiguration",
    "ValidatingWebhookConfiguration",
];

/// An object for the API server.
#[derive(Clone, Debug)]
pub struct Manifest {
    /// The rendered YAML, including comments.
    pub text: String,
    /// The parsed object.
    pub object: Value,
}

impl Manifest {
    /// Creates a manifest for an object that does not come from a template.
    ///
    /// # Errors
    /// The object cannot be serialized as YAML.
    pub fn new(object: Value) -> Outcome<Manifest> {
        let text = values::write(&object)?;
        Ok(Manifest { text, object })
    }

    /// Returns the object's kind.
    pub fn kind(&self) -> &str {
        self.object["kind"].text()
    }

    /// Returns the API group, which is empty for the core group, and the resource name.
    pub fn resource(&self) -> (&str, String) {
        let version = self.object["apiVersion"].text();
        let group = version.split_once('/').map_or("", |(group, _)| group);
        (group, plural(self.kind()))
    }

    /// Returns whether the object is a Helm hook.
    pub(super) fn is_hook(&self) -> bool {
        let annotations = &self.object["metadata"]["annotations"];
        annotations.get("helm.sh/hook").is_some()
    }

    /// Returns the object's position in the apply order.
    pub(super) fn rank(&self) -> usize {
        let kind = self.kind();
        let found = ORDER.iter().position(|entry| *entry == kind);
        found.unwrap_or_else(|| {
            // Other kinds are applied with the workloads, just before the webhooks.
            ORDER
                .iter()
                .position(|entry| *entry == "StatefulSet")
                .unwrap_or_default()
        })
    }
}

/// Returns a kind's resource name, as used in API paths and RBAC rules.
pub fn plural(kind: &str) -> String {
    let kind = kind.to_lowercase();
    match kind.strip_suffix('y') {
        Some(stem) => format!("{stem}ies"),
        None => format!("{kind}s"),
    }
}

/// Splits a rendered file into its non-empty documents.
pub(super) fn split(text: &str, file: &str) -> Outcome<Vec<Manifest>> {
    let mut documents = vec![String::new()];
    for line in text.lines() {
        match documents.last_mut() {
            Some(document) if line.trim_end() != "---" => {
                document.push_str(line);
                document.push('\n');
            }
            _ => documents.push(String::new()),
        }
    }
    let mut manifests = Vec::new();
    for document in documents {
        let object = values::read_rendered(&document, file)?;
        if !object.is_null() {
            let text = document.trim_matches('\n').to_owned() + "\n";
            manifests.push(Manifest { text, object });
        }
    }
    Ok(manifests)
}
