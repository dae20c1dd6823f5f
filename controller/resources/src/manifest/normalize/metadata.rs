//! Normalizes the metadata of exported and rendered manifests.

use super::{ignore, values};
use crate::Kind;
use crate::kinds::mesh_settings::SETTINGS_NAMESPACE;
use crate::manifest::node::{Node, NodeExt};
use crate::manifest::problem::Findings;
use crate::manifest::schema::METADATA;

/// Fields that the API server writes. They are not part of the user's intent, so need no warning.
const SERVER_FIELDS: [&str; 8] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// `kubectl`'s own copy of the manifest, which every `kubectl apply` replaces.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

pub(super) fn normalize(metadata: &mut Node, kind: Kind, findings: &mut Findings) {
    metadata.retain(|key, _| !SERVER_FIELDS.contains(&key.name.as_str()));
    values::drop_nulls(metadata, &METADATA, "metadata", &mut |_, _| ());
    values::drop_empty_strings(metadata, &METADATA);
    for name in ["labels", "annotations"] {
        if let Some(map) = metadata.get_mut(name) {
            map.retain(|_, value| !value.is_null());
        }
    }
    if let Some(annotations) = metadata.get_mut("annotations") {
        annotations.remove(LAST_APPLIED);
    }
    for name in ["finalizers", "generateName", "ownerReferences"] {
        ignore(
            metadata,
            "metadata",
            name,
            "only Kubernetes uses it",
            findings,
        );
    }
    let namespace = metadata.get("namespace").and_then(Node::text);
    if kind.is_cluster_scoped() && namespace.is_some_and(|name| name != SETTINGS_NAMESPACE) {
        let reason = format!("{kind} applies to the whole mesh");
        ignore(metadata, "metadata", "namespace", &reason, findings);
    }
}
