//! Which workload of a host a user's connections belong to. Pure.

use std::ops::RangeInclusive;

/// Users by number, each of one workload.
#[derive(Debug, Clone, Default)]
pub struct UidMap {
    /// The lowest first; no two meet.
    ranges: Vec<(RangeInclusive<u32>, usize)>,
}

impl UidMap {
    /// The users of each workload, by its place. No two have users in common: the configuration has seen to that.
    pub fn new<'a>(workloads: impl Iterator<Item = &'a [RangeInclusive<u32>]>) -> Self {
        let entries = workloads
            .enumerate()
            .flat_map(|(index, ranges)| ranges.iter().map(move |range| (range.clone(), index)));
        let mut ranges: Vec<_> = entries.collect();
        ranges.sort_by_key(|(range, _)| *range.start());
        Self { ranges }
    }

    /// The workload whose user it is.
    pub fn workload_for(&self, uid: u32) -> Option<usize> {
        let after = self
            .ranges
            .partition_point(|(range, _)| *range.start() <= uid);
        let (range, index) = &self.ranges[..after].last()?;
        range.contains(&uid).then_some(*index)
    }

    /// Whether any user is claimed.
    pub fn has_entries(&self) -> bool {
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
