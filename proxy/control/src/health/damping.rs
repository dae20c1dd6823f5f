//! Flap damping: a pure state machine that turns probe results into a stable health state.

use super::Health;

/// The health state of one port.
#[derive(Debug)]
pub(super) struct HealthThresholds {
    healthy_after: u32,
    unhealthy_after: u32,
    state: Health,
    consecutive: u32,
}

impl HealthThresholds {
    pub(super) fn new(healthy_after: u32, unhealthy_after: u32) -> Self {
        Self {
            healthy_after,
            unhealthy_after,
            state: Health::Unknown,
            consecutive: 0,
        }
    }

    /// Records a probe result and returns the new state if it changed. An initial success takes
    /// effect immediately, so that a restart loses no traffic.
    pub(super) fn record(&mut self, passed: bool) -> Option<Health> {
        let (observed, needed) = if passed {
            (Health::Healthy, self.healthy_after)
        } else {
            (Health::Unhealthy, self.unhealthy_after)
        };
        if observed == self.state {
            self.consecutive = 0;
            return None;
        }
        // An unknown state cannot flap. A failure may come from an application that is still
        // starting.
        let is_initial_success = passed && self.state == Health::Unknown;
        self.consecutive += 1;
        if self.consecutive < needed && !is_initial_success {
            return None;
        }
        self.consecutive = 0;
        self.state = observed;
        Some(observed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In `results`, `+` is a success and `-` a failure. `expected` has the new state's initial at
    /// each change.
    fn check(results: &str, expected: &str) {
        let mut damping = HealthThresholds::new(2, 3);
        let letter = |result| match damping.record(result == '+') {
            None => '.',
            Some(Health::Healthy) => 'h',
            Some(Health::Unhealthy) => 'u',
            Some(Health::Unknown) => '?',
        };
        let actual: String = results.chars().map(letter).collect();
        assert_eq!(actual, expected, "for {results}");
    }

    #[test]
    fn only_consecutive_results_change_the_state() {
        check("+", "h");
        check("--+", "..h");
        check("---", "..u");
        check("+--+--+---", "h........u");
        check("+---+-++", "h..u...h");
    }
}
