//! Finds the objects whose selector may match a pod, so that no check compares every pod with all.

use std::collections::BTreeMap;

use controller_model::services::selectors::SelectorIndex;

pub(crate) type Labels = BTreeMap<String, String>;

pub(crate) struct PodSelectors<'a, T> {
    objects: &'a [T],
    positions: SelectorIndex<usize>,
}

impl<'a, T> PodSelectors<'a, T> {
    /// `selector_of` returns an object's namespace and the labels that it requires, or `None` if
    /// it selects nothing.
    pub(crate) fn new(
        objects: &'a [T],
        selector_of: impl Fn(&'a T) -> Option<(&'a str, Labels)>,
    ) -> Self {
        let mut positions = SelectorIndex::default();
        for (position, object) in objects.iter().enumerate() {
            if let Some((namespace, labels)) = selector_of(object) {
                positions.insert(namespace, &labels, &position);
            }
        }
        Self { objects, positions }
    }

    /// Returns the objects that require only labels of a pod, in their original order.
    pub(crate) fn matching(&self, namespace: &str, labels: &Labels) -> Vec<&'a T> {
        let mut positions = self.positions.matching(namespace, labels);
        positions.sort_unstable();
        positions.into_iter().map(|it| &self.objects[*it]).collect()
    }
}
