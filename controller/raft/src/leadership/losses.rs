//! Counts the elections in which this controller lost the leadership although it was running. Those
//! show a slow controller or network, unlike a restart or a transfer. Pure.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// How long a loss counts, so that a periodic `maille check` sees it. The admin API states this.
const WINDOW: Duration = Duration::from_secs(600);

/// The recent losses. There is at most one for each election timeout.
#[derive(Debug, Default)]
pub(crate) struct LeadershipLosses {
    /// The term in which this controller was last seen to lead.
    leading: Option<u64>,
    /// The last term in which it began a transfer.
    transferred: Option<u64>,
    times: VecDeque<Instant>,
}

impl LeadershipLosses {
    /// Records the term in which this controller leads now, if any.
    pub(crate) fn observe(&mut self, leading: Option<u64>, now: Instant) {
        let previous = std::mem::replace(&mut self.leading, leading);
        if previous.is_some() && previous != leading && previous != self.transferred {
            self.times.push_back(now);
        }
        self.times.retain(|time| now - *time < WINDOW);
    }

    /// Records that the leadership of `term` ends on purpose.
    pub(crate) fn excuse(&mut self, term: u64) {
        self.transferred = Some(term);
    }

    pub(crate) fn count(&self) -> usize {
        self.times.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_losses_without_a_transfer_count() {
        let (mut losses, now) = (LeadershipLosses::default(), Instant::now());
        losses.excuse(5);
        let counts = [None, Some(1), Some(1), None, Some(3), Some(5), None].map(|leading| {
            losses.observe(leading, now);
            losses.count()
        });
        assert_eq!(counts, [0, 0, 0, 1, 1, 2, 2]);
        losses.observe(None, now + WINDOW);
        assert_eq!(losses.count(), 0);
    }
}
