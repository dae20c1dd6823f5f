//! How much of the log stays behind the newest snapshot.
//!
//! Every member cuts its own log, in the rounds of its duties. openraft's own rule knows the snapshot alone, and then a peer that needs a snapshot
//! can be chased for ever: while it takes one in, the entries after it are cut, and it needs the next. So a leader keeps, beside `keep`, what a
//! peer that was heard of lately still needs, unless the log has grown too long.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Raft;
use super::core::RaftNode;
use super::status::acked_within;
use super::types::NodeId;

/// A log that takes more is snapshotted and cut, whatever the number of its entries and whoever needs them.
const MAX_LOG_BYTES: u64 = 192 << 20;
/// A peer that has been silent for longer holds nothing up. One that takes a large snapshot in, or replays what came after it, is silent for seconds.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(10);

/// A peer that was heard of lately, as its leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FollowerProgress {
    id: NodeId,
    /// The last entry that it is known to hold; 0: none.
    match_index: u64,
}

/// What is done about a log in one round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CompactionStep {
    Idle,
    /// The entries up to this one go.
    Purge(u64),
    Snapshot,
}

/// The next step of a log that has grown too long. What the snapshot covers goes first: under steady writes there is always more that it does not.
fn shrink_step(applied: u64, snapshot: u64, purged: u64) -> CompactionStep {
    if snapshot > purged {
        CompactionStep::Purge(snapshot)
    } else if applied > snapshot {
        CompactionStep::Snapshot
    } else {
        CompactionStep::Idle
    }
}

/// A snapshot that was put off is made as soon as it has room, and not tried before; `has_room` is of such a one.
fn adjust_for_space(step: CompactionStep, deferred_fits: Option<bool>) -> CompactionStep {
    match (step, deferred_fits) {
        (CompactionStep::Idle, Some(true)) => CompactionStep::Snapshot,
        (CompactionStep::Snapshot, Some(false)) => CompactionStep::Idle,
        (step, _) => step,
    }
}

/// What the leader has noticed of peers that need a snapshot.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// The newest snapshot when a peer was first seen to need one. The next one it is sent is no older, so it goes on from there.
    pinned: BTreeMap<NodeId, u64>,
}

impl Compaction {
    /// The last entry that may go; `snapshot` covers up to its index, `purged` is gone already.
    fn purge_limit(
        &mut self,
        snapshot: u64,
        purged: u64,
        keep: u64,
        followers: &[FollowerProgress],
    ) -> u64 {
        let needs_snapshot = |follower: &FollowerProgress| follower.match_index < purged;
        self.pinned.retain(|id, _| {
            let mut lagging = followers.iter().filter(|follower| needs_snapshot(follower));
            lagging.any(|follower| follower.id == *id)
        });
        let needed = followers
            .iter()
            .map(|follower| match needs_snapshot(follower) {
                true => *self.pinned.entry(follower.id).or_insert(snapshot),
                false => follower.match_index,
            });
        needed
            .min()
            .unwrap_or(u64::MAX)
            .min(snapshot.saturating_sub(keep))
    }
}

impl Raft {
    /// Cuts this member's log.
    pub(super) async fn compact_log(&self, core: &RaftNode, compaction: &mut Compaction) {
        let metrics = core.metrics();
        let index = |id: &Option<super::types::LogId>| id.as_ref().map_or(0, |id| id.index);
        let (snapshot, purged) = (index(&metrics.snapshot), index(&metrics.purged));
        let trigger = core.engine.trigger();
        let step = match core.stores.log.disk_bytes() >= MAX_LOG_BYTES {
            true => shrink_step(index(&metrics.last_applied), snapshot, purged),
            false => {
                let keep = self.0.settings.log_retention;
                match compaction.purge_limit(snapshot, purged, keep, &self.active_followers()) {
                    limit if limit > purged => CompactionStep::Purge(limit),
                    _ => CompactionStep::Idle,
                }
            }
        };
        let result = match adjust_for_space(step, core.stores.snapshots.deferred_fits()) {
            CompactionStep::Idle => Ok(()),
            CompactionStep::Purge(limit) => trigger.purge_log(limit).await,
            CompactionStep::Snapshot => trigger.snapshot().await,
        };
        if let Err(fatal) = result {
            tracing::debug!(%fatal, "cannot compact the Raft log");
        }
    }

