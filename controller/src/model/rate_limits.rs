//! The workloads and ports on which a `RateLimitPolicy` is enforced.
//!
//! These are the endpoints of the targeted Service, or of the backends of the targeted route. A
//! policy never restricts a workload in another namespace.

use std::collections::BTreeSet;

use super::kinds::{RateLimitPolicySpec, metadata::selects};
use super::policy_attachment::target_key;
use super::{Kind, Mesh, Name, ObjectTable};

impl Mesh {
    /// Returns all rate limit policies.
    pub const fn rate_limit_policies(&self) -> &ObjectTable<RateLimitPolicySpec> {
        &self.rate_limit_policies
    }

    /// Returns the Service ports whose endpoints enforce a policy.
    pub fn rate_limited_services(
        &self,
        policy: &Name,
        spec: &RateLimitPolicySpec,
    ) -> BTreeSet<(Name, u16)> {
        let mut services = self.rate_limit_backends(policy, spec);
        services.retain(|(service, _)| service.namespace == policy.namespace);
        services
    }

    /// Returns the Service ports, in any namespace, that serve the requests of a policy's target.
    pub fn rate_limit_backends(
        &self,
        policy: &Name,
        spec: &RateLimitPolicySpec,
    ) -> BTreeSet<(Name, u16)> {
        let target = &spec.target_ref;
        let key = target_key(policy, target);
        if key.kind() == Kind::Service {
            let ports = self.service(&key.name).into_iter();
            return ports
                .flat_map(|service| &service.ports)
                .filter(|port| target.port.is_none_or(|number| number == port.port))
                .map(|port| (key.name.clone(), port.port))
                .collect();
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

    /// Returns the ports of a workload on which a policy is enforced.
    pub fn rate_limited_ports(
        &self,
        policy: &Name,
        spec: &RateLimitPolicySpec,
        workload: &Name,
    ) -> BTreeSet<u16> {
        let mut ports = BTreeSet::new();
        if workload.namespace != policy.namespace {
            return ports;
        }
        let (labels, listed) = (self.merged_labels(workload), self.slice_ports(workload));
        for (name, number) in self.rate_limited_services(policy, spec) {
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
