//! The probes of a pod's containers, which the kubelet asks the proxy for: it would be plain text from outside, which strict mode refuses.

use super::fields::Fields;
use super::values::{Label, span};
use http::{HeaderName, HeaderValue};
use serde::{Serialize, Serializer};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

/// A pod has few containers, each with three probes at most.
const PROBES: usize = 192;
const HEADERS: usize = 64;
/// What Kubernetes takes as `timeoutSeconds`, as far as anybody waits.
const TIMEOUT: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3_600);
const PORT: RangeInclusive<u64> = 1..=65_535;
/// The forms of a question, in the order in which they are named when several stand together.
const FORMS: [&str; 3] = ["http", "grpc", "tcp"];

/// One probe of one container: served as `/probe/<container>/<kind>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ContainerProbe {
    /// The container that it is of.
    pub container: Label,
    /// What Kubernetes does with the answer.
    pub kind: ProbeKind,
    /// How long the kubelet waits for the answer.
    #[serde(serialize_with = "span")]
    pub timeout: Duration,
    /// What is asked.
    #[serde(flatten)]
    pub question: Question,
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
pub enum Question {
    /// A request that is answered with 200 to 399.
    Http(HttpQuestion),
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
pub struct HttpQuestion {
    /// Where the application listens.
    pub port: u16,
    /// With its query.
    pub path: String,
    /// Whether it is over TLS.
    pub scheme: Scheme,
    /// Another host than the pod. Empty: the pod.
    pub host: String,
    /// Sent beside the kubelet's own.
    #[serde(serialize_with = "as_map")]
    pub headers: Vec<(HeaderName, HeaderValue)>,
}

/// As Kubernetes writes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Scheme {
    /// In the clear.
    #[default]
    Http,
    /// Over TLS, whoever the certificate names.
    Https,
}

impl Scheme {
    /// As it stands in a URL.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}

impl FromStr for Scheme {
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
pub(super) fn read(fields: &mut Fields<'_>) -> Vec<ContainerProbe> {
    let entries = fields.mappings("probes");
    let probes: Vec<_> = entries
        .into_iter()
        .filter_map(ContainerProbe::read)
        .collect();
    if probes.len() > PROBES {
        fields.problem("probes", format!("must have at most {PROBES} entries"));
    }
    let mut known = BTreeSet::new();
    for ContainerProbe {
        container, kind, ..
    } in &probes
    {
        if !known.insert((container.as_str(), kind)) {
            let text = format!("the {kind} probe of {container} is listed twice");
            fields.problem("probes", text);
        }
    }
    probes
}

impl ContainerProbe {
    fn read(mut fields: Fields<'_>) -> Option<Self> {
        for required in ["container", "kind"] {
            if !fields.has(required) {
                fields.problem(required, "is missing");
            }
        }
        let container = fields.text("container");
        let kind = fields.text("kind");
        let timeout = fields.duration("timeout", TIMEOUT);
        let question = Question::read(&mut fields);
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

impl Question {
    fn read(fields: &mut Fields<'_>) -> Option<Self> {
        let named: Vec<&str> = FORMS.into_iter().filter(|form| fields.has(form)).collect();
        match named.as_slice() {
            [_] => {}
            [] => fields.problem("http", "is missing; set one of http, grpc and tcp"),
            [first, others @ ..] => {
                let text = format!(
                    "cannot be combined with {}; remove one of them",
                    others.join(" and ")
                );
                fields.problem(first, text);
            }
        }
        let mut form = |name: &'static str| {
            let present = fields.has(name);
            Some(fields.mapping(name)).filter(|_| present)
        };
        let (http, grpc, tcp) = (form("http"), form("grpc"), form("tcp"));
        let http = http.and_then(HttpQuestion::read).map(Self::Http);
        let grpc = grpc.and_then(|mut fields| {
            let port = port(&mut fields);
            let service = fields.text("service").unwrap_or_default();
            fields.finish();
            Some(Self::Grpc {
                port: port?,
                service,
            })
        });
        let tcp = tcp.and_then(|mut fields| {
            let port = port(&mut fields);
            fields.finish();
            Some(Self::Tcp { port: port? })
        });
        http.or(grpc).or(tcp)
    }
}

impl HttpQuestion {
    fn read(mut fields: Fields<'_>) -> Option<Self> {
        let port = port(&mut fields);
        let path = fields
            .text::<String>("path")
            .filter(|path| !path.is_empty());
        // Kubernetes takes a path without its slash.
        let path = match path {
            Some(path) if path.starts_with('/') => path,
            Some(path) => format!("/{path}"),
            None => "/".to_owned(),
        };
        if path.parse::<http::uri::PathAndQuery>().is_err() {
            fields.problem("path", format!("{path:?}: is not a valid request path"));
        }
        let scheme = fields.text("scheme").unwrap_or_default();
        let host = fields.text("host").unwrap_or_default();
        let headers = fields.labels("headers");
        if headers.len() > HEADERS {
            fields.problem("headers", format!("must have at most {HEADERS} entries"));
        }
        let header = |(name, value): (String, String)| match (name.parse(), value.parse()) {
            (Ok(name), Ok(value)) => Some((name, value)),
            _ => {
                let text = format!("{name}: {value:?} is not a valid header");
                fields.problem("headers", text);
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

fn port(fields: &mut Fields<'_>) -> Option<u16> {
    if !fields.has("port") {
        fields.problem("port", "is missing");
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
