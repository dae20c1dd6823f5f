//! The fields of `GatewayParameters` that scale and place a Gateway's pods. They have the names and
//! the JSON of Kubernetes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kinds::{StringFormat, is_default, ordered};

/// Leaves room below the CPU limit that a gateway gets under a quota.
const DEFAULT_TARGET_MILLICORES: u32 = 400;

/// The settings of a HorizontalPodAutoscaler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Autoscaling {
    /// The fewest pods.
    #[schemars(range(min = 1, max = 1_000))]
    pub min_replicas: u32,
    /// The most pods.
    #[schemars(range(min = 1, max = 1_000))]
    pub max_replicas: u32,
    /// The average CPU use of a pod to aim for, in thousandths of a core. Default: 400.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 256_000))]
    pub target_millicores: Option<u32>,
}

impl Autoscaling {
    /// Returns `targetMillicores`, or its default.
    pub fn target_millicores(&self) -> u32 {
        self.target_millicores.unwrap_or(DEFAULT_TARGET_MILLICORES)
    }
}

/// Lets the pods run on nodes with a matching taint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Toleration {
    /// The taint's key. Default: any, which needs the operator `Exists`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::LabelKey))]
    pub key: Option<String>,
    /// Whether the taint's value must equal `value`. Default: `Equal`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub operator: TolerationOperator,
    /// The taint's value.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::LabelValue))]
    pub value: Option<String>,
    /// The taint's effect. Default: any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub effect: Option<TaintEffect>,
    /// The time for which a pod stays on a node with a `NoExecute` taint. Default: forever.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 31_536_000))]
    pub toleration_seconds: Option<u32>,
}

/// The comparison of a toleration with a taint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TolerationOperator {
    #[default]
    Equal,
    Exists,
}

/// The effect of a taint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TaintEffect {
    NoSchedule,
    PreferNoSchedule,
    NoExecute,
}

/// Spreads the Gateway's pods over the values of a node label.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct SpreadConstraint {
    /// The label, such as `topology.kubernetes.io/zone`.
    #[schemars(extend("format" = StringFormat::LabelKey))]
    pub topology_key: String,
    /// The largest difference between the numbers of pods. Default: 1.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 1_000))]
    pub max_skew: Option<u32>,
    /// The treatment of a pod that would exceed that difference. Default: `ScheduleAnyway`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub when_unsatisfiable: UnsatisfiableAction,
}

/// The treatment of a pod that cannot satisfy a spread constraint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum UnsatisfiableAction {
    #[default]
    ScheduleAnyway,
    DoNotSchedule,
}

/// A Secret with the credentials of an image registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct PullSecret {
    /// The name of the Secret, in the Gateway's namespace.
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: String,
}

/// The number of IP families of a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum IpFamilyPolicy {
    SingleStack,
    PreferDualStack,
    RequireDualStack,
}

/// An IP family of a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ServiceIpFamily {
    IPv4,
    IPv6,
}
