//! The probes of a pod's containers, which the kubelet asks the proxy for: it would be plain text from outside, which strict mode refuses.

use super::fields::FieldReader;
use super::values::{DnsLabel, span};
use http::{HeaderName, HeaderValue};
use serde::{Serialize, Serializer};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

/// A pod has few containers, each with three probes at most.
const MAX_PROBES: usize = 192;
const MAX_HEADERS: usize = 64;
/// What Kubernetes takes as `timeoutSeconds`, as far as anybody waits.
const TIMEOUT: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3_600);
const PORT: RangeInclusive<u64> = 1..=65_535;
/// The forms of a question, in the order in which they are named when several stand together.
const ACTION_KINDS: [&str; 3] = ["http", "grpc", "tcp"];

/// One probe of one container: served as `/probe/<container>/<kind>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ContainerProbe {
    /// The container that it is of.
    pub container: DnsLabel,
    /// What Kubernetes does with the answer.
    pub kind: ProbeKind,
    /// How long the kubelet waits for the answer.
    #[serde(serialize_with = "span")]
    pub timeout: Duration,
    /// What is asked.
    #[serde(flatten)]
    pub question: ProbeAction,
}

/// What Kubernetes does with a probe's answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProbeKind {
    /// The other two begin with its first success.
    Startup,
    /// The pod gets traffic.
    Readiness,
    /// The container is started anew where it fails.
    Liveness,
    /// No probe, but asked in the same way: once, when the container has started.
    PostStart,
    /// The same, before it is told to end.
    PreStop,
}

/// What the kubelet would ask the application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ProbeAction {
    /// A request that is answered with 200 to 399.
    Http(HttpGetAction),
    /// A connection that is accepted.
    Tcp {
        /// Where the application listens.
        port: u16,
    },
    /// `grpc.health.v1.Health/Check` that is answered with `SERVING`.
    Grpc {
        /// Where the application listens.
        port: u16,
        /// Whose health is asked for. Empty: the server's as a whole.
        service: String,
    },
}

/// Kubernetes' `httpGet`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HttpGetAction {
    /// Where the application listens.
    pub port: u16,
    /// With its query.
    pub path: String,
    /// Whether it is over TLS.
    pub scheme: ProbeScheme,
    /// Another host than the pod. Empty: the pod.
    pub host: String,
    /// Sent beside the kubelet's own.
    #[serde(serialize_with = "as_map")]
    pub headers: Vec<(HeaderName, HeaderValue)>,
}

/// As Kubernetes writes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ProbeScheme {
    /// In the clear.
    #[default]
    Http,
    /// Over TLS, whoever the certificate names.
    Https,
}

impl ProbeScheme {
    /// As it stands in a URL.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}

impl FromStr for ProbeScheme {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "HTTP" => Ok(Self::Http),
            "HTTPS" => Ok(Self::Https),
            _ => Err("must be HTTP or HTTPS"),
        }
    }
}

impl FromStr for ProbeKind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "startup" => Ok(Self::Startup),
            "readiness" => Ok(Self::Readiness),
            "liveness" => Ok(Self::Liveness),
            "post-start" => Ok(Self::PostStart),
            "pre-stop" => Ok(Self::PreStop),
            _ => Err("must be startup, readiness, liveness, post-start or pre-stop"),
        }
    }
}

impl fmt::Display for ProbeKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Startup => "startup",
            Self::Readiness => "readiness",
            Self::Liveness => "liveness",
            Self::PostStart => "post-start",
            Self::PreStop => "pre-stop",
        })
    }
}

/// Reads `probes`.
pub(super) fn read(fields: &mut FieldReader<'_>) -> Vec<ContainerProbe> {
    let entries = fields.mappings("probes");
    let probes: Vec<_> = entries
        .into_iter()
        .filter_map(ContainerProbe::read)
        .collect();
    if probes.len() > MAX_PROBES {
        fields.error("probes", format!("must have at most {MAX_PROBES} entries"));
    }
    let mut seen = BTreeSet::new();
    for ContainerProbe {
        container, kind, ..
    } in &probes
    {
        if !seen.insert((container.as_str(), kind)) {
            let text = format!("the {kind} probe of {container} is listed twice");
            fields.error("probes", text);
        }
    }
    probes
}

