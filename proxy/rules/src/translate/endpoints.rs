//! Translates endpoints (EDS).

use super::strict::{
    FieldContext, ValidationError, check_name, decode, invalid, metadata, not_empty, port, required,
};
use super::unsupported;
use crate::snapshot::{
    Endpoint, EndpointHealth, Endpoints, Locality, MeshAddress, MeshProtocol, RemoteRoute,
};
use bytes::Bytes;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use xds_api::envoy::config::core::v3::address::Address;
use xds_api::envoy::config::core::v3::socket_address::PortSpecifier;
use xds_api::envoy::config::core::v3::{self as core, HealthStatus};
use xds_api::envoy::config::endpoint::v3::lb_endpoint::HostIdentifier;
use xds_api::envoy::config::endpoint::v3::{ClusterLoadAssignment, LbEndpoint};
use xds_api::maille::v1;

pub(super) fn translate(name: &Arc<str>, body: Bytes) -> Result<Endpoints, ValidationError> {
    let assignment: ClusterLoadAssignment = decode(body)?;
    check_name("cluster_name", &assignment.cluster_name, name)?;
    let mut endpoints = Vec::new();
    for (index, group) in assignment.endpoints.into_iter().enumerate() {
        unsupported::check(&group).within_item("endpoints", index)?;
        let locality = locality(group.locality.unwrap_or_default());
        let priority = group.priority;
        for (inner, proto) in group.lb_endpoints.into_iter().enumerate() {
            let endpoint = endpoint(proto, &locality, priority)
                .within_item("lb_endpoints", inner)
                .within_item("endpoints", index)?;
            endpoints.push(endpoint);
        }
    }
    Ok(Endpoints {
        name: Arc::clone(name),
        endpoints,
    })
}

fn locality(proto: core::Locality) -> Locality {
    Locality {
        region: proto.region.into(),
        zone: proto.zone.into(),
    }
}

fn endpoint(
    proto: LbEndpoint,
    locality: &Locality,
    priority: u32,
) -> Result<Endpoint, ValidationError> {
    let HostIdentifier::Endpoint(host) = required("endpoint", proto.host_identifier)?;
    unsupported::check(&host).within("endpoint")?;
    let address = socket_address(host.address).within("endpoint.address")?;
    let health = match HealthStatus::try_from(proto.health_status) {
        Ok(HealthStatus::Healthy) => EndpointHealth::Healthy,
        Ok(HealthStatus::Unhealthy) => EndpointHealth::Unhealthy,
        Ok(HealthStatus::Draining) => EndpointHealth::Draining,
        _ => {
            let text = format!(
                "{} is not HEALTHY, UNHEALTHY or DRAINING",
                proto.health_status
            );
            return invalid("health_status", text);
        }
    };
    let weight = proto.load_balancing_weight.map_or(1, |weight| weight.value);
    if weight == 0 {
        return invalid("load_balancing_weight", "must be greater than zero");
    }
    let extra: v1::EndpointExtra = metadata(proto.metadata)?;
    let mesh = mesh(&extra, address.port())?;
    Ok(Endpoint {
        address,
        namespace: extra.namespace.into(),
        workload: extra.workload.into(),
        locality: locality.clone(),
        priority,
        rank: extra.remote.map_or(0, |remote| remote.rank),
        health,
        weight,
        protocol: super::listener::protocol("protocol", extra.protocol)?,
        mesh,
    })
}

fn socket_address(address: Option<core::Address>) -> Result<SocketAddr, ValidationError> {
    let address = address.and_then(|address| address.address);
    let Address::SocketAddress(proto) = required("socket_address", address)?;
    let ip: Result<IpAddr, _> = proto.address.parse();
    let text = || format!("{:?} is not a valid IP address", proto.address);
    let ip = ip.or_else(|_| invalid("socket_address.address", text()))?;
    let PortSpecifier::PortValue(number) =
        required("socket_address.port_value", proto.port_specifier)?;
    let port = port("socket_address.port_value", number)?;
    Ok(SocketAddr::new(ip, port))
}

/// Returns the endpoint's mTLS address. A proxyless gRPC app serves mTLS on `app_port`.
fn mesh(extra: &v1::EndpointExtra, app_port: u16) -> Result<Option<MeshAddress>, ValidationError> {
    let mesh_port = || port("mesh_port", extra.mesh_port);
    let (form, port) = match v1::Mesh::try_from(extra.mesh) {
        Ok(v1::Mesh::None) => return Ok(None),
        Ok(v1::Mesh::Native) => (MeshProtocol::Native, mesh_port()?),
        Ok(v1::Mesh::Envoy) => (MeshProtocol::Plain, mesh_port()?),
        Ok(v1::Mesh::Grpc) => (MeshProtocol::Plain, app_port),
        Err(_) => return invalid("mesh", format!("unknown value {}", extra.mesh)),
    };
    not_empty("identity", &extra.identity)?;
    let remote = extra.remote.as_ref().map(remote_route).transpose();
    Ok(Some(MeshAddress {
        port,
        dials_application_port: extra.dials_application_port,
        protocol: form,
        identity: extra.identity.as_str().into(),
        remote: remote.within("remote")?.map(Arc::new),
    }))
}

fn remote_route(proto: &v1::RemoteEndpoint) -> Result<RemoteRoute, ValidationError> {
    let gateway = |(index, text): (usize, &String)| {
        let address = text.parse().map_err(ValidationError::new);
        address.within_item("gateways", index)
    };
    let gateways = proto.gateways.iter().enumerate().map(gateway);
    Ok(RemoteRoute {
        connect_timeout: Duration::from_millis(proto.connect_timeout_millis.into()),
        is_timeout_default: proto.is_timeout_default,
        gateways: gateways.collect::<Result<_, _>>()?,
        server_name_prefix: proto.server_name_prefix.clone(),
        gateway_epoch: proto.gateway_epoch,
    })
}