    /// On a leader, the other members that were heard of lately.
    fn active_followers(&self) -> Vec<FollowerProgress> {
        let Some(core) = self.core() else {
            return Vec::new();
        };
        let metrics = core.metrics();
        let progress = metrics.replication.iter().flatten();
        progress
            .filter(|(id, _)| **id != core.node && acked_within(&metrics, **id, FOLLOWER_TIMEOUT))
            .map(|(id, match_index)| FollowerProgress {
                id: *id,
                match_index: match_index
                    .as_ref()
                    .map_or(0, |match_index| match_index.index),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follower_at(match_index: u64) -> Vec<FollowerProgress> {
        vec![FollowerProgress { id: 2, match_index }]
    }

    #[test]
    fn purge_limit_follows_snapshot_and_retention_without_lagging_peers() {
        let mut compaction = Compaction::default();
        assert_eq!(compaction.purge_limit(400, 190, 10, &[]), 390);
        assert_eq!(compaction.purge_limit(400, 190, 10, &follower_at(420)), 390);
        assert_eq!(compaction.purge_limit(5, 0, 10, &follower_at(0)), 0);
    }

    #[test]
    fn oversized_log_is_purged_under_steady_writes() {
        let (mut applied, mut snapshot, mut purged) = (1_000, 0, 0);
        for _ in 0..10 {
            applied += 100;
            match shrink_step(applied, snapshot, purged) {
                CompactionStep::Purge(limit) => purged = limit,
                CompactionStep::Snapshot => snapshot = applied,
                CompactionStep::Idle => panic!("there is always something to cut"),
            }
        }
        assert_eq!((applied, purged), (2_000, 1_900));
        assert_eq!(shrink_step(2_000, 2_000, 2_000), CompactionStep::Idle);
    }

    #[test]
    fn deferred_snapshot_waits_for_disk_space() {
        assert_eq!(
            adjust_for_space(CompactionStep::Snapshot, Some(false)),
            CompactionStep::Idle
        );
        assert_eq!(
            adjust_for_space(CompactionStep::Idle, Some(true)),
            CompactionStep::Snapshot
        );
        assert_eq!(
            adjust_for_space(CompactionStep::Purge(7), Some(true)),
            CompactionStep::Purge(7)
        );
        assert_eq!(
            adjust_for_space(CompactionStep::Idle, None),
            CompactionStep::Idle
        );
    }

    #[test]
    fn entries_needed_by_a_slow_peer_are_retained() {
        let mut compaction = Compaction::default();
        assert_eq!(compaction.purge_limit(400, 190, 10, &follower_at(250)), 250);
    }

    #[test]
    fn entries_are_retained_while_a_peer_installs_a_snapshot() {
        let mut compaction = Compaction::default();
        // It has nothing; the log goes on from 390, and the snapshot of 400 is on its way.
        assert_eq!(compaction.purge_limit(400, 390, 10, &follower_at(0)), 390);
        assert_eq!(compaction.purge_limit(600, 390, 10, &follower_at(0)), 400);
        assert_eq!(compaction.purge_limit(800, 400, 10, &follower_at(0)), 400);
        // It has taken it in, and goes on by entries.
        assert_eq!(compaction.purge_limit(800, 400, 10, &follower_at(400)), 400);
        assert_eq!(compaction.purge_limit(800, 400, 10, &follower_at(790)), 790);
        // Away again for long: what it will need then is another snapshot.
        assert_eq!(
            compaction.purge_limit(1_000, 900, 10, &follower_at(790)),
            990
        );
    }

    #[test]
    fn unresponsive_peer_does_not_delay_compaction() {
        let mut compaction = Compaction::default();
        assert_eq!(compaction.purge_limit(600, 390, 10, &follower_at(0)), 590);
        assert_eq!(compaction.purge_limit(800, 590, 10, &[]), 790);
        assert!(compaction.pinned.is_empty());
    }
}
