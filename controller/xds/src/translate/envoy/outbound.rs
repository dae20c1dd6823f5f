//! Envoy's outbound listeners: for redirected connections, by original destination, and for
//! explicit upstreams.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::core::v3::TrafficDirection;
use xds_api::envoy::config::listener::v3::{Filter, FilterChain, FilterChainMatch, Listener};
use xds_api::maille::v1::Protocol;
use xds_api::type_url::TypeUrl;

use super::{BLACKHOLE, chain, egress, envoy_instance, http, opaque_cluster, shared, split};
use crate::names::{self, ServicePortRef};
use crate::translate::messages::{boolean, uint32};
use crate::translate::route::filter::envoy_filters;
use crate::translate::route::l4::{effective_protocol, has_tcp_route, tls_routes_by_sni};
use crate::translate::upstream::address;
use crate::translate::upstream::protocol::{may_be_http, may_be_opaque};
use crate::translate::{ResourceRef, TranslatedResource};
use controller_model::references::upstream_service;
use controller_model::{Mesh, Name};

/// Translates the listener that receives redirected connections and hands each to the listener of
/// its original destination. Other traffic follows the egress mode, except that connections to
/// unassigned virtual IPs, to Services outside the scope or to this listener itself are dropped.
pub(super) fn redirect_listener(
    mesh: &Mesh,
    name: Arc<str>,
    workload: &Name,
) -> Option<TranslatedResource> {
    let listeners = envoy_instance(mesh, workload)?.envoy.as_ref()?;
    let mut listener = chain::bound_listener(&listeners.outbound)?;
    let bind_addr: SocketAddr = listeners.outbound.first()?.parse().ok()?;
    listener.name = name.to_string();
    listener.traffic_direction = TrafficDirection::Outbound as i32;
    listener.use_original_dst = boolean(true);
    let itself = FilterChain {
        filter_chain_match: Some(FilterChainMatch {
            destination_port: uint32(u32::from(bind_addr.port())),
            ..Default::default()
        }),
        ..chain("itself", chain::tcp_proxy(BLACKHOLE, BLACKHOLE))
    };
    let refused = shared::out_of_scope(mesh, workload, &BTreeSet::new());
    let refused = refused.unwrap_or_else(|| shared::vip_ranges(mesh));
    listener.filter_chains = vec![itself, shared::refusing_chain(&refused)];
    let unlisted = egress::default_cluster(mesh, &workload.namespace);
    listener.default_filter_chain = Some(chain(unlisted, chain::tcp_proxy(unlisted, unlisted)));
    Some(TranslatedResource::leaf(name, &listener))
}

/// Builds an unbound listener that receives its connections from `redirect_listener`.
pub(super) fn virtual_listener(addr: SocketAddr) -> Listener {
    Listener {
        address: address(addr),
        bind_to_port: boolean(false),
        ..Default::default()
    }
}

/// Translates the listener of an upstream that the workload's spec declares.
pub(super) fn explicit_listener(
    mesh: &Mesh,
    name: Arc<str>,
    workload: &Name,
    listen: SocketAddr,
) -> Option<TranslatedResource> {
    envoy_instance(mesh, workload)?;
    let mut upstreams = mesh.workload(workload)?.upstreams.iter();
    let upstream = upstreams.find(|upstream| upstream.listen == listen)?;
    let port = ServicePortRef {
        service: upstream_service(workload, upstream),
        port: upstream.service.port,
    };
    let listener = Listener {
        address: address(listen),
        ..Default::default()
    };
    service_listener(mesh, name, &port, Some(&workload.namespace), listener)
}

/// Completes a listener for a service port.
pub(super) fn service_listener(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client: Option<&str>,
    mut listener: Listener,
) -> Option<TranslatedResource> {
    let protocol = effective_protocol(mesh, port, client)?;
    let target = port.to_string();
    let mut links: Vec<ResourceRef> = Vec::new();
    let http = may_be_http(protocol).then(|| {
        links.push((TypeUrl::Route, target.as_str().into()));
        let filters = envoy_filters(mesh, &port.service, client);
        http::outbound_filter(&target, &target, filters)
    });
    let tls_routes = tls_routes_by_sni(mesh, port, client);
    let opaque = (may_be_opaque(protocol) && tls_routes.is_empty()).then(|| {
        let (filter, link) = tcp_filter(mesh, port, client);
        links.push(link);
        filter
    });
    set_filter_chains(&mut listener, &name, protocol, http, opaque);
    if !tls_routes.is_empty() {
        listener.listener_filters = vec![chain::tls_inspector(None)];
    }
    for (route, server_names) in tls_routes {
        let split = names::SplitName {
            port: port.clone(),
            route: Some(route.clone()),
        };
        links.push((TypeUrl::Extension, split.to_string().into()));
        let condition = FilterChainMatch {
            transport_protocol: "tls".to_owned(),
            server_names,
            ..Default::default()
        };
        listener.filter_chains.push(FilterChain {
            filter_chain_match: Some(condition),
            ..chain(&format!("tls {route}"), split::filter(&split))
        });
    }
    Some(TranslatedResource::new(name, &listener, links))
}

/// Sets a listener's name and its HTTP and opaque filter chains.
pub(super) fn set_filter_chains(
    listener: &mut Listener,
    name: &str,
    protocol: Protocol,
    http: Option<Filter>,
    opaque: Option<Filter>,
) {
    let http = http.map(|filter| chain("http", filter));
    let opaque = opaque.map(|filter| chain("tcp", filter));
    listener.name = name.to_owned();
    listener.traffic_direction = TrafficDirection::Outbound as i32;
    if protocol == Protocol::Detect {
        listener.listener_filters = vec![chain::http_inspector(None)];
        chain::set_detect_timeout(listener);
        let match_http = |mut chain: FilterChain| {
            chain.filter_chain_match = Some(FilterChainMatch {
                application_protocols: chain::HTTP_PROTOCOLS.map(str::to_owned).to_vec(),
                ..Default::default()
            });
            chain
        };
        listener.filter_chains = http.into_iter().map(match_http).collect();
        listener.default_filter_chain = opaque;
    } else {
        listener.filter_chains = http.into_iter().chain(opaque).collect();
    }
}

fn chain(name: &str, filter: Filter) -> FilterChain {
    FilterChain {
        name: name.to_owned(),
        filters: vec![filter],
        ..Default::default()
    }
}

/// Returns the TCP proxy filter and its dependency. With a `TCPRoute`, the filter uses ECDS.
fn tcp_filter(mesh: &Mesh, port: &ServicePortRef, client: Option<&str>) -> (Filter, ResourceRef) {
    if has_tcp_route(mesh, port, client) {
        let split = names::SplitName {
            port: port.clone(),
            route: None,
        };
        let link = (TypeUrl::Extension, split.to_string().into());
        return (split::filter(&split), link);
    }
    let cluster = opaque_cluster(port);
    let link = (TypeUrl::Cluster, cluster.as_str().into());
    (chain::mesh_tcp_proxy(&port.to_string(), &cluster), link)
}
