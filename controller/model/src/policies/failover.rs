//! The exports of peered meshes to which a Service port fails over.
//!
//! The backends of a Service's routes inherit its failover. The result does not depend on which
//! workloads exist, because it matters most when none does.

mod status;

use std::collections::BTreeSet;

use xds_api::maille::v1::ExportedPort;

use super::hops::{Hop, ServicePortName};
use super::index::Relation;
use super::server_policy::ServerPolicy;
use crate::kinds::fields::metadata::selects;
use crate::kinds::policy_target::RoutedBackends;
use crate::kinds::{Failover, TrafficPolicySpec};
use crate::peering::{PeeredMesh, imported_name};
use crate::{Kind, Mesh, Name, ObjectKey, specs};

/// How one Service port fails over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortFailover<'a> {
    /// The port's own `TrafficPolicy`, or that of a route's parent.
    pub policy: &'a Name,
    pub spec: &'a TrafficPolicySpec,
    /// The ports that may take its traffic. Each mesh serves the first that it exports.
    pub targets: Vec<ServicePortName>,
}

/// A port that a peered mesh exports.
#[derive(Debug)]
pub struct RemotePort<'a> {
    pub mesh: PeeredMesh<'a>,
    pub name: ServicePortName,
    pub export: &'a ExportedPort,
}

impl Mesh {
    /// Returns the `TrafficPolicy` that is in effect for a Service's port.
    pub fn traffic_policy(&self, service: &Name, port: u16) -> Option<(&Name, &TrafficPolicySpec)> {
        let policies = self.policies_targeting(&ObjectKey::new(Kind::Service, service.clone()));
        let targeting = specs(self.traffic_policies(), policies)
            .filter(|(_, spec)| spec.target_ref.port.is_none_or(|number| number == port));
        targeting.min_by_key(|(name, spec)| {
            let age = self.policy_age(Kind::TrafficPolicy, name);
            (spec.target_ref.port.is_none(), age)
        })
    }

