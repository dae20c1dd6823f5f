//! The dialect of stock Envoy: `docs/guides/envoy.md` says what it carries. One file per kind of resource.
//!
//! As in the native dialect, a translation is a function of the mesh and a name. What is everybody's (services, their routes, clusters and endpoints)
//! is made once and shared by all Envoys; what is a workload's own (its inbound and outbound listeners, its application, its rules) carries its name.

mod access_log;
pub(in crate::xds) mod action;
mod authorization;
mod allowed_peers;
mod chain;
mod cluster;
pub(super) mod endpoints;
mod http;
mod inbound;
mod outbound;
mod pod;
mod secret;
mod split;
mod tls;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::core::v3::TypedExtensionConfig;
use xds_api::envoy::config::endpoint::v3::ClusterLoadAssignment;
use xds_api::envoy::config::route::v3::RouteConfiguration;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::l4_route::BLACKHOLE;
use super::{ResourceRef, TranslatedResource, pods, route, workload};
use crate::model::{Instance, Mesh, Name};
use crate::xds::names::{
    AllowedPeersName, AppClusterName, AuthzName, ListenerName, PodPort, ServicePortRef, SplitName,
};
use crate::xds::scope::Dialect;

/// The cluster of connections that leave the mesh, to where they were made to.
const PASSTHROUGH: &str = "passthrough";
/// The ending of the name of a cluster that carries opaque connections.
pub(in crate::xds) const OPAQUE_SUFFIX: &str = "/tcp";
/// Listeners for node ports in one Envoy. Each pair of node address and port needs its own, at
/// about 100 KiB. Connections to further node ports are passed through.
const MAX_NODE_PORT_LISTENERS: usize = 128;

/// See `super::translate`.
pub(crate) fn translate(
    mesh: &Mesh,
    kind: TypeUrl,
    name: &Arc<str>,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    let name = name.clone();
    match kind {
        TypeUrl::Listener => listener(mesh, name, client),
        TypeUrl::Route => match PodPort::parse(&name) {
            Some(port) => pods::routes(Dialect::Envoy, mesh, name, &port),
            None => {
                let port = ServicePortRef::parse(&name)?;
                route::translate(Dialect::Envoy, mesh, name, &port, client)
            }
        },
        TypeUrl::Cluster => cluster::translate(mesh, name),
        TypeUrl::Endpoints => match PodPort::parse(&name) {
            Some(port) => pods::endpoint(mesh, name, &port, endpoints::lb_endpoint),
            None => endpoints::translate(mesh, name.clone(), &ServicePortRef::parse(&name)?, ""),
        },
        TypeUrl::Secret => match AllowedPeersName::parse(&name) {
            Some(callers) => allowed_peers::translate(mesh, name, &callers),
            None => secret::translate(mesh, name),
        },
        TypeUrl::Extension => match SplitName::parse(&name) {
            Some(split) => split::translate(mesh, name, &split, client),
            None => authorization::translate(mesh, name.clone(), &AuthzName::parse(&name)?),
        },
    }
}

fn listener(mesh: &Mesh, name: Arc<str>, client: Option<&str>) -> Option<TranslatedResource> {
    match ListenerName::parse(&name)? {
        ListenerName::Inbound(workload) => inbound::translate(mesh, name, &workload, true),
        ListenerName::Outbound(workload) => outbound::redirect_listener(mesh, name, &workload),
        ListenerName::Address(addr) => match mesh.service_at(addr) {
            Some((service, port)) => {
                let service = service.clone();
                outbound::at_address(mesh, name, &ServicePortRef { service, port }, addr, client)
            }
            None => pod::listener(mesh, name, addr),
        },
        ListenerName::Upstream(workload, listen) => {
            outbound::explicit_listener(mesh, name, &workload, listen)
        }
        _ => None,
    }
}

/// What a workload's Envoy of before 1.40 takes in: without an access log, and with fewer forged names taken out; nothing for other listeners.
pub(crate) fn legacy_inbound(mesh: &Mesh, name: &Arc<str>) -> Option<TranslatedResource> {
    match ListenerName::parse(name)? {
        ListenerName::Inbound(workload) => inbound::translate(mesh, name.clone(), &workload, false),
        _ => None,
    }
}

