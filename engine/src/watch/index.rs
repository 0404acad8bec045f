//! Finds the watcher groups whose range contains a key. Single keys and short prefixes are in hash
//! maps, with one lookup per prefix length in use. All other ranges are in an interval tree.

use std::collections::BTreeMap;

use bytes::Bytes;
use hashbrown::HashMap;
use smallvec::SmallVec;

use crate::limits::WATCH_PREFIX_BYTES_MAX;
use crate::mvcc::{End, KeyRange};
use crate::types::SeededHasher;
use crate::watch::interval_tree::IntervalTree;

type Groups = SmallVec<usize, 2>;

/// An index over the key ranges of a hub's groups.
pub(super) struct Index {
    exact: HashMap<Bytes, Groups, SeededHasher>,
    prefixes: HashMap<Bytes, Groups, SeededHasher>,
    /// The number of indexed prefixes of each length.
    prefix_lengths: BTreeMap<usize, usize>,
    ranges: IntervalTree,
}

enum Shape {
    Exact,
    Prefix,
    Range,
}

fn shape(range: &KeyRange) -> Shape {
    match &range.end {
        End::Single => Shape::Exact,
        // Every prefix length in use costs one hash per event, so long prefixes go in the tree.
        End::Before(end)
            if range.start.len() <= WATCH_PREFIX_BYTES_MAX && is_prefix(&range.start, end) =>
        {
            Shape::Prefix
        }
        _ => Shape::Range,
    }
}

/// True if the range from `start` to `end` holds exactly the keys with the prefix `start`.
fn is_prefix(start: &[u8], end: &[u8]) -> bool {
    let Some(last) = start.iter().rposition(|byte| *byte != 0xff) else { return false };
    // A `start` that ends in 0xff is treated as a general range.
    last + 1 == start.len()
        && end.len() == start.len()
        && end[..last] == start[..last]
        && end[last] == start[last] + 1
}

impl Index {
    pub(super) fn new(hasher: SeededHasher) -> Index {
        Index {
            exact: HashMap::with_hasher(hasher),
            prefixes: HashMap::with_hasher(hasher),
            prefix_lengths: BTreeMap::new(),
            ranges: IntervalTree::default(),
        }
    }

    pub(super) fn insert(&mut self, range: &KeyRange, group: usize) {
        match shape(range) {
            Shape::Exact => self.exact.entry(range.start.clone()).or_default().push(group),
            Shape::Prefix => {
                let groups = self.prefixes.entry(range.start.clone()).or_default();
                if groups.is_empty() {
                    *self.prefix_lengths.entry(range.start.len()).or_insert(0) += 1;
                }
                groups.push(group);
            }
            Shape::Range => self.ranges.insert(range.start.clone(), range.end.clone(), group),
        }
    }

    pub(super) fn remove(&mut self, range: &KeyRange, group: usize) {
        match shape(range) {
            Shape::Exact => {
                let groups = self.exact.get_mut(&range.start).expect("a group is indexed");
                groups.retain(|member| *member != group);
                if groups.is_empty() {
                    self.exact.remove(&range.start);
                }
            }
            Shape::Prefix => {
                let groups = self.prefixes.get_mut(&range.start).expect("a group is indexed");
                groups.retain(|member| *member != group);
                if groups.is_empty() {
                    self.prefixes.remove(&range.start);
                    let length = range.start.len();
                    let count = self.prefix_lengths.get_mut(&length).expect("lengths are counted");
                    *count -= 1;
                    if *count == 0 {
                        self.prefix_lengths.remove(&length);
                    }
                }
            }
            Shape::Range => self.ranges.remove(&range.start, group),
        }
    }

    /// The most lookups that [`Index::matching`] makes for one key.
    pub(super) fn lookups_max(&self) -> usize {
        2 + self.prefix_lengths.len()
    }

    /// Appends to `out` the groups whose range contains `key`.
    pub(super) fn matching(&self, key: &[u8], out: &mut Vec<usize>) {
        if let Some(groups) = self.exact.get(key) {
            out.extend_from_slice(groups);
        }
        for length in self.prefix_lengths.range(..=key.len()).map(|(length, _)| *length) {
            if let Some(groups) = self.prefixes.get(&key[..length]) {
                out.extend_from_slice(groups);
            }
        }
        self.ranges.matching(key, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Long prefixes must not cost one hash per length for each written key. Otherwise one client
    /// with thousands of long prefixes could stall the shard for seconds.
    #[test]
    fn long_prefixes_use_the_interval_tree() {
        let mut index = Index::new(SeededHasher(1));
        let long = "p".repeat(4 * WATCH_PREFIX_BYTES_MAX);
        let ranges: Vec<KeyRange> = (1..=long.len())
            .map(|length| {
                let end = format!("{}q", &long[..length - 1]);
                KeyRange::from_wire(&Bytes::from(long[..length].to_owned()), &Bytes::from(end))
            })
            .collect();
        for (group, range) in ranges.iter().enumerate() {
            index.insert(range, group);
        }
        assert_eq!(index.prefix_lengths.len(), WATCH_PREFIX_BYTES_MAX);
        let key = &long[..2 * WATCH_PREFIX_BYTES_MAX];
        let mut found = Vec::new();
        index.matching(key.as_bytes(), &mut found);
        found.sort_unstable();
        assert_eq!(found, (0..key.len()).collect::<Vec<_>>());
        for (group, range) in ranges.iter().enumerate() {
            index.remove(range, group);
        }
        found.clear();
        index.matching(key.as_bytes(), &mut found);
        assert!(found.is_empty() && index.prefix_lengths.is_empty());
    }
}
