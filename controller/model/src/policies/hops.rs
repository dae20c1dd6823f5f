//! The ways by which routes, failover and exports send traffic to a backend.

use std::collections::BTreeSet;

use crate::kinds::route::http::mirror::{BackendPosition, all_backends};
use crate::peering::import_name;
use crate::{Kind, Mesh, Name, ObjectKey};

/// A Service, an external service or an import, and one of its ports.
pub type ServicePortName = (Name, u16);

/// One backend to which an object sends traffic.
#[derive(Clone, Debug)]
pub struct Hop {
    /// A route, a `TrafficPolicy` with failover, or a `ServiceExport`.
    pub via: ObjectKey,
    /// The index of the route's rule.
    pub rule: Option<usize>,
    /// The Service ports that the meshed clients have called.
    pub parents: Vec<ServicePortName>,
    /// The other backends for the same paths and methods, as in a canary release.
    pub siblings: Vec<ServicePortName>,
    /// The siblings that get only the requests with some header or query, while this backend gets
    /// the rest.
    pub previews: Vec<ServicePortName>,
    /// Whether the traffic of a gateway or of a peered mesh takes this hop. No route of a Service
    /// applies to that traffic.
    pub is_inbound: bool,
    pub backend: ServicePortName,
}

impl Hop {
    /// Returns the Services of the parents, the siblings and the backend.
    pub fn services(&self) -> impl Iterator<Item = &Name> {
        let ports = self
            .parents
            .iter()
            .chain(&self.siblings)
            .chain([&self.backend]);
        ports.map(|(service, _)| service)
    }
}

impl Mesh {
    /// Returns the hops of a route: one for each backend and mirror that can get traffic.
    pub fn route_hops(&self, route: &ObjectKey) -> Vec<Hop> {
        let parents = self.parent_ports(route);
        let mut references = self.parents_of(route).iter();
        let is_inbound = references.any(|parent| parent.kind.has_listeners());
        let rules = self.rules_of(route).into_iter().enumerate();
        // A rule that is refused counts, so that its backends keep the policies extended to them.
        let backends = rules.flat_map(|(index, rule)| {
            let backends = all_backends(rule.backend_refs, rule.filters);
            backends.map(move |(position, backend)| (index, position, backend))
        });
        // A backend with weight 0 counts, because tools raise weights unattended.
        let backends: Vec<_> = backends
            .filter(|(_, position, backend)| {
                backend.refused.is_none() && !matches!(position, BackendPosition::Authorizer(_))
            })
            .map(|(rule, _, it)| (rule, (it.service(&route.name), it.port)))
            .collect();
        let hops = backends.iter().map(|(rule, backend)| {
            let peers = self.peer_rules(route, *rule).into_iter();
            let siblings = peers.flat_map(|(route, rule)| self.rule_backends(&route, rule));
            Hop {
                via: route.clone(),
                rule: Some(*rule),
                parents: parents.clone(),
                siblings: siblings.filter(|it| it != backend).collect(),
                previews: self.previews(route, *rule),
                is_inbound,
                backend: backend.clone(),
            }
        });
        hops.collect()
    }

    /// Returns the backends that get an unconditional rule's requests only by header or query.
    fn previews(&self, route: &ObjectKey, rule: usize) -> Vec<ServicePortName> {
        if self.rule_requests(route, rule).is_conditional {
            return Vec::new();
        }
        let mut conditional = Vec::new();
        let mut unconditional = Vec::new();
        for (peer, index) in self.peer_rules(route, rule) {
            if self.rule_requests(&peer, index).is_conditional {
                conditional.extend(self.rule_backends(&peer, index));
            } else {
                unconditional.extend(self.rule_backends(&peer, index));
            }
        }
        conditional.retain(|backend| !unconditional.contains(backend));
        conditional
    }

    /// Returns the backends of a rule, without its mirrors.
    pub fn rule_backends(&self, route: &ObjectKey, rule: usize) -> Vec<ServicePortName> {
        let rules = self.rules_of(route);
        let backends = rules.get(rule).into_iter().flat_map(|it| it.backend_refs);
        let backends = backends.filter(|it| it.refused.is_none());
        backends
            .map(|it| (it.service(&route.name), it.port))
            .collect()
    }

    /// Returns a hop from each port of a namespace that fails over, to the peered meshes.
    pub fn failover_hops(&self, namespace: &str) -> Vec<Hop> {
        let hop = |policy: &Name, from: &ServicePortName, to: &ServicePortName| Hop {
            via: ObjectKey::new(Kind::TrafficPolicy, policy.clone()),
            rule: None,
            parents: vec![from.clone()],
            siblings: Vec::new(),
            previews: Vec::new(),
            is_inbound: false,
            backend: (import_name(&to.0), to.1),
        };
        let ports = self.failover_ports(namespace).into_iter();
        let mut hops = Vec::from_iter(ports.map(|(policy, port)| hop(policy, &port, &port)));
        for port in self.failover_backends(namespace) {
            if let Some(failover) = self.failover(&port) {
                let widest = failover.targets.last();
                hops.extend(widest.map(|target| hop(failover.policy, &port, target)));
            }
        }
        hops
    }

    /// Returns the hops of a route, or those from the peered meshes to each port of an export.
    pub fn hops_of(&self, via: &ObjectKey) -> Vec<Hop> {
        if via.kind() != Kind::ServiceExport {
            return self.route_hops(via);
        }
        let ports = self.exported_spec(&via.name).into_iter();
        let hops = ports.flat_map(|spec| &spec.ports).map(|port| Hop {
            via: via.clone(),
            rule: None,
            parents: Vec::new(),
            siblings: Vec::new(),
            previews: Vec::new(),
            is_inbound: true,
            backend: (via.name.clone(), port.port),
        });
        hops.collect()
    }

    /// Returns the hops of routes and exports that lead to a Service.
    pub fn hops_to(&self, service: &Name) -> Vec<Hop> {
        let export = ObjectKey::new(Kind::ServiceExport, service.clone());
        let objects = self.routes_to(service).into_iter().chain([&export]);
        let hops = objects.flat_map(|via| self.hops_of(via));
        hops.filter(|hop| hop.backend.0 == *service).collect()
    }

    /// Returns at least the routes and exports that have a hop with one of some Services.
    pub fn objects_diverting<'s>(
        &self,
        services: impl IntoIterator<Item = &'s Name>,
    ) -> BTreeSet<ObjectKey> {
        let mut found = BTreeSet::new();
        let mut at_gateways = BTreeSet::new();
        for service in services {
            found.extend(self.attached_routes(service).cloned());
            found.extend(self.routes_to(service).into_iter().cloned());
            at_gateways.extend(self.gateway_routes_to(service));
            if self.service_exports().contains_key(service) {
                found.insert(ObjectKey::new(Kind::ServiceExport, service.clone()));
            }
        }
        // A rule that chooses by header has siblings in other routes.
        found.extend(self.conditional_routes_beside(at_gateways).cloned());
        found
    }

    /// Returns the Service ports to which a route is attached.
    pub(super) fn parent_ports(&self, route: &ObjectKey) -> Vec<ServicePortName> {
        let mut found = Vec::new();
        for service in self.services_routed_by(route) {
            let ports = self.service(&service).into_iter().flat_map(|it| &it.ports);
            let ports = ports.filter(|port| self.is_attached_to(route, &service, port));
            found.extend(ports.map(|port| (service.clone(), port.port)));
        }
        found
    }
}
