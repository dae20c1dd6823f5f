//! Rewrites probes to go through the sidecar. The kubelet is not in the mesh, so strict mTLS would
//! reject it.
//!
//! `postStart` and `preStop` HTTP hooks are rewritten too, and get a secret. `exec` handlers, and
//! handlers that target another host, are unchanged. A pod can also keep its HTTP readiness probes,
//! which then reach the sidecar as ordinary plaintext requests. So do handlers with a field that
//! the proxy does not support, because it would perform them differently than the kubelet.

use std::collections::BTreeMap;

use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue};
use serde::Serialize;
use serde_json::{Map, Value, json};
use xds_api::hooks;

use super::annotations::{INJECTED_CONTAINERS, METRICS_PORT, SETTING_PREFIX};
use super::patch::PatchBuilder;
use super::settings::SidecarSettings;
use super::skip::items;
use super::undo::UndoRecord;

/// Each container field, its name in the proxy, and its network handlers.
const PROBE_KINDS: [(&str, &str, &[&str]); 5] = [
    ("startupProbe", "startup", &NETWORK_HANDLERS),
    ("readinessProbe", "readiness", &NETWORK_HANDLERS),
    ("livenessProbe", "liveness", &NETWORK_HANDLERS),
    // Kubernetes accepts a `tcpSocket` in a hook, but ignores it.
    ("lifecycle/postStart", "post-start", &["httpGet"]),
    ("lifecycle/preStop", "pre-stop", &["httpGet"]),
];
/// The handlers that connect over the network.
pub(super) const NETWORK_HANDLERS: [&str; 3] = ["httpGet", "tcpSocket", "grpc"];
/// The proxy's limit on a probe's timeout.
const MAX_TIMEOUT_SECONDS: u64 = 3_600;
/// The proxy's limit on a probe's headers.
const MAX_HEADERS: usize = 64;

/// A probe in the proxy's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct ProxiedProbe {
    container: String,
    kind: &'static str,
    timeout: String,
    #[serde(flatten)]
    action: BTreeMap<&'static str, Value>,
}

impl ProxiedProbe {
    /// Returns the port of a probe that only opens a connection.
    pub(super) fn tcp_port(&self) -> Option<u64> {
        self.action.get("tcp")?["port"].as_u64()
    }

    /// Creates a probe that is not taken from a container's spec, with a timeout of one second.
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
            action: BTreeMap::from([(handler_type, handler)]),
        }
    }
}

/// A probe with its location in the pod spec.
struct ProbeLocation {
    list: &'static str,
    index: usize,
    field: &'static str,
    handler_type: &'static str,
    probe: ProxiedProbe,
}

/// Points the pod's probes at the proxy, and returns the probes that the proxy must perform.
pub(super) fn rewrite(
    pod: &mut PatchBuilder,
    original: &mut UndoRecord,
    settings: &SidecarSettings,
    new_secret: fn() -> String,
) -> Vec<ProxiedProbe> {
    let mut probes = Vec::new();
    for found in find_rewritable(&pod.value()["spec"], settings) {
        let (list, field, handler_type) = (found.list, found.field, found.handler_type);
        let index = found.index.to_string();
        let mut probe = found.probe;
        let mut probe_path: Vec<&str> = vec!["spec", list, &index];
        probe_path.extend(field.split('/'));
        let handler = [&probe_path[..], &[handler_type]].concat();
        let before = pod.get(&handler).cloned().unwrap_or_default();
        original.record_probe(&probe.container, field, json!({handler_type: before}));
        if handler_type != "httpGet" {
            pod.remove(&handler);
        }
        if is_hook(field) {
            probe.container = hooks::with_secret(&probe.container, &new_secret());
        }
        let path = format!("/probe/{}/{}", probe.container, probe.kind);
        let proxied = json!({"path": path, "port": METRICS_PORT});
        pod.set(&[&probe_path[..], &["httpGet"]].concat(), proxied);
        probes.push(probe);
    }
    probes
}

