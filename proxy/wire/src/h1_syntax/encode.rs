//! Encodes heads and trailer sections, in the form in which they were received where possible.

use super::framing::{Framing, content_length, is_bodiless};
use super::head::{Head, parse_status_line};
use super::verbatim::{NAME_SEPARATOR, Verbatim};
use super::{SyntaxError, target};
use bytes::{BufMut, Bytes};
use http::header::{CONNECTION, CONTENT_LENGTH, Entry, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, Version};
use http::{request, response};
use std::collections::{HashMap, VecDeque};

/// Most heads fit into this many bytes, even with a browser's cookies.
const HEAD_CAPACITY: usize = 2048;
const CHUNKED: HeaderValue = HeaderValue::from_static("chunked");

/// Encodes a request head. `length` is the size of the body, if it is known.
pub fn encode_request(
    mut parts: request::Parts,
    length: Option<u64>,
) -> Result<Head<Bytes>, SyntaxError> {
    let (names, line, codings) = split(parts.extensions.remove());
    let headers = &mut parts.headers;
    headers.remove(TRANSFER_ENCODING);
    let framing = match (content_length(headers)?, codings, length) {
        (Some(length), ..) => Framing::Length(length),
        (None, None, Some(0)) => Framing::EMPTY,
        (None, codings, _) => {
            let codings = codings.unwrap_or(CHUNKED);
            let framing = Framing::from_request_codings(&codings)?;
            headers.insert(TRANSFER_ENCODING, codings);
            framing
        }
    };
    let is_http_10 = parts.version == Version::HTTP_10 && framing != Framing::Chunked;
    let mut out = Vec::with_capacity(HEAD_CAPACITY);
    out.put_slice(parts.method.as_str().as_bytes());
    out.put_u8(b' ');
    put_target(&mut out, &parts.uri, line);
    out.put_slice(if is_http_10 {
        b" HTTP/1.0\r\n"
    } else {
        b" HTTP/1.1\r\n"
    });
    put_fields(&mut out, parts.headers, names);
    Ok(Head {
        parts: out.into(),
        framing,
        keep_alive: !is_http_10,
    })
}

/// Encodes the head of a response to a request with this `method` and `version`. `length` is the
/// size of the body, if it is known. `keep_alive` says whether the connection should persist.
pub fn encode_response(
    mut parts: response::Parts,
    length: Option<u64>,
    (method, version): (&Method, Version),
    keep_alive: bool,
) -> Result<Head<Bytes>, SyntaxError> {
    let verbatim = parts.extensions.remove::<Verbatim>();
    let is_from_http1 = verbatim.is_some();
    let is_coded = verbatim.as_ref().is_some_and(Verbatim::has_transfer_coding);
    let (names, line, codings) = split(verbatim);
    let line = line.and_then(|line| {
        let (version, status) = parse_status_line(line.as_bytes()).ok()?;
        (status == parts.status).then_some((line, version))
    });
    let headers = &mut parts.headers;
    headers.remove(TRANSFER_ENCODING);
    let mut framing = match (content_length(headers)?, codings, length) {
        (Some(length), ..) => Framing::Length(length),
        (None, Some(_), _) if version == Version::HTTP_10 && is_coded => {
            return Err(SyntaxError::Framing);
        }
        (None, Some(_), _) if version == Version::HTTP_10 => Framing::UntilClose,
        (None, Some(codings), _) => {
            let framing = Framing::from_response_codings(&codings);
            headers.insert(TRANSFER_ENCODING, codings);
            framing
        }
        // The client of a server that never uses chunks may not understand them.
        (None, None, _) if is_from_http1 || is_bodiless(method, parts.status) => {
            Framing::UntilClose
        }
        (None, None, Some(length)) => {
            headers.insert(CONTENT_LENGTH, length.into());
            Framing::Length(length)
        }
        (None, None, None) if version == Version::HTTP_10 => Framing::UntilClose,
        (None, None, None) => {
            headers.insert(TRANSFER_ENCODING, CHUNKED);
            Framing::Chunked
        }
    };
    if is_bodiless(method, parts.status) {
        framing = Framing::EMPTY;
    }
    let is_http_10 = matches!(line, Some((_, Version::HTTP_10)));
    // After an HTTP/1.0 response, Envoy sends the next request's body without chunks or a length,
    // so that it would be read as a request. Other clients ignore the chunks of such a response.
    let needs_close = framing == Framing::UntilClose || (is_http_10 && version != Version::HTTP_10);
    let keep_alive = keep_alive && !needs_close;
    let is_tunnel = method == Method::CONNECT && parts.status.is_success();
    if !parts.status.is_informational() && !is_tunnel {
        if !keep_alive {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        } else if version == Version::HTTP_10 {
            headers.insert(CONNECTION, HeaderValue::from_static("keep-alive"));
        }
    }
    let mut out = Vec::with_capacity(HEAD_CAPACITY);
    put_status_line(&mut out, parts.status, line.map(|(line, _)| line));
    put_fields(&mut out, parts.headers, names);
    Ok(Head {
        parts: out.into(),
        framing,
        keep_alive,
    })
}

