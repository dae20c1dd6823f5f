//! Collects the lines up to an empty one: a message head, or a trailer section.

use super::SyntaxError;
use bytes::{Bytes, BytesMut};
use proxy_core::config::HttpLimits;

/// An incomplete section. Each byte is scanned once, however slowly the section arrives.
#[derive(Debug, Default)]
pub struct SectionReader {
    buffer: BytesMut,
    /// The length of the current line so far, and whether its last byte is a carriage return.
    line: (usize, bool),
}

impl SectionReader {
    /// Returns the number of bytes collected so far.
    pub(crate) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Consumes `input` up to the end of the section, and returns the section once it is complete.
    pub fn read(
        &mut self,
        input: &mut Bytes,
        limits: &HttpLimits,
    ) -> Result<Option<Bytes>, SyntaxError> {
        let end = self.find_end(input);
        let part = input.split_to(end.unwrap_or(input.len()));
        if !limits.allows(self.buffer.len() + part.len(), 0) {
            return Err(SyntaxError::TooLarge);
        }
        if end.is_some() && self.buffer.is_empty() {
            return Ok(Some(part));
        }
        self.buffer.extend_from_slice(&part);
        Ok(end.map(|_| std::mem::take(&mut self.buffer).freeze()))
    }

    fn find_end(&mut self, input: &[u8]) -> Option<usize> {
        let mut start = 0;
        for newline in memchr::memchr_iter(b'\n', input) {
            self.extend_line(&input[start..newline]);
            start = newline + 1;
            if matches!(std::mem::take(&mut self.line), (0, _) | (1, true)) {
                return Some(start);
            }
        }
        self.extend_line(&input[start..]);
        None
    }

    fn extend_line(&mut self, bytes: &[u8]) {
        if let Some(last) = bytes.last() {
            self.line = (self.line.0 + bytes.len(), *last == b'\r');
        }
    }
}

/// Iterates over the lines of a complete section, without their line ends and the empty line.
/// A bare line feed ends a line too (RFC 9112 §2.2).
pub(super) fn lines(section: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    memchr::memchr_iter(b'\n', section)
        .map(move |newline| {
            let line = &section[start..newline];
            start = newline + 1;
            line.strip_suffix(b"\r").unwrap_or(line)
        })
        .take_while(|line| !line.is_empty())
}
