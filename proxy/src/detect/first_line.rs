//! The first line of a connection that passes as opaque bytes. It may end long after these have begun to pass, and turn out to be a request's: an HTTP
//! server would believe whatever that says of its caller.

use super::is_token;
use std::io;

/// What the last word of a request line begins with (RFC 9112 §3).
const VERSION_PREFIX: &[u8] = b"HTTP/";

/// Why a connection is cut whose first line is a request's after all.
#[derive(Debug, thiserror::Error)]
#[error("detected an HTTP request on a connection that was classified as opaque")]
pub struct HiddenRequest;

/// How far the line has come, as two kinds of servers read it. However long it is, nothing of it is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirstLine {
    line: LineState,
    third: ThirdWordState,
}

/// To most it is a request's where it begins with a method and its last word is a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LineState {
    /// Not begun: servers skip empty lines, and some of them spaces.
    Empty,
    /// In its first word.
    Method,
    /// In a later word, of which so many bytes are those of a version.
    Word(u8),
    /// In a word that is no version.
    Other,
    /// Behind a word.
    Blank {
        /// Whether that was a version.
        versioned: bool,
    },
    /// It has ended, or it never was a request's.
    Done,
}

/// To gunicorn before 22 it is one where its third word begins with a version, whatever stands before and behind. A line feed alone does not end
/// it, but parts words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ThirdWordState {
    /// Behind so many words.
    AfterWord(u8),
    /// In the first, or in the second.
    InWord(u8),
    /// In the third, or behind it: so many bytes of it are those of a version.
    InThird(u8),
    /// It is no version.
    Other,
}

impl FirstLine {
    /// Nothing was said yet.
    pub const EMPTY: Self = Self {
        line: LineState::Empty,
        third: ThirdWordState::AfterWord(0),
    };
    /// There is nothing to look for.
    pub const DONE: Self = Self {
        line: LineState::Done,
        third: ThirdWordState::Other,
    };

    /// Looks at what the client says next. An error: with these bytes the line would be a request's, so they must not pass.
    pub fn check(&mut self, bytes: &[u8]) -> io::Result<()> {
        for byte in bytes {
            if *self == Self::DONE {
                break;
            }
            if *byte == b'\n' && (self.line.is_request() || self.third.is_version()) {
                return Err(io::Error::other(HiddenRequest));
            }
            self.line = self.line.advance(*byte);
            self.third = self.third.advance(*byte);
        }
        Ok(())
    }
}

impl LineState {
    /// Whether it is one if it ends here.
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

/// Whether so many bytes are all that a version begins with.
fn is_version(matched: u8) -> bool {
    usize::from(matched) == VERSION_PREFIX.len()
}

/// How many they are with one more. None: the word is no version.
fn match_version_byte(matched: u8, byte: u8) -> Option<u8> {
    match VERSION_PREFIX.get(usize::from(matched)) {
        None => Some(matched),
        Some(expected) => (*expected == byte).then_some(matched + 1),
    }
}

/// What servers take for a space between the words of a request line. Python's go furthest: `str.split` of Latin-1.
fn is_blank(byte: u8) -> bool {
    matches!(byte, b'\t' | 0x0b..=b'\r' | 0x1c..=b' ' | 0x85 | 0xa0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whole and byte by byte, as it may come.
    fn check(bytes: &[u8], passes: bool) {
        let mut line = FirstLine::EMPTY;
        assert_eq!(
            line.check(bytes).is_ok(),
            passes,
            "{}",
            bytes.escape_ascii()
        );
        let mut line = FirstLine::EMPTY;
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
            // uwsgi: a length before each text.
            b"\x00\x1e\x00\x00\x0f\x00SERVER_PROTOCOL\x08\x00HTTP/1.1\n\x00",
            b"\x16\x03\x01 HTTP/1.1\n",
        ] {
            check(bytes, true);
        }
    }
}