impl ContainerProbe {
    fn read(mut fields: FieldReader<'_>) -> Option<Self> {
        for required in ["container", "kind"] {
            if !fields.has(required) {
                fields.error(required, "is missing");
            }
        }
        let container = fields.string("container");
        let kind = fields.string("kind");
        let timeout = fields.duration("timeout", TIMEOUT);
        let question = ProbeAction::read(&mut fields);
        fields.finish();
        Some(Self {
            container: container?,
            kind: kind?,
            // Kubernetes' own default.
            timeout: timeout.unwrap_or(Duration::from_secs(1)),
            question: question?,
        })
    }
}

impl ProbeAction {
    fn read(fields: &mut FieldReader<'_>) -> Option<Self> {
        let configured: Vec<&str> = ACTION_KINDS
            .into_iter()
            .filter(|form| fields.has(form))
            .collect();
        match configured.as_slice() {
            [_] => {}
            [] => fields.error("http", "is missing; set one of http, grpc and tcp"),
            [first, others @ ..] => {
                let text = format!(
                    "cannot be combined with {}; remove one of them",
                    others.join(" and ")
                );
                fields.error(first, text);
            }
        }
        let mut form = |name: &'static str| {
            let present = fields.has(name);
            Some(fields.mapping(name)).filter(|_| present)
        };
        let (http, grpc, tcp) = (form("http"), form("grpc"), form("tcp"));
        let http = http.and_then(HttpGetAction::read).map(Self::Http);
        let grpc = grpc.and_then(|mut fields| {
            let port = read_port(&mut fields);
            let service = fields.string("service").unwrap_or_default();
            fields.finish();
            Some(Self::Grpc {
                port: port?,
                service,
            })
        });
        let tcp = tcp.and_then(|mut fields| {
            let port = read_port(&mut fields);
            fields.finish();
            Some(Self::Tcp { port: port? })
        });
        http.or(grpc).or(tcp)
    }
}

impl HttpGetAction {
    fn read(mut fields: FieldReader<'_>) -> Option<Self> {
        let port = read_port(&mut fields);
        let path = fields
            .string::<String>("path")
            .filter(|path| !path.is_empty());
        // Kubernetes takes a path without its slash.
        let path = match path {
            Some(path) if path.starts_with('/') => path,
            Some(path) => format!("/{path}"),
            None => "/".to_owned(),
        };
        if path.parse::<http::uri::PathAndQuery>().is_err() {
            fields.error("path", format!("{path:?}: is not a valid request path"));
        }
        let scheme = fields.string("scheme").unwrap_or_default();
        let host = fields.string("host").unwrap_or_default();
        let headers = fields.labels("headers");
        if headers.len() > MAX_HEADERS {
            fields.error(
                "headers",
                format!("must have at most {MAX_HEADERS} entries"),
            );
        }
        let header = |(name, value): (String, String)| match (name.parse(), value.parse()) {
            (Ok(name), Ok(value)) => Some((name, value)),
            _ => {
                let text = format!("{name}: {value:?} is not a valid header");
                fields.error("headers", text);
                None
            }
        };
        let headers = headers.into_iter().filter_map(header).collect();
        fields.finish();
        Some(Self {
            port: port?,
            path,
            scheme,
            host,
            headers,
        })
    }
}

fn read_port(fields: &mut FieldReader<'_>) -> Option<u16> {
    if !fields.has("port") {
        fields.error("port", "is missing");
    }
    u16::try_from(fields.number("port", PORT)?).ok()
}

fn as_map<S: Serializer>(
    headers: &[(HeaderName, HeaderValue)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let text = |(name, value): &(HeaderName, HeaderValue)| {
        let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
        (name.to_string(), value)
    };
    serializer.collect_map(headers.iter().map(text))
}
