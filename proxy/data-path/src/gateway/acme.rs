//! Answers the HTTP-01 challenges of the Gateway's ACME orders (RFC 8555 §8.3). No IO.

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Method, Response};
use proxy_rules::snapshot::AcmeChallenge;
use proxy_wire::http::{Body, ResponseStyle};

const PATH_PREFIX: &str = "/.well-known/acme-challenge/";

/// Returns the response if the request is for the challenge of its host. Other tokens are routed as
/// usual, because a backend may run its own ACME client.
pub(super) fn answer_challenge(
    challenge: Option<&AcmeChallenge>,
    head: &Parts,
    style: ResponseStyle,
) -> Option<Response<Body>> {
    let challenge = challenge?;
    let token = head.uri.path().strip_prefix(PATH_PREFIX)?;
    if token != challenge.token || !matches!(head.method, Method::GET | Method::HEAD) {
        return None;
    }
    let text = Bytes::from(challenge.key_authorization.clone());
    let length = HeaderValue::from(text.len());
    let mut response = Response::new(Body::full(text));
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/octet-stream"),
    );
    headers.insert(CONTENT_LENGTH, length);
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Some(style.apply(response))
}
