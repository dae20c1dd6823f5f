//! `MeshSettings`: mesh-wide settings. There is one such object, named `default`.

use std::collections::BTreeMap;

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::{AccessLogs, Duration, Kind, Object, Spec, is_default, traffic_policy};

/// The mesh's settings.
pub type MeshSettings = Object<MeshSettingsSpec>;

/// The only name that `MeshSettings` may have.
pub const SETTINGS_NAME: &str = "default";
/// The namespace in which `MeshSettings` is stored.
pub const SETTINGS_NAMESPACE: &str = "maille-system";

/// The spec of `MeshSettings`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MeshSettingsSpec {
    /// Whether plaintext is accepted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mtls: Mtls,
    /// The decision for requests to ports that no allow policy selects.
    #[serde(default, skip_serializing_if = "is_default")]
    pub default_authorization: DefaultAuthorization,
    /// The ranges for virtual IPs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub vip_range: VipRange,
    /// The defaults for fields that no `TrafficPolicy` sets.
    #[serde(default, skip_serializing_if = "is_default")]
    pub defaults: Defaults,
    /// Certificate settings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub identity: IdentitySettings,
    /// DNS settings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dns: DnsSettings,
    /// Access logging of inbound traffic.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access_log: AccessLogs,
}

impl Spec for MeshSettingsSpec {
    const KIND: Kind = Kind::MeshSettings;
}

/// The mesh-wide mTLS mode and its overrides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Mtls {
    /// The mode for ports that no override matches.
    #[serde(default)]
    pub mode: MtlsMode,
    /// The most specific override wins: port, then workload, then namespace. The first wins a tie.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrides: Vec<MtlsOverride>,
}

/// Whether plaintext is accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MtlsMode {
    /// Accepts mTLS from the mesh and plaintext from other clients.
    #[default]
    Permissive,
    /// Accepts only mTLS.
    Strict,
}

/// The decision for requests that no policy allows or denies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MtlsOverride {
    /// The namespace.
    pub namespace: String,
    /// Selects workloads in the namespace. Defaults to all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub match_labels: BTreeMap<String, String>,
    /// Selects ports of those workloads. Defaults to all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ports: Vec<u16>,
    /// The mode for the selected ports.
    pub mode: MtlsMode,
}

/// The ranges from which virtual IPs are allocated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VipRange {
    /// Defaults to 240.0.0.0/4.
    #[serde(default, skip_serializing_if = "is_default")]
    pub v4: Option<Ipv4Net>,
    /// Defaults to a /64 within fd00::/8.
    #[serde(default, skip_serializing_if = "is_default")]
    pub v6: Option<Ipv6Net>,
}

/// The defaults for fields that no `TrafficPolicy` sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Defaults {
    /// As in `TrafficPolicy`. Defaults to no timeout.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Option<Duration>,
    /// As in `TrafficPolicy`. Defaults to 1s.
    #[serde(default, skip_serializing_if = "is_default")]
    pub connect_timeout: Option<Duration>,
    /// As in `TrafficPolicy`. Defaults to `peakEwma`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub balancer: Option<traffic_policy::Balancer>,
    /// As in `TrafficPolicy`. Disabled by default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retries: Option<traffic_policy::Retries>,
    /// As in `TrafficPolicy`. Disabled by default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ejection: Option<traffic_policy::Ejection>,
    /// As in `TrafficPolicy`. Defaults to no limits.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: Option<traffic_policy::Limits>,
}

/// Certificate settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct IdentitySettings {
    /// The lifetime of a workload certificate. Defaults to 24h.
    #[serde(default, skip_serializing_if = "is_default")]
    pub leaf_lifetime: Option<Duration>,
}

/// DNS settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DnsSettings {
    /// The TTL of DNS records. Defaults to 5s.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ttl: Option<Duration>,
}
