//! Host and header matching for authorization. A request whose meaning depends on the server is
//! ambiguous: it matches every list in some interpretation, and no list in all.

use crate::matcher::is_same_name;
use crate::snapshot::Pattern;
use http::header::{CONNECTION, HOST};
use http::{HeaderMap, HeaderValue};
use std::sync::Arc;

/// The interpretations of a request that must match a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interpretations {
    Any,
    All,
}

/// Returns whether the request's host is one of `hosts`.
pub(super) fn matches_host(
    authority: Option<&str>,
    headers: &HeaderMap,
    hosts: &[Arc<str>],
    mode: Interpretations,
) -> bool {
    let Some(host) = request_host(authority, headers) else {
        return mode == Interpretations::Any;
    };
    hosts.iter().any(|pattern| match pattern.strip_prefix('*') {
        Some(suffix) => {
            let start = host.len().saturating_sub(suffix.len());
            start > 0 && host[start..].eq_ignore_ascii_case(suffix)
        }
        None => host.eq_ignore_ascii_case(pattern),
    })
}

/// Returns the host, which is ASCII, or `None` if it is missing, malformed or contradictory.
fn request_host<'a>(authority: Option<&'a str>, headers: &'a HeaderMap) -> Option<&'a str> {
    let fields = headers.get_all(HOST).into_iter();
    let fields = fields.map(|value| value.to_str().unwrap_or_default());
    let mut hosts = authority.into_iter().chain(fields).map(parse_host);
    let first = hosts.next()??;
    let agree = hosts.all(|other| other.is_some_and(|other| other.eq_ignore_ascii_case(first)));
    (agree && !is_connection_option(headers, "host")).then_some(first)
}

/// Strips the port and the trailing dot. Returns `None` unless the rest is a name or an address.
fn parse_host(authority: &str) -> Option<&str> {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    };
    let consists_of =
        |text: &str, is_allowed: fn(u8) -> bool| !text.is_empty() && text.bytes().all(is_allowed);
    if let Some(address) = host.strip_prefix('[') {
        let is_allowed = |byte: u8| byte.is_ascii_hexdigit() || b":.".contains(&byte);
        return consists_of(address.strip_suffix(']')?, is_allowed).then_some(host);
    }
    let name = host.strip_suffix('.').unwrap_or(host);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_valid = name.split('.').all(|label| consists_of(label, is_allowed));
    is_valid.then_some(name)
}

/// Returns whether the header `name`, which is in lower case, has one of `values`.
pub(super) fn matches_value(
    headers: &HeaderMap,
    name: &str,
    values: &[Pattern],
    mode: Interpretations,
) -> bool {
    let has_alias = headers.keys().any(|other| is_alias(other.as_str(), name));
    if has_alias || is_connection_option(headers, name) {
        return mode == Interpretations::Any;
    }
    let mut fields = headers.get_all(name).into_iter();
    if mode == Interpretations::Any {
        return fields.any(|field| any_element_matches(field, values));
    }
    let Some(first) = fields.next() else {
        return false;
    };
    // Servers disagree on which of several values counts.
    let is_only = fields.next().is_none();
    let single = first
        .to_str()
        .ok()
        .filter(|text| is_only && !text.contains(','));
    values.iter().any(|value| {
        matches!(value, Pattern::Prefix(prefix) if prefix.is_empty())
            || single.is_some_and(|text| value.matches(text))
    })
}

/// Returns whether an element of a comma-separated value matches, in any letter case. A value that
/// is not ASCII is ambiguous.
fn any_element_matches(field: &HeaderValue, values: &[Pattern]) -> bool {
    let Ok(text) = field.to_str() else {
        return true;
    };
    text.split(',').map(str::trim).any(|element| {
        values.iter().any(|value| match value {
            Pattern::Exact(exact) => element.eq_ignore_ascii_case(exact),
            Pattern::Prefix(prefix) => {
                let start = element.get(..prefix.len());
                start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
            }
        })
    })
}

/// Returns whether `other` is another spelling of `name`.
fn is_alias(other: &str, name: &str) -> bool {
    other != name && is_same_name(other, name)
}

/// Returns whether `Connection` lists the header, which the application then does not receive.
fn is_connection_option(headers: &HeaderMap, name: &str) -> bool {
    headers.get_all(CONNECTION).iter().any(|value| {
        let mut options = value.as_bytes().split(|byte| *byte == b',');
        options.any(|option| option.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
    })
}
