//! Access log settings for a workload's requests and connections.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kinds::{StringFormat, is_default, labels, ordered};

/// The access log format.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    prost::Enumeration,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "camelCase")]
#[repr(i32)]
pub enum AccessLog {
    /// Logging is disabled.
    None = 0,
    /// Apache's combined log format.
    Apache = 1,
    /// One JSON object per line.
    Json = 2,
}

impl AccessLog {
    /// Every spelling, for messages.
    pub const NAMES: [&str; 3] = ["none", "apache", "json"];

    /// Parses one of `NAMES`.
    pub fn from_name(name: &str) -> Option<Self> {
        let formats = [Self::None, Self::Apache, Self::Json];
        let index = Self::NAMES.iter().position(|known| *known == name)?;
        formats.get(index).copied()
    }
}

/// The mesh-wide access log format and its overrides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct AccessLogs {
    /// The access log format. `none` disables the log. Default: `none`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub format: AccessLog,
    /// Formats for parts of the mesh. An override with labels takes precedence over one for a whole
    /// namespace. A setting on a Workload or pod takes precedence over both.
    // The first override wins a tie.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrides: Vec<AccessLogOverride>,
    /// The only fields of the `json` format, such as `time` and `status`. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fields: Vec<String>,
    /// At most 16 request headers that the `json` format adds. `x-tenant` becomes the field
    /// `header_x_tenant`. The values of credentials and of queries are hidden.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub headers: Vec<String>,
    /// Whether the `json` format also has the calls that a workload makes. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub outbound: bool,
}

/// The fields of the `json` format.
pub const FIELDS: [&str; 26] = [
    "time",
    "direction",
    "service",
    "protocol",
    "method",
    "path",
    "host",
    "status",
    "grpc_status",
    "reason",
    "route",
    "backend",
    "policy",
    "audit",
    "client",
    "server",
    "attempts",
    "peer",
    "tls",
    "bytes_in",
    "bytes_out",
    "duration_ms",
    "first_byte_ms",
    "user_agent",
    "request_id",
    "traceparent",
];

/// The parts of a header's name that mark its value as a credential.
const CREDENTIAL_MARKS: [&str; 12] = [
    "assertion",
    "auth",
    "cookie",
    "credential",
    "jwt",
    "key",
    "pass",
    "secret",
    "session",
    "signature",
    "token",
    "websocket-protocol",
];

/// Returns the field that has a header's value.
pub fn header_field(name: &str) -> String {
    let name = name.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
    format!("header_{}", name.to_ascii_lowercase())
}

/// Returns whether a header may have a credential.
pub fn is_credential(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    CREDENTIAL_MARKS.iter().any(|mark| name.contains(mark))
}

/// An access log format for part of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct AccessLogOverride {
    /// The namespace to which the override applies.
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: String,
    /// Restricts the override to workloads with these labels. Default: all workloads in the
    /// namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(transform = labels)]
    pub match_labels: BTreeMap<String, String>,
    /// The format for the selected workloads.
    pub format: AccessLog,
}
