//! Tells blocked streams from slow ones, so that no test depends on the machine's speed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::{sleep, timeout};

use crate::TIMEOUT;

/// Streams that are still for this long have filled their buffers. An error only weakens a test.
const FILLED_AFTER: Duration = Duration::from_millis(500);
/// Streams that are still for this long are blocked, even on a busy machine.
const BLOCKED_AFTER: Duration = Duration::from_secs(30);
/// Linux's longest retransmission timeout, `TCP_RTO_MAX`.
const MAX_TCP_BACKOFF: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A count of the reads and writes on all streams of a client.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<AtomicUsize>);

impl Progress {
    pub(super) fn record(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    /// Waits until backpressure has stopped every sender.
    pub(crate) async fn await_backpressure(&self) -> anyhow::Result<()> {
        let stopped = timeout(TIMEOUT, self.still_for(FILLED_AFTER)).await;
        stopped.context("the senders of stalled streams do not stop")
    }

    /// Awaits `work` for as long as any stream makes progress.
    pub(crate) async fn unless_blocked<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        self.unless_blocked_after(Duration::ZERO, work).await
    }

    /// Like [`Self::unless_blocked`], for streams that resume after a stall of this length.
    ///
    /// Linux drops small segments that overfill a receive buffer. Their sender backs off
    /// exponentially, so its next retransmission may be as far away as the stall was long.
    pub(crate) async fn unless_blocked_after<T>(
        &self,
        stall: Duration,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let limit = BLOCKED_AFTER + stall.min(MAX_TCP_BACKOFF);
        tokio::select! {
            result = work => result,
            () = self.still_for(limit) => bail!("blocked for {limit:?}"),
        }
    }

    async fn still_for(&self, period: Duration) {
        let mut still = Duration::ZERO;
        while still < period {
            let before = self.0.load(Relaxed);
            sleep(POLL_INTERVAL).await;
            if self.0.load(Relaxed) == before {
                still += POLL_INTERVAL;
            } else {
                still = Duration::ZERO;
            }
        }
    }
}
