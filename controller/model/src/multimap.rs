//! Maps from a key to a set of values, for the mesh's derived indexes.

use imbl::{OrdMap, OrdSet};

/// A map without empty sets, so that an index does not depend on the history of the mesh.
pub(super) type MultiMap<K, V> = OrdMap<K, OrdSet<V>>;

/// Adds `value` under each of the keys.
pub(super) fn insert<K: Ord + Clone, V: Ord + Clone>(
    map: &mut MultiMap<K, V>,
    keys: impl IntoIterator<Item = K>,
    value: &V,
) {
    for key in keys {
        map.entry(key).or_default().insert(value.clone());
    }
}

/// Removes `value` from each of the keys.
pub(super) fn remove<K: Ord + Clone, V: Ord + Clone>(
    map: &mut MultiMap<K, V>,
    keys: impl IntoIterator<Item = K>,
    value: &V,
) {
    for key in keys {
        let mut values = map.remove(&key).unwrap_or_default();
        values.remove(value);
        if !values.is_empty() {
            map.insert(key, values);
        }
    }
}
