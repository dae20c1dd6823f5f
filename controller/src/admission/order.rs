//! Moves injected containers back into position after another webhook has added containers.

use serde_json::Value;

use super::annotations::{INIT, OURS, PROXY, REDIRECTION};
use super::patch::Edit;

/// Restores the order that injection creates. The containers themselves stay as they are, because
/// another webhook may have changed them, for example to pull from a mirror.
pub(super) fn restore(pod: &mut Edit) {
    let is_native = !positions(pod, "initContainers", &[PROXY]).is_empty();
    let has_cni = pod.get(&["metadata", "annotations", REDIRECTION]).is_some();
    if is_native || has_cni {
        move_to_front(pod, "initContainers");
    } else if let Some(&from) = positions(pod, "initContainers", &[INIT]).first() {
        // No sidecar runs yet, so an init container after the redirection could not connect.
        let last = items(pod, "initContainers").len() - 1;
        pod.move_item(&["spec", "initContainers"], from, last);
    }
    move_to_front(pod, "containers");
}

fn move_to_front(pod: &mut Edit, list: &str) {
    // One move for each name at most: the caller may send any number of duplicates.
    let ours = positions(pod, list, &OURS).into_iter().take(OURS.len());
    for (to, from) in ours.enumerate() {
        pod.move_item(&["spec", list], from, to);
    }
}

fn positions(pod: &Edit, list: &str, names: &[&str]) -> Vec<usize> {
    let is_named = |item: &Value| names.iter().any(|name| item["name"] == *name);
    let items = items(pod, list).iter().enumerate();
    let named = items.filter(|(_, item)| is_named(item));
    named.map(|(position, _)| position).collect()
}

fn items<'a>(pod: &'a Edit, list: &str) -> &'a [Value] {
    let items = pod.value()["spec"][list].as_array();
    items.map_or(&[], Vec::as_slice)
}
