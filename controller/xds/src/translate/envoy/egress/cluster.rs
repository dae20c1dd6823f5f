//! Envoy's clusters for external hosts. Each resolves one exact host by DNS.

use std::sync::Arc;
use std::time::Duration;

use prost::Name;
use xds_api::envoy::config::cluster::v3::Cluster;
use xds_api::envoy::config::cluster::v3::cluster::{DiscoveryType, DnsLookupFamily, LbPolicy};
use xds_api::envoy::config::core::v3::socket_address::PortSpecifier;
use xds_api::envoy::config::core::v3::{
    self as core, Address, SocketAddress, TransportSocket, address,
};
use xds_api::envoy::config::endpoint::v3::lb_endpoint::HostIdentifier;
use xds_api::envoy::config::endpoint::v3::{
    ClusterLoadAssignment, Endpoint, LbEndpoint, LocalityLbEndpoints,
};
use xds_api::envoy::extensions::network::dns_resolver::cares::v3::CaresDnsResolverConfig;
use xds_api::envoy::extensions::transport_sockets::tls::v3::UpstreamTlsContext;
use xds_api::envoy::extensions::upstreams::http::v3::HttpProtocolOptions;
use xds_api::google::protobuf::{UInt32Value, UInt64Value};

use crate::names::ServicePortRef;
use crate::translate::TranslatedResource;
use crate::translate::envoy::cluster::{base_cluster, circuit_breakers, downstream_protocol};
use crate::translate::envoy::{OPAQUE_SUFFIX, opaque_cluster, origination};
use crate::translate::messages::{TLS_SOCKET, duration, pack, proto_duration, transport_socket};
use crate::translate::upstream::external::{OriginatedTls, originated_tls, port_ref};
use crate::translate::upstream::policy::policy;
use controller_model::Mesh;
use controller_model::policies::egress::ExternalTarget;

/// The original-destination cluster for requests to unlisted hosts.
pub(super) const HTTP_PASSTHROUGH: &str = "passthrough/http";
/// The age at which a connection takes no new request. Envoy would otherwise keep using an address
/// that the host has left.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(10);

/// Returns the name of the cluster for one host of a port. The port's own name stands for its first
/// exact host.
pub(super) fn name(target: ExternalTarget<'_>, host: &str) -> String {
    format!("{}@{host}", port_ref(target))
}

/// Translates an egress cluster. Returns `None` for any other name.
pub(crate) fn translate(mesh: &Mesh, name: &Arc<str>) -> Option<TranslatedResource> {
    let cluster = if **name == *HTTP_PASSTHROUGH {
        Cluster {
            lb_policy: LbPolicy::ClusterProvided as i32,
            ..base_cluster(name, DiscoveryType::OriginalDst)
        }
    } else {
        host_cluster(mesh, name)?
    };
    let is_rotated = **name != *HTTP_PASSTHROUGH;
    let options = HttpProtocolOptions {
        http_filters: Vec::new(),
        common_http_protocol_options: is_rotated.then(|| core::HttpProtocolOptions {
            max_connection_duration: Some(proto_duration(MAX_CONNECTION_AGE)),
            ..Default::default()
        }),
        upstream_protocol_options: Some(downstream_protocol()),
    };
    let cluster = Cluster {
        typed_extension_protocol_options: [(HttpProtocolOptions::full_name(), pack(&options))]
            .into(),
        ..cluster
    };
    Some(TranslatedResource::leaf(name.clone(), &cluster))
}

fn host_cluster(mesh: &Mesh, name: &str) -> Option<Cluster> {
    let (port, requested) = match name.split_once('@') {
        Some((port, host)) => (port, Some(host)),
        None => (name.strip_suffix(OPAQUE_SUFFIX).unwrap_or(name), None),
    };
    let port = ServicePortRef::parse(port)?;
    let target = mesh.external_target(&port.service, port.port)?;
    let mut hosts = target.spec.exact_hosts();
    let host = hosts.find(|host| requested.is_none_or(|requested| requested == *host));
    let (policy, tls) = (policy(mesh, &port), originated_tls(mesh, target));
    // Envoy cannot use an egress gateway, and must not bypass it.
    let is_usable =
        target.gateway().is_none() && tls.as_ref().is_none_or(|tls| tls.roots.is_some());
    let Some(host) = host.filter(|_| is_usable) else {
        // Without endpoints, every request fails.
        return Some(base_cluster(name, DiscoveryType::Static));
    };
    let server_name = tls.as_ref().and_then(|tls| tls.server_name.as_deref());
    let server_name = server_name.unwrap_or(host);
    let endpoints = LocalityLbEndpoints {
        lb_endpoints: vec![endpoint(host, target.port.target(), server_name)],
        ..Default::default()
    };
    Some(Cluster {
        alt_stat_name: if target.port.app_protocol.is_http() {
            port.to_string()
        } else {
            opaque_cluster(&port)
        },
        connect_timeout: Some(duration(policy.connect_timeout)),
        circuit_breakers: Some(circuit_breakers(&policy)),
        typed_dns_resolver_config: Some(impatient_resolver()),
        dns_lookup_family: DnsLookupFamily::V4Preferred as i32,
        load_assignment: Some(ClusterLoadAssignment {
            cluster_name: name.to_owned(),
            endpoints: vec![endpoints],
        }),
        transport_socket: tls.as_ref().and_then(|tls| tls_socket(server_name, tls)),
        ..base_cluster(name, DiscoveryType::LogicalDns)
    })
}

/// Envoy applies no later config until a new cluster's first query has ended. With its default
/// timeouts, a silent name server would stall it for over a minute.
fn impatient_resolver() -> core::TypedExtensionConfig {
    let config = CaresDnsResolverConfig {
        query_timeout_seconds: Some(UInt64Value { value: 2 }),
        query_tries: Some(UInt32Value { value: 2 }),
    };
    core::TypedExtensionConfig {
        name: "envoy.network.dns_resolver.cares".to_owned(),
        typed_config: Some(pack(&config)),
    }
}

fn endpoint(host: &str, port: u16, server_name: &str) -> LbEndpoint {
    let socket = SocketAddress {
        // The final dot disables the search domains.
        address: format!("{host}."),
        port_specifier: Some(PortSpecifier::PortValue(u32::from(port))),
    };
    let endpoint = Endpoint {
        address: Some(Address {
            address: Some(address::Address::SocketAddress(socket)),
        }),
        hostname: server_name.to_owned(),
    };
    LbEndpoint {
        host_identifier: Some(HostIdentifier::Endpoint(endpoint)),
        ..Default::default()
    }
}

/// Returns `None` if the policy is unusable.
fn tls_socket(server_name: &str, tls: &OriginatedTls) -> Option<TransportSocket> {
    let context = UpstreamTlsContext {
        common_tls_context: Some(origination::common_context(server_name, tls)?),
        auto_host_sni: true,
        ..Default::default()
    };
    Some(transport_socket(TLS_SOCKET, &context))
}
