//! Exponential backoff between retries. The caller sleeps.

use std::time::Duration;

/// The backoff state of one retried operation. A constant can hold the initial state.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    base: Duration,
    max: Duration,
    factor: u32,
    /// The failures since the last reset.
    failures: u32,
    has_jitter: bool,
}

impl Backoff {
    /// Creates a backoff whose first delay is `base`. The delay then doubles, up to `max`.
    pub const fn new(base: Duration, max: Duration) -> Self {
        Self {
            base,
            max,
            factor: 2,
            failures: 0,
            has_jitter: false,
        }
    }

    /// Like [`Self::new`], but each delay is a random part of that, so that ten thousand proxies
    /// do not reconnect at once.
    pub const fn jittered(base: Duration, max: Duration) -> Self {
        Self {
            has_jitter: true,
            ..Self::new(base, max)
        }
    }

    /// Multiplies the delay by `factor` instead of doubling it.
    pub const fn with_factor(self, factor: u32) -> Self {
        Self { factor, ..self }
    }

    /// Returns the delay without jitter after a number of failures in a row, which is at least 1.
    /// For callers that store the number themselves.
    pub fn delay_after(&self, failures: u32) -> Duration {
        let growth = self.factor.saturating_pow(failures.saturating_sub(1));
        self.base.saturating_mul(growth).min(self.max())
    }

    /// Returns the next delay.
    pub fn next_delay(&mut self) -> Duration {
        self.advance(if self.has_jitter { rand::random() } else { 1.0 })
    }

    /// Counts a failure, and returns `fraction` (0 to 1) of its delay.
    fn advance(&mut self, fraction: f64) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.delay_after(self.failures).mul_f64(fraction)
    }

    /// Returns the upper bound of all delays.
    pub fn max(&self) -> Duration {
        self.max.max(self.base)
    }

    /// Resets the delay range after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_doubles_up_to_its_maximum() {
        let check = |base, max, fraction, expected: [u128; 6]| {
            let mut backoff = Backoff::new(Duration::from_millis(base), Duration::from_millis(max));
            let delays = expected.map(|_| backoff.advance(fraction).as_millis());
            assert_eq!(delays, expected);
        };
        check(25, 250, 1.0, [25, 50, 100, 200, 250, 250]);
        check(25, 250, 0.5, [12, 25, 50, 100, 125, 125]);
        check(25, 10, 1.0, [25; 6]);
        check(0, 0, 1.0, [0; 6]);
    }

    #[test]
    fn delays_grow_to_the_maximum_and_reset() {
        let mut backoff = Backoff::jittered(Duration::from_millis(100), Duration::from_secs(1));
        let mut longest = Duration::ZERO;
        for attempt in 0..200u32 {
            let delay = backoff.next_delay();
            let range = Duration::from_millis(100 * 2u64.pow(attempt.min(10)));
            assert!(delay <= range.min(Duration::from_secs(1)));
            longest = longest.max(delay);
        }
        assert!(longest > Duration::from_millis(500), "{longest:?}");
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_millis(100));
    }
}
