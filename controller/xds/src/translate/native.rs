//! The native xDS dialect, with one file per resource kind. `docs/reference/native-xds.md` is its
//! contract.
//!
//! A translation is a function of the mesh and a resource name. It reads no clock and uses only the
//! mesh's ordering, so that equal meshes produce identical bytes on every controller.

mod cluster;
mod egress;
pub(crate) mod endpoints;
mod gateway;
mod host;
mod inbound;
mod instances;
mod outbound;
mod pod;
pub(crate) mod preload;
mod remote;
mod secret;

#[cfg(test)]
pub(crate) mod tests;

pub use egress::policy as egress_policy;
pub use host::DEFAULT_TTL_SECONDS;
pub(crate) use pod::unverified_host;

use std::sync::Arc;

use xds_api::type_url::TypeUrl;

use super::upstream::pods;
use super::{TranslatedResource, route};
use crate::names::{GatewayResource, ListenerName, PodPort, ServicePortRef};
use crate::scope::Dialect;
use controller_model::Mesh;

/// See `super::translate`.
pub(crate) fn translate(
    mesh: &Mesh,
    kind: TypeUrl,
    name: &Arc<str>,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    let name = name.clone();
    if let Some(resource) = GatewayResource::parse(kind, &name) {
        return gateway::translate(mesh, name, &resource);
    }
    // Listeners use a different naming scheme.
    let pod = PodPort::parse(&name).filter(|_| kind != TypeUrl::Listener);
    if let Some(port) = pod {
        return match kind {
            TypeUrl::Route => route::translate_pod(Dialect::Native, mesh, name, &port),
            TypeUrl::Cluster => pod::cluster(mesh, name, &port),
            TypeUrl::Endpoints => pods::endpoint(mesh, name, &port, endpoints::lb_endpoint),
            TypeUrl::Listener | TypeUrl::Secret | TypeUrl::Extension => None,
        };
    }
    match kind {
        TypeUrl::Listener => match ListenerName::parse(&name)? {
            ListenerName::Inbound(workload) => inbound::translate(mesh, name, &workload),
            ListenerName::Host(service) => host::translate(mesh, name, &service),
            ListenerName::Instances(service) => instances::translate(mesh, name, &service),
            ListenerName::PreloadedNamespace(namespace) => {
                preload::namespace(mesh, name, &namespace)
            }
            ListenerName::PreloadedService(service) => preload::service(mesh, name, &service),
            ListenerName::Port(port) => outbound::translate(mesh, name, &port, client),
            ListenerName::Address(addr) => match mesh.service_at(addr) {
                Some((service, port)) => {
                    let service = service.clone();
                    outbound::translate(mesh, name, &ServicePortRef { service, port }, client)
                }
                None => pod::listener(mesh, name, &pods::pod_port_at(mesh, addr)?),
            },
            _ => None,
        },
        TypeUrl::Route => {
            let port = ServicePortRef::parse(&name)?;
            route::translate(Dialect::Native, mesh, name, &port, client)
        }
        TypeUrl::Cluster => cluster::translate(mesh, name.clone(), &ServicePortRef::parse(&name)?),
        TypeUrl::Endpoints => {
            let port = ServicePortRef::parse(&name)?;
            egress::endpoints(mesh, &name, &port)
                .or_else(|| endpoints::translate(mesh, name, &port, ""))
        }
        TypeUrl::Secret => secret::translate(mesh, name),
        TypeUrl::Extension => None,
    }
}
