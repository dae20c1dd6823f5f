//! What each member's disk is known to have held, so that an older copy of it is seen whoever leads by then.
//!
//! The leader sees it, the others ask for it in each of their rounds, and whoever starts hears it from all. It is in memory only: a write for each
//! acknowledgement would cost more than it saves. Only what is committed counts, for that is never replaced.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use xds_api::maille::v1 as proto;

use super::Raft;
use super::bootstrap::say_hello;
use super::core::{Core, Metrics};
use super::fencing::ANSWER_LIMIT;
use super::types::{Membership, NodeId, position};
use crate::store::log::Position;

/// The last committed entry that each member is known to have had on its disk.
#[derive(Debug, Default)]
pub(super) struct Held(Mutex<BTreeMap<NodeId, Position>>);

impl Held {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<NodeId, Position>> {
        self.0.lock().expect("held for short, panic-free sections")
    }

    /// Adds what another controller says.
    pub(super) fn learn(&self, answer: &proto::HelloResponse) {
        self.add(told(answer));
    }

    /// Adds what this controller sees, if it leads.
    pub(super) fn look(&self, metrics: &Metrics) {
        let (Some(members), Some(committed)) = (&metrics.replication, &metrics.local_committed)
        else {
            return;
        };
        let committed = position(committed);
        self.add(members.iter().filter_map(|(node, held)| {
            let held = position(held.as_ref()?);
            Some((*node, held.min(committed)))
        }));
        self.keep(metrics.membership_config.membership());
    }

    fn add(&self, known: impl Iterator<Item = (NodeId, Position)>) {
        let mut entries = self.entries();
        for (node, held) in known {
            let last = entries.entry(node).or_default();
            *last = held.max(*last);
        }
    }

    /// Forgets who is no member any more.
    fn keep(&self, members: &Membership) {
        self.entries()
            .retain(|node, _| members.get_node(node).is_some());
    }

    /// All of it, for others.
    pub(super) fn tell(&self) -> Vec<proto::Held> {
        let entries = self.entries();
        let told = entries.iter().map(|(node, last)| proto::Held {
            node: *node,
            term: last.term,
            leader: last.leader,
            index: last.index,
        });
        told.collect()
    }
}

impl Raft {
    /// Asks the leader what everybody holds: it may be gone when one of them comes back. And what it has made of the log.
    pub(super) async fn ask_what_is_held(&self, core: &Core) {
        let Some(leader) = core.metrics().current_leader else {
            return;
        };
        let members = core.membership();
        let Some(leader) = members.get_node(&leader) else {
            return;
        };
        let own = &self.0;
        let address = own.connections.addresses().address_of(leader);
        let answer = say_hello(
            &own.settings,
            &own.directory,
            &own.connections,
            &address,
            ANSWER_LIMIT,
        );
        if let Some(answer) = answer.await {
            own.held.learn(&answer);
            own.held.keep(&members);
            core.comparison.compare(&answer);
        }
    }
}

fn told(answer: &proto::HelloResponse) -> impl Iterator<Item = (NodeId, Position)> {
    answer.held.iter().map(|one| {
        let last = Position {
            term: one.term,
            leader: one.leader,
            index: one.index,
        };
        (one.node, last)
    })
}

/// Who knows a member to have held an entry that is not on its disk, and which. `last` is the last one there: a log that has an entry ends at
/// it or at one that is later by term, then by index.
pub(super) fn who_remembers(
    node: NodeId,
    last: Position,
    answers: &[proto::HelloResponse],
) -> Option<(&proto::HelloResponse, u64)> {
    answers.iter().find_map(|answer| {
        let (_, held) = told(answer).find(|(id, held)| *id == node && *held > last)?;
        Some((answer, held.index))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::super::types::{Peer, StoredMembership, log_id};
    use super::*;

    const fn at(term: u64, index: u64) -> Position {
        Position {
            term,
            leader: 1,
            index,
        }
    }

    /// What the leader of two members sees.
    fn metrics(committed: Position, held: [(NodeId, Position); 2]) -> Metrics {
        let voters = BTreeSet::from(held.map(|(node, _)| node));
        let peers = BTreeMap::from(held.map(|(node, _)| (node, Peer::default())));
        let members = Membership::new(vec![voters], peers).unwrap();
        let replication = held.map(|(node, last)| (node, Some(log_id(last))));
        Metrics {
            replication: Some(BTreeMap::from(replication)),
            local_committed: Some(log_id(committed)),
            membership_config: Arc::new(StoredMembership::new(None, members)),
            ..Metrics::new_initial(1)
        }
    }

    #[test]
    fn the_most_that_a_member_had_of_what_is_committed_is_remembered() {
        let held = Held::default();
        let check = |committed, seen, expected: [(NodeId, u64); 2]| {
            held.look(&metrics(committed, seen));
            let known = held.tell().into_iter().map(|one| (one.node, one.index));
            assert_eq!(known.collect::<Vec<_>>(), expected);
        };
        check(
            at(2, 50),
            [(1, at(2, 60)), (2, at(2, 40))],
            [(1, 50), (2, 40)],
        );
        // The second was removed.
        check(
            at(2, 70),
            [(1, at(2, 70)), (3, at(2, 30))],
            [(1, 70), (3, 30)],
        );
        // A later leader does not know yet how far the third is.
        check(
            at(3, 80),
            [(1, at(3, 80)), (3, at(1, 10))],
            [(1, 80), (3, 30)],
        );
    }

    #[test]
    fn a_disk_without_an_entry_that_it_had_is_seen() {
        let known = Held::default();
        known.look(&metrics(at(2, 90), [(3, at(2, 50)), (4, at(2, 90))]));
        let answer = |held| proto::HelloResponse {
            held,
            ..Default::default()
        };
        let passed_on = Held::default();
        passed_on.learn(&answer(known.tell()));
        // The first is of an earlier version.
        let answers = [answer(Vec::new()), answer(passed_on.tell())];
        let check = |last, expected| {
            let found = who_remembers(3, last, &answers).map(|(_, held)| held);
            assert_eq!(found, expected, "{last:?}");
        };
        check(at(2, 49), Some(50));
        check(at(2, 50), None);
        check(at(3, 51), None);
        // It is longer by what a later leader has replaced.
        check(at(1, 60), Some(50));
    }
}
