//! Abbreviated keys, which speed up the search within a tree node.
//!
//! The prefix that all keys of the node share is stored once. The next eight bytes of each key are
//! stored as one big-endian integer, its *abbreviation*. A search compares these integers, and
//! compares full keys only where they are equal.
//!
//! ```text
//! keys           /registry/pods/a     /registry/pods/bb    /registry/pods/bbbbbbbbbb
//! prefix         "/registry/pods/"
//! abbreviations  0x61000000_00000000  0x62620000_00000000  0x62626262_62626262
//! ```

use std::cmp::Ordering;

/// The common prefix and the abbreviations of a node's keys. The node owns the full keys and
/// supplies them through a `key_at` closure.
#[derive(Debug, Default)]
pub(super) struct AbbreviatedKeys {
    prefix: Box<[u8]>,
    abbreviations: Vec<u64>,
}

impl AbbreviatedKeys {
    pub(super) fn with_capacity(count: usize) -> AbbreviatedKeys {
        AbbreviatedKeys { prefix: Box::default(), abbreviations: Vec::with_capacity(count) }
    }

    /// Recomputes the prefix and the abbreviations from `count` sorted keys.
    pub(super) fn rebuild<'a>(&mut self, count: usize, key_at: impl Fn(usize) -> &'a [u8]) {
        let shared = if count < 2 { 0 } else { common_prefix_len(key_at(0), key_at(count - 1)) };
        self.prefix = if shared == 0 { Box::default() } else { key_at(0)[..shared].into() };
        self.refill(count, key_at);
    }

    /// Binary search: returns `Ok` with the index of `key`, or `Err` with its insertion point.
    pub(super) fn search<'a>(
        &self,
        key: &[u8],
        key_at: impl Fn(usize) -> &'a [u8],
    ) -> Result<usize, usize> {
        let shared = self.prefix.len();
        // An empty prefix has a dangling pointer. With AVX-512, `memcmp` loads from it under a
        // mask, and the suppressed page fault costs as much as the rest of the search.
        if shared > 0 && !key.starts_with(&self.prefix) {
            let before = key < &self.prefix[..];
            return Err(if before { 0 } else { self.abbreviations.len() });
        }
        let abbreviation = abbreviate(key, shared);
        // Ascending keys, as in an import, need no search.
        if self.abbreviations.last().is_none_or(|last| *last < abbreviation) {
            return Err(self.abbreviations.len());
        }
        let mut low = self.abbreviations.partition_point(|&other| other < abbreviation);
        let equal = |other: &u64| *other == abbreviation;
        // Usually at most one stored abbreviation equals the key's, which saves the second binary
        // search.
        let mut high = low
            + match &self.abbreviations[low..] {
                [one, other, ..] if equal(one) && equal(other) => {
                    self.abbreviations[low..].partition_point(equal)
                }
                others => usize::from(others.first().is_some_and(equal)),
            };
        let tail = &key[shared..];
        while low < high {
            let middle = low.midpoint(high);
            match key_at(middle)[shared..].cmp(tail) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Adds the abbreviation of the key that the node has just inserted at `index`.
    pub(super) fn insert<'a>(&mut self, index: usize, key_at: impl Fn(usize) -> &'a [u8]) {
        if self.abbreviations.len() == 1 {
            // A single key has no common prefix, so compute it now that there are two. With an
            // empty prefix, ascending keys would all get the same abbreviation, and every search
            // would compare full keys.
            return self.rebuild(2, key_at);
        }
        let key = key_at(index);
        let shared = common_prefix_len(&self.prefix, key);
        if shared == self.prefix.len() {
            self.abbreviations.insert(index, abbreviate(key, shared));
            return;
        }
        self.prefix = key[..shared].into();
        self.refill(self.abbreviations.len() + 1, key_at);
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.abbreviations.remove(index);
    }

    /// Keeps only the first `count` abbreviations.
    pub(super) fn truncate(&mut self, count: usize) {
        self.abbreviations.truncate(count);
    }

    /// Asserts that the prefix and the abbreviations match the node's keys (TR4).
    pub(super) fn check<'a>(&self, count: usize, key_at: impl Fn(usize) -> &'a [u8]) {
        assert_eq!(self.abbreviations.len(), count);
        for index in 0..count {
            let key = key_at(index);
            assert!(key.starts_with(&self.prefix), "key outside its node's prefix");
            assert_eq!(self.abbreviations[index], abbreviate(key, self.prefix.len()));
            assert!(index == 0 || key_at(index - 1) < key, "keys out of order");
        }
    }

    fn refill<'a>(&mut self, count: usize, key_at: impl Fn(usize) -> &'a [u8]) {
        let shared = self.prefix.len();
        self.abbreviations.clear();
        self.abbreviations.extend((0..count).map(|index| abbreviate(key_at(index), shared)));
    }
}

