//! Access log settings for a workload's inbound requests and connections.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::is_default;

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
    /// Every spelling, for messages and the reference.
    pub const NAMES: [&str; 3] = ["none", "apache", "json"];

    /// Parses one of `NAMES`.
    pub fn from_name(name: &str) -> Option<Self> {
        let formats = [Self::None, Self::Apache, Self::Json];
        let index = Self::NAMES.iter().position(|known| *known == name)?;
        formats.get(index).copied()
    }
}

/// The mesh-wide access log format and its overrides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AccessLogs {
    /// The format for workloads that no override matches.
    #[serde(default, skip_serializing_if = "is_default")]
    pub format: AccessLog,
    /// An override with labels takes precedence over one without. The first wins a tie.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrides: Vec<AccessLogOverride>,
}

/// An access log format for part of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AccessLogOverride {
    /// The namespace.
    pub namespace: String,
    /// Selects workloads in the namespace. Defaults to all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub match_labels: BTreeMap<String, String>,
    /// The format for the selected workloads.
    pub format: AccessLog,
}
