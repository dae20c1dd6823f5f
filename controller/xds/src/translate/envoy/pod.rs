//! Envoy listeners and clusters for pods behind a headless service, dialled by pod address. Traffic
//! to other pods is passed through, because Envoy cannot have a listener for every pod.

use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::type_url::TypeUrl;

use super::{chain, cluster, http, opaque_cluster, outbound};
use crate::names::PodPort;
use crate::translate::upstream::pods::{self, PodTarget};
use crate::translate::upstream::protocol::{may_be_http, may_be_opaque};
use crate::translate::{ResourceRef, TranslatedResource};
use controller_model::Mesh;

/// Translates a pod port's listener, which is unbound like that of a virtual IP.
pub(super) fn listener(
    mesh: &Mesh,
    name: Arc<str>,
    addr: SocketAddr,
) -> Option<TranslatedResource> {
    let port = pods::pod_port_at(mesh, addr).filter(|port| port.address == addr)?;
    let pod_target = PodTarget::new(mesh, &port)?;
    let service = pod_target.service?.to_string();
    let target = port.to_string();
    let mut links: Vec<ResourceRef> = Vec::new();
    let http = may_be_http(pod_target.protocol).then(|| {
        links.push((TypeUrl::Route, target.as_str().into()));
        http::outbound_filter(&service, &target, Vec::new())
    });
    let opaque = may_be_opaque(pod_target.protocol).then(|| {
        let cluster = opaque_cluster(&port);
        links.push((TypeUrl::Cluster, cluster.as_str().into()));
        chain::mesh_tcp_proxy(&service, &cluster)
    });
    let mut listener = outbound::virtual_listener(addr);
    outbound::set_filter_chains(&mut listener, &name, pod_target.protocol, http, opaque);
    Some(TranslatedResource::new(name, &listener, links))
}

/// Translates a pod port's cluster. `opaque` selects the one for opaque connections.
pub(super) fn cluster(
    mesh: &Mesh,
    name: Arc<str>,
    port: &PodPort,
    opaque: bool,
) -> Option<TranslatedResource> {
    let pod_target = PodTarget::new(mesh, port)?;
    let service = pod_target.service.as_ref()?;
    if opaque && !may_be_opaque(pod_target.protocol) {
        return None;
    }
    let policy = pod_target.policy(mesh, port);
    let endpoints = port.to_string().into();
    Some(cluster::eds_cluster(
        mesh, name, service, endpoints, &policy, opaque,
    ))
}
