//! The set of keys covered by a transaction's deletes, for detecting conflicts with its puts.

use std::collections::{BTreeMap, BTreeSet};

/// Single keys and disjoint key intervals, borrowed from a request. A lookup costs O(log n).
#[derive(Debug, Default)]
pub(super) struct Deletes<'a> {
    points: BTreeSet<&'a [u8]>,
    /// Maps start to exclusive end. Intervals that overlap or touch are merged.
    intervals: BTreeMap<&'a [u8], &'a [u8]>,
    /// If set, all keys from this one on are covered.
    unbounded_from: Option<&'a [u8]>,
}

impl<'a> Deletes<'a> {
    /// The number of stored single keys and intervals.
    pub(super) fn len(&self) -> usize {
        self.points.len() + self.intervals.len() + usize::from(self.unbounded_from.is_some())
    }

    /// Adds a delete's range. An empty `end` means a single key, and an inverted interval is
    /// ignored. An `end` of `\0` is taken literally, as in etcd's duplicate check, so it is ignored
    /// too.
    pub(super) fn insert(&mut self, start: &'a [u8], end: &'a [u8]) {
        if end.is_empty() {
            self.points.insert(start);
            return;
        }
        if end <= start {
            return;
        }
        // Merge with every interval that touches [start, end).
        let (mut start, mut end) = (start, end);
        while let Some((&found_start, &found_end)) = self.intervals.range(..=end).next_back() {
            if found_end < start {
                break;
            }
            start = start.min(found_start);
            end = end.max(found_end);
            self.intervals.remove(found_start);
        }
        self.intervals.insert(start, end);
    }

    /// Like [`Deletes::insert`], but an `end` of `\0` covers all keys from `start` on, as it does
    /// when the delete is applied.
    pub(super) fn insert_as_applied(&mut self, start: &'a [u8], end: &'a [u8]) {
        if end == [0] {
            self.unbounded_from = Some(self.unbounded_from.map_or(start, |from| from.min(start)));
        } else {
            self.insert(start, end);
        }
    }

    /// Adds all ranges of `other`. This iterates over `other`, so it should be the smaller set.
    pub(super) fn extend(&mut self, other: Deletes<'a>) {
        self.points.extend(other.points);
        for (start, end) in other.intervals {
            self.insert(start, end);
        }
        if let Some(start) = other.unbounded_from {
            self.insert_as_applied(start, &[0]);
        }
    }

    /// True if a delete covers `key`.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.points.contains(key)
            || self.intervals.range(..=key).next_back().is_some_and(|(_, end)| key < *end)
            || self.unbounded_from.is_some_and(|start| start <= key)
    }

    /// True if a delete covers any of `keys`. Iterates over the smaller of the two sets.
    pub(super) fn intersects(&self, keys: &BTreeSet<&[u8]>) -> bool {
        if keys.len() <= self.len() {
            return keys.iter().any(|key| self.contains(key));
        }
        self.points.iter().any(|point| keys.contains(point))
            || self.intervals.iter().any(|(&start, &end)| keys.range(start..end).next().is_some())
            || self.unbounded_from.is_some_and(|start| keys.range(start..).next().is_some())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn word() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0_u8..4, 0..3)
    }

    proptest! {
        /// After any sequence of inserts, a key is covered if and only if one of the ranges has it.
        #[test]
        fn agrees_with_a_list(
            ranges in prop::collection::vec((word(), word()), 0..8),
            split in 0_usize..8,
            keys in prop::collection::btree_set(word(), 0..12),
        ) {
            let mut deletes = Deletes::default();
            let mut other = Deletes::default();
            for (index, (start, end)) in ranges.iter().enumerate() {
                if index < split { &mut deletes } else { &mut other }.insert_as_applied(start, end);
            }
            deletes.extend(other);
            let covers = |key: &[u8]| ranges.iter().any(|(start, end)| match end.as_slice() {
                [] => start == key,
                [0] => start.as_slice() <= key,
                end => start.as_slice() <= key && key < end,
            });
            for key in &keys {
                prop_assert_eq!(deletes.contains(key), covers(key));
            }
            let keys: BTreeSet<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            prop_assert_eq!(deletes.intersects(&keys), keys.iter().any(|key| covers(key)));
        }
    }
}
