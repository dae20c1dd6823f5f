//! How often the log names what is refused again and again.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// One that is refused is named in the log this often; what is refused in between is counted.
const INTERVAL: Duration = Duration::from_secs(60);
/// So many are remembered for that. A host on which more are refused within a minute is told of some of them twice.
const MAX_KEYS: usize = 256;

/// When each was named last.
#[derive(Debug, Default)]
pub struct LogThrottle<K> {
    last_logged: Mutex<HashMap<K, Instant>>,
}

impl<K: Eq + Hash> LogThrottle<K> {
    /// Whether it is time to name this one.
    pub fn should_log(&self, key: K, now: Instant) -> bool {
        let mut last_logged = self
            .last_logged
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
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
        assert!(throttle.should_log(8, start + INTERVAL / 2), "another one");
        assert!(throttle.should_log(7, start + INTERVAL));
        for key in 1_000..3_000 {
            throttle.should_log(key, start);
        }
        assert!(throttle.last_logged.lock().unwrap().len() <= MAX_KEYS);
    }
}
