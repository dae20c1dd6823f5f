//! Reads the fields of a header block (RFC 7541) in place, for the repairs that precede `h2`.

use super::frames::FRAME_HEADER;
use httlib_huffman::DecoderSpeed;
use std::borrow::Cow;
use std::ops::Range;

pub(super) const PADDED: u8 = 0x8;
pub(super) const PRIORITY: u8 = 0x20;

/// Returns the position of the block's fragment in a HEADERS frame, unless the frame is invalid.
pub fn fragment_span(frame: &[u8], flags: u8) -> Option<Range<usize>> {
    let (mut start, mut padding) = (FRAME_HEADER, 0);
    if flags & PADDED != 0 {
        padding = usize::from(*frame.get(start)?);
        start += 1;
    }
    if flags & PRIORITY != 0 {
        start += 5;
    }
    let end = frame.len().checked_sub(padding)?;
    (start <= end).then_some(start..end)
}

/// The start of an item of a header block (RFC 7541 §6).
#[derive(Debug, Clone, Copy)]
pub enum Representation {
    /// An indexed field or a table size update, which has no strings.
    Complete,
    /// A field whose value follows. If `name_index` is 0, its name comes first.
    Literal {
        name_index: usize,
        /// Whether the field is added to the dynamic table.
        is_indexed: bool,
    },
}

/// A position in a header block (RFC 7541). Methods return `None` at a truncated or invalid field.
#[derive(Debug)]
pub struct BlockReader<'a> {
    pub bytes: &'a [u8],
    pub at: usize,
}

/// A string literal (RFC 7541 §5.2).
#[derive(Debug)]
pub struct StringLiteral<'a> {
    is_huffman: bool,
    pub(super) bytes: &'a [u8],
}

impl<'a> BlockReader<'a> {
    /// Reads the next item up to its strings.
    pub fn representation(&mut self) -> Option<Representation> {
        let (prefix, is_literal, is_indexed) = match self.bytes.get(self.at)? {
            0x80.. => (7, false, true),
            0x40.. => (6, true, true),
            0x20.. => (5, false, false),
            _ => (4, true, false),
        };
        let name_index = self.integer(prefix)?;
        Some(if is_literal {
            Representation::Literal {
                name_index,
                is_indexed,
            }
        } else {
            Representation::Complete
        })
    }

    fn byte(&mut self) -> Option<u8> {
        self.at += 1;
        self.bytes.get(self.at - 1).copied()
    }

    /// Reads an integer that starts in the low `prefix` bits of a byte (RFC 7541 §5.1).
    fn integer(&mut self, prefix: u32) -> Option<usize> {
        let limit = (1 << prefix) - 1;
        let mut value = usize::from(self.byte()?) & limit;
        if value < limit {
            return Some(value);
        }
        // `h2` accepts at most four more bytes.
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            value += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    /// Reads a name or a value.
    pub fn string(&mut self) -> Option<StringLiteral<'a>> {
        let is_huffman = *self.bytes.get(self.at)? >= 0x80;
        let length = self.integer(7)?;
        let bytes = self.bytes.get(self.at..self.at + length)?;
        self.at += length;
        Some(StringLiteral { is_huffman, bytes })
    }
}

impl<'a> StringLiteral<'a> {
    /// Returns the text, unless its Huffman coding is invalid.
    pub fn decode(self) -> Option<Cow<'a, [u8]>> {
        if !self.is_huffman {
            return Some(self.bytes.into());
        }
        let mut decoded = Vec::with_capacity(2 * self.bytes.len());
        httlib_huffman::decode(self.bytes, &mut decoded, DecoderSpeed::FiveBits).ok()?;
        Some(decoded.into())
    }
}

/// Appends a string literal without Huffman coding.
pub fn push_string(block: &mut Vec<u8>, text: &[u8]) {
    const LIMIT: usize = 0x7f;
    let mut rest = text.len();
    if rest >= LIMIT {
        block.push(0x7f);
        rest -= LIMIT;
        while rest > LIMIT {
            block.push(0x80 | rest.to_le_bytes()[0]);
            rest >>= 7;
        }
    }
    block.push(rest.to_le_bytes()[0]);
    block.extend(text);
}
