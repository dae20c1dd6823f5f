//! Log entry payloads, on disk and on the wire: blank, a batch of proposals, or a membership.
//!
//! A batch, format 1: `u8 format · u32 count · count × (u32 length · proposal)`, big-endian.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::types::{Entry, Membership, Payload, Peer, ProposalBatch, log_id, position};
use controller_model::{DecodeError, Proposal};
use controller_store::log;

/// Entry kinds in the store.
const BLANK: u8 = 0;
const BATCH: u8 = 1;
const MEMBERSHIP: u8 = 2;
const FORMAT: u8 = 1;

/// An undecodable entry. This is fatal, because skipping an entry would make replicas diverge.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PayloadError {
    #[error(
        "a log entry has kind {0}, which this version does not support; upgrade this controller to at least the newest version in the cluster"
    )]
    Kind(u8),
    #[error(
        "a log entry has batch format {0}, which this version does not support; upgrade this controller to at least the newest version in the cluster"
    )]
    Format(u8),
    #[error("a log entry is truncated")]
    Truncated,
    #[error("cannot decode a membership entry")]
    Membership(#[from] prost::DecodeError),
    #[error("a membership entry is inconsistent: {0}")]
    Inconsistent(String),
    #[error("cannot decode a proposal")]
    Proposal(#[from] DecodeError),
}

impl From<PayloadError> for std::io::Error {
    fn from(error: PayloadError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

#[derive(Clone, PartialEq, Message)]
struct MembershipRow {
    #[prost(message, repeated, tag = "1")]
    configs: Vec<VoterSetRow>,
    #[prost(message, repeated, tag = "2")]
    nodes: Vec<NodeRow>,
}

#[derive(Clone, PartialEq, Message)]
struct VoterSetRow {
    #[prost(uint64, repeated, tag = "1")]
    voters: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct NodeRow {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    directory: String,
    #[prost(string, tag = "3")]
    address: String,
}

/// Frames encoded proposals as one entry payload.
pub(crate) fn encode_batch(proposals: &[Bytes]) -> ProposalBatch {
    let bytes: usize = proposals.iter().map(|proposal| 4 + proposal.len()).sum();
    let mut out = BytesMut::with_capacity(5 + bytes);
    out.put_u8(FORMAT);
    // The batcher's limits keep the count and the lengths well within `u32`.
    out.put_u32(proposals.len() as u32);
    for proposal in proposals {
        out.put_u32(proposal.len() as u32);
        out.put_slice(proposal);
    }
    ProposalBatch(out.freeze())
}

pub(crate) fn decode_batch(batch: &ProposalBatch) -> Result<Vec<Proposal>, PayloadError> {
    let mut rest = batch.0.clone();
    let format = rest.try_get_u8().map_err(|_| PayloadError::Truncated)?;
    if format != FORMAT {
        return Err(PayloadError::Format(format));
    }
    let count = rest.try_get_u32().map_err(|_| PayloadError::Truncated)?;
    let mut proposals = Vec::with_capacity(count.min(1024) as usize);
    for _ in 0..count {
        let length = rest.try_get_u32().map_err(|_| PayloadError::Truncated)? as usize;
        if length > rest.len() {
            return Err(PayloadError::Truncated);
        }
        proposals.push(Proposal::decode(rest.split_to(length))?);
    }
    Ok(proposals)
}

/// Converts an entry to its storage and wire representation.
pub(crate) fn to_stored(entry: Entry) -> log::Entry {
    let (kind, payload) = match entry.payload {
        Payload::Blank => (BLANK, Bytes::new()),
        Payload::Normal(batch) => (BATCH, batch.0),
        Payload::Membership(membership) => (MEMBERSHIP, encode_membership(&membership)),
    };
    log::Entry {
        position: position(&entry.log_id),
        kind,
        payload,
    }
}

/// The inverse of [`to_stored`].
pub(crate) fn from_stored(stored: log::Entry) -> Result<Entry, PayloadError> {
    let payload = match stored.kind {
        BLANK => Payload::Blank,
        BATCH => Payload::Normal(ProposalBatch(stored.payload)),
        MEMBERSHIP => Payload::Membership(decode_membership(stored.payload)?),
        other => return Err(PayloadError::Kind(other)),
    };
    Ok(Entry {
        log_id: log_id(stored.position),
        payload,
    })
}

pub(crate) fn encode_membership(membership: &Membership) -> Bytes {
    let configs = membership
        .get_joint_config()
        .iter()
        .map(|config| VoterSetRow {
            voters: config.iter().copied().collect(),
        });
    let nodes = membership.nodes().map(|(id, peer)| NodeRow {
        id: *id,
        directory: peer.directory.clone(),
        address: peer.address.clone(),
    });
    let row = MembershipRow {
        configs: configs.collect(),
        nodes: nodes.collect(),
    };
    row.encode_to_vec().into()
}

pub(crate) fn decode_membership(bytes: Bytes) -> Result<Membership, PayloadError> {
    let row = MembershipRow::decode(bytes)?;
    let configs: Vec<BTreeSet<u64>> = row
        .configs
        .into_iter()
        .map(|config| config.voters.into_iter().collect())
        .collect();
    let nodes: BTreeMap<u64, Peer> = row
        .nodes
        .into_iter()
        .map(|node| {
            let peer = Peer {
                directory: node.directory,
                address: node.address,
            };
            (node.id, peer)
        })
        .collect();
    if configs.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, nodes).map_err(|error| PayloadError::Inconsistent(error.to_string()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use controller_model::Command;

    fn tick(sequence: u64) -> Proposal {
        Proposal {
            author: "a".into(),
            client: "c".into(),
            sequence,
            time_millis: 5,
            command: Command::Tick,
        }
    }

    fn strip_whitespace(text: &str) -> String {
        text.split_whitespace().collect()
    }

    #[test]
    fn batch_format_1_matches_golden_bytes() {
        let framed = encode_batch(&[tick(1).encode(), tick(2).encode()]);
        assert_eq!(
            hex::encode(&framed.0),
            strip_whitespace(include_str!("../golden/batch-1.hex"))
        );
        assert_eq!(decode_batch(&framed).unwrap(), vec![tick(1), tick(2)]);
        for cut in 0..framed.0.len() {
            assert!(
                decode_batch(&ProposalBatch(framed.0.slice(..cut))).is_err(),
                "truncated at {cut}"
            );
        }
    }

    #[test]
    fn membership_matches_golden_bytes() {
        let peer = |n: u64| Peer {
            directory: format!("d{n}"),
            address: format!("h{n}:1"),
        };
        let configs = vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])];
        let nodes: BTreeMap<u64, Peer> = (1..5).map(|n| (n, peer(n))).collect();
        let membership = Membership::new(configs, nodes).unwrap();
        let bytes = encode_membership(&membership);
        assert_eq!(
            hex::encode(&bytes),
            strip_whitespace(include_str!("../golden/membership-1.hex"))
        );
        assert_eq!(decode_membership(bytes).unwrap(), membership);
    }

    #[test]
    fn unknown_entry_kind_is_rejected() {
        let stored = log::Entry {
            position: log::Position::default(),
            kind: 9,
            payload: Bytes::new(),
        };
        assert!(
            from_stored(stored)
                .unwrap_err()
                .to_string()
                .contains("kind 9")
        );
    }
}
