//! An inner node of the B+tree: its children, their separator keys, and the number of live keys in
//! each child's subtree.
//!
//! Separator `i` is greater than every key in child `i`, and at most every key in child `i + 1`.

use super::abbreviated::AbbreviatedKeys;
use ringbolt_io::planted::{self, Planted};

/// The maximum fanout. Small in tests, so that small trees have several levels.
pub(super) const CHILDREN_MAX: usize = if cfg!(test) { 6 } else { 64 };
/// An inner node with fewer children is merged with a sibling if both fit into one node.
pub(super) const CHILDREN_MERGE_THRESHOLD: usize = CHILDREN_MAX / 3;

const _: () = assert!(CHILDREN_MERGE_THRESHOLD < CHILDREN_MAX / 2);

/// An inner node. `counts[i]` is the number of live keys in the subtree of `children[i]`.
#[derive(Debug, Default)]
pub(super) struct Inner {
    abbreviated: AbbreviatedKeys,
    separators: Vec<Box<[u8]>>,
    children: Vec<u32>,
    counts: Vec<u32>,
}

impl Inner {
    /// Creates a node with a single child, whose subtree has `count` live keys.
    pub(super) fn new(child: u32, count: u32) -> Inner {
        Inner { children: vec![child], counts: vec![count], ..Inner::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.children.len()
    }

    pub(super) fn child(&self, index: usize) -> u32 {
        self.children[index]
    }

    /// Returns the index of the child whose subtree covers `key`.
    pub(super) fn search(&self, key: &[u8]) -> usize {
        match self.abbreviated.search(key, |index| &self.separators[index]) {
            Ok(index) => index + 1,
            Err(index) => index,
        }
    }

    /// The number of live keys in the node's subtree.
    pub(super) fn live(&self) -> u32 {
        self.counts.iter().sum()
    }

    /// The number of live keys in the subtrees of the children before `index`.
    pub(super) fn live_before(&self, index: usize) -> u32 {
        self.counts[..index].iter().sum()
    }

    pub(super) fn count(&self, index: usize) -> u32 {
        self.counts[index]
    }

    pub(super) fn set_count(&mut self, index: usize, count: u32) {
        if planted::is(Planted::SubtreeCountWrong) && count < self.counts[index] {
            return;
        }
        self.counts[index] = count;
    }

    /// Inserts a child to the right of child `left`.
    pub(super) fn insert(&mut self, left: usize, separator: Box<[u8]>, child: u32, count: u32) {
        assert!(self.len() < CHILDREN_MAX, "a full node is split first");
        self.separators.insert(left, separator);
        let separators = &self.separators;
        self.abbreviated.insert(left, |index| &separators[index]);
        self.children.insert(left + 1, child);
        self.counts.insert(left + 1, count);
    }

    /// Removes a child and one separator, so that a sibling takes over the child's key range.
    pub(super) fn remove(&mut self, index: usize) {
        self.children.remove(index);
        self.counts.remove(index);
        if !self.separators.is_empty() {
            let separator = index.saturating_sub(1);
            self.separators.remove(separator);
            self.abbreviated.remove(separator);
        }
    }

    /// Moves the children from `index` on into a new node. Returns the new node and the separator
    /// between the two.
    pub(super) fn split(&mut self, index: usize) -> (Inner, Box<[u8]>) {
        let mut right = Inner {
            abbreviated: AbbreviatedKeys::default(),
            separators: self.separators.split_off(index),
            children: self.children.split_off(index),
            counts: self.counts.split_off(index),
        };
        right.rebuild();
        let separator = self.separators.pop().expect("a split leaves a child on the left");
        self.rebuild();
        (right, separator)
    }

    /// Appends the children of the right sibling. `separator` is the parent's key between the two.
    pub(super) fn merge(&mut self, separator: Box<[u8]>, right: Inner) {
        self.separators.push(separator);
        self.separators.extend(right.separators);
        self.children.extend(right.children);
        self.counts.extend(right.counts);
        self.rebuild();
    }

    /// The separator between child `left` and its right sibling.
    pub(super) fn separator(&self, left: usize) -> &[u8] {
        &self.separators[left]
    }

    pub(super) fn check(&self) {
        assert_eq!(self.separators.len() + 1, self.children.len());
        assert_eq!(self.counts.len(), self.children.len());
        assert!(self.children.len() <= CHILDREN_MAX);
        self.abbreviated.check(self.separators.len(), |index| &self.separators[index]);
    }

    fn rebuild(&mut self) {
        let separators = &self.separators;
        self.abbreviated.rebuild(separators.len(), |index| &separators[index]);
    }
}
