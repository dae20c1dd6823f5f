//! Ends the graceful shutdown of a connection whose client's host is unreachable. `h2` would wait
//! for that client's reply until TCP gives up, which takes a quarter of an hour.
//!
//! Silence proves nothing here: a client that only reads may send no bytes for a long time.

use crate::transport::peer::TcpPath;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The failed checks in a row before a connection without streams closes.
const IDLE_CHECKS: u32 = 2;
/// The same before a drain drops streams. After a minute, Kubernetes considers a node lost.
const STREAM_CHECKS: u32 = 20;

/// The timer of a connection that is shutting down.
#[derive(Debug)]
pub(super) struct ClosingWatch {
    path: TcpPath,
    ticks: Interval,
    failed_checks: u32,
    /// Whether the proxy is draining. Otherwise streams must survive a network pause.
    is_drain: bool,
}

impl ClosingWatch {
    pub(super) fn new(path: TcpPath, is_drain: bool) -> Self {
        let mut ticks = tokio::time::interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            path,
            ticks,
            failed_checks: 0,
            is_drain,
        }
    }

    /// Completes when the connection should close.
    pub(super) fn poll_abandoned(
        &mut self,
        context: &mut Context<'_>,
        has_streams: bool,
    ) -> Poll<()> {
        while self.ticks.poll_tick(context).is_ready() {
            let has_failed = (self.is_drain || !has_streams) && self.path.is_unreachable();
            self.failed_checks = if has_failed {
                self.failed_checks + 1
            } else {
                0
            };
            if self.failed_checks
                >= if has_streams {
                    STREAM_CHECKS
                } else {
                    IDLE_CHECKS
                }
            {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}
