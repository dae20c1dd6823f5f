//! Determines where the body of a message ends (RFC 9112 §6).

use super::SyntaxError;
use super::fields::trim;
use http::header::{CONTENT_LENGTH, Entry, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Method, StatusCode};

/// The codings that may precede `chunked` in a request. Some servers misread unknown ones, and
/// then find the end of the body elsewhere.
const COMPRESSIONS: [&str; 5] = ["gzip", "x-gzip", "deflate", "compress", "x-compress"];
/// Every number with this many digits fits a `u64`.
const MAX_DIGITS: usize = 19;

/// How the end of a body is marked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// The body has this many bytes.
    Length(u64),
    /// The body ends with the last chunk and the trailers.
    Chunked,
    /// The body ends with the connection.
    UntilClose,
}

impl Framing {
    /// The framing of a message without a body.
    pub const EMPTY: Self = Self::Length(0);

    /// Returns the framing of a request with this `Transfer-Encoding`.
    pub(super) fn from_request_codings(value: &HeaderValue) -> Result<Self, SyntaxError> {
        let is_known = |coding: &[u8]| {
            let mut known = COMPRESSIONS.iter();
            known.any(|known| coding.eq_ignore_ascii_case(known.as_bytes()))
        };
        let mut codings = codings(value).rev();
        if codings.next().is_some_and(is_chunked) && codings.all(is_known) {
            Ok(Self::Chunked)
        } else {
            Err(SyntaxError::Framing)
        }
    }

    /// Returns the framing of a response with this `Transfer-Encoding`.
    pub(super) fn from_response_codings(value: &HeaderValue) -> Self {
        if codings(value).next_back().is_some_and(is_chunked) {
            Self::Chunked
        } else {
            Self::UntilClose
        }
    }
}

/// Returns whether a response has no body, whatever its headers say.
pub(super) fn is_bodiless(method: &Method, status: StatusCode) -> bool {
    method == Method::HEAD
        || status.is_informational()
        || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
        || (method == Method::CONNECT && status.is_success())
}

pub(super) fn codings(value: &HeaderValue) -> impl DoubleEndedIterator<Item = &[u8]> {
    value.as_bytes().split(|byte| *byte == b',').map(trim)
}

fn is_chunked(coding: &[u8]) -> bool {
    coding.eq_ignore_ascii_case(b"chunked")
}

/// Reduces a final `chunked` that is repeated to one. Some gateways copy the header and add their
/// own, but chunk the body once. Clients that understand only a lone `chunked` would hang.
pub(super) fn without_repeated_chunked(value: HeaderValue) -> HeaderValue {
    let repeated = codings(&value).rev().take_while(|it| is_chunked(it));
    let repeated = repeated.count();
    if repeated < 2 {
        return value;
    }
    let mut kept: Vec<&[u8]> = codings(&value).collect();
    kept.truncate(kept.len() + 1 - repeated);
    HeaderValue::from_bytes(&kept.join(&b", "[..])).unwrap_or(value)
}

/// Removes `Transfer-Encoding`, and returns its lines as one value.
pub(super) fn take_codings(headers: &mut HeaderMap) -> Option<HeaderValue> {
    let mut lines = headers.get_all(TRANSFER_ENCODING).into_iter();
    let first = lines.next()?;
    let joined = if lines.next().is_none() {
        Some(first.clone())
    } else {
        let lines = headers.get_all(TRANSFER_ENCODING).into_iter();
        let lines: Vec<_> = lines.map(HeaderValue::as_bytes).collect();
        HeaderValue::from_bytes(&lines.join(&b", "[..])).ok()
    };
    headers.remove(TRANSFER_ENCODING);
    joined
}

/// Returns the `Content-Length`. Repetitions of the same value are reduced to one (RFC 9110 §8.6).
pub(super) fn content_length(headers: &mut HeaderMap) -> Result<Option<u64>, SyntaxError> {
    if !headers.contains_key(CONTENT_LENGTH) {
        return Ok(None);
    }
    let Entry::Occupied(mut entry) = headers.entry(CONTENT_LENGTH) else {
        return Ok(None);
    };
    let mut values = entry.iter().flat_map(codings).map(decimal);
    let length = values.next().flatten().ok_or(SyntaxError::Framing)?;
    let mut is_repeated = false;
    for value in values {
        if value != Some(length) {
            return Err(SyntaxError::Framing);
        }
        is_repeated = true;
    }
    if is_repeated {
        entry.insert(length.into());
    }
    Ok(Some(length))
}

fn decimal(digits: &[u8]) -> Option<u64> {
    let is_valid =
        (1..=MAX_DIGITS).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    let append = |number, digit: &u8| number * 10 + u64::from(digit - b'0');
    is_valid.then(|| digits.iter().fold(0, append))
}
