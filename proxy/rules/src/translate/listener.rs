//! Translates the outbound (`out/…`) and DNS (`host/…`) listeners.

use super::strict::{
    FieldContext, ValidationError, check_ads, check_name, decode, invalid, metadata, not_empty,
    port, required, unpack,
};
use super::unsupported;
use crate::filter::Filters;
use crate::snapshot::{
    Backend, Backends, Host, Listener, Protocol, ServiceInstance, ServiceInstances, ServicePort,
    SniRoute,
};
use bytes::Bytes;
use std::net::IpAddr;
use std::sync::Arc;
use xds_api::envoy::config::listener::v3 as envoy;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3 as http;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3 as tcp;
use xds_api::google::protobuf::Any;
use xds_api::maille::v1;

/// Translates the protocol of a port.
pub(super) fn protocol(field: &str, number: i32) -> Result<Protocol, ValidationError> {
    Ok(match v1::Protocol::try_from(number) {
        Ok(v1::Protocol::Detect) => Protocol::Detect,
        Ok(v1::Protocol::Http1) => Protocol::Http1,
        Ok(v1::Protocol::Http2) => Protocol::Http2,
        Ok(v1::Protocol::Grpc) => Protocol::Grpc,
        Ok(v1::Protocol::Tcp) => Protocol::Tcp,
        Ok(v1::Protocol::Tls) => Protocol::Tls,
        Ok(v1::Protocol::Http) => Protocol::Http,
        Err(_) => return invalid(field, format!("unknown value {number}")),
    })
}

/// Translates a `host/…` listener into DNS records.
pub(super) fn host(name: &Arc<str>, body: Bytes) -> Result<Host, ValidationError> {
    let listener: envoy::Listener = decode(body)?;
    unsupported::check(&listener)?;
    check_name("name", &listener.name, name)?;
    check_no_chains(&listener)?;
    let host: v1::Host = metadata(listener.metadata)?;
    not_empty("namespace", &host.namespace)?;
    not_empty("service", &host.service)?;
    Ok(Host {
        namespace: host.namespace.into(),
        service: host.service.into(),
        addresses: addresses(&host.addresses)?,
        ttl_seconds: host.ttl_seconds,
    })
}

/// Translates the listener with the real addresses of a service.
pub(super) fn instances(name: &str, body: Bytes) -> Result<ServiceInstances, ValidationError> {
    let listener: envoy::Listener = decode(body)?;
    unsupported::check(&listener)?;
    check_name("name", &listener.name, name)?;
    check_no_chains(&listener)?;
    let proto: v1::ServiceInstances = metadata(listener.metadata)?;
    let mut ports = Vec::new();
    for entry in proto.ports {
        ports.push(ServicePort {
            name: entry.name,
            port: port("ports", entry.port)?,
        });
    }
    let mut instances = Vec::new();
    for (index, instance) in proto.instances.into_iter().enumerate() {
        instances.push(service_instance(instance).within_item("instances", index)?);
    }
    Ok(ServiceInstances {
        ports,
        instances,
        ttl_seconds: proto.ttl_seconds,
    })
}

/// Translates a list of the listeners to fetch before their first use.
pub(super) fn preload(name: &str, body: Bytes) -> Result<v1::Preload, ValidationError> {
    let listener: envoy::Listener = decode(body)?;
    unsupported::check(&listener)?;
    check_name("name", &listener.name, name)?;
    check_no_chains(&listener)?;
    metadata(listener.metadata)
}

fn service_instance(proto: v1::ServiceInstance) -> Result<ServiceInstance, ValidationError> {
    let pair = |(own, target)| Ok((port("healthy_ports", own)?, port("healthy_ports", target)?));
    let healthy_ports = proto.healthy_ports.into_iter().map(pair);
    Ok(ServiceInstance {
        name: proto.name,
        addresses: addresses(&proto.addresses)?,
        healthy_ports: healthy_ports.collect::<Result<_, ValidationError>>()?,
    })
}

fn addresses(texts: &[String]) -> Result<Vec<IpAddr>, ValidationError> {
    let address = |(index, text): (usize, &String)| -> Result<IpAddr, ValidationError> {
        text.parse()
            .map_err(|_| ValidationError::new(format!("{text:?} is not a valid IP address")))
            .within_item("addresses", index)
    };
    texts.iter().enumerate().map(address).collect()
}

/// Checks that a metadata-only listener has no filter chains.
pub(super) fn check_no_chains(listener: &envoy::Listener) -> Result<(), ValidationError> {
    if !listener.filter_chains.is_empty() {
        return invalid("filter_chains", "must be empty");
    }
    if listener.default_filter_chain.is_some() {
        return invalid("default_filter_chain", "must be unset");
    }
    Ok(())
}

