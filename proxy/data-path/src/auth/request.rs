//! A request under check, and the facts about it that an authorizer receives.

use super::client::HostRoutes;
use super::decision::Rejection;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST, TRAILER};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use proxy_rules::matcher::URL_OVERRIDES;
use proxy_rules::policy::ClientAttributes;
use proxy_rules::redirect::PreservedTarget;
use proxy_rules::snapshot::ExternalAuth;
use proxy_wire::h1_syntax::Verbatim;
use proxy_wire::http::{Body, Interim, Upgrade};
use std::collections::HashSet;
use std::net::SocketAddr;

/// A request without hop-by-hop headers, with the path that its policies have seen.
pub(crate) struct CheckedRequest<'a> {
    /// The head.
    pub head: &'a mut Parts,
    /// The body.
    pub body: &'a mut Body,
    /// The sender.
    pub client: ClientAttributes<'a>,
    /// The sender's port, or 0 if it is unknown.
    pub client_port: u16,
    /// The address of the workload or the gateway, with the application's or the listener's port.
    pub destination: SocketAddr,
    /// The routes of the request's host. Only a gateway has them.
    pub routes: Option<&'a dyn HostRoutes>,
}

impl CheckedRequest<'_> {
    /// Returns the value of a header that is text.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head.headers.get(name)?.to_str().ok()
    }

    /// Returns the value of a forwarding header that a gateway has set. At a sidecar, any client
    /// may have sent it.
    pub(super) fn forwarded(&self, name: &str) -> Option<&str> {
        self.header(name).filter(|_| self.routes.is_some())
    }

    /// Returns the host that the application receives.
    pub(super) fn host(&self) -> &str {
        let authority = self.head.uri.authority().map(Authority::as_str);
        authority.or(self.header(HOST.as_str())).unwrap_or_default()
    }

    /// Returns the target in the spelling that the application receives.
    pub(super) fn uri(&self) -> &Uri {
        let preserved = self.head.extensions.get::<PreservedTarget>();
        preserved.map_or(&self.head.uri, |it| &it.original)
    }

    /// Removes the parts that an application may read in place of those that the authorizer checks.
    pub(super) fn remove_overrides(&mut self, config: &ExternalAuth) {
        let (headers, listed) = (&mut self.head.headers, &config.allowed_headers);
        let names = headers.keys().map(HeaderName::as_str);
        let is_shadowing = |name: &&str| {
            let usual = name.replace(|it: char| !it.is_ascii_alphanumeric(), "-");
            let is_named = |it: &str| listed.names().iter().any(|name| name == it);
            usual != *name && !is_named(name) && (is_named(&usual) || headers.contains_key(&usual))
        };
        let shadowing: HashSet<String> = names.filter(is_shadowing).map(str::to_owned).collect();
        remove_headers(headers, |name| {
            shadowing.contains(name) || URL_OVERRIDES.iter().any(|it| is_spelling(it, name))
        });
        // Some servers merge trailers into headers, and some read on past a `#`.
        headers.remove(TRAILER);
        self.body.clear_trailers();
        if let Some(verbatim) = self.head.extensions.get_mut::<Verbatim>() {
            verbatim.drop_fragment();
        }
    }

    /// Reads the body into memory and returns it, unless `limit` is 0.
    pub(super) async fn buffer_body(&mut self, limit: usize) -> Result<Bytes, Rejection> {
        if limit == 0 || self.head.extensions.get::<Upgrade>().is_some() {
            return Ok(Bytes::new());
        }
        Interim::request_body(self.head);
        let bytes = match Limited::new(&mut *self.body, limit).collect().await {
            Ok(collected) => collected.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                return Err(Rejection::Invalid(StatusCode::PAYLOAD_TOO_LARGE));
            }
            Err(_) => return Err(Rejection::Invalid(StatusCode::BAD_REQUEST)),
        };
        *self.body = Body::full(bytes.clone());
        if !bytes.is_empty() {
            let length = HeaderValue::from(bytes.len());
            self.head.headers.insert(CONTENT_LENGTH, length);
        }
        Ok(bytes)
    }
}

/// Returns whether a server may read both names as the same. CGI-style servers (WSGI, Rack) treat
/// `_` as `-`, and lighttpd does so for every non-alphanumeric character.
pub(super) fn is_spelling(left: &str, right: &str) -> bool {
    let letter = |byte: u8| byte.is_ascii_alphanumeric().then_some(byte);
    left.bytes().map(letter).eq(right.bytes().map(letter))
}

pub(super) fn remove_headers(headers: &mut HeaderMap, is_removed: impl Fn(&str) -> bool) {
    let names = headers.keys().filter(|name| is_removed(name.as_str()));
    for name in Vec::from_iter(names.cloned()) {
        headers.remove(name);
    }
}

/// Runs a test on a sidecar's request in the form `GET /path|name: value|name: value`.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) fn with_request<T>(text: &str, test: impl FnOnce(&mut CheckedRequest<'_>) -> T) -> T {
    let mut lines = text.split('|');
    let (method, target) = lines.next().unwrap().split_once(' ').unwrap();
    let mut request = http::Request::builder().method(method).uri(target);
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        request = request.header(name, value.as_bytes());
    }
    let (mut head, mut body) = request.body(Body::empty()).unwrap().into_parts();
    test(&mut CheckedRequest {
        head: &mut head,
        body: &mut body,
        client: ClientAttributes {
            peer: None,
            address: [192, 0, 2, 1].into(),
            certificate: None,
        },
        client_port: 40_000,
        destination: ([192, 0, 2, 2], 8080).into(),
        routes: None,
    })
}
