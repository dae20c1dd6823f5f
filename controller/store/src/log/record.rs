//! The on-disk log record, format 1. Little-endian and checksummed:
//!
//! ```text
//! u32 length of the body, which follows the checksum
//! u32 crc32c of the body
//! u64 sequence        counts all records ever written to this log
//! u64 synced          all records up to this one were durable at the time of writing
//! u8  format = 1
//! u8  type            1 entry · 2 vote · 3 truncate · 4 purge
//! …   type-specific fields
//! ```
//!
//! `synced` distinguishes a torn write, which was never acknowledged, from corruption.

use bytes::{Buf, BufMut, Bytes};

use super::{Entry, Position, Vote};
use crate::codec::{get_position, get_vote, put_position, put_vote};

/// The format that this version writes.
pub(super) const FORMAT: u8 = 1;
/// Bytes before the body: length and checksum.
pub(super) const PREFIX_BYTES: usize = 8;
/// Bytes in the body before the type-specific fields.
const BODY_HEADER_BYTES: usize = 8 + 8 + 1 + 1;
/// The offset of the format byte in the body.
pub(super) const FORMAT_OFFSET: usize = 8 + 8;
const POSITION_BYTES: usize = 24;

/// The operation in a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LogOp {
    /// Appends an entry.
    Entry(Entry),
    /// Replaces the vote.
    Vote(Vote),
    /// Removes a suffix of the log.
    Truncate {
        /// The first removed index.
        from: u64,
    },
    /// Removes the entries up to this position, which a verified snapshot covers.
    Purge(Position),
}

/// A decoded record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) sequence: u64,
    /// All records up to this sequence number were durable when this one was written.
    pub(super) synced: u64,
    pub(super) op: LogOp,
}

/// The result of parsing at an offset.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedRecord {
    /// A complete record and its encoded length.
    Record(Record, usize),
    /// Zeros: nothing was written here yet.
    End,
    /// An intact record, with this format number, that only a newer version can read.
    Unsupported(u8),
    /// Not a valid record, for the given reason.
    Invalid(&'static str),
}

/// Appends an entry's record to `out`.
pub(super) fn put_entry(out: &mut Vec<u8>, sequence: u64, synced: u64, entry: &Entry) {
    put_record(out, sequence, synced, 1, |out| {
        put_position(out, entry.position);
        out.put_u8(entry.kind);
        out.put_slice(&entry.payload);
    });
}

/// Appends the record for any operation to `out`.
pub(super) fn put_op(out: &mut Vec<u8>, sequence: u64, synced: u64, op: &LogOp) {
    match op {
        LogOp::Entry(entry) => put_entry(out, sequence, synced, entry),
        LogOp::Vote(vote) => put_record(out, sequence, synced, 2, |out| put_vote(out, *vote)),
        LogOp::Truncate { from } => {
            put_record(out, sequence, synced, 3, |out| out.put_u64_le(*from))
        }
        LogOp::Purge(position) => {
            put_record(out, sequence, synced, 4, |out| put_position(out, *position))
        }
    }
}

/// Returns the encoded size of an entry's record.
pub(super) fn entry_bytes(entry: &Entry) -> usize {
    PREFIX_BYTES + BODY_HEADER_BYTES + POSITION_BYTES + 1 + entry.payload.len()
}

fn put_record(
    out: &mut Vec<u8>,
    sequence: u64,
    synced: u64,
    kind: u8,
    body: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    out.put_u64_le(0);
    out.put_u64_le(sequence);
    out.put_u64_le(synced);
    out.put_u8(FORMAT);
    out.put_u8(kind);
    body(out);
    let length = out.len() - start - PREFIX_BYTES;
    let checksum = crc32c::crc32c(&out[start + PREFIX_BYTES..]);
    // A record fits in a segment, far below 4 GiB.
    out[start..start + 4].copy_from_slice(&(length as u32).to_le_bytes());
    out[start + 4..start + 8].copy_from_slice(&checksum.to_le_bytes());
}

