//! The dialect of programs with gRPC's xDS in them: `docs/guides/proxyless-grpc.md` says what it carries. One file per kind of resource.
//!
//! A program asks for everything by its name. A client begins with the name that it calls, a server with the address that it is bound to; what a gRPC
//! library cannot do is left out where it is tuning, and refused where leaving it out would let through what must not be.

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
use crate::model::{Mesh, MeshMode, ServiceEndpoint};
use crate::xds::names::{ListenerName, ServicePortRef};

/// The cluster without endpoints, for the share of a service that does not exist.
const BLACKHOLE: &str = "nowhere";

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
        TypeUrl::Endpoints if *name == *BLACKHOLE => Some(endpoints::blackhole()),
        TypeUrl::Endpoints => {
            endpoints::translate(mesh, name.clone(), &ServicePortRef::parse(&name)?, "")
        }
        TypeUrl::Secret | TypeUrl::Extension => None,
    }
}

/// Whom a port of a service is called at.
struct UpstreamEndpoints {
    endpoints: Vec<ServiceEndpoint>,
    /// In clear text, for none of them is in the mesh.
    plaintext: bool,
}

/// A cluster of gRPC's has one transport socket. Beside endpoints in the mesh those outside are left out, rather than the other way round; and where
/// there is none at all, none can be called in clear text.
fn upstream_endpoints(mesh: &Mesh, port: &ServicePortRef) -> UpstreamEndpoints {
    let mut endpoints = mesh.endpoints(&port.service, port.port);
    let meshed = |endpoint: &ServiceEndpoint| endpoint.mesh != MeshMode::None;
    let plaintext = !endpoints.is_empty() && !endpoints.iter().any(meshed);
    if !plaintext {
        endpoints.retain(meshed);
    }
    UpstreamEndpoints {
        endpoints,
        plaintext,
    }
}

#[cfg(test)]
mod tests;