    /// Returns how a port fails over, if it does.
    pub fn failover(&self, port: &ServicePortName) -> Option<PortFailover<'_>> {
        let parent = self.failover_parent(port);
        let parent = parent.filter(|it| self.blocking_policy(port, it).is_none());
        let policy_of = |it: &ServicePortName| self.traffic_policy(&it.0, it.1);
        let (policy, spec) = policy_of(port).or_else(|| policy_of(parent.as_ref()?))?;
        let mut targets = vec![port.clone()];
        targets.extend(parent.filter(|it| {
            self.is_version_of(port, it) && self.stricter_policies(port, it).is_empty()
        }));
        (spec.failover != Failover::None).then_some(PortFailover {
            policy,
            spec,
            targets,
        })
    }

    /// Returns the exports that serve the port of an import, or of a Service that fails over.
    pub fn remote_ports(&self, port: &ServicePortName) -> Vec<RemotePort<'_>> {
        let targets = match imported_name(&port.0) {
            Some(service) => vec![(service, port.1)],
            None => self.failover(port).map_or(Vec::new(), |it| it.targets),
        };
        let (mut found, mut meshes) = (Vec::new(), BTreeSet::new());
        for target in targets {
            for (mesh, service) in self.remote_exports(&target.0) {
                let export = service
                    .ports
                    .iter()
                    .find(|it| it.port == u32::from(target.1));
                if let Some(export) = export.filter(|_| meshes.insert(mesh.name)) {
                    let name = target.clone();
                    found.push(RemotePort { mesh, name, export });
                }
            }
        }
        found
    }

    /// Returns the ports that may inherit the failover of a namespace's policies.
    pub fn failover_backends(&self, namespace: &str) -> BTreeSet<ServicePortName> {
        let ports = self.failover_ports(namespace).into_iter();
        let backends = ports.flat_map(|(_, port)| self.routed_ports(&port));
        backends.filter(|it| it.0.namespace == namespace).collect()
    }

    /// Returns the ports that a namespace's policies with `failover` target, each with its policy.
    pub fn failover_ports(&self, namespace: &str) -> Vec<(&Name, ServicePortName)> {
        let mut found = Vec::new();
        let policies = self.related(&Relation::FailsOverIn(namespace.to_owned()));
        for (name, spec) in specs(self.traffic_policies(), policies) {
            let target = &spec.target_ref;
            let service = target.kind.service(namespace, &target.name);
            let ports = self.service(&service).into_iter().flat_map(|it| &it.ports);
            let ports = ports.filter(|it| target.port.is_none_or(|port| port == it.port));
            found.extend(ports.map(|port| (name, (service.clone(), port.port))));
        }
        found
    }

    /// Returns the Service ports to which the routes of a port's own namespace lead.
    fn routed_ports(&self, parent: &ServicePortName) -> BTreeSet<ServicePortName> {
        let routes = self.effective_routes(&parent.0, parent.1, None).into_iter();
        let backends = routes.flat_map(|route| {
            (0..self.rules_of(route).len()).flat_map(move |rule| self.rule_backends(route, rule))
        });
        backends
            .filter(|it| self.services().contains_key(&it.0))
            .collect()
    }

    /// Returns the port whose routes pass its failover on to a backend.
    fn failover_parent(&self, backend: &ServicePortName) -> Option<ServicePortName> {
        let ports = self.failover_ports(&backend.0.namespace).into_iter();
        let parents = ports.filter(|(policy, port)| {
            port != backend
                && self.routed_ports(port).contains(backend)
                && self.traffic_policy(&port.0, port.1).map(|it| it.0) == Some(*policy)
        });
        // A route without a port is attached to all ports of its parent.
        let parents = parents.map(|(_, port)| port);
        parents.min_by_key(|it| (!self.has_same_target(backend, it), it.1 != backend.1))
    }

    /// Returns a policy of a backend alone whose author has not accepted a failover.
    fn blocking_policy(
        &self,
        backend: &ServicePortName,
        parent: &ServicePortName,
    ) -> Option<ObjectKey> {
        let mut policies = self.stricter_policies(backend, parent).into_iter();
        let found =
            policies.find(|it| it.routed_backends() != Some(RoutedBackends::EnforceWherePossible));
        found.map(|it| it.key())
    }

    /// Returns the policies that protect a backend but not its parent. A copy of one in the other
    /// mesh does not protect the parent's export either.
    fn stricter_policies(
        &self,
        backend: &ServicePortName,
        parent: &ServicePortName,
    ) -> Vec<ServerPolicy<'_>> {
        let protects = |policy: &ServerPolicy<'_>, port| match policy.route_target() {
            Some(target) => self.enforcing_services(policy.name, target).contains(port),
            None => self.always_protects(policy, port),
        };
        let mut policies = self.server_policies(&backend.0.namespace);
        policies.retain(|it| {
            let may_select = |port| self.selects_service_port(it, port) != Some(false);
            let is_stricter = (protects(it, backend) && !protects(it, parent))
                || (may_select(backend) && !may_select(parent));
            !it.is_exempt() && !it.is_audit() && is_stricter
        });
        policies
    }

    /// Returns whether a parent's endpoints can serve the requests of a backend. The other mesh
    /// applies no route, so the requests for a different application must not go there.
    fn is_version_of(&self, backend: &ServicePortName, parent: &ServicePortName) -> bool {
        let is_subset = |port: &ServicePortName| {
            let specs = self.service(&parent.0).zip(self.service(&port.0));
            let is_selected =
                specs.is_some_and(|(all, some)| selects(&all.selector, &some.selector));
            port == parent || (is_selected && self.has_same_target(port, parent))
        };
        let is_shared = || {
            let routes = self.routes_to(&backend.0).into_iter();
            routes
                .filter(|route| route.name.namespace == parent.0.namespace)
                .any(|route| {
                    let mut parents = self.services_routed_by(route).into_iter();
                    let mut rules = 0..self.rules_of(route).len();
                    parents.any(|it| it != parent.0 && it != backend.0)
                        && rules.any(|rule| self.rule_backends(route, rule).contains(backend))
                })
        };
        let routes = self.effective_routes(&parent.0, parent.1, None).into_iter();
        let hops: Vec<Hop> = routes.flat_map(|it| self.route_hops(it)).collect();
        let competes = |hop: &Hop| hop.backend == *backend || hop.siblings.contains(backend);
        let is_catch_all = |hop: &Hop| {
            hop.rule
                .is_some_and(|it| self.rule_requests(&hop.via, it).is_catch_all())
        };
        let is_canary = (hops.iter().all(competes) && hops.iter().any(is_catch_all))
            || hops.iter().any(|it| competes(it) && is_subset(&it.backend));
        is_subset(backend) || (is_canary && backend.0 != parent.0 && !is_shared())
    }

    fn has_same_target(&self, first: &ServicePortName, second: &ServicePortName) -> bool {
        let target = |it: &ServicePortName| Some(self.service_port(&it.0, it.1)?.target());
        target(first) == target(second)
    }
}
