//! Declares Linkerd's opaque ports with `appProtocol: tcp`, which Linkerd treats as opaque too.

use std::collections::BTreeSet;

use cli_core::util::json::ValueExt;
use serde_json::{Value, json};

use super::annotations::entries;
use super::port_users::PortUsers;
use crate::input::LinkerdInput;
use crate::output::Migration;
use crate::source::{PROFILE_GROUP, SourceId, SourceObject};
use crate::workload::{Membership, SourceWorkload, WorkloadIndex, port_number, port_range};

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
    let by_label = WorkloadIndex::new(workloads);
    let users = PortUsers::new(input);
    let mut opaque = OpaquePorts::new();
    let services = input.of_kind("", "Service");
    for service in services.filter(|it| !input.is_linkerd_namespace(it.namespace())) {
        let mut backends = by_label.behind(service);
        backends.retain(|workload| workload.membership() != Membership::Unmeshed);
        for (index, port) in service.spec()["ports"].items().enumerate() {
            let Some(number) = tcp_port(port) else {
                continue;
            };
            let protocol = port["appProtocol"].text();
            let is_routed = || has_http_settings(&users, service, number);
            let is_marked = protocol.starts_with("linkerd.io/")
                || is_marked_on_service(input, service, port, number)
                || backends
                    .iter()
                    .any(|it| is_marked_on_pod(&users, it, port, is_routed));
            if !HTTP_PROTOCOLS.contains(&protocol) && (is_marked || !protocol.is_empty()) {
                opaque.insert((service.id.clone(), number));
            }
            if is_marked && backends.iter().any(|it| has_http_server(&users, it, port)) {
                let message = "is not declared opaque, because its Server expects HTTP";
                migration.differ(&service.id, &format!("port {number}"), message);
            } else if is_marked {
                declare(&service.id, index, number, protocol, migration);
            }
        }
    }
    for workload in workloads {
        report_undeclared(&users, workload, migration);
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
    users: &PortUsers<'_>,
    workload: &SourceWorkload<'_>,
    port: &Value,
    is_routed: impl Fn() -> bool,
) -> bool {
    let Some(target) = workload.target_port(port) else {
        return false;
    };
    let default = users.input.settings.values["proxy"]["opaquePorts"].as_str();
    let default = default.unwrap_or(DEFAULT_PORTS);
    let is_in = |list: &str| entries(list).any(|it| covers(workload, it, target));
    let is_marked = is_in(workload.annotation(OPAQUE_PORTS).unwrap_or(default))
        || users
            .servers_of(workload, port)
            .into_iter()
            .any(is_opaque_server);
    is_marked && (is_in(default) || !is_routed())
}

/// Returns whether clients apply a route, a profile or annotations to the requests for a port.
fn has_http_settings<'a>(users: &PortUsers<'a>, service: &'a SourceObject, port: u16) -> bool {
    let annotations = service.manifest["metadata"]["annotations"].as_object();
    let is_for_requests = |key: &str| {
        matches!(
            key.split_once(".linkerd.io/"),
            Some(("retry" | "timeout" | "balancer", _))
        )
    };
    annotations.is_some_and(|it| it.keys().any(|key| is_for_requests(key)))
        || users.is_routed_port(service, port)
}

fn is_opaque_server(server: &SourceObject) -> bool {
    matches!(server.spec()["proxyProtocol"].text(), "opaque" | "TLS")
}

/// The policy of such a Server may have conditions on requests, and would deny opaque connections.
fn has_http_server(users: &PortUsers<'_>, workload: &SourceWorkload<'_>, port: &Value) -> bool {
    let servers = users.servers_of(workload, port).into_iter();
    servers.filter(|it| !is_opaque_server(it)).any(|server| {
        !matches!(server.spec()["proxyProtocol"].text(), "" | "unknown")
            || users.is_routed_server(server)
    })
}

/// Returns whether a port, a range or a port name includes a port of the workload.
fn covers(workload: &SourceWorkload<'_>, entry: &str, port: u16) -> bool {
    port_range(entry).is_some_and(|it| it.contains(&port))
        || workload.port(&json!(entry)) == Some(port)
}

fn report_undeclared(
    users: &PortUsers<'_>,
    workload: &SourceWorkload<'_>,
    migration: &mut Migration,
) {
    for entry in entries(workload.own_annotation(OPAQUE_PORTS).unwrap_or_default()) {
        let services = users.services_of(workload).into_iter();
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
