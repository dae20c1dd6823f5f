//! Wire format of Raft messages: `u8 format · u8 kind · protobuf`. The structs are defined here so
//! that an openraft upgrade cannot change the format.

use bytes::{BufMut, Bytes, BytesMut};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use prost::Message;

use crate::storage::payload::{self, PayloadError};
use crate::types::{
    LogId, SnapshotMeta, StoredMembership, Types, Vote, from_stored_vote, log_id, position,
    stored_vote,
};
use controller_store::log;

/// The format version of all messages. Also sent in each request's envelope.
pub(crate) const FORMAT: u32 = 1;

/// An error decoding a peer message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error(
        "a peer message has format {0}, which this version does not support; upgrade this controller"
    )]
    Format(u8),
    #[error("a peer message has kind {found}, expected {expected}")]
    Kind { found: u8, expected: u8 },
    #[error("a peer message is truncated or lacks a field")]
    Truncated,
    #[error("cannot decode a peer message")]
    Malformed(#[from] prost::DecodeError),
    #[error("cannot decode a log entry from a peer")]
    Entry(#[from] PayloadError),
}

impl From<WireError> for std::io::Error {
    fn from(error: WireError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
struct LogIdRow {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    leader: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct VoteRow {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    node: u64,
    #[prost(bool, tag = "3")]
    committed: bool,
}

#[derive(Clone, PartialEq, Message)]
struct EntryRow {
    #[prost(message, optional, tag = "1")]
    id: Option<LogIdRow>,
    #[prost(uint32, tag = "2")]
    kind: u32,
    #[prost(bytes = "bytes", tag = "3")]
    payload: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct AppendRow {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteRow>,
    #[prost(message, optional, tag = "2")]
    previous: Option<LogIdRow>,
    #[prost(message, repeated, tag = "3")]
    entries: Vec<EntryRow>,
    #[prost(message, optional, tag = "4")]
    committed: Option<LogIdRow>,
}

/// Sets `higher` or `conflict` on rejection, and `matching` otherwise.
#[derive(Clone, PartialEq, Message)]
struct AppendResponseRow {
    #[prost(message, optional, tag = "1")]
    matching: Option<LogIdRow>,
    #[prost(message, optional, tag = "2")]
    conflict: Option<LogIdRow>,
    #[prost(message, optional, tag = "3")]
    higher: Option<VoteRow>,
}

#[derive(Clone, PartialEq, Message)]
struct VoteRequestRow {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteRow>,
    #[prost(message, optional, tag = "2")]
    last: Option<LogIdRow>,
    #[prost(bool, tag = "3")]
    transfer: bool,
    /// The leader that authorized the transfer. Releases up to 0.3.0 neither send nor read it.
    #[prost(message, optional, tag = "4")]
    transfer_from: Option<VoteRow>,
}

#[derive(Clone, PartialEq, Message)]
struct VoteResponseRow {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteRow>,
    #[prost(bool, tag = "2")]
    granted: bool,
    #[prost(message, optional, tag = "3")]
    last: Option<LogIdRow>,
}

#[derive(Clone, PartialEq, Message)]
struct TransferRow {
    #[prost(message, optional, tag = "1")]
    from: Option<VoteRow>,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(message, optional, tag = "3")]
    last: Option<LogIdRow>,
}

/// The transfer was accepted if neither field is set.
#[derive(Clone, PartialEq, Message)]
struct TransferResponseRow {
    #[prost(message, optional, tag = "1")]
    vote_changed: Option<VoteMismatch>,
    #[prost(message, optional, tag = "2")]
    not_flushed: Option<LogIdMismatch>,
}

#[derive(Clone, PartialEq, Message)]
struct VoteMismatch {
    #[prost(message, optional, tag = "1")]
    expected: Option<VoteRow>,
    #[prost(message, optional, tag = "2")]
    actual: Option<VoteRow>,
}

#[derive(Clone, PartialEq, Message)]
struct LogIdMismatch {
    #[prost(message, optional, tag = "1")]
    expected: Option<LogIdRow>,
    #[prost(message, optional, tag = "2")]
    actual: Option<LogIdRow>,
}

#[derive(Clone, PartialEq, Message)]
struct SnapshotRow {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteRow>,
    #[prost(message, optional, tag = "2")]
    last: Option<LogIdRow>,
    #[prost(bytes = "bytes", tag = "3")]
    membership: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct StoredMembershipRow {
    #[prost(message, optional, tag = "1")]
    id: Option<LogIdRow>,
    #[prost(bytes = "bytes", tag = "2")]
    membership: Bytes,
}

/// The encoding of a [`LeaderRequest`].
#[derive(Clone, PartialEq, Message)]
struct LeaderRequestRow {
    /// 1: transfer leadership, 2: remove a member, 3: check whether the recipient can lead.
    #[prost(uint32, tag = "1")]
    op: u32,
    /// The target member. For a transfer, 0 selects the most up-to-date voter.
    #[prost(uint64, tag = "2")]
    node: u64,
}

/// An administrative request to the leader, or a query from the leader to a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderRequest {
    /// Transfer leadership to a member, or to the most up-to-date voter if `None`.
    Transfer(Option<u64>),
    /// Remove a member.
    Remove(u64),
    /// Asks whether a voter has the disk space to take over from a leader whose disk is nearly
    /// full.
    CanLead,
}

/// Message kinds. The numbers are part of the format.
pub(crate) mod kind {
    pub(crate) const APPEND: u8 = 1;
    pub(crate) const APPEND_RESPONSE: u8 = 2;
    pub(crate) const VOTE: u8 = 3;
    pub(crate) const VOTE_RESPONSE: u8 = 4;
    pub(crate) const TRANSFER: u8 = 5;
    pub(crate) const TRANSFER_RESPONSE: u8 = 6;
    pub(crate) const SNAPSHOT: u8 = 7;
    pub(crate) const SNAPSHOT_RESPONSE: u8 = 8;
    pub(crate) const LEADER_REQUEST: u8 = 9;
}

fn encode_message(kind: u8, row: &impl Message) -> Bytes {
    let mut out = BytesMut::with_capacity(2 + row.encoded_len());
    out.put_u8(FORMAT as u8);
    out.put_u8(kind);
    row.encode(&mut out)
        .expect("encoding into a growable buffer cannot fail");
    out.freeze()
}

/// Returns a message's kind, for RPCs that carry several kinds.
pub(super) fn kind_of(bytes: &Bytes) -> Option<u8> {
    bytes.get(1).copied()
}

fn decode_message<M: Message + Default>(expected: u8, mut bytes: Bytes) -> Result<M, WireError> {
    if bytes.len() < 2 {
        return Err(WireError::Truncated);
    }
    let head = bytes.split_to(2);
    if u32::from(head[0]) != FORMAT {
        return Err(WireError::Format(head[0]));
    }
    if head[1] != expected {
        return Err(WireError::Kind {
            found: head[1],
            expected,
        });
    }
    Ok(M::decode(bytes)?)
}

fn put_id(id: &LogId) -> LogIdRow {
    put_position(position(id))
}

fn put_position(position: log::Position) -> LogIdRow {
    LogIdRow {
        term: position.term,
        leader: position.leader,
        index: position.index,
    }
}

fn get_position(row: LogIdRow) -> log::Position {
    log::Position {
        term: row.term,
        leader: row.leader,
        index: row.index,
    }
}

fn get_id(row: LogIdRow) -> LogId {
    log_id(get_position(row))
}

fn put_vote(vote: &Vote) -> VoteRow {
    let stored = stored_vote(vote);
    VoteRow {
        term: stored.term,
        node: stored.node,
        committed: stored.committed,
    }
}

fn get_vote(row: Option<VoteRow>) -> Result<Vote, WireError> {
    let row = row.ok_or(WireError::Truncated)?;
    Ok(from_stored_vote(log::Vote {
        term: row.term,
        node: row.node,
        committed: row.committed,
    }))
}

pub(super) fn encode_append(request: AppendEntriesRequest<Types>) -> Bytes {
    let entries = request.entries.into_iter().map(|entry| {
        let stored = payload::to_stored(entry);
        EntryRow {
            id: Some(put_position(stored.position)),
            kind: stored.kind.into(),
            payload: stored.payload,
        }
    });
    let row = AppendRow {
        vote: Some(put_vote(&request.vote)),
        previous: request.prev_log_id.as_ref().map(put_id),
        entries: entries.collect(),
        committed: request.leader_commit.as_ref().map(put_id),
    };
    encode_message(kind::APPEND, &row)
}

pub(super) fn decode_append(bytes: Bytes) -> Result<AppendEntriesRequest<Types>, WireError> {
    let row: AppendRow = decode_message(kind::APPEND, bytes)?;
    let mut entries = Vec::with_capacity(row.entries.len());
    for entry in row.entries {
        entries.push(payload::from_stored(log::Entry {
            position: get_position(entry.id.ok_or(WireError::Truncated)?),
            kind: u8::try_from(entry.kind).map_err(|_| WireError::Truncated)?,
            // The log's cache would otherwise keep the whole receive buffer, without counting it.
            payload: Bytes::copy_from_slice(&entry.payload),
        })?);
    }
    Ok(AppendEntriesRequest {
        vote: get_vote(row.vote)?,
        prev_log_id: row.previous.map(get_id),
        entries,
        leader_commit: row.committed.map(get_id),
    })
}

pub(super) fn encode_append_response(result: &StreamAppendResult<Types>) -> Bytes {
    let mut row = AppendResponseRow::default();
    match result {
        Ok(matching) => row.matching = matching.as_ref().map(put_id),
        Err(StreamAppendError::Conflict(id)) => row.conflict = Some(put_id(id)),
        Err(StreamAppendError::HigherVote(vote)) => row.higher = Some(put_vote(vote)),
    }
    encode_message(kind::APPEND_RESPONSE, &row)
}

pub(super) fn decode_append_response(bytes: Bytes) -> Result<StreamAppendResult<Types>, WireError> {
    let row: AppendResponseRow = decode_message(kind::APPEND_RESPONSE, bytes)?;
    Ok(match (row.higher, row.conflict) {
        (Some(higher), _) => Err(StreamAppendError::HigherVote(get_vote(Some(higher))?)),
        (None, Some(conflict)) => Err(StreamAppendError::Conflict(get_id(conflict))),
        (None, None) => Ok(row.matching.map(get_id)),
    })
}

pub(super) fn encode_vote(request: &VoteRequest<Types>) -> Bytes {
    let row = VoteRequestRow {
        vote: Some(put_vote(&request.vote)),
        last: request.last_log_id.as_ref().map(put_id),
        transfer: request.leadership_transfer_from.is_some(),
        transfer_from: request.leadership_transfer_from.as_ref().map(put_vote),
    };
    encode_message(kind::VOTE, &row)
}

/// Decodes a request to the voter whose vote is `own`. That is the authorizing leader's if an older
/// controller campaigns for the next term by a transfer.
pub(super) fn decode_vote(bytes: Bytes, own: &Vote) -> Result<VoteRequest<Types>, WireError> {
    let row: VoteRequestRow = decode_message(kind::VOTE, bytes)?;
    let vote = get_vote(row.vote)?;
    let is_successor = row.transfer && vote.leader_id.term == own.leader_id.term + 1;
    let leadership_transfer_from = match row.transfer_from {
        Some(from) => Some(get_vote(Some(from))?),
        None => is_successor.then_some(*own),
    };
    Ok(VoteRequest {
        vote,
        last_log_id: row.last.map(get_id),
        leadership_transfer_from,
    })
}

pub(super) fn encode_vote_response(response: &VoteResponse<Types>) -> Bytes {
    let row = VoteResponseRow {
        vote: Some(put_vote(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(put_id),
    };
    encode_message(kind::VOTE_RESPONSE, &row)
}

pub(super) fn decode_vote_response(bytes: Bytes) -> Result<VoteResponse<Types>, WireError> {
    let row: VoteResponseRow = decode_message(kind::VOTE_RESPONSE, bytes)?;
    Ok(VoteResponse {
        vote: get_vote(row.vote)?,
        vote_granted: row.granted,
        last_log_id: row.last.map(get_id),
    })
}

pub(super) fn encode_transfer(request: &TransferLeaderRequest<Types>) -> Bytes {
    let row = TransferRow {
        from: Some(put_vote(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(put_id),
    };
    encode_message(kind::TRANSFER, &row)
}

pub(super) fn decode_transfer(bytes: Bytes) -> Result<TransferLeaderRequest<Types>, WireError> {
    let row: TransferRow = decode_message(kind::TRANSFER, bytes)?;
    let (from, last) = (get_vote(row.from)?, row.last.map(get_id));
    Ok(TransferLeaderRequest::new(from, row.to, last))
}

pub(super) fn encode_transfer_response(response: &TransferLeaderResponse<Types>) -> Bytes {
    let mut row = TransferResponseRow::default();
    match response {
        Ok(()) => {}
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            row.vote_changed = Some(VoteMismatch {
                expected: Some(put_vote(expected)),
                actual: Some(put_vote(actual)),
            });
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            row.not_flushed = Some(LogIdMismatch {
                expected: expected.as_ref().map(put_id),
                actual: actual.as_ref().map(put_id),
            });
        }
    }
    encode_message(kind::TRANSFER_RESPONSE, &row)
}

pub(super) fn decode_transfer_response(
    bytes: Bytes,
) -> Result<TransferLeaderResponse<Types>, WireError> {
    let row: TransferResponseRow = decode_message(kind::TRANSFER_RESPONSE, bytes)?;
    Ok(match (row.vote_changed, row.not_flushed) {
        (Some(votes), _) => Err(TransferLeaderError::VoteChanged {
            expected: get_vote(votes.expected)?,
            actual: get_vote(votes.actual)?,
        }),
        (None, Some(ids)) => Err(TransferLeaderError::LogNotFlushed {
            expected: ids.expected.map(get_id),
            actual: ids.actual.map(get_id),
        }),
        (None, None) => Ok(()),
    })
}

pub(crate) fn encode_snapshot(vote: &Vote, meta: &SnapshotMeta) -> Bytes {
    let row = SnapshotRow {
        vote: Some(put_vote(vote)),
        last: meta.last_log_id.as_ref().map(put_id),
        membership: encode_stored_membership(&meta.last_membership),
    };
    encode_message(kind::SNAPSHOT, &row)
}

pub(super) fn decode_snapshot(bytes: Bytes) -> Result<(Vote, SnapshotMeta), WireError> {
    let row: SnapshotRow = decode_message(kind::SNAPSHOT, bytes)?;
    let meta = SnapshotMeta {
        last_log_id: row.last.map(get_id),
        last_membership: decode_stored_membership(row.membership)?,
    };
    Ok((get_vote(row.vote)?, meta))
}

pub(super) fn encode_snapshot_response(response: &SnapshotResponse<Types>) -> Bytes {
    let row = VoteResponseRow {
        vote: Some(put_vote(&response.vote)),
        ..VoteResponseRow::default()
    };
    encode_message(kind::SNAPSHOT_RESPONSE, &row)
}

pub(super) fn decode_snapshot_response(bytes: Bytes) -> Result<SnapshotResponse<Types>, WireError> {
    let row: VoteResponseRow = decode_message(kind::SNAPSHOT_RESPONSE, bytes)?;
    Ok(SnapshotResponse::new(get_vote(row.vote)?))
}

pub(crate) fn encode_leader_request(request: LeaderRequest) -> Bytes {
    let row = match request {
        LeaderRequest::Transfer(to) => LeaderRequestRow {
            op: 1,
            node: to.unwrap_or_default(),
        },
        LeaderRequest::Remove(node) => LeaderRequestRow { op: 2, node },
        LeaderRequest::CanLead => LeaderRequestRow { op: 3, node: 0 },
    };
    encode_message(kind::LEADER_REQUEST, &row)
}

pub(super) fn decode_leader_request(bytes: Bytes) -> Result<LeaderRequest, WireError> {
    let row: LeaderRequestRow = decode_message(kind::LEADER_REQUEST, bytes)?;
    match row.op {
        1 => Ok(LeaderRequest::Transfer((row.node != 0).then_some(row.node))),
        2 => Ok(LeaderRequest::Remove(row.node)),
        3 => Ok(LeaderRequest::CanLead),
        _ => Err(WireError::Truncated),
    }
}

/// Encodes a membership. Snapshot file headers also use this encoding.
pub(crate) fn encode_stored_membership(stored: &StoredMembership) -> Bytes {
    let row = StoredMembershipRow {
        id: stored.log_id().as_ref().map(put_id),
        membership: payload::encode_membership(stored.membership()),
    };
    row.encode_to_vec().into()
}

pub(crate) fn decode_stored_membership(bytes: Bytes) -> Result<StoredMembership, WireError> {
    let row = StoredMembershipRow::decode(bytes)?;
    let membership = payload::decode_membership(row.membership)?;
    Ok(StoredMembership::new(row.id.map(get_id), membership))
}

#[cfg(test)]
mod tests;
