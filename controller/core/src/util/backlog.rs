//! The backlog of proxies that wait to connect, as after a restart of all controllers. Statistics,
//! statuses and rebalancing wait until it has cleared, and leave the processors to those proxies.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

/// The backlog of the mesh port. It is static because it concerns the processors of the process.
pub static BACKLOG: Backlog = Backlog::new();

/// Fewer connections are served within a second.
const MIN_CONNECTIONS: usize = 64;
/// Work resumes once the queue has been short for this long. Sidecars retry within 1.5 s.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// Any client can fill the queue, so one backlog defers other work for no longer than this.
const MAX_DEFERRAL: Duration = Duration::from_secs(120);
/// A long queue within this time of another is the same backlog, so bursts cannot renew the limit.
const MIN_SEPARATION: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Counts waiting connections, and defers other work while they are many.
#[derive(Debug)]
pub struct Backlog {
    state: Mutex<BacklogState>,
    /// Orders the deferred work.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct BacklogState {
    connections: usize,
    /// The start of the latest backlog, and when its queue was last long.
    period: Option<(Instant, Instant)>,
}

impl BacklogState {
    fn change(&mut self, difference: isize, now: Instant) {
        self.advance(now);
        self.connections = self.connections.saturating_add_signed(difference);
    }

    fn defers_work(&mut self, now: Instant) -> bool {
        self.advance(now);
        self.period.is_some_and(|(start, last_seen)| {
            now - start < MAX_DEFERRAL && now - last_seen < QUIET_TIME
        })
    }

    fn advance(&mut self, now: Instant) {
        if self.connections >= MIN_CONNECTIONS {
            let (_, last_seen) = self.period.get_or_insert((now, now));
            *last_seen = now;
        }
        self.period
            .take_if(|(_, last_seen)| now - *last_seen >= MIN_SEPARATION);
    }
}

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct WaitingConnection<'a>(&'a Backlog);

impl Backlog {
    const fn new() -> Self {
        Self {
            state: Mutex::new(BacklogState {
                connections: 0,
                period: None,
            }),
            turn: tokio::sync::Mutex::const_new(()),
        }
    }

    pub(crate) fn enter(&self) -> WaitingConnection<'_> {
        self.state.lock().change(1, Instant::now());
        WaitingConnection(self)
    }

    /// Returns the number of waiting connections.
    pub fn connections(&self) -> usize {
        self.state.lock().connections
    }

    /// Returns whether work that can wait should do so.
    pub fn defers_work(&self) -> bool {
        self.state.lock().defers_work(Instant::now())
    }

    /// Waits while work is deferred. The callers then resume one at a time, as other tasks allow,
    /// because thousands at once would overload the controller again.
    pub async fn wait_for_turn(&self) {
        if !self.defers_work() {
            return;
        }
        let _turn = self.turn.lock().await;
        while self.defers_work() {
            sleep(POLL_INTERVAL).await;
        }
        tokio::task::yield_now().await;
    }
}

impl Drop for WaitingConnection<'_> {
    fn drop(&mut self) {
        self.0.state.lock().change(-1, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_waits_only_for_a_long_queue_and_for_a_bounded_time() {
        let mut state = Backlog::new().state.into_inner();
        let start = Instant::now();
        for (second, difference, is_deferred) in [
            (0, 63, false),
            (1, 1, true),
            (10, -1, true),
            (12, 0, false),
            (20, 1, true),
            (120, 0, true),
            (121, 0, false),
            // Only a long pause starts a new backlog.
            (130, -1, false),
            (189, 1, false),
            (190, -1, false),
            (250, 1, true),
        ] {
            let now = start + Duration::from_secs(second);
            state.change(difference, now);
            assert_eq!(state.defers_work(now), is_deferred, "at {second} s");
        }
    }
}
