//! Golden and round-trip tests for wire format 1.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};

use openraft::vote::{RaftLeaderId, RaftLeaderIdExt, RaftVote};

use super::*;
use crate::types::{Entry, LeaderId, Membership, Payload, Peer, ProposalBatch};

fn id(index: u64) -> LogId {
    LogId::new(LeaderId::new_committed(3, 2), index)
}

fn sample_vote() -> Vote {
    Vote::from_leader_id(LeaderId::new(4, 1), true)
}

fn membership() -> StoredMembership {
    let peer = Peer {
        directory: "d".into(),
        address: "h:1".into(),
    };
    let membership =
        Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, peer)])).unwrap();
    StoredMembership::new(Some(id(1)), membership)
}

/// Compares `bytes` with the golden line called `name`.
#[track_caller]
fn check(name: &str, bytes: &Bytes) {
    let golden = include_str!("../../golden/wire-1.txt");
    let line = golden
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{name} ")));
    assert_eq!(hex::encode(bytes), line.unwrap_or_default(), "{name}");
}

#[test]
fn append_request_matches_golden_bytes() {
    let request = AppendEntriesRequest::<Types> {
        vote: sample_vote(),
        prev_log_id: Some(id(6)),
        entries: vec![
            Entry {
                log_id: id(7),
                payload: Payload::Normal(ProposalBatch("batch".into())),
            },
            Entry {
                log_id: id(8),
                payload: Payload::Blank,
            },
        ],
        leader_commit: Some(id(5)),
    };
    let bytes = encode_append(request.clone());
    check("append", &bytes);
    let decoded = decode_append(bytes).unwrap();
    assert_eq!(format!("{decoded:?}"), format!("{request:?}"));
    assert_eq!(decoded.entries, request.entries);
}

#[test]
fn append_responses_match_golden_bytes() {
    let responses: [(&str, StreamAppendResult<Types>); 4] = [
        ("appended", Ok(Some(id(9)))),
        ("appended-none", Ok(None)),
        ("conflict", Err(StreamAppendError::Conflict(id(4)))),
        ("higher", Err(StreamAppendError::HigherVote(sample_vote()))),
    ];
    for (name, response) in responses {
        let bytes = encode_append_response(&response);
        check(name, &bytes);
        assert_eq!(decode_append_response(bytes).unwrap(), response);
    }
}

#[test]
fn votes_match_golden_bytes() {
    let mut request = VoteRequest::<Types>::new(sample_vote(), Some(id(3)));
    let leader = Vote::from_leader_id(LeaderId::new(3, 2), true);
    request.leadership_transfer_from = Some(leader);
    let bytes = encode_vote(&request);
    check("vote-authorized", &bytes);
    assert_eq!(decode_vote(bytes.clone(), &sample_vote()).unwrap(), request);

    // Older controllers skip the last field, and send none.
    let mut row: VoteRequestRow = decode_message(kind::VOTE, bytes).unwrap();
    row.transfer_from = None;
    let released = encode_message(kind::VOTE, &row);
    check("vote", &released);
    assert_eq!(decode_vote(released.clone(), &leader).unwrap(), request);
    let late = decode_vote(released, &sample_vote()).unwrap();
    assert_eq!(late.leadership_transfer_from, None);

    let response = VoteResponse::<Types>::new(sample_vote(), Some(id(3)), true);
    let bytes = encode_vote_response(&response);
    check("voted", &bytes);
    assert_eq!(decode_vote_response(bytes).unwrap(), response);
}

#[test]
fn transfers_match_golden_bytes() {
    let request = TransferLeaderRequest::<Types>::new(sample_vote(), 3, Some(id(3)));
    let bytes = encode_transfer(&request);
    check("transfer", &bytes);
    assert_eq!(decode_transfer(bytes).unwrap(), request);
    let responses: [(&str, TransferLeaderResponse<Types>); 3] = [
        ("transferred", Ok(())),
        (
            "vote-changed",
            Err(TransferLeaderError::VoteChanged {
                expected: sample_vote(),
                actual: sample_vote(),
            }),
        ),
        (
            "not-flushed",
            Err(TransferLeaderError::LogNotFlushed {
                expected: Some(id(8)),
                actual: None,
            }),
        ),
    ];
    for (name, response) in responses {
        let bytes = encode_transfer_response(&response);
        check(name, &bytes);
        assert_eq!(decode_transfer_response(bytes).unwrap(), response);
    }
    for (name, op) in [
        ("hand-over", LeaderRequest::Transfer(None)),
        ("hand-over-to", LeaderRequest::Transfer(Some(7))),
        ("remove", LeaderRequest::Remove(7)),
        ("lead", LeaderRequest::CanLead),
    ] {
        let bytes = encode_leader_request(op);
        check(name, &bytes);
        assert_eq!(decode_leader_request(bytes).unwrap(), op);
    }
}

#[test]
fn snapshots_match_golden_bytes() {
    let meta = SnapshotMeta {
        last_log_id: Some(id(30)),
        last_membership: membership(),
    };
    let bytes = encode_snapshot(&sample_vote(), &meta);
    check("snapshot", &bytes);
    assert_eq!(decode_snapshot(bytes).unwrap(), (sample_vote(), meta));
    let response = SnapshotResponse::<Types>::new(sample_vote());
    let bytes = encode_snapshot_response(&response);
    check("installed", &bytes);
    assert_eq!(decode_snapshot_response(bytes).unwrap(), response);
}

#[test]
fn unknown_formats_and_kinds_are_rejected() {
    let bytes = encode_leader_request(LeaderRequest::Remove(7));
    assert!(matches!(
        decode_vote(bytes.clone(), &sample_vote()),
        Err(WireError::Kind {
            found: 9,
            expected: 3
        })
    ));
    let mut newer = bytes.to_vec();
    newer[0] = 2;
    assert!(matches!(
        decode_leader_request(newer.into()),
        Err(WireError::Format(2))
    ));
    assert!(matches!(
        decode_leader_request(Bytes::new()),
        Err(WireError::Truncated)
    ));
}
