//! Request targets (RFC 9112 §3.2), including those with characters that a URI must not contain.

use super::SyntaxError;
use bytes::Bytes;
use http::Uri;

/// The longest `http::Uri`.
const MAX_LENGTH: usize = u16::MAX as usize - 1;

/// Converts a target into the URI that routes and policies see. Bytes that `http::Uri` rejects are
/// percent-encoded, and a fragment is dropped.
pub(crate) fn to_uri(target: &Bytes) -> Result<Uri, SyntaxError> {
    if let Ok(uri) = Uri::from_maybe_shared(target.clone()) {
        // `Uri` does not validate a fragment.
        if !target.iter().any(is_space_or_control) {
            return Ok(uri);
        }
    }
    let mut encoded = Vec::with_capacity(target.len());
    for &byte in target {
        match byte {
            _ if is_space_or_control(&byte) => return Err(SyntaxError::StartLine),
            _ if needs_encoding(byte) => encoded.extend(format!("%{byte:02X}").bytes()),
            _ => encoded.push(byte),
        }
    }
    if encoded.len() > MAX_LENGTH {
        return Err(SyntaxError::TargetTooLong);
    }
    Uri::try_from(encoded).map_err(|_| SyntaxError::StartLine)
}

/// Returns whether `http::Uri` rejects this printable byte in some part of a target.
pub(crate) fn needs_encoding(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..)
}

fn is_space_or_control(byte: &u8) -> bool {
    *byte == b' ' || byte.is_ascii_control()
}

/// Returns the text of a URI in origin form or asterisk form.
pub(crate) fn origin_form(uri: &Uri) -> Option<&[u8]> {
    let path = uri.path_and_query().filter(|_| uri.authority().is_none())?;
    Some(path.as_str().as_bytes())
}