/// Translates the outbound listener for one port of a service.
pub(super) fn outbound(name: &Arc<str>, body: Bytes) -> Result<Listener, ValidationError> {
    let listener: envoy::Listener = decode(body)?;
    unsupported::check(&listener)?;
    check_name("name", &listener.name, name)?;
    let outbound: v1::Outbound = metadata(listener.metadata)?;
    not_empty("namespace", &outbound.namespace)?;
    not_empty("service", &outbound.service)?;
    let protocol = protocol("protocol", outbound.protocol)?;
    let (sni_routes, chains) = listener
        .filter_chains
        .into_iter()
        .partition::<Vec<_>, _>(|chain| chain.filter_chain_match.is_some());
    let sni_routes = sni_routes.into_iter().enumerate();
    let sni_routes =
        sni_routes.map(|(index, chain)| sni_route(chain).within_item("filter_chains", index));
    let sni_routes = sni_routes.collect::<Result<Vec<_>, _>>()?;
    let mut chains = chains.into_iter();
    let routes = match (chains.next(), chains.next()) {
        (None, _) => None,
        (Some(chain), None) => Some(route_table_name(chain).within("filter_chains[0]")?),
        _ => return invalid("filter_chains", "must have at most one entry"),
    };
    let opaque = listener.default_filter_chain.map(tcp_backends);
    let opaque = opaque.transpose().within("default_filter_chain")?;
    if sni_routes.is_empty() {
        check_protocol(protocol, routes.is_some(), opaque.is_some())?;
    } else if protocol != Protocol::Tls || routes.is_some() || opaque.is_some() {
        let text = "can match server names only on a TLS-only listener";
        return invalid("filter_chains", text);
    }
    Ok(Listener {
        name: Arc::clone(name),
        namespace: outbound.namespace.into(),
        service: outbound.service.into(),
        port: port("port", outbound.port)?,
        protocol,
        routes,
        opaque: opaque.map(Arc::new),
        sni_routes,
    })
}

/// Translates a filter chain that matches on SNI.
fn sni_route(mut chain: envoy::FilterChain) -> Result<SniRoute, ValidationError> {
    let condition = chain.filter_chain_match.take().unwrap_or_default();
    unsupported::check(&condition).within("filter_chain_match")?;
    if condition.server_names.is_empty() {
        return invalid("filter_chain_match.server_names", "is empty");
    }
    let names = condition.server_names.into_iter().map(Arc::from);
    Ok(SniRoute {
        names: names.collect(),
        backends: tcp_backends(chain)?,
    })
}

fn check_protocol(protocol: Protocol, routes: bool, opaque: bool) -> Result<(), ValidationError> {
    let (http, other) = match protocol {
        Protocol::Detect => (true, true),
        Protocol::Http | Protocol::Http1 | Protocol::Http2 | Protocol::Grpc => (true, false),
        Protocol::Tcp | Protocol::Tls => (false, true),
    };
    if http != routes {
        let text = format!("does not match the protocol {protocol:?}");
        return invalid("filter_chains", text);
    }
    if other != opaque {
        let text = format!("does not match the protocol {protocol:?}");
        return invalid("default_filter_chain", text);
    }
    Ok(())
}

fn only_filter(chain: envoy::FilterChain) -> Result<Any, ValidationError> {
    unsupported::check(&chain)?;
    let mut filters = chain.filters.into_iter();
    let (Some(filter), None) = (filters.next(), filters.next()) else {
        return invalid("filters", "must have exactly one entry");
    };
    match filter.config_type {
        Some(envoy::filter::ConfigType::TypedConfig(any)) => Ok(any),
        Some(envoy::filter::ConfigType::ConfigDiscovery(_)) | None => {
            invalid("filters[0].typed_config", "is missing")
        }
    }
}

fn route_table_name(chain: envoy::FilterChain) -> Result<Arc<str>, ValidationError> {
    let filter = only_filter(chain)?;
    let manager: http::HttpConnectionManager = unpack(filter).within("filters[0].typed_config")?;
    unsupported::check(&manager).within("filters[0].typed_config")?;
    let specifier = required("route_specifier", manager.route_specifier)?;
    let http::http_connection_manager::RouteSpecifier::Rds(rds) = specifier else {
        return invalid("route_config", "inline routes are not supported; use `rds`");
    };
    check_ads("rds.config_source", rds.config_source.as_ref())?;
    not_empty("rds.route_config_name", &rds.route_config_name)?;
    Ok(rds.route_config_name.into())
}

fn tcp_backends(chain: envoy::FilterChain) -> Result<Backends, ValidationError> {
    use tcp::tcp_proxy::ClusterSpecifier;
    let filter = only_filter(chain)?;
    let proxy: tcp::TcpProxy = unpack(filter).within("filters[0].typed_config")?;
    let weighted = match required("cluster_specifier", proxy.cluster_specifier)? {
        ClusterSpecifier::Cluster(cluster) => {
            not_empty("cluster", &cluster)?;
            return Ok(Backends::single(cluster));
        }
        ClusterSpecifier::WeightedClusters(weighted) => weighted.clusters,
    };
    let backends = weighted.into_iter().map(|entry| Backend {
        cluster: entry.name.into(),
        weight: entry.weight,
        filters: Filters::default(),
    });
    check_weights(Backends::new(backends.collect())).within("weighted_clusters")
}

/// Checks that every backend names a cluster, and that the total weight is positive.
pub(super) fn check_weights(backends: Backends) -> Result<Backends, ValidationError> {
    for (index, backend) in backends.backends.iter().enumerate() {
        not_empty("name", &backend.cluster).within_item("clusters", index)?;
    }
    if backends.total_weight == 0 {
        return invalid("clusters", "must have a weight greater than zero");
    }
    Ok(backends)
}
