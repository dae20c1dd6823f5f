//! CDS for Envoy: service clusters (mTLS to meshed endpoints, plaintext to others), local
//! application clusters, and the passthrough and blackhole clusters.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use prost::Name as MessageName;
use xds_api::application_ports::MAX_CONNECTION_AGE;
use xds_api::envoy::config::cluster::v3::circuit_breakers::Thresholds;
use xds_api::envoy::config::cluster::v3::cluster::{
    ClusterDiscoveryType, CommonLbConfig, DiscoveryType, EdsClusterConfig, LbPolicy,
    TransportSocketMatch,
};
use xds_api::envoy::config::cluster::v3::{CircuitBreakers, Cluster, OutlierDetection};
use xds_api::envoy::config::core::v3::HttpProtocolOptions as CommonHttpOptions;
use xds_api::envoy::config::core::v3::{Http1ProtocolOptions, Http2ProtocolOptions};
use xds_api::envoy::config::endpoint::v3::{ClusterLoadAssignment, LocalityLbEndpoints};
use xds_api::envoy::extensions::upstreams::http::v3::HttpProtocolOptions;
use xds_api::envoy::extensions::upstreams::http::v3::http_protocol_options::explicit_http_config::ProtocolConfig;
use xds_api::envoy::extensions::upstreams::http::v3::http_protocol_options::{
    ExplicitHttpConfig, UpstreamProtocolOptions, UseDownstreamHttpConfig,
};
use xds_api::envoy::r#type::v3::Percent;
use xds_api::google::protobuf::{Any, Struct};
use xds_api::maille::v1::Protocol;

use super::endpoints::mtls_match;
use super::http::http2_options;
use super::origination::unmeshed_socket;
use super::tls::{raw_buffer, upstream};
use super::{
    BLACKHOLE, COLLECTOR_SUFFIX, GRPC_CHECK_SUFFIX, HTTP_CHECK_SUFFIX, OPAQUE_ALPN, OPAQUE_SUFFIX,
    PASSTHROUGH, application_address, chain, envoy_instance, external_auth, opaque_cluster, pod,
};
use crate::names::{self, AppClusterName, PodPort, ServicePortRef};
use crate::translate::TranslatedResource;
use crate::translate::messages::{duration, pack, proto_duration, uint32};
use crate::translate::upstream::cluster::{
    BUDGET_PERCENT, base_eds_cluster, closest_lb_policy, eds_resource, retry_budget, slow_start,
    thresholds, to_outlier_detection,
};
use crate::translate::upstream::endpoint_at;
use crate::translate::upstream::policy::{PortPolicy, policy};
use crate::translate::upstream::protocol::{may_be_opaque, protocol, protocol_of};
use crate::translate::workload::{protocols, trace};
use controller_model::kinds::MtlsPort;
use controller_model::kinds::traffic_policy::{Algorithm, RetryBudget};
use controller_model::{Mesh, MeshMode, in_namespace};

/// Connect timeout for the local application and for destinations outside the mesh.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrent retries allowed when an endpoint disappears. With Envoy's default of three, the
/// remaining requests would fail.
const MIN_RETRY_CONCURRENCY: u32 = 100;
/// Percentage of detected outliers that are ejected.
const ENFORCE_PERCENT: u32 = 100;
/// Panic threshold in percent: with fewer healthy endpoints, Envoy uses all of them. This is the
/// lowest value that Envoy supports. At the default of 50, requests would go to new, unready pods
/// as soon as they outnumber the others. 0 turns that off.
const PANIC_THRESHOLD: f64 = 1.0;

pub(super) fn translate(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    match &*name {
        PASSTHROUGH => Some(original_destination(name)),
        BLACKHOLE => Some(blackhole(name)),
        text => {
            if let Some(application) = AppClusterName::parse(text) {
                return local_application(mesh, name, &application);
            }
            if let Some(port) = text.strip_suffix(COLLECTOR_SUFFIX) {
                return collector(mesh, name.clone(), &ServicePortRef::parse(port)?);
            }
            for (suffix, is_grpc) in [(HTTP_CHECK_SUFFIX, false), (GRPC_CHECK_SUFFIX, true)] {
                if let Some(port) = text.strip_suffix(suffix) {
                    return internal(mesh, name.clone(), &ServicePortRef::parse(port)?, is_grpc);
                }
            }
            let (port, opaque) = match text.strip_suffix(OPAQUE_SUFFIX) {
                Some(port) => (port, true),
                None => (text, false),
            };
            match PodPort::parse(port) {
                Some(pod) => pod::cluster(mesh, name, &pod, opaque),
                None => service(mesh, name.clone(), &ServicePortRef::parse(port)?, opaque),
            }
        }
    }
}

