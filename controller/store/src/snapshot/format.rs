//! The encoding of a snapshot file's header, format 1.

use std::path::Path;

use bytes::{Buf, BufMut, Bytes};

use crate::StoreError;
use crate::codec::{get_option, get_position, put_option, put_position};
use crate::log::Position;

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

impl SnapshotHeader {
    /// Encodes the header for a [`SnapshotEncoder`](xds_api::snapshot_file::SnapshotEncoder).
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        put_bytes(&mut body, self.cluster.as_bytes());
        body.put_u32_le(self.level);
        put_option(&mut body, self.position, put_position);
        put_bytes(&mut body, &self.membership);
        body
    }

    pub(super) fn decode(path: &Path, body: &[u8]) -> Result<Self, StoreError> {
        decode_body(body).ok_or_else(|| StoreError::corrupt(path, "its header is truncated"))
    }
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
