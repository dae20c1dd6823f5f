//! Finds the flows whose result a change may alter, so that the others need not be evaluated.
//!
//! Only the edits of routes and policies have a scope. Any other change may affect every flow.

use std::collections::BTreeSet;

use xds_api::maille::v1::TrafficSelector;
use xds_api::traffic::MAX_SELECTORS;

use controller_model::kinds::route::http::mirror::BackendPosition;
use controller_model::{Affected, Kind, Mesh, MeshChange, Name, ObjectKey};

/// The parties at one end of each flow that a change may affect.
#[derive(Default)]
struct FlowScope {
    services: BTreeSet<Name>,
    /// The kind and name of each server's owner, or of a server that has none. A flow outlasts the
    /// pods that it has reached.
    servers: BTreeSet<(String, Name)>,
    /// The namespaces of Gateways. A flow has no path for certain, and so may take any route.
    gateway_namespaces: BTreeSet<String>,
}

/// Returns selectors, one of which matches an end of each flow that a change may affect. Returns
/// `None` if that may be any flow.
pub(super) fn affected_parties([before, after]: [&Mesh; 2]) -> Option<Vec<TrafficSelector>> {
    let affected = Affected::between(before, after);
    if affected.changes.len() > MAX_SELECTORS {
        return None;
    }
    let mut scope = FlowScope::default();
    for mesh in [before, after] {
        for change in &affected.changes {
            scope.add_change(mesh, change)?;
        }
        for service in &affected.services {
            scope.add_backend(mesh, service)?;
        }
        for server in &affected.servers {
            scope.add_server(mesh, server)?;
        }
    }
    // The backends of a route inherit the failover of its parent.
    for service in &scope.services {
        let fails_over = |mesh: &Mesh| !mesh.failover_ports(&service.namespace).is_empty();
        if fails_over(before) || fails_over(after) {
            return None;
        }
    }
    let selectors = scope.into_selectors();
    (selectors.len() <= MAX_SELECTORS).then_some(selectors)
}

/// Each method that adds to the scope returns `None` if it cannot name the flows.
impl FlowScope {
    fn add_change(&mut self, mesh: &Mesh, change: &MeshChange) -> Option<()> {
        let MeshChange::Object(key) = change else {
            return None;
        };
        if mesh.stored(key).is_none() {
            // The other mesh has the object.
            Some(())
        } else if key.kind().is_route() {
            self.add_callers(mesh, key)
        } else if let Some(target) = mesh.target_of(key) {
            match target.kind() {
                Kind::Service => self.add_backend(mesh, &target.name),
                _ => self.add_callers(mesh, &target),
            }
        } else {
            // `Affected` has the servers that such a policy selects.
            mesh.server_policy(key).map(drop)
        }
    }

    fn add_server(&mut self, mesh: &Mesh, server: &Name) -> Option<()> {
        let owner = mesh.instance(server).and_then(|pod| pod.owner.as_ref());
        self.servers.insert(match owner {
            Some(owner) => (
                owner.kind.clone(),
                Name::new(server.namespace.as_str(), owner.name.as_str()),
            ),
            None => (Kind::Workload.name().to_owned(), server.clone()),
        });
        if self.servers.len() > MAX_SELECTORS {
            return None;
        }
        for service in mesh.services_of(server) {
            self.add_backend(mesh, &service)?;
        }
        Some(())
    }

    /// Adds the flows that may reach a Service, even if none of their requests has yet.
    fn add_backend(&mut self, mesh: &Mesh, service: &Name) -> Option<()> {
        self.add_callers(mesh, &ObjectKey::new(Kind::Service, service.clone()))?;
        for route in mesh.routes_to(service) {
            self.add_callers(mesh, route)?;
        }
        Some(())
    }

    /// Adds the flows that call a Service or a Gateway, or that may take a route.
    fn add_callers(&mut self, mesh: &Mesh, key: &ObjectKey) -> Option<()> {
        match key.kind() {
            Kind::Service => {
                // The flows to an import or to an external host do not have a Service's name.
                let is_derived =
                    mesh.service(&key.name).is_some() && !mesh.services().contains_key(&key.name);
                if is_derived || mesh.exported_spec(&key.name).is_some() {
                    return None;
                }
                // The flows that an authorizer decides on do not name it.
                if self.services.insert(key.name.clone()) && is_authorizer(mesh, &key.name) {
                    return None;
                }
            }
            Kind::Gateway | Kind::ListenerSet => {
                let gateway = mesh.gateway_of(key)?;
                // The flows through an egress gateway name only their client and their host.
                if !mesh.egress_targets(&gateway).is_empty() {
                    return None;
                }
                self.gateway_namespaces.insert(gateway.namespace);
            }
            kind if kind.is_route() => {
                for parent in mesh.parents_of(key) {
                    self.add_callers(mesh, &parent.key(&key.name.namespace))?;
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn into_selectors(self) -> Vec<TrafficSelector> {
        let selector = |kind: String, name: Name| TrafficSelector {
            namespace: name.namespace,
            kind,
            name: name.name,
        };
        let mut selectors = Vec::new();
        for service in self.services {
            selectors.push(selector(Kind::Service.name().to_owned(), service));
        }
        for (kind, name) in self.servers {
            selectors.push(selector(kind, name));
        }
        for namespace in self.gateway_namespaces {
            selectors.push(TrafficSelector {
                namespace,
                ..TrafficSelector::default()
            });
        }
        selectors
    }
}

/// Returns whether a policy or a route's filter may ask a Service to authorize requests.
fn is_authorizer(mesh: &Mesh, service: &Name) -> bool {
    mesh.referrers(service).into_iter().any(|key| {
        let mut backends = mesh.backends_of(key).into_iter();
        key.kind() == Kind::ExternalAuthPolicy
            || backends.any(|(_, position, backend)| {
                matches!(position, BackendPosition::Authorizer(_))
                    && backend.service(&key.name) == *service
            })
    })
}
