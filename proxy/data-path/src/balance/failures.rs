//! An endpoint's recent failures, and how they compare with those of another.

/// The weight that an outcome keeps at each later one. The rate covers about a hundred outcomes.
const RETAINED_WEIGHT: f64 = 0.99;
/// Failure rates within this factor count as equal. An endpoint that has begun to fail may be at
/// its capacity, where it would fail every additional request.
const RATE_TOLERANCE: f64 = 8.0;
/// The probability below which consecutive failures are not a coincidence.
const UNLIKELY_RUN: f64 = 1e-4;
/// The consecutive failures that outweigh a low rate.
const BROKEN_AFTER: u8 = 3;
/// The possible error of a measured rate.
const RATE_ERROR: f64 = 0.1;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FailureRate {
    /// The weighted counts of failures, and of all outcomes.
    failed: f64,
    total: f64,
    consecutive: u8,
}

impl FailureRate {
    pub(super) fn add(&mut self, has_failed: bool) {
        self.failed = self.failed * RETAINED_WEIGHT + f64::from(has_failed);
        self.total = self.total * RETAINED_WEIGHT + 1.0;
        self.consecutive = if has_failed {
            self.consecutive.saturating_add(1)
        } else {
            0
        };
    }

    /// Returns whether the last outcome was a failure.
    pub(super) fn is_failing(&self) -> bool {
        self.consecutive > 0
    }

    /// Returns whether the next outcome is likely to be a failure too.
    pub(super) fn is_broken(&self) -> bool {
        self.consecutive >= BROKEN_AFTER || (self.is_failing() && self.rate() > 0.5)
    }

    pub(super) fn rate(&self) -> f64 {
        self.failed / self.total.max(1.0)
    }

    /// Returns the part of its requests that a failing endpoint keeps from `other`.
    ///
    /// Beside an endpoint without failures, that is 1/2 after one failure and 1/16 after two.
    /// Beside one that fails similarly often, it is 1 or more.
    pub(super) fn share_beside(&self, other: &Self) -> f64 {
        let by_chance = 0.5_f64.powf(self.failed * self.failed);
        let by_rate = RATE_TOLERANCE * other.rate() / self.rate();
        // Moving requests from an endpoint that fails them all cannot make more of them fail. It
        // does fail them all if the other would hardly ever fail this often in a row.
        let run = (other.rate() + RATE_ERROR).powi(self.consecutive.into());
        by_chance.max(by_rate.min(run / UNLIKELY_RUN))
    }
}
