//! The failures of a proxy. This is the only place that maps them to HTTP and gRPC statuses.

use crate::jwt::TokenError;
use crate::snapshot::InjectedFailure;
use http::StatusCode;

/// The name of a denial by an authorization policy.
pub const DENIED: &str = "denied";
/// The name of a denial by a JWT policy.
pub const UNAUTHENTICATED: &str = "unauthenticated";
/// The name of a rejection by a rate limit policy.
pub const RATE_LIMITED: &str = "rate_limited";

/// The reason why there is no upstream response to forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// No route matches.
    NoRoute,
    /// The route's backend service does not exist.
    NoBackend,
    /// The route's rule is unsupported, or none of its backends is usable.
    InvalidRoute(StatusCode),
    /// The service has no endpoints.
    NoEndpoint,
    /// The destination is unknown or was removed.
    NoDestination,
    /// Connecting to the endpoint failed.
    Connect,
    /// The TLS handshake with the endpoint failed.
    Tls,
    /// The endpoint refused the stream without processing it.
    Refused,
    /// The endpoint closed its connection without processing the stream.
    Unprocessed,
    /// The connection or stream was reset before the response. The request may have caused that.
    Reset,
    /// The server closed the connection, evidently without having read the request.
    Unread,
    /// The server's sidecar stopped responding while the request waited.
    Silent,
    /// The route timeout, or the per-try timeout of the last attempt, expired.
    Timeout,
    /// The service's circuit breaker rejected the request.
    Overloaded,
    /// A limit that protects the sidecar's memory was reached.
    OutOfCapacity,
    /// This workload's authorization policy denied the request.
    Denied,
    /// This workload's JWT policy requires a token, and the request has no valid one.
    Unauthenticated(TokenError),
    /// An external or basic authentication check could not be completed.
    AuthUnavailable,
    /// The destination is outside the mesh, and the egress policy does not list it.
    EgressDenied,
    /// The request is invalid and cannot be forwarded.
    BadRequest,
    /// The request's head exceeds the configured limits.
    HeadersTooLarge,
    /// The request's body exceeds the limit of an `HTTPPolicy`.
    BodyTooLarge,
    /// The request's target is longer than a URI can be.
    UriTooLong,
    /// The server's response is invalid, or its head exceeds the configured limits.
    BadResponse,
    /// An HTTP port received non-HTTP data.
    NotHttp,
    /// A `FaultPolicy` ended the last attempt.
    Injected(InjectedFailure),
    /// A `RateLimitPolicy` rejected the request. The client may retry after this many seconds.
    RateLimited(u16),
    /// A gateway does not serve the request's host on this connection.
    Misdirected,
}

