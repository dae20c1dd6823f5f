//! Redirect responses. No IO.

use crate::filter::replace_prefix;
use crate::matcher::PathMatch;
use crate::snapshot::{Redirect, RedirectPath};
use http::header::{HOST, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Response, Uri};

/// A request extension with the client's spelling of a target. Routes and policies see the
/// normalized one, and the backend gets the original unless a filter has rewritten the path.
#[derive(Debug, Clone)]
pub struct PreservedTarget {
    /// The target that the client sent, in origin form.
    pub original: Uri,
    /// The target that replaced it.
    pub normalized: Uri,
}

/// The scheme and port of a gateway's listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListenerOrigin {
    /// `http` or `https`.
    pub scheme: &'static str,
    /// The port in the Gateway.
    pub port: u16,
}

impl ListenerOrigin {
    /// Creates the origin of a listener's port.
    pub fn new(port: u16, is_https: bool) -> Self {
        let scheme = if is_https { "https" } else { "http" };
        Self { scheme, port }
    }

    /// Returns the origin that the client of a request at `listener` has used.
    pub fn of(request: &Parts, listener: Option<Self>) -> Option<Self> {
        let forwarded = request.extensions.get::<ForwardedOrigin>();
        forwarded.map(|it| it.listener).or(listener)
    }

    /// Returns whether the scheme is `https`.
    pub fn is_https(self) -> bool {
        self.scheme == "https"
    }
}

/// A request extension with the origin that a trusted load balancer has reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedOrigin {
    /// The load balancer's scheme and port.
    pub listener: ListenerOrigin,
    /// The normalized host, with the port if the client has sent one.
    pub host: HeaderValue,
}

/// Builds a redirect response. Without an `origin`, the defaults are `http` and the request's port.
pub fn redirect(
    request: &Parts,
    matched: &PathMatch,
    config: &Redirect,
    origin: Option<ListenerOrigin>,
) -> Response<()> {
    let origin = ListenerOrigin::of(request, origin);
    let forwarded = request.extensions.get::<ForwardedOrigin>();
    let host = forwarded.and_then(|it| it.host.to_str().ok());
    let host = host.or(request.uri.authority().map(http::uri::Authority::as_str));
    let host = host.or_else(|| {
        request
            .headers
            .get(HOST)
            .and_then(|host| host.to_str().ok())
    });
    let (host, request_port) = split_port(host.unwrap_or_default());
    let host = config.host.as_deref().unwrap_or(host);
    let scheme = config.scheme.as_deref();
    let scheme = scheme.unwrap_or(origin.map_or("http", |origin| origin.scheme));
    let default_port = if scheme == "https" { 443 } else { 80 };
    // A new scheme without a port implies its default port (Gateway API,
    // HTTPRequestRedirectFilter.port).
    let inherited_port = if config.scheme.is_some() {
        None
    } else {
        origin.map(|origin| origin.port).or(request_port)
    };
    let port = config
        .port
        .or(inherited_port)
        .filter(|port| *port != default_port);
    let port = port.map_or_else(String::new, |port| format!(":{port}"));
    // The server behind the redirect gets the path as a backend would.
    let sent = request
        .extensions
        .get::<PreservedTarget>()
        .filter(|_| config.path.is_none());
    let path = redirected_path(
        sent.map_or(&request.uri, |it| &it.original),
        matched,
        config.path.as_ref(),
    );
    let location = format!("{scheme}://{host}{port}{path}");
    let mut response = Response::new(());
    *response.status_mut() = config.status;
    if let Ok(location) = HeaderValue::try_from(location.into_bytes()) {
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
            None,
        );
        assert_eq!(response.headers()[LOCATION], expected);
        assert_eq!(response.status(), config.status);
    }

    #[test]
    fn a_location_keeps_text_outside_ascii() {
        let request = Request::get("/?q=Zoë").header(HOST, "h").body(()).unwrap();
        let config = Redirect {
            status: StatusCode::FOUND,
            scheme: Some("https".into()),
            host: None,
            port: None,
            path: None,
        };
        let matched = PathMatch::Segments("/".into());
        let response = redirect(&request.into_parts().0, &matched, &config, None);
        assert_eq!(response.headers()[LOCATION], "https://h/?q=Zoë");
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
