//! Decides when a [`PodCheckpoint`] is worth a log entry of its own. Every batch of changes carries
//! one anyway.

use std::time::Duration;

use tokio::time::Instant;

use controller_model::PodCheckpoint;

/// The interval while the events of pods change nothing in the mesh. The next leader must read them
/// all again before it sees a deletion, and a busy API server keeps them for only 75 s.
const EVENT_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while only bookmarks arrive. etcd keeps its history for five minutes by default.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(240);

/// The time of this term's last checkpoint.
#[derive(Debug, Default)]
pub(super) struct CheckpointSchedule {
    written_at: Option<Instant>,
}

impl CheckpointSchedule {
    /// Returns whether `current` must replace `stored`, even without any change to the mesh.
    pub(super) fn is_due(
        &self,
        current: PodCheckpoint,
        stored: Option<PodCheckpoint>,
        now: Instant,
    ) -> bool {
        let stored = stored.unwrap_or_default();
        let interval = if stored.resume_from < current.newest {
            EVENT_INTERVAL
        } else {
            BOOKMARK_INTERVAL
        };
        // The first is not delayed, because the stored one may be missing or have expired.
        current.resume_from != stored.resume_from
            && self.written_at.is_none_or(|time| now >= time + interval)
    }

    pub(super) const fn record_write(&mut self, now: Instant) {
        self.written_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_stored_soon_and_bookmarks_rarely() {
        let checkpoint = |resume_from, newest| PodCheckpoint {
            resume_from,
            newest,
        };
        let stored = Some(checkpoint(10, 10));
        let start = Instant::now();
        let mut schedule = CheckpointSchedule::default();
        assert!(schedule.is_due(checkpoint(10, 10), None, start));
        assert!(!schedule.is_due(checkpoint(10, 20), stored, start));

        schedule.record_write(start);
        let first_due = |current| {
            let is_due = |seconds: &u64| {
                schedule.is_due(current, stored, start + Duration::from_secs(*seconds))
            };
            (0..1_000).find(is_due)
        };
        assert_eq!(first_due(checkpoint(20, 20)), Some(10));
        assert_eq!(first_due(checkpoint(20, 10)), Some(240));
        assert_eq!(first_due(checkpoint(10, 10)), None);
    }
}
