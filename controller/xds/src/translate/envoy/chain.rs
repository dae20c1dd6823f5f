//! Building blocks of Envoy listeners: addresses, network filters and listener filters.

use std::net::IpAddr;
use std::time::Duration;

use prost::Name;
use xds_api::envoy::config::accesslog::v3::AccessLog;
use xds_api::envoy::config::core::v3::config_source::ConfigSourceSpecifier;
use xds_api::envoy::config::core::v3::{
    AggregatedConfigSource, ApiVersion, CidrRange, ConfigSource, ExtensionConfigSource,
};
use xds_api::envoy::config::listener::v3::listener_filter_chain_match_predicate::{MatchSet, Rule};
use xds_api::envoy::config::listener::v3::{
    AdditionalAddress, Filter, Listener, ListenerFilter, ListenerFilterChainMatchPredicate, filter,
    listener_filter,
};
use xds_api::envoy::extensions::filters::listener::http_inspector::v3::HttpInspector;
use xds_api::envoy::extensions::filters::listener::original_dst::v3::OriginalDst;
use xds_api::envoy::extensions::filters::listener::tls_inspector::v3::TlsInspector;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::TcpProxy;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::tcp_proxy::ClusterSpecifier;
use xds_api::envoy::r#type::v3::Int32Range;

use crate::translate::messages::{TCP_PROXY, network_filter, pack, proto_duration, uint32};
use crate::translate::upstream::address;

/// Protocol detection timeout. A server-speaks-first protocol on an undeclared port is delayed by
/// this long.
const DETECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The application protocols that Envoy's HTTP inspector reports for plaintext HTTP.
pub(super) const HTTP_PROTOCOLS: [&str; 3] = ["http/1.0", "http/1.1", "h2c"];

/// Returns the config source for the current ADS stream.
pub(super) fn ads() -> Option<ConfigSource> {
    Some(ConfigSource {
        config_source_specifier: Some(ConfigSourceSpecifier::Ads(AggregatedConfigSource {})),
        resource_api_version: ApiVersion::V3 as i32,
        ..Default::default()
    })
}

/// Builds a listener bound to `addresses`. Returns `None` if there is no valid address.
pub(super) fn bound_listener(addresses: &[String]) -> Option<Listener> {
    let mut addresses = addresses.iter().filter_map(|text| text.parse().ok());
    let first = address(addresses.next()?);
    let additional = |addr| AdditionalAddress {
        address: address(addr),
    };
    Some(Listener {
        address: first,
        additional_addresses: addresses.map(additional).collect(),
        ..Default::default()
    })
}

pub(super) fn cidr_range(address: IpAddr, length: u8) -> CidrRange {
    CidrRange {
        address_prefix: address.to_string(),
        prefix_len: uint32(u32::from(length)),
    }
}

/// Returns the source of a filter config that is fetched by ECDS.
pub(super) fn ecds_source(type_url: String) -> ExtensionConfigSource {
    ExtensionConfigSource {
        config_source: ads(),
        type_urls: vec![type_url],
        ..Default::default()
    }
}

/// Builds a network filter that fetches its config by ECDS, under the filter's name.
pub(super) fn ecds_filter(name: String, type_url: String) -> Filter {
    Filter {
        name,
        config_type: Some(filter::ConfigType::ConfigDiscovery(ecds_source(type_url))),
    }
}

/// Builds a TCP proxy filter that forwards to a cluster.
pub(super) fn tcp_proxy(stat_prefix: &str, cluster: &str) -> Filter {
    logged_tcp_proxy(stat_prefix, cluster, Vec::new())
}

/// Builds a TCP proxy filter with an access log.
pub(super) fn logged_tcp_proxy(
    stat_prefix: &str,
    cluster: &str,
    access_log: Vec<AccessLog>,
) -> Filter {
    let proxy = TcpProxy {
        access_log,
        stat_prefix: stat_prefix.to_owned(),
        cluster_specifier: Some(ClusterSpecifier::Cluster(cluster.to_owned())),
        max_connect_attempts: None,
    };
    network_filter(TCP_PROXY, &proxy)
}

/// Builds a TCP proxy filter that forwards to meshed endpoints.
pub(super) fn mesh_tcp_proxy(stat_prefix: &str, cluster: &str) -> Filter {
    let specifier = ClusterSpecifier::Cluster(cluster.to_owned());
    network_filter(TCP_PROXY, &mesh_tcp_config(stat_prefix, specifier))
}

/// Returns that filter's configuration. It connects again, because a server closes a connection to
/// an application's port if the ClientHello is late. Changing that with `mtls.port` would drain the
/// listener.
pub(super) fn mesh_tcp_config(stat_prefix: &str, to: ClusterSpecifier) -> TcpProxy {
    TcpProxy {
        stat_prefix: stat_prefix.to_owned(),
        cluster_specifier: Some(to),
        max_connect_attempts: uint32(3),
        ..Default::default()
    }
}

/// Builds the listener filter that restores a redirected connection's original destination.
pub(super) fn original_destination() -> ListenerFilter {
    listener_filter("envoy.filters.listener.original_dst", &OriginalDst {}, None)
}

/// Builds a TLS inspector for connections to `port`, or for all connections if `None`.
pub(super) fn tls_inspector(port: Option<u16>) -> ListenerFilter {
    listener_filter(
        "envoy.filters.listener.tls_inspector",
        &TlsInspector {},
        port.map(|port| other_ports(&[port])),
    )
}

/// Builds an HTTP inspector for connections to `ports`, or for all connections if `None`.
pub(super) fn http_inspector(ports: Option<&[u16]>) -> ListenerFilter {
    listener_filter(
        "envoy.filters.listener.http_inspector",
        &HttpInspector {},
        ports.map(other_ports),
    )
}

/// Sets the detection timeout, after which a silent client is assumed to wait for the server.
pub(super) fn set_detect_timeout(listener: &mut Listener) {
    listener.listener_filters_timeout = Some(proto_duration(DETECT_TIMEOUT));
    listener.continue_on_listener_filters_timeout = true;
}

fn listener_filter<M: Name>(
    name: &str,
    config: &M,
    filter_disabled: Option<ListenerFilterChainMatchPredicate>,
) -> ListenerFilter {
    ListenerFilter {
        name: name.to_owned(),
        config_type: Some(listener_filter::ConfigType::TypedConfig(pack(config))),
        filter_disabled,
    }
}

/// Builds a predicate that matches connections to any port except `ports`.
fn other_ports(ports: &[u16]) -> ListenerFilterChainMatchPredicate {
    let predicate = |rule| ListenerFilterChainMatchPredicate { rule: Some(rule) };
    let port = |port: &u16| {
        let start = i32::from(*port);
        predicate(Rule::DestinationPortRange(Int32Range {
            start,
            end: start + 1,
        }))
    };
    let inside = match ports {
        [one] => port(one),
        several => predicate(Rule::OrMatch(MatchSet {
            rules: several.iter().map(port).collect(),
        })),
    };
    predicate(Rule::NotMatch(Box::new(inside)))
}
