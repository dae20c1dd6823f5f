//! The policies on each target that a write concerns. One scan serves all objects of the write.

use std::collections::BTreeMap;

use crate::{
    Kind, Mesh, Name, ObjectKey, in_namespace,
    kinds::{authorization_policy::TargetRef, policy_target::PolicyTarget},
    policies::policy_attachment::target_key,
};

type TrafficPolicies<'a> = Vec<(&'a Name, &'a TargetRef)>;
type AttachedPolicies<'a> = Vec<(ObjectKey, &'a PolicyTarget)>;

/// The policies on the changed routes and Gateways, and on the targets of the changed policies.
#[derive(Debug, Default)]
pub(super) struct TargetIndex<'a> {
    /// By namespace, and then by the name of the target.
    traffic: BTreeMap<&'a str, BTreeMap<&'a str, TrafficPolicies<'a>>>,
    attached: BTreeMap<ObjectKey, AttachedPolicies<'a>>,
}

impl<'a> TargetIndex<'a> {
    pub(super) fn new(mesh: &'a Mesh, changed: &[ObjectKey]) -> Self {
        let mut index = Self::default();
        for key in changed {
            index.add_target(mesh, key);
        }
        for (namespace, targets) in &mut index.traffic {
            for (name, entry) in in_namespace(mesh.traffic_policies(), namespace) {
                let target = &entry.object.spec.target_ref;
                if let Some(policies) = targets.get_mut(target.name.as_str()) {
                    policies.push((name, target));
                }
            }
        }
        if !index.attached.is_empty() {
            for (policy, target) in mesh.attached_policies() {
                if let Some(policies) = index.attached.get_mut(&target_key(&policy.name, target)) {
                    policies.push((policy, target));
                }
            }
        }
        index
    }

    fn add_target(&mut self, mesh: &'a Mesh, key: &ObjectKey) {
        if key.kind().is_route() || key.kind() == Kind::Gateway {
            self.attached.insert(key.clone(), Vec::new());
        } else if let Some(target) = mesh.policy_target(key) {
            let target = target_key(&key.name, target);
            self.attached.insert(target, Vec::new());
        } else if key.kind() == Kind::TrafficPolicy
            && let Some((name, entry)) = mesh.traffic_policies().get_key_value(&key.name)
        {
            let targets = self.traffic.entry(&name.namespace).or_default();
            targets.insert(&entry.object.spec.target_ref.name, Vec::new());
        }
    }

    /// Returns the traffic policies whose target has this name, of any kind and on any port.
    pub(super) fn traffic_policies(&self, namespace: &str, target: &str) -> TrafficPolicies<'a> {
        let targets = self.traffic.get(namespace);
        let policies = targets.and_then(|targets| targets.get(target));
        policies.cloned().unwrap_or_default()
    }

    /// Returns the policies that attach to an object, or to a part of it.
    pub(super) fn attached_policies(&self, target: &ObjectKey) -> AttachedPolicies<'a> {
        self.attached.get(target).cloned().unwrap_or_default()
    }
}
