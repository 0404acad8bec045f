//! The key index: a B+tree over the key table that counts the live keys in each subtree.
//!
//! A key is *live* if its newest version is a put. A deleted key stays in the tree until compaction
//! removes its tombstone.
//!
//! Invariants, checked by [`Tree::check`]:
//! - TR1: every key of the table is in exactly one leaf, and the leaves are in key order.
//! - TR2: a key's live bit is set if and only if its newest version is a put (checked by
//!   `Mvcc::check`).
//! - TR3: the count stored with a child equals the number of live bits set in its subtree.
//! - TR4: the prefix and the abbreviations of a node match its keys.
//!
//! The tree has one writer and no locks. Nodes live in arenas and refer to each other by index.

mod abbreviated;
mod delete;
mod inner;
mod leaf;
mod walk;

use smallvec::SmallVec;

use super::arena::Arena;
use super::keys::{KeyId, Keys};
use super::range::{End, KeyRange};
use crate::Revision;

pub(super) use delete::KeyIds;
use inner::{CHILDREN_MAX, CHILDREN_MERGE_THRESHOLD, Inner};
pub(super) use leaf::LeafPart;
use leaf::{LEAF_KEYS_MAX, LEAF_KEYS_MERGE_THRESHOLD, LEAF_KEYS_MERGED_MAX, Leaf};
pub(super) use walk::Walk;

/// The path from the root to a leaf: each inner node, with the index of the child taken.
type Path = SmallVec<(u32, usize), 8>;

/// The B+tree. Leaves store key ids, so methods that compare keys also take the key table.
#[derive(Debug)]
pub(super) struct Tree {
    leaves: Arena<Leaf>,
    inners: Arena<Inner>,
    root: u32,
    /// The number of levels of inner nodes; 0 if the root is a leaf.
    height: usize,
    /// The leaves whose live bits have changed since [`Tree::date_flips`].
    undated: Vec<u32>,
}

/// The result of [`Tree::locate`]: the position of a key, or its insertion point.
#[derive(Debug)]
pub(super) struct Position {
    path: Path,
    leaf: u32,
    found: Result<usize, usize>,
}

/// A subtree to check. Its keys must be at least `low` and less than `high`.
#[derive(Clone, Copy)]
struct Subtree<'a> {
    node: u32,
    height: usize,
    low: Option<&'a [u8]>,
    high: Option<&'a [u8]>,
}

impl Tree {
    pub(super) fn new() -> Tree {
        let mut leaves = Arena::default();
        let root = leaves.insert(Leaf::new());
        Tree { leaves, inners: Arena::default(), root, height: 0, undated: Vec::new() }
    }

    /// Returns the id of `key`, if it is in the tree.
    pub(super) fn find(&self, keys: &Keys, key: &[u8]) -> Option<KeyId> {
        let mut node = self.root;
        for _ in 0..self.height {
            let inner = self.inners.get(node);
            node = inner.child(inner.search(key));
        }
        let leaf = self.leaves.get(node);
        leaf.search(keys, key).ok().map(|index| leaf.id(index))
    }

    /// Searches for `key` and records the path, so that the caller can modify the tree there.
    pub(super) fn locate(&self, keys: &Keys, key: &[u8]) -> Position {
        let mut path = Path::new();
        let mut node = self.root;
        for _ in 0..self.height {
            let inner = self.inners.get(node);
            let index = inner.search(key);
            path.push((node, index));
            node = inner.child(index);
        }
        Position { path, leaf: node, found: self.leaves.get(node).search(keys, key) }
    }

    /// Returns the id of the located key, or `None` if it is not in the tree.
    pub(super) fn key_at(&self, position: &Position) -> Option<KeyId> {
        position.found.ok().map(|index| self.leaves.get(position.leaf).id(index))
    }

    /// Up to `count` keys on each side of the position within its leaf, as (distance, key).
    pub(super) fn around(
        &self,
        position: &Position,
        count: usize,
    ) -> impl Iterator<Item = (usize, KeyId)> {
        let leaf = self.leaves.get(position.leaf);
        let (before, after) = position.found.map_or_else(|at| (at, at), |at| (at, at + 1));
        let below = (0..before).rev().take(count).enumerate();
        let above = (after..leaf.len()).take(count).enumerate();
        below.chain(above).map(|(distance, index)| (distance, leaf.id(index)))
    }

