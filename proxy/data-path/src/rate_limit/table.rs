//! The bounded table of one limit's token buckets.
//!
//! It has two generations, which approximates LRU eviction. A key that is used moves to the current
//! generation. When that is full, the previous one is evicted. A flood of new keys therefore does
//! not reset the bucket of a client that keeps sending.

use super::bucket::TokenBucket;
use prometheus_client::metrics::counter::Counter;
use std::collections::HashMap;
use std::sync::Arc;

/// The keys in one generation. Two full generations take 1.6 MiB, and 1.3 MiB more with
/// quotas.
pub(super) const GENERATION_SIZE: usize = 10_000;

#[derive(Debug)]
pub(super) struct BucketTable {
    current: HashMap<u64, TokenBucket>,
    previous: HashMap<u64, TokenBucket>,
    evicted: Arc<Counter>,
}

impl BucketTable {
    pub(super) fn new(evicted: Arc<Counter>) -> Self {
        Self {
            current: HashMap::new(),
            previous: HashMap::new(),
            evicted,
        }
    }

    /// Returns the bucket of a key. If there is none, inserts the one that `create` returns.
    pub(super) fn get_or_insert(
        &mut self,
        key: u64,
        create: impl FnOnce() -> TokenBucket,
    ) -> &mut TokenBucket {
        if self.current.len() >= GENERATION_SIZE && !self.current.contains_key(&key) {
            let bucket = self.previous.remove(&key).unwrap_or_else(create);
            self.evicted.inc_by(self.previous.len() as u64);
            self.previous.clear();
            std::mem::swap(&mut self.current, &mut self.previous);
            return self.current.entry(key).or_insert(bucket);
        }
        let previous = &mut self.previous;
        let entry = self.current.entry(key);
        entry.or_insert_with(|| previous.remove(&key).unwrap_or_else(create))
    }

    /// Returns the bucket of a key, without counting that as a use.
    pub(super) fn get_mut(&mut self, key: u64) -> Option<&mut TokenBucket> {
        self.current.get_mut(&key).or(self.previous.get_mut(&key))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&u64, &TokenBucket)> {
        self.current.iter().chain(&self.previous)
    }
}
