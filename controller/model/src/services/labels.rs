//! The labels of instances, and the indexes that find workloads and Services by label.
//!
//! The replicas of a workload have equal labels. The index stores each distinct set once, so a
//! further replica costs one entry however many labels it has.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use crate::Name;
use crate::kinds::fields::metadata::selects;
use crate::multimap::{self, MultiMap};

/// A copy-on-write map of labels. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Labels(Arc<BTreeMap<String, String>>);

impl Deref for Labels {
    type Target = BTreeMap<String, String>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Labels {
    fn deref_mut(&mut self) -> &mut Self::Target {
        Arc::make_mut(&mut self.0)
    }
}

impl From<BTreeMap<String, String>> for Labels {
    fn from(labels: BTreeMap<String, String>) -> Self {
        Self(Arc::new(labels))
    }
}

impl<const N: usize> From<[(String, String); N]> for Labels {
    fn from(labels: [(String, String); N]) -> Self {
        BTreeMap::from(labels).into()
    }
}

impl FromIterator<(String, String)> for Labels {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(labels: I) -> Self {
        BTreeMap::from_iter(labels).into()
    }
}

impl Labels {
    /// Returns the labels as a map of their own.
    pub fn into_map(self) -> BTreeMap<String, String> {
        Arc::unwrap_or_clone(self.0)
    }
}

/// One label in one namespace, as an index key that takes a single allocation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LabelKey(Arc<[u8]>);

impl LabelKey {
    /// A byte that UTF-8 never contains.
    const SEPARATOR: u8 = 0xff;

    fn new(namespace: &str, (key, value): (&String, &String)) -> Self {
        let parts = [namespace.as_bytes(), key.as_bytes(), value.as_bytes()];
        Self(parts.join(&Self::SEPARATOR).into())
    }

    fn all(namespace: &str, labels: &BTreeMap<String, String>) -> impl Iterator<Item = Self> {
        labels.iter().map(move |label| Self::new(namespace, label))
    }
}

/// The labels that some workloads of one namespace have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LabelSet {
    /// Decides most comparisons. The resulting order may differ between binaries, so it must not
    /// leave this module.
    hash: u64,
    content: Arc<(String, Labels)>,
}

impl LabelSet {
    fn new(namespace: &str, labels: Labels) -> Self {
        let content = Arc::new((namespace.to_owned(), labels));
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&content);
        Self { hash, content }
    }

    fn labels(&self) -> &Labels {
        &self.content.1
    }

    fn keys(&self) -> impl Iterator<Item = LabelKey> {
        let (namespace, labels) = &*self.content;
        LabelKey::all(namespace, labels)
    }
}

/// The workloads with each label. Derived, never stored.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LabelIndex {
    sets: MultiMap<LabelKey, LabelSet>,
    members: MultiMap<LabelSet, Arc<Name>>,
}

impl LabelIndex {
    /// Adds a workload. Returns the copy of its labels that its replicas share.
    pub(crate) fn insert(&mut self, name: &Arc<Name>, labels: Labels) -> Labels {
        if labels.is_empty() {
            return labels;
        }
        let mut set = LabelSet::new(&name.namespace, labels);
        match self.members.get_key_value(&set) {
            Some((known, _)) => set = known.clone(),
            None => multimap::insert(&mut self.sets, set.keys(), &set),
        }
        let shared = set.labels().clone();
        multimap::insert(&mut self.members, [set], name);
        shared
    }

    /// Removes a workload that was added with these labels.
    pub(crate) fn remove(&mut self, name: &Arc<Name>, labels: Labels) {
        if labels.is_empty() {
            return;
        }
        let set = LabelSet::new(&name.namespace, labels);
        multimap::remove(&mut self.members, [set.clone()], name);
        if !self.members.contains_key(&set) {
            multimap::remove(&mut self.sets, set.keys(), &set);
        }
    }

    /// Returns the sorted names that a selector matches. An empty selector matches nothing.
    pub(crate) fn select(&self, namespace: &str, selector: &BTreeMap<String, String>) -> Vec<Name> {
        // Start with the rarest label, to compare the others on few candidates.
        let rarest = selector
            .iter()
            .map(|label| self.sets.get(&LabelKey::new(namespace, label)))
            .min_by_key(|sets| sets.map(|sets| sets.len()));
        let candidates = rarest.flatten().into_iter().flatten();
        let mut names: Vec<Name> = candidates
            .filter(|set| selects(selector, set.labels()))
            .filter_map(|set| self.members.get(set))
            .flatten()
            .map(|name| Name::clone(name))
            .collect();
        names.sort();
        names
    }
}

