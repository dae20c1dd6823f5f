//! Local error responses.

use super::BoxedRequest;
use super::body::Body;
use super::headers::{GRPC_STATUS, is_grpc};
use crate::h1_syntax::SyntaxError;
use crate::transport;
use bytes::Bytes;
use h2::Reason;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use proxy_core::telemetry::record::RecordKind;
pub use proxy_rules::failure::Failure;
use proxy_rules::filter::FilterStop;
use proxy_rules::jwt::TokenError;

/// The header that names the failure in every local error response.
pub const ERROR_HEADER: HeaderName = HeaderName::from_static("maille-error");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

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
    /// The request may have been processed, and was abandoned because its connection went silent.
    Abandoned,
}

impl ExchangeError {
    /// Returns the cause.
    pub fn failure(&self) -> Failure {
        match self {
            Self::Unsent(_, failure) | Self::Failed(failure) => *failure,
            Self::Abandoned => Failure::Silent,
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

/// Returns the name of the failure that a server's sidecar reports in a response. An
/// application may also relay the header of its own failed request, so the names of outbound
/// failures do not count.
pub fn reported_by_server(headers: &HeaderMap) -> Option<&'static str> {
    let reported = headers.get(ERROR_HEADER)?;
    let inbound = [
        Failure::Denied,
        Failure::Unauthenticated(TokenError::Missing),
        Failure::AuthUnavailable,
        Failure::RateLimited(0),
        Failure::OutOfCapacity,
        Failure::BadRequest,
        Failure::HeadersTooLarge,
        Failure::UriTooLong,
        Failure::BadResponse,
        // From an egress gateway.
        Failure::Tls,
    ];
    inbound
        .map(Failure::name)
        .into_iter()
        .find(|name| reported == name)
}

/// Returns the stream reset reason that reports a failure to the client's sidecar, so that
/// it can retry. Returns `None` if the failure is sent as a response.
///
/// REFUSED_STREAM means that the request was not processed (RFC 9113 §8.7). The reasons for a
/// reset and for an unread request make no such promise.
pub fn reset_reason(failure: Failure) -> Option<Reason> {
    match failure {
        Failure::Reset => Some(Reason::from(transport::INTERRUPTED)),
        Failure::Unread => Some(Reason::INTERNAL_ERROR),
        // An application that did not accept the connection has not processed the request
        // either.
        Failure::Refused | Failure::Connect => Some(Reason::REFUSED_STREAM),
        Failure::Unprocessed => Some(Reason::from(transport::UNPROCESSED)),
        _ => None,
    }
}

/// Returns the trailers that end an already started gRPC response. `text` is the status
/// message.
pub(super) fn grpc_trailers(failure: Failure, text: &str) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert(ERROR_HEADER, HeaderValue::from_static(failure.name()));
    trailers.insert(GRPC_STATUS, HeaderValue::from(failure.codes().1));
    if let Ok(text) = HeaderValue::from_bytes(text.as_bytes()) {
        trailers.insert(GRPC_MESSAGE, text);
    }
    trailers
}

/// Builds the error response. gRPC clients get a gRPC status.
pub fn failure_response(failure: Failure, style: ResponseStyle) -> Response<Body> {
    let ((name, text), (status, code)) = (failure.describe(), failure.codes());
    let mut response = Response::new(Body::empty());
    let headers = response.headers_mut();
    headers.insert(ERROR_HEADER, HeaderValue::from_static(name));
    if let Failure::RateLimited(seconds) = failure {
        headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    if style.is_grpc {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(GRPC_STATUS, HeaderValue::from(code));
        headers.insert(GRPC_MESSAGE, HeaderValue::from_static(text));
        return response;
    }
    if let Failure::Unauthenticated(error) = failure {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_request_without_a_backend_is_unavailable() {
        let style = ResponseStyle {
            is_grpc: true,
            is_head: false,
        };
        let response = failure_response(Failure::NoBackend, style);
        assert_eq!(response.headers()["grpc-status"], "14");
        let response = failure_response(Failure::NoBackend, ResponseStyle::default());
        assert_eq!(response.status(), http::StatusCode::INTERNAL_SERVER_ERROR);
    }
}
