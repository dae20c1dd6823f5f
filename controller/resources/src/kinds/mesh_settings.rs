//! `MeshSettings`: mesh-wide settings. There is one such object, named `default`.

pub mod access_log;
pub mod metrics;
pub(crate) mod tap;
pub mod trace;

use std::collections::BTreeMap;

use ipnet::{Ipv4Net, Ipv6Net};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    AccessLogs, Duration, StringFormat, TracingSettings, TrafficPolicySpec, is_default, labels,
    ordered, traffic_policy,
};

/// The only name that `MeshSettings` may have.
pub const SETTINGS_NAME: &str = "default";
/// The namespace in which `MeshSettings` is stored.
pub const SETTINGS_NAMESPACE: &str = "maille-system";

/// Mesh-wide settings. A mesh has one MeshSettings, named `default`, and a write replaces all of
/// it. A write that sets a field is rejected if it also ends a protection by omitting it: strict
/// mTLS, `mtls.port`, the denial of requests or of egress, or `jwt.allowedUrls`. To end one, name
/// the weaker value, or only remove fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct MeshSettingsSpec {
    /// The mutual TLS (mTLS) mode, which controls whether plaintext is accepted.
    /// Default: permissive.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mtls: Mtls,
    /// The action for ports to which no `Allow` AuthorizationPolicy applies. `Audit` allows the
    /// traffic and counts what `Deny` would reject. Default: `Allow`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub default_authorization: Option<DefaultAuthorization>,
    /// The ranges from which virtual IPs are allocated. Default: the defaults of its fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub vip_range: VipRange,
    /// Default traffic settings, used unless a TrafficPolicy overrides them. Default: see
    /// TrafficPolicy.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "TrafficPolicySpec", extend("omit" = ["targetRef", "failover", "closeConnections"]))]
    pub defaults: Defaults,
    /// Workload certificate settings. Default: the defaults of its fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub identity: IdentitySettings,
    /// DNS settings. Default: the defaults of its fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dns: DnsSettings,
    /// The URLs from which the keys of a JWTPolicy may be fetched. Default: the defaults of its
    /// fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub jwt: super::jwt_policy::JwtSettings,
    /// The addresses at which ACME servers may be reached. Default: the defaults of its fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub acme: super::gateway::acme::AcmeSettings,
    /// The header and query values that `maille tap` may show. Default: a few common headers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tap: super::mesh_settings::tap::TapSettings,
    /// Access logging. Sidecars log each inbound request and opaque connection to standard output.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access_log: AccessLogs,
    /// The buckets and labels of the proxies' metrics. Default: the defaults of its fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub metrics: metrics::MetricsSettings,
    /// Distributed tracing. Sidecars propagate the trace context of HTTP and gRPC requests, and
    /// send spans to an OpenTelemetry collector. Default: off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tracing: Option<TracingSettings>,
    /// The action for destinations that are neither in the mesh nor in an ExternalService.
    /// Default: allow.
    #[serde(default, skip_serializing_if = "is_default")]
    pub egress: super::external_service::EgressSettings,
}

/// The mesh-wide mTLS mode and its overrides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Mtls {
    /// The mesh-wide mode. `Strict` rejects plaintext. Default: `Permissive`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mode: Option<MtlsMode>,
    /// Modes for parts of the mesh. The most specific override wins: ports, then labels, then
    /// namespace.
    // The first override wins a tie.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrides: Vec<MtlsOverride>,
    /// The port that carries mTLS between proxies. With `Application`, NetworkPolicies and
    /// firewalls see the same ports as without the mesh. In a mesh with traffic, go through the
    /// values in order. Default: `Application`, or `Mesh` in a mesh that was founded with that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<MtlsPort>,
}

/// The port that carries mTLS between proxies.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub enum MtlsPort {
    /// The mesh port, 4743, which leads to every port of a workload.
    Mesh,
    /// Servers accept both ports, and clients dial the mesh port.
    PreferMesh,
    /// Servers accept both ports, and clients dial the application's.
    PreferApplication,
    /// The application's port. The mesh port leads only to ports that are not redirected.
    Application,
}

/// Whether plaintext is accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum MtlsMode {
    /// Accepts mTLS from the mesh and plaintext from other clients.
    #[default]
    Permissive,
    /// Accepts only mTLS.
    Strict,
}

/// The decision for requests that no policy allows or denies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum DefaultAuthorization {
    /// Allows them.
    #[default]
    Allow,
    /// Allows them, and counts them as requests that `Deny` would reject.
    Audit,
    /// Denies them.
    Deny,
}

/// An mTLS mode for part of the mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct MtlsOverride {
    /// The namespace to which the override applies. Required without `allNamespaces`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: String,
    /// Applies the override to its `ports` in every namespace. An override that names a namespace
    /// wins a tie. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub all_namespaces: bool,
    /// Restricts the override to workloads with these labels. Default: all workloads in the
    /// namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(transform = labels)]
    pub match_labels: BTreeMap<String, String>,
    /// Restricts the override to these workload ports. Default: all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ports: Vec<u16>,
    /// The mode for the selected workloads and ports.
    pub mode: MtlsMode,
}

/// The ranges from which virtual IPs are allocated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct VipRange {
    /// The IPv4 range, with at least 256 addresses (a /24). Default: `240.0.0.0/4`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "Option<String>", extend("format" = StringFormat::Cidr4))]
    pub v4: Option<Ipv4Net>,
    /// The IPv6 range, with at least 65,536 addresses (a /112). Default: `fd4d:6169:6c6c:65::/64`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "Option<String>", extend("format" = StringFormat::Cidr6))]
    pub v6: Option<Ipv6Net>,
}

/// The defaults for fields that no `TrafficPolicy` sets. The schema is that of
/// [`TrafficPolicySpec`]. The fields are repeated because their stored order differs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Defaults {
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub connect_timeout: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub balancer: Option<traffic_policy::Balancer>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub retries: Option<traffic_policy::Retries>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ejection: Option<traffic_policy::Ejection>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: Option<traffic_policy::Limits>,
}

/// Certificate settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct IdentitySettings {
    /// The lifetime of workload certificates, from 10m to 48h. Default: 24h.
    #[serde(default, skip_serializing_if = "is_default")]
    pub leaf_lifetime: Option<Duration>,
}

/// DNS settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct DnsSettings {
    /// The time to live of DNS responses, up to 1h. Default: 5s.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ttl: Option<Duration>,
}
