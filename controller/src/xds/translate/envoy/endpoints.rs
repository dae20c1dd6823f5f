//! EDS for Envoy: the endpoints of a service port. A meshed endpoint is dialled at its mesh port,
//! with the target port in the SNI. A gRPC server is dialled at its own port.

use std::collections::BTreeMap;
use std::sync::Arc;

use xds_api::envoy::config::core::v3::{HealthStatus, Metadata};
use xds_api::envoy::config::endpoint::v3::lb_endpoint::HostIdentifier;
use xds_api::envoy::config::endpoint::v3::{Endpoint as EnvoyEndpoint, LbEndpoint};
use xds_api::google::protobuf::{Struct, Value, value};

use super::super::upstream::{self, address};
use super::super::{TranslatedResource, locality};
use crate::model::{Health, Mesh, MeshMode, ServiceEndpoint};
use crate::xds::names::ServicePortRef;

/// The metadata key by which Envoy selects a transport socket.
const SOCKET_MATCH: &str = "envoy.transport_socket_match";

/// Translates a port's endpoints, prioritized for clients in the given locality.
pub(in crate::xds::translate) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client_locality: &str,
) -> Option<TranslatedResource> {
    locality::endpoints(mesh, name, port, client_locality, lb_endpoint)
}

/// Returns the metadata that marks an endpoint for mutual TLS.
pub(super) fn mtls_match() -> Struct {
    let marker = Value {
        kind: Some(value::Kind::StringValue("tls".to_owned())),
    };
    Struct {
        fields: BTreeMap::from([("maille".to_owned(), marker)]),
    }
}

/// Converts an endpoint. Returns `None` while its health is unknown, so that it gets no traffic.
pub(super) fn lb_endpoint(endpoint: &ServiceEndpoint) -> Option<LbEndpoint> {
    let health = match endpoint.health {
        Health::Unknown => return None,
        Health::Healthy => HealthStatus::Healthy,
        Health::Unhealthy => HealthStatus::Unhealthy,
    };
    let is_meshed = endpoint.mesh != MeshMode::None;
    let host = EnvoyEndpoint {
        address: address(upstream::dial_address(endpoint)?),
        hostname: if is_meshed {
            upstream::sni(endpoint.port)
        } else {
            String::new()
        },
    };
    let metadata = is_meshed.then(|| Metadata {
        filter_metadata: BTreeMap::from([(SOCKET_MATCH.to_owned(), mtls_match())]),
        ..Default::default()
    });
    Some(LbEndpoint {
        host_identifier: Some(HostIdentifier::Endpoint(host)),
        health_status: health as i32,
        metadata,
        load_balancing_weight: None,
    })
}
