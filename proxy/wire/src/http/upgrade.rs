//! Protocol upgrades (RFC 9110 §7.8) and CONNECT.

use crate::h1_syntax::{has_token, tokens};
use http::header::{CONNECTION, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, Version};

/// A request extension: the protocols that the client offers, or `None` for CONNECT.
#[derive(Debug, Clone)]
pub struct Upgrade(pub Option<HeaderValue>);

impl Upgrade {
    /// Returns the upgrade that an HTTP/1 request asks for. Ignores the offer of a request with a
    /// body: between sidecars, that body would be indistinguishable from the new protocol.
    pub(super) fn requested_by(request: &Parts, has_body: bool) -> Option<Self> {
        if request.method == Method::CONNECT {
            return Some(Self(None));
        }
        let headers = &request.headers;
        let is_valid = request.version == Version::HTTP_11 && !has_body;
        if !is_valid || !has_token(headers, CONNECTION, "upgrade") {
            return None;
        }
        // An application that switched to h2c would receive requests that no policy has seen.
        // Clients that offer it (Java, `curl --http2`) accept an HTTP/1 response.
        let offered = tokens(headers, UPGRADE).filter(|token| !token.eq_ignore_ascii_case("h2c"));
        let offered = offered.collect::<Vec<_>>().join(", ");
        let offered = HeaderValue::try_from(offered).ok();
        offered.filter(|it| !it.is_empty()).map(|it| Self(Some(it)))
    }

    /// Returns whether a response with this status accepts the upgrade.
    pub fn is_accepted_by(&self, status: StatusCode) -> bool {
        match self.0 {
            Some(_) => status == StatusCode::SWITCHING_PROTOCOLS,
            None => status.is_success(),
        }
    }

    /// Returns whether this is an offer of TLS (RFC 2817), which servers almost always ignore.
    /// Apache HttpClient 5.4 adds one to ordinary requests.
    pub fn is_optional(&self) -> bool {
        let offered = self.0.as_ref().map(HeaderValue::as_bytes);
        offered.is_some_and(|offered| offered.starts_with(b"TLS/"))
    }
}
