//! Moves injected containers back into position after another webhook has added containers.

use serde_json::Value;

use super::annotations::{INIT_CONTAINER, INJECTED_CONTAINERS, PROXY_CONTAINER, REDIRECTION};
use super::patch::PatchBuilder;
use super::skip::items;

/// Restores the order that injection creates. The containers themselves stay as they are, because
/// another webhook may have changed them, for example to pull from a mirror.
pub(super) fn restore(pod: &mut PatchBuilder) {
    let is_native = !positions(pod, "initContainers", &[PROXY_CONTAINER]).is_empty();
    let has_cni = pod.get(&["metadata", "annotations", REDIRECTION]).is_some();
    if is_native || has_cni {
        move_to_front(pod, "initContainers");
    } else if let Some(&from) = positions(pod, "initContainers", &[INIT_CONTAINER]).first() {
        // No sidecar runs yet, so an init container after the redirection could not connect.
        let last = items(&pod.value()["spec"]["initContainers"]).len() - 1;
        pod.move_item(&["spec", "initContainers"], from, last);
    }
    move_to_front(pod, "containers");
}

fn move_to_front(pod: &mut PatchBuilder, list: &str) {
    // One move for each name at most: the caller may send any number of duplicates.
    let injected = positions(pod, list, &INJECTED_CONTAINERS).into_iter();
    for (to, from) in injected.take(INJECTED_CONTAINERS.len()).enumerate() {
        pod.move_item(&["spec", list], from, to);
    }
}

/// Returns the indices of the items with one of `names` in a list of the pod's spec.
pub(super) fn positions(pod: &PatchBuilder, list: &str, names: &[&str]) -> Vec<usize> {
    let is_named = |item: &Value| names.iter().any(|name| item["name"] == *name);
    let all = items(&pod.value()["spec"][list]).iter().enumerate();
    let named = all.filter(|(_, item)| is_named(item));
    named.map(|(position, _)| position).collect()
}
