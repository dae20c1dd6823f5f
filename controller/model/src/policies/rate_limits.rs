//! The workloads and ports on which a `RateLimitPolicy` or a `JWTPolicy` is enforced.
//!
//! These are the endpoints of the targeted Service, or of the backends of the targeted route. A
//! policy never restricts a workload in another namespace. For gateways, see `gateway`, and for
//! the other backends of routes, `extension`.

use std::collections::BTreeSet;

use super::extension::ExtendedPorts;
use super::policy_attachment::target_key;
use super::server_policy::{ServerPolicy, ServerSpec};
use crate::kinds::policy_target::{AttachedPolicy, PolicyTarget};
use crate::kinds::{RateLimitPolicySpec, Spec, fields::metadata::selects};
use crate::{Kind, Mesh, Name};

impl Mesh {
    /// Returns the Service ports whose endpoints enforce a policy.
    pub fn rate_limited_services(
        &self,
        policy: &Name,
        spec: &RateLimitPolicySpec,
    ) -> BTreeSet<(Name, u16)> {
        self.services_under(&ServerPolicy {
            name: policy,
            spec: ServerSpec::RateLimit(spec),
        })
    }

    /// Returns the Service ports whose endpoints enforce a policy with this target.
    pub fn enforcing_services(
        &self,
        policy: &Name,
        target: &PolicyTarget,
    ) -> BTreeSet<(Name, u16)> {
        let mut services = self.target_backends(policy, target);
        services.retain(|(service, _)| service.namespace == policy.namespace);
        services
    }

    /// Returns the Service ports, in any namespace, that serve the requests of a policy's target.
    /// A Gateway has none, and neither has a route without a Service parent.
    pub(crate) fn target_backends(
        &self,
        policy: &Name,
        target: &PolicyTarget,
    ) -> BTreeSet<(Name, u16)> {
        let key = target_key(policy, target);
        if key.kind() == Kind::Service {
            let ports = self.service(&key.name).into_iter();
            return ports
                .flat_map(|service| &service.ports)
                .filter(|port| target.port.is_none_or(|number| number == port.port))
                .map(|port| (key.name.clone(), port.port))
                .collect();
        }
        if !self.has_service_parent(&key) {
            return BTreeSet::new();
        }
        let section = target.section_name.as_deref();
        self.rules_of(&key)
            .into_iter()
            .filter(|rule| section.is_none() || rule.name == section)
            .flat_map(|rule| rule.backend_refs)
            .filter(|backend| backend.refused.is_none())
            .map(|backend| (backend.service(&key.name), backend.port))
            .collect()
    }

    /// Returns whether a policy selects all ports of a workload.
    pub fn limits_all_ports(
        &self,
        policy: &Name,
        spec: &RateLimitPolicySpec,
        workload: &Name,
    ) -> bool {
        let selection = spec.attached_selection();
        workload.namespace == policy.namespace
            && selection.is_some_and(|it| self.covers_port(it, workload, None))
    }

    /// Returns the workloads that a policy without a target covers.
    pub fn rate_limited_by_label(&self, policy: &Name, spec: &RateLimitPolicySpec) -> Vec<Name> {
        let selection = spec.attached_selection();
        selection.map_or_else(Vec::new, |it| self.covered_workloads(&policy.namespace, it))
    }

    /// Returns the ports of a workload that a policy lists, targets or is extended to.
    pub fn rate_limited_ports(
        &self,
        policy: &Name,
        spec: &RateLimitPolicySpec,
        workload: &Name,
        extended: &ExtendedPorts<'_>,
    ) -> BTreeSet<u16> {
        let mut ports = extended.of(Kind::RateLimitPolicy, policy);
        if let Some(target) = &spec.target_ref {
            ports.extend(self.enforcing_ports(policy, target, workload));
        } else if workload.namespace == policy.namespace {
            ports.extend(self.listed_ports(spec.selection(), workload));
        }
        ports
    }

    /// Returns the ports of a workload on which a policy with this target is enforced.
    pub fn enforcing_ports(
        &self,
        policy: &Name,
        target: &PolicyTarget,
        workload: &Name,
    ) -> BTreeSet<u16> {
        if workload.namespace != policy.namespace {
            return BTreeSet::new();
        }
        self.ports_behind(workload, self.enforcing_services(policy, target))
    }

    /// Returns the ports of a workload to which Service ports of its namespace lead.
    pub(super) fn ports_behind(
        &self,
        workload: &Name,
        services: impl IntoIterator<Item = (Name, u16)>,
    ) -> BTreeSet<u16> {
        let mut ports = BTreeSet::new();
        let (labels, listed) = (self.indexed_labels(workload), self.slice_ports(workload));
        for (name, number) in services {
            if let Some(service) = self.service(&name)
                && let Some(port) = service.port(number)
                && selects(&service.selector, &labels)
            {
                ports.extend(self.target_port(workload, port));
            }
            let slices = listed.iter();
            let slices = slices.filter(|slice| *slice.service == name && slice.port.port == number);
            ports.extend(slices.map(|slice| slice.target));
        }
        ports
    }
}
