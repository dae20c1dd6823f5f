//! CDS for gRPC: the cluster of a service port. Policies map to the closest gRPC feature.

use std::sync::Arc;

use xds_api::envoy::config::cluster::v3::circuit_breakers::Thresholds;
use xds_api::envoy::config::cluster::v3::cluster::LbPolicy;
use xds_api::envoy::config::cluster::v3::{CircuitBreakers, Cluster, OutlierDetection};

use super::tls::upstream;
use super::{BLACKHOLE, upstream_endpoints};
use crate::names::ServicePortRef;
use crate::translate::TranslatedResource;
use crate::translate::messages::{self_source, uint32};
use crate::translate::upstream::cluster::{base_eds_cluster, eds_resource, to_outlier_detection};
use crate::translate::upstream::identities;
use crate::translate::upstream::policy::policy;
use crate::translate::upstream::protocol::protocol_of;
use controller_model::Mesh;
use controller_model::kinds::traffic_policy::Ejection;

/// Failure percentage above which gRPC ejects an endpoint: it failed for the whole interval.
const FAILURE_THRESHOLD: u32 = 99;
/// Minimum cluster size for ejection, so that a sole endpoint is never ejected.
const MIN_HOSTS: u32 = 2;
/// Percentage of detected outliers that are ejected.
const ENFORCE_PERCENT: u32 = 100;

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
) -> Option<TranslatedResource> {
    protocol_of(mesh, port)?;
    let policy = policy(mesh, port);
    let selected = upstream_endpoints(mesh, port);
    let lb_policy = if policy.balancer.algorithm.uses_hash() {
        LbPolicy::RingHash
    } else {
        LbPolicy::RoundRobin
    };
    let breakers = |limit: u32| CircuitBreakers {
        thresholds: vec![Thresholds {
            max_requests: uint32(limit),
            ..Default::default()
        }],
    };
    let cluster = Cluster {
        lb_policy: lb_policy as i32,
        circuit_breakers: policy.limits.max_requests.map(breakers),
        outlier_detection: policy.ejection.as_ref().map(outlier_detection),
        transport_socket: (!selected.plaintext)
            .then(|| upstream(identities(mesh, selected.endpoints))),
        ..base_cluster(&name)
    };
    Some(eds_resource(name.clone(), &cluster, name, None))
}

/// Builds the cluster that fails requests immediately. gRPC would wait for a missing cluster.
pub(super) fn blackhole(mesh: &Mesh) -> TranslatedResource {
    let cluster = Cluster {
        transport_socket: Some(upstream(identities(mesh, []))),
        ..base_cluster(BLACKHOLE)
    };
    eds_resource(BLACKHOLE.into(), &cluster, BLACKHOLE.into(), None)
}

fn base_cluster(name: &str) -> Cluster {
    Cluster {
        lrs_server: Some(self_source()),
        ..base_eds_cluster(name)
    }
}

/// Approximates consecutive errors, which gRPC does not count: ejects an endpoint that had at least
/// that many calls in an interval and failed them all.
fn outlier_detection(ejection: &Ejection) -> OutlierDetection {
    let general = to_outlier_detection(ejection);
    OutlierDetection {
        interval: general.interval,
        base_ejection_time: general.base_ejection_time,
        max_ejection_time: general.max_ejection_time,
        max_ejection_percent: general.max_ejection_percent,
        enforcing_success_rate: uint32(0),
        failure_percentage_threshold: uint32(FAILURE_THRESHOLD),
        enforcing_failure_percentage: uint32(ENFORCE_PERCENT),
        failure_percentage_minimum_hosts: uint32(MIN_HOSTS),
        failure_percentage_request_volume: uint32(ejection.consecutive_errors),
        ..Default::default()
    }
}
