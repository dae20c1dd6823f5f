//! The encoding of a snapshot file's header, format 1.

use std::path::Path;

use bytes::{Buf, BufMut, Bytes};

use crate::StoreError;
use crate::codec::{get_option, get_position, put_option, put_position};
use crate::log::Position;

/// The format that this version writes.
pub const FORMAT: u32 = 1;
/// The maximum chunk size, which a reader must be able to buffer.
pub const MAX_CHUNK_BYTES: usize = 1 << 20;
pub(super) const MAGIC: &[u8; 8] = b"MAILLESN";
/// Magic, format and header length.
pub(super) const PREAMBLE_BYTES: usize = 16;
/// A header holds only a cluster ID and a few members.
const MAX_HEADER_BYTES: usize = 1 << 20;

/// A snapshot's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotHeader {
    pub cluster: String,
    /// The feature level at which the body is encoded.
    pub level: u32,
    /// The last entry that the snapshot covers.
    pub position: Option<Position>,
    /// The cluster's membership, as opaque bytes.
    pub membership: Bytes,
}

pub(super) fn encode(header: &SnapshotHeader) -> Vec<u8> {
    let mut body = Vec::new();
    put_bytes(&mut body, header.cluster.as_bytes());
    body.put_u32_le(header.level);
    put_option(&mut body, header.position, put_position);
    put_bytes(&mut body, &header.membership);
    let mut out = Vec::with_capacity(PREAMBLE_BYTES + body.len() + 4);
    out.put_slice(MAGIC);
    out.put_u32_le(FORMAT);
    out.put_u32_le(body.len() as u32);
    out.put_slice(&body);
    out.put_u32_le(crc32c::crc32c(&body));
    out
}

/// Validates the preamble and returns the length of the header's body.
pub(super) fn body_length(
    path: &Path,
    preamble: &[u8; PREAMBLE_BYTES],
) -> Result<usize, StoreError> {
    if &preamble[..8] != MAGIC {
        let reason = "it is not a Maille controller snapshot";
        return Err(StoreError::corrupt(path, reason));
    }
    let mut rest = &preamble[8..];
    let format = rest.get_u32_le();
    StoreError::check_format(path, format, FORMAT)?;
    match rest.get_u32_le() as usize {
        length if length <= MAX_HEADER_BYTES => Ok(length),
        _ => Err(StoreError::corrupt(
            path,
            "its header has an invalid length",
        )),
    }
}

/// Verifies and decodes the header's body.
pub(super) fn decode(
    path: &Path,
    body: &[u8],
    checksum: u32,
) -> Result<SnapshotHeader, StoreError> {
    if crc32c::crc32c(body) != checksum {
        return Err(StoreError::corrupt(path, "header checksum mismatch"));
    }
    decode_body(body).ok_or_else(|| StoreError::corrupt(path, "its header is truncated"))
}

fn decode_body(mut body: &[u8]) -> Option<SnapshotHeader> {
    Some(SnapshotHeader {
        cluster: String::from_utf8(take_bytes(&mut body)?.to_vec()).ok()?,
        level: body.try_get_u32_le().ok()?,
        position: get_option(&mut body, get_position)?,
        membership: take_bytes(&mut body)?,
    })
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

fn take_bytes(body: &mut &[u8]) -> Option<Bytes> {
    let length = body.try_get_u32_le().ok()? as usize;
    if length > body.len() {
        return None;
    }
    let (taken, rest) = body.split_at(length);
    *body = rest;
    Some(Bytes::copy_from_slice(taken))
}
