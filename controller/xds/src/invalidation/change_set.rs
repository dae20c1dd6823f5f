//! A published change, in the form in which streams match it against their resources.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use xds_api::type_url::TypeUrl;

use super::{Invalidation, InvalidationKey, NamePattern};
use crate::scope::Dialect;
use controller_model::Name;

type PatternsByType = Vec<(TypeUrl, NamePattern)>;

/// One change's invalidation, with name patterns that are computed once and shared by all streams.
#[derive(Debug)]
pub(crate) struct ChangeSet {
    invalidation: Invalidation,
    names: [OnceLock<AffectedIndex>; Dialect::ALL.len()],
}

/// A change's patterns for one dialect, split by audience.
#[derive(Debug, Default)]
struct AffectedIndex {
    shared: PatternsByType,
    /// The affected workloads. Only one client receives a workload's resources, so it computes
    /// those patterns itself.
    workloads: BTreeSet<Name>,
}

/// The patterns of a change that may affect one client.
#[derive(Debug)]
pub(crate) struct AffectedNames<'a> {
    shared: &'a [(TypeUrl, NamePattern)],
    workload: PatternsByType,
}

impl AffectedNames<'_> {
    /// Returns whether the change affects the client's own workload.
    pub(crate) fn includes_workload(&self) -> bool {
        !self.workload.is_empty()
    }

    pub(crate) fn pattern_count(&self) -> usize {
        self.shared.len() + self.workload.len()
    }

    /// Returns whether a pattern matches a resource, in logarithmic time.
    pub(crate) fn contains(&self, kind: TypeUrl, name: &str) -> bool {
        let end = self
            .shared
            .partition_point(|(other, pattern)| (*other, pattern.text()) <= (kind, name));
        let mut candidates = self.shared[..end].last().into_iter().chain(&self.workload);
        candidates.any(|(other, pattern)| *other == kind && pattern.matches(name))
    }

    /// Iterates over all patterns, with their types.
    pub(crate) fn names(&self) -> impl Iterator<Item = &(TypeUrl, NamePattern)> {
        self.shared.iter().chain(&self.workload)
    }
}

impl ChangeSet {
    pub(crate) fn new(invalidation: Invalidation) -> Self {
        Self {
            invalidation,
            names: Default::default(),
        }
    }

    pub(crate) fn invalidation(&self) -> &Invalidation {
        &self.invalidation
    }

    /// Returns the number of keys, as a measure of memory use.
    pub(crate) fn key_count(&self) -> usize {
        match &self.invalidation {
            Invalidation::All => 0,
            Invalidation::Keys(keys) => keys.len(),
        }
    }

    /// Returns whether the change may affect one resource.
    pub(crate) fn affects(&self, dialect: Dialect, kind: TypeUrl, name: &str) -> bool {
        let Invalidation::Keys(keys) = &self.invalidation else {
            return true;
        };
        let mut patterns = keys.iter().flat_map(|key| key.names(dialect));
        patterns.any(|(affected, pattern)| affected == kind && pattern.matches(name))
    }

    /// Returns the patterns that may affect `workload`'s client, or `None` if everything may.
    pub(crate) fn affected_names(
        &self,
        dialect: Dialect,
        workload: &Name,
    ) -> Option<AffectedNames<'_>> {
        let Invalidation::Keys(keys) = &self.invalidation else {
            return None;
        };
        let index = self.names[dialect as usize].get_or_init(|| {
            let mut index = AffectedIndex::default();
            for key in keys {
                match key {
                    InvalidationKey::Workload(owner) => drop(index.workloads.insert(owner.clone())),
                    _ => index.shared.extend(key.names(dialect)),
                }
            }
            normalize(&mut index.shared);
            index
        });
        let affected = index.workloads.get(workload);
        let names = affected.map(|name| InvalidationKey::Workload(name.clone()).names(dialect));
        Some(AffectedNames {
            shared: &index.shared,
            workload: names.unwrap_or_default(),
        })
    }
}

/// Sorts patterns, and drops those that another contains. Only the last pattern that sorts at or
/// before a name can then match it.
fn normalize(patterns: &mut PatternsByType) {
    fn rank((kind, pattern): &(TypeUrl, NamePattern)) -> (TypeUrl, &str, bool) {
        (*kind, pattern.text(), !pattern.is_prefix())
    }
    patterns.sort_unstable_by(|a, b| rank(a).cmp(&rank(b)));
    patterns.dedup_by(|(kind, pattern), (earlier_kind, earlier)| {
        kind == earlier_kind && earlier.matches(pattern.text())
    });
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_search_agrees_with_a_scan(
            patterns in prop::collection::vec((0..2_usize, "[ab]{1,3}", any::<bool>()), 0..12),
            kind in 0..2_usize,
            name in "[ab]{0,4}",
        ) {
            let mut shared = PatternsByType::new();
            let mut expected = false;
            for (index, text, is_prefix) in patterns {
                let create = if is_prefix { NamePattern::Prefix } else { NamePattern::Exact };
                let pattern = create(text);
                expected |= index == kind && pattern.matches(&name);
                shared.push((TypeUrl::ALL[index], pattern));
            }
            normalize(&mut shared);
            let affected = AffectedNames { shared: &shared, workload: Vec::new() };
            prop_assert_eq!(affected.contains(TypeUrl::ALL[kind], &name), expected);
        }
    }
}
