//! Lets a batch grow while many clients write at once.
//!
//! A log entry costs as much CPU time as several proposals. A busy leader therefore waits for half
//! of its writers, and serves the other half while their entry commits.

use std::time::Duration;

use tokio::time::Instant;

/// Fewer writers cannot keep the leader busy during a commit, so waiting would only delay them.
const MIN_WRITERS: usize = 32;
/// In a batch of this size, the cost of the entry no longer matters.
const MAX_TARGET: usize = 64;
/// How long a peak of concurrent writers counts.
const PEAK_LIFETIME: Duration = Duration::from_secs(1);
/// The wait ends when no proposal arrives for this long.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The limit on the wait of one batch.
const MAX_WAIT: Duration = Duration::from_millis(10);

/// An estimate of the number of concurrent writers.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    /// The recent peak, and its expiry.
    peak: Option<(usize, Instant)>,
}

impl GroupCommit {
    /// Waits until enough proposals are `queued`, or no more arrive. `overlapping` proposals were
    /// in flight together with the queued ones.
    pub(super) async fn fill(&mut self, overlapping: usize, queued: impl Fn() -> usize) {
        let (started, mut seen) = (Instant::now(), 0);
        let target = self.target(overlapping + queued(), started);
        while (seen + 1..target).contains(&queued()) && started.elapsed() < MAX_WAIT {
            seen = queued();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Records a number of concurrent writers, and returns the batch size to wait for.
    fn target(&mut self, writers: usize, now: Instant) -> usize {
        self.peak
            .take_if(|(peak, expiry)| *peak <= writers || *expiry <= now);
        let (peak, _) = *self.peak.get_or_insert((writers, now + PEAK_LIFETIME));
        if peak < MIN_WRITERS {
            0
        } else {
            MAX_TARGET.min(peak / 2)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_half_of_a_recent_peak_of_many_writers() {
        let (mut group, start) = (GroupCommit::default(), Instant::now());
        let steps = [
            (0, 16, 0),
            (1, 40, 20),
            (2, 500, 64),
            (3, 1, 64),
            (1_002, 1, 0),
        ];
        for (millis, writers, target) in steps {
            assert_eq!(
                group.target(writers, start + Duration::from_millis(millis)),
                target
            );
        }
    }
}
