//! A bounded cache of verified tokens.

use std::collections::HashMap;

/// The limits of one generation, of which the cache has two. A token's claims take a few times its
/// size.
const MAX_TOKENS: usize = 1_024;
const MAX_BYTES: usize = 1 << 20;

/// An approximate LRU cache. When the recent generation is full, it replaces the old one. A hit in
/// the old one moves the token back.
pub(super) struct TokenCache<V> {
    recent: HashMap<Box<[u8]>, V>,
    /// The size of the tokens in `recent`.
    recent_bytes: usize,
    old: HashMap<Box<[u8]>, V>,
}

impl<V: Clone> TokenCache<V> {
    pub(super) fn new() -> Self {
        Self {
            recent: HashMap::new(),
            recent_bytes: 0,
            old: HashMap::new(),
        }
    }

    pub(super) fn get(&mut self, token: &[u8]) -> Option<V> {
        if let Some(value) = self.recent.get(token) {
            return Some(value.clone());
        }
        let value = self.old.remove(token)?;
        self.insert(token, value.clone());
        Some(value)
    }

    pub(super) fn insert(&mut self, token: &[u8], value: V) {
        if self.recent.len() >= MAX_TOKENS || self.recent_bytes + token.len() > MAX_BYTES {
            self.old = std::mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
        self.recent_bytes += token.len();
        self.recent.insert(token.into(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_bounded_and_retains_tokens_in_use() {
        let check = |token_bytes: usize, limit: usize| {
            let mut cache = TokenCache::new();
            cache.insert(b"busy", true);
            for number in 0..3 * limit {
                cache.insert(format!("{number:token_bytes$}").as_bytes(), false);
                assert_eq!(cache.get(b"busy"), Some(true));
                assert!(cache.recent.len() + cache.old.len() <= limit);
            }
        };
        check(10, 2 * MAX_TOKENS);
        check(8_192, 2 * MAX_BYTES / 8_192);
    }
}
