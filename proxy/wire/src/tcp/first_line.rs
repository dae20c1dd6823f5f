//! Guards against HTTP requests smuggled in opaque connections. The first line may end long after
//! forwarding has begun and turn out to be a request line. An HTTP server would then trust that
//! request's claims about its caller.

use super::versionless::{VersionlessRequests, VersionlessState};
use crate::h1_syntax::is_token;
use std::io;

/// The prefix of a request line's last word (RFC 9112 §3).
const VERSION_PREFIX: &[u8] = b"HTTP/";

/// The error that closes an opaque connection whose first line is a request line.
#[derive(Debug, thiserror::Error)]
#[error("detected an HTTP request on a connection that was classified as opaque")]
pub struct HiddenRequest;

/// A constant-space scanner for the first line, which models two kinds of HTTP server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirstLine {
    line: LineState,
    third: ThirdWordState,
    versionless: VersionlessState,
}

/// The parser of most servers: a request line starts with a method and ends with a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LineState {
    /// Before the line. Servers skip empty lines, and some skip spaces.
    Empty,
    /// In the first word.
    Method,
    /// In a later word, with the number of bytes that match a version.
    Word(u8),
    /// In a word that is not a version.
    Other,
    /// After a word.
    Blank {
        /// Whether that word was a version.
        versioned: bool,
    },
    /// The line has ended or cannot be a request line.
    Done,
}

/// The parser of gunicorn before 22: any line whose third word starts with a version is a request
/// line. A bare line feed separates words but does not end the line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ThirdWordState {
    /// After the given number of words.
    AfterWord(u8),
    /// In the first or second word.
    InWord(u8),
    /// In or after the third word, with the number of bytes that match a version.
    InThird(u8),
    /// The third word is not a version.
    Other,
}

impl FirstLine {
    /// The initial state.
    pub const EMPTY: Self = Self {
        line: LineState::Empty,
        third: ThirdWordState::AfterWord(0),
        versionless: VersionlessState::Other,
    };
    /// The final state, in which nothing is checked.
    pub const DONE: Self = Self {
        line: LineState::Done,
        third: ThirdWordState::Other,
        versionless: VersionlessState::Other,
    };

    /// Returns an initial state that also fails for requests without a version.
    pub fn rejecting(requests: VersionlessRequests) -> Self {
        Self {
            versionless: VersionlessState::Empty(requests),
            ..Self::EMPTY
        }
    }

    /// Scans the client's next bytes. Fails if they complete a request line, in which case they
    /// must not be forwarded.
    pub fn check(&mut self, bytes: &[u8]) -> io::Result<()> {
        for byte in bytes {
            if *self == Self::DONE {
                break;
            }
            self.versionless = self.versionless.advance(*byte, is_blank(*byte));
            let has_version = self.line.is_request() || self.third.is_version();
            if (*byte == b'\n' && has_version) || self.versionless == VersionlessState::Request {
                return Err(io::Error::other(HiddenRequest));
            }
            self.line = self.line.advance(*byte);
            self.third = self.third.advance(*byte);
        }
        Ok(())
    }
}

impl LineState {
    /// Returns whether the line would be a request line if it ended here.
    fn is_request(self) -> bool {
        match self {
            Self::Word(matched) => is_version(matched),
            Self::Blank { versioned } => versioned,
            Self::Empty | Self::Method | Self::Other | Self::Done => false,
        }
    }

    fn advance(self, byte: u8) -> Self {
        match self {
            Self::Empty if byte == b'\n' || is_blank(byte) => Self::Empty,
            Self::Empty | Self::Method if is_token(byte) => Self::Method,
            Self::Empty | Self::Done => Self::Done,
            _ if byte == b'\n' => Self::Done,
            _ if is_blank(byte) => Self::Blank {
                versioned: self.is_request(),
            },
            Self::Method => Self::Done,
            Self::Other => Self::Other,
            Self::Blank { .. } => Self::Word(0).advance(byte),
            Self::Word(matched) => {
                match_version_byte(matched, byte).map_or(Self::Other, Self::Word)
            }
        }
    }
}

impl ThirdWordState {
    fn is_version(self) -> bool {
        matches!(self, Self::InThird(matched) if is_version(matched))
    }

    fn advance(self, byte: u8) -> Self {
        let is_blank = matches!(byte, b'\t'..=b'\r' | b' ');
        match self {
            Self::AfterWord(2) if !is_blank => Self::InThird(0).advance(byte),
            Self::AfterWord(words) if !is_blank => Self::InWord(words + 1),
            Self::InWord(words) if is_blank => Self::AfterWord(words),
            Self::InThird(matched) => {
                match_version_byte(matched, byte).map_or(Self::Other, Self::InThird)
            }
            Self::AfterWord(_) | Self::InWord(_) | Self::Other => self,
        }
    }
}

