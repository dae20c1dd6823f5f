//! Sends an occasional request to an endpoint that the balancer avoids, to notice its recovery.

use std::time::Duration;
use tokio::time::Instant;

/// The wait for the first probe, which doubles with each. A minute of failures costs nine probes.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// The same in lost turns, so that probes are also a small part of infrequent requests.
const FIRST_TURNS: u32 = 2;
const MAX_TURNS: u32 = 16;

/// The backoff of an endpoint that has lost its last turn to another.
#[derive(Debug)]
pub(super) struct ProbeSchedule {
    since: Instant,
    lost_turns: u32,
    interval: Duration,
    turns: u32,
}

impl ProbeSchedule {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            since: now,
            lost_turns: 0,
            interval: FIRST_INTERVAL,
            turns: FIRST_TURNS,
        }
    }

    /// Counts a lost turn. Returns whether the endpoint gets this request anyway.
    pub(super) fn take_probe(&mut self, now: Instant) -> bool {
        self.lost_turns = self.lost_turns.saturating_add(1);
        let is_due = self.lost_turns >= self.turns && now - self.since >= self.interval;
        if is_due {
            *self = Self {
                interval: MAX_INTERVAL.min(2 * self.interval),
                turns: MAX_TURNS.min(2 * self.turns),
                ..Self::new(now)
            };
        }
        is_due
    }
}
