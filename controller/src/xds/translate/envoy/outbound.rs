//! What an Envoy takes from its own workload: redirected connections, by the address that they were made to, and explicit listeners.

use std::net::SocketAddr;
use std::sync::Arc;

use ipnet::{Ipv4Net, Ipv6Net};
use xds_api::envoy::config::core::v3::TrafficDirection;
use xds_api::envoy::config::listener::v3::{Filter, FilterChain, FilterChainMatch, Listener};
use xds_api::maille::v1::Protocol;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::super::any::number;
use super::super::l4_route::{by_name, is_routed, spoken};
use super::super::protocol::{may_be_http, may_be_opaque};
use super::super::upstream::address;
use super::super::workload::spec;
use super::super::{Link, Translated};
use super::chain::{self, no, yes};
use super::{NOWHERE, PASSTHROUGH, http, opaque_cluster, registered, split};
use crate::model::vip::ranges;
use crate::model::{Mesh, Name};
use crate::xds::names::{self, ServicePort};

/// Where redirected connections arrive: each goes to the listener at the address that it was made to; what is meant for no service leaves the mesh,
/// but for addresses that exist only in it, and for this listener itself.
pub(super) fn redirected(mesh: &Mesh, name: Arc<str>, workload: &Name) -> Option<Translated> {
    let listeners = registered(mesh, workload)?.envoy.as_ref()?;
    let mut listener = chain::bound(&listeners.outbound)?;
    let own: SocketAddr = listeners.outbound.first()?.parse().ok()?;
    listener.name = name.to_string();
    listener.traffic_direction = TrafficDirection::Outbound as i32;
    listener.use_original_dst = yes();
    let nowhere = |name: &str, condition| FilterChain {
        name: name.to_owned(),
        filter_chain_match: Some(condition),
        filters: vec![chain::opaque(NOWHERE, NOWHERE)],
        ..Default::default()
    };
    let (v4, v6) = vip_ranges(mesh);
    let ranges = vec![
        chain::range(v4.network().into(), v4.prefix_len()),
        chain::range(v6.network().into(), v6.prefix_len()),
    ];
    listener.filter_chains = vec![
        nowhere(
            "itself",
            FilterChainMatch {
                destination_port: number(u32::from(own.port())),
                ..Default::default()
            },
        ),
        nowhere(
            "no service",
            FilterChainMatch {
                prefix_ranges: ranges,
                ..Default::default()
            },
        ),
    ];
    listener.default_filter_chain = Some(FilterChain {
        name: PASSTHROUGH.to_owned(),
        filters: vec![chain::opaque(PASSTHROUGH, PASSTHROUGH)],
        ..Default::default()
    });
    Some(Translated::new(Resource::new(name, &listener), Vec::new()))
}

/// Translates the listener of a Service port at one of the Service's addresses.
pub(super) fn at_address(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePort,
    at: SocketAddr,
    client: Option<&str>,
) -> Option<Translated> {
    towards(mesh, name, port, client, unbound(at))
}

/// A listener whose connections come from `redirected`.
pub(super) fn unbound(at: SocketAddr) -> Listener {
    Listener {
        address: address(at),
        bind_to_port: no(),
        ..Default::default()
    }
}

/// An explicit listener of a workload's description.
pub(super) fn explicit(
    mesh: &Mesh,
    name: Arc<str>,
    workload: &Name,
    listen: SocketAddr,
) -> Option<Translated> {
    registered(mesh, workload)?;
    let spec = spec(mesh, workload)?;
    let upstream = spec.upstreams.iter().find(|one| one.listen == listen)?;
    let namespace = upstream.service.namespace.as_deref();
    let port = ServicePort::new(
        namespace.unwrap_or(&workload.namespace),
        &upstream.service.name,
        upstream.service.port,
    );
    let listener = Listener {
        address: address(listen),
        ..Default::default()
    };
    towards(mesh, name, &port, Some(&workload.namespace), listener)
}

/// Completes a listener for one port of a service.
fn towards(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePort,
    client: Option<&str>,
    mut listener: Listener,
) -> Option<Translated> {
    let protocol = spoken(mesh, port, client)?;
    let target = port.to_string();
    let mut links: Vec<Link> = Vec::new();
    let http = may_be_http(protocol).then(|| {
        links.push((TypeUrl::Route, target.as_str().into()));
        // A change of it ends connections: a route of another namespace's is for that one's clients alone.
        let telling = mesh.telling_browsers(&port.service);
        let own = [Some(port.service.namespace.as_str()), client];
        let cors = own.into_iter().flatten().any(|one| telling.contains(one));
        http::outgoing(&target, &target, cors)
    });
    let named = by_name(mesh, port, client);
    let opaque = (may_be_opaque(protocol) && named.is_empty()).then(|| {
        let (filter, link) = opaque(mesh, port, client);
        links.push(link);
        filter
    });
    complete(&mut listener, &name, protocol, http, opaque);
    if !named.is_empty() {
        listener.listener_filters = vec![chain::tls_inspector(None)];
    }
    for (route, server_names) in named {
        let split = names::Split {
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
    Some(Translated::new(Resource::new(name, &listener), links))
}

/// Gives a listener its name and its ways: for HTTP, and for what is none.
pub(super) fn complete(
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
        chain::wait_for_first_bytes(listener);
        let seen = |mut chain: FilterChain| {
            chain.filter_chain_match = Some(FilterChainMatch {
                application_protocols: chain::HTTP.map(str::to_owned).to_vec(),
                ..Default::default()
            });
            chain
        };
        listener.filter_chains = http.into_iter().map(seen).collect();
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

/// What passes all bytes on, and what it needs. A `TCPRoute` comes by ECDS.
fn opaque(mesh: &Mesh, port: &ServicePort, client: Option<&str>) -> (Filter, Link) {
    if is_routed(mesh, port, client) {
        let split = names::Split {
            port: port.clone(),
            route: None,
        };
        let link = (TypeUrl::Extension, split.to_string().into());
        return (split::filter(&split), link);
    }
    let cluster = opaque_cluster(port);
    let link = (TypeUrl::Cluster, cluster.as_str().into());
    (chain::opaque(&port.to_string(), &cluster), link)
}

fn vip_ranges(mesh: &Mesh) -> (Ipv4Net, Ipv6Net) {
    let settings = mesh.settings();
    let written = settings.map(|entry| entry.object.spec.vip_range.clone());
    ranges(&written.unwrap_or_default())
}
