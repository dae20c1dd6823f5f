//! The comparison of the controllers' clocks, and timestamps for log entries. Committed time is
//! monotonic and drives the expiry of tokens and records, so a single leader with a skewed clock
//! must not be able to set it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::Raft;
use crate::core::RaftNode;
use crate::types::NodeId;
use controller_core::util::clock;

/// How far the leader's clock may differ from committed time before it consults the voters.
/// Committed time advances every minute, so a larger gap means a new cluster, downtime or a wrong
/// clock. A clock that lags would stall committed time.
const MAX_DRIFT_MILLIS: u64 = clock::TOLERANCE_MILLIS;
/// How long a sample of the voters' clocks remains valid.
const QUORUM_TIME_TTL: Duration = Duration::from_secs(60);
/// The interval between comparisons of the clocks. After a step or a failure it is
/// [`STEP_POLL_INTERVAL`].
const COMPARISON_INTERVAL: Duration = Duration::from_secs(10);
const STEP_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Raft {
    /// Keeps this process's [`clock`] at the time of the majority of voters. Never returns.
    pub async fn follow_cluster_time(self) {
        let seconds_off = || clock::system_millis().abs_diff(clock::now_millis()) / 1000;
        let is_wrong = clock::is_corrected;
        let (mut next_comparison, mut was_wrong) = (Instant::now(), false);
        loop {
            let is_due = was_wrong || is_wrong() || Instant::now() >= next_comparison;
            if is_due && self.compare_clocks().await {
                next_comparison = Instant::now() + COMPARISON_INTERVAL;
                match (std::mem::replace(&mut was_wrong, is_wrong()), was_wrong) {
                    (false, true) => tracing::error!(
                        seconds_off = seconds_off(),
                        "this host's clock differs from the other controllers' clocks, so this controller uses their time; synchronize it, for example with NTP"
                    ),
                    (true, false) => tracing::info!("this host's clock is right again"),
                    _ => {}
                }
            }
            tokio::time::sleep(STEP_POLL_INTERVAL).await;
        }
    }

    /// Returns whether a majority agrees on the time.
    async fn compare_clocks(&self) -> bool {
        let Some(core) = self.core() else {
            return false;
        };
        let mut controllers: BTreeSet<NodeId> = core.membership().voter_ids().collect();
        controllers.insert(core.node);
        let others = self.voter_clocks(&core, &controllers).await;
        clock::synchronize(&others, controllers.len())
    }
}

/// The leader's source of timestamps.
#[derive(Debug, Default)]
pub(crate) struct LeaderClock {
    last: u64,
    /// When the voters' clocks were last sampled, and their median.
    quorum_sample: Option<(Instant, u64)>,
}

impl LeaderClock {
    /// Returns the next entry's timestamp in Unix milliseconds, monotonic while this node leads.
    /// Returns `None` if no time is committed yet and too few voters report theirs.
    pub(crate) async fn now(&mut self, raft: &Raft, core: &RaftNode) -> Option<u64> {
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
