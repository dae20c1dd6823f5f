//! EDS for the native proxy: the endpoints of a service port. They have priorities only if the
//! service sets a traffic distribution.

use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::core::v3::HealthStatus;
use xds_api::envoy::config::endpoint::v3::lb_endpoint::HostIdentifier;
use xds_api::envoy::config::endpoint::v3::{self as envoy, LbEndpoint};
use xds_api::maille::v1::{self, EndpointExtra};

use super::super::TranslatedResource;
use super::super::any::metadata;
use super::super::{locality, upstream};
use crate::model::{Health, Mesh, MeshMode, ServiceEndpoint};
use crate::xds::names::ServicePortRef;

/// Translates a port's endpoints, prioritized for clients in the given locality.
pub(in crate::xds::translate) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client_locality: &str,
) -> Option<TranslatedResource> {
    locality::endpoints(mesh, name, port, client_locality, lb_endpoint)
}

/// Converts an endpoint. Returns `None` while its health is unknown, so that it gets no traffic.
pub(super) fn lb_endpoint(endpoint: &ServiceEndpoint) -> Option<LbEndpoint> {
    let health = match endpoint.health {
        Health::Unknown => return None,
        Health::Healthy => HealthStatus::Healthy,
        Health::Unhealthy => HealthStatus::Unhealthy,
    };
    let addr = SocketAddr::new(*endpoint.addresses.first()?, endpoint.port);
    let host = envoy::Endpoint {
        address: upstream::address(addr),
        ..Default::default()
    };
    let extra = EndpointExtra {
        namespace: endpoint.name.namespace.clone(),
        workload: endpoint.name.name.clone(),
        mesh: mesh_mode(endpoint.mesh) as i32,
        mesh_port: u32::from(endpoint.mesh_port),
        identity: endpoint.identity.clone(),
        cluster: String::new(),
        network: String::new(),
    };
    Some(LbEndpoint {
        host_identifier: Some(HostIdentifier::Endpoint(host)),
        health_status: health as i32,
        metadata: metadata(&extra),
        load_balancing_weight: None,
    })
}

fn mesh_mode(mode: MeshMode) -> v1::Mesh {
    match mode {
        MeshMode::None => v1::Mesh::None,
        MeshMode::Native => v1::Mesh::Native,
        MeshMode::Envoy => v1::Mesh::Envoy,
        MeshMode::Grpc => v1::Mesh::Grpc,
    }
}
