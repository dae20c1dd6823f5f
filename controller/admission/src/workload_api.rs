//! Gives a pod's containers the socket of the sidecar's SPIFFE Workload API.

use serde_json::{Value, json};

use super::annotations::WORKLOAD_API_VOLUME;
use super::order::positions;
use super::patch::PatchBuilder;
use super::skip::items;

const DIRECTORY: &str = "/var/run/maille/spiffe";
/// The variable from which SPIFFE's libraries take the address.
const VARIABLE: &str = "SPIFFE_ENDPOINT_SOCKET";

pub(super) fn socket_path() -> String {
    format!("{DIRECTORY}/workload.sock")
}

/// Returns the volume's mount. A socket accepts connections through a read-only one, and
/// applications then cannot replace it.
pub(super) fn mount(is_read_only: bool) -> Value {
    json!({"name": WORKLOAD_API_VOLUME, "mountPath": DIRECTORY, "readOnly": is_read_only})
}

fn variable() -> Value {
    json!({"name": VARIABLE, "value": format!("unix://{}", socket_path())})
}

/// Adds the volume, and gives its mount and the variable to the containers that the pod has so far.
/// A container keeps its own value of the variable.
pub(super) fn add(pod: &mut PatchBuilder) {
    let volume = json!({"medium": "Memory", "sizeLimit": "1Mi"});
    let volume = json!({"name": WORKLOAD_API_VOLUME, "emptyDir": volume});
    append_unless_named(pod, &["spec", "volumes"], volume);
    for (list, index) in containers(pod) {
        append_unless_named(pod, &["spec", list, &index, "volumeMounts"], mount(true));
        append_unless_named(pod, &["spec", list, &index, "env"], variable());
    }
}

/// Reverts [`add`] in the containers, while the pod still has the volume.
pub(super) fn remove(pod: &mut PatchBuilder) {
    if positions(pod, "volumes", &[WORKLOAD_API_VOLUME]).is_empty() {
        return;
    }
    for (list, index) in containers(pod) {
        remove_item(pod, &["spec", list, &index, "volumeMounts"], &mount(true));
        remove_item(pod, &["spec", list, &index, "env"], &variable());
    }
}

/// Returns the list and the index of each container.
fn containers(pod: &PatchBuilder) -> Vec<(&'static str, String)> {
    let of_list = |list: &'static str| {
        let containers = items(&pod.value()["spec"][list]).iter().enumerate();
        let containers = containers.filter(|(_, container)| container.is_object());
        containers.map(move |(index, _)| (list, index.to_string()))
    };
    of_list("initContainers")
        .chain(of_list("containers"))
        .collect()
}

fn append_unless_named(pod: &mut PatchBuilder, list: &[&str], item: Value) {
    match pod.get(list) {
        None | Some(Value::Null) => pod.set(list, json!([item])),
        Some(Value::Array(items)) if items.iter().all(|it| it["name"] != item["name"]) => {
            pod.insert(list, items.len(), item);
        }
        // The API server rejects a field that is not a list.
        Some(_) => {}
    }
}

fn remove_item(pod: &mut PatchBuilder, list: &[&str], item: &Value) {
    let present = pod.get(list).map(items).unwrap_or_default();
    match present.iter().position(|it| it == item) {
        Some(_) if present.len() == 1 => pod.remove(list),
        Some(index) => pod.remove(&[list, &[&index.to_string()]].concat()),
        None => {}
    }
}
