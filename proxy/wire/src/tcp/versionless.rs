//! Recognizes a request without an HTTP version at the start of an opaque connection.
//!
//! Python's `http.server` and Node.js serve `GET /path`, and read header fields after it. Node.js
//! also serves the request lines of RTSP and Icecast. Redis's inline `GET /key` looks the same, so
//! such a line alone proves nothing.

/// The start of a PROXY protocol header, which is no request.
const PROXY: &[u8] = b"PROXY";
/// The headers that only a sidecar may set, as [`normalize`] spells them.
const IDENTITY_HEADERS: [&[u8]; 2] = [b"x-forwarded-client-cert", b"l5d-client-id"];
/// Python skips a line with this first word, and goes on reading header fields.
const ENVELOPE: &[u8] = b"from";

/// The requests without a version that a port rejects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionlessRequests {
    /// Those with a header that claims an identity.
    WithIdentity,
    /// All of them. The port must be known to serve HTTP.
    All,
}

/// The state of a constant-space scanner. It stops at the first line that is no header field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VersionlessState {
    /// Before the first word.
    Empty(VersionlessRequests),
    /// In the first word, which may be [`PROXY`].
    Method(VersionlessRequests, WordMatch),
    /// After the first word.
    Blank(VersionlessRequests),
    /// In the rest of the first line.
    Target,
    /// At the start of a further line.
    LineStart,
    /// In the name of a field.
    FieldName {
        identity: [WordMatch; 2],
        envelope: WordMatch,
    },
    /// In the value of a field.
    FieldValue,
    /// After a carriage return in a value. Python ends the line there, even without a line feed.
    CarriageReturn,
    /// The bytes are a request that the port rejects.
    Request,
    /// The bytes are something else.
    Other,
}

/// The number of bytes that match a word, or `None` if the bytes are another word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WordMatch(Option<u8>);

impl VersionlessState {
    /// Consumes one byte. `is_blank` is whether servers take it as a separator of words.
    pub(super) fn advance(self, byte: u8, is_blank: bool) -> Self {
        match self {
            Self::Empty(_) if is_blank || byte == b'\n' => self,
            Self::Empty(rejects) if byte.is_ascii_uppercase() => {
                Self::Method(rejects, WordMatch::START.advance(PROXY, byte))
            }
            Self::Method(rejects, word) if byte.is_ascii_uppercase() || b"-_".contains(&byte) => {
                Self::Method(rejects, word.advance(PROXY, byte))
            }
            Self::Method(rejects, word) if is_blank && !word.is(PROXY) => Self::Blank(rejects),
            Self::Blank(_) if is_blank => self,
            // A line with one word, such as `PING`, is no request.
            Self::Blank(_) if byte == b'\n' => Self::Other,
            Self::Blank(VersionlessRequests::WithIdentity) => Self::Target,
            // The rest need not arrive: a server also runs a line that a half-close ends.
            Self::Blank(VersionlessRequests::All) => Self::Request,
            Self::Target | Self::FieldValue | Self::CarriageReturn if byte == b'\n' => {
                Self::LineStart
            }
            Self::FieldValue if byte == b'\r' => Self::CarriageReturn,
            // A line that starts with a space continues a field.
            Self::LineStart | Self::CarriageReturn if matches!(byte, b' ' | b'\t') => {
                Self::FieldValue
            }
            Self::LineStart | Self::CarriageReturn => {
                advance_name([WordMatch::START; 2], WordMatch::START, byte)
            }
            Self::FieldName { identity, envelope } => advance_name(identity, envelope, byte),
            Self::Target | Self::FieldValue | Self::Request => self,
            Self::Empty(_) | Self::Method(..) | Self::Other => Self::Other,
        }
    }
}

fn advance_name(identity: [WordMatch; 2], envelope: WordMatch, byte: u8) -> VersionlessState {
    let mut names = identity.iter().zip(IDENTITY_HEADERS);
    match byte {
        b':' if names.any(|(word, name)| word.is(name)) => VersionlessState::Request,
        b':' => VersionlessState::FieldValue,
        b' ' if envelope.is(ENVELOPE) => VersionlessState::FieldValue,
        _ if byte.is_ascii_graphic() => {
            let byte = normalize(byte);
            VersionlessState::FieldName {
                identity: [0, 1]
                    .map(|index| identity[index].advance(IDENTITY_HEADERS[index], byte)),
                envelope: envelope.advance(ENVELOPE, byte),
            }
        }
        _ => VersionlessState::Other,
    }
}

/// Maps the spellings of a name that CGI-style servers treat as equal to one.
fn normalize(byte: u8) -> u8 {
    if byte.is_ascii_alphanumeric() {
        byte.to_ascii_lowercase()
    } else {
        b'-'
    }
}

impl WordMatch {
    const START: Self = Self(Some(0));

    fn advance(self, word: &[u8], byte: u8) -> Self {
        match self.0 {
            Some(length) if word.get(usize::from(length)) == Some(&byte) => Self(Some(length + 1)),
            _ => Self(None),
        }
    }

    fn is(self, word: &[u8]) -> bool {
        self.0.map(usize::from) == Some(word.len())
    }
}
