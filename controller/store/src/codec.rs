//! The little-endian encodings that several file formats share. A `get` function returns `None` if
//! its input is truncated.

use bytes::{Buf, BufMut};

use super::log::{Position, Vote};

pub(super) fn put_position(out: &mut Vec<u8>, position: Position) {
    out.put_u64_le(position.term);
    out.put_u64_le(position.leader);
    out.put_u64_le(position.index);
}

pub(super) fn get_position(bytes: &mut &[u8]) -> Option<Position> {
    Some(Position {
        term: bytes.try_get_u64_le().ok()?,
        leader: bytes.try_get_u64_le().ok()?,
        index: bytes.try_get_u64_le().ok()?,
    })
}

pub(super) fn put_vote(out: &mut Vec<u8>, vote: Vote) {
    out.put_u64_le(vote.term);
    out.put_u64_le(vote.node);
    out.put_u8(u8::from(vote.committed));
}

pub(super) fn get_vote(bytes: &mut &[u8]) -> Option<Vote> {
    Some(Vote {
        term: bytes.try_get_u64_le().ok()?,
        node: bytes.try_get_u64_le().ok()?,
        committed: bytes.try_get_u8().ok()? != 0,
    })
}

/// Writes a presence byte and then the value, or its default, so that the size is fixed.
pub(super) fn put_option<T: Default>(
    out: &mut Vec<u8>,
    value: Option<T>,
    put: fn(&mut Vec<u8>, T),
) {
    out.put_u8(u8::from(value.is_some()));
    put(out, value.unwrap_or_default());
}

pub(super) fn get_option<T>(
    bytes: &mut &[u8],
    get: fn(&mut &[u8]) -> Option<T>,
) -> Option<Option<T>> {
    let is_present = bytes.try_get_u8().ok()? != 0;
    Some(is_present.then_some(get(bytes)?))
}
