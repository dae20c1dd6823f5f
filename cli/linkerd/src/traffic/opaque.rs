//! Declares Linkerd's opaque ports with `appProtocol: tcp`, which Linkerd treats as opaque too.

use std::collections::BTreeSet;

use cli_core::util::json::ValueExt;
use serde_json::{Value, json};

use super::annotations::entries;
use crate::input::LinkerdInput;
use crate::output::Migration;
use crate::security::selects_pod;
use crate::source::{POLICY_GROUP, PROFILE_GROUP, SourceId, SourceObject};
use crate::workload::{Membership, SourceWorkload, port_number, port_range};

pub(super) const OPAQUE_PORTS: &str = "config.linkerd.io/opaque-ports";
/// The default of Linkerd's chart. An annotation replaces it.
const DEFAULT_PORTS: &str = "25,587,3306,4444,5432,6379,9300,11211";
const HTTP_PROTOCOLS: [&str; 5] = [
    "http",
    "http2",
    "grpc",
    "kubernetes.io/h2c",
    "kubernetes.io/ws",
];
const OPAQUE_PROTOCOLS: [&str; 4] = ["tcp", "tls", "https", "kubernetes.io/wss"];

/// The ports of Services that carry no HTTP.
pub(super) type OpaquePorts = BTreeSet<(SourceId, u16)>;

pub(super) fn translate(
    input: &LinkerdInput,
    workloads: &[SourceWorkload<'_>],
    migration: &mut Migration,
) -> OpaquePorts {
    let mut opaque = OpaquePorts::new();
    let services = input.of_kind("", "Service");
    for service in services.filter(|it| !input.is_linkerd_namespace(it.namespace())) {
        let is_meshed = |it: &SourceWorkload<'_>| it.membership() != Membership::Unmeshed;
        let backends = Vec::from_iter(
            workloads
                .iter()
                .filter(|it| it.is_behind(service) && is_meshed(it)),
        );
        for (index, port) in service.spec()["ports"].items().enumerate() {
            let Some(number) = tcp_port(port) else {
                continue;
            };
            let protocol = port["appProtocol"].text();
            let is_routed = || has_http_settings(input, service, number);
            let is_marked = protocol.starts_with("linkerd.io/")
                || is_marked_on_service(input, service, port, number)
                || backends
                    .iter()
                    .any(|it| is_marked_on_pod(input, it, port, is_routed));
            if !HTTP_PROTOCOLS.contains(&protocol) && (is_marked || !protocol.is_empty()) {
                opaque.insert((service.id.clone(), number));
            }
            if is_marked && backends.iter().any(|it| has_http_server(input, it, port)) {
                let message = "is not declared opaque, because its Server expects HTTP";
                migration.differ(&service.id, &format!("port {number}"), message);
            } else if is_marked {
                declare(&service.id, index, number, protocol, migration);
            }
        }
    }
    for workload in workloads {
        report_undeclared(input, workload, migration);
    }
    opaque
}

/// Returns the number of a Service's port, unless it is for UDP or SCTP.
pub(super) fn tcp_port(port: &Value) -> Option<u16> {
    port_number(&port["port"]).filter(|_| matches!(port["protocol"].text(), "" | "TCP"))
}

fn declare(service: &SourceId, index: usize, port: u16, protocol: &str, migration: &mut Migration) {
    let subject = format!("port {port}");
    if protocol.is_empty() || protocol.starts_with("linkerd.io/") {
        let at = format!("/spec/ports/{index}");
        migration
            .patches
            .entry(service.clone())
            .or_default()
            .extend([
                json!({"op": "test", "path": format!("{at}/port"), "value": port}),
                json!({"op": "add", "path": format!("{at}/appProtocol"), "value": "tcp"}),
            ]);
        migration.note(
            service,
            &subject,
            "is opaque; --patches sets `appProtocol: tcp`",
        );
    } else if !OPAQUE_PROTOCOLS.contains(&protocol) {
        let message = format!("is not opaque with `appProtocol: {protocol}`; change it to `tcp`");
        migration.differ(service, &subject, message);
    }
}

fn is_marked_on_service(
    input: &LinkerdInput,
    service: &SourceObject,
    port: &Value,
    number: u16,
) -> bool {
    let (namespace, name) = (service.namespace(), service.name());
    let inherited = || input.namespace(namespace)?.annotation(OPAQUE_PORTS);
    let list = service.annotation(OPAQUE_PORTS).or_else(inherited);
    let host = format!("{name}.{namespace}.svc.{}", input.settings.cluster_domain);
    let profile = input.get(PROFILE_GROUP, "ServiceProfile", namespace, &host);
    let mut of_profile = profile
        .into_iter()
        .flat_map(|it| it.spec()["opaquePorts"].items());
    let is_port = |entry: &str| {
        port["name"] == entry || port_range(entry).is_some_and(|it| it.contains(&number))
    };
    entries(list.unwrap_or_default()).any(is_port)
        || of_profile.any(|it| port_number(it) == Some(number))
}

/// Linkerd's clients see only a Service's marks and the default list. They still apply HTTP routes
/// to a port that only its pods or its Server mark, so such a port must stay undeclared.
fn is_marked_on_pod(
    input: &LinkerdInput,
    workload: &SourceWorkload<'_>,
    port: &Value,
    is_routed: impl Fn() -> bool,
) -> bool {
    let Some(target) = workload.target_port(port) else {
        return false;
    };
    let default = input.settings.values["proxy"]["opaquePorts"].as_str();
    let default = default.unwrap_or(DEFAULT_PORTS);
    let is_in = |list: &str| entries(list).any(|it| covers(workload, it, target));
    let is_marked = is_in(workload.annotation(OPAQUE_PORTS).unwrap_or(default))
        || servers_of(input, workload, port)
            .into_iter()
            .any(is_opaque_server);
    is_marked && (is_in(default) || !is_routed())
}

/// Returns whether clients apply a route, a profile or annotations to the requests for a port.
fn has_http_settings(input: &LinkerdInput, service: &SourceObject, port: u16) -> bool {
    let (namespace, name) = (service.namespace(), service.name());
    let host = format!("{name}.{namespace}.svc.{}", input.settings.cluster_domain);
    let applies = |object: &SourceObject| match object.id.kind.as_str() {
        "ServiceProfile" => object.name() == host && object.spec()["routes"][0].is_object(),
        "HTTPRoute" | "GRPCRoute" => object.spec()["parentRefs"].items().any(|it| {
            it["kind"] == "Service"
                && it["name"] == name
                && it["namespace"].as_str().unwrap_or(object.namespace()) == namespace
                && (it["port"].is_null() || it["port"] == port)
        }),
        _ => false,
    };
    let annotations = service.manifest["metadata"]["annotations"].as_object();
    let is_for_requests = |key: &str| {
        matches!(
            key.split_once(".linkerd.io/"),
            Some(("retry" | "timeout" | "balancer", _))
        )
    };
    annotations.is_some_and(|it| it.keys().any(|key| is_for_requests(key)))
        || input.objects().any(applies)
}

/// Returns the Servers for the target of a Service's port.
fn servers_of<'a>(
    input: &'a LinkerdInput,
    workload: &SourceWorkload<'_>,
    port: &Value,
) -> Vec<&'a SourceObject> {
    let servers = input.in_namespace(POLICY_GROUP, "Server", workload.object.namespace());
    Vec::from_iter(servers.filter(|server| {
        let (spec, target) = (server.spec(), workload.target_port(port));
        spec["podSelector"].is_object()
            && selects_pod(&spec["podSelector"], server.namespace(), workload.labels())
            && target.is_some()
            && workload.port(&spec["port"]) == target
    }))
}

