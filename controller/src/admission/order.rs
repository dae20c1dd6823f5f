//! Moves injected containers back into position after another webhook has added containers.

use serde_json::Value;

use super::annotations::{INIT_CONTAINER, INJECTED_CONTAINERS, PROXY_CONTAINER, REDIRECTION};
use super::patch::PatchBuilder;

/// Restores the order that injection creates. The containers themselves stay as they are, because
/// another webhook may have changed them, for example to pull from a mirror.
pub(super) fn restore(pod: &mut PatchBuilder) {
    let is_native = !positions(pod, "initContainers", &[PROXY_CONTAINER]).is_empty();
    let has_cni = pod.get(&["metadata", "annotations", REDIRECTION]).is_some();
    if is_native || has_cni {
        move_to_front(pod, "initContainers");
    } else if let Some(&from) = positions(pod, "initContainers", &[INIT_CONTAINER]).first() {
        // No sidecar runs yet, so an init container after the redirection could not connect.
        let last = items(pod, "initContainers").len() - 1;
        pod.move_item(&["spec", "initContainers"], from, last);
    }
    move_to_front(pod, "containers");
}

fn move_to_front(pod: &mut PatchBuilder, list: &str) {
    // One move for each name at most: the caller may send any number of duplicates.
    let injected = positions(pod, list, &INJECTED_CONTAINERS)
        .into_iter()
        .take(INJECTED_CONTAINERS.len());
    for (to, from) in injected.enumerate() {
        pod.move_item(&["spec", list], from, to);
    }
}

fn positions(pod: &PatchBuilder, list: &str, names: &[&str]) -> Vec<usize> {
    let is_named = |item: &Value| names.iter().any(|name| item["name"] == *name);
    let items = items(pod, list).iter().enumerate();
    let named = items.filter(|(_, item)| is_named(item));
    named.map(|(position, _)| position).collect()
}

fn items<'a>(pod: &'a PatchBuilder, list: &str) -> &'a [Value] {
    let items = pod.value()["spec"][list].as_array();
    items.map_or(&[], Vec::as_slice)
}