/// The Services whose selector has each label. Unlike a [`LabelIndex`], it holds no copy of the
/// selectors, because few Services share one. Derived, never stored.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SelectorLabelIndex(MultiMap<LabelKey, Arc<Name>>);

impl SelectorLabelIndex {
    pub(crate) fn insert(&mut self, service: &Name, selector: &BTreeMap<String, String>) {
        let keys = LabelKey::all(&service.namespace, selector);
        multimap::insert(&mut self.0, keys, &Arc::new(service.clone()));
    }

    pub(crate) fn remove(&mut self, service: &Name, selector: &BTreeMap<String, String>) {
        let keys = LabelKey::all(&service.namespace, selector);
        multimap::remove(&mut self.0, keys, &Arc::new(service.clone()));
    }

    /// Returns the sorted Services whose selector has all these labels, or none without labels.
    pub(crate) fn select(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Vec<Name> {
        let sets = LabelKey::all(namespace, labels).map(|key| self.0.get(&key));
        let sets: Vec<_> = sets.collect::<Option<_>>().unwrap_or_default();
        let rarest = sets.iter().copied().min_by_key(|services| services.len());
        let candidates = rarest.into_iter().flatten();
        candidates
            .filter(|service| sets.iter().all(|services| services.contains(service)))
            .map(|service| Name::clone(service))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::testing::{TestLog, instance};
    use crate::{AnyObject, Command, Instance, Kind, Mesh, ObjectKey, State};

    /// Returns one of nine sets: each of two keys is absent, or has one of two values.
    fn labels(number: u8) -> Labels {
        let values = [("app", number % 3), ("tier", number / 3 % 3)];
        let present = values.into_iter().filter(|(_, value)| *value > 0);
        present
            .map(|(key, value)| (key.to_owned(), value.to_string()))
            .collect()
    }

    fn change(mesh: &mut Mesh, action: u8, name: &Name, labels: Labels) {
        match action % 4 {
            0 => mesh.remove_instance(name),
            1 => {
                mesh.remove(&ObjectKey::new(Kind::Workload, name.clone()));
            }
            2 => {
                let name = name.clone();
                mesh.put_instance(
                    Instance {
                        name,
                        labels,
                        ..instance("web", 1)
                    },
                    1,
                );
            }
            _ => {
                let json = serde_json::json!({
                    "apiVersion": "maille.dev/v1alpha1", "kind": "Workload", "spec": {},
                    "metadata": {"namespace": name.namespace, "name": name.name, "labels": *labels},
                });
                let workload = AnyObject::from_json(Kind::Workload, &json.to_string());
                *mesh = mesh.with_object(workload.unwrap());
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn selection_equals_a_scan_and_removal_leaves_nothing(steps: Vec<[u8; 4]>) {
            let names = ["a", "b"].map(|it| ["x", "y", "z"].map(|name| Name::new(it, name)));
            let (all, mut mesh) = (names.as_flattened(), Mesh::default());
            for [action, name, set, selector] in steps {
                change(&mut mesh, action, &all[usize::from(name) % all.len()], labels(set));
                let (selector, mut expected) = (labels(selector), names[0].to_vec());
                expected.retain(|name| selects(&selector, &mesh.merged_labels(name)));
                assert_eq!(mesh.select("a", &selector), expected);
            }
            for name in all {
                change(&mut mesh, 0, name, Labels::default());
                change(&mut mesh, 1, name, Labels::default());
            }
            assert_eq!(mesh, Mesh::default());
        }

        #[test]
        fn the_services_with_some_labels_equal_a_scan(selectors: Vec<u8>, wanted: u8) {
            let mut index = SelectorLabelIndex::default();
            let mut expected = Vec::new();
            for (number, selector) in selectors.into_iter().enumerate() {
                let name = Name::new("a", format!("{number:03}"));
                index.insert(&name, &labels(selector));
                if number % 3 == 0 {
                    index.remove(&name, &labels(selector));
                } else if selects(&labels(wanted), &labels(selector)) {
                    expected.push(name);
                }
            }
            assert_eq!(index.select("a", &labels(wanted)), expected);
            assert_eq!(index.select("b", &labels(wanted)), []);
        }
    }

    #[test]
    fn replicas_share_their_labels_also_after_a_snapshot() {
        let mut log = TestLog::new();
        for name in ["web-1", "web-2"] {
            log.run(Command::Register(instance(name, 1)));
        }
        let body = Vec::from_iter(log.state.encode()).concat();
        for state in [&log.state, &State::decode(&body[..]).unwrap()] {
            let entries = state.mesh().instances().values();
            let labels = Vec::from_iter(entries.map(|it| &it.instance.labels.0));
            assert!(Arc::ptr_eq(labels[0], labels[1]));
        }
    }
}
