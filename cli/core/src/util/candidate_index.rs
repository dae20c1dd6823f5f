//! An index that finds workloads by a selector, and selectors by a workload's labels.
//!
//! A lookup returns candidates: all items that can match, and few others. The caller then evaluates
//! the exact relation. A key that appears several times, as for the operator `In`, has any of its
//! values.

use std::collections::BTreeMap;

/// The values of each key.
type LabelValues<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// Items with labels, by namespace. Lookups return them in the order of their insertion.
#[derive(Debug)]
pub struct CandidateIndex<T> {
    items: Vec<T>,
    /// By namespace, and then by the keys. A namespace usually has few distinct sets of keys.
    groups: BTreeMap<String, BTreeMap<Vec<String>, KeyGroup>>,
}

/// The positions of the items that have the same keys.
#[derive(Debug, Default)]
struct KeyGroup {
    all: Vec<usize>,
    /// By key, and then by value.
    by_label: BTreeMap<String, BTreeMap<String, Vec<usize>>>,
}

/// The keys that an item must share with the labels of a lookup.
#[derive(Clone, Copy)]
enum SharedKeys {
    OfLookup,
    OfItem,
    Any,
}

impl<T> Default for CandidateIndex<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            groups: BTreeMap::new(),
        }
    }
}

impl<T> CandidateIndex<T> {
    pub fn insert<'l>(
        &mut self,
        namespace: &str,
        labels: impl IntoIterator<Item = (&'l str, &'l str)>,
        item: T,
    ) {
        let position = self.items.len();
        self.items.push(item);

        let labels = by_key(labels);
        let keys = labels.keys().map(|key| (*key).to_owned()).collect();
        let groups = self.groups.entry(namespace.to_owned()).or_default();
        let group = groups.entry(keys).or_default();
        group.all.push(position);
        for (key, values) in labels {
            let by_value = group.by_label.entry(key.to_owned()).or_default();
            for value in values {
                by_value.entry(value.to_owned()).or_default().push(position);
            }
        }
    }

    /// Returns at least the workloads that have all labels of a selector.
    pub fn selected_by<'l>(
        &self,
        namespace: &str,
        selector: impl IntoIterator<Item = (&'l str, &'l str)>,
    ) -> Vec<&T> {
        self.search(namespace, &by_key(selector), SharedKeys::OfLookup)
    }

    /// Returns at least the selectors that require nothing but some of a workload's labels.
    pub fn selecting<'l>(
        &self,
        namespace: &str,
        labels: impl IntoIterator<Item = (&'l str, &'l str)>,
    ) -> Vec<&T> {
        self.search(namespace, &by_key(labels), SharedKeys::OfItem)
    }

    /// Returns at least the selectors that can match the same workload as another.
    pub fn intersecting<'l>(
        &self,
        namespace: &str,
        selector: impl IntoIterator<Item = (&'l str, &'l str)>,
    ) -> Vec<&T> {
        self.search(namespace, &by_key(selector), SharedKeys::Any)
    }

    fn search(&self, namespace: &str, labels: &LabelValues<'_>, required: SharedKeys) -> Vec<&T> {
        let mut positions = Vec::<usize>::new();
        for (keys, group) in self.groups.get(namespace).into_iter().flatten() {
            // For each shared key, the items that have each of its values.
            let mut shared = Vec::<Vec<&Vec<usize>>>::new();
            for (key, values) in labels {
                if let Some(by_value) = group.by_label.get(*key) {
                    let lists = values.iter().filter_map(|value| by_value.get(*value));
                    shared.push(lists.collect());
                }
            }
            let has_keys = match required {
                SharedKeys::OfLookup => shared.len() == labels.len(),
                SharedKeys::OfItem => shared.len() == keys.len(),
                SharedKeys::Any => true,
            };
            if has_keys {
                let size =
                    |lists: &Vec<&Vec<usize>>| lists.iter().map(|it| it.len()).sum::<usize>();
                let rarest = shared.into_iter().min_by_key(size);
                positions.extend(
                    rarest
                        .unwrap_or_else(|| vec![&group.all])
                        .into_iter()
                        .flatten(),
                );
            }
        }
        positions.sort_unstable();
        positions.dedup();
        Vec::from_iter(positions.into_iter().map(|position| &self.items[position]))
    }
}

fn by_key<'l>(labels: impl IntoIterator<Item = (&'l str, &'l str)>) -> LabelValues<'l> {
    let mut values = LabelValues::new();
    for (key, value) in labels {
        values.entry(key).or_default().push(value);
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses labels that are written as `key=value key=value`.
    fn labels(text: &str) -> impl Iterator<Item = (&str, &str)> {
        text.split(' ').filter_map(|label| label.split_once('='))
    }

    #[test]
    fn a_lookup_finds_every_match_and_skips_the_items_that_share_only_a_common_label() {
        let mut index = CandidateIndex::default();
        for item in [
            "app=a team=x",
            "app=b team=x",
            "app=a app=c",
            "name=a",
            "team=x",
            "",
        ] {
            index.insert("shop", labels(item), item);
            index.insert("bank", labels(item), "of another namespace");
        }
        let check = |found: Vec<&&str>, expected: &[&str]| {
            assert_eq!(Vec::from_iter(found.into_iter().copied()), expected);
        };
        check(
            index.selected_by("shop", labels("app=a team=x")),
            &["app=a team=x"],
        );
        check(
            index.selected_by("shop", labels("app=b app=c")),
            &["app=b team=x", "app=a app=c"],
        );
        check(
            index.selecting("shop", labels("app=a team=x zone=1")),
            &["app=a team=x", "app=a app=c", "team=x", ""],
        );
        check(
            index.intersecting("shop", labels("app=b")),
            &["app=b team=x", "name=a", "team=x", ""],
        );
        assert_eq!(index.selected_by("shop", labels("")).len(), 6);
        check(index.selected_by("absent", labels("")), &[]);
    }
}
