//! What is written of requests and connections that come in to a workload.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::is_default;

/// How a line looks.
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
    /// Nothing is written.
    None = 0,
    /// As in Apache's combined log.
    Apache = 1,
    /// One object a line.
    Json = 2,
}

impl AccessLog {
    /// Every spelling, for messages and the reference.
    pub const NAMES: [&str; 3] = ["none", "apache", "json"];

    /// What one of these names means.
    pub fn from_name(name: &str) -> Option<Self> {
        let formats = [Self::None, Self::Apache, Self::Json];
        let index = Self::NAMES.iter().position(|known| *known == name)?;
        formats.get(index).copied()
    }
}

/// What holds for the whole mesh, and where that differs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AccessLogs {
    /// For all that no override names.
    #[serde(default, skip_serializing_if = "is_default")]
    pub format: AccessLog,
    /// Labels over namespace; among equals the first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrides: Vec<AccessLogOverride>,
}

/// A part of the mesh with a log of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AccessLogOverride {
    /// The namespace.
    pub namespace: String,
    /// Workloads in it by labels; all where it is absent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub match_labels: BTreeMap<String, String>,
    /// What holds there.
    pub format: AccessLog,
}
