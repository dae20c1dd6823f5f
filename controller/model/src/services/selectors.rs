//! The index that finds the selectors which a set of labels satisfies.
//!
//! Each selector is stored under all its labels, in order, so the sorted keys form a trie. A lookup
//! follows only the branches that its labels spell. A label that a thousand selectors share, such
//! as `app.kubernetes.io/component: web`, therefore costs one step.

use std::collections::BTreeMap;

use crate::multimap::{self, MultiMap};

/// Ends each part of a key. UTF-8 never contains it.
const TERMINATOR: u8 = 0xff;

/// The owners of selectors. An empty selector is found for all labels. Derived, never stored.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SelectorIndex<V: Ord>(MultiMap<Vec<u8>, V>);

impl<V: Ord + Clone> SelectorIndex<V> {
    /// Adds the selector of an owner in a namespace.
    pub fn insert(&mut self, namespace: &str, selector: &BTreeMap<String, String>, owner: &V) {
        multimap::insert(&mut self.0, [key(namespace, selector)], owner);
    }

    pub(crate) fn remove(
        &mut self,
        namespace: &str,
        selector: &BTreeMap<String, String>,
        owner: &V,
    ) {
        multimap::remove(&mut self.0, [key(namespace, selector)], owner);
    }

    /// Returns the owners of a namespace's selectors that require nothing but some of `labels`.
    pub fn matching(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Vec<&V> {
        let mut found = Vec::new();
        let mut branches = vec![(key(namespace, &BTreeMap::new()), labels.iter())];
        while let Some((prefix, mut unused)) = branches.pop() {
            let next = self.0.get_next(&prefix);
            let Some((first, owners)) = next.filter(|(first, _)| first.starts_with(&prefix)) else {
                continue;
            };
            if *first == prefix {
                found.extend(owners);
            }
            while let Some(label) = unused.next() {
                branches.push((with_label(prefix.clone(), label), unused.clone()));
            }
        }
        found
    }
}

fn key(namespace: &str, selector: &BTreeMap<String, String>) -> Vec<u8> {
    let root = [namespace.as_bytes(), &[TERMINATOR]].concat();
    selector.iter().fold(root, with_label)
}

fn with_label(mut key: Vec<u8>, (name, value): (&String, &String)) -> Vec<u8> {
    for part in [name, value] {
        key.extend_from_slice(part.as_bytes());
        key.push(TERMINATOR);
    }
    key
}