/// Parses the record at the start of `bytes`, which extend to the end of the segment.
pub(super) fn parse(bytes: &[u8]) -> ParsedRecord {
    if bytes.len() < PREFIX_BYTES {
        return if bytes.iter().all(|b| *b == 0) {
            ParsedRecord::End
        } else {
            ParsedRecord::Invalid("a truncated record")
        };
    }
    let mut head = &bytes[..PREFIX_BYTES];
    let length = head.get_u32_le() as usize;
    let checksum = head.get_u32_le();
    if length == 0 && checksum == 0 {
        return ParsedRecord::End;
    }
    if length < BODY_HEADER_BYTES || length > bytes.len() - PREFIX_BYTES {
        return ParsedRecord::Invalid("an invalid length");
    }
    let body = &bytes[PREFIX_BYTES..PREFIX_BYTES + length];
    if crc32c::crc32c(body) != checksum {
        return ParsedRecord::Invalid("a checksum mismatch");
    }
    match parse_body(body) {
        Some(record) => ParsedRecord::Record(record, PREFIX_BYTES + length),
        // The checksum matches, so this is not a torn write.
        None => ParsedRecord::Unsupported(body[FORMAT_OFFSET]),
    }
}

fn parse_body(mut body: &[u8]) -> Option<Record> {
    let sequence = body.get_u64_le();
    let synced = body.get_u64_le();
    if body.get_u8() != FORMAT {
        return None;
    }
    let kind = body.get_u8();
    let op = match (kind, body.len()) {
        (1, n) if n > POSITION_BYTES => LogOp::Entry(Entry {
            position: get_position(&mut body)?,
            kind: body.get_u8(),
            payload: Bytes::copy_from_slice(body),
        }),
        (2, 17) => LogOp::Vote(get_vote(&mut body)?),
        (3, 8) => LogOp::Truncate {
            from: body.get_u64_le(),
        },
        (4, POSITION_BYTES) => LogOp::Purge(get_position(&mut body)?),
        _ => return None,
    };
    Some(Record {
        sequence,
        synced,
        op,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn position(term: u64, leader: u64, index: u64) -> Position {
        Position {
            term,
            leader,
            index,
        }
    }

    fn examples() -> Vec<LogOp> {
        vec![
            LogOp::Entry(Entry {
                position: position(3, 2, 41),
                kind: 1,
                payload: Bytes::from_static(b"payload"),
            }),
            LogOp::Vote(Vote {
                term: 3,
                node: 2,
                committed: true,
            }),
            LogOp::Truncate { from: 40 },
            LogOp::Purge(position(2, 1, 17)),
        ]
    }

    #[test]
    fn record_format_1_matches_golden_bytes() {
        let mut bytes = Vec::new();
        for (number, op) in examples().iter().enumerate() {
            put_op(&mut bytes, 7 + number as u64, 6, op);
        }
        let golden = include_str!("golden/records-1.hex");
        assert_eq!(
            hex::encode(&bytes),
            golden.split_whitespace().collect::<String>()
        );
    }

    #[test]
    fn every_record_round_trips() {
        for op in examples() {
            let mut bytes = Vec::new();
            put_op(&mut bytes, 9, 4, &op);
            bytes.extend_from_slice(&[0; 16]);
            let ParsedRecord::Record(record, length) = parse(&bytes) else {
                panic!("not a record: {op:?}")
            };
            assert_eq!(
                (record.sequence, record.synced, length),
                (9, 4, bytes.len() - 16)
            );
            assert_eq!(record.op, op);
            assert_eq!(parse(&bytes[length..]), ParsedRecord::End);
        }
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let mut bytes = Vec::new();
        put_op(&mut bytes, 9, 4, &examples()[0]);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                matches!(parse(&flipped), ParsedRecord::Invalid(_)),
                "bit {bit}: {:?}",
                parse(&flipped)
            );
        }
    }
}
