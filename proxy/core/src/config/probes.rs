//! Kubelet probes that the proxy runs for a pod's containers. Strict mTLS would reject the
//! kubelet's own plaintext probes.

use super::values::{DnsLabel, duration_text};
use super::workload::PORT;
use http::{HeaderName, HeaderValue};
use maille_process::config::FieldReader;
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;
use xds_api::allow_list::REDACTED;
use xds_api::hooks;

/// A pod has few containers, each with at most three probes.
const MAX_PROBES: usize = 192;
const MAX_HEADERS: usize = 64;
/// The useful range of Kubernetes' `timeoutSeconds`.
const TIMEOUT: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3_600);
/// The probe actions, in the order in which a conflict error lists them.
const ACTION_KINDS: [&str; 3] = ["http", "grpc", "tcp"];

/// One probe of one container, served at `/probe/<container>/<kind>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ContainerProbe {
    /// The container's name. That of a hook ends with a secret.
    pub container: DnsLabel,
    pub kind: ProbeKind,
    /// How long the kubelet waits for the result.
    #[serde(serialize_with = "duration_text")]
    pub timeout: Duration,
    /// The check to perform.
    #[serde(flatten)]
    pub action: ProbeAction,
}

/// The purpose of a probe or lifecycle hook in Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProbeKind {
    /// Readiness and liveness probes start after its first success.
    Startup,
    /// Decides whether the pod receives traffic.
    Readiness,
    /// A failure restarts the container.
    Liveness,
    /// A lifecycle hook that runs once, after the container starts.
    PostStart,
    /// A lifecycle hook that runs once, before the container is signalled to stop.
    PreStop,
}

/// The check that the kubelet would run against the application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ProbeAction {
    /// An HTTP request returns a status from 200 to 399.
    Http(HttpGetAction),
    /// A TCP connection is accepted.
    Tcp {
        /// The application's port.
        port: u16,
    },
    /// `grpc.health.v1.Health/Check` returns `SERVING`.
    Grpc {
        /// The application's port.
        port: u16,
        /// The service to check. Empty means the whole server.
        service: String,
    },
}

/// Kubernetes' `httpGet`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HttpGetAction {
    /// The application's port.
    pub port: u16,
    /// The request path, including the query.
    pub path: String,
    pub scheme: ProbeScheme,
    /// The host to connect to. Empty means the pod.
    pub host: String,
    /// Headers to send in addition to the kubelet's defaults.
    #[serde(serialize_with = "as_map")]
    pub headers: Vec<(HeaderName, HeaderValue)>,
}

/// The scheme of an HTTP probe, spelled as in Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ProbeScheme {
    /// Plaintext.
    #[default]
    Http,
    /// TLS, without verifying the server's name.
    Https,
}

impl ProbeScheme {
    /// Returns the scheme as it appears in a URL.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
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
pub(super) fn read(fields: &mut FieldReader) -> Vec<ContainerProbe> {
    let entries = fields.mappings("probes").into_iter();
    let probes: Vec<_> = entries.filter_map(ContainerProbe::read).collect();
    fields.limit_entries("probes", probes.len(), MAX_PROBES);
    let mut seen = BTreeSet::new();
    for probe in &probes {
        let (container, kind) = (&probe.container, probe.kind);
        if !seen.insert((container.as_str(), kind)) {
            let text = format!("the {kind} probe of {container} is listed twice");
            fields.error("probes", text);
        }
    }
    probes
}

impl ContainerProbe {
    /// Returns the container's name without the secret of a hook.
    pub fn public_name(&self) -> &str {
        hooks::without_secret(self.container.as_str())
    }

    /// Removes the secret of a hook, and the values of all headers.
    pub(super) fn hide_secrets(&mut self) {
        // Without its secret, a name can only be invalid if it ends with a dash.
        if let Ok(name) = self.public_name().trim_end_matches('-').parse() {
            self.container = name;
        }
        if let ProbeAction::Http(http) = &mut self.action {
            for (_, value) in &mut http.headers {
                *value = HeaderValue::from_static(REDACTED);
            }
        }
    }

    fn read(mut fields: FieldReader) -> Option<Self> {
        fields.require("container");
        fields.require("kind");
        let container = fields.string("container");
        let kind = fields.keyword("kind");
        let timeout = fields.duration("timeout", TIMEOUT);
        let action = ProbeAction::read(&mut fields);
        fields.finish();
        Some(Self {
            container: container?,
            kind: kind?,
            // The Kubernetes default.
            timeout: timeout.unwrap_or(Duration::from_secs(1)),
            action: action?,
        })
    }
}

impl ProbeAction {
    /// Returns the application's port.
    pub fn port(&self) -> u16 {
        match self {
            Self::Http(HttpGetAction { port, .. })
            | Self::Tcp { port }
            | Self::Grpc { port, .. } => *port,
        }
    }

    fn read(fields: &mut FieldReader) -> Option<Self> {
        fields.at_most_one_of(&ACTION_KINDS);
        if !ACTION_KINDS.iter().any(|kind| fields.has(kind)) {
            fields.error("http", "is missing; set one of http, grpc and tcp");
        }
        let [http, grpc, tcp] = ACTION_KINDS.map(|kind| fields.optional_mapping(kind));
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
    fn read(mut fields: FieldReader) -> Option<Self> {
        let port = read_port(&mut fields);
        let mut path: String = fields.string("path").unwrap_or_default();
        // Kubernetes accepts a path without a leading slash.
        if !path.starts_with('/') {
            path.insert(0, '/');
        }
        if path.parse::<http::uri::PathAndQuery>().is_err() {
            fields.error("path", format!("{path:?}: is not a valid request path"));
        }
        let scheme = fields.keyword("scheme").unwrap_or_default();
        let host = fields.string("host").unwrap_or_default();
        let headers = fields.labels("headers");
        fields.limit_entries("headers", headers.len(), MAX_HEADERS);
        let header =
            |(name, value): (String, String)| match (name.parse(), value.as_bytes().try_into()) {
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

fn read_port(fields: &mut FieldReader) -> Option<u16> {
    fields.require("port");
    fields.number("port", PORT)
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
