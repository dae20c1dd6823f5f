//! A large table of values by resource name, which a change searches by [`NamePattern`].

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use super::invalidation::NamePattern;

/// A hash map whose names are also kept sorted, for searches by prefix. A new stream looks up
/// hundreds of names, and in a tree of a large mesh each lookup would take a dozen cache misses.
#[derive(Debug)]
pub(super) struct NameTable<V> {
    values: HashMap<Arc<str>, V>,
    sorted: BTreeSet<Arc<str>>,
}

impl<V> Default for NameTable<V> {
    fn default() -> Self {
        Self {
            values: HashMap::new(),
            sorted: BTreeSet::new(),
        }
    }
}

impl<V> NameTable<V> {
    pub(super) fn get(&self, name: &str) -> Option<&V> {
        self.values.get(name)
    }

    pub(super) fn get_mut(&mut self, name: &str) -> Option<&mut V> {
        self.values.get_mut(name)
    }

    pub(super) fn insert(&mut self, name: Arc<str>, value: V) {
        self.sorted.insert(name.clone());
        self.values.insert(name, value);
    }

    pub(super) fn get_or_default(&mut self, name: Arc<str>) -> &mut V
    where
        V: Default,
    {
        self.values.entry(name).or_insert_with_key(|name| {
            self.sorted.insert(name.clone());
            V::default()
        })
    }

    pub(super) fn remove(&mut self, name: &str) {
        if self.values.remove(name).is_some() {
            self.sorted.remove(name);
        }
    }

    /// Returns the values whose names match.
    pub(super) fn matching(&self, pattern: &NamePattern) -> impl Iterator<Item = &V> {
        let names = self.matching_names(pattern).into_iter();
        names.filter_map(|name| self.get(&name))
    }

    pub(super) fn remove_matching(&mut self, pattern: &NamePattern) {
        for name in self.matching_names(pattern) {
            self.remove(&name);
        }
    }

    fn matching_names(&self, pattern: &NamePattern) -> Vec<Arc<str>> {
        match pattern {
            NamePattern::Exact(name) => {
                let found = self.values.get_key_value(name.as_str());
                Vec::from_iter(found.map(|(name, _)| name.clone()))
            }
            NamePattern::Prefix(prefix) => {
                let from_prefix = (Bound::Included(prefix.as_str()), Bound::Unbounded);
                let names = self.sorted.range::<str, _>(from_prefix);
                let matching = names.take_while(|name| name.starts_with(prefix.as_str()));
                matching.cloned().collect()
            }
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty() && self.sorted.is_empty()
    }
}
