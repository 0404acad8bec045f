//! Clears the live bits of many keys, with one descent and one update of the counts per leaf.

use smallvec::SmallVec;

use super::super::keys::{KeyId, Keys};
use super::super::range::KeyRange;
use super::leaf::LEAF_KEYS_MAX;
use super::{Position, Tree};

/// The keys whose live bits were cleared.
pub(in crate::mvcc) type KeyIds = SmallVec<KeyId, LEAF_KEYS_MAX>;

impl Tree {
    /// Deletes up to `count_max` keys of `range`, from the first leaf that has a live one.
    pub(in crate::mvcc) fn delete_first(
        &mut self,
        keys: &Keys,
        range: &KeyRange,
        count_max: usize,
        ids: &mut KeyIds,
    ) {
        let Some((first, stop)) = self.walk(keys, range).live_only().into_first() else { return };
        let mut left = count_max;
        self.delete_run(&first, ids, |index, _| {
            left -= 1;
            left > 0 && index < stop
        });
    }

    /// Deletes those of `wanted` that are live. A key that follows the previous one in the tree
    /// needs no search.
    pub(in crate::mvcc) fn delete_keys<'k>(
        &mut self,
        keys: &Keys,
        wanted: impl IntoIterator<Item = &'k [u8]>,
        ids: &mut KeyIds,
    ) {
        let mut wanted = wanted.into_iter().peekable();
        while let Some(key) = wanted.next() {
            let first = self.locate(keys, key);
            self.delete_run(&first, ids, |_, id| {
                wanted.next_if(|key| **key == *keys.get(id).bytes).is_some()
            });
        }
    }

    /// Deletes the key at `first` if it is live, and then the next live keys of its leaf for as
    /// long as `continues` accepts their index and id.
    fn delete_run(
        &mut self,
        first: &Position,
        ids: &mut KeyIds,
        mut continues: impl FnMut(usize, KeyId) -> bool,
    ) {
        let Ok(mut index) = first.found else { return };
        let (leaf, mut change) = (self.leaves.get_mut(first.leaf), 0);
        while leaf.set_live(index, false) {
            ids.push(leaf.id(index));
            change -= 1;
            index = leaf.next_live(index);
            if index >= leaf.len() || !continues(index, leaf.id(index)) {
                break;
            }
        }
        if change != 0 {
            self.undated.push(first.leaf);
            self.adjust_counts(&first.path, change);
        }
    }
}