/// Where every client's view of the mesh begins: the listeners of services, and of pods behind headless ones.
pub(crate) fn wildcard_resources(mesh: &Mesh) -> BTreeSet<ResourceRef> {
    let services = mesh.services().iter().flat_map(|(service, entry)| {
        let external = entry.object.spec.exposure.addresses.iter().copied();
        let addresses = mesh.addresses_of(service).into_iter().chain(external);
        let ports = &entry.object.spec.ports;
        addresses.flat_map(|ip| ports.iter().map(move |port| SocketAddr::new(ip, port.port)))
    });
    let addresses = services.chain(mesh.headless_addresses());
    let addresses = addresses.chain(node_port_addresses(mesh));
    let listeners =
        addresses.map(|addr| (TypeUrl::Listener, ListenerName::Address(addr).resource()));
    let clusters = [PASSTHROUGH, BLACKHOLE].map(|name| (TypeUrl::Cluster, name.into()));
    listeners.chain(clusters).collect()
}

/// Returns the lowest node ports that fit [`NODE_PORT_LISTENERS`], each at every node.
fn node_port_addresses(mesh: &Mesh) -> impl Iterator<Item = SocketAddr> + '_ {
    let max_ports = MAX_NODE_PORT_LISTENERS / mesh.node_ips().len().max(1);
    let ports = mesh.node_ports().take(max_ports);
    ports.flat_map(|port| mesh.node_ips().map(move |ip| SocketAddr::new(ip, port)))
}

/// Where one client's does besides: its own listeners.
pub(crate) fn workload_listeners(mesh: &Mesh, workload_name: &Name) -> BTreeSet<ResourceRef> {
    let redirected = [
        ListenerName::Inbound(workload_name.clone()),
        ListenerName::Outbound(workload_name.clone()),
    ];
    let workload_spec = workload::spec(mesh, workload_name);
    let upstreams = workload_spec.iter().flat_map(|spec| &spec.upstreams);
    let explicit =
        upstreams.map(|upstream| ListenerName::Upstream(workload_name.clone(), upstream.listen));
    let names = redirected.into_iter().chain(explicit);
    names
        .map(|name| (TypeUrl::Listener, name.resource()))
        .collect()
}

/// What stands for a resource that was asked for and is not there. Envoy never gets ready on the removal of routes or of an extension, and answers
/// every request with 500 where an extension goes; without endpoints it waits (measured on 1.40).
pub(crate) fn placeholder(kind: TypeUrl, name: &Arc<str>) -> Option<Arc<Resource>> {
    Some(Arc::new(match kind {
        TypeUrl::Route => Resource::new(
            name.clone(),
            &RouteConfiguration {
                name: name.to_string(),
                ..Default::default()
            },
        ),
        TypeUrl::Endpoints => Resource::new(
            name.clone(),
            &ClusterLoadAssignment {
                cluster_name: name.to_string(),
                ..Default::default()
            },
        ),
        TypeUrl::Extension => {
            let authorization = AuthzName::parse(name)?;
            let deny_all = authorization::deny_all(authorization.is_http);
            Resource::new(
                name.clone(),
                &TypedExtensionConfig {
                    name: name.to_string(),
                    typed_config: Some(deny_all),
                },
            )
        }
        _ => return None,
    }))
}

/// The registered sidecar of a workload, where that is an Envoy.
fn envoy_instance<'a>(mesh: &'a Mesh, workload: &Name) -> Option<&'a Instance> {
    workload::instance(mesh, workload).filter(|instance| instance.envoy.is_some())
}

/// Where the Envoy beside a workload reaches the application.
fn application_address(instance: &Instance, port: u16) -> Option<SocketAddr> {
    let declared = instance.port(port)?;
    match declared.app_address.as_str() {
        // In a pod at its own address: many programs trust whoever calls from the loopback.
        "" if instance.source.is_some() => {
            let pod_ip = instance.addresses.first()?.parse().ok()?;
            Some(SocketAddr::new(pod_ip, port))
        }
        "" => Some(SocketAddr::from(([127, 0, 0, 1], port))),
        text => text.parse().ok(),
    }
}

/// The name of the cluster that carries the opaque connections to a port.
fn opaque_cluster(port: &impl Display) -> String {
    format!("{port}{OPAQUE_SUFFIX}")
}

/// The name of an application's cluster.
fn application_cluster(workload: &Name, port: u16) -> String {
    let application = AppClusterName {
        workload: workload.clone(),
        port,
    };
    application.to_string()
}

#[cfg(test)]
pub(crate) mod tests;
