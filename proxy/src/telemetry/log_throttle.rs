//! How often the log names what is refused again and again.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// One that is refused is named in the log this often; what is refused in between is counted.
const PACE: Duration = Duration::from_secs(60);
/// So many are remembered for that. A host on which more are refused within a minute is told of some of them twice.
const NAMED: usize = 256;

/// When each was named last.
#[derive(Debug, Default)]
pub struct Pace<K> {
    named: Mutex<HashMap<K, Instant>>,
}

impl<K: Eq + Hash> Pace<K> {
    /// Whether it is time to name this one.
    pub fn due(&self, one: K, now: Instant) -> bool {
        let mut named = self.named.lock().unwrap_or_else(PoisonError::into_inner);
        if named.get(&one).is_some_and(|last| now < *last + PACE) {
            return false;
        }
        if named.len() >= NAMED {
            named.clear();
        }
        named.insert(one, now);
        true
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn what_is_refused_is_named_once_a_minute() {
        let pace = Pace::default();
        let start = Instant::now();
        assert!(pace.due(7, start));
        assert!(!pace.due(7, start + PACE / 2));
        assert!(pace.due(8, start + PACE / 2), "another one");
        assert!(pace.due(7, start + PACE));
        for one in 1_000..3_000 {
            pace.due(one, start);
        }
        assert!(pace.named.lock().unwrap().len() <= NAMED);
    }
}
