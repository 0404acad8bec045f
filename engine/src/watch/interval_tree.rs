//! The ranges that are neither a key nor a short prefix, as an interval tree.
//!
//! ```text
//! insert ─► fresh (looked through) ──(many)──► order (by start: a balanced tree by position)
//! remove ─► a hole ──(half of them)──► gone with the next sort
//! ```
//! - N1 A node's `furthest` is the greatest end of the nodes below it, holes included.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::limits::WATCH_RANGES_UNSORTED_MIN;
use crate::mvcc::End;

/// Fresh ranges are sorted in once they are more than this part of all.
const UNSORTED_DIVISOR: usize = 16;

/// Every range with its group.
#[derive(Default)]
pub(super) struct IntervalTree {
    sorted: Vec<Node>,
    /// By group: a client that goes takes thousands out.
    unsorted: BTreeMap<usize, (Bytes, End)>,
    removed_count: usize,
}

struct Node {
    start: Bytes,
    end: End,
    group: usize,
    removed: bool,
    end_max: End,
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

    /// Appends the groups whose range has `key`.
    pub(super) fn matching(&self, key: &[u8], out: &mut Vec<usize>) {
        let has_key = |(start, end): &(Bytes, End)| start <= key && is_before(key, end);
        let unsorted = self.unsorted.iter().filter(|(_, range)| has_key(range));
        out.extend(unsorted.map(|(group, _)| *group));
        matching(&self.sorted, key, out);
    }

    fn rebuild(&mut self) {
        self.sorted.retain(|node| !node.removed);
        self.removed_count = 0;
        let unsorted = std::mem::take(&mut self.unsorted).into_iter();
        self.sorted.extend(unsorted.map(|(group, (start, end))| {
            let end_max = end.clone();
            Node { start, end, group, removed: false, end_max }
        }));
        self.sorted.sort_by(|a, b| (&a.start, a.group).cmp(&(&b.start, b.group)));
        compute_end_max(&mut self.sorted);
    }
}

/// The middle one of some nodes is their root.
fn matching(nodes: &[Node], key: &[u8], out: &mut Vec<usize>) {
    let Some(root) = nodes.get(nodes.len() / 2) else { return };
    if !is_before(key, &root.end_max) {
        return;
    }
    matching(&nodes[..nodes.len() / 2], key, out);
    if root.start <= key {
        if !root.removed && is_before(key, &root.end) {
            out.push(root.group);
        }
        matching(&nodes[nodes.len() / 2 + 1..], key, out);
    }
}

/// Makes N1 true of some nodes; gives the greatest end.
fn compute_end_max(nodes: &mut [Node]) -> Option<End> {
    let middle = nodes.len() / 2;
    let (before, rest) = nodes.split_at_mut(middle);
    let (root, after) = rest.split_first_mut()?;
    let below = compute_end_max(before).into_iter().chain(compute_end_max(after));
    root.end_max = below.fold(root.end.clone(), |a, b| if is_less(&a, &b) { b } else { a });
    Some(root.end_max.clone())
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
        /// The tree finds what a look at every range finds, whatever came and went.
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

    /// Thousands of ranges that do not have the key are passed over, not looked at one by one: of
    /// the nodes, only those on one way down are.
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
            nodes.iter().filter(|node| is_before(b"k/09000", &node.end_max)).count()
        };
        // A node is looked at when something below it ends behind the key: a tenth, and the ways.
        assert!(below(&ranges.sorted) < 1100);
    }
}
