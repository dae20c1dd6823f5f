//! From the mesh to resources: one folder a dialect, over what the dialects share.

mod action;
mod any;
mod grpc_route;
mod l4_route;
mod cors;
mod declared;
mod upstream;
mod cluster_policy;
mod matching;
mod locality;
mod pods;
mod policy;
mod protocol;
mod rbac;
mod readiness;
mod revoked;
mod rewrite;
mod authorization;
mod workload;

mod route;

pub(crate) mod envoy;
pub(crate) mod grpc;
pub(crate) mod native;

use std::sync::Arc;

use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::names::{ListenerName, ServicePortRef, SplitName};
use super::scope::Dialect;
use crate::model::{Mesh, Name};
pub(crate) use locality::{relevant_location, workload_location};
pub(super) use pods::PodTarget;
pub(crate) use policy::CONNECT_TIMEOUT;
pub(crate) use workload::{identity, mtls_at};

/// The resource of this name in a dialect; `None` where the mesh has nothing of that name. `client`: the namespace whose clients it is for, where that has
/// routes of its own to the service that it is about.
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

/// The service whose routes decide on a resource. On listeners, and on what Envoy's say by ECDS, only those of connections do, and those that tell browsers
/// of other sites. `client`: only where this namespace has routes of its own to the service.
pub(crate) fn routing_service(
    mesh: &Mesh,
    kind: TypeUrl,
    name: &str,
    client: Option<&str>,
) -> Option<Name> {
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
    // First: every stream asks, and the rules of all routes are long to look through.
    if client.is_some_and(|client| !mesh.has_consumer_routes(client, &service)) {
        return None;
    }
    let depends_on_routes = kind == TypeUrl::Route
        || mesh.has_l4_routes(&service)
        || !mesh.namespaces_with_cors(&service).is_empty();
    depends_on_routes.then_some(service)
}

/// The endpoints of a port as clients of a place see them.
pub(crate) fn locality_endpoints(
    dialect: Dialect,
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client_locality: &str,
) -> Option<TranslatedResource> {
    match dialect {
        Dialect::Native => native::endpoints::translate(mesh, name, port, client_locality),
        Dialect::Envoy => envoy::endpoints::translate(mesh, name, port, client_locality),
        Dialect::Grpc => grpc::endpoints::translate(mesh, name, port, client_locality),
    }
}

#[cfg(test)]
mod tests;

/// A resource that another one makes the client need.
pub(crate) type ResourceRef = (TypeUrl, Arc<str>);

/// A resource and what it refers to.
#[derive(Debug, Clone)]
pub(crate) struct TranslatedResource {
    pub(crate) resource: Arc<Resource>,
    pub(crate) links: Arc<[ResourceRef]>,
}

impl TranslatedResource {
    pub(crate) fn new(resource: Resource, links: Vec<ResourceRef>) -> Self {
        Self {
            resource: Arc::new(resource),
            links: links.into(),
        }
    }
}
