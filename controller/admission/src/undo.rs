//! The pre-injection state of a pod that `uninject` cannot infer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::annotations::ORIGINAL;
use super::patch::PatchBuilder;

/// Stored as JSON in an annotation.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct UndoRecord {
    /// The original empty lists, empty maps and nulls, by path. Absent fields have no entry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    empty: BTreeMap<String, Value>,
    /// The original probe handlers, by container and field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    probes: BTreeMap<String, BTreeMap<String, Value>>,
    /// The containers that got a `preStop` sleep, and whether they already had a `lifecycle`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) pauses: BTreeMap<String, bool>,
    /// If the grace period was extended: the new value, followed by the original one if it was set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) grace: Vec<Value>,
    /// Whether injection added kubectl's default container annotation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_default_container: bool,
}

/// The lists and maps that injection adds to, innermost first.
const PARENT_PATHS: [&[&str]; 4] = [
    &["metadata", "annotations"],
    &["metadata"],
    &["spec", "initContainers"],
    &["spec", "volumes"],
];

impl UndoRecord {
    /// Reads the annotation of `pod`. A missing or malformed annotation counts as empty.
    pub(super) fn from_pod(pod: &Value) -> Self {
        let text = pod["metadata"]["annotations"][ORIGINAL].as_str();
        let parsed = text.and_then(|text| serde_json::from_str(text).ok());
        parsed.unwrap_or_default()
    }

    /// Ensures that a list or map exists at a path, and records an empty original value.
    pub(super) fn ensure_exists(&mut self, pod: &mut PatchBuilder, path: &[&str], empty: Value) {
        let before = pod.get(path).cloned();
        if let Some(before) = &before
            && is_empty(before)
        {
            self.empty.insert(path.join("."), before.clone());
        }
        if before.is_none_or(|before| before.is_null()) {
            pod.set(path, empty);
        }
    }

    pub(super) fn record_probe(&mut self, container: &str, field: &str, handler: Value) {
        let probes = self.probes.entry(container.to_owned()).or_default();
        probes.insert(field.to_owned(), handler);
    }

    /// Returns a container's original probe handlers, by field.
    pub(super) fn probes(&self, container: &str) -> Option<&BTreeMap<String, Value>> {
        self.probes.get(container)
    }

    /// Removes the lists and maps that have become empty, or restores their original empty value.
    pub(super) fn restore_empty(&self, pod: &mut PatchBuilder) {
        for path in PARENT_PATHS {
            if pod.get(path).is_none_or(|current| !is_empty(current)) {
                continue;
            }
            match self.empty.get(&path.join(".")) {
                Some(before) if pod.get(path) == Some(before) => {}
                Some(before) => pod.set(path, before.clone()),
                None => pod.remove(path),
            }
        }
    }

    /// Serializes the record, or returns `None` if it is empty.
    pub(super) fn to_annotation(&self) -> Option<String> {
        (*self != Self::default())
            .then(|| serde_json::to_string(self).expect("strings and JSON values are serializable"))
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    }
}
