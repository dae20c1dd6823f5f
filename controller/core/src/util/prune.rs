//! Keeps a hash table of short-lived entries at the size of those that are live.

use std::collections::HashMap;
use std::hash::Hash;

/// Removes the entries that are no longer live, if the table has `limit` entries or would have to
/// grow. Call it before an insertion. The cost is constant on average, below the limit.
pub fn prune_before_growth<K: Eq + Hash, V>(
    table: &mut HashMap<K, V>,
    limit: usize,
    is_live: impl Fn(&mut V) -> bool,
) {
    if table.len() < table.capacity().min(limit) {
        return;
    }
    table.retain(|_, value| is_live(value));
    let capacity = limit.min(2 * table.len());
    table.shrink_to(capacity);
    table.reserve(capacity.saturating_sub(table.len()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_follows_its_live_entries_and_not_its_limit() {
        let mut table = HashMap::new();
        for now in 0..20_000 {
            // A burst is followed by a long time in which ten entries are live.
            let lifetime = if now < 2_000 { 2_000 } else { 10 };
            prune_before_growth(&mut table, 16_384, |inserted| now - *inserted < lifetime);
            table.insert(now, now);
        }
        assert!(table.capacity() < 64, "{}", table.capacity());
        assert!((19_990..20_000).all(|key| table.contains_key(&key)));
    }
}
