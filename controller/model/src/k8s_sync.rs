//! The Raft command that syncs Kubernetes state, and the ownership of synced objects.
//!
//! In a Kubernetes namespace, Services and pods come only from the leader's sync, and users' writes
//! to them are rejected. Every other kind has one [`ManagedBy`] per namespace. Each batch carries
//! its Raft term, so that a deposed leader cannot overwrite newer state.

use super::{Instance, Kind, Name, ObjectKey, State};

/// The feature level from which the leader stores a [`PodCheckpoint`].
pub const POD_CHECKPOINT_LEVEL: u32 = 6;

/// The identity and version of a Kubernetes object.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct K8sSource {
    /// `metadata.uid`, which differs if an object is recreated under the same name.
    #[prost(string, tag = "1")]
    pub uid: String,
    /// `metadata.resourceVersion`, which increases with every change.
    #[prost(uint64, tag = "2")]
    pub version: u64,
}

/// The resource versions with which the next leader continues the watch of pods.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PodCheckpoint {
    /// Every event that the watch has delivered up to this version is committed. The next list
    /// repairs those that the API server no longer had.
    #[prost(uint64, tag = "1")]
    pub resume_from: u64,
    /// No committed change of a pod, including a deletion, is newer than this. An earlier event may
    /// therefore be outdated.
    #[prost(uint64, tag = "2")]
    pub newest: u64,
}

/// A batch of differences between Kubernetes and the committed state. Each item is applied or
/// skipped independently.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Observe {
    /// The proposer's Raft term. The batch is rejected if one from a later term has been applied.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// Namespaces that Kubernetes starts to manage.
    #[prost(string, repeated, tag = "2")]
    pub namespaces: Vec<String>,
    /// Deleted namespaces. Their remaining contents are deleted too.
    #[prost(string, repeated, tag = "3")]
    pub deleted_namespaces: Vec<String>,
    /// New or changed objects.
    #[prost(message, repeated, tag = "4")]
    pub objects: Vec<ObservedObject>,
    #[prost(message, repeated, tag = "5")]
    pub deleted_objects: Vec<ObjectKey>,
    /// New or changed pods. Each has a `source`.
    #[prost(message, repeated, tag = "6")]
    pub pods: Vec<Instance>,
    /// Deleted or terminated pods.
    #[prost(message, repeated, tag = "7")]
    pub deleted_pods: Vec<Name>,
    /// Replaces the stored checkpoint. It is no item, and does not advance the mesh index. From
    /// [`POD_CHECKPOINT_LEVEL`].
    #[prost(message, optional, tag = "8")]
    pub pod_checkpoint: Option<PodCheckpoint>,
}

/// An object translated from Kubernetes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ObservedObject {
    #[prost(message, required, tag = "1")]
    pub key: ObjectKey,
    /// Canonical JSON of the mesh's kind.
    #[prost(string, tag = "2")]
    pub json: String,
    /// The Kubernetes object that it was translated from.
    #[prost(message, required, tag = "3")]
    pub source: K8sSource,
    /// The field manager of its last change, such as `helm`. May be empty.
    #[prost(string, tag = "4")]
    pub manager: String,
}

impl Observe {
    /// Returns the number of items.
    pub fn len(&self) -> usize {
        let namespaces = self.namespaces.len() + self.deleted_namespaces.len();
        let objects = self.objects.len() + self.deleted_objects.len();
        namespaces + objects + self.pods.len() + self.deleted_pods.len()
    }

    /// Whether the batch has no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The manager of one kind's objects in one namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManagedBy {
    /// Users, with `maille apply`.
    Cli,
    /// The Kubernetes sync. Users write with kubectl.
    Kubernetes,
}

impl State {
    /// Returns the manager of a kind in a namespace, or `None` if the first writer will become it.
    ///
    /// Kubernetes always manages the Services of its namespaces. For other kinds there, and for
    /// `MeshSettings`, the source of the existing objects is the manager. So neither overwrites the
    /// other, and users look in only one place.
    pub(crate) fn managed_by(&self, kind: Kind, namespace: &str) -> Option<ManagedBy> {
        let is_k8s = self.mesh.is_k8s_namespace(namespace);
        match kind {
            Kind::Service if is_k8s => return Some(ManagedBy::Kubernetes),
            Kind::MeshSettings => {}
            _ if !is_k8s => return Some(ManagedBy::Cli),
            _ => {}
        }
        let first = self.mesh.first_in_namespace(kind, namespace)?;
        let key = ObjectKey::new(kind, first.clone());
        Some(if self.observed.contains_key(&key) {
            ManagedBy::Kubernetes
        } else {
            ManagedBy::Cli
        })
    }

    /// Returns the manager of one object. Namespaces, GatewayClasses and Peerings are all stored in
    /// one namespace, so each has its own manager.
    pub fn manager_of(&self, key: &ObjectKey) -> Option<ManagedBy> {
        if !matches!(
            key.kind(),
            Kind::Namespace | Kind::GatewayClass | Kind::Peering
        ) {
            return self.managed_by(key.kind(), &key.name.namespace);
        }
        let is_k8s_namespace =
            key.kind() == Kind::Namespace && self.mesh.is_k8s_namespace(&key.name.name);
        if is_k8s_namespace || self.observed.contains_key(key) {
            return Some(ManagedBy::Kubernetes);
        }
        self.mesh.stored(key).map(|_| ManagedBy::Cli)
    }

    /// Whether Kubernetes may write this object.
    pub fn may_sync(&self, key: &ObjectKey) -> bool {
        self.manager_of(key) != Some(ManagedBy::Cli)
    }
}
