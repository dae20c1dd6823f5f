//! The headers and query parameters that servers treat as equal: the counterpart of
//! [`super::RequestPath`].

use super::{HeaderCondition, HeaderMatch, QueryMatch, StringMatch, header_matches};
use http::header::HOST;
use http::request::Parts;
use std::borrow::Cow;

impl HeaderMatch {
    /// Returns whether a server may read the request as one that meets the condition. Servers
    /// disagree on which of several values counts, so any may.
    pub(crate) fn may_match(&self, request: &Parts) -> bool {
        let is_exact = header_matches(self, request);
        let (HeaderCondition::Value(test), false) = (&self.condition, is_exact) else {
            return is_exact;
        };
        let fields = request.headers.iter();
        let fields = fields.filter(|(name, _)| is_same_name(name.as_str(), self.name.as_str()));
        let values = fields.map(|(_, it)| String::from_utf8_lossy(it.as_bytes()));
        let mut values: Vec<Cow<'_, str>> = values.collect();
        if self.name == HOST {
            values.extend(request.uri.authority().map(|it| Cow::Borrowed(it.as_str())));
            if values.iter().any(|it| test.may_match(bare_host(it))) {
                return true;
            }
        }
        values.iter().any(|it| test.may_match_element(it))
            || (values.len() > 1 && test.may_match(&values.join(", ")))
    }
}

impl QueryMatch {
    /// Returns whether a server may read the query as one that meets the condition.
    pub(super) fn may_match(&self, query: &str) -> bool {
        let expected = decode(&self.name);
        let is_match = |pair: &str| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (name, decoded) = (decode(name), decode(value));
            // PHP and Rails read `name[]` as a list of values for `name`.
            let base = name.split('[').next().unwrap_or_default().trim();
            let is_encoded = |it: &str| decode(it).eq_ignore_ascii_case(&decoded);
            (is_same_name(&name, &expected) || is_same_name(base, &expected))
                && (self.condition.may_match(value)
                    || self.condition.may_match_element(&decoded)
                    || matches!(&self.condition, StringMatch::Exact(it) if is_encoded(it)))
        };
        // Some servers also separate the parameters by `;`.
        let mut pairs = query.split('&');
        pairs.any(|it| is_match(it) || (it.contains(';') && it.split(';').any(is_match)))
    }
}

impl StringMatch {
    /// Returns whether `text` matches in any letter case.
    fn may_match(&self, text: &str) -> bool {
        match self {
            Self::Exact(exact) => text.eq_ignore_ascii_case(exact),
            Self::Regex(it) => it.exact.is_match(text) || it.caseless().is_match(text),
        }
    }

    /// Also tries the elements of a list, and their parts, as in `text/html; charset=utf-8`.
    fn may_match_element(&self, text: &str) -> bool {
        let mut parts = text.split(',').chain(text.split([',', ';']));
        self.may_match(text) || parts.any(|it| self.may_match(it.trim().trim_matches('"')))
    }
}

/// Returns whether a server may take two names for one. CGI-style servers (WSGI, Rack) treat `_` as
/// `-`, PHP reads `.` as `_`, and lighttpd does so for every non-alphanumeric character.
pub(crate) fn is_same_name(first: &str, second: &str) -> bool {
    let is_same = |(left, right): (u8, u8)| {
        left.eq_ignore_ascii_case(&right)
            || !(left.is_ascii_alphanumeric() || right.is_ascii_alphanumeric())
    };
    first.len() == second.len() && first.bytes().zip(second.bytes()).all(is_same)
}

/// Strips the port and the trailing dot.
fn bare_host(authority: &str) -> &str {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    };
    host.strip_suffix('.').unwrap_or(host)
}

/// Decodes `application/x-www-form-urlencoded`. An invalid escape stays as it is.
fn decode(text: &str) -> Cow<'_, str> {
    if !text.contains(['%', '+']) {
        return Cow::Borrowed(text);
    }
    let (mut decoded, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let [first, after @ ..] = rest {
        let digit = |index: usize| char::from(*after.get(index)?).to_digit(16);
        let escaped = digit(0).zip(digit(1)).filter(|_| *first == b'%');
        if let Some(byte) = escaped.and_then(|(high, low)| u8::try_from(high * 16 + low).ok()) {
            decoded.push(byte);
            rest = &after[2..];
        } else {
            decoded.push(if *first == b'+' { b' ' } else { *first });
            rest = after;
        }
    }
    Cow::Owned(String::from_utf8_lossy(&decoded).into_owned())
}