fn is_opaque_server(server: &SourceObject) -> bool {
    matches!(server.spec()["proxyProtocol"].text(), "opaque" | "TLS")
}

/// The policy of such a Server may have conditions on requests, and would deny opaque connections.
fn has_http_server(input: &LinkerdInput, workload: &SourceWorkload<'_>, port: &Value) -> bool {
    let servers = servers_of(input, workload, port).into_iter();
    servers.filter(|it| !is_opaque_server(it)).any(|server| {
        let objects = input
            .objects()
            .filter(|it| it.namespace() == server.namespace());
        let mut parents = objects.flat_map(|it| it.spec()["parentRefs"].items());
        !matches!(server.spec()["proxyProtocol"].text(), "" | "unknown")
            || parents.any(|it| it["kind"] == "Server" && it["name"] == server.name())
    })
}

/// Returns whether a port, a range or a port name includes a port of the workload.
fn covers(workload: &SourceWorkload<'_>, entry: &str, port: u16) -> bool {
    port_range(entry).is_some_and(|it| it.contains(&port))
        || workload.port(&json!(entry)) == Some(port)
}

fn report_undeclared(
    input: &LinkerdInput,
    workload: &SourceWorkload<'_>,
    migration: &mut Migration,
) {
    for entry in entries(workload.own_annotation(OPAQUE_PORTS).unwrap_or_default()) {
        let services = input.in_namespace("", "Service", workload.object.namespace());
        let services = services.filter(|it| workload.is_behind(it));
        let ports = services.flat_map(|it| it.spec()["ports"].items());
        let mut targets = ports.filter_map(|it| workload.target_port(it));
        if !targets.any(|it| covers(workload, entry, it)) {
            let message = format!(
                "no Service of the input has the target port `{entry}`, so Maille detects its \
                 protocol; add a Service port with `appProtocol: tcp`"
            );
            migration.differ(&workload.object.id, OPAQUE_PORTS, message);
        }
    }
}
