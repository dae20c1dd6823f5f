//! The application protocol of a service port.

use xds_api::maille::v1::Protocol;

use crate::names::ServicePortRef;
use controller_model::Mesh;
use controller_model::kinds::AppProtocol;

/// Returns a port's protocol as clients treat it, or `None` if the port does not exist.
pub(crate) fn protocol_of(mesh: &Mesh, port: &ServicePortRef) -> Option<Protocol> {
    let declared = protocol(mesh.service_port(&port.service, port.port)?.app_protocol);
    // A client may leave the TLS to the policy, so its requests must not pass as opaque bytes.
    if declared == Protocol::Tls && mesh.sidecar_tls_policy(&port.service, port.port).is_some() {
        return Some(Protocol::Detect);
    }
    Some(declared)
}

/// Converts a declared `appProtocol` to the native dialect's protocol.
pub(crate) fn protocol(declared: Option<AppProtocol>) -> Protocol {
    match declared {
        None => Protocol::Detect,
        Some(AppProtocol::Http | AppProtocol::WebSocket) => Protocol::Http1,
        Some(AppProtocol::Http2 | AppProtocol::H2c) => Protocol::Http2,
        Some(AppProtocol::Grpc) => Protocol::Grpc,
        Some(AppProtocol::Tcp) => Protocol::Tcp,
        Some(AppProtocol::Tls | AppProtocol::Https | AppProtocol::SecureWebSocket) => Protocol::Tls,
    }
}

/// Returns whether a port with this protocol may carry HTTP.
pub(crate) fn may_be_http(protocol: Protocol) -> bool {
    !matches!(protocol, Protocol::Tcp | Protocol::Tls)
}

pub(crate) fn may_be_opaque(protocol: Protocol) -> bool {
    matches!(protocol, Protocol::Detect | Protocol::Tcp | Protocol::Tls)
}
