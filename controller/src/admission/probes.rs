//! Probes go through the sidecar: the kubelet is no member of the mesh, and strict mode would refuse it.
//!
//! So do the requests that a container wants when it has started and before it ends. What runs in the container (`exec`) stays as it is, and so does
//! what is asked of another host than the pod.

use std::collections::BTreeMap;

use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue};
use serde::Serialize;
use serde_json::{Value, json};

use super::annotations::{METRICS_PORT, OURS};
use super::patch::Edit;
use super::undo::Original;

/// The fields of a container, what the proxy calls them, and in which forms they ask over the network.
const KINDS: [(&str, &str, &[&str]); 5] = [
    ("startupProbe", "startup", &FORMS),
    ("readinessProbe", "readiness", &FORMS),
    ("livenessProbe", "liveness", &FORMS),
    // Kubernetes takes a `tcpSocket` here and does nothing with it.
    ("lifecycle/postStart", "post-start", &["httpGet"]),
    ("lifecycle/preStop", "pre-stop", &["httpGet"]),
];
/// The handlers that connect over the network.
pub(super) const FORMS: [&str; 3] = ["httpGet", "tcpSocket", "grpc"];
/// The proxy waits no longer, seconds.
const LONGEST: u64 = 3_600;
/// The proxy takes no more of them.
const HEADERS: usize = 64;

/// A probe as the proxy makes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Probe {
    container: String,
    kind: &'static str,
    timeout: String,
    #[serde(flatten)]
    question: BTreeMap<&'static str, Value>,
}

impl Probe {
    /// One that is not a container's own: the proxy asks it within a second.
    pub(super) fn of(
        container: &str,
        kind: &'static str,
        form: &'static str,
        asked: Value,
    ) -> Self {
        Self {
            container: container.to_owned(),
            kind,
            timeout: "1s".to_owned(),
            question: BTreeMap::from([(form, asked)]),
        }
    }
}

/// A probe and where it stands.
struct Found {
    list: &'static str,
    at: usize,
    field: &'static str,
    form: &'static str,
    probe: Probe,
}

/// Lets the kubelet ask the proxy, and answers what the proxy is to ask.
pub(super) fn rewrite(pod: &mut Edit, original: &mut Original) -> Vec<Probe> {
    let mut probes = Vec::new();
    for found in find(&pod.value()["spec"]) {
        let Found {
            list,
            at,
            field,
            form,
            probe,
        } = found;
        let at = at.to_string();
        let place: Vec<&str> = ["spec", list, &at]
            .into_iter()
            .chain(field.split('/'))
            .collect();
        let handler = [&place[..], &[form]].concat();
        let before = pod.get(&handler).cloned().unwrap_or_default();
        original.keep_probe(&probe.container, field, json!({form: before}));
        if form != "httpGet" {
            pod.remove(&handler);
        }
        let path = format!("/probe/{}/{}", probe.container, probe.kind);
        let asked = json!({"path": path, "port": METRICS_PORT});
        pod.set(&[&place[..], &["httpGet"]].concat(), asked);
        probes.push(probe);
    }
    probes
}

/// Returns the paths, within a container, of the probes and hooks that may be rewritten.
pub(super) fn fields() -> [&'static str; 5] {
    KINDS.map(|(field, ..)| field)
}

/// Whether there is a probe that does not go through the proxy yet.
pub(super) fn is_left(spec: &Value) -> bool {
    !find(spec).is_empty()
}

fn find(spec: &Value) -> Vec<Found> {
    let mut all = Vec::new();
    for list in ["initContainers", "containers"] {
        let containers = spec[list].as_array().into_iter().flatten();
        for (at, container) in containers.enumerate() {
            let Some(name) = container["name"].as_str() else {
                continue;
            };
            if OURS.contains(&name) {
                continue;
            }
            let read = |(field, kind, forms): (&'static str, &'static str, &[&'static str])| {
                let probe = container.pointer(&format!("/{field}"))?;
                let (form, question) = question(container, probe, forms)?;
                // For what is no probe Kubernetes waits as long as the pod may take to end.
                let default = if field.contains('/') { LONGEST } else { 1 };
                let timeout = probe["timeoutSeconds"].as_u64().unwrap_or(default);
                let probe = Probe {
                    container: name.to_owned(),
                    kind,
                    timeout: format!("{}s", timeout.clamp(1, LONGEST)),
                    question,
                };
                Some(Found {
                    list,
                    at,
                    field,
                    form,
                    probe,
                })
            };
            all.extend(KINDS.into_iter().filter_map(read));
        }
    }
    all
}

/// What is asked over the network; none where the proxy cannot ask it.
fn question(
    container: &Value,
    probe: &Value,
    forms: &[&'static str],
) -> Option<(&'static str, BTreeMap<&'static str, Value>)> {
    let mut given = FORMS.into_iter().filter(|form| probe[form].is_object());
    let (form, None) = (given.next()?, given.next()) else {
        return None;
    };
    if !forms.contains(&form) {
        return None;
    }
    let asked = &probe[form];
    let elsewhere = asked["host"].as_str().is_some_and(|host| !host.is_empty());
    let port = port(container, &asked["port"])?;
    // What is asked of the proxy itself is ours already.
    if elsewhere || port == METRICS_PORT {
        return None;
    }
    let question = match form {
        "httpGet" => ("http", http(asked, port)?),
        "tcpSocket" => ("tcp", json!({"port": port})),
        _ => match asked["service"].as_str() {
            None | Some("") => ("grpc", json!({"port": port})),
            Some(service) => ("grpc", json!({"port": port, "service": service})),
        },
    };
    Some((form, BTreeMap::from([question])))
}

fn http(asked: &Value, port: u16) -> Option<Value> {
    let path = asked["path"].as_str().unwrap_or("/");
    let path = match path.starts_with('/') {
        true => path.to_owned(),
        false => format!("/{path}"),
    };
    path.parse::<PathAndQuery>().ok()?;
    let mut question = json!({"port": port, "path": path});
    if asked["scheme"] == "HTTPS" {
        question["scheme"] = json!("HTTPS");
    }
    let given = asked["httpHeaders"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    let header = |header: &Value| {
        let (name, value) = (header["name"].as_str()?, header["value"].as_str()?);
        name.parse::<HeaderName>().ok()?;
        value.parse::<HeaderValue>().ok()?;
        Some((name.to_owned(), value.to_owned()))
    };
    let headers: Option<BTreeMap<String, String>> = given.iter().map(header).collect();
    let headers = headers.filter(|headers| headers.len() <= HEADERS)?;
    if !headers.is_empty() {
        question["headers"] = json!(headers);
    }
    Some(question)
}

/// A number, or the name of one of the container's ports.
fn port(container: &Value, port: &Value) -> Option<u16> {
    let number = match port {
        Value::String(name) => {
            let mut ports = container["ports"].as_array().into_iter().flatten();
            let named = ports.find(|one| one["name"] == name.as_str());
            named.and_then(|one| one["containerPort"].as_u64())
        }
        number => number.as_u64(),
    };
    u16::try_from(number?).ok().filter(|port| *port != 0)
}
