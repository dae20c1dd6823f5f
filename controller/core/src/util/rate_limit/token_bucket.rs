//! The token bucket behind every rate limit in the controller. Pure: time is an argument.

use std::time::{Duration, Instant};

/// The size and fill rate of a token bucket, as in Envoy's `TokenBucket`.
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    /// The tokens in a full bucket.
    pub burst: u32,
    /// The tokens added at the end of each interval. At least 1.
    pub tokens_per_fill: u32,
    pub interval: Duration,
}

impl Rate {
    /// Allows a burst, and then one token each `interval`.
    pub const fn new(burst: u32, interval: Duration) -> Self {
        Self {
            burst,
            tokens_per_fill: 1,
            interval,
        }
    }
}

/// The state of a token bucket, which is full by default.
#[derive(Debug, Default)]
pub struct TokenBucket {
    /// The tokens missing from a full bucket. Reservations can raise it above the burst.
    used: u32,
    /// The start of the current interval. The first one starts when a full bucket is used.
    filled_at: Option<Instant>,
}

impl TokenBucket {
    /// Creates a bucket that holds only `tokens` at `now`.
    pub const fn with_tokens(tokens: u32, rate: Rate, now: Instant) -> Self {
        Self {
            used: rate.burst.saturating_sub(tokens),
            filled_at: Some(now),
        }
    }

    /// Takes a token, or returns the time until one is available. A failed attempt costs nothing.
    pub fn try_acquire(&mut self, rate: Rate, now: Instant) -> Result<(), Duration> {
        let wait = self.wait(rate, now);
        if !wait.is_zero() {
            return Err(wait);
        }
        self.used += 1;
        Ok(())
    }

    /// Takes a token even if the bucket is empty, and returns how long to wait before using it.
    pub(crate) fn reserve(&mut self, rate: Rate, now: Instant) -> Duration {
        let wait = self.wait(rate, now);
        self.used += 1;
        wait
    }

    /// Returns a token that was not used.
    pub(crate) const fn refund(&mut self) {
        self.used = self.used.saturating_sub(1);
    }

    pub(crate) fn is_full(&mut self, rate: Rate, now: Instant) -> bool {
        self.refill(rate, now);
        self.used == 0
    }

    /// Returns the time until a token is available.
    fn wait(&mut self, rate: Rate, now: Instant) -> Duration {
        let filled_at = self.refill(rate, now);
        let Some(debt) = self.used.checked_sub(rate.burst) else {
            return Duration::ZERO;
        };
        let fills = debt / rate.tokens_per_fill + 1;
        (filled_at + rate.interval * fills).saturating_duration_since(now)
    }

    /// Adds the tokens of all completed intervals, and returns the start of the current one.
    fn refill(&mut self, rate: Rate, now: Instant) -> Instant {
        let since = self.filled_at.unwrap_or(now);
        let elapsed = now.saturating_duration_since(since);
        let fills = elapsed.as_nanos() / rate.interval.as_nanos().max(1);
        let fills = u32::try_from(fills).unwrap_or(u32::MAX);
        let added = fills.saturating_mul(rate.tokens_per_fill);
        self.used = self.used.saturating_sub(added);
        let start = if self.used == 0 {
            now
        } else {
            since + rate.interval * fills
        };
        *self.filled_at.insert(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(100);

    /// Empties a bucket at each time, in milliseconds, and compares the number of tokens taken.
    #[track_caller]
    fn check(rate: Rate, expected: &[(u64, usize)]) {
        let (mut bucket, start) = (TokenBucket::default(), Instant::now());
        for &(millis, tokens) in expected {
            let now = start + Duration::from_millis(millis);
            let taken = (0..100).filter(|_| bucket.try_acquire(rate, now).is_ok());
            assert_eq!(taken.count(), tokens, "at {millis} ms");
        }
    }

    #[test]
    fn partial_intervals_carry_over_and_tokens_are_capped_at_the_burst() {
        let expected = [(0, 3), (99, 0), (150, 1), (200, 1), (9_000, 3)];
        check(Rate::new(3, INTERVAL), &expected);
    }

    #[test]
    fn burst_of_one_is_a_minimum_interval() {
        let expected = [(0, 1), (150, 1), (249, 0), (250, 1)];
        check(Rate::new(1, INTERVAL), &expected);
    }

    #[test]
    fn complete_refill_is_a_fixed_window() {
        let rate = Rate {
            tokens_per_fill: 5,
            ..Rate::new(5, INTERVAL)
        };
        check(rate, &[(0, 5), (99, 0), (150, 5), (249, 0), (250, 5)]);
    }

    #[test]
    fn reservations_allow_a_burst_then_the_rate() {
        let (rate, now) = (Rate::new(3, INTERVAL), Instant::now());
        let mut bucket = TokenBucket::default();
        let delays = [(); 5].map(|()| bucket.reserve(rate, now).as_millis());
        assert_eq!([0, 0, 0, 100, 200], delays);
        assert!(bucket.reserve(rate, now + Duration::from_secs(1)).is_zero());
    }
}
