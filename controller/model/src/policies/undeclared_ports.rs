//! The rate limits of ports without a declared protocol. They count only detected requests.

use std::collections::BTreeSet;

use super::server_policy::ServerSpec;
use crate::{Kind, Mesh, MeshMode, Name, ObjectKey, Protocol};

impl Mesh {
    /// Returns the enforced rate limits that cover an undeclared port of a workload.
    pub fn limits_on_undeclared_ports(&self, workload: &Name) -> Vec<Name> {
        let served = self.served_policies(workload);
        let mut found = Vec::new();
        for candidate in served.candidates.iter() {
            let ServerSpec::RateLimit(spec) = candidate.spec else {
                continue;
            };
            let name = candidate.name;
            let undeclared = self.undeclared_ports(workload);
            let is_covered = if self.limits_all_ports(name, spec, workload) {
                !undeclared.is_empty()
            } else {
                let limited = self.rate_limited_ports(name, spec, workload, &served.extended);
                !limited.is_disjoint(&undeclared)
            };
            if is_covered && !spec.audit {
                found.push(name.clone());
            }
        }
        found
    }

    /// Returns the rate limits under which sidecars begin to reject requests without an HTTP
    /// version at the next feature level.
    pub fn versionless_changes(&self, is_visible: &dyn Fn(&str) -> bool) -> BTreeSet<ObjectKey> {
        let mut found = BTreeSet::new();
        if self.count(Kind::RateLimitPolicy) == 0 {
            return found;
        }
        for (workload, entry) in self.instances() {
            if entry.instance.mesh() == MeshMode::Native && is_visible(&workload.namespace) {
                let names = self.limits_on_undeclared_ports(workload).into_iter();
                found.extend(names.map(|name| ObjectKey::new(Kind::RateLimitPolicy, name)));
            }
        }
        found
    }

    /// Returns the known ports of a workload whose protocol neither it nor a Service declares.
    pub fn undeclared_ports(&self, workload: &Name) -> BTreeSet<u16> {
        let mut known = BTreeSet::new();
        let mut declared = BTreeSet::new();
        let mut add = |port: Option<u16>, is_declared: bool| {
            known.extend(port);
            if is_declared {
                declared.extend(port);
            }
        };
        for port in self.instance(workload).into_iter().flat_map(|it| &it.ports) {
            add(
                u16::try_from(port.port).ok(),
                port.protocol() != Protocol::Detect,
            );
        }
        for port in self.workload(workload).into_iter().flat_map(|it| &it.ports) {
            add(Some(port.port), port.app_protocol.is_some());
        }
        let labels = self.merged_labels(workload);
        for service in self.services_selecting(&workload.namespace, &labels) {
            for port in self.service(service).into_iter().flat_map(|it| &it.ports) {
                add(
                    self.target_port(workload, port),
                    port.app_protocol.is_some(),
                );
            }
        }
        &known - &declared
    }
}
