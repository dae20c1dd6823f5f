//! What the leader has seen in Kubernetes, as it is agreed on.
//!
//! A namespace of Kubernetes' belongs to it: what the controllers that lead have observed there is the only source of its services and pods, and a
//! person's write of them is refused; every other kind has one [`Writer`] in it. A leader that was deposed must not write last, so every observation carries the term in which it was made.

use super::{Instance, Kind, Name, ObjectKey, State};

/// An object of Kubernetes', as one of its versions.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct K8sSource {
    /// `metadata.uid`: an object that is made anew under its name has another.
    #[prost(string, tag = "1")]
    pub uid: String,
    /// `metadata.resourceVersion`; grows with every change.
    #[prost(uint64, tag = "2")]
    pub version: u64,
}

/// Differences between what is agreed on and what Kubernetes has. Every part is taken or skipped by itself.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Observe {
    /// In which the observer leads. Refused once something was observed in a later one.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// Namespaces that are Kubernetes' from now on.
    #[prost(string, repeated, tag = "2")]
    pub namespaces: Vec<String>,
    /// Namespaces that are gone, with all that is left in them.
    #[prost(string, repeated, tag = "3")]
    pub deleted_namespaces: Vec<String>,
    /// Objects that are new or have changed.
    #[prost(message, repeated, tag = "4")]
    pub objects: Vec<ObservedObject>,
    /// Objects that are gone.
    #[prost(message, repeated, tag = "5")]
    pub deleted_objects: Vec<ObjectKey>,
    /// Pods that are new or have changed; each has a `source`.
    #[prost(message, repeated, tag = "6")]
    pub pods: Vec<Instance>,
    /// Pods that are gone, or have ended.
    #[prost(message, repeated, tag = "7")]
    pub deleted_pods: Vec<Name>,
}

/// An object as Kubernetes has it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ObservedObject {
    /// Which.
    #[prost(message, required, tag = "1")]
    pub key: ObjectKey,
    /// Canonical JSON of our kind.
    #[prost(string, tag = "2")]
    pub json: String,
    /// What it was made from.
    #[prost(message, required, tag = "3")]
    pub source: K8sSource,
}

impl Observe {
    /// How many parts it has.
    pub fn len(&self) -> usize {
        let namespaces = self.namespaces.len() + self.deleted_namespaces.len();
        let objects = self.objects.len() + self.deleted_objects.len();
        namespaces + objects + self.pods.len() + self.deleted_pods.len()
    }

    /// Whether it says nothing.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Who writes the objects of one kind in one namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManagedBy {
    /// People, with `maille apply`.
    Cli,
    /// Kubernetes: people write there.
    Kubernetes,
}

impl State {
    /// Who writes a kind in a namespace; none: whoever comes first. Services of a namespace of Kubernetes' are its own; of every other kind there, and of
    /// the mesh's settings, the one writes who has written one that is still there. So neither overwrites the other, and nobody has to look in two places.
    pub fn managed_by(&self, kind: Kind, namespace: &str) -> Option<ManagedBy> {
        let is_k8s = self.mesh.is_k8s_namespace(namespace);
        match kind {
            Kind::Service if is_k8s => return Some(ManagedBy::Kubernetes),
            Kind::MeshSettings => {}
            _ if !is_k8s => return Some(ManagedBy::Cli),
            _ => {}
        }
        let first = self.mesh.first_in_namespace(kind, namespace)?;
        let key = ObjectKey::new(kind, first.clone());
        Some(match self.observed.contains_key(&key) {
            true => ManagedBy::Kubernetes,
            false => ManagedBy::Cli,
        })
    }

    /// Whether what Kubernetes says of an object counts.
    pub fn may_sync(&self, key: &ObjectKey) -> bool {
        self.managed_by(key.kind(), &key.name.namespace) != Some(ManagedBy::Cli)
    }
}
