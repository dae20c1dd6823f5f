//! Tracks the highest committed entry seen on each member, so that any later leader can detect a
//! rolled-back disk.
//!
//! The leader observes it, followers fetch it in each maintenance round, and a starting controller
//! collects it from all peers. It is kept only in memory, as a write per acknowledgement would cost
//! too much. Only committed entries count, because they are never overwritten.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;

use xds_api::maille::v1 as proto;

use super::fencing::HELLO_TIMEOUT;
use crate::Raft;
use crate::core::{EngineMetrics, RaftNode};
use crate::membership::bootstrap::send_hello;
use crate::types::{Membership, NodeId, position};
use controller_store::log::Position;

/// The last committed entry that each member is known to have stored.
#[derive(Debug, Default)]
pub(crate) struct MatchIndexes(Mutex<BTreeMap<NodeId, Position>>);

impl MatchIndexes {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<NodeId, Position>> {
        self.0.lock()
    }

    /// Merges the positions that another controller reports.
    pub(crate) fn merge(&self, response: &proto::HelloResponse) {
        self.add(reported_positions(response));
    }

    /// Records the match indexes, if this controller is the leader.
    pub(crate) fn observe(&self, metrics: &EngineMetrics) {
        let (Some(members), Some(committed)) = (&metrics.replication, &metrics.local_committed)
        else {
            return;
        };
        let committed = position(committed);
        self.add(members.iter().filter_map(|(node, matched)| {
            let matched = position(matched.as_ref()?);
            Some((*node, matched.min(committed)))
        }));
        self.retain_members(metrics.membership_config.membership());
    }

    fn add(&self, indexes: impl Iterator<Item = (NodeId, Position)>) {
        let mut entries = self.entries();
        for (node, matched) in indexes {
            let last = entries.entry(node).or_default();
            *last = matched.max(*last);
        }
    }

    /// Drops the entries of former members.
    fn retain_members(&self, members: &Membership) {
        self.entries()
            .retain(|node, _| members.get_node(node).is_some());
    }

    pub(crate) fn to_proto(&self) -> Vec<proto::Held> {
        let entries = self.entries();
        let encoded = entries.iter().map(|(node, last)| proto::Held {
            node: *node,
            term: last.term,
            leader: last.leader,
            index: last.index,
        });
        encoded.collect()
    }
}

impl Raft {
    /// Fetches the leader's match indexes, since the leader may be gone when a member restarts.
    /// Also compares state digests.
    pub(crate) async fn poll_leader(&self, core: &RaftNode) {
        let Some(leader) = core.metrics().current_leader else {
            return;
        };
        let members = core.membership();
        let Some(leader) = members.get_node(&leader) else {
            return;
        };
        let inner = &self.0;
        let address = inner.connections.addresses().address_of(leader);
        let response = send_hello(
            &inner.settings,
            &inner.directory,
            &inner.connections,
            &address,
            HELLO_TIMEOUT,
        );
        if let Some(response) = response.await {
            inner.match_indexes.merge(&response);
            inner.match_indexes.retain_members(&members);
            core.divergence.compare(&response);
        }
    }
}

fn reported_positions(response: &proto::HelloResponse) -> impl Iterator<Item = (NodeId, Position)> {
    response.held.iter().map(|entry| {
        let last = Position {
            term: entry.term,
            leader: entry.leader,
            index: entry.index,
        };
        (entry.node, last)
    })
}

/// Finds a peer that saw `node` store an entry beyond `last`, the end of its log, and returns that
/// entry's index. A log that contains an entry ends at or after it, by term and then by index.
pub(super) fn find_lost_entry(
    node: NodeId,
    last: Position,
    responses: &[proto::HelloResponse],
) -> Option<(&proto::HelloResponse, u64)> {
    responses.iter().find_map(|response| {
        let (_, matched) =
            reported_positions(response).find(|(id, matched)| *id == node && *matched > last)?;
        Some((response, matched.index))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::types::{Peer, StoredMembership, log_id};

    const fn at(term: u64, index: u64) -> Position {
        Position {
            term,
            leader: 1,
            index,
        }
    }

    /// Builds the leader's metrics for a two-member cluster.
    fn metrics(committed: Position, matched: [(NodeId, Position); 2]) -> EngineMetrics {
        let voters = BTreeSet::from(matched.map(|(node, _)| node));
        let peers = BTreeMap::from(matched.map(|(node, _)| (node, Peer::default())));
        let members = Membership::new(vec![voters], peers).unwrap();
        let replication = matched.map(|(node, last)| (node, Some(log_id(last))));
        EngineMetrics {
            replication: Some(BTreeMap::from(replication)),
            local_committed: Some(log_id(committed)),
            membership_config: Arc::new(StoredMembership::new(None, members)),
            ..EngineMetrics::new_initial(1)
        }
    }

    #[test]
    fn highest_committed_match_index_is_retained() {
        let tracker = MatchIndexes::default();
        let check = |committed, matched, expected: [(NodeId, u64); 2]| {
            tracker.observe(&metrics(committed, matched));
            let indexes = tracker
                .to_proto()
                .into_iter()
                .map(|entry| (entry.node, entry.index));
            assert_eq!(indexes.collect::<Vec<_>>(), expected);
        };
        check(
            at(2, 50),
            [(1, at(2, 60)), (2, at(2, 40))],
            [(1, 50), (2, 40)],
        );
        // Node 2 was removed.
        check(
            at(2, 70),
            [(1, at(2, 70)), (3, at(2, 30))],
            [(1, 70), (3, 30)],
        );
        // A new leader does not know node 3's progress yet.
        check(
            at(3, 80),
            [(1, at(3, 80)), (3, at(1, 10))],
            [(1, 80), (3, 30)],
        );
    }

    #[test]
    fn disk_that_lost_an_entry_is_detected() {
        let indexes = MatchIndexes::default();
        indexes.observe(&metrics(at(2, 90), [(3, at(2, 50)), (4, at(2, 90))]));
        let response = |held| proto::HelloResponse {
            held,
            ..Default::default()
        };
        let relayed = MatchIndexes::default();
        relayed.merge(&response(indexes.to_proto()));
        // The first peer runs an older version.
        let responses = [response(Vec::new()), response(relayed.to_proto())];
        let check = |last, expected| {
            let found = find_lost_entry(3, last, &responses).map(|(_, held)| held);
            assert_eq!(found, expected, "{last:?}");
        };
        check(at(2, 49), Some(50));
        check(at(2, 50), None);
        check(at(3, 51), None);
        // The log is longer, but only by entries that a later leader overwrote.
        check(at(1, 60), Some(50));
    }
}
