//! The workload's inbound config: mTLS mode, authorization rules and explicit listeners.

use super::RateLimitPolicy;
use super::listener::Protocol;
use super::token::{ClaimRule, MissingToken};
use crate::jwt::JwtVerifier;
use crate::serialize::sorted;
use ipnet::IpNet;
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

/// Whether plaintext is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum MtlsMode {
    /// Plaintext is accepted, and matches no identity rule.
    Permissive,
    /// Only verified peers are accepted.
    Strict,
}

/// The effect of a matching authorization rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RuleAction {
    /// Allows. If there are any allow rules, one must match.
    Allow,
    /// Denies, regardless of other matches.
    Deny,
    /// An allow rule in audit mode.
    WouldAllow,
    /// A deny rule in audit mode.
    WouldDeny,
}

/// A string pattern: exact, or with one trailing `*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pattern {
    /// Matches the entire string.
    Exact(Arc<str>),
    /// Matches by the prefix before the `*`.
    Prefix(Arc<str>),
}

impl Pattern {
    /// Parses `text` or `prefix*`.
    pub fn new(text: &str) -> Self {
        text.strip_suffix('*').map_or_else(
            || Self::Exact(text.into()),
            |prefix| Self::Prefix(prefix.into()),
        )
    }

    /// Returns the text, without the `*`.
    pub(crate) fn stem(&self) -> &str {
        let (Self::Exact(text) | Self::Prefix(text)) = self;
        text
    }

    /// Returns whether `text` matches.
    pub fn matches(&self, text: &str) -> bool {
        match self {
            Self::Exact(exact) => &**exact == text,
            Self::Prefix(prefix) => text.starts_with(&**prefix),
        }
    }
}

impl Serialize for Pattern {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Exact(text) => out.serialize_str(text),
            Self::Prefix(prefix) => out.collect_str(&format_args!("{prefix}*")),
        }
    }
}

/// An authorization rule. Every list must match. A list matches if it is empty or any entry
/// matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Rule {
    /// Allow or deny.
    pub action: RuleAction,
    /// `<namespace>/<policy>`, for metrics and the log.
    pub policy: Arc<str>,
    /// SPIFFE IDs. Plaintext matches only an empty list.
    pub identities: Vec<Pattern>,
    /// Namespaces of the peer's identity. Plaintext matches only an empty list.
    pub namespaces: Vec<Arc<str>>,
    /// HTTP methods.
    pub methods: Vec<Arc<str>>,
    /// Paths of requests, without their query.
    pub paths: Vec<Pattern>,
    /// Networks, hosts, headers and negation.
    #[serde(flatten)]
    pub conditions: RuleConditions,
}

/// Further conditions of a [`Rule`]. A `not_` list matches if none of its entries does.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RuleConditions {
    /// Excluded SPIFFE IDs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_identities: Vec<Pattern>,
    /// Excluded namespaces.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_namespaces: Vec<Arc<str>>,
    /// Networks of the connection's source address.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<IpNet>,
    /// Excluded networks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_networks: Vec<IpNet>,
    /// Excluded HTTP methods.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_methods: Vec<Arc<str>>,
    /// Excluded paths.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_paths: Vec<Pattern>,
    /// Host names without a port, optionally starting with `*.`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<Arc<str>>,
    /// Excluded hosts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_hosts: Vec<Arc<str>>,
    /// Conditions on headers. All must match.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<HeaderRule>,
    /// Conditions on the claims of the verified token. All must match.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<ClaimRule>,
    /// The condition with which a JWT policy's deny rule requires a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_token: Option<MissingToken>,
    /// The condition on the certificate of a gateway's client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate: Option<CertificateRule>,
}

/// A rule's condition on a verified client certificate. Every non-empty list must match.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateRule {
    /// Subjects, as in RFC 4514.
    pub subjects: Vec<Pattern>,
    /// DNS names in lower case, optionally starting with `*.`.
    pub dns_names: Vec<Arc<str>>,
    /// URIs.
    pub uris: Vec<Pattern>,
}

/// A rule's condition on one request header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HeaderRule {
    /// The name, in lower case.
    pub name: Arc<str>,
    /// The values, one of which the header must have. Empty means no condition.
    pub values: Vec<Pattern>,
    /// Excluded values.
    pub not_values: Vec<Pattern>,
}

/// The policy of one inbound port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct InboundPort {
    /// The declared protocol.
    pub protocol: Protocol,
    /// Whether plaintext is accepted.
    pub mtls: MtlsMode,
    /// The rules in any order. Deny rules are evaluated first.
    pub rules: Vec<Rule>,
    /// Whether an allow policy selects the port, so that traffic without a match is denied.
    pub default_deny: bool,
    /// The policy in audit mode that would otherwise require a match.
    pub audited_by: Option<Arc<str>>,
    /// The verifier of tokens, if a JWT policy applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jwt: Option<Arc<JwtVerifier>>,
    /// The checks that follow authorization. Opaque connections cannot pass them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub auth_checks: Vec<Arc<super::AuthCheck>>,
    /// The foreign trust domains whose workloads may call the port.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exported_to: Vec<Arc<str>>,
    /// The allow rules of former policies, which apply only to traffic that is already open.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub draining_rules: Vec<Rule>,
}