/// Adds a secret header to each hook that lacks one, for a pod whose probes are not rewritten.
pub(super) fn add_secret_headers(
    pod: &mut PatchBuilder,
    original: &mut UndoRecord,
    new_secret: fn() -> String,
) {
    for found in find(&pod.value()["spec"]) {
        if !is_hook(found.field) {
            continue;
        }
        let index = found.index.to_string();
        let mut path = vec!["spec", found.list, &index];
        path.extend(found.field.split('/'));
        path.push("httpGet");
        let before = pod.get(&path).cloned().unwrap_or_default();
        let mut headers = items(&before["httpHeaders"]).to_vec();
        if headers.iter().any(|it| it["name"] == hooks::SECRET_HEADER) {
            continue;
        }
        let container = &found.probe.container;
        original.record_probe(container, found.field, json!({"httpGet": before}));
        headers.push(json!({"name": hooks::SECRET_HEADER, "value": new_secret()}));
        path.push("httpHeaders");
        pod.set(&path, headers.into());
    }
}

fn is_hook(field: &str) -> bool {
    field.starts_with("lifecycle/")
}

/// Returns the probes that a proxy can perform.
pub(super) fn list(spec: &Value) -> Vec<ProxiedProbe> {
    find(spec).into_iter().map(|found| found.probe).collect()
}

/// Returns the paths, within a container, of the probes and hooks that may be rewritten.
pub(super) fn fields() -> [&'static str; 5] {
    PROBE_KINDS.map(|(field, ..)| field)
}

/// Returns whether any probe has yet to be rewritten.
pub(super) fn has_unproxied(spec: &Value, settings: &SidecarSettings) -> bool {
    !find_rewritable(spec, settings).is_empty()
}

/// Returns a warning for each handler that the proxy does not perform because of one of its fields.
pub(super) fn warnings(spec: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for container in ["initContainers", "containers"]
        .iter()
        .flat_map(|list| items(&spec[list]))
    {
        let name = container["name"].as_str().unwrap_or_default();
        for (field, _, handler_types) in PROBE_KINDS {
            let probe = container.pointer(&format!("/{field}"));
            let Some(handler) =
                probe.and_then(|it| LocalHandler::find(container, it, handler_types))
            else {
                continue;
            };
            if let Some(unsupported) = handler.unsupported_field() {
                let field = field.replace('/', ".");
                warnings.push(format!(
                    "container {name}: Maille does not support `{field}.{}.{unsupported}`, so \
                     strict mTLS and policies apply to this request of the kubelet; if they deny \
                     it, use `exec`, or a port in {SETTING_PREFIX}skip-inbound-ports",
                    handler.handler_type
                ));
            }
        }
    }
    warnings
}

/// Omits the probes that the pod keeps. It can keep only HTTP readiness probes: a TCP probe would
/// test only the sidecar's listener, and a denied liveness probe would restart the application.
fn find_rewritable(spec: &Value, settings: &SidecarSettings) -> Vec<ProbeLocation> {
    let mut locations = find(spec);
    if !settings.rewrite_readiness_probes {
        let kept = ("containers", "readinessProbe", "httpGet");
        locations.retain(|it| (it.list, it.field, it.handler_type) != kept);
    }
    locations
}

fn find(spec: &Value) -> Vec<ProbeLocation> {
    let mut locations = Vec::new();
    for list in ["initContainers", "containers"] {
        for (index, container) in items(&spec[list]).iter().enumerate() {
            let Some(name) = container["name"].as_str() else {
                continue;
            };
            if INJECTED_CONTAINERS.contains(&name) {
                continue;
            }
            for (field, kind, handler_types) in PROBE_KINDS {
                let Some(probe) = container.pointer(&format!("/{field}")) else {
                    continue;
                };
                let Some((handler_type, action)) = parse_action(container, probe, handler_types)
                else {
                    continue;
                };
                // Kubernetes waits for a hook as long as the pod's grace period allows.
                let default = if is_hook(field) {
                    MAX_TIMEOUT_SECONDS
                } else {
                    1
                };
                let timeout = probe["timeoutSeconds"].as_u64().unwrap_or(default);
                let probe = ProxiedProbe {
                    container: name.to_owned(),
                    kind,
                    timeout: format!("{}s", timeout.clamp(1, MAX_TIMEOUT_SECONDS)),
                    action,
                };
                locations.push(ProbeLocation {
                    list,
                    index,
                    field,
                    handler_type,
                    probe,
                });
            }
        }
    }
    locations
}

