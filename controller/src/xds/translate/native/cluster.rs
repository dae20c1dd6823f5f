//! CDS for the native proxy: the cluster of a service port.

use std::sync::Arc;

use xds_api::envoy::config::cluster::v3::cluster::{
    ClusterDiscoveryType, DiscoveryType, EdsClusterConfig,
};
use xds_api::envoy::config::cluster::v3::{CircuitBreakers, Cluster};
use xds_api::maille::v1::{self, Destination};
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::super::TranslatedResource;
use super::super::any::{ads, duration, metadata};
use super::super::cluster_policy::{closest_lb_policy, thresholds, to_outlier_detection};
use super::super::policy::{PortPolicy, policy};
use crate::model::Mesh;
use crate::model::kinds::traffic_policy::{Algorithm, Balancer};
use crate::xds::names::ServicePortRef;

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
) -> Option<TranslatedResource> {
    mesh.services()
        .get(&port.service)?
        .object
        .spec
        .port(port.port)?;
    Some(eds_cluster(name, port, &policy(mesh, port)))
}

/// Builds an EDS cluster that follows `policy` and reports metrics under `port`.
pub(super) fn eds_cluster(
    name: Arc<str>,
    port: &ServicePortRef,
    policy: &PortPolicy,
) -> TranslatedResource {
    let destination = Destination {
        namespace: port.service.namespace.clone(),
        service: port.service.name.clone(),
        port: u32::from(port.port),
        balancer: balancer(&policy.balancer) as i32,
        hash_header: hash_header(&policy.balancer),
    };
    let eds = EdsClusterConfig {
        eds_config: ads(),
        service_name: String::new(),
    };
    let cluster = Cluster {
        name: name.to_string(),
        cluster_discovery_type: Some(ClusterDiscoveryType::Type(DiscoveryType::Eds as i32)),
        eds_cluster_config: Some(eds),
        connect_timeout: Some(duration(policy.connect_timeout)),
        lb_policy: closest_lb_policy(&policy.balancer) as i32,
        circuit_breakers: thresholds(policy).map(|thresholds| CircuitBreakers {
            thresholds: vec![thresholds],
        }),
        outlier_detection: policy.ejection.as_ref().map(to_outlier_detection),
        metadata: metadata(&destination),
        ..Default::default()
    };
    let resource = Resource::new(name.clone(), &cluster).with_endpoints(name.clone());
    TranslatedResource::new(resource, vec![(TypeUrl::Endpoints, name)])
}

fn balancer(balancer: &Balancer) -> v1::Balancer {
    match balancer.algorithm {
        Algorithm::PeakEwma => v1::Balancer::PeakEwma,
        Algorithm::LeastRequest => v1::Balancer::LeastRequest,
        Algorithm::RoundRobin => v1::Balancer::RoundRobin,
        Algorithm::RingHash => v1::Balancer::RingHash,
        Algorithm::Maglev => v1::Balancer::Maglev,
    }
}

fn hash_header(balancer: &Balancer) -> String {
    let header = balancer
        .hash_header
        .clone()
        .filter(|_| balancer.algorithm.uses_hash());
    header.unwrap_or_default()
}