/// The format of access log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessLogFormat {
    /// Apache's combined log format.
    Apache,
    /// One JSON object per line.
    Json,
}

/// The workload's access log config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AccessLogConfig {
    /// The format of each line.
    #[serde(rename = "accessLog")]
    pub format: AccessLogFormat,
    /// The query parameters whose values are logged. `None` logs all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logged_parameters: Option<Vec<String>>,
    /// The only fields of a JSON line. Empty means all.
    #[serde(rename = "loggedFields", skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
    /// The request headers that a JSON line adds.
    #[serde(rename = "loggedHeaders", skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<LoggedHeader>,
    /// Whether the workload's own calls are logged too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub logs_outbound: bool,
}

/// A request header in the access log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LoggedHeader {
    /// The header's name, in lower case.
    pub name: String,
    /// The name in the log.
    pub field: String,
    /// Whether the value is a credential, of which the log shows only the presence.
    pub is_hidden: bool,
}

/// The settings of a workload's traffic metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MetricsConfig {
    /// The upper bounds of the latency histograms, ascending. Empty means the defaults.
    pub bucket_millis: Vec<u64>,
    /// The labels that every series gets.
    pub labels: BTreeMap<String, String>,
}

/// The denominator of the sampling rate.
pub const MILLION: u32 = 1_000_000;

/// The workload's distributed tracing config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TracingConfig {
    /// The collector's listener: `out/<service>.<namespace>:<port>`.
    pub collector: Arc<str>,
    /// The share of requests without a sampling decision that are traced, in parts per million.
    pub sampled_per_million: u32,
    /// The OpenTelemetry resource attributes, such as `service.name`.
    pub resource: BTreeMap<String, String>,
    /// The authority of an export.
    pub authority: String,
    /// The path for OTLP/HTTP, or `None` for OTLP/gRPC.
    pub http_path: Option<String>,
    /// The ID of the headers that an export needs, which are fetched like a private key.
    pub headers_id: Option<String>,
}

/// The workload's own listener resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct InboundResource {
    /// The workload's namespace.
    pub namespace: Arc<str>,
    /// The workload's name.
    pub workload: Arc<str>,
    /// The SPIFFE ID that the workload must present.
    pub identity: Arc<str>,
    /// The policies of the declared ports.
    #[serde(serialize_with = "sorted")]
    pub ports: HashMap<u16, Arc<InboundPort>>,
    /// The policy of all other ports.
    pub default: Arc<InboundPort>,
    /// The workload's explicit outbound listeners.
    pub upstreams: Vec<ExplicitListener>,
    /// The access log config. `None` disables the log.
    #[serde(flatten)]
    pub access_log: Option<Arc<AccessLogConfig>>,
    /// The tracing config. `None` disables tracing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tracing: Option<Arc<TracingConfig>>,
    /// The rate limit policies, in the order of evaluation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rate_limits: Vec<Arc<RateLimitPolicy>>,
    /// The egress policy. `None` allows all egress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub egress: Option<Arc<super::EgressPolicy>>,
    /// The domain of the identities in `l5d-client-id`. With `None`, that header is not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub linkerd_identity_domain: Option<Arc<str>>,
    /// Whether undeclared ports look for request lines without a version.
    #[serde(skip)]
    pub rejects_versionless_requests: bool,
    /// The ports on which mesh TLS arrives.
    #[serde(skip_serializing_if = "MeshListening::is_default")]
    pub listening: MeshListening,
    /// Whether only mTLS clients reach an application that listens only on loopback.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub loopback_requires_mtls: bool,
    /// The lists of the Services to fetch before their first use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub preload: Vec<Arc<str>>,
    /// The settings of the metrics. `None` means the defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics: Option<MetricsConfig>,
}

/// The ports on which a workload accepts mesh TLS. By default, that is the mesh port alone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MeshListening {
    /// Whether redirected connections may be mesh TLS.
    pub on_application_ports: bool,
    /// The ports that other hosts of this mesh cannot reach through the mesh port.
    pub closed_on_mesh_port: xds_api::port_set::PortSet,
}

impl MeshListening {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl InboundResource {
    /// Returns the policy of `port`.
    pub fn port(&self, port: u16) -> &Arc<InboundPort> {
        self.ports.get(&port).unwrap_or(&self.default)
    }
}

/// A local listener that forwards to one service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub struct ExplicitListener {
    /// The listen address.
    pub listen: SocketAddr,
    /// The destination listener: `out/<service>.<namespace>:<port>`.
    pub target: Arc<str>,
}
