//! One document of a rendered template: its text, and the object that it is.

use serde_json::Value;

use crate::failure::Outcome;

use super::values;

/// What is there first is needed by what comes after it; webhooks come last, when there is somebody to answer them.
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
    /// As the template has it, comments too.
    pub text: String,
    /// What it says.
    pub object: Value,
}

impl Manifest {
    /// A manifest of an object that no template has written.
    ///
    /// # Errors
    /// It cannot be written as YAML.
    pub fn new(object: Value) -> Outcome<Manifest> {
        let text = values::write(&object)?;
        Ok(Manifest { text, object })
    }

    /// The object's kind.
    pub fn kind(&self) -> &str {
        self.object["kind"].as_str().unwrap_or_default()
    }

    /// The API group of its kind, which is empty for the first ones, and its name there.
    pub fn resource(&self) -> (&str, String) {
        let version = self.object["apiVersion"].as_str().unwrap_or_default();
        let group = version.split_once('/').map_or("", |(group, _)| group);
        (group, plural(self.kind()))
    }

    /// Whether only Helm runs it, at a certain time.
    pub(super) fn is_hook(&self) -> bool {
        let annotations = &self.object["metadata"]["annotations"];
        annotations.get("helm.sh/hook").is_some()
    }

    /// Its place among others: by kind.
    pub(super) fn rank(&self) -> usize {
        let kind = self.kind();
        let found = ORDER.iter().position(|entry| *entry == kind);
        found.unwrap_or_else(|| {
            // With what runs, which is the last thing before the webhooks.
            ORDER
                .iter()
                .position(|entry| *entry == "StatefulSet")
                .unwrap_or_default()
        })
    }
}

/// What a kind is called in the API's paths, and where rights are granted.
pub fn plural(kind: &str) -> String {
    let kind = kind.to_lowercase();
    match kind.strip_suffix('y') {
        Some(stem) => format!("{stem}ies"),
        None => format!("{kind}s"),
    }
}

/// The documents of a rendered file, without those that are empty.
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