/// The network handler of a probe or a hook that targets the pod's application.
struct LocalHandler<'a> {
    handler_type: &'static str,
    handler: &'a Value,
    port: u16,
}

impl<'a> LocalHandler<'a> {
    fn find(container: &Value, probe: &'a Value, handler_types: &[&str]) -> Option<Self> {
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
        let host = handler["host"].as_str().unwrap_or_default();
        let port = resolve_port(container, &handler["port"])?;
        // A probe on the proxy's port has already been rewritten.
        (host.is_empty() && port != METRICS_PORT).then_some(Self {
            handler_type,
            handler,
            port,
        })
    }

    /// Returns the first field whose effect the proxy would not reproduce. That includes every
    /// field that a later Kubernetes adds.
    fn unsupported_field(&self) -> Option<&'a str> {
        let is_plain_header = |header: &Value| {
            let mut names = header.as_object().into_iter().flat_map(Map::keys);
            names.all(|name| name == "name" || name == "value")
        };
        let is_supported = |name: &str, value: &Value| match (self.handler_type, name) {
            (_, "host" | "port") | ("httpGet", "path") | ("grpc", "service") => true,
            ("httpGet", "scheme") => matches!(value.as_str(), Some("" | "HTTP" | "HTTPS")),
            ("httpGet", "httpHeaders") => items(value).iter().all(is_plain_header),
            ("httpGet", "protocol") => value == "HTTP1",
            ("grpc", "mode") => value == "Plaintext",
            _ => false,
        };
        let mut fields = self.handler.as_object()?.iter();
        let (name, _) =
            fields.find(|(name, value)| !value.is_null() && !is_supported(name, value))?;
        Some(name)
    }
}

/// Parses a probe's network handler. Returns `None` if the proxy cannot perform it.
fn parse_action(
    container: &Value,
    probe: &Value,
    handler_types: &[&'static str],
) -> Option<(&'static str, BTreeMap<&'static str, Value>)> {
    let found = LocalHandler::find(container, probe, handler_types)?;
    if found.unsupported_field().is_some() {
        return None;
    }
    let LocalHandler {
        handler_type,
        handler,
        port,
    } = found;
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
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path));
    path.parse::<PathAndQuery>().ok()?;
    let mut action = json!({"port": port, "path": path});
    if handler["scheme"] == "HTTPS" {
        action["scheme"] = json!("HTTPS");
    }
    let entries = items(&handler["httpHeaders"]);
    let header = |header: &Value| {
        let (name, value) = (header["name"].as_str()?, header["value"].as_str()?);
        name.parse::<HeaderName>().ok()?;
        HeaderValue::from_bytes(value.as_bytes()).ok()?;
        Some((name.to_owned(), value.to_owned()))
    };
    let headers: Option<BTreeMap<String, String>> = entries.iter().map(header).collect();
    let headers = headers.filter(|headers| headers.len() <= MAX_HEADERS)?;
    if !headers.is_empty() {
        action["headers"] = json!(headers);
    }
    Some(action)
}

/// Resolves a port number or the name of a container port.
fn resolve_port(container: &Value, port: &Value) -> Option<u16> {
    let number = match port {
        Value::String(name) => {
            let mut ports = items(&container["ports"]).iter();
            let named = ports.find(|entry| entry["name"] == name.as_str());
            named.and_then(|entry| entry["containerPort"].as_u64())
        }
        number => number.as_u64(),
    };
    u16::try_from(number?).ok().filter(|port| *port != 0)
}
