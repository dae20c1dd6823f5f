//! The ways in which an application may read a request. The proxy forwards the request as it is, so
//! the authorizer must allow each of them. No IO.

use super::decision::Rejection;
use super::grant::decode;
use super::request::{CheckedRequest, is_spelling};
use http::header::{FORWARDED, HOST};
use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, Method, StatusCode};
use proxy_rules::matcher::{RequestMethod, RequestPath};
use std::fmt::Write;
use xds_api::auth::OriginalUrl;

/// The checks that one request may cause for one policy. An ordinary request has one reading.
const MAX_READINGS: usize = 8;
pub(super) const FORWARDED_HOST: &str = "x-forwarded-host";

/// The method, host and target that one check names.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) method: Method,
    /// The value of `Host`.
    pub(super) host: String,
    scheme: &'static str,
    /// The host in the URL, with the port that a trusted proxy has reported.
    authority: String,
    /// The path and the query.
    target: String,
}

impl Reading {
    /// Returns the request as the client has spelled it.
    pub(super) fn literal(request: &CheckedRequest<'_>) -> Self {
        // A chain of proxies may have made the value a list.
        let forwarded = request.forwarded(FORWARDED_HOST);
        let forwarded = forwarded.and_then(|list| list.split(',').next());
        let is_https = request.header("x-forwarded-proto") == Some("https");
        let target = request.uri().path_and_query();
        Self {
            method: request.head.method.clone(),
            host: request.host().to_owned(),
            scheme: if is_https { "https" } else { "http" },
            authority: forwarded.map_or(request.host(), str::trim).to_owned(),
            target: target.map_or("/", PathAndQuery::as_str).to_owned(),
        }
    }

    /// Returns every reading. The last has the method, the host and the target that are forwarded.
    pub(super) fn all(request: &CheckedRequest<'_>) -> Result<Vec<Self>, Rejection> {
        let parts = methods(request).zip(hosts(request)).zip(targets(request));
        let parts = parts.filter(|((a, b), c)| a.len() * b.len() * c.len() <= MAX_READINGS);
        let ((methods, hosts), targets) =
            parts.ok_or(Rejection::Invalid(StatusCode::BAD_REQUEST))?;
        let scheme = Self::literal(request).scheme;
        let mut all = Vec::new();
        for (host, authority) in &hosts {
            for method in &methods {
                all.extend(targets.iter().map(|target| Self {
                    method: method.clone(),
                    host: host.clone(),
                    scheme,
                    authority: authority.clone(),
                    target: target.clone(),
                }));
            }
        }
        Ok(all)
    }

    /// Returns whether both name the same resource, with different escapes within path segments.
    pub(super) fn is_alias_of(&self, other: &Self) -> bool {
        let segments = |it: &Self| Vec::from_iter(it.target.split('/').map(decode));
        self.method == other.method && self.host == other.host && segments(self) == segments(other)
    }

    pub(super) fn url(&self) -> OriginalUrl<'_> {
        OriginalUrl {
            scheme: self.scheme,
            authority: &self.authority,
            target: &self.target,
        }
    }
}

fn methods(request: &CheckedRequest<'_>) -> Option<Vec<Method>> {
    let sent = RequestMethod {
        name: request.head.method.as_str(),
        headers: &request.head.headers,
    };
    // The check could otherwise become a tunnel.
    let parse = |name: &String| name.parse().ok().filter(|it| *it != Method::CONNECT);
    let mut methods: Vec<Method> = sent.others().iter().map(parse).collect::<Option<_>>()?;
    methods.push(request.head.method.clone());
    Some(methods)
}

/// Returns each host that the request names, as `Host` and as the authority of its URL. A host that
/// a trusted proxy reports is first, so that a denial redirects to a URL that the client knows.
fn hosts(request: &CheckedRequest<'_>) -> Option<Vec<(String, String)>> {
    let headers = &request.head.headers;
    let mut forwarded = forwarded_hosts(headers)?;
    let mut named = Vec::new();
    if request.routes.is_some() {
        named.append(&mut forwarded);
    }
    // It can differ from the target's authority, and servers disagree on which counts.
    for value in headers.get_all(HOST) {
        named.push(value.to_str().ok()?);
    }
    named.push(request.host());
    // At a sidecar any client may have sent these, so they do not change the port of `Host`.
    named.append(&mut forwarded);
    let mut distinct: Vec<(String, String)> = Vec::new();
    for text in named.into_iter().filter(|it| !it.is_empty()) {
        let (name, authority) = normalize_host(text).filter(|_| distinct.len() <= MAX_READINGS)?;
        if distinct.iter().all(|(known, _)| *known != name) {
            distinct.push((name, authority));
        }
    }
    // HTTP/1.0 needs no host.
    let (served, host) = normalize_host(request.host()).unwrap_or_default();
    let own = distinct.iter().position(|(name, _)| *name == served);
    let authority = own.map(|at| distinct.remove(at).1).unwrap_or_default();
    let others = distinct.into_iter().map(|(_, it)| (it.clone(), it));
    Some(others.chain([(host, authority)]).collect())
}

