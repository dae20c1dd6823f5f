//! EDS for gRPC: the endpoints of a service port. Unhealthy endpoints are omitted, as gRPC would
//! ignore them. It also ignores a locality without a weight.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::config::core::v3::HealthStatus;
use xds_api::envoy::config::endpoint::v3::lb_endpoint::HostIdentifier;
use xds_api::envoy::config::endpoint::v3::{
    ClusterLoadAssignment, Endpoint as EnvoyEndpoint, LbEndpoint, LocalityLbEndpoints,
};
use xds_api::resource::Resource;

use super::super::any::uint32;
use super::super::protocol::protocol_of;
use super::super::{TranslatedResource, locality, upstream};
use super::{BLACKHOLE, upstream_endpoints};
use crate::model::{Health, Mesh, MeshMode, ServiceEndpoint};
use crate::xds::names::ServicePortRef;

/// Translates a port's endpoints, prioritized for clients in the given locality.
pub(in crate::xds::translate) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client_locality: &str,
) -> Option<TranslatedResource> {
    protocol_of(mesh, port)?;
    let mut endpoints = upstream_endpoints(mesh, port).endpoints;
    // Workloads on a host share its mesh port, and gRPC NACKs an assignment with a duplicate
    // address.
    let mut seen = BTreeSet::new();
    // Draining endpoints come last, so that none displaces a ready one at the same address.
    endpoints.sort_by_key(|endpoint| endpoint.draining);
    let may_serve =
        |endpoint: &ServiceEndpoint| endpoint.health == Health::Healthy || endpoint.draining;
    endpoints
        .retain(|endpoint| may_serve(endpoint) && seen.insert(upstream::dial_address(endpoint)));
    let groups = locality::prioritized(mesh, port, client_locality, endpoints, lb_endpoint);
    Some(assignment(name, groups.into_iter().map(weighted).collect()))
}

/// Builds the empty assignment of the blackhole cluster.
pub(super) fn blackhole() -> TranslatedResource {
    assignment(BLACKHOLE.into(), Vec::new())
}

fn assignment(name: Arc<str>, endpoints: Vec<LocalityLbEndpoints>) -> TranslatedResource {
    let assignment = ClusterLoadAssignment {
        cluster_name: name.to_string(),
        endpoints,
    };
    TranslatedResource::new(Resource::new(name, &assignment), Vec::new())
}

/// Weights a locality by its endpoint count, to share load within a priority.
fn weighted(group: LocalityLbEndpoints) -> LocalityLbEndpoints {
    LocalityLbEndpoints {
        // gRPC rejects a missing locality but accepts an empty one.
        locality: Some(group.locality.unwrap_or_default()),
        load_balancing_weight: uint32(u32::try_from(group.lb_endpoints.len()).unwrap_or(u32::MAX)),
        ..group
    }
}

fn lb_endpoint(endpoint: &ServiceEndpoint) -> Option<LbEndpoint> {
    let hostname = match endpoint.mesh {
        MeshMode::None => String::new(),
        _ => upstream::sni(endpoint.port),
    };
    let host = EnvoyEndpoint {
        address: upstream::address(upstream::dial_address(endpoint)?),
        hostname,
    };
    Some(LbEndpoint {
        host_identifier: Some(HostIdentifier::Endpoint(host)),
        health_status: HealthStatus::Healthy as i32,
        ..Default::default()
    })
}
