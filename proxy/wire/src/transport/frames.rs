//! Finds the frame headers in the bytes of an HTTP/2 connection, for events that `h2` hides.

/// The length of the client preface (RFC 9113 §3.4).
pub(super) const PREFACE: usize = 24;
pub(super) const FRAME_HEADER: usize = 9;
pub(super) const HEADERS: u8 = 0x1;
const PING: u8 = 0x6;
const ACK: u8 = 0x1;

/// The header of a frame (RFC 9113 §4.1).
#[derive(Debug, Clone, Copy)]
pub struct FrameHeader {
    /// The frame's type.
    pub kind: u8,
    flags: u8,
    pub(super) stream: u32,
}

impl FrameHeader {
    /// Returns whether the frame is a PING that asks for an acknowledgement.
    pub fn is_ping(self) -> bool {
        self.kind == PING && self.flags & ACK == 0
    }
}

/// A position in one direction of a connection.
#[derive(Debug)]
pub struct FrameScanner {
    /// The number of bytes before the next frame header.
    skip: usize,
    header: [u8; FRAME_HEADER],
    filled: usize,
}

impl FrameScanner {
    /// Creates a scanner for the bytes that a client sends.
    pub fn of_client() -> Self {
        Self {
            skip: PREFACE,
            ..Self::of_server()
        }
    }

    /// Creates a scanner for the bytes that a server sends.
    pub(super) fn of_server() -> Self {
        Self {
            skip: 0,
            header: [0; FRAME_HEADER],
            filled: 0,
        }
    }

    /// Scans the next bytes, and returns the number of frames that satisfy `is_counted`.
    pub fn count(&mut self, bytes: &[u8], is_counted: impl Fn(FrameHeader) -> bool) -> u32 {
        let mut frames = 0;
        self.scan(bytes, |frame| frames += u32::from(is_counted(frame)));
        frames
    }

    /// Scans the next bytes, and visits each frame whose header ends in them.
    pub(super) fn scan(&mut self, mut bytes: &[u8], mut visit: impl FnMut(FrameHeader)) {
        while bytes.len() > self.skip {
            bytes = &bytes[std::mem::take(&mut self.skip)..];
            if let (0, Some((header, rest))) = (self.filled, bytes.split_first_chunk()) {
                (self.header, bytes) = (*header, rest);
            } else {
                self.header[self.filled] = bytes[0];
                (self.filled, bytes) = ((self.filled + 1) % FRAME_HEADER, &bytes[1..]);
            }
            if self.filled == 0 {
                let [high, middle, low, kind, flags, stream @ ..] = self.header;
                let stream = u32::from_be_bytes(stream);
                visit(FrameHeader {
                    kind,
                    flags,
                    stream,
                });
                self.skip = u32::from_be_bytes([0, high, middle, low]) as usize;
            }
        }
        self.skip -= bytes.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::frames::{DATA, PREFACE, frame};

    #[test]
    fn only_pings_count_however_the_bytes_are_split() {
        let ping = frame(PING, 0, 0, &[0; 8]);
        let (ack, data) = (frame(PING, ACK, 0, &[0; 8]), frame(DATA, 0, 1, &ping));
        let bytes = [PREFACE, &ping, &ack, &data, &frame(DATA, 0, 1, &[]), &ping].concat();
        for size in 1..=bytes.len() {
            let mut scanner = FrameScanner::of_client();
            let count = |part| scanner.count(part, FrameHeader::is_ping);
            assert_eq!(
                bytes.chunks(size).map(count).sum::<u32>(),
                2,
                "in chunks of {size}"
            );
        }
    }
}
