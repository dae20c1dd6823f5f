//! Egress for Envoy. Each port of an `ExternalService` gets an unbound wildcard listener, which
//! receives the connections to that port that no listener of the mesh matches.

pub(super) mod cluster;
pub(super) mod routes;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use xds_api::envoy::config::core::v3::{CidrRange, TrafficDirection};
use xds_api::envoy::config::listener::v3::{Filter, FilterChain, FilterChainMatch};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::type_url::TypeUrl;

use super::{BLACKHOLE, PASSTHROUGH, chain, envoy_instance, http, outbound, shared};
use crate::translate::route::filter::envoy_filters;
use crate::translate::{ResourceRef, TranslatedResource};
use controller_model::kinds::external_service::EgressMode;
use controller_model::policies::egress::{ExternalTarget, service_name};
use controller_model::{Mesh, Name};

/// Returns the cluster for a namespace's connections to unlisted destinations.
pub(super) fn default_cluster(mesh: &Mesh, namespace: &str) -> &'static str {
    match mesh.egress_mode(namespace) {
        EgressMode::Allow | EgressMode::Audit => PASSTHROUGH,
        EgressMode::Deny => BLACKHOLE,
    }
}

/// Returns the addresses of a workload's egress listeners.
pub(super) fn listen_addresses(mesh: &Mesh, workload: &Name) -> BTreeSet<SocketAddr> {
    let Some(own) = envoy_instance(mesh, workload).and_then(|it| it.envoy.as_ref()) else {
        return BTreeSet::new();
    };
    // Envoy rejects two listeners at one address.
    let bound = own.mesh.iter().chain(&own.outbound);
    let bound: Vec<SocketAddr> = bound.filter_map(|text| text.parse().ok()).collect();
    let families: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let targets = mesh.external_targets(&workload.namespace).into_iter();
    targets
        .map(|target| target.port.port)
        .filter(|port| bound.iter().all(|address| address.port() != *port))
        .flat_map(|port| families.map(|any| SocketAddr::new(any, port)))
        .collect()
}

/// Returns the external ports with this number that apply to a namespace, in order of precedence.
fn targets_at<'a>(mesh: &'a Mesh, namespace: &str, port: u16) -> Vec<ExternalTarget<'a>> {
    let mut targets = mesh.external_targets(namespace);
    targets.retain(|target| target.port.port == port);
    targets
}

/// Translates the egress listener at `listen`, if the workload has one there.
pub(super) fn listener(
    mesh: &Mesh,
    name: &Arc<str>,
    workload: &Name,
    listen: SocketAddr,
) -> Option<TranslatedResource> {
    if !listen_addresses(mesh, workload).contains(&listen) {
        return None;
    }
    let (namespace, port) = (workload.namespace.as_str(), listen.port());
    let mut builder = ChainBuilder {
        mesh,
        namespace,
        port,
        targets: targets_at(mesh, namespace, port),
        chains: Vec::new(),
        links: BTreeSet::new(),
    };
    let networks = builder.targets.iter().flat_map(|it| &it.spec.networks);
    let networks = networks.filter_map(|text| text.parse::<IpNet>().ok());
    // A /0 would be ambiguous with the chains that have no range, so it is split in two.
    let networks = networks.filter_map(|it| it.subnets(it.prefix_len().max(1)).ok());
    let networks: BTreeSet<IpNet> = networks.flatten().collect();
    let ranges = networks.iter();
    let ranges = ranges.map(|network| chain::cidr_range(network.addr(), network.prefix_len()));
    let ranges: Vec<CidrRange> = ranges.collect();
    // Envoy cannot tell a `tcp` host from the port's other servers, and must not bypass its
    // gateway.
    let hides_gateway = builder.targets.iter().any(|target| {
        let protocol = target.port.app_protocol;
        target.gateway().is_some() && !protocol.is_http() && !protocol.is_tls()
    });
    if hides_gateway {
        builder.add_chains(&[], BLACKHOLE);
    } else {
        builder.add_chains(&[], default_cluster(mesh, namespace));
        if !ranges.is_empty() {
            builder.add_chains(&ranges, PASSTHROUGH);
        }
    }
    // This listener also gets the connections to its port of any Service outside the scope.
    if let Some(mut refused) = shared::out_of_scope(mesh, workload, &networks) {
        // Envoy rejects a listener with two chains for one network.
        refused.retain(|it| it.addr().is_ipv4() == listen.is_ipv4() && !networks.contains(it));
        if !refused.is_empty() {
            builder.chains.push(shared::refusing_chain(&refused));
        }
    }
    let mut listener = outbound::virtual_listener(listen);
    listener.name = name.to_string();
    listener.traffic_direction = TrafficDirection::Outbound as i32;
    // Without links, no chain depends on the client's bytes, and the server may speak first.
    if !builder.links.is_empty() {
        listener.listener_filters = vec![chain::tls_inspector(None), chain::http_inspector(None)];
        // A timeout would pass a slow client through without its routes and its TLS.
        listener.listener_filters_timeout = Some(Default::default());
    }
    listener.filter_chains = builder.chains;
    let links = builder.links.into_iter().collect();
    Some(TranslatedResource::new(name.clone(), &listener, links))
}