    /// Inserts `id` as a live key at the position that [`Tree::locate`] returned for it.
    pub(super) fn insert(&mut self, keys: &Keys, position: Position, id: KeyId) {
        let Position { path, leaf, found } = position;
        let index = found.expect_err("a key is inserted once");
        if self.leaves.get(leaf).len() < LEAF_KEYS_MAX {
            self.leaves.get_mut(leaf).insert(keys, index, id);
            self.undated.push(leaf);
            self.adjust_counts(&path, 1);
            return;
        }
        // An append splits at the end of the leaf, so that ascending keys leave full leaves.
        let ascending = index == LEAF_KEYS_MAX;
        let middle = if ascending { LEAF_KEYS_MAX - 1 } else { LEAF_KEYS_MAX / 2 };
        let (right, separator) = self.leaves.get_mut(leaf).split(keys, middle);
        let right = self.leaves.insert(right);
        // A key between the two halves is placed by the separator, which may be smaller than the
        // first key of the right half.
        let left_half = index < middle || keys.get(id).bytes.as_ref() < separator.as_ref();
        if left_half {
            self.leaves.get_mut(leaf).insert(keys, index, id);
        } else {
            self.leaves.get_mut(right).insert(keys, index - middle, id);
        }
        self.undated.push(if left_half { leaf } else { right });
        self.propagate_split(path, separator, leaf, right);
    }

    /// Sets the live bit of the located key and updates the counts above it.
    pub(super) fn set_live(&mut self, position: &Position, live: bool) {
        let index = position.found.expect("the key is in the tree");
        if self.leaves.get_mut(position.leaf).set_live(index, live) {
            self.undated.push(position.leaf);
            self.adjust_counts(&position.path, if live { 1 } else { -1 });
        }
    }

    /// Records `revision` in the leaves where keys were created or deleted since the last call.
    pub(super) fn date_flips(&mut self, revision: Revision) {
        for leaf in self.undated.drain(..) {
            self.leaves.get_mut(leaf).flipped_at = revision;
        }
    }

    /// Removes `key`, which must be in the tree, and rebalances if its leaf becomes underfull.
    pub(super) fn remove(&mut self, keys: &Keys, key: &[u8]) {
        let Position { path, leaf, found } = self.locate(keys, key);
        let index = found.expect("a key is removed once");
        let node = self.leaves.get_mut(leaf);
        if node.is_live(index) {
            node.set_live(index, false);
            self.adjust_counts(&path, -1);
        }
        let node = self.leaves.get_mut(leaf);
        node.remove(index);
        if node.len() < LEAF_KEYS_MERGE_THRESHOLD {
            self.rebalance(keys, path);
        }
    }

    /// Counts the live keys in `range` in O(log n).
    pub(super) fn count(&self, keys: &Keys, range: &KeyRange) -> u64 {
        let total = match &range.end {
            End::Single => {
                let Position { leaf, found, .. } = self.locate(keys, &range.start);
                return found.map_or(0, |index| self.leaves.get(leaf).is_live(index).into());
            }
            End::Before(end) => self.rank(keys, end),
            End::Unbounded => self.live(),
        };
        // The subtraction saturates so that an inverted range counts as empty.
        total.saturating_sub(self.rank(keys, &range.start)).into()
    }

