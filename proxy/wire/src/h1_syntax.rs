//! The HTTP/1 message syntax (RFC 9112), without IO.
//!
//! A proxy must forward what a general HTTP library normalises or rejects: the spelling and order
//! of field names, unencoded characters in the target, reason phrases, transfer codings and
//! unannounced trailers. [`Verbatim`] records these beside the types of the `http` crate.
//!
//! Messages are always re-framed. The recipient of a message therefore finds the same boundaries
//! as this parser, however the sender framed it, which prevents request smuggling.

mod body;
mod encode;
mod fields;
mod framing;
mod head;
mod section;
mod target;
#[cfg(test)]
mod tests;
mod verbatim;

pub(crate) use body::LengthMismatch;
pub use body::{BodyDecoder, BodyEncoder, Decoded};
pub use encode::{encode_request, encode_response};
pub(crate) use fields::is_token;
pub use fields::{has_token, tokens};
pub use framing::Framing;
pub(crate) use head::Head;
pub use head::{parse_request, parse_response};
pub use section::SectionReader;
pub(crate) use target::{needs_encoding, origin_form, to_uri};
pub(crate) use verbatim::FIELD_NAMES;
pub use verbatim::Verbatim;

/// The reason why a message is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    /// The request line or status line is malformed.
    #[error("invalid start line")]
    StartLine,
    /// The target is longer than an `http::Uri` can be.
    #[error("the request target is too long")]
    TargetTooLong,
    /// A header or trailer field is malformed.
    #[error("invalid header field")]
    Field,
    /// A header or trailer section exceeds its limits.
    #[error("the header section is too large")]
    TooLarge,
    /// The length of the body is invalid or ambiguous.
    #[error("invalid Content-Length or Transfer-Encoding")]
    Framing,
    /// The chunked coding is malformed.
    #[error("invalid chunk")]
    Chunk,
    /// The connection closed in the middle of a message.
    #[error("the message is incomplete")]
    Incomplete,
}
