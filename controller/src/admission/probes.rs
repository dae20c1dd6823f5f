//! Probes go through the sidecar: the kubelet is no member of the mesh, and strict mode would refuse it.
//!
//! So do the requests that a container wants when it has started and before it ends. What runs in the container (`exec`) stays as it is, and so does
//! what is asked of another host than the pod.

use std::collections::BTreeMap;

use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue};
use serde::Serialize;
use serde_json::{Value, json};

use super::annotations::{INJECTED_CONTAINERS, METRICS_PORT};
use super::patch::PatchBuilder;
use super::undo::UndoRecord;

/// The fields of a container, what the proxy calls them, and in which forms they ask over the network.
const PROBE_KINDS: [(&str, &str, &[&str]); 5] = [
    ("startupProbe", "startup", &NETWORK_HANDLERS),
    ("readinessProbe", "readiness", &NETWORK_HANDLERS),
    ("livenessProbe", "liveness", &NETWORK_HANDLERS),
    // Kubernetes takes a `tcpSocket` here and does nothing with it.
    ("lifecycle/postStart", "post-start", &["httpGet"]),
    ("lifecycle/preStop", "pre-stop", &["httpGet"]),
];
/// The handlers that connect over the network.
pub(super) const NETWORK_HANDLERS: [&str; 3] = ["httpGet", "tcpSocket", "grpc"];
/// The proxy waits no longer, seconds.
const MAX_TIMEOUT_SECONDS: u64 = 3_600;
/// The proxy takes no more of them.
const MAX_HEADERS: usize = 64;

/// A probe as the proxy makes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct ProxiedProbe {
    container: String,
    kind: &'static str,
    timeout: String,
    #[serde(flatten)]
    question: BTreeMap<&'static str, Value>,
}

impl ProxiedProbe {
    /// One that is not a container's own: the proxy asks it within a second.
    pub(super) fn new(
        container: &str,
        kind: &'static str,
        handler_type: &'static str,
        handler: Value,
    ) -> Self {
        Self {
            container: container.to_owned(),
            kind,
            timeout: "1s".to_owned(),
            question: BTreeMap::from([(handler_type, handler)]),
        }
    }
}

/// A probe and where it stands.
struct ProbeLocation {
    list: &'static str,
    index: usize,
    field: &'static str,
    handler_type: &'static str,
    probe: ProxiedProbe,
}

/// Lets the kubelet ask the proxy, and answers what the proxy is to ask.
pub(super) fn rewrite(pod: &mut PatchBuilder, original: &mut UndoRecord) -> Vec<ProxiedProbe> {
    let mut probes = Vec::new();
    for found in find(&pod.value()["spec"]) {
        let ProbeLocation {
            list,
            index,
            field,
            handler_type,
            probe,
        } = found;
        let index = index.to_string();
        let probe_path: Vec<&str> = ["spec", list, &index]
            .into_iter()
            .chain(field.split('/'))
            .collect();
        let handler = [&probe_path[..], &[handler_type]].concat();
        let before = pod.get(&handler).cloned().unwrap_or_default();
        original.record_probe(&probe.container, field, json!({handler_type: before}));
        if handler_type != "httpGet" {
            pod.remove(&handler);
        }
        let path = format!("/probe/{}/{}", probe.container, probe.kind);
        let proxied = json!({"path": path, "port": METRICS_PORT});
        pod.set(&[&probe_path[..], &["httpGet"]].concat(), proxied);
        probes.push(probe);
    }
    probes
}

/// Returns the paths, within a container, of the probes and hooks that may be rewritten.
pub(super) fn fields() -> [&'static str; 5] {
    PROBE_KINDS.map(|(field, ..)| field)
}

/// Whether there is a probe that does not go through the proxy yet.
pub(super) fn has_unproxied(spec: &Value) -> bool {
    !find(spec).is_empty()
}