type Field = Option<HeaderValue>;

fn split(verbatim: Option<Verbatim>) -> (Field, Field, Field) {
    verbatim.map_or_else(Default::default, |it| (Some(it.names), it.line, it.codings))
}

fn put_target(out: &mut Vec<u8>, uri: &Uri, original: Option<HeaderValue>) {
    let original = original.map(|original| Bytes::copy_from_slice(original.as_bytes()));
    let original = original.filter(|original| target::to_uri(original).as_ref() == Ok(uri));
    match original.as_deref().or_else(|| target::origin_form(uri)) {
        Some(target) => out.put_slice(target),
        None => out.put_slice(uri.to_string().as_bytes()),
    }
}

fn put_status_line(out: &mut Vec<u8>, status: StatusCode, original: Option<HeaderValue>) {
    if let Some(line) = original {
        out.put_slice(line.as_bytes());
    } else {
        let reason = status.canonical_reason().unwrap_or_default();
        for part in ["HTTP/1.1 ", status.as_str(), " ", reason] {
            out.put_slice(part.as_bytes());
        }
    }
    out.put_slice(b"\r\n");
}

/// Writes the fields that `names` lists, in that order and spelling. The other fields follow in
/// lower case, and then the empty line.
pub(super) fn put_fields(out: &mut Vec<u8>, fields: HeaderMap, names: Option<HeaderValue>) {
    let names = names.as_ref().map_or(&[][..], HeaderValue::as_bytes);
    let start = out.len();
    // Usually the fields are still in their original order, and need no lookups.
    if !put_in_order(out, &fields, names) {
        out.truncate(start);
        put_reordered(out, fields, names);
    }
    out.put_slice(b"\r\n");
}

/// Writes the fields in the map's order. Returns false, after writing some, if `names` has another.
fn put_in_order(out: &mut Vec<u8>, fields: &HeaderMap, mut names: &[u8]) -> bool {
    for (name, value) in fields {
        let name = name.as_str().as_bytes();
        match names.split_at_checked(name.len()) {
            Some((spelling, [NAME_SEPARATOR, rest @ ..]))
                if spelling.eq_ignore_ascii_case(name) =>
            {
                put_field(out, spelling, value);
                names = rest;
            }
            _ if names.is_empty() => put_field(out, name, value),
            _ => return false,
        }
    }
    true
}

/// Writes the fields in the order of `names`, by looking each one up.
fn put_reordered(out: &mut Vec<u8>, mut fields: HeaderMap, names: &[u8]) {
    // The further values of names whose first value has been written.
    let mut repeated = HashMap::<HeaderName, VecDeque<HeaderValue>>::new();
    for spelling in names.split(|byte| *byte == NAME_SEPARATOR) {
        let Ok(name) = HeaderName::from_bytes(spelling) else {
            continue;
        };
        if let Some(value) = repeated.get_mut(&name).and_then(VecDeque::pop_front) {
            put_field(out, spelling, &value);
        } else if let Ok(Entry::Occupied(entry)) = fields.try_entry(&name) {
            put_field(out, spelling, entry.get());
            let further: VecDeque<_> = entry.iter().skip(1).cloned().collect();
            entry.remove();
            if !further.is_empty() {
                repeated.insert(name, further);
            }
        }
    }
    for (name, values) in &repeated {
        for value in values {
            put_field(out, name.as_ref(), value);
        }
    }
    for (name, value) in &fields {
        put_field(out, name.as_ref(), value);
    }
}

fn put_field(out: &mut Vec<u8>, name: &[u8], value: &HeaderValue) {
    for part in [name, b": ", value.as_bytes(), b"\r\n"] {
        out.extend_from_slice(part);
    }
}