/// Builds circuit breakers with only the given limits. Envoy defaults each unset limit to 1,024.
fn unlimited_by_default(mut thresholds: Thresholds) -> CircuitBreakers {
    let limits = [
        &mut thresholds.max_connections,
        &mut thresholds.max_pending_requests,
        &mut thresholds.max_requests,
    ];
    for limit in limits {
        *limit = limit.or(uint32(u32::MAX));
    }
    CircuitBreakers {
        thresholds: vec![thresholds],
    }
}

/// Builds a policy's circuit breakers. Connect failures are always retried, but Envoy counts them
/// against the same retry budget as configured retries.
pub(super) fn circuit_breakers(policy: &PortPolicy) -> CircuitBreakers {
    let mut thresholds = thresholds(policy).unwrap_or_default();
    let configured = policy.retries.as_ref().and_then(|retries| retries.budget);
    if configured.is_none() {
        thresholds.retry_budget = Some(retry_budget(Some(RetryBudget {
            percent: BUDGET_PERCENT,
            min_concurrency: Some(MIN_RETRY_CONCURRENCY),
        })));
    }
    unlimited_by_default(thresholds)
}

/// Translates the cluster of a service port.
fn service(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    opaque: bool,
) -> Option<TranslatedResource> {
    let protocol = protocol_of(mesh, port)?;
    if opaque && !may_be_opaque(protocol) {
        return None;
    }
    let policy = policy(mesh, port);
    Some(eds_cluster(
        mesh,
        name,
        port,
        port.resource(),
        &policy,
        opaque,
    ))
}

/// Translates the trace collector's cluster.
fn collector(mesh: &Mesh, name: Arc<str>, port: &ServicePortRef) -> Option<TranslatedResource> {
    if trace::collector(mesh).as_ref() != Some(port) {
        return None;
    }
    internal(mesh, name, port, true)
}

/// Translates a cluster for Envoy's own requests. The port's ordinary cluster would send them as
/// HTTP/1, and count them as the workload's traffic.
fn internal(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    is_grpc: bool,
) -> Option<TranslatedResource> {
    mesh.service_port(&port.service, port.port)?;
    let endpoints = port.resource();
    let (protocol, http_filters) = if is_grpc {
        (
            ProtocolConfig::Http2ProtocolOptions(Http2ProtocolOptions::default()),
            Vec::new(),
        )
    } else {
        (
            ProtocolConfig::HttpProtocolOptions(Http1ProtocolOptions::default()),
            external_auth::http_check_filters(),
        )
    };
    let options = HttpProtocolOptions {
        upstream_protocol_options: Some(explicit_protocol(protocol)),
        http_filters,
        common_http_protocol_options: connection_age(mesh),
    };
    let cluster = Cluster {
        alt_stat_name: String::new(),
        typed_extension_protocol_options: pack_options(&options),
        ..eds_cluster_config(mesh, &name, port, &endpoints, &policy(mesh, port), false)
    };
    let peers = names::peers_secret(&port.service);
    Some(eds_resource(name, &cluster, endpoints, Some(peers)))
}

/// Builds an EDS cluster that follows `policy`, reports stats under `port` and accepts only that
/// service's identities.
pub(super) fn eds_cluster(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    endpoints: Arc<str>,
    policy: &PortPolicy,
    opaque: bool,
) -> TranslatedResource {
    let cluster = eds_cluster_config(mesh, &name, port, &endpoints, policy, opaque);
    let peers = names::peers_secret(&port.service);
    eds_resource(name, &cluster, endpoints, Some(peers))
}