/// Returns whether the whole version prefix has matched.
fn is_version(matched: u8) -> bool {
    usize::from(matched) == VERSION_PREFIX.len()
}

/// Returns the match length after one more byte, or `None` if the word is not a version.
fn match_version_byte(matched: u8, byte: u8) -> Option<u8> {
    match VERSION_PREFIX.get(usize::from(matched)) {
        None => Some(matched),
        Some(expected) => (*expected == byte).then_some(matched + 1),
    }
}

/// Returns whether any server treats a byte as a word separator. Python servers accept the most,
/// with `str.split` on Latin-1.
fn is_blank(byte: u8) -> bool {
    matches!(byte, b'\t' | 0x0b..=b'\r' | 0x1c..=b' ' | 0x85 | 0xa0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the input both whole and byte by byte.
    fn check(bytes: &[u8], passes: bool) {
        check_from(
            FirstLine::rejecting(VersionlessRequests::WithIdentity),
            bytes,
            passes,
        );
    }

    fn check_from(start: FirstLine, bytes: &[u8], passes: bool) {
        let mut line = start;
        assert_eq!(
            line.check(bytes).is_ok(),
            passes,
            "{}",
            bytes.escape_ascii()
        );
        let mut line = start;
        let bytewise = bytes.chunks(1).all(|byte| line.check(byte).is_ok());
        assert_eq!(bytewise, passes, "{}", bytes.escape_ascii());
    }

    #[test]
    fn anything_a_server_parses_as_a_request_line_is_blocked() {
        let long = [&[b'A'; 25][..], b" / HTTP/1.1\r\n"].concat();
        let target = [&b"get /"[..], &[b'a'; 9000], b" HTTP/1.1\n"].concat();
        for bytes in [
            &long[..],
            &target[..],
            b"\r\n get / HTTP/1.1 \r\n",
            b"GET\x0b/\xa0HTTP/1.1\r\n",
            b"GET HTTP/a HTTP/1.0\n",
            b"GET http://a/ HTTP/1.1 x\r\n",
            b"GET\n/ HTTP/1.1\r\n",
            b"G<T / HTTP/1.1\r\n",
        ] {
            check(bytes, false);
        }
    }

    #[test]
    fn a_request_without_a_version_cannot_claim_an_identity() {
        for line in [
            "GET /a",
            "\r\n GET\ta ",
            "POST http://a/pay",
            "OPTIONS *",
            "M-SEARCH /a",
            "POST /pay RTSP/1.0",
            "SOURCE /a ICE/1.0",
        ] {
            for (fields, passes) in [
                ("x-forwarded-client-cert:", false),
                (
                    "host: a\r\n folded\nFrom a\r\nX_Forwarded.Client_Cert:",
                    false,
                ),
                ("host: a\rL5d-Client-Id:", false),
                ("host: a\r\nx-forwarded-client: a\r\n\r\n", true),
                ("host: a\r\n\r\nl5d-client-id:", true),
                ("PING\r\nl5d-client-id:", true),
            ] {
                let bytes = format!("{line}\r\n{fields}").into_bytes();
                check(&bytes, passes);
                check_from(FirstLine::EMPTY, &bytes, true);
            }
        }
    }

    #[test]
    fn other_requests_without_a_version_are_blocked_only_on_request() {
        let all = FirstLine::rejecting(VersionlessRequests::All);
        for bytes in [
            &b"GET /key\r\n"[..],
            b"GET /key\r\nSET user:1 a\r\nPING\r\n",
            b"GET http://a/",
            b"POST /a RTSP/1.0\r\n",
        ] {
            check(bytes, true);
            check_from(all, bytes, false);
        }
        for bytes in [
            &b"PROXY TCP4 192.0.2.1 192.0.2.2 5 80\r\n"[..],
            b"CONNECT\r\nhost:a\r\n",
            b"*1\r\n$4\r\nPING\r\n",
            b"SSH-2.0-OpenSSH a\r\n",
        ] {
            check_from(all, bytes, true);
        }
    }

    #[test]
    fn other_lines_pass() {
        for bytes in [
            &b""[..],
            b"get / HTTP/1.1",
            b"HTTP/1.1 200 OK\r\n",
            b"HTTP/1.1\r\n",
            b"get key\r\nget / HTTP/1.1\r\n",
            b"OPTIONS rtsp://a/ RTSP/1.0\r\n",
            b"PROXY TCP4 192.0.2.1 192.0.2.2 5 80\r\nGET / HTTP/1.1\r\n",
            b"log HTTP/1.1 200\n",
            b"log XHTTP/1.1\n",
            b"<13>web: GET / HTTP/1.1\n",
            // uwsgi prefixes each string with its length.
            b"\x00\x1e\x00\x00\x0f\x00SERVER_PROTOCOL\x08\x00HTTP/1.1\n\x00",
            b"\x16\x03\x01 HTTP/1.1\n",
        ] {
            check(bytes, true);
        }
    }
}
