//! The references of policies that attach to a Service, a port, a route or a rule.

use super::{ReferenceChecker, ServiceReference};
use crate::model::{
    Kind, Mesh, ObjectKey, attachment::supports_route_kind, kinds::policy_target::PolicyTarget,
    policy_attachment::target_key,
};

const TARGET: &str = "spec.targetRef";

impl ReferenceChecker<'_> {
    /// Reports a target that does not resolve, or that another policy of the kind has too. Does
    /// nothing for other objects.
    pub(super) fn check_attached_policy(&mut self, key: &ObjectKey) {
        let mesh = self.mesh;
        let Some(target) = mesh.policy_target(key) else {
            return;
        };
        if let Some(reference) = service_reference(key, target) {
            self.check_reference(key, &reference);
            self.check_carries_requests(key, &reference);
        } else if let Some((field, message)) = route_problem(mesh, key, target) {
            self.add(key, format!("{TARGET}.{field}"), message);
        }
        let policies = self
            .targets
            .attached_policies(&target_key(&key.name, target));
        let duplicate = policies.into_iter().find(|(other, other_target)| {
            other != key && other.kind == key.kind && other_target.is_same(target)
        });
        if let Some((other, _)) = duplicate {
            let message = format!("{other} has the same target; merge the two, or delete one");
            self.add(key, TARGET, message);
        }
    }

    /// Reports the policies whose target a change of `route` removes.
    pub(super) fn check_policies_of_route(&mut self, route: &ObjectKey, before: &Mesh) {
        let mesh = self.mesh;
        for (policy, target) in self.targets.attached_policies(route) {
            if route_problem(before, &policy, target).is_none()
                && route_problem(mesh, &policy, target).is_some()
            {
                let message = format!(
                    "{policy} still refers to {target} ({TARGET}); change or delete it first, or in the same apply"
                );
                self.add(route, "", message);
            }
        }
    }

    /// Reports a target whose ports are all opaque, because the policy would have no effect.
    fn check_carries_requests(&mut self, key: &ObjectKey, reference: &ServiceReference) {
        let mesh = self.mesh;
        let Some(service) = mesh.service(&reference.service) else {
            return;
        };
        let mut ports = reference.ports(service).peekable();
        if ports.peek().is_some() && !ports.any(|port| supports_route_kind(port, Kind::HttpRoute)) {
            let message = format!(
                "a {} applies to requests, but no targeted port of Service {} carries HTTP or gRPC; check their `appProtocol`",
                key.kind(),
                reference.service
            );
            self.add(key, TARGET, message);
        }
    }
}

/// Returns the references of all attached policies to Services.
pub(super) fn service_references(
    mesh: &Mesh,
) -> impl Iterator<Item = (ObjectKey, ServiceReference)> {
    mesh.attached_policies().filter_map(|(key, target)| {
        let reference = service_reference(&key, target)?;
        Some((key, reference))
    })
}

fn service_reference(policy: &ObjectKey, target: &PolicyTarget) -> Option<ServiceReference> {
    (target.object_kind() == Kind::Service).then(|| ServiceReference {
        service: target_key(&policy.name, target).name,
        port: target.port,
        path: TARGET.to_owned(),
    })
}

/// Returns the invalid field and a message if the targeted route or rule does not exist.
fn route_problem(
    mesh: &Mesh,
    policy: &ObjectKey,
    target: &PolicyTarget,
) -> Option<(&'static str, String)> {
    let route = target_key(&policy.name, target);
    if mesh.stored(&route).is_none() {
        let message = format!("{route} does not exist; apply it first, or in the same apply");
        return Some(("name", message));
    }
    let required = target.section_name.as_deref()?;
    let rules = mesh.rules_of(&route);
    if rules.iter().any(|rule| rule.name == Some(required)) {
        return None;
    }
    let message = format!("{route} has no rule named `{required}`; set the `name` of the rule");
    Some(("sectionName", message))
}
