//! What an injected pod still knows of the one it was: only what could not be told from what was added.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::annotations::ORIGINAL;
use super::patch::PatchBuilder;

/// Kept in an annotation.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct UndoRecord {
    /// Empty lists and maps, and nothings, by their places: where there was nothing at all, nothing is kept.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    empty: BTreeMap<String, Value>,
    /// What probes asked, by container and field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    probes: BTreeMap<String, BTreeMap<String, Value>>,
    /// Containers that have a pause before they stop, and whether they had a `lifecycle` before.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) pauses: BTreeMap<String, bool>,
    /// How long the pod has to end, where it has longer for these pauses, and behind it what it said before, if anything.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) grace: Vec<Value>,
    /// Whether kubectl was told which container is the application's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_default_container: bool,
}

/// What holds what was added, the innermost first.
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

    /// Makes sure that there is a list or a map at a place, and keeps what was there instead.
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

    /// What a container's probes asked before, by their fields.
    pub(super) fn probes(&self, container: &str) -> Option<&BTreeMap<String, Value>> {
        self.probes.get(container)
    }

    /// What is empty by now goes, or is as empty as it was.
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

    /// For the annotation; none where there is nothing to keep.
    pub(super) fn to_annotation(&self) -> Option<String> {
        (*self != Self::default())
            .then(|| serde_json::to_string(self).expect("texts and JSON always have a JSON form"))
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
