//! EDS for the native proxy: the endpoints of a service port. They have priorities only if the
//! service sets a traffic distribution.

use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::core::v3::HealthStatus;
use xds_api::envoy::config::endpoint::v3::{LbEndpoint, LocalityLbEndpoints};
use xds_api::maille::v1::{self, EndpointExtra};

use crate::names::ServicePortRef;
use crate::translate::TranslatedResource;
use crate::translate::messages::{locality, metadata};
use crate::translate::upstream::locality::{assign_priorities, eligible};
use crate::translate::upstream::policy::policy;
use crate::translate::upstream::protocol::protocol;
use crate::translate::upstream::{assignment, endpoint_at, health_status};
use controller_model::upgrade::BALANCING_LEVEL;
use controller_model::{Health, Mesh, MeshMode, ServiceEndpoint};

/// Builds the EDS resource for clients at a location. Returns `None` if the port does not exist.
pub(crate) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client: &str,
) -> Option<TranslatedResource> {
    mesh.service_port(&port.service, port.port)?;
    let local = mesh.endpoints(&port.service, port.port);
    let mut located = eligible(mesh, port, client, local, lb_endpoint);
    if policy(mesh, port).closes_connections {
        // A client closes the connections of every endpoint that it does not find here.
        for endpoint in mesh.departed_endpoints(&port.service, port.port) {
            if endpoint.health == Health::Healthy
                && let Some(mut converted) = lb_endpoint(&endpoint)
            {
                converted.health_status = HealthStatus::Draining as i32;
                located.push((endpoint.locality, converted));
            }
        }
    }
    let mut unprioritized = Vec::new();
    for (zone, lb_endpoints) in super::remote::endpoints(mesh, port) {
        if mesh.level() < BALANCING_LEVEL {
            unprioritized.push(LocalityLbEndpoints {
                locality: locality(zone),
                lb_endpoints,
                ..Default::default()
            });
        } else {
            // The proxy orders by failover rank first, so a near peer does not displace this mesh.
            located.extend(lb_endpoints.into_iter().map(|it| (zone.to_owned(), it)));
        }
    }
    let mut groups = assign_priorities(mesh, port, client, located);
    groups.append(&mut unprioritized);
    Some(assignment(name, groups))
}

/// Converts an endpoint. Returns `None` while its health is unknown, so that it gets no traffic.
pub(crate) fn lb_endpoint(endpoint: &ServiceEndpoint) -> Option<LbEndpoint> {
    let health = health_status(endpoint)?;
    let addr = SocketAddr::new(*endpoint.addresses.first()?, endpoint.port);

    let extra = EndpointExtra {
        namespace: endpoint.name.namespace.clone(),
        workload: endpoint.name.name.clone(),
        mesh: mesh_mode(endpoint.mesh) as i32,
        mesh_port: u32::from(endpoint.mesh_port),
        identity: endpoint.identity.clone(),
        cluster: String::new(),
        network: String::new(),
        remote: None,
        dials_application_port: endpoint.dials_application_port,
        protocol: protocol(endpoint.protocol) as i32,
    };
    Some(LbEndpoint {
        health_status: health as i32,
        metadata: metadata(&extra),
        ..endpoint_at(addr, String::new())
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
