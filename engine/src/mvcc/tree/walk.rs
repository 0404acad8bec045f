//! In-order iteration over a key range of the B+tree.

use super::super::keys::{KeyId, Keys};
use super::super::range::{End, KeyRange};
use super::{LeafPart, Path, Position, Tree};

/// Iterates over the keys of a range, each with its live bit. The end position is located up front,
/// so advancing compares no keys.
#[derive(Clone, Debug)]
pub(in crate::mvcc) struct Walk<'a> {
    tree: &'a Tree,
    path: Path,
    leaf: u32,
    index: usize,
    /// The exclusive end position: path to its leaf, and index in that leaf. `None` if unbounded.
    end: Option<(Path, usize)>,
    /// The exclusive end index within the current leaf.
    stop: usize,
    done: bool,
    live_only: bool,
}

impl<'a> Walk<'a> {
    pub(super) fn new(tree: &'a Tree, keys: &Keys, range: &KeyRange) -> Walk<'a> {
        let Position { path, leaf, found } = tree.locate(keys, &range.start);
        let (Ok(index) | Err(index)) = found;
        let (end, done) = match &range.end {
            End::Single => (Some((path.clone(), index + 1)), found.is_err()),
            End::Before(end) => {
                let Position { path, found: Ok(index) | Err(index), .. } = tree.locate(keys, end);
                (Some((path, index)), range.is_empty_interval())
            }
            End::Unbounded => (None, false),
        };
        let mut walk = Walk { tree, path, leaf, index, end, stop: 0, done, live_only: false };
        walk.set_stop();
        walk
    }

    /// Makes the walk skip deleted keys, including whole subtrees without a live key.
    pub(in crate::mvcc) fn live_only(self) -> Walk<'a> {
        Walk { live_only: true, ..self }
    }

    /// The position of the first key, and the index at which the range ends in its leaf.
    pub(super) fn into_first(mut self) -> Option<(Position, usize)> {
        self.next()?;
        Some((Position { path: self.path, leaf: self.leaf, found: Ok(self.index - 1) }, self.stop))
    }

    /// Returns the next key together with all that follow it in its leaf and in the range.
    pub(in crate::mvcc) fn next_part(&mut self) -> Option<LeafPart<'a>> {
        self.next()?;
        let first = std::mem::replace(&mut self.index, self.stop) - 1;
        Some(self.tree.leaves.get(self.leaf).part(first..self.stop))
    }

    /// Advances to the first key of the next leaf.
    fn next_leaf(&mut self) {
        let levels = self.path.len();
        while let Some((node, index)) = self.path.pop() {
            let Some(index) = self.next_child(node, index + 1) else { continue };
            self.path.push((node, index));
            let mut child = self.tree.inners.get(node).child(index);
            while self.path.len() < levels {
                let first = self.next_child(child, 0).expect("a counted child has live keys");
                self.path.push((child, first));
                child = self.tree.inners.get(child).child(first);
            }
            self.leaf = child;
            self.index = 0;
            self.set_stop();
            return;
        }
        self.done = true;
    }

    /// The first child of `node`, from `index` on, that the walk must descend into.
    fn next_child(&self, node: u32, index: usize) -> Option<usize> {
        let inner = self.tree.inners.get(node);
        (index..inner.len()).find(|&index| !self.live_only || inner.count(index) > 0)
    }

    /// Sets `stop` for the current leaf. A live-only walk may have skipped the leaf that holds the
    /// end position, in which case it is done.
    fn set_stop(&mut self) {
        self.stop = self.tree.leaves.get(self.leaf).len();
        let Some((end, index)) = &self.end else { return };
        match steps(&self.path).cmp(steps(end)) {
            std::cmp::Ordering::Less => {}
            std::cmp::Ordering::Equal => self.stop = *index,
            std::cmp::Ordering::Greater => self.done = true,
        }
    }

    fn is_last_leaf(&self) -> bool {
        self.end.as_ref().is_some_and(|(end, _)| *end == self.path)
    }
}

/// The child indexes of a path. Their lexicographic order is the order of the leaves.
fn steps(path: &Path) -> impl Iterator<Item = usize> {
    path.iter().map(|&(_, index)| index)
}

impl Iterator for Walk<'_> {
    type Item = (KeyId, bool);

    fn next(&mut self) -> Option<(KeyId, bool)> {
        while !self.done {
            let leaf = self.tree.leaves.get(self.leaf);
            if self.live_only {
                self.index = leaf.next_live(self.index);
            }
            if self.index < self.stop {
                let item = (leaf.id(self.index), leaf.is_live(self.index));
                self.index += 1;
                return Some(item);
            }
            if self.is_last_leaf() {
                self.done = true;
            } else {
                self.next_leaf();
            }
        }
        None
    }
}
