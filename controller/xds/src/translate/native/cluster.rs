//! CDS for the native proxy: the cluster of a service port.

use std::sync::Arc;

use xds_api::envoy::config::cluster::v3::{CircuitBreakers, Cluster};
use xds_api::maille::v1::{self, Destination, Protocol};

use super::egress::tls_message;
use crate::names::ServicePortRef;
use crate::translate::TranslatedResource;
use crate::translate::messages::{duration, metadata};
use crate::translate::upstream::cluster::{
    base_eds_cluster, closest_lb_policy, eds_resource, thresholds, to_outlier_detection,
};
use crate::translate::upstream::external::OriginatedTls;
use crate::translate::upstream::policy::{PortBalancer, PortPolicy, policy};
use crate::translate::upstream::protocol::protocol_of;
use controller_model::Mesh;
use controller_model::kinds::backend_tls_policy::BackendTlsPolicy;
use controller_model::kinds::traffic_policy::Algorithm;

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
) -> Option<TranslatedResource> {
    mesh.service_port(&port.service, port.port)?;
    let (mut policy, external) = (policy(mesh, port), super::egress::cluster(mesh, port));
    super::remote::adjust_ejection(mesh, port, &mut policy);
    // An endpoint of an external cluster stands for many servers, so it is never ejected.
    policy.ejection = policy.ejection.filter(|_| external.is_none());
    let tls = mesh.service_tls_policy(&port.service, port.port);
    let extras = Destination {
        external,
        egress_gateway: super::egress::gateway(mesh, port),
        slow_start: policy.balancer.slow_start.map(duration),
        affinity_timeout: policy.affinity_timeout.map(duration),
        gateway_tls: tls.map(|tls| service_tls(mesh, tls)),
        sidecars_originate_tls: mesh.sidecar_tls_policy(&port.service, port.port).is_some(),
        is_http2: matches!(
            protocol_of(mesh, port),
            Some(Protocol::Http2 | Protocol::Grpc)
        ),
        ..Destination::default()
    };
    Some(eds_cluster(name, port, &policy, extras))
}

/// Translates a Service's TLS policy. An unusable one fails requests, even without verification.
pub(super) fn service_tls(mesh: &Mesh, policy: &BackendTlsPolicy) -> v1::TlsOrigination {
    let tls = OriginatedTls::new(mesh, policy);
    v1::TlsOrigination {
        skip_verification: tls.roots.is_some() && policy.spec.skips_verification(),
        ..tls_message(tls)
    }
}

/// Builds an EDS cluster that follows `policy` and reports metrics under `port`. `extras` has the
/// fields of the metadata that neither determines.
pub(super) fn eds_cluster(
    name: Arc<str>,
    port: &ServicePortRef,
    policy: &PortPolicy,
    extras: Destination,
) -> TranslatedResource {
    let destination = Destination {
        namespace: port.service.namespace.clone(),
        service: port.service.name.clone(),
        port: u32::from(port.port),
        balancer: balancer(&policy.balancer) as i32,
        hash_header: hash_header(&policy.balancer),
        opaque_needs_healthy: policy.opaque_needs_healthy,
        closes_connections: policy.closes_connections,
        last_connect_timeout: policy.last_connect_timeout.map(duration),
        ..extras
    };
    let cluster = Cluster {
        connect_timeout: Some(duration(policy.connect_timeout)),
        lb_policy: closest_lb_policy(&policy.balancer) as i32,
        circuit_breakers: thresholds(policy).map(|thresholds| CircuitBreakers {
            thresholds: vec![thresholds],
        }),
        outlier_detection: policy.ejection.as_ref().map(to_outlier_detection),
        metadata: metadata(&destination),
        ..base_eds_cluster(&name)
    };
    eds_resource(name.clone(), &cluster, name, None)
}

fn balancer(balancer: &PortBalancer) -> v1::Balancer {
    match balancer.algorithm {
        Algorithm::PeakEwma => v1::Balancer::PeakEwma,
        Algorithm::LeastRequest => v1::Balancer::LeastRequest,
        Algorithm::RoundRobin => v1::Balancer::RoundRobin,
        Algorithm::RingHash => v1::Balancer::RingHash,
        Algorithm::Maglev => v1::Balancer::Maglev,
    }
}

fn hash_header(balancer: &PortBalancer) -> String {
    let header = balancer
        .hash_header
        .clone()
        .filter(|_| balancer.algorithm.uses_hash());
    header.unwrap_or_default()
}
