//! Removes and adds the framing of a body, including the chunked coding (RFC 9112 §7.1).

use super::encode::put_fields;
use super::fields::{self, Malformed};
use super::section::{SectionReader, lines};
use super::verbatim::FIELD_NAMES;
use super::{Framing, SyntaxError};
use bytes::{Buf, Bytes};
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use proxy_core::config::HttpLimits;
use std::collections::VecDeque;

/// The longest line that announces a chunk, with its extensions. Node.js has the same limit.
const MAX_SIZE_LINE: usize = 16 * 1024;
/// The limits on a trailer section, which no budget covers. Common servers accept 4 to 16 KiB.
const TRAILER_LIMITS: HttpLimits = HttpLimits {
    max_header_bytes: 32 * 1024,
    max_headers: 256,
    max_concurrent_streams: 0,
    unreachable_timeout: None,
};

/// A part of a body.
#[derive(Debug, PartialEq)]
pub enum Decoded {
    /// Content, never empty.
    Data(Bytes),
    /// The trailers, with the spelling of their names in [`FIELD_NAMES`].
    Trailers(HeaderMap),
}

/// The state of a body that is being received.
#[derive(Debug)]
pub struct BodyDecoder(DecoderState);

#[derive(Debug)]
enum DecoderState {
    Length(u64),
    UntilClose,
    ChunkSize(SizeLine),
    ChunkData(u64),
    /// The rest of the line end that follows the data of a chunk.
    ChunkEnd(&'static [u8]),
    Trailers(SectionReader),
}

#[derive(Debug, Default)]
struct SizeLine {
    size: u64,
    length: usize,
    part: SizePart,
}

#[derive(Debug, Default, Clone, Copy)]
enum SizePart {
    #[default]
    Start,
    Digits,
    Blanks,
    Extension,
    CarriageReturn,
}

impl BodyDecoder {
    /// Creates a decoder at the start of a body.
    pub fn new(framing: Framing) -> Self {
        Self(match framing {
            Framing::Length(length) => DecoderState::Length(length),
            Framing::Chunked => DecoderState::ChunkSize(SizeLine::default()),
            Framing::UntilClose => DecoderState::UntilClose,
        })
    }

    /// Returns the number of bytes that are left, if it is known. Zero means that the body is
    /// complete.
    pub(crate) fn remaining(&self) -> Option<u64> {
        match self.0 {
            DecoderState::Length(remaining) => Some(remaining),
            _ => None,
        }
    }

