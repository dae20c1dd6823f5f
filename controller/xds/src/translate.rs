//! Translation of the mesh into xDS resources.
//!
//! `native`, `envoy` and `grpc` are the dialects. They share `route` (routes and their filters),
//! `authz` (authorization and trust), `upstream` (clusters and endpoints) and `workload`.
//! `finalization` compares the translations of two feature levels.

mod messages;
mod upstream;
mod authz;
mod workload;
mod route;
mod rate_limits;
mod http_policy;
mod gateway_policy;

pub(crate) mod envoy;
pub(crate) mod grpc;
pub(crate) mod native;

pub(crate) mod finalization;

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::resource::Resource;
use xds_api::type_url::{Served, TypeUrl};

use super::names::{ListenerName, ServicePortRef, SplitName};
use super::scope::Dialect;
use controller_model::{Mesh, Name};

pub use authz::revoked::revoked_peers;
pub use authz::rules::{allow_policies, rule_number};
pub use route::connection_auth::{
    LOGIN_CHANGE, LOGIN_HEADERS, is_login, login_changes, rejects_logins,
};
pub(super) use route::filter::envoy_filters_in_use;
pub use route::server_side::ranked_matches;
pub(crate) use upstream::locality::{
    depends_on_location, is_node_local, relevant_location, workload_location,
};
pub(super) use upstream::pods::PodTarget;
pub use upstream::policy::{CONNECT_TIMEOUT, default_algorithm};
pub use upstream::readiness::retain_eligible;
pub use workload::gateway::gateway_identity;
pub use workload::gateway::{replicas as gateway_replicas, served_gateway};
pub use workload::identity;
pub use workload::protection::protection;
pub(crate) use workload::trace::WorkloadTracing;
pub use workload::{configured_mtls, mtls_at};

/// Translates the named resource for a dialect. Returns `None` if the mesh has no such resource.
///
/// `client` is the clients' namespace, if [`routing_service`] finds a service for it.
pub(crate) fn translate(
    dialect: Dialect,
    mesh: &Mesh,
    kind: TypeUrl,
    name: &Arc<str>,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    match dialect {
        Dialect::Native => native::translate(mesh, kind, name, client),
        Dialect::Envoy => envoy::translate(mesh, kind, name, client),
        Dialect::Grpc => grpc::translate(mesh, kind, name, client),
    }
}

/// Returns the service whose routes affect a resource. Only L4 routes and routes that need an Envoy
/// HTTP filter affect listeners and Envoy's ECDS resources.
///
/// If `client` is set, that namespace must have consumer routes for the service, or backends that
/// only it may use.
pub(crate) fn routing_service(
    mesh: &Mesh,
    kind: TypeUrl,
    name: &str,
    client: Option<&str>,
) -> Option<Name> {
    let service = service_of(mesh, kind, name)?;
    // Check this first: scanning all route rules is slow.
    let has_own_routes = |client: &str| {
        mesh.has_consumer_routes(client, &service)
            || (client == service.namespace && mesh.has_namespaced_backends(&service))
    };
    if !client.is_none_or(has_own_routes) {
        return None;
    }
    let depends_on_routes = kind == TypeUrl::Route
        || mesh.has_l4_routes(&service)
        || !envoy_filters_in_use(mesh, &service).is_empty();
    depends_on_routes.then_some(service)
}

/// Returns whether [`routing_service`] may find a service for any client.
pub(crate) fn depends_on_namespace(mesh: &Mesh, kind: TypeUrl, name: &str) -> bool {
    service_of(mesh, kind, name).is_some_and(|service| {
        let mut routes = mesh.attached_routes(&service);
        routes.any(|route| route.name.namespace != service.namespace)
            || mesh.has_namespaced_backends(&service)
    })
}

/// Returns the service of a resource, if routes can affect its type.
fn service_of(mesh: &Mesh, kind: TypeUrl, name: &str) -> Option<Name> {
    let service = match kind {
        TypeUrl::Route => ServicePortRef::parse(name)?.service,
        TypeUrl::Listener => match ListenerName::parse(name)? {
            ListenerName::Port(port) => port.service,
            ListenerName::Address(addr) => mesh.service_at(addr)?.0.clone(),
            _ => return None,
        },
        TypeUrl::Extension => SplitName::parse(name)?.port.service,
        TypeUrl::Cluster | TypeUrl::Endpoints | TypeUrl::Secret => return None,
    };
    Some(service)
}

/// Translates a port's endpoints, prioritized for clients in the given locality.
pub(crate) fn locality_endpoints(
    dialect: Dialect,
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client_locality: &str,
) -> Option<TranslatedResource> {
    let convert = match dialect {
        Dialect::Native => return native::endpoints::translate(mesh, name, port, client_locality),
        Dialect::Envoy => envoy::endpoints::lb_endpoint,
        Dialect::Grpc => return grpc::endpoints::translate(mesh, name, port, client_locality),
    };
    upstream::locality::endpoints(mesh, name, port, client_locality, convert)
}

/// A reference to a resource that another resource depends on.
pub(crate) type ResourceRef = (TypeUrl, Arc<str>);

/// An xDS resource and its dependencies.
#[derive(Debug, Clone)]
pub(crate) struct TranslatedResource {
    pub(crate) resource: Arc<Resource>,
    pub(crate) links: Arc<[ResourceRef]>,
}

impl TranslatedResource {
    /// Encodes a resource that depends on `links`.
    fn new(name: Arc<str>, message: &impl Served, links: Vec<ResourceRef>) -> Self {
        Self {
            resource: Arc::new(Resource::new(name, message)),
            links: links.into(),
        }
    }

    /// Encodes a resource without dependencies.
    fn leaf(name: Arc<str>, message: &impl Served) -> Self {
        Self::new(name, message, Vec::new())
    }
}

fn cluster_links(clusters: BTreeSet<Arc<str>>) -> Vec<ResourceRef> {
    let links = clusters.into_iter().map(|name| (TypeUrl::Cluster, name));
    links.collect()
}

#[cfg(test)]
mod tests;
