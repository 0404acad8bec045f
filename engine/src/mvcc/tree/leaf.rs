//! A leaf of the B+tree: up to 128 key ids, and a bitmap of the keys that are live.

use std::ops::Range;

use super::super::keys::{KeyId, Keys};
use super::abbreviated::{AbbreviatedKeys, common_prefix_len};
use crate::Revision;

/// The capacity of a leaf, limited by its `u128` bitmap. Small in tests, to exercise splits.
pub(super) const LEAF_KEYS_MAX: usize = if cfg!(test) { 8 } else { 128 };
/// A leaf with fewer keys is merged with a sibling, subject to [`LEAF_KEYS_MERGED_MAX`].
pub(super) const LEAF_KEYS_MERGE_THRESHOLD: usize = LEAF_KEYS_MAX / 4;
/// The maximum size of a merged leaf. It is below the capacity, so that the leaf can still grow.
pub(super) const LEAF_KEYS_MERGED_MAX: usize = LEAF_KEYS_MAX / 4 * 3;

const _: () = assert!(LEAF_KEYS_MAX <= u128::BITS as usize);
const _: () = assert!(LEAF_KEYS_MERGE_THRESHOLD < LEAF_KEYS_MERGED_MAX);
const _: () = assert!(LEAF_KEYS_MERGED_MAX < LEAF_KEYS_MAX);

/// A leaf. Bit `i` of `live` is set if the key `ids[i]` is live.
#[derive(Debug, Default)]
pub(super) struct Leaf {
    abbreviated: AbbreviatedKeys,
    ids: Vec<KeyId>,
    live: u128,
    /// No key of the leaf was created or deleted after this revision.
    pub(super) flipped_at: Revision,
}

/// The keys of one leaf that lie within a range.
#[derive(Debug)]
pub(in crate::mvcc) struct LeafPart<'a> {
    pub(in crate::mvcc) ids: &'a [KeyId],
    /// Bit `i` is set if the key `ids[i]` is live.
    pub(in crate::mvcc) live: u128,
    /// None of the keys was created or deleted after this revision.
    pub(in crate::mvcc) flipped_at: Revision,
}

impl Leaf {
    pub(super) fn new() -> Leaf {
        Leaf {
            abbreviated: AbbreviatedKeys::with_capacity(LEAF_KEYS_MAX),
            ids: Vec::with_capacity(LEAF_KEYS_MAX),
            live: 0,
            flipped_at: Revision(0),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn id(&self, index: usize) -> KeyId {
        self.ids[index]
    }

    pub(super) fn is_live(&self, index: usize) -> bool {
        self.live >> index & 1 == 1
    }

    /// The number of live keys in the leaf.
    pub(super) fn live(&self) -> u32 {
        self.live.count_ones()
    }

    /// The number of live keys before `index`.
    pub(super) fn live_before(&self, index: usize) -> u32 {
        (self.live & low_bits(index)).count_ones()
    }

    /// The index of the first live key at or after `index`; 128 if there is none.
    pub(super) fn next_live(&self, index: usize) -> usize {
        let ahead = self.live & !low_bits(index);
        ahead.trailing_zeros() as usize
    }

    /// The keys at `indexes`, which must not be empty.
    pub(super) fn part(&self, indexes: Range<usize>) -> LeafPart<'_> {
        let live = (self.live & low_bits(indexes.end)) >> indexes.start;
        LeafPart { ids: &self.ids[indexes], live, flipped_at: self.flipped_at }
    }

    pub(super) fn search(&self, keys: &Keys, key: &[u8]) -> Result<usize, usize> {
        self.abbreviated.search(key, |index| &keys.get(self.ids[index]).bytes)
    }

    pub(super) fn insert(&mut self, keys: &Keys, index: usize, id: KeyId) {
        assert!(self.len() < LEAF_KEYS_MAX, "a full leaf is split first");
        self.ids.insert(index, id);
        let ids = &self.ids;
        self.abbreviated.insert(index, |index| &keys.get(ids[index]).bytes);
        let low = self.live & low_bits(index);
        self.live = low | (self.live ^ low) << 1 | 1 << index;
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.ids.remove(index);
        self.abbreviated.remove(index);
        let low = self.live & low_bits(index);
        self.live = low | (self.live >> index >> 1) << index;
    }

    /// Sets the live bit of the key at `index`. Returns true if the bit changed.
    pub(super) fn set_live(&mut self, index: usize, live: bool) -> bool {
        let was = self.is_live(index);
        let bit = 1 << index;
        self.live = if live { self.live | bit } else { self.live & !bit };
        was != live
    }

    /// Moves the keys from `index` on into a new leaf. Returns the new leaf and the shortest
    /// separator between the two.
    pub(super) fn split(&mut self, keys: &Keys, index: usize) -> (Leaf, Box<[u8]>) {
        let mut right = Leaf::new();
        right.ids.extend_from_slice(&self.ids[index..]);
        right.live = self.live >> index;
        right.flipped_at = self.flipped_at;
        right.rebuild(keys);
        self.ids.truncate(index);
        self.live &= low_bits(index);
        self.abbreviated.truncate(index);
        self.rebuild(keys);
        let last = &keys.get(self.ids[index - 1]).bytes;
        let first = &keys.get(right.ids[0]).bytes;
        let separator = first[..=common_prefix_len(last, first)].into();
        (right, separator)
    }

    /// Appends the keys of the right sibling.
    pub(super) fn merge(&mut self, keys: &Keys, right: &Leaf) {
        self.live |= right.live << self.len();
        self.flipped_at = self.flipped_at.max(right.flipped_at);
        self.ids.extend_from_slice(&right.ids);
        self.rebuild(keys);
    }

    pub(super) fn check(&self, keys: &Keys, low: Option<&[u8]>, high: Option<&[u8]>) {
        self.abbreviated.check(self.len(), |index| &keys.get(self.ids[index]).bytes);
        assert_eq!(self.live & !low_bits(self.len()), 0, "a live bit without a key");
        for &id in &self.ids {
            let key = keys.get(id).bytes.as_ref();
            assert!(low.is_none_or(|low| low <= key), "key below its leaf");
            assert!(high.is_none_or(|high| key < high), "key above its leaf");
        }
    }

    fn rebuild(&mut self, keys: &Keys) {
        let ids = &self.ids;
        self.abbreviated.rebuild(ids.len(), |index| &keys.get(ids[index]).bytes);
    }
}

/// A mask of the lowest `count` bits.
fn low_bits(count: usize) -> u128 {
    if count == 128 { u128::MAX } else { (1 << count) - 1 }
}
