//! The resources that an Envoy gets for the Services that it may call: all, or those of its
//! workload's scope. The backends and mirrors of their routes follow from the listeners' links.

mod service_ranges;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ipnet::IpNet;
use xds_api::envoy::config::listener::v3::{FilterChain, FilterChainMatch};
use xds_api::type_url::TypeUrl;

use super::{BLACKHOLE, PASSTHROUGH, chain, collector_cluster};
use crate::names::{ListenerName, ServicePortRef};
use crate::translate::ResourceRef;
use crate::translate::workload::trace::collector;
use controller_model::services::scope::ServiceScope;
use controller_model::services::vip;
use controller_model::{Mesh, Name};

/// Listeners for node ports in one Envoy. Each pair of node address and port needs its own, at
/// about 100 KiB. Connections to further node ports are passed through.
const MAX_NODE_PORT_LISTENERS: usize = 128;
/// The feature level from which an Envoy with a scope refuses ranges instead of single cluster IPs.
const SERVICE_RANGES_LEVEL: u32 = 6;

/// Returns the wildcard resources that all Envoys without a scope share.
pub(crate) fn wildcard_resources(mesh: &Mesh) -> BTreeSet<ResourceRef> {
    resources(mesh, mesh.services().keys(), mesh.node_ports())
}

/// Returns the wildcard resources of an Envoy with a scope.
pub(crate) fn scoped_resources(mesh: &Mesh, scope: &ServiceScope) -> BTreeSet<ResourceRef> {
    let services = scope.existing(mesh);
    let mut node_ports = BTreeSet::new();
    let mut watched = Vec::new();
    for &service in &services {
        let Some(spec) = mesh.service(service) else {
            continue;
        };
        node_ports.extend(spec.exposure.node_ports.keys().copied());
        // A new pod needs a listener, so it must wake the stream even if no route leads to it.
        if mesh.is_headless(&service.namespace, spec) {
            watched.extend(spec.ports.iter().map(|port| ServicePortRef {
                service: service.clone(),
                port: port.port,
            }));
        }
    }

    let mut found = resources(mesh, services.into_iter(), node_ports.into_iter());
    for port in watched {
        found.insert((TypeUrl::Endpoints, port.to_string().into()));
    }
    found
}

/// Returns the listeners of Services, of the pods behind headless ones and of node ports, and the
/// clusters that no listener links to.
fn resources<'a>(
    mesh: &Mesh,
    services: impl Iterator<Item = &'a Name>,
    node_ports: impl Iterator<Item = u16>,
) -> BTreeSet<ResourceRef> {
    let mut addresses = Vec::new();
    for service in services {
        let Some(spec) = mesh.service(service) else {
            continue;
        };
        let external = spec.exposure.addresses.iter().copied();
        for ip in mesh.addresses_of(service).into_iter().chain(external) {
            addresses.extend(spec.ports.iter().map(|port| SocketAddr::new(ip, port.port)));
        }
        addresses.extend(mesh.headless_addresses(service));
    }
    let max_ports = MAX_NODE_PORT_LISTENERS / mesh.node_ips().len().max(1);
    for port in node_ports.take(max_ports) {
        addresses.extend(mesh.node_ips().map(|ip| SocketAddr::new(ip, port)));
    }

    let listeners = addresses
        .into_iter()
        .map(|addr| (TypeUrl::Listener, ListenerName::Address(addr).resource()));
    let clusters = [PASSTHROUGH, BLACKHOLE].map(|name| (TypeUrl::Cluster, name.into()));
    let collector = collector(mesh).map(|port| (TypeUrl::Cluster, collector_cluster(&port).into()));
    listeners.chain(clusters).chain(collector).collect()
}

/// Returns the ranges of the virtual IPs.
pub(super) fn vip_ranges(mesh: &Mesh) -> Vec<IpNet> {
    let settings = mesh.settings();
    let configured = settings.map(|entry| entry.object.spec.vip_range.clone());
    let (v4, v6) = vip::ranges(&configured.unwrap_or_default());
    vec![v4.into(), v6.into()]
}

/// Returns the addresses that an Envoy with a scope refuses, unless it has a listener for them.
/// They would otherwise follow the egress mode, and reach their Service in plaintext.
///
/// `external` has the networks of the listener's other filter chains.
pub(super) fn out_of_scope(
    mesh: &Mesh,
    workload: &Name,
    external: &BTreeSet<IpNet>,
) -> Option<Vec<IpNet>> {
    mesh.scope_of(workload)?;
    let mut networks = vip_ranges(mesh);
    if mesh.level() >= SERVICE_RANGES_LEVEL {
        let cluster_ips = Vec::from_iter(mesh.cluster_ips());
        let others = Vec::from_iter(networks.iter().chain(external).copied());
        networks.extend(service_ranges::infer(&cluster_ips, &others));
    } else {
        networks.extend(mesh.cluster_ips().map(IpNet::from));
    }
    Some(networks)
}

/// Builds the filter chain that closes and counts the connections to `networks`. Envoy replaces a
/// changed chain without draining the listener's others.
pub(super) fn refusing_chain(networks: &[IpNet]) -> FilterChain {
    let ranges = networks.iter();
    let ranges = ranges.map(|network| chain::cidr_range(network.addr(), network.prefix_len()));
    FilterChain {
        name: "no service".to_owned(),
        filter_chain_match: Some(FilterChainMatch {
            prefix_ranges: ranges.collect(),
            ..Default::default()
        }),
        filters: vec![chain::tcp_proxy(BLACKHOLE, BLACKHOLE)],
        ..Default::default()
    }
}
