//! Repairs the `:authority` of gRPC's C core (Python, Ruby, PHP and C++). For a Unix socket, it sends
//! the percent-encoded path, and h2 resets such a stream. The API ignores the authority.

use bytes::BytesMut;
use std::io;
use tokio::io::AsyncRead;
use tokio_util::codec::{Decoder, FramedRead};
use tokio_util::io::StreamReader;

const PREFACE_LEN: usize = 24;
const FRAME_HEADER_LEN: usize = 9;
const HEADERS: u8 = 1;
/// The server's `SETTINGS_MAX_FRAME_SIZE`.
const MAX_FRAME_LEN: usize = 16_384;
/// The C core writes the name as a literal, with its length, and uses no Huffman code.
const NAME: &[u8] = b"\x0a:authority";

/// Wraps a client's side of an HTTP/2 connection.
pub(super) fn repairing(reader: impl AsyncRead) -> impl AsyncRead {
    StreamReader::new(FramedRead::new(reader, Frames::default()))
}

#[derive(Default)]
struct Frames {
    has_preface: bool,
}

impl Decoder for Frames {
    type Item = BytesMut;
    type Error = io::Error;

    fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<BytesMut>> {
        if !self.has_preface {
            self.has_preface = input.len() >= PREFACE_LEN;
            return Ok(self.has_preface.then(|| input.split_to(PREFACE_LEN)));
        }
        let Some(&[high, middle, low, kind]) = input.first_chunk() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if length > MAX_FRAME_LEN {
            return Err(io::Error::other("an HTTP/2 frame is too large"));
        }
        if input.len() < FRAME_HEADER_LEN + length {
            return Ok(None);
        }
        let mut frame = input.split_to(FRAME_HEADER_LEN + length);
        if let Some(value) = (kind == HEADERS).then(|| authority(&mut frame)).flatten() {
            // The length stays the same, and with it the HPACK table of both sides.
            value.fill(b'x');
        }
        Ok(Some(frame))
    }
}

/// A socket's path is short enough for a length of one or two bytes (RFC 7541, section 5.1).
fn authority(frame: &mut [u8]) -> Option<&mut [u8]> {
    let start = frame.windows(NAME.len()).position(|it| it == NAME)? + NAME.len();
    match &mut frame[start..] {
        [length @ ..0x7f, value @ ..] => value.get_mut(..usize::from(*length)),
        [0x7f, more @ ..0x80, value @ ..] => value.get_mut(..0x7f + usize::from(*more)),
        _ => None,
    }
}