/// Builder for the filter chains of one egress listener.
struct ChainBuilder<'a> {
    mesh: &'a Mesh,
    namespace: &'a str,
    port: u16,
    targets: Vec<ExternalTarget<'a>>,
    chains: Vec<FilterChain>,
    links: BTreeSet<ResourceRef>,
}

impl ChainBuilder<'_> {
    /// Adds the chains for destinations in `ranges`, or for all others if that is empty. Envoy does
    /// not backtrack while it matches, so each step needs its own chain to the cluster `unlisted`.
    fn add_chains(&mut self, ranges: &[CidrRange], unlisted: &str) {
        let condition = |transport: &str| FilterChainMatch {
            prefix_ranges: ranges.to_vec(),
            transport_protocol: transport.to_owned(),
            ..Default::default()
        };
        let mut claimed = BTreeSet::new();
        for target in self.targets.clone() {
            for host in &target.spec.hosts {
                // A wildcard's cluster has no endpoints, which keeps its traffic from bypassing a
                // gateway.
                let is_listed = !host.starts_with('*') || target.gateway().is_some();
                if target.port.app_protocol.is_tls() && is_listed && claimed.insert(host) {
                    let cluster = cluster::name(target, host);
                    let by_sni = FilterChainMatch {
                        server_names: vec![host.to_owned()],
                        ..condition("tls")
                    };
                    self.add(by_sni, chain::tcp_proxy("egress", &cluster));
                    self.links.insert((TypeUrl::Cluster, cluster.into()));
                }
            }
        }
        if self.targets.iter().any(|it| routes::has_http_hosts(*it)) {
            let routes = routes::name(self.namespace, self.port, unlisted);
            let is_http = FilterChainMatch {
                application_protocols: chain::HTTP_PROTOCOLS.map(str::to_owned).to_vec(),
                ..condition("raw_buffer")
            };
            let filter = http::outbound_filter("egress", &routes, self.http_filters());
            self.add(is_http, filter);
            self.links.insert((TypeUrl::Route, routes.into()));
        }
        for transport in ["raw_buffer", ""] {
            self.add(condition(transport), chain::tcp_proxy(unlisted, unlisted));
        }
    }

    fn add(&mut self, condition: FilterChainMatch, filter: Filter) {
        self.chains.push(FilterChain {
            filter_chain_match: Some(condition),
            filters: vec![filter],
            ..Default::default()
        });
    }

    /// Returns the HTTP filters that the routes of any target need.
    fn http_filters(&self) -> Vec<HttpFilter> {
        let mut filters: Vec<HttpFilter> = Vec::new();
        for target in &self.targets {
            let service = service_name(target.name);
            for filter in envoy_filters(self.mesh, &service, Some(self.namespace)) {
                if filters.iter().all(|known| known.name != filter.name) {
                    filters.push(filter);
                }
            }
        }
        filters
    }
}
