//! openraft's type configuration, and conversions between its IDs and the store's.

use std::fmt;

use bytes::Bytes;
use openraft::alias::{LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftLeaderIdExt, RaftVote};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use controller_model::ApplyResult;
use controller_store::log;

/// A member's ID in the cluster. Never reused.
pub(crate) type NodeId = u64;

openraft::declare_raft_types!(
    /// The openraft type configuration.
    pub(super) Types:
        D = ProposalBatch,
        R = BatchResults,
        NodeId = NodeId,
        Node = Peer,
);

pub(super) type LogId = LogIdOf<Types>;
pub(super) type Vote = VoteOf<Types>;
pub(super) type LeaderId = openraft::alias::LeaderIdOf<Types>;
pub(super) type Entry = openraft::alias::EntryOf<Types>;
pub(super) type Payload = openraft::EntryPayload<ProposalBatch, Membership>;
pub(super) type Membership = openraft::Membership<NodeId, Peer>;
pub(super) type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
pub(super) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;

/// A member's address and data directory.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Peer {
    /// The ID of the data directory.
    pub(super) directory: String,
    /// The peer address, as `host:port`.
    pub(super) address: String,
}

/// The payload of a log entry: proposals, framed by `payload::encode_batch`.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ProposalBatch(pub(super) Bytes);

/// The results of a batch's proposals, in order. Sent only if a caller is waiting.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct BatchResults(pub(super) Vec<ApplyResult>);

impl fmt::Debug for ProposalBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the content: it holds hashes and ciphertexts, and logs are widely readable.
        write!(f, "ProposalBatch({} bytes)", self.0.len())
    }
}

impl fmt::Display for ProposalBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

// openraft's `serde` feature requires these impls. Storage and transport use `payload` and `wire`.

impl Serialize for ProposalBatch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for ProposalBatch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<u8>::deserialize(deserializer).map(|bytes| Self(bytes.into()))
    }
}

impl Serialize for BatchResults {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|applied| applied.encode().to_vec()))
    }
}

impl<'de> Deserialize<'de> for BatchResults {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let encoded = Vec::<Vec<u8>>::deserialize(deserializer)?;
        let decode =
            |bytes: Vec<u8>| ApplyResult::decode(bytes.into()).map_err(serde::de::Error::custom);
        let results: Result<_, _> = encoded.into_iter().map(decode).collect();
        results.map(Self)
    }
}

pub(super) fn position(id: &LogId) -> log::Position {
    log::Position {
        term: id.leader_id.term,
        leader: id.leader_id.node_id,
        index: id.index,
    }
}

pub(super) fn log_id(position: log::Position) -> LogId {
    let leader = LeaderId::new_committed(position.term, position.leader);
    LogId::new(leader, position.index)
}

pub(super) fn stored_vote(vote: &Vote) -> log::Vote {
    log::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

pub(super) fn from_stored_vote(stored: log::Vote) -> Vote {
    Vote::from_leader_id(LeaderId::new(stored.term, stored.node), stored.committed)
}