pub(super) fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    let words = one.as_chunks::<8>().0.iter().zip(other.as_chunks::<8>().0);
    let equal = 8 * words.take_while(|(a, b)| a == b).count();
    equal + one[equal..].iter().zip(&other[equal..]).take_while(|(a, b)| a == b).count()
}

/// The eight bytes of `key` from offset `skip` as a big-endian integer, padded with zeros.
fn abbreviate(key: &[u8], skip: usize) -> u64 {
    let tail = &key[skip..];
    if let Some(bytes) = tail.first_chunk::<8>() {
        return u64::from_be_bytes(*bytes);
    }
    // Build the word byte by byte. A copy of variable size would call `memcpy`, and the load after
    // it would stall.
    tail.iter().enumerate().fold(0, |word, (at, byte)| word | u64::from(*byte) << (56 - 8 * at))
}

#[cfg(test)]
mod tests {
    //! Tests keys with equal abbreviations: trailing zero bytes, and prefixes of other keys.
    use super::*;

    #[test]
    fn equal_abbreviations_fall_back_to_full_keys() {
        let keys: [&[u8]; 8] = [
            b"p",
            b"p\0",
            b"p\0\0",
            b"p\0\0\0\0\0\0\0\0",
            b"p\0\0\0\0\0\0\0\0\0",
            b"paaaaaaaa",
            b"paaaaaaaab",
            b"p\xff",
        ];
        let mut abbreviated = AbbreviatedKeys::default();
        abbreviated.rebuild(keys.len(), |index| keys[index]);
        abbreviated.check(keys.len(), |index| keys[index]);
        for (index, key) in keys.iter().enumerate() {
            assert_eq!(abbreviated.search(key, |index| keys[index]), Ok(index));
            let successor = [key, b"\0\0\0\0\0\0\0\0\0\0\0\0".as_slice()].concat();
            let want = keys.partition_point(|&other| other < successor.as_slice());
            assert_eq!(abbreviated.search(&successor, |index| keys[index]), Err(want));
        }
        assert_eq!(abbreviated.search(b"", |index| keys[index]), Err(0));
        assert_eq!(abbreviated.search(b"o", |index| keys[index]), Err(0));
        assert_eq!(abbreviated.search(b"q", |index| keys[index]), Err(keys.len()));
    }

    /// Keys that are appended to a node in ascending order get distinct abbreviations, so a search
    /// does not have to compare all of them in full.
    #[test]
    fn ascending_keys_get_distinct_abbreviations() {
        let keys: Vec<String> = (0..128).map(|number| format!("/registry/{number:013}")).collect();
        let mut abbreviated = AbbreviatedKeys::default();
        for index in 0..keys.len() {
            abbreviated.insert(index, |index| keys[index].as_bytes());
            abbreviated.check(index + 1, |index| keys[index].as_bytes());
        }
        assert!(
            abbreviated.abbreviations.is_sorted_by(|one, other| one < other),
            "{:?}",
            abbreviated.abbreviations
        );
    }
}
