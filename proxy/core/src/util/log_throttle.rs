//! Rate limiting for repeated log messages. Pure: the time is an argument.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum time between two messages with the same key.
const INTERVAL: Duration = Duration::from_secs(60);
/// The number of keys tracked. With more keys in one interval, some messages are logged twice.
const MAX_KEYS: usize = 256;

/// A per-key rate limiter for log messages.
#[derive(Debug, Default)]
pub struct LogThrottle<K> {
    last_logged: Mutex<HashMap<K, Instant>>,
}

impl<K: Eq + Hash> LogThrottle<K> {
    /// Returns whether to log the message with this key, and if so records the time.
    pub fn should_log(&self, key: K, now: Instant) -> bool {
        let mut last_logged = self.last_logged.lock();
        if last_logged
            .get(&key)
            .is_some_and(|last| now < *last + INTERVAL)
        {
            return false;
        }
        if last_logged.len() >= MAX_KEYS {
            last_logged.clear();
        }
        last_logged.insert(key, now);
        true
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_key_is_logged_once_a_minute() {
        let throttle = LogThrottle::default();
        let start = Instant::now();
        assert!(throttle.should_log(7, start));
        assert!(!throttle.should_log(7, start + INTERVAL / 2));
        assert!(
            throttle.should_log(8, start + INTERVAL / 2),
            "a different key"
        );
        assert!(throttle.should_log(7, start + INTERVAL));
        for key in 1_000..3_000 {
            throttle.should_log(key, start);
        }
        assert!(throttle.last_logged.lock().len() <= MAX_KEYS);
    }
}
