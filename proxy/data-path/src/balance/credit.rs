//! Bounds the harm of avoiding an endpoint, whatever the capacity of the others is.
//!
//! A skipped turn adds a request to the other endpoints, which can make one request fail there. So
//! their failures are charged to the avoided endpoint, up to one for each skipped turn. If its next
//! request fails, the skipped turns would have failed too, and are repaid. An endpoint without
//! credit keeps its turns.

/// The failures that avoidance may cause before it has prevented any.
const INITIAL: f64 = 8.0;
/// Old savings must not pay for a long harm.
const MAX: f64 = 64.0;
/// The credit for any failure of the endpoint itself, so that it can be avoided again.
const REFILL: f64 = 1.0 / 32.0;
/// The same for a good response.
const RESTORED: f64 = 1.0 / 256.0;

/// Each argument `failures` is the running count of the cluster's failures.
#[derive(Debug, Default)]
pub(super) struct Credit {
    /// The repaid turns minus the charges.
    savings: f64,
    /// The turns that were skipped since the endpoint's last request.
    skipped: u64,
    /// The cluster's failures at that request.
    failures: u64,
}

impl Credit {
    pub(super) fn covers_skip(&self, failures: u64) -> bool {
        INITIAL + self.savings - self.charges(failures) >= 1.0
    }

    pub(super) fn on_skip(&mut self) {
        self.skipped += 1;
    }

    /// Charges the skipped turns when the endpoint gets a request, and returns their number.
    pub(super) fn settle(&mut self, failures: u64) -> u64 {
        self.savings = (self.savings - self.charges(failures)).max(-INITIAL);
        self.failures = failures;
        std::mem::take(&mut self.skipped)
    }

    /// Repays the turns that were skipped before a request that has failed.
    pub(super) fn repay(&mut self, turns: u64) {
        self.savings = MAX.min(self.savings + turns as f64 + REFILL);
    }

    /// Restores spent credit, so that an old incident does not prevent avoidance in the next.
    pub(super) fn on_good_response(&mut self) {
        if self.savings < 0.0 {
            self.savings += RESTORED;
        }
    }

    fn charges(&self, failures: u64) -> f64 {
        // Failures count twice, because with two endpoints a skip moves only half a request.
        self.skipped.min(2 * (failures - self.failures)) as f64
    }
}
