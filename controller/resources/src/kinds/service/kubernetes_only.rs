//! The parts of a Service that exist only on Kubernetes. Its `ServiceImport` must have them.

use serde::{Deserialize, Serialize};

use crate::kinds::is_default;

/// The default of `sessionAffinityConfig.clientIP.timeoutSeconds`.
pub const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;

/// The fields of a Service that only Kubernetes sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KubernetesOnly {
    /// The ports that do not use TCP.
    #[serde(default, skip_serializing_if = "is_default")]
    pub other_ports: Vec<OtherPort>,
    /// The timeout of the session affinity, or 0 for the default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub affinity_seconds: u32,
}

/// A UDP or SCTP port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OtherPort {
    /// May be empty.
    pub name: String,
    /// The port number.
    pub port: u16,
    /// As Kubernetes names it.
    pub protocol: String,
}
