//! Outbound listeners, `out/…`: one for each service port that a client uses.

use std::sync::Arc;

use xds_api::envoy::config::listener::v3::{
    Filter, FilterChain, FilterChainMatch, Listener, filter,
};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::{
    HttpConnectionManager, Rds, http_connection_manager::RouteSpecifier,
};
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::TcpProxy;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::tcp_proxy::ClusterSpecifier;
use xds_api::google::protobuf::Any;
use xds_api::maille::v1::Outbound;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::super::any::{ads, metadata, pack};
use super::super::l4_route::{TcpSplit, effective_protocol, tls_routes_by_sni};
use super::super::protocol::{may_be_http, may_be_opaque};
use super::super::{ResourceRef, TranslatedResource};
use crate::model::Mesh;
use crate::xds::names::ServicePortRef;

const HTTP_FILTER: &str = "envoy.filters.network.http_connection_manager";
const TCP_FILTER: &str = "envoy.filters.network.tcp_proxy";

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    let protocol = effective_protocol(mesh, port, client)?;
    let outbound = Outbound {
        namespace: port.service.namespace.clone(),
        service: port.service.name.clone(),
        port: u32::from(port.port),
        protocol: protocol as i32,
    };
    let by_sni = tls_routes_by_sni(mesh, port, client)
        .into_iter()
        .map(|(route, names)| {
            let split = TcpSplit::for_tls_route(mesh, route, ServicePortRef::to_string);
            (names, split)
        });
    let by_sni: Vec<_> = by_sni.collect();
    let opaque = match by_sni.is_empty() {
        true => OpaqueRouting::All(TcpSplit::for_port(
            mesh,
            port,
            client,
            ServicePortRef::to_string,
        )),
        false => OpaqueRouting::BySni(by_sni),
    };
    Some(listener(name, outbound, port.resource(), opaque))
}

/// The routing of non-HTTP connections.
pub(super) enum OpaqueRouting {
    All(TcpSplit),
    /// By the SNI of the application's own TLS.
    BySni(Vec<(Vec<String>, TcpSplit)>),
}

/// Builds a listener that routes HTTP by the route config `target`, and the rest by `opaque`.
pub(super) fn listener(
    name: Arc<str>,
    outbound: Outbound,
    target: Arc<str>,
    opaque: OpaqueRouting,
) -> TranslatedResource {
    let protocol = outbound.protocol();
    let http = may_be_http(protocol).then(|| chain(HTTP_FILTER, http_manager(&target)));
    let mut links: Vec<ResourceRef> = Vec::new();
    links.extend(http.iter().map(|_| (TypeUrl::Route, target.clone())));
    let mut tcp_chain = |split: TcpSplit| {
        let clusters = split.clusters.into_iter();
        links.extend(clusters.map(|name| (TypeUrl::Cluster, name)));
        chain(TCP_FILTER, tcp_proxy(&target, split.specifier))
    };
    let mut filter_chains: Vec<FilterChain> = http.into_iter().collect();
    let mut default_filter_chain = None;
    match opaque {
        OpaqueRouting::All(split) if may_be_opaque(protocol) => {
            default_filter_chain = Some(tcp_chain(split))
        }
        OpaqueRouting::All(_) => {}
        OpaqueRouting::BySni(by_sni) => {
            filter_chains.extend(by_sni.into_iter().map(|(names, split)| {
                let filter_chain_match = FilterChainMatch {
                    server_names: names,
                    ..Default::default()
                };
                FilterChain {
                    filter_chain_match: Some(filter_chain_match),
                    ..tcp_chain(split)
                }
            }))
        }
    }
    let listener = Listener {
        name: name.to_string(),
        filter_chains,
        default_filter_chain,
        metadata: metadata(&outbound),
        ..Default::default()
    };
    TranslatedResource::new(Resource::new(name, &listener), links)
}

fn http_manager(target: &str) -> Any {
    let rds = Rds {
        config_source: ads(),
        route_config_name: target.to_owned(),
    };
    pack(&HttpConnectionManager {
        stat_prefix: target.to_owned(),
        route_specifier: Some(RouteSpecifier::Rds(rds)),
        ..Default::default()
    })
}

fn tcp_proxy(target: &str, specifier: ClusterSpecifier) -> Any {
    pack(&TcpProxy {
        stat_prefix: target.to_owned(),
        cluster_specifier: Some(specifier),
        ..Default::default()
    })
}

fn chain(name: &str, config: Any) -> FilterChain {
    let config_type = Some(filter::ConfigType::TypedConfig(config));
    FilterChain {
        filters: vec![Filter {
            name: name.to_owned(),
            config_type,
        }],
        ..Default::default()
    }
}
