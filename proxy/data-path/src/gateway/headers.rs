//! Keeps the claims of outside clients from backends, and the mesh's details from those clients.

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use http_body::Body as _;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use proxy_wire::h1_syntax::Verbatim;
use proxy_wire::http::{Body, ERROR_HEADER, is_grpc};
use std::cell::RefCell;

/// The prefixes of the headers that proxies inside a mesh send to each other.
const INTERNAL: [&str; 3] = ["maille-", "l5d-", "x-envoy-"];
/// The prefixes of the headers by which applications learn the client or the original URL.
const CLAIMS: [&str; 5] = [
    FORWARDED_PREFIX,
    "forwarded",
    "x-real-ip",
    "x-original-url",
    "x-rewrite-url",
];
const FORWARDED_PREFIX: &str = "x-forwarded-";
const CLIENT_CERT: &str = "x-forwarded-client-cert";
/// CGI-style servers turn this header into `HTTP_PROXY`, which redirects their own requests
/// (CVE-2016-5385).
const PROXY: &str = "proxy";

/// Strips the headers that only proxies may set. With `is_trusted`, the request comes from a proxy
/// whose `X-Forwarded-*` headers stay, but which still cannot assert an identity in the mesh.
pub(super) fn strip_request_headers(headers: &mut HeaderMap, is_trusted: bool) {
    strip(headers, |name| {
        if !CLAIMS.iter().any(|prefix| has_prefix(name, prefix)) {
            return is_internal(name) || name == PROXY;
        }
        let is_canonical = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        let is_forwarded = name.starts_with(FORWARDED_PREFIX) && name.bytes().all(is_canonical);
        !is_trusted || !is_forwarded || name == CLIENT_CERT
    });
}

/// Strips the mesh's headers, and replaces a proxy's explanation of a failure with the status text.
/// The record and the access log have the reason. Adds `Date` if it is absent (RFC 9110 §6.6.1).
pub(super) fn sanitize_response(response: &mut Response<Body>) {
    response.headers_mut().entry(DATE).or_insert_with(date);
    let verbatim = response.extensions().get::<Verbatim>();
    // The client's connection then persists, whatever version and framing the backend has used.
    if verbatim.is_some_and(|it| !it.has_transfer_coding()) {
        response.extensions_mut().remove::<Verbatim>();
    }
    if !response.headers().keys().any(|it| is_internal(it.as_str())) {
        return;
    }
    let is_failure = response.headers().contains_key(ERROR_HEADER);
    strip(response.headers_mut(), is_internal);
    if !is_failure {
        return;
    }
    if is_grpc(response.headers()) {
        response.headers_mut().remove("grpc-message");
        return;
    }
    let reason = response.status().canonical_reason().unwrap_or("Error");
    let text = Bytes::from(format!("{reason}\n"));
    let headers = response.headers_mut();
    headers.remove(CONTENT_ENCODING);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(text.len()));
    // The response to HEAD has no body.
    if !response.body().is_end_stream() {
        response.body_mut().replace_content(text);
    }
}

/// Returns the current time, which each thread formats once a second.
fn date() -> HeaderValue {
    thread_local! {
        static LAST: RefCell<(i64, HeaderValue)> =
            const { RefCell::new((0, HeaderValue::from_static(""))) };
    }
    let now = Timestamp::now();
    LAST.with_borrow_mut(|(second, value)| {
        if *second != now.as_second()
            && let Ok(text) = DateTimePrinter::new().timestamp_to_rfc9110_string(&now)
            && let Ok(formatted) = HeaderValue::try_from(text)
        {
            (*second, *value) = (now.as_second(), formatted);
        }
        value.clone()
    })
}

pub(super) fn strip(headers: &mut HeaderMap, is_stripped: impl Fn(&str) -> bool) {
    let names = headers.keys().filter(|name| is_stripped(name.as_str()));
    let names: Vec<HeaderName> = names.cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

fn is_internal(name: &str) -> bool {
    INTERNAL.iter().any(|prefix| has_prefix(name, prefix))
}

/// Matches every spelling of a prefix. CGI-style servers (WSGI, Rack) treat `_` in a name as `-`,
/// and lighttpd does so for every non-alphanumeric character.
pub(super) fn has_prefix(name: &str, prefix: &str) -> bool {
    let is_same = |(actual, expected): (u8, u8)| {
        actual == expected || (expected == b'-' && !actual.is_ascii_alphanumeric())
    };
    name.len() >= prefix.len() && name.bytes().zip(prefix.bytes()).all(is_same)
}
