//! The metadata that the leader retains of each custom resource.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};

use controller_model::ObjectKey;

/// The fields of an `ObjectMeta` that parsing and statuses need, besides the resource's key. They
/// take a third of its memory.
#[derive(Debug)]
pub(crate) struct ResourceMetadata {
    pub(crate) uid: Option<String>,
    pub(crate) resource_version: Option<String>,
    pub(crate) generation: Option<i64>,
    creation_timestamp: Option<Time>,
    labels: Option<BTreeMap<String, String>>,
}

impl From<ObjectMeta> for ResourceMetadata {
    fn from(metadata: ObjectMeta) -> Self {
        Self {
            uid: metadata.uid,
            resource_version: metadata.resource_version,
            generation: metadata.generation,
            creation_timestamp: metadata.creation_timestamp,
            labels: metadata.labels,
        }
    }
}

impl ResourceMetadata {
    pub(super) fn to_object_meta(&self, key: &ObjectKey) -> ObjectMeta {
        ObjectMeta {
            name: Some(key.name.name.clone()),
            namespace: k8s_namespace(key).map(str::to_owned),
            uid: self.uid.clone(),
            resource_version: self.resource_version.clone(),
            generation: self.generation,
            creation_timestamp: self.creation_timestamp.clone(),
            labels: self.labels.clone(),
            ..ObjectMeta::default()
        }
    }
}

/// Returns a resource's namespace in Kubernetes, or `None` for a cluster-scoped kind.
pub(crate) fn k8s_namespace(key: &ObjectKey) -> Option<&str> {
    let is_namespaced = !key.kind().is_cluster_scoped();
    is_namespaced.then_some(&key.name.namespace)
}
