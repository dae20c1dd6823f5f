//! The traffic of a workload that a policy selects by a route with a Service parent.

use std::collections::BTreeSet;

use xds_api::maille::v1;
use xds_api::maille::v1::authorization_rule::Action;

use crate::translate::route::server_side::{RequestPattern, request_patterns};
use controller_model::kinds::policy_target::{PolicyTarget, TargetKind};
use controller_model::policies::policy_attachment::target_key;
use controller_model::{Mesh, Name, specs};

/// The ports of a workload that a route leads to, and the route's requests.
#[derive(Debug)]
pub(super) struct RouteScope {
    pub(super) ports: BTreeSet<u16>,
    pub(super) requests: Vec<RequestPattern>,
}

impl RouteScope {
    /// Returns `None` unless the target is a route with a Service parent that leads to the
    /// workload, or the policy is extended to some of its ports.
    pub(super) fn new(
        mesh: &Mesh,
        policy: &Name,
        target: &PolicyTarget,
        workload: &Name,
        extended: BTreeSet<u16>,
    ) -> Option<Self> {
        if matches!(target.kind, TargetKind::Service | TargetKind::Gateway) {
            return None;
        }
        let mut ports = mesh.enforcing_ports(policy, target, workload);
        ports.extend(extended);
        if ports.is_empty() {
            return None;
        }
        let route = target_key(policy, target);
        let requests = request_patterns(mesh, &route, target.section_name.as_deref());
        Some(Self { ports, requests })
    }
}

impl RequestPattern {
    /// Builds the rule that denies all these requests.
    pub(super) fn deny_rule(&self, policy: &Name) -> v1::AuthorizationRule {
        v1::AuthorizationRule {
            action: Action::Deny as i32,
            policy: policy.to_string(),
            methods: self.methods.clone(),
            paths: self.paths.clone(),
            ..Default::default()
        }
    }
}

/// Returns the deny rules, each with its port, for the authorization and basic authentication
/// policies of routes with a Service parent. A sidecar cannot enforce such a policy. `maille apply`
/// rejects it, but Kubernetes stores it, and the route's requests then fail closed.
pub(super) fn unenforceable_policies(
    mesh: &Mesh,
    workload: &Name,
) -> Vec<(u16, v1::AuthorizationRule)> {
    let mut rules = Vec::new();
    let policies = mesh.specific_policies_selecting(workload);
    let authorization = specs(mesh.authorization_policies(), policies.iter().copied())
        .filter(|(_, spec)| !spec.audit)
        .filter_map(|(name, spec)| Some((name, spec.target_ref.as_ref()?)));
    let basic = specs(mesh.basic_auth_policies(), policies.iter().copied())
        .map(|(name, spec)| (name, &spec.target_ref));
    for (name, target) in authorization.chain(basic) {
        if let Some(scope) = RouteScope::new(mesh, name, target, workload, BTreeSet::new()) {
            for &port in &scope.ports {
                rules.extend(scope.requests.iter().map(|it| (port, it.deny_rule(name))));
            }
        }
    }
    rules
}
