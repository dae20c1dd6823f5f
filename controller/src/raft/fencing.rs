//! The lives of a cluster. One that is recovered from a single disk begins another: its log goes on at the next multiple of a number that no log reaches, so that
//! every node id and index tells which life it is of. Whoever was left behind is told by a peer of a later life, and ends: it would be a second mesh.
//!
//! So does whoever comes with an older copy of its own disk. It has forgotten votes and entries that the others count on.

use std::time::Duration;

use tokio::time::Instant;
use xds_api::maille::v1 as proto;

use super::check_quorum::confirms;
use super::core::{Core, Stores};
use super::match_index::who_remembers;
use super::status::silence;
use super::types::NodeId;
use super::{Raft, RaftError};
use crate::store::StoreError;
use crate::store::log::Vote;

/// Entries of one life, at most: at a thousand a second they last for thirty years.
const ENTRIES: u64 = 1_000_000_000_000;
/// How long a peer may take to say who it is.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// After so long without a leader, or without a member, a controller asks; and again after as long.
const DOUBT_AFTER: Duration = Duration::from_secs(5);
/// An outage of so long is one that nobody mends by waiting.
const LONG: Duration = Duration::from_secs(30);
/// Between two lines in the log that say so.
const TELL_EVERY: Duration = Duration::from_secs(300);

/// When a member that misses others last did something about it.
#[derive(Debug, Default)]
pub(super) struct Missing {
    asked: Option<Instant>,
    told: Option<Instant>,
}

/// The first index of the life after that of `index`.
pub(super) const fn next(index: u64) -> u64 {
    (index / ENTRIES + 1) * ENTRIES
}

const fn life(index: u64) -> u64 {
    index / ENTRIES
}

impl Raft {
    /// Refuses to go on where a peer is of a later life. `last` is the last entry in this controller's log.
    pub(super) fn check_life(
        &self,
        node: NodeId,
        last: u64,
        answers: &[proto::HelloResponse],
    ) -> Result<(), RaftError> {
        let own = life(node.max(last));
        let Some(later) = answers.iter().find(|answer| life(answer.node) > own) else {
            return Ok(());
        };
        Err(RaftError::Refused(format!(
            "the cluster was recovered without this controller's data directory: {} at {} belongs \
             to the recovered cluster. The data in {} is no longer part of the mesh; move it away, \
             then join this controller again (see docs/guides/backup-and-restore.md)",
            later.name,
            later.peer_address,
            self.0.directory.path().display()
        )))
    }

    /// Refuses to go on with an older copy of the disk. Only before this controller takes part: then what it holds stands still.
    pub(super) fn check_copy(
        &self,
        node: NodeId,
        stores: &Stores,
        answers: &[proto::HelloResponse],
    ) -> Result<(), RaftError> {
        let last = stores.last();
        let missing = who_misses(stores.log.state().vote, last.index, answers)
            .map(|leader| (leader, leader.your_last))
            .or_else(|| who_remembers(node, last, answers));
        let Some((other, held)) = missing else {
            return Ok(());
        };
        Err(RaftError::Refused(format!(
            "{} is an older copy of this controller's data: its log ends at entry {} and lacks \
             entry {held}, which {} at {} knows that this controller stored. The cluster relies on \
             the missing entries. Move the directory away, remove this member (`maille members \
             remove`), and join it again (see docs/guides/backup-and-restore.md)",
            self.0.directory.path().display(),
            last.index,
            other.name,
            other.peer_address,
        )))
    }

    /// Looks after a member that misses others: says so, and ends it where they go on without it.
    pub(super) async fn look_for_others(&self, core: &Core, missing: &mut Missing) {
        let silent = silence(core);
        let is_due = |last: Option<Instant>, pause| last.is_none_or(|last| last.elapsed() >= pause);
        if silent >= LONG && is_due(missing.told, TELL_EVERY) {
            missing.told = Some(Instant::now());
            tracing::warn!(
                seconds = silent.as_secs(),
                "there is no leader: too few controllers can reach each other. Writes and \
                 certificate issuance are unavailable. Start the other controllers. If a majority \
                 have permanently lost their disks, see docs/guides/backup-and-restore.md"
            );
        }
        let misses = match core.engine.is_leader() {
            true => self.members().iter().any(|member| !member.is_reachable),
            false => silent >= DOUBT_AFTER,
        };
        if !misses || !is_due(missing.asked, DOUBT_AFTER) {
            return;
        }
        missing.asked = Some(Instant::now());
        let last = core.metrics().last_log_index.unwrap_or_default();
        let answers = self.ask_all(ANSWER_LIMIT).await;
        if let Err(error) = self.check_life(core.node, last, &answers) {
            (self.0.settings.on_failure.0)(&StoreError::Refused(error.to_string()));
        }
    }
}

/// The leader that knows more to be here than there is. What this controller told it was durable by then, and stays until a later leader replaces it: so
/// whoever led before the last vote here does not count.
fn who_misses(
    vote: Option<Vote>,
    last: u64,
    answers: &[proto::HelloResponse],
) -> Option<&proto::HelloResponse> {
    let leads =
        |one: &proto::HelloResponse| vote.is_none_or(|vote| confirms(vote, one.term, one.node));
    let mut all = answers.iter();
    all.find(|one| one.your_last > last && leads(one))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_leads_by_the_last_vote_can_miss_something() {
        let vote = Vote {
            term: 5,
            node: 2,
            committed: true,
        };
        let check = |term, node, your_last, expected| {
            let answers = [proto::HelloResponse {
                term,
                node,
                your_last,
                ..Default::default()
            }];
            let found = who_misses(Some(vote), 100, &answers);
            assert_eq!(found.is_some(), expected, "{term} {node} {your_last}");
        };
        check(5, 2, 101, true);
        check(6, 1, 101, true);
        check(5, 2, 100, false);
        // It led before: a later leader has replaced what it counts on.
        check(4, 3, 101, false);
        check(5, 1, 101, false);
        // A follower, or an earlier version.
        check(0, 3, 0, false);
    }

    #[test]
    fn every_index_tells_its_life() {
        for (index, following) in [
            (0, ENTRIES),
            (4_711, ENTRIES),
            (ENTRIES, 2 * ENTRIES),
            (ENTRIES + 5, 2 * ENTRIES),
        ] {
            assert_eq!(next(index), following);
            assert_eq!(life(next(index)), life(index) + 1);
        }
    }
}