    /// Iterates over the keys of `range` in order, including deleted keys.
    pub(super) fn walk(&self, keys: &Keys, range: &KeyRange) -> Walk<'_> {
        Walk::new(self, keys, range)
    }

    /// The number of live keys in the tree.
    pub(super) fn live(&self) -> u32 {
        self.live_below(self.root, self.height)
    }

    /// The live key that follows `skipped` others from `start` on.
    pub(super) fn nth_live(&self, keys: &Keys, start: &[u8], skipped: u32) -> Option<KeyId> {
        let mut rank = self.rank(keys, start).checked_add(skipped)?;
        let mut node = self.root;
        for _ in 0..self.height {
            let inner = self.inners.get(node);
            let index = (0..inner.len()).find(|index| inner.live_before(index + 1) > rank)?;
            rank -= inner.live_before(index);
            node = inner.child(index);
        }
        let leaf = self.leaves.get(node);
        let mut live = (0..leaf.len()).filter(|index| leaf.is_live(*index));
        live.nth(rank as usize).map(|index| leaf.id(index))
    }

    /// The number of live keys that are smaller than `key`.
    fn rank(&self, keys: &Keys, key: &[u8]) -> u32 {
        let mut rank = 0;
        let mut node = self.root;
        for _ in 0..self.height {
            let inner = self.inners.get(node);
            let index = inner.search(key);
            rank += inner.live_before(index);
            node = inner.child(index);
        }
        let leaf = self.leaves.get(node);
        let (Ok(index) | Err(index)) = leaf.search(keys, key);
        rank + leaf.live_before(index)
    }

    fn live_below(&self, node: u32, height: usize) -> u32 {
        if height == 0 { self.leaves.get(node).live() } else { self.inners.get(node).live() }
    }

    /// Adds `change` to the live count of every subtree along `path`.
    fn adjust_counts(&mut self, path: &[(u32, usize)], change: i32) {
        for &(node, index) in path {
            let inner = self.inners.get_mut(node);
            let count = inner.count(index).checked_add_signed(change);
            inner.set_count(index, count.expect("counts stay between 0 and the number of keys"));
        }
    }

    /// Inserts the new node `right` next to `left` after a split. Splits full ancestors in turn,
    /// and updates the live counts along `path`.
    fn propagate_split(&mut self, mut path: Path, separator: Box<[u8]>, left: u32, right: u32) {
        let mut pending = Some((separator, right));
        let mut left = left;
        let mut level = 0;
        while let Some((node, index)) = path.pop() {
            let left_count = self.live_below(left, level);
            self.inners.get_mut(node).set_count(index, left_count);
            if let Some((separator, right)) = pending.take() {
                let count = self.live_below(right, level);
                pending = self.insert_child(node, index, separator, right, count);
            }
            left = node;
            level += 1;
        }
        let Some((separator, right)) = pending else { return };
        let mut root = Inner::new(left, self.live_below(left, level));
        root.insert(0, separator, right, self.live_below(right, level));
        self.root = self.inners.insert(root);
        self.height += 1;
    }

    /// Inserts a child to the right of child `left` of `node`. If that splits `node`, returns the
    /// separator and the new sibling, which the caller must insert into the parent.
    fn insert_child(
        &mut self,
        node: u32,
        left: usize,
        separator: Box<[u8]>,
        child: u32,
        count: u32,
    ) -> Option<(Box<[u8]>, u32)> {
        let inner = self.inners.get_mut(node);
        if inner.len() < CHILDREN_MAX {
            inner.insert(left, separator, child, count);
            return None;
        }
        let ascending = left == CHILDREN_MAX - 1;
        let middle = if ascending { CHILDREN_MAX - 1 } else { CHILDREN_MAX / 2 };
        let (mut right, promoted) = inner.split(middle);
        if left < middle {
            inner.insert(left, separator, child, count);
        } else {
            right.insert(left - middle, separator, child, count);
        }
        Some((promoted, self.inners.insert(right)))
    }

    /// Walks up `path`, removing empty nodes and merging underfull ones with a sibling. Then drops
    /// root levels that have a single child.
    fn rebalance(&mut self, keys: &Keys, mut path: Path) {
        let mut level = 0;
        while let Some((node, index)) = path.pop() {
            let inner = self.inners.get(node);
            let child = inner.child(index);
            if self.len_of(child, level) == 0 {
                self.inners.get_mut(node).remove(index);
                self.free(child, level);
            } else if index + 1 < inner.len()
                && self.can_merge(child, inner.child(index + 1), level)
            {
                self.merge(keys, node, index, level);
            } else if index > 0 && self.can_merge(inner.child(index - 1), child, level) {
                self.merge(keys, node, index - 1, level);
            }
            if self.inners.get(node).len() >= CHILDREN_MERGE_THRESHOLD {
                return;
            }
            level += 1;
        }
        while self.height > 0 && self.inners.get(self.root).len() == 1 {
            let child = self.inners.remove(self.root).child(0);
            self.root = child;
            self.height -= 1;
        }
        if self.height > 0 && self.inners.get(self.root).len() == 0 {
            self.inners.remove(self.root);
            self.root = self.leaves.insert(Leaf::new());
            self.height = 0;
        }
    }

    /// True if two siblings fit into one node. `level` is 0 for leaves.
    fn can_merge(&self, left: u32, right: u32, level: usize) -> bool {
        let total = self.len_of(left, level) + self.len_of(right, level);
        total <= if level == 0 { LEAF_KEYS_MERGED_MAX } else { CHILDREN_MAX }
    }

    /// Merges child `left` of `node` with its right sibling.
    fn merge(&mut self, keys: &Keys, node: u32, left: usize, level: usize) {
        let inner = self.inners.get_mut(node);
        let count = inner.count(left) + inner.count(left + 1);
        let (one, other) = (inner.child(left), inner.child(left + 1));
        let separator: Box<[u8]> = inner.separator(left).into();
        inner.remove(left + 1);
        inner.set_count(left, count);
        if level == 0 {
            let right = self.leaves.remove(other);
            self.leaves.get_mut(one).merge(keys, &right);
        } else {
            let right = self.inners.remove(other);
            self.inners.get_mut(one).merge(separator, right);
        }
    }

    fn free(&mut self, node: u32, level: usize) {
        if level == 0 {
            self.leaves.remove(node);
        } else {
            self.inners.remove(node);
        }
    }

    fn len_of(&self, node: u32, level: usize) -> usize {
        if level == 0 { self.leaves.get(node).len() } else { self.inners.get(node).len() }
    }

    /// Frees about `count` nodes of a [`super::Discarded`] store. Returns false if none was left.
    pub(super) fn drop_some(&mut self, count: usize) -> bool {
        self.leaves.drop_last(count) || self.inners.drop_last(count.div_ceil(CHILDREN_MAX))
    }

    /// Checks TR1, TR3 and TR4. Calls `seen` with each key, its live bit and the revision of its
    /// leaf's last flip, in key order.
    pub(super) fn check(&self, keys: &Keys, seen: &mut dyn FnMut(KeyId, bool, Revision)) {
        assert!(self.undated.is_empty(), "a live bit has changed without a record");
        let mut nodes = (0, 0);
        let root = Subtree { node: self.root, height: self.height, low: None, high: None };
        self.check_below(keys, root, &mut nodes, seen);
        assert_eq!(nodes, (self.leaves.len(), self.inners.len()), "nodes without a parent");
    }

    fn check_below(
        &self,
        keys: &Keys,
        subtree: Subtree<'_>,
        nodes: &mut (usize, usize),
        seen: &mut dyn FnMut(KeyId, bool, Revision),
    ) {
        let Subtree { node, height, low, high } = subtree;
        if height == 0 {
            nodes.0 += 1;
            let leaf = self.leaves.get(node);
            leaf.check(keys, low, high);
            assert!(leaf.len() > 0 || self.height == 0, "empty leaf below a parent");
            (0..leaf.len())
                .for_each(|index| seen(leaf.id(index), leaf.is_live(index), leaf.flipped_at));
            return;
        }
        nodes.1 += 1;
        let inner = self.inners.get(node);
        inner.check();
        for index in 0..inner.len() {
            let from = if index == 0 { low } else { Some(inner.separator(index - 1)) };
            let to = if index + 1 == inner.len() { high } else { Some(inner.separator(index)) };
            let child = inner.child(index);
            let subtree = Subtree { node: child, height: height - 1, low: from, high: to };
            self.check_below(keys, subtree, nodes, seen);
            assert_eq!(inner.count(index), self.live_below(child, height - 1), "TR3");
        }
    }
}
