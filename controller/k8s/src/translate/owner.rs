//! Finds the workload controller of a pod from the pod alone, without watching ReplicaSets.

use k8s_openapi::api::core::v1 as core;
use kube::ResourceExt;

use controller_model::Owner;

/// The controllers that manage pods through ReplicaSets, each with the pod label whose value it
/// appends to its own name to name the ReplicaSet.
const REPLICA_SET_OWNERS: [(&str, &str); 2] = [
    ("Deployment", "pod-template-hash"),
    ("Rollout", "rollouts-pod-template-hash"),
];

/// Returns the pod's controller, or the Deployment or Argo Rollout behind its ReplicaSet.
pub(super) fn owner(pod: &core::Pod) -> Option<Owner> {
    let mut references = pod.owner_references().iter();
    let direct = references.find(|reference| reference.controller == Some(true))?;
    let behind_replica_set = |(kind, label): (&str, &str)| {
        let name = direct.name.strip_suffix(pod.labels().get(label)?)?;
        Some(Owner::new(kind, name.strip_suffix('-')?))
    };
    match direct.kind.as_str() {
        // The node of a static pod.
        "Node" => None,
        "ReplicaSet" => {
            let indirect = REPLICA_SET_OWNERS.into_iter().find_map(behind_replica_set);
            indirect.or_else(|| Some(Owner::new("ReplicaSet", &direct.name)))
        }
        kind => Some(Owner::new(kind, &direct.name)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn owner_is_the_controller_that_users_manage() {
        let check = |kind: &str, name: &str, labels: Value, expected: Option<(&str, &str)>| {
            let reference = json!({"apiVersion": "v1", "uid": "u", "controller": true, "kind": kind, "name": name});
            let pod = json!({"metadata": {"labels": labels, "ownerReferences": [reference]}});
            let expected = expected.map(|(kind, name)| Owner::new(kind, name));
            assert_eq!(owner(&serde_json::from_value(pod).unwrap()), expected);
        };
        let hash = json!({"pod-template-hash": "7d9f"});
        let argo = json!({"rollouts-pod-template-hash": "7d9f"});
        check(
            "ReplicaSet",
            "a-b-7d9f",
            hash.clone(),
            Some(("Deployment", "a-b")),
        );
        check("ReplicaSet", "web-7d9f", argo, Some(("Rollout", "web")));
        check("ReplicaSet", "web", hash, Some(("ReplicaSet", "web")));
        check("StatefulSet", "db", json!({}), Some(("StatefulSet", "db")));
        check("Job", "backup-29", json!({}), Some(("Job", "backup-29")));
        check("Node", "n1", json!({}), None);
    }
}
