//! Rebalances xDS streams, a few per second, from an overloaded or partitioned controller to the
//! others. Otherwise the last controller of a rolling restart would have almost none.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tracing::info;

use super::peer_queries;
use controller_core::util::backlog::BACKLOG;
use controller_core::util::supervise::Stage;
use controller_raft::Raft;
use controller_xds::XdsServer;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How far above the mean a controller may be. A smaller difference is random variation.
const TOLERANCE_PERCENT: u64 = 20;
/// A round sheds at most this fraction of the streams, or three if that is more. Each costs another
/// controller a handshake.
const SHED_DIVISOR: u64 = 50;

/// Rebalances until the stage stops. Up to `slack` streams above the mean also stay, because moving
/// them costs more than it gains.
pub(crate) fn start_rebalancing(
    stage: &Stage,
    xds: XdsServer,
    raft: Raft,
    slack: u32,
    partitioned: watch::Receiver<bool>,
) {
    let slack = u64::from(slack);
    let stopping = stage.stopping();
    stage.spawn_critical("xds rebalancing", async move {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stopping.cancelled() => return,
                _ = ticks.tick() => {}
            }
            let own = xds.streams() as u64;
            if *partitioned.borrow() {
                let leaving =
                    xds.shed_partitioned(usize::try_from(shed_limit(own)).unwrap_or(usize::MAX));
                if leaving > 0 {
                    info!(
                        own,
                        leaving,
                        "partitioned from the cluster; moving xDS clients to other controllers"
                    );
                }
                continue;
            }
            xds.end_partition();
            // The counts mean little while proxies are still arriving.
            if own <= slack || BACKLOG.defers_work() {
                continue;
            }
            let others = peer_queries::stream_counts(&raft).await;
            let leaving = surplus(own, &others, slack);
            if leaving > 0 {
                info!(
                    own,
                    ?others,
                    leaving,
                    "rebalancing xDS clients to other controllers"
                );
                xds.shed(usize::try_from(leaving).unwrap_or(usize::MAX));
            }
        }
    });
}

/// Returns how many streams to shed in this round, given the peers' stream counts.
fn surplus(local: u64, others: &[u64], slack: u64) -> u64 {
    let controllers = others.len() as u64 + 1;
    let mean = (local + others.iter().sum::<u64>()) / controllers;
    let allowed = (mean + mean * TOLERANCE_PERCENT / 100).max(mean + slack);
    local.saturating_sub(allowed).min(shed_limit(local))
}

/// Returns the most streams that may be shed in one round.
fn shed_limit(local: u64) -> u64 {
    (local / SHED_DIVISOR).max(3)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLACK: u64 = 10;

    #[track_caller]
    fn check(local: u64, others: &[u64], expected: u64) {
        let leaving = surplus(local, others, SLACK);
        assert_eq!(leaving, expected, "{local} with peers {others:?}");
    }

    #[test]
    fn slack_is_configurable() {
        assert_eq!(surplus(12, &[0, 0], 2), 3);
        assert_eq!(surplus(6, &[3, 3], 2), 0);
        assert_eq!(surplus(7, &[3, 3], 2), 1);
    }

    #[test]
    fn only_a_clear_surplus_is_shed_and_only_gradually() {
        check(10_000, &[], 0);
        check(10_000, &[0, 0], 200);
        check(3_900, &[3_000, 3_000], 0);
        check(4_100, &[3_000, 3_000], 61);
        check(150, &[0, 0], 3);
        check(62, &[46, 42], 2);
        check(60, &[46, 44], 0);
        check(12, &[0, 0], 0);
    }

    #[test]
    fn rebalancing_converges() {
        let mut streams = [9_000, 500, 0];
        for _ in 0..10_000 {
            let before = streams;
            for index in 0..3 {
                let others = [before[(index + 1) % 3], before[(index + 2) % 3]];
                let leaving = surplus(before[index], &others, SLACK);
                streams[index] -= leaving;
                // Clients choose among the others.
                streams[(index + 1) % 3] += leaving / 2;
                streams[(index + 2) % 3] += leaving - leaving / 2;
            }
            if streams == before {
                assert!(streams.iter().all(|count| *count <= 3_800), "{streams:?}");
                return;
            }
        }
        panic!("still moving: {streams:?}");
    }
}
