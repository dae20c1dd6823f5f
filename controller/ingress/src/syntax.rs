//! The syntax of host names, URLs and regular expressions. A URL may contain nginx variables.

use percent_encoding::{AsciiSet, utf8_percent_encode};

/// The start of the paths that ingress-nginx exempts from HTTPS redirects and authentication.
const ACME_CHALLENGES: &str = "/.well-known/acme-challenge";

/// Returns the namespace and the name in `NAME` or `NAMESPACE/NAME`, if they are valid.
pub(super) fn qualified_name<'a>(text: &'a str, default: &'a str) -> Option<(&'a str, &'a str)> {
    let (namespace, name) = text.split_once('/').unwrap_or((default, text));
    (is_dns_name(namespace) && is_dns_name(name)).then_some((namespace, name))
}

/// Returns the name in `NAME` or `NAMESPACE/NAME`, if it is valid and in `namespace`.
pub(super) fn local_name<'a>(text: &'a str, namespace: &str) -> Option<&'a str> {
    let (written, name) = text.split_once('/').unwrap_or((namespace, text));
    (written == namespace && is_dns_name(name)).then_some(name)
}

/// Returns whether a path or an expression matches only ACME challenges.
pub(super) fn is_challenge_path(text: &str) -> bool {
    let rest = text.strip_prefix(ACME_CHALLENGES);
    rest.is_some_and(|rest| !rest.contains('|'))
}

/// Returns whether Gateway API's CRDs accept a path for an `Exact` or a `PathPrefix` match.
pub(super) fn is_standard_path(text: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-/._~!$&'()*+,;=:@%".contains(it);
    let is_escape = |rest: &str| {
        let digits = rest.get(..2).filter(|it| !it.eq_ignore_ascii_case("2f"));
        digits.is_some_and(|it| it.bytes().all(|it| it.is_ascii_hexdigit()))
    };
    text.chars().all(is_allowed)
        && text.split('%').skip(1).all(is_escape)
        && !text.split('/').any(|it| matches!(it, "." | ".."))
}

/// Replaces ingress-nginx's own variables with those of nginx that have the same value.
pub(super) fn with_standard_variables(url: &str) -> String {
    url.replace("$best_http_host", "$http_host")
        .replace("$pass_access_scheme", "$scheme")
}

/// Returns the namespace and the name in a host such as `web.shop.svc.cluster.local`.
pub(super) fn service_of(host: &str) -> Option<(&str, &str)> {
    match host.split('.').collect::<Vec<_>>()[..] {
        [name, namespace, "svc", ..] => Some((namespace, name)),
        _ => None,
    }
}

/// Percent-encodes the characters that no request path has. nginx matches the decoded path.
pub(super) fn encode_path(path: &str) -> String {
    const SPACE: &AsciiSet = &AsciiSet::EMPTY.add(b' ');
    utf8_percent_encode(path, SPACE).to_string()
}

/// Returns whether `text` is a lower-case DNS name.
pub(super) fn is_dns_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(is_allowed)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    text.len() <= 253 && text.split('.').all(is_label)
}

/// Returns whether `text` is a DNS name, optionally starting with `*.`.
pub(super) fn is_host_pattern(text: &str) -> bool {
    is_dns_name(text.strip_prefix("*.").unwrap_or(text))
}

/// Returns whether `pattern` is `host`, or a wildcard for its first label.
pub(super) fn covers(pattern: &str, host: &str) -> bool {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    pattern == host || (parent.is_some() && pattern.strip_prefix("*.") == parent)
}

/// Returns the hostnames of listeners and routes that match a host, the most specific first.
pub(super) fn covering(host: &str) -> impl Iterator<Item = String> {
    let wildcards = host
        .match_indices('.')
        .map(|(index, _)| format!("*{}", &host[index..]));
    [host.to_owned()]
        .into_iter()
        .chain(wildcards.filter(move |it| it != host))
}

/// An absolute HTTP URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    /// `None` for `$scheme`.
    pub(super) scheme: Option<&'static str>,
    /// `None` for `$host` and `$http_host`.
    pub(super) host: Option<String>,
    pub(super) port: Option<u16>,
    /// The path and the query, which may be empty.
    pub(super) rest: String,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let invalid = || format!("`{text}` is not a URL such as https://shop.example/path");
        let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
        let scheme = match scheme {
            "http" => Some("http"),
            "https" => Some("https"),
            "$scheme" => None,
            _ => return Err(invalid()),
        };
        let is_end = |&(index, letter): &(usize, char)| {
            matches!(letter, '/' | '?') || (letter == '$' && index > 0)
        };
        let end = rest.char_indices().find(is_end);
        let (authority, rest) = rest.split_at(end.map_or(rest.len(), |(index, _)| index));
        let (host, port) = match authority.split_once(':') {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| invalid())?)),
            None => (authority, None),
        };
        let name = host.trim_end_matches('.').to_ascii_lowercase();
        let host = match host {
            "$host" | "$http_host" | "$best_http_host" => None,
            _ if is_dns_name(&name) => Some(name),
            _ => return Err(invalid()),
        };
        Ok(Self {
            scheme,
            host,
            port,
            rest: rest.to_owned(),
        })
    }

    /// Returns the namespace and the name of a host such as `web.shop.svc.cluster.local`.
    pub(super) fn service(&self) -> Option<(&str, &str)> {
        service_of(self.host.as_deref()?)
    }
}

/// The characters with a meaning in a regular expression.
pub(super) const METACHARACTERS: &str = r"\.+*?()|[]{}^$";

/// Returns the regular expression that matches only `literal`.
pub(super) fn escape_regex(literal: &str) -> String {
    let mut out = String::with_capacity(literal.len());
    for letter in literal.chars() {
        if METACHARACTERS.contains(letter) {
            out.push('\\');
        }
        out.push(letter);
    }
    out
}
