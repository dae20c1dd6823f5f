//! Keeps the injector's changes when a running pod's manifest is applied again.
//!
//! `kubectl apply`, Helm and Argo CD patch every field that differs from the manifest. That would
//! revert the rewritten probes and the extended grace period, and the API server would reject the
//! update because these fields are immutable. A field that is set to any other value than its
//! original one is left alone, so that the API server rejects it as it does without the mesh.

use json_patch::Patch;
use serde_json::Value;

use super::patch::PatchBuilder;
use super::pre_stop::GRACE_PERIOD_PATH;
use super::probes::{NETWORK_HANDLERS, fields};
use super::skip::items;
use super::undo::UndoRecord;

/// Returns the patch for `updated` that keeps the injected values of the `stored` pod.
pub(super) fn keep_injected(stored: &Value, updated: &Value) -> Patch {
    let original = UndoRecord::from_pod(stored);
    let mut pod = PatchBuilder::new(updated.clone());
    if let [extended, before] = original.grace.as_slice()
        && stored[GRACE_PERIOD_PATH[0]][GRACE_PERIOD_PATH[1]] == *extended
        && pod.get(&GRACE_PERIOD_PATH) == Some(before)
    {
        pod.set(&GRACE_PERIOD_PATH, extended.clone());
    }
    for list in ["initContainers", "containers"] {
        // An update cannot add, remove or reorder containers.
        for (index, container) in items(&stored["spec"][list]).iter().enumerate() {
            let name = container["name"].as_str().unwrap_or_default();
            let index = index.to_string();
            for field in fields() {
                let before = original.probes(name).and_then(|probes| probes.get(field));
                let injected = container.pointer(&format!("/{field}"));
                if let (Some(before), Some(injected)) = (before, injected) {
                    let path = ["spec", list, &index].into_iter().chain(field.split('/'));
                    keep_handler(&mut pod, &path.collect::<Vec<_>>(), before, injected);
                }
            }
        }
    }
    pod.finish().1
}

/// Restores the handler of the probe at `path` if each of its fields has the original or the
/// injected value. A patch mixes the two: it sets only the fields that the manifest lists.
fn keep_handler(pod: &mut PatchBuilder, path: &[&str], before: &Value, injected: &Value) {
    let Some(Value::Object(mut probe)) = pod.get(path).cloned() else {
        return;
    };
    let mut has_handler = false;
    for handler_type in NETWORK_HANDLERS {
        let Some(Value::Object(handler)) = probe.remove(handler_type) else {
            continue;
        };
        let is_known = |(name, value): (&String, &Value)| {
            *value == before[handler_type][name] || *value == injected[handler_type][name]
        };
        if !handler.iter().all(is_known) {
            return;
        }
        has_handler = true;
    }
    probe.insert("httpGet".to_owned(), injected["httpGet"].clone());
    let probe = Value::Object(probe);
    if has_handler && pod.get(path) != Some(&probe) {
        pod.set(path, probe);
    }
}
