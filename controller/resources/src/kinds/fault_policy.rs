//! `FaultPolicy`: fault injection, which delays, aborts or resets a share of requests.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Duration, StringFormat, is_default, ordered,
    policy_target::{AttachedPolicy, PolicyTarget},
    route::http::ValueMatch,
};

/// Injects delays and failures into HTTP and gRPC requests, to test how clients handle them. The
/// client's proxy injects them. One policy applies to a request: that of its rule, or else of its
/// route, its port or its Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct FaultPolicySpec {
    /// The Service or route to which the policy applies.
    pub target_ref: PolicyTarget,
    /// Restricts the faults to requests that match all of these headers. Default: all requests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: Vec<ValueMatch>,
    /// Delays requests before they are sent, aborted or reset.
    #[serde(default, skip_serializing_if = "is_default")]
    pub delay: Option<DelayFault>,
    /// Fails requests with a status, without sending them. Mutually exclusive with `reset`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub abort: Option<AbortFault>,
    /// Fails requests as if the connection to the endpoint had been reset, without sending them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reset: Option<ResetFault>,
    /// The time at which the faults stop, such as `2030-01-31T17:00:00Z`. Default: never.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Timestamp))]
    pub expires_at: Option<String>,
}

impl FaultPolicySpec {
    /// Returns `expiresAt` in Unix seconds. Validation rejects a time that does not parse, and such
    /// a time counts as past.
    pub fn expiry(&self) -> Option<i64> {
        let parsed = self.expires_at.as_deref()?.parse::<jiff::Timestamp>();
        Some(parsed.map_or(0, |time| time.as_second()))
    }
}

impl AttachedPolicy for FaultPolicySpec {
    fn target(&self) -> Option<&PolicyTarget> {
        Some(&self.target_ref)
    }
}

/// An injected delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct DelayFault {
    /// The percentage of requests to delay.
    #[schemars(range(max = 100))]
    pub percent: u32,
    /// The length of the delay.
    pub duration: Duration,
}

/// An injected error response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct AbortFault {
    /// The percentage of requests to abort.
    #[schemars(range(max = 100))]
    pub percent: u32,
    /// The HTTP status. A gRPC call gets the gRPC status that corresponds to it. Set either this or
    /// `grpcStatus`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 400, max = 599))]
    pub http_status: Option<u32>,
    /// The gRPC status. It restricts the whole policy to gRPC calls.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grpc_status: Option<GrpcStatus>,
}

/// An injected connection reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ResetFault {
    /// The percentage of requests to reset.
    #[schemars(range(max = 100))]
    pub percent: u32,
}

/// A gRPC status other than `OK`, with its number in `google.rpc.Code`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum GrpcStatus {
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}
