//! Parses the head of a request or a response.

use super::fields::{self, Malformed, has_token, is_blank};
use super::framing::{
    Framing, content_length, is_bodiless, take_codings, without_repeated_chunked,
};
use super::section::lines;
use super::verbatim::Verbatim;
use super::{SyntaxError, target};
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use http::{request, response};
use proxy_core::config::HttpLimits;

/// A parsed head. Its `Transfer-Encoding` has moved to the [`Verbatim`] extension.
#[derive(Debug)]
pub struct Head<P> {
    /// The start line and the headers.
    pub parts: P,
    /// Where the body ends.
    pub framing: Framing,
    /// Whether the connection may carry another message after this one.
    pub keep_alive: bool,
}

/// Parses a request head that a [`super::SectionReader`] has collected.
pub fn parse_request(
    section: &Bytes,
    limits: &HttpLimits,
) -> Result<Head<request::Parts>, SyntaxError> {
    let mut lines = lines(section);
    let line = lines.next().ok_or(SyntaxError::StartLine)?;
    let mut words = line.split(is_blank).filter(|word| !word.is_empty());
    let (Some(method), Some(target), Some(version), None) =
        (words.next(), words.next(), words.next(), words.next())
    else {
        return Err(SyntaxError::StartLine);
    };
    let (mut parts, ()) = Request::new(()).into_parts();
    let target = section.slice_ref(target);
    parts.method = Method::from_bytes(method).map_err(|_| SyntaxError::StartLine)?;
    parts.uri = target::to_uri(&target)?;
    parts.version = parse_version(version)?;
    let (mut headers, names) = fields::parse(section, lines, Malformed::Reject, limits)?;

    let mut keep_alive = keeps_alive(parts.version, &headers);
    let codings = take_codings(&mut headers);
    let framing = match &codings {
        None => Framing::Length(content_length(&mut headers)?.unwrap_or(0)),
        Some(_) if parts.version == Version::HTTP_10 => return Err(SyntaxError::Framing),
        Some(codings) => {
            // A proxy in front may have used the length, so the rest of the connection cannot be
            // trusted (RFC 9112 §6.1).
            keep_alive &= headers.remove(CONTENT_LENGTH).is_none();
            Framing::from_request_codings(codings)?
        }
    };
    let is_canonical = target::origin_form(&parts.uri) == Some(&target);
    parts.headers = headers;
    parts.extensions.insert(Verbatim {
        names,
        line: unless_canonical(is_canonical, target),
        codings,
    });
    Ok(Head {
        parts,
        framing,
        keep_alive,
    })
}

/// Parses the head of a response to a request with this `method`.
pub fn parse_response(
    section: &Bytes,
    method: &Method,
    limits: &HttpLimits,
) -> Result<Head<response::Parts>, SyntaxError> {
    let mut lines = lines(section);
    let line = lines.next().ok_or(SyntaxError::StartLine)?;
    let (version, status) = parse_status_line(line)?;
    let (mut headers, names) = fields::parse(section, lines, Malformed::Repair, limits)?;

    let codings = take_codings(&mut headers).map(without_repeated_chunked);
    if codings.is_some() {
        headers.remove(CONTENT_LENGTH);
    }
    let length = content_length(&mut headers);
    let framing = match &codings {
        _ if is_bodiless(method, status) => {
            if length.is_err() {
                headers.remove(CONTENT_LENGTH);
            }
            Framing::EMPTY
        }
        Some(codings) => Framing::from_response_codings(codings),
        None => length?.map_or(Framing::UntilClose, Framing::Length),
    };
    let keep_alive = framing != Framing::UntilClose && keeps_alive(version, &headers);
    let reason = line.get(b"HTTP/1.1 200 ".len()..);
    let is_canonical = version == Version::HTTP_11
        && reason.is_some()
        && reason == status.canonical_reason().map(str::as_bytes);
    let (mut parts, ()) = Response::new(()).into_parts();
    (parts.version, parts.status, parts.headers) = (version, status, headers);
    parts.extensions.insert(Verbatim {
        names,
        line: unless_canonical(is_canonical, section.slice_ref(line)),
        codings,
    });
    Ok(Head {
        parts,
        framing,
        keep_alive,
    })
}

pub(super) fn parse_status_line(line: &[u8]) -> Result<(Version, StatusCode), SyntaxError> {
    let mut words = line.split(is_blank);
    let version = parse_version(words.next().unwrap_or_default())?;
    let code = words.find(|word| !word.is_empty()).unwrap_or_default();
    let status = StatusCode::from_bytes(code).map_err(|_| SyntaxError::StartLine)?;
    Ok((version, status))
}

fn parse_version(version: &[u8]) -> Result<Version, SyntaxError> {
    match version {
        b"HTTP/1.1" => Ok(Version::HTTP_11),
        b"HTTP/1.0" => Ok(Version::HTTP_10),
        _ => Err(SyntaxError::StartLine),
    }
}

fn unless_canonical(is_canonical: bool, text: Bytes) -> Option<HeaderValue> {
    if is_canonical {
        return None;
    }
    HeaderValue::from_maybe_shared(text).ok()
}

/// Returns whether the connection persists (RFC 9112 §9.3).
fn keeps_alive(version: Version, headers: &HeaderMap) -> bool {
    !has_token(headers, CONNECTION, "close")
        && (version == Version::HTTP_11 || has_token(headers, CONNECTION, "keep-alive"))
}