/// Returns the options that let a changed firewall rule apply to pooled connections.
fn connection_age(mesh: &Mesh) -> Option<CommonHttpOptions> {
    (mesh.mtls_port() >= MtlsPort::PreferApplication).then(|| CommonHttpOptions {
        max_connection_duration: Some(proto_duration(MAX_CONNECTION_AGE)),
        ..Default::default()
    })
}

fn eds_cluster_config(
    mesh: &Mesh,
    name: &str,
    port: &ServicePortRef,
    endpoints: &str,
    policy: &PortPolicy,
    opaque: bool,
) -> Cluster {
    let stat_name = if opaque {
        opaque_cluster(port)
    } else {
        port.to_string()
    };
    let eds = EdsClusterConfig {
        eds_config: chain::ads(),
        service_name: endpoints.to_owned(),
    };
    let mut balancer = policy.balancer.clone();
    // Envoy has no `peakEwma`, and its `leastRequest` prefers a replica that fails quickly.
    if balancer.algorithm == Algorithm::PeakEwma {
        balancer.algorithm = Algorithm::RoundRobin;
    }
    let alpn: &[&str] = if opaque { &[OPAQUE_ALPN] } else { &[] };
    Cluster {
        alt_stat_name: if name == stat_name {
            String::new()
        } else {
            stat_name
        },
        eds_cluster_config: Some(eds),
        connect_timeout: Some(duration(policy.connect_timeout)),
        lb_policy: closest_lb_policy(&balancer) as i32,
        lb_config: slow_start(&balancer),
        circuit_breakers: Some(circuit_breakers(policy)),
        common_lb_config: Some(CommonLbConfig {
            healthy_panic_threshold: Some(Percent {
                value: if opaque && policy.opaque_needs_healthy {
                    0.0
                } else {
                    PANIC_THRESHOLD
                },
            }),
            // By default, Envoy delays endpoint health changes by up to a second.
            update_merge_window: Some(proto_duration(Duration::ZERO)),
        }),
        outlier_detection: policy.ejection.as_ref().map(|ejection| OutlierDetection {
            enforcing_consecutive_gateway_failure: uint32(ENFORCE_PERCENT),
            // Disable Envoy's default success rate ejection, which needs no consecutive failures.
            enforcing_success_rate: uint32(0),
            ..to_outlier_detection(ejection)
        }),
        transport_socket_matches: vec![
            TransportSocketMatch {
                name: "mesh".to_owned(),
                r#match: Some(mtls_match()),
                transport_socket: Some(upstream(&port.service, alpn)),
            },
            TransportSocketMatch {
                name: "clear".to_owned(),
                r#match: Some(Struct::default()),
                // An opaque connection may carry the application's own TLS.
                transport_socket: Some(if opaque {
                    raw_buffer()
                } else {
                    unmeshed_socket(mesh, port)
                }),
            },
        ],
        typed_extension_protocol_options: if opaque {
            BTreeMap::new()
        } else {
            pack_options(&HttpProtocolOptions {
                upstream_protocol_options: Some(service_protocol(mesh, port)),
                common_http_protocol_options: connection_age(mesh),
                ..Default::default()
            })
        },
        ..base_eds_cluster(name)
    }
}

/// Returns the HTTP version for a port's endpoints. A sidecar converts requests for its
/// application, so only `Workload`s without one need their declared protocol. Envoy has one for a
/// whole cluster.
fn service_protocol(mesh: &Mesh, port: &ServicePortRef) -> UpstreamProtocolOptions {
    // This spares a Service of pods the list of its endpoints.
    let has_workloads = in_namespace(mesh.workloads(), &port.service.namespace)
        .next()
        .is_some();
    if !has_workloads {
        return downstream_protocol();
    }
    let mut unmeshed = mesh.endpoints(&port.service, port.port);
    unmeshed.retain(|endpoint| endpoint.mesh == MeshMode::None);
    let all_speak = |protocols: &[Protocol]| {
        let mut declared = unmeshed.iter().map(|endpoint| protocol(endpoint.protocol));
        !unmeshed.is_empty() && declared.all(|declared| protocols.contains(&declared))
    };
    if all_speak(&[Protocol::Http1]) {
        explicit_protocol(ProtocolConfig::HttpProtocolOptions(
            Http1ProtocolOptions::default(),
        ))
    } else if all_speak(&[Protocol::Http2, Protocol::Grpc]) {
        explicit_protocol(ProtocolConfig::Http2ProtocolOptions(http2_options()))
    } else {
        downstream_protocol()
    }
}