fn find(spec: &Value) -> Vec<ProbeLocation> {
    let mut locations = Vec::new();
    for list in ["initContainers", "containers"] {
        let containers = spec[list].as_array().into_iter().flatten();
        for (index, container) in containers.enumerate() {
            let Some(name) = container["name"].as_str() else {
                continue;
            };
            if INJECTED_CONTAINERS.contains(&name) {
                continue;
            }
            let locate =
                |(field, kind, handler_types): (&'static str, &'static str, &[&'static str])| {
                    let probe = container.pointer(&format!("/{field}"))?;
                    let (handler_type, question) = parse_action(container, probe, handler_types)?;
                    // For what is no probe Kubernetes waits as long as the pod may take to end.
                    let default = if field.contains('/') {
                        MAX_TIMEOUT_SECONDS
                    } else {
                        1
                    };
                    let timeout = probe["timeoutSeconds"].as_u64().unwrap_or(default);
                    let probe = ProxiedProbe {
                        container: name.to_owned(),
                        kind,
                        timeout: format!("{}s", timeout.clamp(1, MAX_TIMEOUT_SECONDS)),
                        question,
                    };
                    Some(ProbeLocation {
                        list,
                        index,
                        field,
                        handler_type,
                        probe,
                    })
                };
            locations.extend(PROBE_KINDS.into_iter().filter_map(locate));
        }
    }
    locations
}

/// What is asked over the network; none where the proxy cannot ask it.
fn parse_action(
    container: &Value,
    probe: &Value,
    handler_types: &[&'static str],
) -> Option<(&'static str, BTreeMap<&'static str, Value>)> {
    let mut present = NETWORK_HANDLERS
        .into_iter()
        .filter(|handler_type| probe[handler_type].is_object());
    let (handler_type, None) = (present.next()?, present.next()) else {
        return None;
    };
    if !handler_types.contains(&handler_type) {
        return None;
    }
    let handler = &probe[handler_type];
    let is_remote = handler["host"]
        .as_str()
        .is_some_and(|host| !host.is_empty());
    let port = resolve_port(container, &handler["port"])?;
    // What is asked of the proxy itself is ours already.
    if is_remote || port == METRICS_PORT {
        return None;
    }
    let action = match handler_type {
        "httpGet" => ("http", http_action(handler, port)?),
        "tcpSocket" => ("tcp", json!({"port": port})),
        _ => match handler["service"].as_str() {
            None | Some("") => ("grpc", json!({"port": port})),
            Some(service) => ("grpc", json!({"port": port, "service": service})),
        },
    };
    Some((handler_type, BTreeMap::from([action])))
}

fn http_action(handler: &Value, port: u16) -> Option<Value> {
    let path = handler["path"].as_str().unwrap_or("/");
    let path = match path.starts_with('/') {
        true => path.to_owned(),
        false => format!("/{path}"),
    };
    path.parse::<PathAndQuery>().ok()?;
    let mut action = json!({"port": port, "path": path});
    if handler["scheme"] == "HTTPS" {
        action["scheme"] = json!("HTTPS");
    }
    let entries = handler["httpHeaders"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    let header = |header: &Value| {
        let (name, value) = (header["name"].as_str()?, header["value"].as_str()?);
        name.parse::<HeaderName>().ok()?;
        value.parse::<HeaderValue>().ok()?;
        Some((name.to_owned(), value.to_owned()))
    };
    let headers: Option<BTreeMap<String, String>> = entries.iter().map(header).collect();
    let headers = headers.filter(|headers| headers.len() <= MAX_HEADERS)?;
    if !headers.is_empty() {
        action["headers"] = json!(headers);
    }
    Some(action)
}

/// A number, or the name of one of the container's ports.
fn resolve_port(container: &Value, port: &Value) -> Option<u16> {
    let number = match port {
        Value::String(name) => {
            let mut ports = container["ports"].as_array().into_iter().flatten();
            let named = ports.find(|entry| entry["name"] == name.as_str());
            named.and_then(|entry| entry["containerPort"].as_u64())
        }
        number => number.as_u64(),
    };
    u16::try_from(number?).ok().filter(|port| *port != 0)
}