    /// Consumes `input` up to the next part. Returns `None` if the input or the body ends first.
    pub fn decode(&mut self, input: &mut Bytes) -> Result<Option<Decoded>, SyntaxError> {
        while !input.is_empty() {
            match &mut self.0 {
                DecoderState::Length(0) => break,
                DecoderState::Length(remaining) => return Ok(Some(take(input, remaining))),
                DecoderState::UntilClose => return Ok(Some(Decoded::Data(std::mem::take(input)))),
                DecoderState::ChunkSize(line) => match line.push(input.get_u8())? {
                    Some(0) => self.0 = DecoderState::Trailers(SectionReader::default()),
                    Some(size) => self.0 = DecoderState::ChunkData(size),
                    None => {}
                },
                DecoderState::ChunkData(0) => self.0 = DecoderState::ChunkEnd(b"\r\n"),
                DecoderState::ChunkData(remaining) => return Ok(Some(take(input, remaining))),
                DecoderState::ChunkEnd([]) => self.0 = DecoderState::ChunkSize(SizeLine::default()),
                DecoderState::ChunkEnd([expected, rest @ ..]) => {
                    if input.get_u8() != *expected {
                        return Err(SyntaxError::Chunk);
                    }
                    self.0 = DecoderState::ChunkEnd(rest);
                }
                DecoderState::Trailers(reader) => {
                    if let Some(section) = reader.read(input, &TRAILER_LIMITS)? {
                        let trailers = parse_trailers(&section)?;
                        self.0 = DecoderState::Length(0);
                        return Ok(trailers.map(Decoded::Trailers));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Handles the end of the connection, which completes only a body that it delimits.
    pub fn close(&mut self) -> Result<(), SyntaxError> {
        if !matches!(self.0, DecoderState::UntilClose | DecoderState::Length(0)) {
            return Err(SyntaxError::Incomplete);
        }
        self.0 = DecoderState::Length(0);
        Ok(())
    }
}

fn take(input: &mut Bytes, remaining: &mut u64) -> Decoded {
    let count =
        usize::try_from(*remaining).map_or(input.len(), |remaining| remaining.min(input.len()));
    *remaining -= count as u64;
    Decoded::Data(input.split_to(count))
}

fn parse_trailers(section: &Bytes) -> Result<Option<HeaderMap>, SyntaxError> {
    if lines(section).next().is_none() {
        return Ok(None);
    }
    let (mut trailers, names) =
        fields::parse(section, lines(section), Malformed::Reject, &TRAILER_LIMITS)?;
    trailers.insert(FIELD_NAMES, names);
    Ok(Some(trailers))
}

impl SizeLine {
    /// Returns the size of the chunk once the line is complete. Only CRLF ends this line: parsers
    /// disagree on a bare line feed in an extension.
    fn push(&mut self, byte: u8) -> Result<Option<u64>, SyntaxError> {
        use SizePart::{Blanks, CarriageReturn, Digits, Extension, Start};
        self.length += 1;
        self.part = match (self.part, byte, char::from(byte).to_digit(16)) {
            _ if self.length > MAX_SIZE_LINE => return Err(SyntaxError::Chunk),
            (Start | Digits, _, Some(digit)) => {
                let shifted = self.size.checked_mul(16).ok_or(SyntaxError::Chunk)?;
                self.size = shifted + u64::from(digit);
                Digits
            }
            (CarriageReturn, b'\n', _) => return Ok(Some(self.size)),
            (Digits | Blanks | Extension, b'\r', _) => CarriageReturn,
            (Digits | Blanks, b' ' | b'\t', _) => Blanks,
            (Digits | Blanks, b';', _) => Extension,
            (Extension, ..) if byte != b'\n' => Extension,
            _ => return Err(SyntaxError::Chunk),
        };
        Ok(None)
    }
}

/// The body is longer or shorter than its `Content-Length`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the body does not match its Content-Length")]
pub struct LengthMismatch;

/// The state of a body that is being sent.
#[derive(Debug)]
pub struct BodyEncoder(Framing);

impl BodyEncoder {
    /// Creates an encoder at the start of a body.
    pub fn new(framing: Framing) -> Self {
        Self(framing)
    }

    /// Appends content to `out`.
    pub fn data(&mut self, data: Bytes, out: &mut VecDeque<Bytes>) -> Result<(), LengthMismatch> {
        match &mut self.0 {
            _ if data.is_empty() => {}
            Framing::Length(remaining) => {
                let left = remaining.checked_sub(data.len() as u64);
                *remaining = left.ok_or(LengthMismatch)?;
                out.push_back(data);
            }
            Framing::Chunked => {
                let size = Bytes::from(format!("{:x}\r\n", data.len()));
                out.extend([size, data, Bytes::from_static(b"\r\n")]);
            }
            Framing::UntilClose => out.push_back(data),
        }
        Ok(())
    }

    /// Appends the end of the body to `out`. Only a chunked body can have trailers.
    pub fn end(
        &self,
        trailers: Option<HeaderMap>,
        out: &mut VecDeque<Bytes>,
    ) -> Result<(), LengthMismatch> {
        match (self.0, trailers) {
            (Framing::EMPTY | Framing::UntilClose, _) => {}
            (Framing::Length(_), _) => return Err(LengthMismatch),
            (Framing::Chunked, None) => out.push_back(Bytes::from_static(b"0\r\n\r\n")),
            (Framing::Chunked, Some(mut trailers)) => {
                // Some recipients merge trailers into the headers (RFC 9110 §6.5.1).
                for name in [CONTENT_LENGTH, TRANSFER_ENCODING, HOST] {
                    trailers.remove(name);
                }
                let names = trailers.remove(FIELD_NAMES);
                let mut end = b"0\r\n".to_vec();
                put_fields(&mut end, trailers, names);
                out.push_back(end.into());
            }
        }
        Ok(())
    }
}