/// Translates the cluster of the application behind an Envoy.
fn local_application(
    mesh: &Mesh,
    name: Arc<str>,
    application: &AppClusterName,
) -> Option<TranslatedResource> {
    let workload = &application.workload;
    let instance = envoy_instance(mesh, workload)?;
    let address = application_address(instance, application.port)?;
    let declared = protocols(Some(instance), mesh.workload(workload));
    let options = match declared.get(&application.port)? {
        Protocol::Http1 => Some(explicit_protocol(ProtocolConfig::HttpProtocolOptions(
            Http1ProtocolOptions::default(),
        ))),
        Protocol::Http2 | Protocol::Grpc => Some(explicit_protocol(
            ProtocolConfig::Http2ProtocolOptions(http2_options()),
        )),
        Protocol::Detect | Protocol::Http => Some(downstream_protocol()),
        Protocol::Tcp | Protocol::Tls => None,
    };
    let destination = if application.is_plaintext {
        Cluster {
            lb_policy: LbPolicy::ClusterProvided as i32,
            ..base_cluster(&name, DiscoveryType::OriginalDst)
        }
    } else {
        Cluster {
            load_assignment: Some(single_endpoint(&name, address)),
            ..base_cluster(&name, DiscoveryType::Static)
        }
    };
    let cluster = Cluster {
        typed_extension_protocol_options: options.map(protocol_options).unwrap_or_default(),
        ..destination
    };
    Some(TranslatedResource::leaf(name, &cluster))
}

fn original_destination(name: Arc<str>) -> TranslatedResource {
    let cluster = Cluster {
        lb_policy: LbPolicy::ClusterProvided as i32,
        ..base_cluster(&name, DiscoveryType::OriginalDst)
    };
    TranslatedResource::leaf(name, &cluster)
}

fn blackhole(name: Arc<str>) -> TranslatedResource {
    let cluster = base_cluster(&name, DiscoveryType::Static);
    TranslatedResource::leaf(name, &cluster)
}

pub(super) fn base_cluster(name: &str, discovery: DiscoveryType) -> Cluster {
    Cluster {
        name: name.to_owned(),
        cluster_discovery_type: Some(ClusterDiscoveryType::Type(discovery as i32)),
        connect_timeout: Some(proto_duration(CONNECT_TIMEOUT)),
        circuit_breakers: Some(unlimited_by_default(Thresholds::default())),
        ..Default::default()
    }
}

fn single_endpoint(cluster: &str, address: SocketAddr) -> ClusterLoadAssignment {
    ClusterLoadAssignment {
        cluster_name: cluster.to_owned(),
        endpoints: vec![LocalityLbEndpoints {
            lb_endpoints: vec![endpoint_at(address, String::new())],
            ..Default::default()
        }],
    }
}

/// Uses the downstream HTTP version upstream. Over TLS, ALPN then announces it.
pub(super) fn downstream_protocol() -> UpstreamProtocolOptions {
    UpstreamProtocolOptions::UseDownstreamProtocolConfig(UseDownstreamHttpConfig {
        http_protocol_options: None,
        http2_protocol_options: Some(http2_options()),
    })
}

fn explicit_protocol(protocol: ProtocolConfig) -> UpstreamProtocolOptions {
    UpstreamProtocolOptions::ExplicitHttpConfig(ExplicitHttpConfig {
        protocol_config: Some(protocol),
    })
}

pub(super) fn protocol_options(options: UpstreamProtocolOptions) -> BTreeMap<String, Any> {
    pack_options(&HttpProtocolOptions {
        upstream_protocol_options: Some(options),
        ..Default::default()
    })
}

fn pack_options(options: &HttpProtocolOptions) -> BTreeMap<String, Any> {
    BTreeMap::from([(HttpProtocolOptions::full_name(), pack(options))])
}