/// Returns the hosts in `X-Forwarded-Host` and `Forwarded`, which frameworks prefer to `Host`.
fn forwarded_hosts(headers: &HeaderMap) -> Option<Vec<&str>> {
    let mut hosts = Vec::new();
    for (name, list) in headers {
        if is_spelling(name.as_str(), FORWARDED_HOST) {
            hosts.extend(list.to_str().ok()?.split(',').map(str::trim));
        }
    }
    for list in headers.get_all(FORWARDED) {
        let pairs = list.to_str().ok()?.split([',', ';']);
        for (name, value) in pairs.filter_map(|it| it.trim().rsplit_once('=')) {
            if name.eq_ignore_ascii_case("host") {
                let unquoted = value.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
                hosts.push(unquoted.unwrap_or(value));
            } else if name.to_ascii_lowercase().contains("host") {
                // A lenient parser may find a host in a malformed pair.
                return None;
            }
        }
    }
    Some(hosts)
}

/// Returns the name in lower case and without a final dot, and that with the port. Returns `None`
/// for a text that could add a user, a path or another host to a URL.
fn normalize_host(text: &str) -> Option<(String, String)> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte);
    let authority = Authority::try_from(text).ok()?;
    let port = text.strip_prefix(authority.host())?;
    let is_port = port.bytes().skip(1).all(|byte| byte.is_ascii_digit());
    let name = authority.host().trim_end_matches('.').to_ascii_lowercase();
    let with_port = format!("{name}{port}");
    (is_port && text.bytes().all(is_allowed)).then_some((name, with_port))
}

fn targets(request: &CheckedRequest<'_>) -> Option<Vec<String>> {
    let uri = request.uri();
    let mut paths = Vec::new();
    for path in RequestPath::parse(uri.path()).resolved()? {
        let path = encode(&path);
        if path != encode(uri.path()) && !paths.contains(&path) {
            paths.push(path);
        }
    }
    paths.push(uri.path().to_owned());
    let with_query = |path: String| match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };
    Some(paths.into_iter().map(with_query).collect())
}

/// Encodes the characters of a decoded path that would end it, or that a URL cannot have.
fn encode(path: &str) -> String {
    let mut encoded = String::with_capacity(path.len());
    let bytes = path.as_bytes();
    for (at, &byte) in bytes.iter().enumerate() {
        let digits = bytes.get(at + 1..at + 3);
        let is_escape =
            byte == b'%' && digits.is_some_and(|it| it.iter().all(u8::is_ascii_hexdigit));
        if is_escape || byte.is_ascii_alphanumeric() || b"/-._~!$&'()*+,;=:@".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::auth::request::with_request;

    /// Checks the readings of a request to a sidecar. None means that it is rejected.
    #[track_caller]
    fn check(text: &str, expected: &[&str]) {
        let readings = with_request(text, |it| Reading::all(it).unwrap_or_default());
        let describe = |it: &Reading| format!("{} {}{}", it.method, it.authority, it.target);
        assert_eq!(Vec::from_iter(readings.iter().map(describe)), expected);
    }

    #[test]
    fn every_path_that_a_server_may_resolve_is_checked() {
        for path in ["/", "/a/b.c?d=/../e", "/a%20b%3F%23", "/100%25", "/a[0]"] {
            check(&format!("GET {path}"), &[&format!("GET {path}")]);
        }
        for (path, resolved) in [
            ("/public/../admin?a", "/admin?a"),
            ("/./admin", "/admin"),
            ("/%61dmin", "/admin"),
            ("/a//admin", "/a/admin"),
            ("/admin%2fa%3Fb", "/admin/a%3Fb"),
            ("/admin\\a", "/admin/a"),
            ("/admin;a/b", "/admin/b"),
        ] {
            let expected = [resolved, path].map(|it| format!("GET {it}"));
            check(&format!("GET {path}"), &[&expected[0], &expected[1]]);
        }
        for path in [
            "/a/%2e%2e/b",
            "/a/..%2fb",
            "/a/..;/b",
            "/a//../b",
            "/a\\..\\b",
        ] {
            check(&format!("GET {path}"), &[]);
        }
    }

    #[test]
    fn only_escapes_within_a_segment_make_an_alias() {
        for (text, expected) in [
            ("GET /%61", true),
            ("GET /a%2Fb", false),
            ("GET /a/../b", false),
            ("GET /|host: a|host: b", false),
            ("delete /", false),
        ] {
            let all = with_request(text, |it| Reading::all(it).unwrap());
            assert_eq!(all.last().unwrap().is_alias_of(&all[0]), expected, "{text}");
        }
    }

    #[test]
    fn every_host_and_method_that_a_server_may_use_is_checked() {
        check("GET /|host: A.Test.:80", &["GET a.test:80/"]);
        check("GET /|host: [::1]:80", &["GET [::1]:80/"]);
        check("GET http://a/|host: a", &["GET a/"]);
        check("GET http://a/|host: b", &["GET b/", "GET a/"]);
        check("GET /|host: a|host: b", &["GET b/", "GET a/"]);
        for header in [
            "x-forwarded-host: b",
            "x_forwarded_host: a, b",
            "forwarded: for=localhost;Host=\"b\"",
        ] {
            check(&format!("GET /|host: a|{header}"), &["GET b/", "GET a/"]);
        }
        check("GET /|host: a|x-forwarded-host: a:1", &["GET a/"]);
        check("GET /|host: a|forwarded: host=\"b\"for=a", &[]);
        for host in ["a/public?", "a@b", "a,b", "a:b"] {
            check(&format!("GET /admin|host: {host}"), &[]);
        }
        check("delete /", &["DELETE /", "delete /"]);
        check("POST /|x_http_method_override: put", &["PUT /", "POST /"]);
        check("POST /|x-http-method-override: POST", &["POST /"]);
        check("POST /|x-http-method-override: CONNECT", &[]);
        check("POST /|x-http-method-override: A,B,C,D,E,F,G,H", &[]);
    }
}
