//! Maps UIDs to the workloads of a host. No IO.

use std::ops::RangeInclusive;

/// A map from UID ranges to workload indexes.
#[derive(Debug, Clone, Default)]
pub struct UidMap {
    /// Sorted and disjoint.
    ranges: Vec<(RangeInclusive<u32>, usize)>,
}

impl UidMap {
    /// Builds the map from each workload's UID ranges. Config validation ensures that they are
    /// disjoint.
    pub fn new<'a>(workloads: impl Iterator<Item = &'a [RangeInclusive<u32>]>) -> Self {
        let entries = workloads
            .enumerate()
            .flat_map(|(index, ranges)| ranges.iter().map(move |range| (range.clone(), index)));
        let mut ranges: Vec<_> = entries.collect();
        ranges.sort_by_key(|(range, _)| *range.start());
        Self { ranges }
    }

    /// Returns the index of the workload that `uid` belongs to.
    pub(crate) fn workload_for(&self, uid: u32) -> Option<usize> {
        let after = self
            .ranges
            .partition_point(|(range, _)| *range.start() <= uid);
        let (range, index) = &self.ranges[..after].last()?;
        range.contains(&uid).then_some(*index)
    }

    /// Returns whether any UID is mapped.
    pub(crate) fn has_entries(&self) -> bool {
        !self.ranges.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uid_maps_to_at_most_one_workload() {
        let workloads = [
            vec![1001..=1001, 3000..=3999],
            vec![],
            vec![0..=0, 2000..=2999],
        ];
        let map = UidMap::new(workloads.iter().map(Vec::as_slice));
        let check = |uid, expected| assert_eq!(map.workload_for(uid), expected, "{uid}");
        check(0, Some(2));
        check(1, None);
        check(1000, None);
        check(1001, Some(0));
        check(1002, None);
        check(1999, None);
        check(2000, Some(2));
        check(2999, Some(2));
        check(3000, Some(0));
        check(3999, Some(0));
        check(4000, None);
        check(u32::MAX, None);
        assert_eq!(UidMap::default().workload_for(0), None);
    }
}
