//! Which routes are attached to which service.

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};

use super::{
    Kind, Mesh, Name, ObjectKey,
    kinds::{
        Metadata, RouteSpec, ServicePort, Spec,
        http_route::{
            BackendRef, ParentRef, cors,
            mirror::{BackendPosition, all_backends},
        },
        route::AnyRule,
    },
    mesh::ObjectTable,
};

/// A service → the routes that name it as a parent. Derived, never stored.
pub(super) type AttachmentIndex = OrdMap<Name, OrdSet<ObjectKey>>;

/// Which kind of route holds for a port that has several.
const PRECEDENCE: [Kind; 4] = [
    Kind::GrpcRoute,
    Kind::HttpRoute,
    Kind::TlsRoute,
    Kind::TcpRoute,
];

/// A backend of a route, with the number of its rule and its place in it.
pub type PositionedBackend<'a> = (usize, BackendPosition, &'a BackendRef);

impl Mesh {
    /// A route of any kind; none where there is no such route.
    fn route(&self, route: &ObjectKey) -> Option<(&Metadata, &dyn RouteSpec)> {
        fn in_table<'a, S: RouteSpec>(
            table: &'a ObjectTable<S>,
            name: &Name,
        ) -> Option<(&'a Metadata, &'a dyn RouteSpec)> {
            let object = &table.get(name)?.object;
            Some((&object.metadata, &object.spec))
        }
        match route.kind() {
            Kind::HttpRoute => in_table(&self.http_routes, &route.name),
            Kind::GrpcRoute => in_table(&self.grpc_routes, &route.name),
            Kind::TlsRoute => in_table(&self.tls_routes, &route.name),
            Kind::TcpRoute => in_table(&self.tcp_routes, &route.name),
            _ => None,
        }
    }

    /// The parents that a route names; none where there is no such route.
    pub fn parents_of(&self, route: &ObjectKey) -> &[ParentRef] {
        let found = self.route(route).map(|(_, spec)| spec.parents());
        found.unwrap_or_default()
    }

    /// The rules of a route; none where there is no such route.
    pub fn rules_of(&self, route: &ObjectKey) -> Vec<AnyRule<'_>> {
        let found = self.route(route).map(|(_, spec)| spec.rules());
        found.unwrap_or_default()
    }

    /// The backends that a route names: for requests or connections, and for copies.
    pub fn backends_of(&self, route: &ObjectKey) -> Vec<PositionedBackend<'_>> {
        let rules = self.rules_of(route).into_iter().enumerate();
        let placed = rules.flat_map(|(index, rule)| {
            let backends = all_backends(rule.backend_refs, rule.filters);
            backends.map(move |(position, backend)| (index, position, backend))
        });
        placed.collect()
    }

    /// Every route, in the order of kinds and names.
    pub fn routes(&self) -> impl Iterator<Item = ObjectKey> + '_ {
        fn in_table<S: Spec>(table: &ObjectTable<S>) -> impl Iterator<Item = ObjectKey> + '_ {
            let names = table.keys().cloned();
            names.map(|name| ObjectKey::new(S::KIND, name))
        }
        in_table(&self.http_routes)
            .chain(in_table(&self.grpc_routes))
            .chain(in_table(&self.tls_routes))
            .chain(in_table(&self.tcp_routes))
    }

    /// The routes that name this service, or one of its ports, as a parent.
    pub fn attached_routes(&self, service: &Name) -> impl Iterator<Item = &ObjectKey> {
        self.attachments.get(service).into_iter().flatten()
    }

    /// The routes of one namespace that hold for a port, the oldest first, then by name. They are of one kind, the first of `PRECEDENCE` that is there
    /// (GEP-1294); and there is but one `TCPRoute`, for every connection fits it.
    pub fn routes_at(&self, service: &Name, port: u16, namespace: &str) -> Vec<&ObjectKey> {
        let spec = self.services.get(service).map(|entry| &entry.object.spec);
        let Some(port) = spec.and_then(|spec| spec.port(port)) else {
            return Vec::new();
        };
        let local = self
            .attached_routes(service)
            .filter(|route| route.name.namespace == namespace);
        let matching = local.filter(|route| self.is_attached_to(route, service, port));
        let mut found: Vec<&ObjectKey> = matching.collect();
        let is_present = |kind: &Kind| found.iter().any(|route| route.kind() == *kind);
        let Some(kind) = PRECEDENCE.into_iter().find(is_present) else {
            return found;
        };
        found.retain(|route| route.kind() == kind);
        found.sort_by_key(|route| self.created_at(route));
        if kind == Kind::TcpRoute {
            found.truncate(1);
        }
        found
    }

    /// The routes that hold for what a client sends to a port: those of the client's namespace, where it has any, else those of the service's.
    pub fn effective_routes(
        &self,
        service: &Name,
        port: u16,
        client: Option<&str>,
    ) -> Vec<&ObjectKey> {
        let routes_in = |namespace: &str| self.routes_at(service, port, namespace);
        let consumer = client
            .map(routes_in)
            .filter(|consumer| !consumer.is_empty());
        consumer.unwrap_or_else(|| routes_in(&service.namespace))
    }

    /// Whether a route names this port of a service among its parents, and can be about what the port carries.
    pub fn is_attached_to(&self, route: &ObjectKey, service: &Name, port: &ServicePort) -> bool {
        let mut parents = self.parents_of(route).iter();
        supports_route_kind(port, route.kind())
            && parents
                .any(|parent| parent.matches_port(port) && parent.service(&route.name) == *service)
    }

    /// When Kubernetes took a route; what people wrote has no time, and comes first.
    fn created_at(&self, route: &ObjectKey) -> Option<&str> {
        self.route(route)?.0.creation_timestamp.as_deref()
    }

    /// Whether a namespace has routes of its own to a service of another: for its clients they stand in place of that one's.
    pub fn has_consumer_routes(&self, namespace: &str, service: &Name) -> bool {
        let mut routes = self.attached_routes(service);
        namespace != service.namespace && routes.any(|route| route.name.namespace == namespace)
    }

    /// The namespaces whose routes of a service tell browsers of other sites.
    pub fn namespaces_with_cors(&self, service: &Name) -> BTreeSet<&str> {
        let has_cors = |route: &&ObjectKey| {
            let entry = match route.kind() {
                Kind::HttpRoute => self.http_routes.get(&route.name),
                _ => None,
            };
            entry.is_some_and(|entry| {
                let mut rules = entry.object.spec.rules.iter();
                rules.any(|rule| cors::find_cors(&rule.filters).is_some())
            })
        };
        let routes = self.attached_routes(service).filter(has_cors);
        routes.map(|route| route.name.namespace.as_str()).collect()
    }

    /// Whether any route of a service is about connections.
    pub fn has_l4_routes(&self, service: &Name) -> bool {
        let mut routes = self.attached_routes(service);
        routes.any(|route| route.kind().routes_connections())
    }

    /// Notes a route's parents; what is no route has none.
    pub(super) fn attach(&mut self, route: &ObjectKey) {
        for service in self.services_routed_by(route) {
            let routes = self.attachments.entry(service).or_default();
            routes.insert(route.clone());
        }
    }

    /// Forgets a route's parents: before it changes or goes.
    pub(super) fn detach(&mut self, route: &ObjectKey) {
        for service in self.services_routed_by(route) {
            let mut routes = self.attachments.remove(&service).unwrap_or_default();
            routes.remove(route);
            if !routes.is_empty() {
                self.attachments.insert(service, routes);
            }
        }
    }

    /// The services that a route names as parents.
    pub fn services_routed_by(&self, route: &ObjectKey) -> Vec<Name> {
        let parents = self.parents_of(route).iter();
        parents.map(|parent| parent.service(&route.name)).collect()
    }
}

/// Whether a port can carry what routes of a kind are about. Where nothing is declared it may be anything.
pub fn supports_route_kind(port: &ServicePort, kind: Kind) -> bool {
    port.app_protocol.is_none_or(|protocol| match kind {
        Kind::TcpRoute => !protocol.is_http(),
        Kind::TlsRoute => protocol.is_tls(),
        _ => protocol.is_http(),
    })
}
