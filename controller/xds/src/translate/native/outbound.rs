//! Outbound listeners, `out/…`: one for each service port that a client uses.

use std::sync::Arc;

use xds_api::envoy::config::listener::v3::{Filter, FilterChain, FilterChainMatch, Listener};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::{
    HttpConnectionManager, Rds,
};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_connection_manager::RouteSpecifier;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::TcpProxy;
use xds_api::maille::v1::{Outbound, Protocol};
use xds_api::type_url::TypeUrl;

use crate::names::ServicePortRef;
use crate::translate::messages::{
    HTTP_CONNECTION_MANAGER, TCP_PROXY, ads, metadata, network_filter,
};
use crate::translate::route::l4::{TcpSplit, effective_protocol, tls_routes_by_sni};
use crate::translate::upstream::protocol::{may_be_http, may_be_opaque};
use crate::translate::{TranslatedResource, cluster_links};
use controller_model::Mesh;

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    let protocol = effective_protocol(mesh, port, client)?;

    let cluster = ServicePortRef::to_string;
    let by_sni: Vec<_> = tls_routes_by_sni(mesh, port, client)
        .into_iter()
        .map(|(route, names)| (names, TcpSplit::for_tls_route(mesh, route, cluster)))
        .collect();
    let opaque = if by_sni.is_empty() {
        OpaqueRouting::All(TcpSplit::for_port(mesh, port, client, cluster))
    } else {
        OpaqueRouting::BySni(by_sni)
    };
    Some(listener(name, port, protocol, port.resource(), opaque))
}

/// The routing of non-HTTP connections.
pub(super) enum OpaqueRouting {
    All(TcpSplit),
    /// By the SNI of the application's own TLS.
    BySni(Vec<(Vec<String>, TcpSplit)>),
}

/// Builds a listener that routes HTTP by the route config `target`, and the rest by `opaque`. It
/// reports metrics under `port`.
pub(super) fn listener(
    name: Arc<str>,
    port: &ServicePortRef,
    protocol: Protocol,
    target: Arc<str>,
    opaque: OpaqueRouting,
) -> TranslatedResource {
    let outbound = Outbound {
        namespace: port.service.namespace.clone(),
        service: port.service.name.clone(),
        port: u32::from(port.port),
        protocol: protocol as i32,
    };
    let mut listener = Listener {
        name: name.to_string(),
        metadata: metadata(&outbound),
        ..Default::default()
    };
    let mut links = Vec::new();
    if may_be_http(protocol) {
        listener.filter_chains.push(chain(http_manager(&target)));
        links.push((TypeUrl::Route, target.clone()));
    }
    let mut tcp_chain = |split: TcpSplit| {
        links.extend(cluster_links(split.clusters));
        let proxy = TcpProxy {
            stat_prefix: target.to_string(),
            cluster_specifier: Some(split.specifier),
            ..Default::default()
        };
        chain(network_filter(TCP_PROXY, &proxy))
    };
    match opaque {
        OpaqueRouting::All(split) => {
            listener.default_filter_chain = may_be_opaque(protocol).then(|| tcp_chain(split));
        }
        OpaqueRouting::BySni(by_sni) => {
            for (server_names, split) in by_sni {
                let condition = FilterChainMatch {
                    server_names,
                    ..Default::default()
                };
                listener.filter_chains.push(FilterChain {
                    filter_chain_match: Some(condition),
                    ..tcp_chain(split)
                });
            }
        }
    }
    TranslatedResource::new(name, &listener, links)
}

fn http_manager(target: &str) -> Filter {
    let rds = Rds {
        config_source: ads(),
        route_config_name: target.to_owned(),
    };
    let manager = HttpConnectionManager {
        stat_prefix: target.to_owned(),
        route_specifier: Some(RouteSpecifier::Rds(rds)),
        ..Default::default()
    };
    network_filter(HTTP_CONNECTION_MANAGER, &manager)
}

fn chain(filter: Filter) -> FilterChain {
    FilterChain {
        filters: vec![filter],
        ..Default::default()
    }
}
