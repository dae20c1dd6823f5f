//! `RateLimitPolicy`: limits on the rate of requests, in total and for each client.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    LabelSelector, PortRef, StringFormat, WorkloadSelection, is_default, ordered,
    policy_target::{AttachedPolicy, PolicyTarget, RoutedBackends},
};

/// Limits the rate of HTTP and gRPC requests. The server's sidecar or the gateway enforces the
/// limits after authorization, and rejects excess requests with status 429. A request must pass
/// every policy that applies to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct RateLimitPolicySpec {
    /// The Service, Gateway or route to which the policy applies.
    #[serde(default, skip_serializing_if = "is_default")]
    pub target_ref: Option<PolicyTarget>,
    /// Selects workloads by label. Mutually exclusive with `targetRef`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub selector: Option<LabelSelector>,
    /// Restricts the policy to these ports of the workloads, by number or by the name that each
    /// workload gives the port. Without `selector`, it covers them in the whole namespace. Mutually
    /// exclusive with `targetRef`. Default: all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(length(min = 1))]
    pub ports: Vec<PortRef>,
    /// Whether the policy extends to the other backends to which routes send its traffic, such as a
    /// canary or a mirror. Default: `Enforce`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub routed_backends: Option<RoutedBackends>,
    /// Whether the limits hold for each replica, or for all together. Default: `Local`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scope: RateLimitScope,
    /// Counts the requests over a limit, but does not reject them. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub audit: bool,
    /// The limit for all requests together.
    #[serde(default, skip_serializing_if = "is_default")]
    pub total: Option<TotalLimit>,
    /// Up to four limits that apply to each value of a key, such as each identity.
    #[serde(default, skip_serializing_if = "is_default")]
    pub per_key: Vec<KeyedLimit>,
}

impl AttachedPolicy for RateLimitPolicySpec {
    fn target(&self) -> Option<&PolicyTarget> {
        self.target_ref.as_ref()
    }

    fn selection(&self) -> WorkloadSelection<'_> {
        WorkloadSelection {
            selector: self.selector.as_ref(),
            ports: &self.ports,
        }
    }
}

/// The replicas for which a limit holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RateLimitScope {
    /// Each replica has the whole limit.
    #[default]
    Local,
    /// All replicas share the limit.
    Mesh,
}

/// A limit for all requests together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TotalLimit {
    /// The number of requests in each `unit` of time.
    #[schemars(range(min = 1, max = 100_000_000))]
    pub requests: u32,
    /// The unit of time. Default: `Second`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unit: RateUnit,
    /// The number of requests that may arrive at once. Default: `requests`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub burst: Option<u32>,
}

/// A limit for each value of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct KeyedLimit {
    /// The attribute that separates clients. All requests without it share one limit.
    pub key: RateLimitKey,
    /// The name of the header, if `key` is `Header`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub header: Option<String>,
    /// The name of the claim, if `key` is `Claim`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub claim: Option<String>,
    /// The number of requests in each `unit` of time.
    #[schemars(range(min = 1, max = 100_000_000))]
    pub requests: u32,
    /// The unit of time. Default: `Second`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unit: RateUnit,
    /// The number of requests that may arrive at once. Default: `requests`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub burst: Option<u32>,
}

/// The attribute of a request that selects its token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RateLimitKey {
    /// The client's SPIFFE ID.
    Identity,
    /// The source IP address of the connection.
    Address,
    /// The first value of a request header.
    Header,
    /// A claim of the token that a `JWTPolicy` has verified.
    Claim,
}

/// The unit of time of a rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RateUnit {
    #[default]
    Second,
    Minute,
    Hour,
}

impl RateUnit {
    /// Returns the length of the unit in seconds.
    pub const fn seconds(self) -> u32 {
        match self {
            Self::Second => 1,
            Self::Minute => 60,
            Self::Hour => 3_600,
        }
    }
}
