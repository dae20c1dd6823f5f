//! Timestamps for log entries. Committed time is monotonic and drives the expiry of tokens and
//! records, so a single leader with a skewed clock must not be able to set it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::raft::Raft;
use crate::raft::core::RaftNode;
use crate::raft::types::NodeId;

/// How far the leader's clock may differ from committed time before it consults the voters.
/// Committed time advances every minute, so a larger gap means a new cluster, downtime or a wrong
/// clock. A clock that lags would stall committed time.
const MAX_DRIFT_MILLIS: u64 = 5 * 60 * 1000;
/// How long a sample of the voters' clocks remains valid.
const QUORUM_TIME_TTL: Duration = Duration::from_secs(60);

/// Returns this host's time in Unix milliseconds.
pub(crate) fn system_clock() -> u64 {
    let elapsed = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    elapsed.as_millis() as u64
}

/// The leader's source of timestamps.
#[derive(Debug, Default)]
pub(in crate::raft) struct LeaderClock {
    last: u64,
    /// When the voters' clocks were last sampled, and their median.
    quorum_sample: Option<(Instant, u64)>,
}

impl LeaderClock {
    /// Returns the next entry's timestamp in Unix milliseconds, monotonic while this node leads.
    /// Returns `None` if no time is committed yet and too few voters report theirs.
    pub(in crate::raft) async fn now(&mut self, raft: &Raft, core: &RaftNode) -> Option<u64> {
        let committed = self.last.max(raft.0.state.borrow().time_millis());
        let local = (raft.0.settings.clock)();
        let now = if local.abs_diff(committed) > MAX_DRIFT_MILLIS {
            self.quorum_time(raft, core, local).await
        } else {
            Some(local)
        };
        self.last = committed.max(now.unwrap_or_default());
        (self.last != 0).then_some(self.last)
    }

    /// Returns the median of the voters' clocks, or `None` without a quorum.
    async fn quorum_time(&mut self, raft: &Raft, core: &RaftNode, local: u64) -> Option<u64> {
        if let Some((sampled_at, time)) = self.quorum_sample
            && sampled_at.elapsed() < QUORUM_TIME_TTL
        {
            return Some(time + sampled_at.elapsed().as_millis() as u64);
        }
        let voters: BTreeSet<NodeId> = core.membership().voter_ids().collect();
        let mut clocks = raft.voter_clocks(core, &voters).await;
        clocks.push(local);
        let time = quorum_median(clocks, voters.len())?;
        if local.abs_diff(time) > MAX_DRIFT_MILLIS {
            tracing::error!(
                seconds_off = local.abs_diff(time) / 1000,
                "this controller's clock differs from the other controllers' clocks, so its writes are stamped with their time; synchronize it, for example with NTP"
            );
        }
        self.quorum_sample = Some((Instant::now(), time));
        Some(time)
    }
}

/// Returns the lower median of `clocks`, if they come from a majority of the voters.
fn quorum_median(mut clocks: Vec<u64>, voters: usize) -> Option<u64> {
    clocks.sort_unstable();
    let is_majority = clocks.len() * 2 > voters;
    is_majority.then(|| clocks[(clocks.len() - 1) / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_skewed_clock_does_not_decide_the_time() {
        let check = |clocks: &[u64], voters, expected| {
            assert_eq!(
                quorum_median(clocks.to_vec(), voters),
                expected,
                "{clocks:?}"
            );
        };
        check(&[9_000, 100, 101], 3, Some(101));
        check(&[9_000, 100], 3, Some(100));
        check(&[9_000], 3, None);
        check(&[9_000], 1, Some(9_000));
    }
}
