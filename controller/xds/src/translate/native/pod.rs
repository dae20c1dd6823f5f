//! The listener and cluster of a pod or a host that is dialled by its address.

use std::sync::Arc;

use xds_api::maille::v1::Destination;

use super::cluster;
use super::outbound::{self, OpaqueRouting};
use crate::names::{ListenerName, PodPort};
use crate::translate::TranslatedResource;
use crate::translate::route::l4::TcpSplit;
use crate::translate::upstream::pods::PodTarget;
use controller_model::Mesh;

/// Translates a pod's `out/<ip>:<port>` listener.
pub(super) fn listener(mesh: &Mesh, name: Arc<str>, port: &PodPort) -> Option<TranslatedResource> {
    let pod = PodTarget::new(mesh, port)?;
    let (target, routes) = (pod.target(port), port.to_string().into());
    let opaque = OpaqueRouting::All(TcpSplit::single(port.to_string()));
    Some(outbound::listener(
        name,
        &target,
        pod.protocol,
        routes,
        opaque,
    ))
}

/// Translates the listener of an address that only a host's own namespace attributes to it.
pub(crate) fn unverified_host(
    mesh: &Mesh,
    namespace: &str,
    name: &Arc<str>,
) -> Option<TranslatedResource> {
    let ListenerName::Address(address) = ListenerName::parse(name)? else {
        return None;
    };
    mesh.namespace_host_at(namespace, address)?;
    let namespace = namespace.to_owned();
    listener(mesh, name.clone(), &PodPort { namespace, address })
}

pub(super) fn cluster(mesh: &Mesh, name: Arc<str>, port: &PodPort) -> Option<TranslatedResource> {
    let pod = PodTarget::new(mesh, port)?;
    let policy = pod.policy(mesh, port);
    let service = pod.service.as_ref();
    let tls = service.and_then(|port| mesh.sidecar_tls_policy(&port.service, port.port));
    let extras = Destination {
        gateway_tls: tls.map(|tls| cluster::service_tls(mesh, tls)),
        sidecars_originate_tls: tls.is_some(),
        ..Destination::default()
    };
    Some(cluster::eds_cluster(
        name,
        &pod.target(port),
        &policy,
        extras,
    ))
}
