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

use super::names::{ListenerName, ServicePort, Split};
use super::scope::Dialect;
use crate::model::{Mesh, Name};
pub(crate) use locality::{looked_at, place};
pub(super) use pods::Called;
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
) -> Option<Translated> {
    match dialect {
        Dialect::Native => native::translate(mesh, kind, name, client),
        Dialect::Envoy => envoy::translate(mesh, kind, name, client),
        Dialect::Grpc => grpc::translate(mesh, kind, name, client),
    }
}

/// The service whose routes decide on a resource. On listeners, and on what Envoy's say by ECDS, only those of connections do, and those that tell browsers
/// of other sites. `client`: only where this namespace has routes of its own to the service.
pub(crate) fn routed(mesh: &Mesh, kind: TypeUrl, name: &str, client: Option<&str>) -> Option<Name> {
    let service = match kind {
        TypeUrl::Route => ServicePort::parse(name)?.service,
        TypeUrl::Listener => match ListenerName::parse(name)? {
            ListenerName::Port(port) => port.service,
            ListenerName::Address(at) => mesh.service_at(at)?.0.clone(),
            _ => return None,
        },
        TypeUrl::Extension => Split::parse(name)?.port.service,
        TypeUrl::Cluster | TypeUrl::Endpoints | TypeUrl::Secret => return None,
    };
    // First: every stream asks, and the rules of all routes are long to look through.
    if client.is_some_and(|client| !mesh.consumes(client, &service)) {
        return None;
    }
    let decide = kind == TypeUrl::Route
        || mesh.routes_connections(&service)
        || !mesh.telling_browsers(&service).is_empty();
    decide.then_some(service)
}

/// The endpoints of a port as clients of a place see them.
pub(crate) fn near_endpoints(
    dialect: Dialect,
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePort,
    here: &str,
) -> Option<Translated> {
    match dialect {
        Dialect::Native => native::endpoints::translate(mesh, name, port, here),
        Dialect::Envoy => envoy::endpoints::translate(mesh, name, port, here),
        Dialect::Grpc => grpc::endpoints::translate(mesh, name, port, here),
    }
}

#[cfg(test)]
mod tests;

/// A resource that another one makes the client need.
pub(crate) type Link = (TypeUrl, Arc<str>);

/// A resource and what it refers to.
#[derive(Debug, Clone)]
pub(crate) struct Translated {
    pub(crate) resource: Arc<Resource>,
    pub(crate) links: Arc<[Link]>,
}

impl Translated {
    pub(crate) fn new(resource: Resource, links: Vec<Link>) -> Self {
        Self {
            resource: Arc::new(resource),
            links: links.into(),
        }
    }
}
