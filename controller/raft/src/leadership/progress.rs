//! Finds the followers that answer heartbeats but store no entries, as one with a hung disk does.
//! Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::core::EngineMetrics;
use crate::types::NodeId;

/// How long a follower may store none of the entries that it lacks. Far above a healthy sync.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The followers that lack entries, each with its match index and the time when that was first
/// seen.
#[derive(Debug, Default)]
pub(crate) struct FollowerProgress(BTreeMap<NodeId, (u64, Instant)>);

impl FollowerProgress {
    /// Records the current match indices. Call it several times in each [`STALL_TIMEOUT`].
    pub(crate) fn observe(&mut self, metrics: &EngineMetrics, now: Instant) {
        let followers = metrics.replication.iter().flat_map(BTreeMap::keys);
        let behind = followers.filter_map(|node| {
            let index = lagging_index(metrics, *node)?;
            let unchanged = self.0.get(node).filter(|(known, _)| *known == index);
            Some((*node, unchanged.copied().unwrap_or((index, now))))
        });
        self.0 = behind.collect();
    }

    /// Returns how long `node` has lacked entries without storing one.
    pub(crate) fn stalled_for(&self, metrics: &EngineMetrics, node: NodeId) -> Duration {
        let unchanged = self.0.get(&node);
        let unchanged = unchanged.filter(|(known, _)| Some(*known) == lagging_index(metrics, node));
        unchanged.map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }
}

/// Returns the match index of a follower that lacks entries. `None` also if it needs a snapshot,
/// whose transfer shows no progress.
fn lagging_index(metrics: &EngineMetrics, node: NodeId) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&node)?.as_ref()?.index;
    let purged = metrics.purged.as_ref().map_or(0, |purged| purged.index);
    (purged..metrics.last_log_index?)
        .contains(&matched)
        .then_some(matched)
}
