//! The settings of the proxies' Prometheus metrics.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kinds::{Duration, StringFormat, is_default, ordered};

/// The buckets and the additional labels of the traffic metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct MetricsSettings {
    /// The upper bounds of the latency histograms, ascending, and at most 32. A change resets the
    /// histograms. Default: 17 bounds from 1 ms to 30 s.
    #[serde(default, skip_serializing_if = "is_default")]
    pub buckets: Vec<Duration>,
    /// Whether each series has the workload's zone, in the label `zone`. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub zone: bool,
    /// The keys of at most 8 workload labels that each series has. `app.kubernetes.io/version`
    /// becomes `label_app_kubernetes_io_version`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::LabelKey))]
    pub labels: Vec<String>,
}

/// Returns the name of a workload's label in the metrics, as kube-state-metrics spells it.
pub fn metric_label(key: &str) -> String {
    let name = key.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
    format!("label_{name}")
}
