//! `TrafficPolicy`: load balancing, retries, timeouts, outlier ejection and circuit breakers for a
//! Service.

use serde::{Deserialize, Serialize};

use super::{Duration, Kind, Object, Spec, authorization_policy::TargetRef, is_default};

/// A traffic policy.
pub type TrafficPolicy = Object<TrafficPolicySpec>;

/// The spec of a `TrafficPolicy`. Unset fields come from `MeshSettings.defaults`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TrafficPolicySpec {
    /// The Service, in the policy's namespace. A policy for one port overrides one for all ports.
    pub target_ref: TargetRef,
    /// Load balancing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub balancer: Option<Balancer>,
    /// The retry policy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retries: Option<Retries>,
    /// The request timeout, including retries. A route's timeout takes precedence.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Option<Duration>,
    /// The timeout for the TCP connect and the handshake.
    #[serde(default, skip_serializing_if = "is_default")]
    pub connect_timeout: Option<Duration>,
    /// Outlier ejection.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ejection: Option<Ejection>,
    /// Circuit breaker limits for each proxy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: Option<Limits>,
}

impl Spec for TrafficPolicySpec {
    const KIND: Kind = Kind::TrafficPolicy;
}

/// Load balancing settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Balancer {
    /// The algorithm.
    #[serde(rename = "type", default)]
    pub algorithm: Algorithm,
    /// The request header that `ringHash` and `maglev` hash. Defaults to the client's address.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hash_header: Option<String>,
}

/// A load balancing algorithm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(missing_docs, reason = "these are the standard names")]
pub enum Algorithm {
    #[default]
    PeakEwma,
    LeastRequest,
    RoundRobin,
    RingHash,
    Maglev,
}

impl Algorithm {
    /// Returns whether the algorithm uses consistent hashing.
    pub const fn uses_hash(self) -> bool {
        matches!(self, Self::RingHash | Self::Maglev)
    }
}

/// A retry policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Retries {
    /// The number of retries after the first attempt. 0 disables retries.
    pub attempts: u32,
    /// The retry conditions. Defaults to connect failures, refused streams and 502 to 504.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on: Vec<RetryOn>,
    /// The timeout of one attempt.
    #[serde(default, skip_serializing_if = "is_default")]
    pub per_try_timeout: Option<Duration>,
    /// The backoff before a retry, which doubles each time, with full jitter.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backoff: Option<Backoff>,
    /// The retry budget.
    #[serde(default, skip_serializing_if = "is_default")]
    pub budget: Option<RetryBudget>,
}

/// A retry condition: a name from Envoy's `retry_on`, or a status code such as `503`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the names come from Envoy")]
pub enum RetryOn {
    #[serde(rename = "5xx")]
    ServerError,
    GatewayError,
    ConnectFailure,
    Reset,
    RefusedStream,
    Cancelled,
    DeadlineExceeded,
    ResourceExhausted,
    Unavailable,
    Internal,
    #[serde(untagged)]
    Status(u16),
}

/// The backoff between retries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Backoff {
    /// The backoff before the first retry.
    pub base: Duration,
    /// The longest backoff. Defaults to ten times `base`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max: Option<Duration>,
}

/// A retry budget: a share of the requests in flight, with a minimum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RetryBudget {
    /// The percentage of requests in flight that may be retries, from 0 to 100.
    pub percent: u32,
    /// The number of concurrent retries that is always allowed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub min_concurrency: Option<u32>,
}

/// Outlier ejection: when a failing endpoint is temporarily excluded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Ejection {
    /// The number of consecutive failures that ejects an endpoint. 0 disables ejection.
    pub consecutive_errors: u32,
    /// The interval between checks for endpoints that may return.
    #[serde(default, skip_serializing_if = "is_default")]
    pub interval: Option<Duration>,
    /// The duration of the first ejection. It grows with each further one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub base_time: Option<Duration>,
    /// The longest ejection.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_time: Option<Duration>,
    /// The largest percentage of endpoints that may be ejected, from 0 to 100.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_percent: Option<u32>,
}

/// Circuit breaker limits on one proxy's traffic to the Service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// The limit on open connections.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_connections: Option<u32>,
    /// The limit on requests that wait for a connection.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_pending_requests: Option<u32>,
    /// The limit on requests in flight.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_requests: Option<u32>,
}
