//! The places in a request that may hold a token.

use super::TokenError;
use crate::serialize::readable;
use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::Serialize;

/// A header or a cookie that may hold a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum TokenSource {
    /// A header whose value is a prefix, in any letter case, and the token.
    Header {
        /// The name of the header.
        #[serde(serialize_with = "readable")]
        name: HeaderName,
        /// The text before the token.
        prefix: String,
    },
    /// The cookie with this name.
    Cookie(String),
}

impl Default for TokenSource {
    /// Returns the source of RFC 6750 §2.1.
    fn default() -> Self {
        Self::Header {
            name: AUTHORIZATION,
            prefix: "Bearer ".to_owned(),
        }
    }
}

impl TokenSource {
    /// Returns the token, if the request has one here. Fails if it has several, because the
    /// application might read the one that was not verified.
    pub(super) fn find<'a>(&self, headers: &'a HeaderMap) -> Result<Option<&'a [u8]>, TokenError> {
        let token = match self {
            Self::Header { name, prefix } => {
                let value = only(headers.get_all(name).into_iter())?;
                let parts = value.and_then(|it| it.as_bytes().split_at_checked(prefix.len()));
                let parts =
                    parts.filter(|(start, _)| start.eq_ignore_ascii_case(prefix.as_bytes()));
                parts.map(|(_, token)| token.trim_ascii_start())
            }
            Self::Cookie(name) => {
                let cookies = headers.get_all(COOKIE).into_iter().flat_map(cookies);
                only(cookies.filter_map(|cookie| cookie_value(cookie, name)))?
            }
        };
        Ok(token.filter(|token| !token.is_empty()))
    }

    /// Removes the token here, if there is one.
    pub(super) fn remove(&self, headers: &mut HeaderMap) {
        if self.find(headers) == Ok(None) {
            return;
        }
        match self {
            Self::Header { name, .. } => drop(headers.remove(name)),
            Self::Cookie(name) => {
                let all = headers.get_all(COOKIE).into_iter().flat_map(cookies);
                let others = all.filter(|cookie| cookie_value(cookie, name).is_none());
                let joined = others.collect::<Vec<_>>().join(&b"; "[..]);
                match HeaderValue::from_bytes(&joined) {
                    Ok(value) if !value.is_empty() => headers.insert(COOKIE, value),
                    _ => headers.remove(COOKIE),
                };
            }
        }
    }
}

fn only<T>(mut items: impl Iterator<Item = T>) -> Result<Option<T>, TokenError> {
    match (items.next(), items.next()) {
        (first, None) => Ok(first),
        (_, Some(_)) => Err(TokenError::Malformed),
    }
}

fn cookies(header: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    let pairs = header.as_bytes().split(|byte| *byte == b';');
    pairs.map(<[u8]>::trim_ascii)
}

/// Returns the value of a cookie without its quotes, if the cookie has this name.
fn cookie_value<'a>(cookie: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let rest = cookie.strip_prefix(name.as_bytes())?.trim_ascii_start();
    let value = rest.strip_prefix(b"=")?.trim_ascii_start();
    let quoted = value.strip_prefix(b"\"");
    Some(
        quoted
            .and_then(|it| it.strip_suffix(b"\""))
            .unwrap_or(value),
    )
}