impl Failure {
    /// Returns the name and the human-readable message.
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::NoRoute => ("no_route", "no route matches this request"),
            Self::NoBackend => ("no_backend", "the route's backend service does not exist"),
            Self::InvalidRoute(_) => (
                "invalid_route",
                "the route's rule is invalid or has no usable backend; see the route's status",
            ),
            Self::OutOfCapacity => (
                "overloaded",
                "the sidecar has too many waiting or stalled requests, or too many with large headers",
            ),
            Self::HeadersTooLarge => (
                "headers_too_large",
                "the request headers exceed the sidecar's http.maxHeaderBytes or http.maxHeaders",
            ),
            Self::BodyTooLarge => ("body_too_large", "the request body is too large"),
            Self::UriTooLong => ("uri_too_long", "the request target is too long"),
            Self::BadResponse => (
                "bad_response",
                "the server's response is invalid, or its headers exceed the sidecar's limits",
            ),
            Self::NoEndpoint => ("no_endpoint", "the service has no endpoints"),
            Self::NoDestination => (
                "no_destination",
                "the destination does not exist or was removed",
            ),
            Self::Connect => ("connect", "cannot connect to the endpoint"),
            Self::Tls => ("tls", "cannot establish TLS with the endpoint"),
            Self::Refused | Self::Unprocessed => ("refused", "the endpoint refused the stream"),
            Self::Reset | Self::Unread | Self::Silent => (
                "reset",
                "the connection or stream was reset before the response",
            ),
            Self::Timeout => ("timeout", "the request timed out"),
            Self::Overloaded => (
                "overloaded",
                "the service's request limit is reached (circuit breaker)",
            ),
            Self::Denied => (DENIED, "the request is denied by the destination's policy"),
            Self::Unauthenticated(error) => (UNAUTHENTICATED, error.message()),
            Self::AuthUnavailable => (
                "auth_unavailable",
                "the request's authorization cannot be checked; the proxy's log has the cause",
            ),
            Self::EgressDenied => (
                "egress_denied",
                "egress is denied, and no ExternalService lists this host and port",
            ),
            Self::BadRequest => (
                "bad_request",
                "the request is invalid and cannot be forwarded",
            ),
            Self::NotHttp => ("not_http", "received non-HTTP data on an HTTP port"),
            Self::Misdirected => ("misdirected", "the host needs a connection of its own"),
            Self::Injected(_) => ("fault", "a FaultPolicy injected this failure"),
            Self::RateLimited(_) => (
                RATE_LIMITED,
                "the request exceeds the destination's rate limit",
            ),
        }
    }

    /// Returns the HTTP status and the gRPC status (`google.rpc.Code`).
    pub fn codes(self) -> (StatusCode, u32) {
        match self {
            Self::NoRoute => (StatusCode::NOT_FOUND, 12),
            // Gateway API requires 500 for HTTP and UNAVAILABLE for gRPC.
            Self::NoBackend => (StatusCode::INTERNAL_SERVER_ERROR, 14),
            Self::Timeout => (StatusCode::GATEWAY_TIMEOUT, 4),
            Self::InvalidRoute(status) => (status, 14),
            Self::Overloaded | Self::OutOfCapacity => (StatusCode::SERVICE_UNAVAILABLE, 8),
            Self::HeadersTooLarge => (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, 8),
            Self::Misdirected => (StatusCode::MISDIRECTED_REQUEST, 14),
            Self::BodyTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, 8),
            Self::UriTooLong => (StatusCode::URI_TOO_LONG, 3),
            Self::BadResponse => (StatusCode::BAD_GATEWAY, 14),
            Self::Denied | Self::EgressDenied => (StatusCode::FORBIDDEN, 7),
            Self::Unauthenticated(_) => (StatusCode::UNAUTHORIZED, 16),
            Self::RateLimited(_) => (StatusCode::TOO_MANY_REQUESTS, 8),
            Self::BadRequest | Self::NotHttp => (StatusCode::BAD_REQUEST, 3),
            Self::Injected(failure) => match failure {
                InjectedFailure::HttpStatus(status) => (status, grpc_status_for(status)),
                InjectedFailure::GrpcStatus(code) => (StatusCode::SERVICE_UNAVAILABLE, code.into()),
                InjectedFailure::Reset => Self::Reset.codes(),
                InjectedFailure::Timeout => Self::Timeout.codes(),
            },
            Self::NoEndpoint
            | Self::AuthUnavailable
            | Self::NoDestination
            | Self::Connect
            | Self::Tls
            | Self::Refused
            | Self::Unprocessed
            | Self::Reset
            | Self::Unread
            | Self::Silent => (StatusCode::SERVICE_UNAVAILABLE, 14),
        }
    }

    /// Returns the name used in metrics and in the `maille-error` header.
    pub fn name(self) -> &'static str {
        self.describe().0
    }

    /// Returns the HTTP status.
    pub fn status(self) -> StatusCode {
        self.codes().0
    }

    /// Returns whether the request was provably not processed. It can then go to another endpoint,
    /// whatever the retry policy says.
    pub fn is_safe_to_retry(self) -> bool {
        matches!(
            self,
            Self::Refused | Self::Unprocessed | Self::Connect | Self::Tls
        )
    }

    /// Returns whether the endpoint, or the network path to it, caused the failure.
    pub fn is_endpoint_failure(self) -> bool {
        matches!(
            self,
            Self::Connect
                | Self::Tls
                | Self::Refused
                | Self::Unprocessed
                | Self::Reset
                | Self::Unread
                | Self::Silent
                | Self::Timeout
                | Self::BadResponse
        )
    }
}

/// Returns the status that a gRPC client derives from an HTTP status, by gRPC's "HTTP to gRPC
/// Status Code Mapping".
fn grpc_status_for(status: StatusCode) -> u32 {
    match status.as_u16() {
        400 => 13,
        401 => 16,
        403 => 7,
        404 => 12,
        429 | 502..=504 => 14,
        _ => 2,
    }
}
