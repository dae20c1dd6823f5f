//! The access and rate limit policies of a Gateway's listener or of a route's rule.

use xds_api::maille::v1;

use super::authz::checks::gateway_checks;
use super::authz::jwt::{deny_rules, verification};
use super::authz::rules::WorkloadRules;
use super::rate_limits::limits_message;
use super::workload::gateway::ready_replicas;
use controller_model::gateway::GatewayPolicies;
use controller_model::kinds::rate_limit_policy::RateLimitScope;
use controller_model::{Mesh, Name, ObjectKey, specs};

/// The Gateway and the port on which policies are enforced.
#[derive(Clone, Copy)]
pub(crate) struct PolicySite<'a> {
    pub(crate) mesh: &'a Mesh,
    pub(crate) gateway: &'a Name,
    /// The listener's port, to which the `ports` of an authorization rule refer.
    pub(crate) port: u16,
}

impl PolicySite<'_> {
    /// Translates policies. Returns `None` if they restrict nothing.
    pub(crate) fn translate(&self, policies: &GatewayPolicies<'_>) -> Option<v1::GatewayPolicy> {
        let authorization = WorkloadRules::from_policies(self.mesh, &policies.authorization);
        // The JWT rules are first, so that a missing token is reported as such.
        let mut rules = policies
            .jwt
            .map_or_else(Vec::new, |(name, spec)| deny_rules(name, spec));
        rules.extend(authorization.for_port(self.port));
        let mut rate_limits = Vec::new();
        for &(name, spec) in &policies.rate_limits {
            rate_limits.push(v1::RateLimitPolicy {
                replicas: (spec.scope == RateLimitScope::Mesh).then(|| v1::RateLimitReplicas {
                    native: ready_replicas(self.mesh, self.gateway),
                    envoy: 0,
                }),
                ..limits_message(name, spec)
            });
        }
        rate_limits.sort_by_key(|policy| policy.audit);
        let message = v1::GatewayPolicy {
            rules,
            default_deny: authorization.denies_by_default(Some(self.port)),
            audited_by: authorization.audited_by(Some(self.port)),
            jwt: policies
                .jwt
                .map(|(name, spec)| verification(self.mesh, name, spec)),
            rate_limits,
            auth_checks: gateway_checks(self.mesh, policies),
        };
        (message != v1::GatewayPolicy::default()).then_some(message)
    }
}

/// Returns whether a route's policies differ between the ports of a Gateway.
pub(crate) fn depends_on_port(mesh: &Mesh, route: &ObjectKey) -> bool {
    specs(
        mesh.authorization_policies(),
        mesh.policies_targeting(route),
    )
    .any(|(_, spec)| {
        let mut operations = spec.rules.iter().flat_map(|rule| &rule.to);
        operations.any(|to| !to.ports.is_empty() || !to.not_ports.is_empty())
    })
}
