//! Maps from a key to a set of values, for the mesh's derived indexes.

use std::iter::{Chain, Flatten};
use std::sync::Arc;
use std::{option, slice};

use imbl::{OrdMap, OrdSet};

/// The most values in a slice, which every change copies.
const MAX_FEW: usize = 8;

/// A map without empty sets, so that an index does not depend on the history of the mesh.
pub(super) type MultiMap<K, V> = OrdMap<K, ValueSet<V>>;

/// The sorted values of one key. Most keys, such as a pod's address, have a single value, and the
/// smallest tree takes almost a kilobyte. The variant depends only on the number of values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ValueSet<V: Ord> {
    One(V),
    Few(Arc<[V]>),
    Many(OrdSet<V>),
}

impl<V: Ord + Clone> ValueSet<V> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Few(values) => values.len(),
            Self::Many(values) => values.len(),
        }
    }

    pub(crate) fn contains(&self, value: &V) -> bool {
        match self {
            Self::One(only) => only == value,
            Self::Few(values) => values.contains(value),
            Self::Many(values) => values.contains(value),
        }
    }

    pub(crate) fn iter(&self) -> <&Self as IntoIterator>::IntoIter {
        self.into_iter()
    }

    /// Creates a set from at least one value.
    fn from_sorted(mut values: Vec<V>) -> Self {
        match values.len() {
            1 => Self::One(values.remove(0)),
            2..=MAX_FEW => Self::Few(values.into()),
            _ => Self::Many(values.into_iter().collect()),
        }
    }

    fn insert(&mut self, value: &V) {
        let few: &[V] = match self {
            Self::One(only) => slice::from_ref(only),
            Self::Few(values) => values,
            Self::Many(values) => return drop(values.insert(value.clone())),
        };
        if let Err(at) = few.binary_search(value) {
            *self = Self::from_sorted([&few[..at], slice::from_ref(value), &few[at..]].concat());
        }
    }
}

impl<'a, V: Ord> IntoIterator for &'a ValueSet<V> {
    type Item = &'a V;
    type IntoIter = Chain<slice::Iter<'a, V>, Flatten<option::IntoIter<&'a OrdSet<V>>>>;

    fn into_iter(self) -> Self::IntoIter {
        let (few, many): (&[V], _) = match self {
            ValueSet::One(value) => (slice::from_ref(value), None),
            ValueSet::Few(values) => (values, None),
            ValueSet::Many(values) => (&[], Some(values)),
        };
        few.iter().chain(many.into_iter().flatten())
    }
}

/// Adds `value` under each of the keys.
pub(super) fn insert<K: Ord + Clone, V: Ord + Clone>(
    map: &mut MultiMap<K, V>,
    keys: impl IntoIterator<Item = K>,
    value: &V,
) {
    for key in keys {
        match map.get_mut(&key) {
            Some(values) => values.insert(value),
            None => drop(map.insert(key, ValueSet::One(value.clone()))),
        }
    }
}

/// Removes `value` from each of the keys.
pub(super) fn remove<K: Ord + Clone, V: Ord + Clone>(
    map: &mut MultiMap<K, V>,
    keys: impl IntoIterator<Item = K>,
    value: &V,
) {
    for key in keys {
        match map.get_mut(&key) {
            None => {}
            Some(ValueSet::Many(values)) if values.len() > MAX_FEW + 1 => {
                drop(values.remove(value))
            }
            Some(values) => {
                let rest = Vec::from_iter(values.iter().filter(|it| *it != value).cloned());
                if rest.is_empty() {
                    map.remove(&key);
                } else {
                    *values = ValueSet::from_sorted(rest);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    proptest::proptest! {
        #[test]
        fn an_index_is_sorted_and_does_not_depend_on_its_history(steps: Vec<(bool, usize)>) {
            let (mut map, mut expected) = (MultiMap::new(), BTreeSet::new());
            for (is_added, value) in steps {
                let value = value % (2 * MAX_FEW);
                if is_added {
                    insert(&mut map, ["key"], &value);
                    expected.insert(value);
                } else {
                    remove(&mut map, ["key"], &value);
                    expected.remove(&value);
                }
                assert!(map.values().flatten().eq(&expected));
            }
            let mut fresh = MultiMap::new();
            expected.iter().for_each(|it| insert(&mut fresh, ["key"], it));
            assert_eq!(map, fresh);
        }
    }
}
