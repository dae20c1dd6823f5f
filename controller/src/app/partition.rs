//! Whether this controller is cut off: it hears of no leader, or as one of no majority, and others may know more.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::raft::Raft;
use crate::supervise::Stage;

/// Between two looks.
const ROUND: Duration = Duration::from_secs(1);
/// An election is over in a second, and a restart of the others in some more.
const SILENCE: Duration = Duration::from_secs(30);
/// So many looks in a row must find silence: a process that stood still hears of its leader at once.
const LOOKS: u32 = 3;

/// Looks until the stage stops.
pub(super) fn watch(stage: &Stage, raft: &Raft) -> watch::Receiver<bool> {
    let (told, cut_off) = watch::channel(false);
    stage.vital(
        "partition detection",
        look(raft.clone(), told, stage.stopping()),
    );
    cut_off
}

async fn look(raft: Raft, told: watch::Sender<bool>, stopping: CancellationToken) {
    let mut rounds = interval(ROUND);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut silent = 0;
    loop {
        tokio::select! {
            () = stopping.cancelled() => return,
            _ = rounds.tick() => {}
        }
        silent = count(silent, raft.silence());
        let is_cut_off = silent >= LOOKS;
        told.send_if_modified(|before| std::mem::replace(before, is_cut_off) != is_cut_off);
    }
}

/// How many looks in a row have found silence, with this one.
fn count(before: u32, silence: Duration) -> u32 {
    match silence >= SILENCE {
        true => before + 1,
        false => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_silence_that_goes_on_counts() {
        let long = SILENCE * 2;
        let after = |looks: &[Duration]| looks.iter().fold(0, |before, one| count(before, *one));
        assert!(after(&[long, long, long]) >= LOOKS);
        assert!(after(&[long, long]) < LOOKS);
        // As after a pause of the whole machine.
        assert!(after(&[long, long, Duration::ZERO, long]) < LOOKS);
    }
}
