//! The fields of `TrafficPolicy`.

use super::{TARGET_REF, optional, required};
use crate::manifest::{
    format::StringFormat,
    schema::{Field, Shape},
};

pub(super) const SPEC: &[Field] = &[
    required(
        "targetRef",
        Shape::Object(TARGET_REF),
        "The Service to which the policy applies.",
    ),
    BALANCER_FIELD,
    RETRIES_FIELD,
    TIMEOUT_FIELD,
    CONNECT_TIMEOUT_FIELD,
    EJECTION_FIELD,
    LIMITS_FIELD,
];

pub(super) const BALANCER_FIELD: Field = optional(
    "balancer",
    Shape::Object(BALANCER),
    "`peakEwma`",
    "The load balancing algorithm.",
);
pub(super) const RETRIES_FIELD: Field = optional(
    "retries",
    Shape::Object(RETRIES),
    "off",
    "The retry policy. Without one, Maille's own proxy retries GET, HEAD, OPTIONS and TRACE requests once if the connection or stream fails before a response arrives.",
);
pub(super) const TIMEOUT_FIELD: Field = optional(
    "timeout",
    Shape::Duration,
    "none",
    "The timeout for the whole request, including retries. A route's timeout takes precedence. `0s` disables the timeout.",
);
pub(super) const CONNECT_TIMEOUT_FIELD: Field = optional(
    "connectTimeout",
    Shape::Duration,
    "1s",
    "The timeout for the TCP connection and the handshake.",
);
pub(super) const EJECTION_FIELD: Field = optional(
    "ejection",
    Shape::Object(EJECTION),
    "off",
    "Outlier detection: temporarily ejects failing endpoints from load balancing.",
);
pub(super) const LIMITS_FIELD: Field = optional(
    "limits",
    Shape::Object(LIMITS),
    "none",
    "Circuit breaker limits on each proxy's connections and requests to the Service.",
);

pub(super) const BALANCER: &[Field] = &[
    optional(
        "type",
        Shape::Enum(&[
            "peakEwma",
            "leastRequest",
            "roundRobin",
            "ringHash",
            "maglev",
        ]),
        "`peakEwma`",
        "The algorithm. `peakEwma` and `leastRequest` pick the better of two random endpoints. `ringHash` and `maglev` use consistent hashing to keep a client on one endpoint.",
    ),
    optional(
        "hashHeader",
        Shape::Text(StringFormat::HeaderName),
        "the client's address",
        "The request header to hash, for `ringHash` and `maglev`.",
    ),
];

const RETRY_WORDS: &[&str] = &[
    "5xx",
    "gateway-error",
    "connect-failure",
    "reset",
    "refused-stream",
    "cancelled",
    "deadline-exceeded",
    "resource-exhausted",
    "unavailable",
    "internal",
];

pub(super) const RETRIES: &[Field] = &[
    required(
        "attempts",
        Shape::Integer(0, 10),
        "The maximum number of retries after the first attempt. 0 disables retries.",
    ),
    optional(
        "on",
        Shape::List(&Shape::RetryOn(RETRY_WORDS), 0),
        "connect-failure, refused-stream, gateway-error",
        "The conditions that trigger a retry. A number is an HTTP status code.",
    ),
    optional(
        "perTryTimeout",
        Shape::Duration,
        "none",
        "The timeout for one attempt.",
    ),
    optional(
        "backoff",
        Shape::Object(BACKOFF),
        "25ms, at most 250ms",
        "Exponential backoff between retries: the delay doubles each time, with full jitter.",
    ),
    optional(
        "budget",
        Shape::Object(BUDGET),
        "20%, and at least 3 concurrent retries",
        "The retry budget, which limits concurrent retries.",
    ),
];

const BACKOFF: &[Field] = &[
    required("base", Shape::Duration, "The delay before the first retry."),
    optional(
        "max",
        Shape::Duration,
        "ten times `base`",
        "The maximum delay.",
    ),
];

const BUDGET: &[Field] = &[
    required(
        "percent",
        Shape::Integer(0, 100),
        "The maximum number of retries in flight, as a percentage of the requests in flight.",
    ),
    optional(
        "minConcurrency",
        Shape::Integer(0, 10_000),
        "3",
        "The number of concurrent retries allowed regardless of `percent`.",
    ),
];

pub(super) const EJECTION: &[Field] = &[
    required(
        "consecutiveErrors",
        Shape::Integer(0, 1_000),
        "The number of consecutive failures (5xx responses or connection errors) that ejects an endpoint. 0 disables ejection.",
    ),
    optional(
        "interval",
        Shape::Duration,
        "10s",
        "Each interval without an ejection shortens the endpoint's next ejection by one `baseTime`.",
    ),
    optional(
        "baseTime",
        Shape::Duration,
        "30s, or `maxTime` if that is shorter",
        "The duration of the first ejection. It grows with each further ejection.",
    ),
    optional(
        "maxTime",
        Shape::Duration,
        "5m, or `baseTime` if that is longer",
        "The maximum duration of an ejection.",
    ),
    optional(
        "maxPercent",
        Shape::Integer(0, 100),
        "50",
        "The maximum percentage of endpoints that can be ejected at once.",
    ),
];

pub(super) const LIMITS: &[Field] = &[
    optional(
        "maxConnections",
        Shape::Integer(1, 1_000_000),
        "none",
        "The maximum number of connections.",
    ),
    optional(
        "maxPendingRequests",
        Shape::Integer(1, 1_000_000),
        "none",
        "The maximum number of requests waiting for a connection.",
    ),
    optional(
        "maxRequests",
        Shape::Integer(1, 1_000_000),
        "none",
        "The maximum number of requests in flight.",
    ),
];
