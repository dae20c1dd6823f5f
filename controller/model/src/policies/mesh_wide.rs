//! Mesh-wide policies: the `AuthorizationPolicy`s of `maille-system` that select namespaces.
//!
//! They are no [server policies](super::server_policy): none is extended, handed over or replaced,
//! and an `Allow` closes no port. Each only adds its rules to the workloads that it selects.

use std::collections::BTreeSet;

use super::index::{Relation, specs};
use crate::kinds::namespace::NAME_LABEL;
use crate::kinds::{Action, AuthorizationPolicySpec};
use crate::mesh::cluster_name;
use crate::{Mesh, Name, ObjectKey};

impl Mesh {
    /// Returns a stored object's spec if it is a mesh-wide policy.
    pub fn mesh_wide_policy(&self, key: &ObjectKey) -> Option<&AuthorizationPolicySpec> {
        let (_, spec) = specs(self.authorization_policies(), [key]).next()?;
        spec.is_mesh_wide().then_some(spec)
    }

    /// Returns all mesh-wide policies, by name.
    pub fn mesh_wide_policies(&self) -> impl Iterator<Item = (&Name, &AuthorizationPolicySpec)> {
        specs(
            self.authorization_policies(),
            self.related(&Relation::MeshWide),
        )
    }

    /// Returns whether a mesh-wide policy applies to any port of a workload.
    pub fn is_under_mesh_wide(&self, spec: &AuthorizationPolicySpec, workload: &Name) -> bool {
        self.selects_namespace_of(spec, workload)
            && self.covers_workload(spec.selection(), workload)
    }

    /// Returns the workloads that a mesh-wide policy applies to.
    pub fn workloads_under_mesh_wide(&self, spec: &AuthorizationPolicySpec) -> Vec<Name> {
        let mut found = Vec::new();
        for namespace in self.workload_namespaces() {
            if self.selects_namespace(spec, namespace) || self.lacks_labels(spec, namespace) {
                found.extend(self.matching_workloads(namespace, spec.selection()));
            }
        }
        found.retain(|workload| self.is_under_mesh_wide(spec, workload));
        found
    }

    /// Returns whether a mesh-wide policy selects a namespace. One without a `Namespace` has only
    /// the label of its name.
    pub fn selects_namespace(&self, spec: &AuthorizationPolicySpec, namespace: &str) -> bool {
        let selector = spec.namespace_selector.as_ref();
        selector.is_some_and(|it| it.matches(|key| self.namespace_label(namespace, key)))
    }

    pub(crate) fn namespace_label<'a>(&'a self, namespace: &'a str, key: &str) -> Option<&'a str> {
        if key == NAME_LABEL {
            return Some(namespace);
        }
        let entry = self.namespaces().get(&cluster_name(namespace))?;
        entry.object.metadata.labels.get(key).map(String::as_str)
    }

    fn selects_namespace_of(&self, spec: &AuthorizationPolicySpec, workload: &Name) -> bool {
        let is_pod = self
            .instance(workload)
            .is_some_and(|it| it.source.is_some());
        // A new namespace's labels may be synced after its first pod, which then fails closed.
        if is_pod && self.lacks_labels(spec, &workload.namespace) {
            return spec.action == Action::Deny;
        }
        self.selects_namespace(spec, &workload.namespace)
    }

    /// Returns whether a policy selects by labels, and a namespace has no object with those.
    fn lacks_labels(&self, spec: &AuthorizationPolicySpec, namespace: &str) -> bool {
        let mut keys = spec.namespace_selector.iter().flat_map(|selector| {
            let required = selector.match_expressions.iter().map(|it| &it.key);
            selector.match_labels.keys().chain(required)
        });
        keys.any(|key| key != NAME_LABEL)
            && !self.namespaces().contains_key(&cluster_name(namespace))
    }

    /// Returns the namespaces that have workloads, without visiting those.
    fn workload_namespaces(&self) -> BTreeSet<&str> {
        let mut found = BTreeSet::new();
        let mut from = Name::new("", "");
        loop {
            let registered = self.instances().get_next(&from).map(|(name, _)| name);
            let declared = self.workloads().get_next(&from).map(|(name, _)| name);
            let Some(next) = registered.into_iter().chain(declared).min() else {
                return found;
            };
            found.insert(next.namespace.as_str());
            // This is the least name of any later namespace.
            from = Name::new(format!("{}\0", next.namespace), "");
        }
    }
}
