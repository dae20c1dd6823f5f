//! Keeps other users of this machine, and other sites in the browser, out of the dashboard.
//!
//! The token is the first path segment. A cookie would also be sent to every other server on
//! loopback, because cookies ignore ports.

use std::fmt;

use http::header::{self, HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderName, Request};

/// The headers of every response. Even injected markup could run no script and load nothing.
pub(super) const SECURITY_HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    // Browsers send `Origin: null` with `no-referrer`.
    (header::REFERRER_POLICY, "same-origin"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CACHE_CONTROL, "no-store"),
];

/// The secret in the dashboard's URL.
pub(super) struct Token(String);

impl Token {
    pub(super) fn random() -> Self {
        Self(hex::encode(rand::random::<[u8; 16]>()))
    }

    /// Returns the path after the token, or the reason to reject the request.
    pub(super) fn admit<'a, B>(&self, request: &'a Request<B>) -> Result<&'a str, &'static str> {
        let text = |name| {
            request
                .headers()
                .get(name)
                .map(|it| it.to_str().unwrap_or("?"))
        };
        // Another name means DNS rebinding. The port may differ, as through an SSH tunnel.
        let host = text(HOST).and_then(|host| host.parse::<Authority>().ok());
        let host = host.filter(|it| matches!(it.host(), "127.0.0.1" | "localhost" | "[::1]"));
        let host = host.ok_or("The dashboard responds only at 127.0.0.1 or localhost.")?;
        if text(ORIGIN).is_some_and(|origin| origin != format!("http://{host}")) {
            return Err("The dashboard does not accept requests from other sites.");
        }
        let path = request.uri().path().strip_prefix('/').unwrap_or_default();
        match path.split_once('/') {
            Some((token, rest)) if self.matches(token) => Ok(rest),
            _ => Err(
                "Open the complete URL that `maille dashboard` printed. It changes at each start.",
            ),
        }
    }

    /// Compares in constant time.
    fn matches(&self, other: &str) -> bool {
        let differences = self
            .0
            .bytes()
            .zip(other.bytes())
            .fold(0, |bits, (a, b)| bits | (a ^ b));
        self.0.len() == other.len() && std::hint::black_box(differences) == 0
    }
}

impl fmt::Display for Token {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn check(path: &str, host: &str, origin: Option<&str>, expected: Option<&str>) {
        let mut request = Request::get(path).header(HOST, host);
        if let Some(origin) = origin {
            request = request.header(ORIGIN, origin);
        }
        let request = request.body(()).unwrap();
        let admitted = Token("s3cret".to_owned()).admit(&request).ok();
        assert_eq!(admitted, expected, "{path} {host} {origin:?}");
    }

    #[test]
    fn a_request_needs_the_token_a_loopback_host_and_the_same_origin() {
        let host = "127.0.0.1:8000";
        check("/s3cret/list?q=a", host, None, Some("list"));
        check(
            "/s3cret/",
            "localhost:9",
            Some("http://localhost:9"),
            Some(""),
        );
        for path in ["/", "//", "/s3cre/", "/s3cret2/", "/list"] {
            check(path, host, None, None);
        }
        for other in ["example.test:8000", "localhost.example.test", ""] {
            check("/s3cret/", other, None, None);
        }
        for origin in ["http://127.0.0.1:8001", "http://example.test", "null"] {
            check("/s3cret/", host, Some(origin), None);
        }
    }
}
