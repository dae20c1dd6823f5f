//! Local error responses. This is the only place that maps failures to HTTP and gRPC statuses.

use super::BoxedRequest;
use super::body::Body;
use super::headers::{GRPC_STATUS, is_grpc};
use crate::h1_syntax::SyntaxError;
use crate::transport;
use bytes::Bytes;
use h2::Reason;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use proxy_core::telemetry::record::{DENIED, RATE_LIMITED, RecordKind, UNAUTHENTICATED};
use proxy_rules::filter::FilterStop;
use proxy_rules::jwt::TokenError;
use proxy_rules::snapshot::InjectedFailure;

/// The header that names the failure in every local error response.
pub const ERROR_HEADER: HeaderName = HeaderName::from_static("maille-error");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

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
    /// The connection or stream was reset before the response.
    Reset,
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

/// The format that a local response must have to match its request.
#[derive(Debug, Clone, Copy, Default)]
pub struct ResponseStyle {
    /// Whether failures are reported as a gRPC status.
    pub is_grpc: bool,
    /// Whether the response must have no body.
    pub is_head: bool,
}

impl ResponseStyle {
    /// Returns the style that `request` requires.
    pub fn from_request<B>(request: &Request<B>) -> Self {
        Self {
            is_grpc: is_grpc(request.headers()),
            is_head: request.method() == Method::HEAD,
        }
    }

    /// Returns the kind of the request's record.
    pub fn record_kind(self) -> RecordKind {
        if self.is_grpc {
            RecordKind::Grpc
        } else {
            RecordKind::Http
        }
    }

    /// Removes the body from a response to HEAD.
    pub fn apply(self, mut response: Response<Body>) -> Response<Body> {
        if self.is_head {
            *response.body_mut() = Body::empty();
        }
        response
    }
}

/// Converts a filter's decision into its response, or into the failure to report.
pub fn filter_response(stop: FilterStop) -> Result<Response<Body>, Failure> {
    match stop {
        FilterStop::Respond(response) => Ok(response.map(|()| Body::empty())),
        FilterStop::BadRequest => Err(Failure::BadRequest),
    }
}

/// The error of a request that got no response.
#[derive(Debug)]
pub enum ExchangeError {
    /// The request was not sent, so it can go to another endpoint.
    Unsent(BoxedRequest, Failure),
    /// The request may have been processed.
    Failed(Failure),
}

impl ExchangeError {
    /// Returns the cause.
    pub fn failure(&self) -> Failure {
        match self {
            Self::Unsent(_, failure) | Self::Failed(failure) => *failure,
        }
    }
}

impl From<Failure> for ExchangeError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<SyntaxError> for Failure {
    /// Classifies an invalid request.
    fn from(error: SyntaxError) -> Self {
        match error {
            SyntaxError::TooLarge => Self::HeadersTooLarge,
            SyntaxError::TargetTooLong => Self::UriTooLong,
            _ => Self::BadRequest,
        }
    }
}

impl Failure {
    /// Returns the name and the human-readable message.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::NoRoute => ("no_route", "no route matches this request"),
            Self::NoBackend => ("no_backend", "the route's backend service does not exist"),
            Self::InvalidRoute(_) => (
                "invalid_route",
                "the route's rule is invalid or has no usable backend; see the route's status",
            ),
            Self::OutOfCapacity => (
                "overloaded",
                "the sidecar has too many waiting requests, or too many with large headers",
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
            Self::Reset => (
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
    fn codes(self) -> (StatusCode, u32) {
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
            | Self::Reset => (StatusCode::SERVICE_UNAVAILABLE, 14),
        }
    }

    /// Returns the name used in metrics and in the `maille-error` header.
    pub fn name(self) -> &'static str {
        self.describe().0
    }

    /// Returns the name of the failure that a server's sidecar reports in a response. An
    /// application may also relay the header of its own failed request, so the names of outbound
    /// failures do not count.
    pub fn reported_by_server(headers: &HeaderMap) -> Option<&'static str> {
        let reported = headers.get(ERROR_HEADER)?;
        let inbound = [
            Self::Denied,
            Self::Unauthenticated(TokenError::Missing),
            Self::AuthUnavailable,
            Self::RateLimited(0),
            Self::OutOfCapacity,
            Self::BadRequest,
            Self::HeadersTooLarge,
            Self::UriTooLong,
            Self::BadResponse,
        ];
        inbound
            .map(Self::name)
            .into_iter()
            .find(|name| reported == name)
    }

    /// Returns the HTTP status.
    pub fn status(self) -> StatusCode {
        self.codes().0
    }

    /// Returns the stream reset reason that reports this failure to the client's sidecar, so that
    /// it can retry. Returns `None` if the failure is sent as a response.
    ///
    /// REFUSED_STREAM means that the request was not processed (RFC 9113 §8.7). The reason used for
    /// a reset makes no such promise.
    pub fn reset_reason(self) -> Option<Reason> {
        match self {
            Self::Reset => Some(Reason::INTERNAL_ERROR),
            // An application that did not accept the connection has not processed the request
            // either.
            Self::Refused | Self::Connect => Some(Reason::REFUSED_STREAM),
            Self::Unprocessed => Some(Reason::from(transport::UNPROCESSED)),
            _ => None,
        }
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
                | Self::Timeout
                | Self::BadResponse
        )
    }

    /// Returns the trailers that end an already started gRPC response. `text` is the status
    /// message.
    pub(super) fn grpc_trailers(self, text: &str) -> HeaderMap {
        let mut trailers = HeaderMap::new();
        trailers.insert(ERROR_HEADER, HeaderValue::from_static(self.name()));
        trailers.insert(GRPC_STATUS, HeaderValue::from(self.codes().1));
        if let Ok(text) = HeaderValue::try_from(text) {
            trailers.insert(GRPC_MESSAGE, text);
        }
        trailers
    }

    /// Builds the error response. gRPC clients get a gRPC status.
    pub fn response(self, style: ResponseStyle) -> Response<Body> {
        let ((name, text), (status, code)) = (self.describe(), self.codes());
        let mut response = Response::new(Body::empty());
        let headers = response.headers_mut();
        headers.insert(ERROR_HEADER, HeaderValue::from_static(name));
        if let Self::RateLimited(seconds) = self {
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        if style.is_grpc {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            headers.insert(GRPC_STATUS, HeaderValue::from(code));
            headers.insert(GRPC_MESSAGE, HeaderValue::from_static(text));
            return response;
        }
        if let Self::Unauthenticated(error) = self {
            // RFC 6750 §3.
            let challenge = match error {
                TokenError::Missing => "Bearer",
                _ => "Bearer error=\"invalid_token\"",
            };
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        }
        let text = format!("maille: {text}\n");
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        headers.insert(CONTENT_LENGTH, HeaderValue::from(text.len()));
        *response.body_mut() = Body::full(Bytes::from(text));
        *response.status_mut() = status;
        style.apply(response)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_request_without_a_backend_is_unavailable() {
        let style = ResponseStyle {
            is_grpc: true,
            is_head: false,
        };
        let response = Failure::NoBackend.response(style);
        assert_eq!(response.headers()["grpc-status"], "14");
        let response = Failure::NoBackend.response(ResponseStyle::default());
        assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    }
}
