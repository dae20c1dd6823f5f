//! The time that entries are stamped with. What is agreed on never goes back, and tokens and records end by it: so one leader whose clock is wrong
//! does not decide it alone.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::Raft;
use super::core::RaftNode;
use super::types::NodeId;

/// So many milliseconds from the agreed time a leader is believed. That moves every minute: further off are only a new cluster, one that was away, and a
/// clock that is wrong. By one that is behind, the agreed time would stand still.
const MAX_DRIFT_MILLIS: u64 = 5 * 60 * 1000;
/// How long the others' word holds.
const QUORUM_TIME_TTL: Duration = Duration::from_secs(60);

/// This host's clock, in Unix milliseconds.
pub fn system_clock() -> u64 {
    let elapsed = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    elapsed.as_millis() as u64
}

/// A leader's time.
#[derive(Debug, Default)]
pub(super) struct LeaderClock {
    last: u64,
    /// What time it was by the voters' clocks, and when they were asked.
    quorum_sample: Option<(Instant, u64)>,
}

impl LeaderClock {
    /// The time for the next entry, in Unix milliseconds. Never goes back while this controller leads. None: nothing is agreed on yet that could
    /// stand for it, and too few of the voters say theirs.
    pub(super) async fn now(&mut self, raft: &Raft, core: &RaftNode) -> Option<u64> {
        let committed = self.last.max(raft.0.state.borrow().time_millis());
        let local = (raft.0.settings.clock)();
        let now = match local.abs_diff(committed) > MAX_DRIFT_MILLIS {
            true => self.quorum_time(raft, core, local).await,
            false => Some(local),
        };
        self.last = committed.max(now.unwrap_or_default());
        (self.last != 0).then_some(self.last)
    }

    /// The time by the voters' clocks; none where too few of them say theirs.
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

/// The middle one of a majority's clocks; of two, the earlier.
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
