//! The headers of external authorization, and the variables of a sign-in URL.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// All but the unreserved characters (RFC 3986 §2.3).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// In a list of header names, stands for all headers.
pub const ALL_HEADERS: &str = "*";
/// The request headers that every HTTP check has.
pub const DEFAULT_HEADERS: [&str; 5] = [
    "authorization",
    "cookie",
    "traceparent",
    "tracestate",
    "x-request-id",
];
/// The header of an HTTP check that holds the client's SPIFFE ID. `X-Forwarded-Client-Cert` names
/// the proxy that sends the check.
pub const IDENTITY_HEADER: &str = "x-original-identity";

/// The variable of a sign-in URL that expands to the request's method.
pub const METHOD_VARIABLE: &str = "request_method";

/// The headers that frame or route a message, or that only a proxy may set.
const RESERVED_HEADERS: [&str; 12] = [
    "connection",
    "content-length",
    "content-type",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-forwarded-client-cert",
];

/// Returns whether a header is never copied between a request and its HTTP check, in either
/// direction. `name` must be in lower case.
pub fn is_reserved_header(name: &str) -> bool {
    RESERVED_HEADERS.contains(&name) || name.starts_with("maille-")
}

/// The parts of the URL that a client has requested.
#[derive(Clone, Copy, Debug, Default)]
pub struct OriginalUrl<'a> {
    /// `http` or `https`.
    pub scheme: &'a str,
    /// The host, with its port if the client sent one.
    pub authority: &'a str,
    /// The path and the query.
    pub target: &'a str,
}

/// A `$` in a sign-in URL that starts none of the known variables.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`${0}` is not a known variable; use $scheme, $host, $http_host, $request_uri or $escaped_request_uri"
)]
pub struct UnknownVariable(String);

/// Replaces the variables of a sign-in URL, which have nginx's names and syntax.
///
/// # Errors
/// If the template has another variable.
pub fn expand_sign_in_url(template: &str, url: OriginalUrl<'_>) -> Result<String, UnknownVariable> {
    expand_url(template, url, |_| None)
}

/// Replaces the variables of a sign-in URL, and those that `other` knows, such as `1` for `$1`.
///
/// # Errors
/// If the template has another variable.
pub fn expand_url<'a>(
    template: &str,
    url: OriginalUrl<'_>,
    other: impl Fn(&str) -> Option<&'a str>,
) -> Result<String, UnknownVariable> {
    let mut parts = template.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_end = |it: char| !it.is_ascii_alphanumeric() && it != '_';
        let braced = part.strip_prefix('{').and_then(|it| it.split_once('}'));
        let is_group = part.starts_with(|it: char| it.is_ascii_digit());
        let end = if is_group {
            1
        } else {
            part.find(is_end).unwrap_or(part.len())
        };
        let (name, rest) = braced.unwrap_or(part.split_at(end));
        match name {
            "scheme" => expanded.push_str(url.scheme),
            "host" => expanded.push_str(without_port(url.authority)),
            "http_host" => expanded.push_str(url.authority),
            "request_uri" => expanded.push_str(url.target),
            "escaped_request_uri" => expanded.extend(utf8_percent_encode(url.target, RESERVED)),
            _ => expanded.push_str(other(name).ok_or_else(|| UnknownVariable(name.to_owned()))?),
        }
        expanded.push_str(rest);
    }
    Ok(expanded)
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => host,
        _ => authority,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_in_url_has_the_variables_of_nginx() {
        let check = |authority: &str, template: &str, expected: Result<&str, &str>| {
            let url = OriginalUrl {
                scheme: "https",
                authority,
                target: "/a%20b?c=d&e",
            };
            let expected = expected.map(str::to_owned);
            let expected = expected.map_err(|name| UnknownVariable(name.to_owned()));
            assert_eq!(expand_sign_in_url(template, url), expected);
        };
        check("a.test:8443", "$scheme://$host/in", Ok("https://a.test/in"));
        check("[::1]", "${host}x$request_uri", Ok("[::1]x/a%20b?c=d&e"));
        check(
            "[::1]:80",
            "?rd=$http_host$escaped_request_uri",
            Ok("?rd=[::1]:80%2Fa%2520b%3Fc%3Dd%26e"),
        );
        check("a.test", "/$hostname", Err("hostname"));
        check("a.test", "/$", Err(""));
    }
}
