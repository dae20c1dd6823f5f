//! Deterministic test data, derived from an index so that a reader can verify it.

use bytes::Bytes;
use controller_store::log::{Entry, Position};

/// The leader of every term.
const LEADER: u64 = 1;

/// Returns the entry at `index` in `term`.
pub fn entry(term: u64, index: u64) -> Entry {
    Entry {
        position: position(term, index),
        kind: 1,
        payload: bytes(term << 32 | index, 40 + index as usize % 400),
    }
}

/// Returns the position of the entry at `index` in `term`.
pub fn position(term: u64, index: u64) -> Position {
    Position {
        term,
        leader: LEADER,
        index,
    }
}

/// Returns the value of a table row.
pub fn row(number: u64) -> Bytes {
    bytes(number, 100 + number as usize % 200)
}

/// Returns the body of the snapshot at `index`.
pub fn snapshot(index: u64) -> Bytes {
    bytes(index, 50_000 + index as usize % 10_000)
}

fn bytes(number: u64, length: usize) -> Bytes {
    let pattern = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
    pattern.iter().copied().cycle().take(length).collect()
}
