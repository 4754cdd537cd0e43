//! A map from disjoint ranges of a file to values. Pure.

use dfs_proto::extent::FileRange;
use std::collections::BTreeMap;

/// The end and the value of each range, by its start.
#[derive(Debug)]
pub(crate) struct RangeMap<T>(BTreeMap<u64, (u64, T)>);

impl<T> Default for RangeMap<T> {
    fn default() -> Self {
        RangeMap(BTreeMap::new())
    }
}

impl<T: Clone> RangeMap<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (FileRange, &T)> {
        self.within(FileRange::of(0, u64::MAX))
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.values_mut().map(|(_, value)| value)
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(&T) -> bool) {
        self.0.retain(|_, (_, value)| keeps(value));
    }

    /// Returns the entries in order, clipped to `range`.
    pub(crate) fn within(&self, range: FileRange) -> impl Iterator<Item = (FileRange, &T)> {
        let before = self.0.range(..range.start).next_back();
        let all = before
            .into_iter()
            .chain(self.0.range(range.start..range.end));
        all.map(move |(&start, &(end, ref value))| (FileRange { start, end }.overlap(range), value))
            .filter(|(part, _)| !part.is_empty())
    }

    pub(crate) fn insert(&mut self, range: FileRange, value: T) {
        self.remove(range);
        self.0.insert(range.start, (range.end, value));
    }

    pub(crate) fn remove(&mut self, range: FileRange) {
        while let Some((&start, &(end, _))) = self.0.range(..range.end).next_back()
            && end > range.start
            && !range.is_empty()
        {
            let (_, value) = self.0.remove(&start).expect("was just found");
            if end > range.end {
                self.0.insert(range.end, (end, value.clone()));
            }
            if start < range.start {
                self.0.insert(start, (range.start, value));
            }
        }
    }
}

/// Returns the parts of `range` between those that are `taken`, which lie inside it in order.
pub(super) fn gaps(range: FileRange, taken: impl Iterator<Item = FileRange>) -> Vec<FileRange> {
    let mut at = range.start;
    let all = taken
        .chain([FileRange::of(range.end, 0)])
        .map(|next| FileRange {
            start: std::mem::replace(&mut at, next.end),
            end: next.start,
        });
    all.filter(|gap| !gap.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_range_map_agrees_with_a_map_of_bytes(
            steps in prop::collection::vec((0u64..40, 1u64..20, prop::option::of(0u8..9)), 0..12),
            (start, len) in (0u64..40, 0u64..30),
        ) {
            let (mut map, mut oracle) = (RangeMap::default(), BTreeMap::new());
            for (at, len, value) in steps {
                match value {
                    Some(value) => map.insert(FileRange::of(at, len), value),
                    None => map.remove(FileRange::of(at, len)),
                }
                oracle.extend((at..at + len).map(|at| (at, value)));
            }
            let range = FileRange::of(start, len);
            let free = gaps(range, map.within(range).map(|(part, _)| part));
            let parts = map.within(range).map(|(part, value)| (part, Some(*value)));
            let parts = parts.chain(free.into_iter().map(|gap| (gap, None)));
            let mut found = Vec::from_iter(parts.flat_map(|(part, value)| (part.start..part.end).map(move |at| (at, value))));
            found.sort_unstable();
            let wanted = (start..start + len).map(|at| (at, oracle.get(&at).copied().flatten()));
            prop_assert_eq!(found, Vec::from_iter(wanted));
        }
    }
}
