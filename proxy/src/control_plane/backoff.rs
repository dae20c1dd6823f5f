//! Exponential backoff with full jitter, so that ten thousand proxies do not reconnect at once.

use rand::RngExt;
use std::time::Duration;

/// The backoff state of one retried operation.
#[derive(Debug, Clone)]
pub struct Backoff {
    base: Duration,
    max: Duration,
    range: Duration,
}

impl Backoff {
    /// Creates a backoff whose first delay is up to `base`. The range then doubles, up to `max`.
    pub fn new(base: Duration, max: Duration) -> Self {
        Self {
            base,
            max,
            range: base,
        }
    }

    /// Returns the next delay.
    pub fn next_delay(&mut self) -> Duration {
        let delay = rand::rng().random_range(Duration::ZERO..=self.range);
        self.range = (self.range * 2).min(self.max);
        delay
    }

    /// Resets the delay range after a success.
    pub fn reset(&mut self) {
        self.range = self.base;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_to_the_maximum_and_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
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
