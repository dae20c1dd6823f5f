//! The results of a check: the changes to an allowed request, or the response to a rejected one.

use crate::model::jwt::TokenError;
use crate::protocol::http::{Body, BodyError, Failure, ResponseStyle, is_grpc, strip_hop_by_hop};
use crate::telemetry::record::{EndReason, Record};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, TRAILER};
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, Response, StatusCode};

/// The reason why a check has no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckError {
    #[error("{0}")]
    Config(String),
    #[error("the authorizer's Service or port does not exist, or carries no HTTP")]
    NoService,
    #[error("no controller has resolved the authorizer")]
    Unresolved,
    #[error(
        "the host has no separate route for `http.checkPath`; add a rule for its prefix that leads to the authorizer, or set `backendRef`"
    )]
    NoRoute,
    #[error("too many checks or passwords are waiting")]
    Overloaded,
    #[error("the check timed out")]
    Timeout,
    #[error("a proxy failed the check with the reason `{0}`")]
    Proxy(String),
    #[error("the authorizer responded with HTTP status {0}")]
    HttpStatus(StatusCode),
    #[error("the call failed with gRPC status {0}")]
    GrpcStatus(u32),
    #[error("the response is no valid `CheckResponse`; check the authorizer's port and protocol")]
    NotGrpc,
    #[error("the check or its response has an invalid target or header: {0}")]
    Invalid(#[from] http::Error),
    #[error("{0}")]
    Interrupted(#[from] BodyError),
    #[error("the Secret is missing or invalid; see the policy's status")]
    NoSecret,
    #[error("no controller has sent the htpasswd file")]
    NoUsers,
}

/// The reason why a request does not proceed.
#[derive(Debug)]
pub(super) enum Rejection {
    /// The check denies the request with this response.
    Denied(Box<Response<Bytes>>),
    /// The request cannot be checked as it is, and gets this status.
    Invalid(StatusCode),
    Unavailable(CheckError),
}

impl From<CheckError> for Rejection {
    fn from(error: CheckError) -> Self {
        Self::Unavailable(error)
    }
}

impl From<http::Error> for Rejection {
    fn from(error: http::Error) -> Self {
        Self::Unavailable(error.into())
    }
}

impl Rejection {
    /// Denies a request with a response that has only a status.
    pub(super) fn status(status: StatusCode) -> Self {
        Self::denied(status, HeaderMap::new(), Bytes::new())
    }

    pub(super) fn denied(status: StatusCode, headers: HeaderMap, body: Bytes) -> Self {
        let mut response = Response::new(body);
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Self::Denied(Box::new(response))
    }

    /// Builds the response to `request`, and records the reason.
    pub(super) fn respond(self, request: &Parts, record: &mut Record) -> Response<Body> {
        let style = ResponseStyle {
            is_grpc: is_grpc(&request.headers),
            is_head: request.method == Method::HEAD,
        };
        let failure = match &self {
            Self::Denied(it) if it.status() == 401 || it.status().is_redirection() => {
                Failure::Unauthenticated(TokenError::Missing)
            }
            Self::Denied(_) => Failure::Denied,
            Self::Invalid(_) => Failure::BadRequest,
            Self::Unavailable(_) => Failure::AuthUnavailable,
        };
        record.reason = Some(EndReason::Failed(failure.name()));
        match self {
            // Without `maille-error`, so that a gateway does not replace a login page.
            Self::Denied(mut response) if !style.is_grpc => {
                let length = response.body().len();
                strip_hop_by_hop(response.headers_mut());
                response.headers_mut().insert(CONTENT_LENGTH, length.into());
                style.apply(response.map(Body::full))
            }
            Self::Invalid(status) if !style.is_grpc => {
                let mut response = failure.response(style);
                *response.status_mut() = status;
                response
            }
            _ => failure.response(style),
        }
    }
}

/// The changes that the checks of a request have granted.
#[derive(Debug, Default)]
pub(super) struct Grant {
    /// The names of the request headers to remove, in lower case.
    pub(super) removed: Vec<String>,
    /// The headers that replace the client's.
    pub(super) request: HeaderMap,
    /// The headers to add to the response.
    pub(super) response: HeaderMap,
}

impl Grant {
    /// Changes the request, and returns the headers to add to its response.
    pub(super) fn apply(self, head: &mut Parts, body: &mut Body) -> ResponseHeaders {
        let response = ResponseHeaders(Box::new(self.response));
        let set = self.request.keys().map(HeaderName::as_str);
        let names = Vec::from_iter(self.removed.iter().map(String::as_str).chain(set));
        if names.is_empty() {
            return response;
        }
        let is_named = |it: &&HeaderName| names.iter().any(|name| is_spelling(it.as_str(), name));
        for name in Vec::from_iter(head.headers.keys().filter(is_named).cloned()) {
            head.headers.remove(name);
        }
        head.headers.extend(self.request);
        // Some servers merge trailers into headers.
        head.headers.remove(TRAILER);
        body.clear_trailers();
        response
    }
}

/// The headers that authorizers add to a response, such as a renewed session cookie. Boxed, so that
/// the futures of unchecked requests stay small.
#[derive(Debug, Default)]
pub(crate) struct ResponseHeaders(Box<HeaderMap>);

impl ResponseHeaders {
    /// Adds the headers after the response's own.
    pub(crate) fn add_to(&self, response: &mut Response<Body>) {
        for (name, value) in &*self.0 {
            response.headers_mut().append(name, value.clone());
        }
    }
}

/// Returns whether a server may read both names as the same. CGI-style servers (WSGI, Rack) treat
/// `_` as `-`, and lighttpd does so for every non-alphanumeric character.
pub(super) fn is_spelling(left: &str, right: &str) -> bool {
    let letter = |byte: u8| byte.is_ascii_alphanumeric().then_some(byte);
    left.bytes().map(letter).eq(right.bytes().map(letter))
}
