//! `TrafficPolicy`: load balancing, retries, timeouts, outlier ejection and circuit breakers for a
//! Service.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Duration, StringFormat, authorization_policy::TargetRef, is_default, ordered};

/// Configures how clients call a Service: load balancing, retries, timeouts, outlier detection and
/// circuit breaking. Unset fields come from `MeshSettings.spec.defaults`. A policy for one port
/// takes precedence over a policy for all ports. With the label `maille.dev/unhealthy-fallback:
/// "true"`, opaque connections go to unhealthy hosts while none is healthy, as requests do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TrafficPolicySpec {
    /// The Service to which the policy applies.
    pub target_ref: TargetRef,
    /// The load balancing algorithm. Default: `roundRobin`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub balancer: Option<Balancer>,
    /// The retry policy. Without one, Maille's own proxy retries GET, HEAD, OPTIONS and TRACE
    /// requests once if the application evidently had not read them, or its host is silent.
    /// Default: off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retries: Option<Retries>,
    /// The timeout for the whole request, including retries. A route's timeout takes precedence.
    /// `0s` disables the timeout.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Option<Duration>,
    /// The timeout for the TCP connection and the handshake, in every attempt. If it is unset,
    /// Maille's proxy waits 10s when it has no other endpoint to try. Default: 1s.
    #[serde(default, skip_serializing_if = "is_default")]
    pub connect_timeout: Option<Duration>,
    /// Outlier detection: temporarily ejects failing endpoints from load balancing. Default: off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ejection: Option<Ejection>,
    /// Circuit breaker limits on each proxy's connections and requests to the Service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: Option<Limits>,
    /// With `OtherClusters`, the exports of this Service in peered meshes take the traffic that
    /// this mesh's endpoints cannot. The backends of its routes inherit that. Default: `None`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failover: Failover,
    /// Closes open opaque connections when their endpoint is removed from the Service, or becomes
    /// unhealthy. An expired lease alone closes none. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub close_connections: bool,
}

/// The label of a `TrafficPolicy` or the `MeshSettings` that decides whether opaque connections go
/// to unhealthy endpoints while none is healthy: `true` or `false`. Unlike a new field, a label can
/// be set before an upgrade is finalized.
pub const UNHEALTHY_FALLBACK_LABEL: &str = "maille.dev/unhealthy-fallback";

/// Where the traffic of a Service goes if its endpoints fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Failover {
    #[default]
    None,
    OtherClusters,
}

/// Load balancing settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Balancer {
    /// The algorithm. `roundRobin` picks each endpoint in turn. `peakEwma` picks the better of two
    /// random endpoints by latency and load, and `leastRequest` by load. `ringHash` and `maglev`
    /// use consistent hashing to keep a client on one endpoint. Default: `roundRobin`.
    // The default depends on the feature level, so only a choice is stored. Releases up to 0.5.0
    // read a missing type as `peakEwma`, and always stored one.
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub algorithm: Option<Algorithm>,
    /// The request header to hash, for `ringHash` and `maglev`. Default: the client's address.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub hash_header: Option<String>,
    /// The time over which a new endpoint's share of the traffic rises from a tenth to its full
    /// value, so that it can warm up. Not for `ringHash` and `maglev`. Default: off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slow_start: Option<Duration>,
}

impl Balancer {
    /// Returns whether the algorithm uses consistent hashing, which no default does.
    pub fn uses_hash(&self) -> bool {
        self.algorithm.is_some_and(Algorithm::uses_hash)
    }
}

/// A load balancing algorithm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Algorithm {
    PeakEwma,
    LeastRequest,
    #[default]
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Retries {
    /// The maximum number of retries after the first attempt. 0 disables retries.
    #[schemars(range(max = 10))]
    pub attempts: u32,
    /// The conditions that trigger a retry. A number is an HTTP status code. A POST or PATCH that
    /// may have been processed is retried only for a gRPC status, unless the object has the label
    /// `maille.dev/retry-methods: all`.
    /// Default: connect-failure, refused-stream, gateway-error.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on: Vec<RetryOn>,
    /// The timeout for one attempt.
    #[serde(default, skip_serializing_if = "is_default")]
    pub per_try_timeout: Option<Duration>,
    /// Exponential backoff between retries: the delay doubles each time, with full jitter.
    /// Default: 25ms, at most 250ms.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backoff: Option<Backoff>,
    /// The retry budget, which limits concurrent retries. Default: 20%, and at least 3 concurrent
    /// retries.
    #[serde(default, skip_serializing_if = "is_default")]
    pub budget: Option<RetryBudget>,
}

impl Retries {
    /// Returns whether a condition covers requests that a server may have processed, other than by
    /// their gRPC status.
    pub fn cover_processed_requests(&self) -> bool {
        let covers = |condition: &RetryOn| {
            matches!(
                condition,
                RetryOn::ServerError | RetryOn::GatewayError | RetryOn::Reset | RetryOn::Status(_)
            )
        };
        // The default includes `gateway-error`.
        self.attempts > 0 && (self.on.is_empty() || self.on.iter().any(covers))
    }
}

/// A retry condition: a name from Envoy's `retry_on`, or a status code such as `503`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Backoff {
    /// The delay before the first retry.
    pub base: Duration,
    /// The maximum delay. Default: ten times `base`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max: Option<Duration>,
}

/// A retry budget: a share of the requests in flight, with a minimum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct RetryBudget {
    /// The maximum number of retries in flight, as a percentage of the requests in flight.
    #[schemars(range(max = 100))]
    pub percent: u32,
    /// The number of concurrent retries allowed regardless of `percent`. Default: 3.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 10_000))]
    pub min_concurrency: Option<u32>,
}

/// Outlier ejection: when a failing endpoint is temporarily excluded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Ejection {
    /// The number of consecutive failures (5xx responses or connection errors) that ejects an
    /// endpoint. 0 disables ejection.
    #[schemars(range(max = 1_000))]
    pub consecutive_errors: u32,
    /// Each interval without an ejection shortens the endpoint's next ejection by one `baseTime`.
    /// Default: 10s.
    #[serde(default, skip_serializing_if = "is_default")]
    pub interval: Option<Duration>,
    /// The duration of the first ejection. It grows with each further ejection. Default: 30s, or
    /// `maxTime` if that is shorter.
    #[serde(default, skip_serializing_if = "is_default")]
    pub base_time: Option<Duration>,
    /// The maximum duration of an ejection. Default: 5m, or `baseTime` if that is longer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_time: Option<Duration>,
    /// The maximum percentage of endpoints that can be ejected at once. Default: 50, or 100 for an
    /// import and with `failover`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 100))]
    pub max_percent: Option<u32>,
}

/// Circuit breaker limits on one proxy's traffic to the Service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Limits {
    /// The maximum number of connections.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_connections: Option<u32>,
    /// The maximum number of requests waiting for a connection.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_pending_requests: Option<u32>,
    /// The maximum number of requests in flight.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_requests: Option<u32>,
}
