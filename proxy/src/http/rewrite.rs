//! Path rewrites and redirects. No IO.

use super::body::Body;
use crate::snapshot::{PathMatch, PathRewrite, Redirect, RedirectPath};
use bytes::Bytes;
use http::header::{HOST, LOCATION};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Response, Uri};

/// Returns the URI with its path rewritten, or `None` if the result is not a valid path.
pub fn rewrite(uri: &Uri, matched: &PathMatch, rewrite: &PathRewrite) -> Option<Uri> {
    let path = match rewrite {
        PathRewrite::Prefix(prefix) => replace_prefix(uri.path(), matched, prefix),
        PathRewrite::Regex(pattern, replacement) => {
            pattern.replace_all(uri.path(), &**replacement).into_owned()
        }
    };
    let path = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(path).ok()?);
    Uri::from_parts(parts).ok()
}

/// Replaces the matched prefix. In a segment match, replacing `/a` with `/` turns `/a/b` into `/b`,
/// not `//b` (Gateway API, ReplacePrefixMatch).
fn replace_prefix(path: &str, matched: &PathMatch, replacement: &str) -> String {
    let (prefix, segments) = match matched {
        PathMatch::Segments(prefix) => (&**prefix, true),
        PathMatch::Prefix(prefix) | PathMatch::Exact(prefix) => (&**prefix, false),
        PathMatch::Regex(_) => (path, false),
    };
    let rest = path.strip_prefix(prefix).unwrap_or_default();
    if segments && rest.starts_with('/') {
        return format!("{}{rest}", replacement.trim_end_matches('/'));
    }
    match format!("{replacement}{rest}") {
        full if full.is_empty() => "/".to_owned(),
        full => full,
    }
}

/// Builds a redirect response.
pub fn redirect(request: &Parts, matched: &PathMatch, config: &Redirect) -> Response<Body> {
    let host = request.uri.authority().map(http::uri::Authority::as_str);
    let host = host.or_else(|| {
        request
            .headers
            .get(HOST)
            .and_then(|host| host.to_str().ok())
    });
    let (host, request_port) = split_port(host.unwrap_or_default());
    let host = config.host.as_deref().unwrap_or(host);
    let scheme = config.scheme.as_deref().unwrap_or("http");
    let default_port = if scheme == "https" { 443 } else { 80 };
    // A new scheme without a port implies its default port (Gateway API,
    // HTTPRequestRedirectFilter.port).
    let inherited_port = if config.scheme.is_some() {
        None
    } else {
        request_port
    };
    let port = config
        .port
        .or(inherited_port)
        .filter(|port| *port != default_port);
    let port = port.map_or_else(String::new, |port| format!(":{port}"));
    let path = redirected_path(&request.uri, matched, config.path.as_ref());
    let location = format!("{scheme}://{host}{port}{path}");
    let mut response = Response::new(Body::full(Bytes::new()));
    *response.status_mut() = config.status;
    if let Ok(location) = HeaderValue::try_from(location) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

fn redirected_path(uri: &Uri, matched: &PathMatch, path: Option<&RedirectPath>) -> String {
    let query = uri
        .query()
        .map_or_else(String::new, |query| format!("?{query}"));
    match path {
        None => format!("{}{query}", uri.path()),
        Some(RedirectPath::Full(full)) if full.contains('?') => full.to_string(),
        Some(RedirectPath::Full(full)) => format!("{full}{query}"),
        Some(RedirectPath::Prefix(replacement)) => {
            format!(
                "{}{query}",
                replace_prefix(uri.path(), matched, replacement)
            )
        }
    }
}

/// Splits `host:port`. An IPv6 host is in brackets.
fn split_port(authority: &str) -> (&str, Option<u16>) {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => match port.parse() {
            Ok(port) => (host, Some(port)),
            Err(_) => (authority, None),
        },
        _ => (authority, None),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http::{Request, StatusCode};

    #[track_caller]
    fn check(uri: &str, matched: PathMatch, replacement: PathRewrite, expected: &str) {
        let uri: Uri = uri.parse().unwrap();
        assert_eq!(
            rewrite(&uri, &matched, &replacement).unwrap().to_string(),
            expected
        );
    }

    #[test]
    fn rewrites_replace_the_path_and_keep_the_query() {
        let segments = |prefix: &str| PathMatch::Segments(prefix.into());
        let prefix = |replacement: &str| PathRewrite::Prefix(replacement.into());
        check("/a/b?q=1", segments("/a"), prefix("/x"), "/x/b?q=1");
        check("/a", segments("/a"), prefix("/x"), "/x");
        check("/a/b", segments("/a"), prefix("/"), "/b");
        check("/a", segments("/a"), prefix("/"), "/");
        check("/a/b", PathMatch::Prefix("/a/".into()), prefix("/"), "/b");
        check("/a/b", segments(""), prefix("/x"), "/x/a/b");
        let full = PathRewrite::Regex(regex::Regex::new("^/.*$").unwrap(), "/all".into());
        check("/a/b?q", segments("/a"), full, "/all?q");
        let group = PathRewrite::Regex(regex::Regex::new("/v([0-9])").unwrap(), "/w${1}".into());
        check("http://h/v1/v2", segments(""), group, "http://h/w1/w2");
    }

    #[track_caller]
    fn check_redirect(host: &str, config: Redirect, expected: &str) {
        let request = Request::builder()
            .uri("/a/b?q=1")
            .header(HOST, host)
            .body(())
            .unwrap();
        let response = redirect(
            &request.into_parts().0,
            &PathMatch::Segments("/a".into()),
            &config,
        );
        assert_eq!(response.headers()[LOCATION], expected);
        assert_eq!(response.status(), config.status);
    }

    #[test]
    fn redirects_change_only_the_configured_parts() {
        let to = |scheme: Option<&str>, host: Option<&str>, port, path| Redirect {
            status: StatusCode::FOUND,
            scheme: scheme.map(Into::into),
            host: host.map(Into::into),
            port,
            path,
        };
        check_redirect(
            "h:8080",
            to(None, None, None, None),
            "http://h:8080/a/b?q=1",
        );
        check_redirect(
            "h:8080",
            to(Some("https"), None, None, None),
            "https://h/a/b?q=1",
        );
        check_redirect(
            "h",
            to(Some("https"), None, Some(8443), None),
            "https://h:8443/a/b?q=1",
        );
        check_redirect(
            "h",
            to(None, Some("o.example"), Some(80), None),
            "http://o.example/a/b?q=1",
        );
        let full = Some(RedirectPath::Full("/new".into()));
        check_redirect(
            "[::1]:90",
            to(None, None, None, full),
            "http://[::1]:90/new?q=1",
        );
        let prefix = Some(RedirectPath::Prefix("/".into()));
        check_redirect("h", to(None, None, None, prefix), "http://h/b?q=1");
    }
}
