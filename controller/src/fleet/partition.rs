//! Partition detection: this controller has lost contact with the leader or, as leader, with a
//! quorum. Other controllers may then have newer state.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use controller_core::util::supervise::Stage;
use controller_raft::Raft;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An election takes about a second, and a restart of the peers a few more.
const SILENCE_THRESHOLD: Duration = Duration::from_secs(30);
/// Consecutive polls that must exceed the threshold. A stalled process regains contact at once.
const REQUIRED_POLLS: u32 = 3;

/// Returns a watch of whether this controller is partitioned, updated until the stage stops.
pub(crate) fn start_partition_detection(stage: &Stage, raft: &Raft) -> watch::Receiver<bool> {
    let (sender, partitioned) = watch::channel(false);
    stage.spawn_until_stopped("partition detection", poll(raft.clone(), sender));
    partitioned
}

async fn poll(raft: Raft, sender: watch::Sender<bool>) {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut streak = 0;
    loop {
        ticks.tick().await;
        streak = next_streak(streak, raft.staleness());
        let is_partitioned = streak >= REQUIRED_POLLS;
        sender
            .send_if_modified(|before| std::mem::replace(before, is_partitioned) != is_partitioned);
    }
}

/// Returns the number of consecutive polls over the threshold, including this one.
fn next_streak(before: u32, silence: Duration) -> u32 {
    if silence >= SILENCE_THRESHOLD {
        before + 1
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sustained_silence_counts_as_a_partition() {
        let long = SILENCE_THRESHOLD * 2;
        let after = |polls: &[Duration]| {
            polls
                .iter()
                .fold(0, |before, silence| next_streak(before, *silence))
        };
        assert!(after(&[long, long, long]) >= REQUIRED_POLLS);
        assert!(after(&[long, long]) < REQUIRED_POLLS);
        // As after a pause of the whole machine.
        assert!(after(&[long, long, Duration::ZERO, long]) < REQUIRED_POLLS);
    }
}
