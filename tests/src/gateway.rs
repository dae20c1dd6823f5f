//! Ingress gateway fixtures: manifests, certificates, and clients outside the mesh.
//! [`SidecarSpec::gateway`](crate::sidecar::SidecarSpec::gateway) describes the proxy.

mod certificates;

mod client;

mod acme_front;

mod pebble;

mod restart;

mod steady_load;

use std::net::SocketAddr;

use anyhow::Context;
use serde_json::{Value, json};

pub use acme_front::{AcmeFault, AcmeFront};
pub use certificates::{TestAuthority, TestCertificate};
pub use client::{EdgeClient, EdgeConnection, HttpVersion};
pub use pebble::{Pebble, PebbleSettings};
pub use steady_load::{LoadCounts, SteadyLoad};

use crate::binaries::repository;
use crate::mesh::{NAMESPACE, object, object_in};

/// The name of the tests' Gateway.
pub const GATEWAY: &str = "edge";

/// Builds a listener without TLS settings.
pub fn listener(name: &str, protocol: &str, port: u16) -> Value {
    json!({"name": name, "protocol": protocol, "port": port})
}

/// Builds an HTTPS listener that has the certificates of these Secrets.
pub fn https_listener(name: &str, port: u16, secrets: &[&str]) -> Value {
    let references: Vec<_> = secrets.iter().map(|name| json!({"name": name})).collect();
    let mut listener = listener(name, "HTTPS", port);
    listener["tls"] = json!({"mode": "Terminate", "certificateRefs": references});
    listener
}

/// Builds the `spec` of a Gateway of Maille's class.
pub fn gateway_spec(listeners: &[Value]) -> Value {
    json!({"gatewayClassName": "maille", "listeners": listeners})
}

/// Builds a route's reference to the tests' Gateway.
pub fn parent() -> Value {
    json!({"name": GATEWAY, "namespace": NAMESPACE})
}

/// Builds a rule that sends a path prefix to port 80 of a Service.
pub fn prefix_rule(prefix: &str, service: &str) -> Value {
    json!({
        "matches": [{"path": {"type": "PathPrefix", "value": prefix}}],
        "backendRefs": [{"name": service, "port": 80}],
    })
}

/// Builds an `HTTPRoute` for all hosts and listeners of the tests' Gateway.
pub fn http_route(name: &str, rules: &[Value]) -> String {
    let spec = json!({"parentRefs": [parent()], "rules": rules});
    object("HTTPRoute", name, &spec)
}

/// Builds a `ReferenceGrant` that lets the Gateways of the test namespace use another's Secrets.
pub fn secret_grant(namespace: &str) -> String {
    let from =
        json!({"group": "gateway.networking.k8s.io", "kind": "Gateway", "namespace": NAMESPACE});
    let spec = json!({"from": [from], "to": [{"group": "", "kind": "Secret"}]});
    object_in(namespace, "ReferenceGrant", "gateways", &spec)
}

/// Builds a Service with port 80, and its only endpoint: a server without a sidecar.
pub fn unmeshed_service(name: &str, protocol: &str, server: SocketAddr) -> String {
    let workload = json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "Workload",
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": {"app": name}},
        "spec": {"addresses": [server.ip()], "ports": [{"name": "main", "port": server.port()}]},
    });
    let port = json!({"name": "main", "port": 80, "targetPort": "main", "appProtocol": protocol});
    let service = json!({"selector": {"app": name}, "ports": [port]});
    format!("{workload:#}\n---\n{}", object("Service", name, &service))
}

/// Returns the first code block in a language of the gateway guide.
pub fn guide_block(language: &str) -> anyhow::Result<String> {
    let guide = std::fs::read_to_string(repository("docs/guides/gateway.md"))?;
    let block = guide.split(&format!("```{language}\n")).nth(1);
    let block = block.and_then(|rest| rest.split("```").next());
    Ok(block.context("the guide has no such block")?.to_owned())
}
