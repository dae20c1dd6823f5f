//! Parses header and trailer fields (RFC 9112 §5).

use super::SyntaxError;
use super::verbatim::NAME_SEPARATOR;
use bytes::{BufMut, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue};
use proxy_core::config::HttpLimits;

/// The number of fields that the proxy usually adds to a message.
const ADDED_FIELDS: usize = 2;
/// The most fields for which memory is reserved before they have passed the limits.
const MAX_RESERVED_FIELDS: usize = 48;
/// The bytes reserved for each name, which is more than their usual mean.
const NAME_BYTES: usize = 16;

/// What to do with a malformed field line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Malformed {
    /// Reject the message. Servers disagree on such requests, which enables smuggling.
    Reject,
    /// Repair obsolete syntax as RFC 9112 §5.1 and §5.2 require, and skip other malformed lines as
    /// browsers and curl do.
    Repair,
}

/// Parses `lines`, which are parts of `section`. Returns the fields, and the list of their names
/// as they were written.
pub(super) fn parse<'a>(
    section: &'a Bytes,
    lines: impl Iterator<Item = &'a [u8]>,
    malformed: Malformed,
    limits: &HttpLimits,
) -> Result<(HeaderMap, HeaderValue), SyntaxError> {
    let line_count = memchr::memchr_iter(b'\n', section).count();
    let capacity = MAX_RESERVED_FIELDS.min(line_count + ADDED_FIELDS);
    let mut fields = HeaderMap::with_capacity(capacity);
    let mut names = Vec::with_capacity(capacity * NAME_BYTES);
    let mut lines = lines.peekable();
    let repair = malformed == Malformed::Repair;
    while let Some(line) = lines.next() {
        let joined: Bytes;
        let (buffer, line) = if repair && lines.peek().is_some_and(is_continuation) {
            let mut unfolded = trim(line).to_vec();
            while let Some(next) = lines.next_if(is_continuation) {
                unfolded.put_u8(b' ');
                unfolded.put_slice(trim(next));
            }
            joined = unfolded.into();
            (&joined, &joined[..])
        } else {
            (section, line)
        };
        let Some((spelling, name, value)) = parse_line(buffer, line, repair) else {
            if repair {
                continue;
            }
            return Err(SyntaxError::Field);
        };
        if !limits.allows(0, fields.len() + 1) || fields.try_append(name, value).is_err() {
            return Err(SyntaxError::TooLarge);
        }
        names.put_slice(spelling);
        names.put_u8(NAME_SEPARATOR);
    }
    let names = HeaderValue::from_maybe_shared(Bytes::from(names));
    Ok((fields, names.map_err(|_| SyntaxError::Field)?))
}

/// Parses `line`, which is a part of `buffer`.
fn parse_line<'a>(
    buffer: &Bytes,
    line: &'a [u8],
    repair: bool,
) -> Option<(&'a [u8], HeaderName, HeaderValue)> {
    let colon = memchr::memchr(b':', line)?;
    let mut spelling = &line[..colon];
    if repair {
        spelling = spelling.trim_ascii_end();
    }
    let name = HeaderName::from_bytes(spelling).ok()?;
    let value = buffer.slice_ref(trim(&line[colon + 1..]));
    Some((spelling, name, HeaderValue::from_maybe_shared(value).ok()?))
}

fn is_continuation(line: &&[u8]) -> bool {
    line.first().is_some_and(is_blank)
}

pub(super) fn is_blank(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t')
}

/// Removes spaces and tabs, but no other white space: that must make a value invalid.
pub(super) fn trim(mut bytes: &[u8]) -> &[u8] {
    while let [b' ' | b'\t', rest @ ..] | [rest @ .., b' ' | b'\t'] = bytes {
        bytes = rest;
    }
    bytes
}

/// Returns whether a byte is a `tchar` (RFC 9110 §5.6.2).
pub(crate) fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

/// Iterates over the elements of a comma-separated field, which may have several lines.
pub fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter();
    lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','))
        .map(str::trim)
}

/// Returns whether a comma-separated field contains `token`, in any case.
pub fn has_token(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    tokens(headers, name).any(|found| found.eq_ignore_ascii_case(token))
}
