//! Upstream addresses, SNI and expected peer identities for Envoy and gRPC clients.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use xds_api::envoy::config::core::v3::address::Address as AddressKind;
use xds_api::envoy::config::core::v3::socket_address::PortSpecifier;
use xds_api::envoy::config::core::v3::{Address, SocketAddress};

use crate::model::{Mesh, MeshMode, ServiceEndpoint};

/// Returns the mesh port for a sidecar or Envoy, or the application's port for a gRPC server or an
/// unmeshed endpoint.
pub(in crate::xds) fn dial_address(endpoint: &ServiceEndpoint) -> Option<SocketAddr> {
    let port = match endpoint.mesh {
        MeshMode::Native | MeshMode::Envoy => endpoint.mesh_port,
        MeshMode::None | MeshMode::Grpc => endpoint.port,
    };
    Some(SocketAddr::new(*endpoint.addresses.first()?, port))
}

/// Returns the SNI that selects an application port.
pub(in crate::xds) fn sni(port: u16) -> String {
    format!("{port}.maille")
}

pub(in crate::xds) fn address(address: SocketAddr) -> Option<Address> {
    let socket = SocketAddress {
        address: address.ip().to_string(),
        port_specifier: Some(PortSpecifier::PortValue(u32::from(address.port()))),
    };
    Some(Address {
        address: Some(AddressKind::SocketAddress(socket)),
    })
}

/// Returns the endpoints' identities. If there are none, returns one that matches no certificate,
/// because an empty list would accept any peer.
pub(in crate::xds) fn identities(
    mesh: &Mesh,
    endpoints: impl IntoIterator<Item = ServiceEndpoint>,
) -> BTreeSet<String> {
    let identities = endpoints.into_iter().map(|endpoint| endpoint.identity);
    let mut identities: BTreeSet<String> =
        identities.filter(|identity| !identity.is_empty()).collect();
    if identities.is_empty() {
        identities.insert(unmatchable_identity(mesh));
    }
    identities
}

/// Returns a SPIFFE ID that no certificate has.
pub(in crate::xds) fn unmatchable_identity(mesh: &Mesh) -> String {
    format!("spiffe://{}/nobody", mesh.trust_domain())
}
