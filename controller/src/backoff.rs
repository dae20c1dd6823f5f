//! Exponential backoff between retries. Pure: the caller sleeps.

use std::time::Duration;

/// A delay that doubles with each failure, up to a maximum.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExponentialBackoff {
    delay: Duration,
    max: Duration,
}

impl ExponentialBackoff {
    pub(crate) const fn new(delay: Duration, max: Duration) -> Self {
        Self { delay, max }
    }

    /// Returns the delay before the next retry, and doubles the following one.
    pub(crate) fn next_delay(&mut self) -> Duration {
        let doubled = self.delay.saturating_mul(2).min(self.max);
        std::mem::replace(&mut self.delay, doubled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_maximum() {
        let mut backoff = ExponentialBackoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let delays = [(); 5].map(|()| backoff.next_delay().as_secs());
        assert_eq!([1, 2, 4, 5, 5], delays);
    }
}
