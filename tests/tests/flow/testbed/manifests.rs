//! The objects that lead from the client's proxy to the server's three ports.

use std::net::SocketAddr;

use maille_tests::gateway::{GATEWAY, gateway_spec, listener};
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::sidecar::SidecarSpec;
use serde_json::json;

use crate::application::Listeners;

pub(super) const SERVICE: &str = "api";
pub(super) const CALLER: &str = "caller";
/// The Service's ports, each named after its protocol.
const PORTS: [(&str, u16); 3] = [("http", 80), ("http2", 81), ("tcp", 82)];

fn ports(listeners: Listeners) -> impl Iterator<Item = ((&'static str, u16), SocketAddr)> {
    PORTS
        .into_iter()
        .zip([listeners.http1, listeners.http2, listeners.tcp])
}

pub(super) fn service() -> String {
    let ports = PORTS.map(
        |(name, port)| json!({"name": name, "port": port, "targetPort": name, "appProtocol": name}),
    );
    object(
        "Service",
        SERVICE,
        &json!({"selector": {"app": SERVICE}, "ports": ports}),
    )
}

pub(super) fn replica(number: usize, application: Listeners) -> SidecarSpec {
    let mut spec = SidecarSpec::client(NAMESPACE, &format!("{SERVICE}-{number}"));
    for ((name, port), address) in ports(application) {
        spec.ports.push((name.into(), port, name.into(), address));
    }
    spec.label("app", SERVICE)
}

pub(super) fn unmeshed_server(application: Listeners) -> String {
    let ports: Vec<_> = ports(application)
        .map(|((name, _), address)| json!({"name": name, "port": address.port()}))
        .collect();
    let workload = json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "Workload",
        "metadata": {"name": SERVICE, "namespace": NAMESPACE, "labels": {"app": SERVICE}},
        "spec": {"addresses": [application.tcp.ip()], "ports": ports},
    });
    format!("{workload:#}")
}

pub(super) fn caller(listeners: Listeners) -> String {
    let upstreams: Vec<_> = ports(listeners)
        .map(|((_, port), at)| json!({"listen": at, "service": {"name": SERVICE, "port": port}}))
        .collect();
    object(
        "Workload",
        CALLER,
        &json!({"serviceAccount": CALLER, "upstreams": upstreams}),
    )
}

pub(super) fn gateway(addresses: Listeners) -> String {
    // A stall lasts until other streams have completed, which may take long on a busy machine.
    let timeouts = json!({"headerTimeout": "1m", "bodyTimeout": "10m", "idleTimeout": "10m"});
    let mut objects = vec![object("GatewayParameters", GATEWAY, &timeouts)];
    let mut listeners = Vec::new();
    for ((name, port), address) in ports(addresses) {
        let protocol = if name == "tcp" { "TCP" } else { "HTTP" };
        listeners.push(listener(name, protocol, address.port()));
        let route = json!({
            "parentRefs": [{"name": GATEWAY, "sectionName": name}],
            "rules": [{"backendRefs": [{"name": SERVICE, "port": port}]}],
        });
        objects.push(object(&format!("{protocol}Route"), name, &route));
    }
    let mut spec = gateway_spec(&listeners);
    let parameters = json!({"group": "maille.dev", "kind": "GatewayParameters", "name": GATEWAY});
    spec["infrastructure"] = json!({"parametersRef": parameters});
    objects.push(object("Gateway", GATEWAY, &spec));
    objects.join("\n---\n")
}
