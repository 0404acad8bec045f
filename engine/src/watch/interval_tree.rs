//! An interval tree for the watched ranges that are neither a single key nor a short prefix.
//!
//! The tree is implicit in a vector sorted by range start: the middle node of any slice is the root
//! of that subtree. Changes are batched:
//!
//! ```text
//! insert ─► `unsorted`, searched linearly ──(too many)──► moved to `sorted` by `rebuild`
//! remove ─► node marked `removed` ──(over half of the nodes)──► dropped by `rebuild`
//! ```
//! - IT1: a node's `ends_last` is the node with the greatest range end in its subtree, including
//!   removed nodes.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use crate::limits::WATCH_RANGES_UNSORTED_MIN;
use crate::mvcc::End;

/// The tree is rebuilt when `unsorted` exceeds its minimum by this fraction (1/n) of `sorted`.
const UNSORTED_DIVISOR: usize = 16;

/// The watched ranges, each with its group.
#[derive(Default)]
pub(super) struct IntervalTree {
    sorted: Vec<Node>,
    /// Keyed by group for fast removal: a client that disconnects may remove thousands of ranges.
    unsorted: BTreeMap<usize, (Bytes, End)>,
    removed_count: usize,
}

struct Node {
    start: Bytes,
    end: End,
    group: usize,
    removed: bool,
    /// An index into `sorted`. A copy of that end would make a rebuild several times as slow.
    ends_last: usize,
}

impl IntervalTree {
    pub(super) fn insert(&mut self, start: Bytes, end: End, group: usize) {
        assert!(end != End::Single, "single keys are in the exact map");
        self.unsorted.insert(group, (start, end));
        if self.unsorted.len() > WATCH_RANGES_UNSORTED_MIN + self.sorted.len() / UNSORTED_DIVISOR {
            self.rebuild();
        }
    }

    pub(super) fn remove(&mut self, start: &[u8], group: usize) {
        if self.unsorted.remove(&group).is_some() {
            return;
        }
        let compare =
            |node: &Node| (&node.start[..], node.group, node.removed).cmp(&(start, group, false));
        let at = self.sorted.binary_search_by(compare).expect("a group is indexed");
        self.sorted[at].removed = true;
        self.removed_count += 1;
        if self.removed_count > self.sorted.len() / 2 {
            self.rebuild();
        }
    }

    /// Appends to `out` the groups whose range contains `key`.
    pub(super) fn matching(&self, key: &[u8], out: &mut Vec<usize>) {
        let has_key = |(start, end): &(Bytes, End)| start <= key && is_before(key, end);
        let unsorted = self.unsorted.iter().filter(|(_, range)| has_key(range));
        out.extend(unsorted.map(|(group, _)| *group));
        matching(&self.sorted, &self.sorted, key, out);
    }

    fn rebuild(&mut self) {
        self.sorted.retain(|node| !node.removed);
        self.removed_count = 0;
        let unsorted = std::mem::take(&mut self.unsorted).into_iter();
        self.sorted.extend(unsorted.map(|(group, (start, end))| Node {
            start,
            end,
            group,
            removed: false,
            ends_last: 0,
        }));
        self.sorted.sort_by(|a, b| (&a.start, a.group).cmp(&(&b.start, b.group)));
        let all = 0..self.sorted.len();
        find_ends_last(&mut self.sorted, all);
    }
}

/// Searches `nodes`, a subtree of `all` whose root is its middle node.
fn matching(all: &[Node], nodes: &[Node], key: &[u8], out: &mut Vec<usize>) {
    let Some(root) = nodes.get(nodes.len() / 2) else { return };
    if !is_before(key, &all[root.ends_last].end) {
        return;
    }
    matching(all, &nodes[..nodes.len() / 2], key, out);
    if root.start <= key {
        if !root.removed && is_before(key, &root.end) {
            out.push(root.group);
        }
        matching(all, &nodes[nodes.len() / 2 + 1..], key, out);
    }
}

/// Establishes IT1 for the `subtree` of `all`, and returns its root's `ends_last`.
fn find_ends_last(all: &mut [Node], subtree: Range<usize>) -> Option<usize> {
    if subtree.is_empty() {
        return None;
    }
    let root = subtree.start + subtree.len() / 2;
    let below = [subtree.start..root, root + 1..subtree.end].map(|side| find_ends_last(all, side));
    let later = |a: usize, b: usize| if is_less(&all[a].end, &all[b].end) { b } else { a };
    let last = below.into_iter().flatten().fold(root, later);
    all[root].ends_last = last;
    Some(last)
}

fn is_before(key: &[u8], end: &End) -> bool {
    match end {
        End::Before(end) => key < &end[..],
        End::Unbounded => true,
        End::Single => false,
    }
}

fn is_less(a: &End, b: &End) -> bool {
    match (a, b) {
        (End::Before(a), End::Before(b)) => a.cmp(b) == Ordering::Less,
        (End::Before(_), _) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bytes(number: u8) -> Bytes {
        Bytes::from(vec![b'a' + number / 16, b'a' + number % 16])
    }

    proptest! {
        /// After any inserts and removals, a lookup finds the same groups as a linear scan.
        #[test]
        fn agrees_with_a_linear_scan(
            steps in prop::collection::vec((any::<u8>(), any::<u8>(), any::<bool>()), 1..400),
            keys in prop::collection::vec(any::<u8>(), 20),
        ) {
            let mut ranges = IntervalTree::default();
            let mut model: Vec<(Bytes, End, usize)> = Vec::new();
            for (group, (start, end, is_removal)) in steps.into_iter().enumerate() {
                if is_removal && !model.is_empty() {
                    let (start, _, group) = model.swap_remove(usize::from(end) % model.len());
                    ranges.remove(&start, group);
                    continue;
                }
                let to = if end < 8 { End::Unbounded } else { End::Before(bytes(end)) };
                ranges.insert(bytes(start), to.clone(), group);
                model.push((bytes(start), to, group));
            }
            for key in keys.into_iter().map(bytes) {
                let mut found = Vec::new();
                ranges.matching(&key, &mut found);
                found.sort_unstable();
                let mut expected = Vec::new();
                for (from, to, group) in &model {
                    if *from <= key && is_before(&key, to) {
                        expected.push(*group);
                    }
                }
                expected.sort_unstable();
                prop_assert_eq!(found, expected);
            }
        }
    }

    /// A lookup must prune the subtrees that cannot contain the key, instead of visiting thousands
    /// of ranges one by one.
    #[test]
    fn lookup_prunes_subtrees() {
        let mut ranges = IntervalTree::default();
        for group in 0..10_000_usize {
            let start = Bytes::from(format!("k/{group:05}/b"));
            ranges.insert(start, End::Before(Bytes::from(format!("k/{group:05}/d"))), group);
        }
        ranges.rebuild();
        let mut found = Vec::new();
        ranges.matching(b"k/07000/c", &mut found);
        assert_eq!(found, [7000]);
        let below = |nodes: &[Node]| {
            nodes.iter().filter(|node| is_before(b"k/09000", &nodes[node.ends_last].end)).count()
        };
        // A node can be entered only if its subtree ends after the key. That holds for a tenth of
        // the nodes, plus their ancestors.
        assert!(below(&ranges.sorted) < 1100);
    }
}
