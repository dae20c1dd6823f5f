//! The endpoints in peered meshes: those of an import, and those to which a Service fails over.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use xds_api::envoy::config::core::v3::HealthStatus;
use xds_api::envoy::config::endpoint::v3::LbEndpoint;
use xds_api::maille::v1::{self, EndpointExtra, ExportedEndpoint, RemoteEndpoint};
use xds_api::peering::PassthroughTarget;

use crate::names::ServicePortRef;
use crate::translate::messages::metadata;
use crate::translate::upstream::{endpoint_at, policy::PortPolicy};
use controller_model::Mesh;
use controller_model::peering::{PeeredMesh, imported_name};

/// An import has no preferred mesh.
const IMPORT_RANK: u32 = 0;
const FAILOVER_RANK: u32 = 1;
/// While a link is down, its endpoints may be gone.
const STALE_RANK: u32 = 2;

/// Returns a port's endpoints in peered meshes, grouped by locality.
pub(super) fn endpoints<'a>(
    mesh: &'a Mesh,
    port: &ServicePortRef,
) -> BTreeMap<&'a str, Vec<LbEndpoint>> {
    if mesh.peerings().is_empty() {
        return BTreeMap::new();
    }
    let is_import = imported_name(&port.service).is_some();
    let mut localities: BTreeMap<&str, Vec<LbEndpoint>> = BTreeMap::new();
    for remote in mesh.remote_ports(&(port.service.clone(), port.port)) {
        let rank = if !remote.mesh.is_connected() {
            STALE_RANK
        } else if is_import {
            IMPORT_RANK
        } else {
            FAILOVER_RANK
        };
        let (service, port) = remote.name;
        let exported = ServicePortRef { service, port };
        for endpoint in &remote.export.endpoints {
            let group = localities.entry(&endpoint.locality).or_default();
            group.extend(lb_endpoint(remote.mesh, &exported, endpoint, rank));
        }
    }
    localities
}

/// Lets a port eject all endpoints of one mesh if another can serve. A backend that inherits a
/// failover also inherits the ejection that triggers it.
pub(super) fn adjust_ejection(mesh: &Mesh, port: &ServicePortRef, policy: &mut PortPolicy) {
    if mesh.peerings().is_empty() {
        return;
    }
    let port = (port.service.clone(), port.port);
    if mesh.remote_ports(&port).is_empty() {
        return;
    }
    let failover = mesh.failover(&port);
    let ejection = failover.and_then(|it| it.spec.ejection).or(policy.ejection);
    policy.ejection = ejection.filter(|it| it.consecutive_errors > 0);
    if let Some(ejection) = &mut policy.ejection {
        ejection.max_percent.get_or_insert(100);
    }
}

fn lb_endpoint(
    peered: PeeredMesh<'_>,
    exported: &ServicePortRef,
    endpoint: &ExportedEndpoint,
    rank: u32,
) -> Option<LbEndpoint> {
    let (spec, port) = (peered.spec, endpoint.target_port.try_into().ok()?);
    let address = SocketAddr::new(endpoint.address.parse().ok()?, port);
    let mut remote = RemoteEndpoint {
        rank,
        connect_timeout_millis: spec
            .connect_timeout()
            .as_millis()
            .try_into()
            .unwrap_or(u32::MAX),
        is_timeout_default: spec.connect_timeout.is_none(),
        gateways: spec.gateways.clone(),
        ..RemoteEndpoint::default()
    };
    if !spec.gateways.is_empty() {
        remote.server_name_prefix =
            PassthroughTarget::prefix(&exported.to_string(), &endpoint.workload);
        remote.gateway_epoch = peered.trust().map_or(0, |trust| trust.gateway_epoch);
    }
    let extra = EndpointExtra {
        namespace: exported.service.namespace.clone(),
        // A local workload may have the same name.
        workload: format!("{}@{}", endpoint.workload, spec.trust_domain),
        mesh: v1::Mesh::Native as i32,
        mesh_port: endpoint.mesh_port,
        dials_application_port: false,
        identity: endpoint.identity.clone(),
        cluster: spec.trust_domain.clone(),
        network: String::new(),
        remote: Some(remote),
        protocol: 0,
    };
    let health = if endpoint.is_healthy {
        HealthStatus::Healthy
    } else {
        HealthStatus::Unhealthy
    };
    Some(LbEndpoint {
        health_status: health as i32,
        metadata: metadata(&extra),
        ..endpoint_at(address, String::new())
    })
}
