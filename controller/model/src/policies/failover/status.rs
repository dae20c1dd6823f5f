//! The condition `FailoverReady`, and the backends that a failover does not cover.

use std::collections::BTreeSet;

use crate::kinds::Failover;
use crate::policies::hops::ServicePortName;
use crate::references::conditions::Condition;
use crate::{Mesh, Name};

const READY: &str = "FailoverReady";

impl Mesh {
    /// Returns `None` unless the policy has `failover`.
    pub(crate) fn failover_condition(&self, policy: &Name) -> Option<Condition> {
        let spec = &self.traffic_policies().get(policy)?.object.spec;
        (spec.failover == Failover::OtherClusters).then_some(())?;
        let gaps = self.failover_gaps(policy);
        if !gaps.is_empty() {
            return Some(Condition::failed(
                READY,
                "BackendNotCovered",
                gaps.join("; "),
            ));
        }
        let ports = self.failover_ports(&policy.namespace).into_iter();
        let ports = ports.filter(|(name, _)| *name == policy);
        let (mut is_imported, mut substitutes) = (false, BTreeSet::new());
        for port in ports.flat_map(|(_, it)| self.routed_ports(&it).into_iter().chain([it])) {
            for remote in self.remote_ports(&port) {
                is_imported = true;
                if remote.name != port {
                    let (from, to, mesh) = (&port.0, remote.name.0, remote.mesh.name);
                    substitutes.insert(format!("{from} fails over to {to} in {mesh}"));
                }
            }
        }
        Some(if is_imported {
            Condition {
                message: Vec::from_iter(substitutes).join("; "),
                ..Condition::ok(READY)
            }
        } else {
            let service = Name::new(policy.namespace.as_str(), spec.target_ref.name.as_str());
            let message = format!(
                "no peered mesh exports Service {service} with this port, so it cannot fail over; apply a ServiceExport there, and check the namespaces that both Peerings list"
            );
            Condition::failed(READY, "NotImported", message)
        })
    }

    /// Describes each backend that gets the traffic of a policy's Service, and cannot fail over.
    pub fn failover_gaps(&self, policy: &Name) -> Vec<String> {
        let mut gaps = BTreeSet::new();
        for (_, parent) in self.failover_ports(&policy.namespace) {
            if self.traffic_policy(&parent.0, parent.1).map(|it| it.0) != Some(policy) {
                continue;
            }
            for backend in self.diverted_ports(&parent) {
                if self.remote_ports(&backend).is_empty() {
                    let cause = self.gap_cause(&backend, &parent);
                    let (from, (to, port)) = (&parent.0, backend);
                    gaps.insert(format!(
                        "a route sends the traffic of Service {from} to port {port} of {to}, which cannot fail over: {cause}"
                    ));
                }
            }
        }
        gaps.into_iter().collect()
    }

    /// Returns the backends of a port's routes, and those in its namespace to which consumers and
    /// gateways split its traffic.
    pub fn diverted_ports(&self, parent: &ServicePortName) -> BTreeSet<ServicePortName> {
        let (service, mut found) = (&parent.0, BTreeSet::new());
        let consumers = self
            .attached_routes(service)
            .filter(|it| it.name.namespace != service.namespace);
        for route in consumers.chain(self.gateway_routes_to(service)) {
            for hop in self.route_hops(route) {
                if hop.parents.contains(parent) || hop.siblings.contains(parent) {
                    found.extend(
                        hop.rule
                            .into_iter()
                            .flat_map(|it| self.rule_backends(route, it)),
                    );
                }
            }
        }
        found.retain(|it| {
            it.0.namespace == service.namespace && self.services().contains_key(&it.0)
        });
        found.extend(self.routed_ports(parent));
        found
    }

    fn gap_cause(&self, backend: &ServicePortName, parent: &ServicePortName) -> String {
        let remedy = "give it a TrafficPolicy with `failover`, and export it in the other mesh";
        if backend.0.namespace != parent.0.namespace {
            format!("it is in another namespace; {remedy}")
        } else if self.failover(backend).is_some() {
            "no peered mesh exports it; apply a ServiceExport there".to_owned()
        } else if let Some((own, _)) = self.traffic_policy(&backend.0, backend.1) {
            format!(
                "TrafficPolicy {own} applies to it; set `failover` there, unless that is intended"
            )
        } else if !self.routed_ports(parent).contains(backend) {
            format!("the route belongs to a gateway or a consumer; {remedy}")
        } else if let Some(policy) = self.blocking_policy(backend, parent) {
            format!(
                "{policy} protects it only in this mesh; export it with an equal policy in the other, and then set `routedBackends: EnforceWherePossible` here"
            )
        } else {
            remedy.to_owned()
        }
    }
}
