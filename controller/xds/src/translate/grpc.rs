//! The xDS dialect for proxyless gRPC, with one file per resource kind. See
//! `docs/guides/proxyless-grpc.md` for what it supports.
//!
//! gRPC subscribes to every resource by name. A client starts from its target name, and a server
//! from its bound address. Unsupported tuning is omitted. Where omitting a feature would let
//! forbidden traffic through, the traffic is rejected instead.

mod cluster;
pub(super) mod endpoints;
mod hcm;
mod route;
mod server_listener;
mod api_listener;
mod tls;

use std::sync::Arc;

use xds_api::type_url::TypeUrl;

use super::TranslatedResource;
use super::route::l4::BLACKHOLE;
use super::upstream::assignment;
use crate::names::{ListenerName, ServicePortRef};
use controller_model::upgrade::HOSTS_LEVEL;
use controller_model::{Health, Mesh, MeshMode, ServiceEndpoint};

/// See `super::translate`.
pub(crate) fn translate(
    mesh: &Mesh,
    kind: TypeUrl,
    name: &Arc<str>,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    let name = name.clone();
    match kind {
        TypeUrl::Listener => match ListenerName::parse(&name)? {
            ListenerName::Target(port) => api_listener::translate(mesh, name, &port),
            ListenerName::Serving(workload, addr) => {
                server_listener::translate(mesh, name, &workload, addr)
            }
            _ => None,
        },
        TypeUrl::Route => {
            route::translate(mesh, name.clone(), &ServicePortRef::parse(&name)?, client)
        }
        TypeUrl::Cluster if *name == *BLACKHOLE => Some(cluster::blackhole(mesh)),
        TypeUrl::Cluster => cluster::translate(mesh, name.clone(), &ServicePortRef::parse(&name)?),
        TypeUrl::Endpoints if *name == *BLACKHOLE => Some(assignment(name, Vec::new())),
        TypeUrl::Endpoints => {
            endpoints::translate(mesh, name.clone(), &ServicePortRef::parse(&name)?, "")
        }
        TypeUrl::Secret | TypeUrl::Extension => None,
    }
}

/// The endpoints that gRPC clients use for a service port.
struct UpstreamEndpoints {
    endpoints: Vec<ServiceEndpoint>,
    /// Whether to use plaintext, because no endpoint is meshed.
    plaintext: bool,
}

/// Selects a port's endpoints. A gRPC cluster has one transport socket, so unmeshed endpoints are
/// dropped if any is meshed. A cluster without endpoints does not use plaintext. gRPC cannot take
/// the roots of a `BackendTLSPolicy` from xDS, so it gets no unmeshed endpoint under one.
fn upstream_endpoints(mesh: &Mesh, port: &ServicePortRef) -> UpstreamEndpoints {
    let mut endpoints = mesh.endpoints(&port.service, port.port);
    let meshed = |endpoint: &ServiceEndpoint| endpoint.mesh != MeshMode::None;
    let needs_tls = mesh.sidecar_tls_policy(&port.service, port.port).is_some();
    // The first meshed replica must not hide the others before it can serve.
    let has_served = |endpoint: &ServiceEndpoint| {
        endpoint.health != Health::Unknown || mesh.level() < HOSTS_LEVEL
    };
    let plaintext = !needs_tls
        && !endpoints.iter().all(meshed)
        && !endpoints.iter().any(|it| meshed(it) && has_served(it));
    endpoints.retain(|endpoint| meshed(endpoint) != plaintext);
    UpstreamEndpoints {
        endpoints,
        plaintext,
    }
}

#[cfg(test)]
mod tests;
