//! Finds a patch: a greedy search for runs of at least 16 bytes that the value and the base share.
//!
//! After a difference it first looks further along both at the same distance, which finds the end
//! of a replaced field. Only if bytes were inserted or removed does it index the base's blocks.
//!
//! A search that will fail should fail early. A probe recognizes a value that shares nothing with
//! the base, and samples recognize a large value that shares too little.

use super::format;
use crate::limits::PATCHED_VALUE_BYTES_MAX;

const BLOCK_BYTES: usize = 16;
/// The number of a block within its base fits in this many bits.
const NUMBER_BITS: u32 = (PATCHED_VALUE_BYTES_MAX / BLOCK_BYTES).next_power_of_two().ilog2();
/// How far the search looks for the end of a replaced field once the base is indexed.
const NEAR_BYTES: usize = 32;
/// Before the base is indexed, the search looks ahead as far as the value's size divided by this.
const FAR_DIVISOR: usize = 16;
const NEAR_STRIDE_BYTES: usize = 4;
/// `Search::probe` looks for this many places of the value in the base.
const PROBE_PLACES: usize = 8;
/// A value of at least this size is sampled if the start of its patch grows too fast.
const SAMPLED_BYTES_MIN: usize = 64 * 1024;
/// That start is the limit of the patch divided by this.
const FIRST_PART_DIVISOR: usize = 32;
const SAMPLE_BYTES: usize = 1024;
const SAMPLES_MAX: usize = 32;
const SAMPLE_DISTANCE_BYTES_MIN: usize = 8 * SAMPLE_BYTES;
/// The samples may overstate the size of a patch by that size divided by this.
const SAMPLE_ERROR_DIVISOR: usize = 5;

type Block = [u8; BLOCK_BYTES];

/// The buffers of the search, which are reused from one value to the next.
#[derive(Debug, Default)]
pub struct Matcher {
    patch: Vec<u8>,
    /// The numbers of the base's blocks, by their hash. The upper bits of an entry are a *tag* of
    /// further hash bits, so that most lookups fail without reading the base. A lookup that passes
    /// the tag compares the block, so entries of earlier bases may stay.
    index: Vec<u32>,
    /// Log2 of the entries that the last base has in use; 0 if it was not indexed.
    index_bits: u32,
    is_unrelated: bool,
    searched_bytes: u64,
}

/// One search.
struct Search<'a> {
    base: &'a [u8],
    value: &'a [u8],
    /// The size of the largest patch that the caller accepts.
    bytes_max: usize,
    index: &'a mut Vec<u32>,
    /// Log2 of the entries in use; 0 until the base is indexed.
    index_bits: u32,
    /// Where `index_bits` is kept for the next search.
    kept_bits: &'a mut u32,
    /// Set if the probe has failed.
    is_unrelated: &'a mut bool,
}

/// A place in the value, and one in the base.
#[derive(Clone, Copy)]
struct Place {
    value: usize,
    base: usize,
}

impl Matcher {
    /// A patch of at most `bytes_max` that makes `value` from `base`, if one is found. Neither may
    /// exceed `PATCHED_VALUE_BYTES_MAX`.
    pub fn diff(&mut self, base: &[u8], value: &[u8], bytes_max: usize) -> Option<&[u8]> {
        self.forget_base();
        self.diff_again(base, value, bytes_max)
    }

    /// Makes the next [`Matcher::diff_again`] index its base.
    pub(super) fn forget_base(&mut self) {
        self.index_bits = 0;
    }

    /// As [`Matcher::diff`], without indexing the last search's base again. With another base the
    /// result is still right, but may be larger.
    pub(crate) fn diff_again(
        &mut self,
        base: &[u8],
        value: &[u8],
        bytes_max: usize,
    ) -> Option<&[u8]> {
        let Matcher { patch, index, index_bits: kept_bits, is_unrelated, searched_bytes } = self;
        *searched_bytes += value.len() as u64;
        *is_unrelated = false;
        let mut search =
            Search { base, value, bytes_max, index, index_bits: 0, kept_bits, is_unrelated };
        patch.clear();
        format::begin(patch, value.len());
        let mut done = Place { value: 0, base: 0 };
        if value.len() >= SAMPLED_BYTES_MIN
            && !search.encode(patch, &mut done, bytes_max / FIRST_PART_DIVISOR)
            && search.is_hopeless(patch, done)
        {
            return None;
        }
        if !search.encode(patch, &mut done, bytes_max) {
            return None;
        }
        format::set_checksum(patch, crc32c::crc32c(value));
        Some(patch)
    }

    /// The size of all values so far, which is a measure of the work done.
    pub(crate) fn searched_bytes(&self) -> u64 {
        self.searched_bytes
    }

    /// How long the patch was when the last search ended.
    #[cfg(test)]
    pub(super) fn last_patch_bytes(&self) -> usize {
        self.patch.len()
    }

    /// Whether the last value seemed to share nothing with its base, rather than too little.
    #[must_use]
    pub fn was_unrelated(&self) -> bool {
        self.is_unrelated
    }
}

impl Search<'_> {
    /// Appends the steps from `done` to the end of the value. Returns false if the patch would then
    /// exceed `bytes_max`. A call with a higher limit can continue from `done`.
    fn encode(&mut self, patch: &mut Vec<u8>, done: &mut Place, bytes_max: usize) -> bool {
        let (base, value) = (self.base, self.value);
        while done.value < value.len() {
            let Some(room) = bytes_max.checked_sub(patch.len()) else { return false };
            let found = self.along(*done).or_else(|| self.anywhere(*done, room));
            let Some(start) = found.map(|found| self.extend_back(found, done.value)) else {
                if value.len() - done.value > room {
                    return false;
                }
                format::put_step(patch, &value[done.value..], 0, 0);
                done.value = value.len();
                break;
            };
            let run = common_prefix(&value[start.value..], &base[start.base..]);
            format::put_step(patch, &value[done.value..start.value], start.base, run);
            *done = Place { value: start.value + run, base: start.base + run };
        }
        patch.len() <= bytes_max
    }

    /// Whether the patch of a large value will be far too large, after `encode` has used up the
    /// first part of the limit. The start of the value cannot tell, because all changes may be
    /// there. So this encodes samples of the rest, and removes their steps from `patch` again.
    fn is_hopeless(&mut self, patch: &mut Vec<u8>, done: Place) -> bool {
        let (value, patch_bytes) = (self.value, patch.len());
        if *self.is_unrelated || done.value >= value.len() / FIRST_PART_DIVISOR {
            return *self.is_unrelated;
        }
        self.index_base();
        let rest = value.len() - done.value;
        let count = SAMPLES_MAX.min(value.len() / SAMPLE_DISTANCE_BYTES_MIN);
        for sample in 1..=count {
            let end = done.value + sample * (rest / count);
            let start = end - SAMPLE_BYTES;
            self.value = &value[..end];
            self.encode(patch, &mut Place { value: start, base: start }, usize::MAX);
        }
        let expected = (patch.len() - patch_bytes) * (rest / (count * SAMPLE_BYTES));
        self.value = value;
        patch.truncate(patch_bytes);
        expected - expected / SAMPLE_ERROR_DIVISOR > self.bytes_max
    }

    /// Finds the next block that has the same bytes in the value and in the base, and lies at the
    /// same distance from `done` in both.
    fn along(&self, done: Place) -> Option<Place> {
        let far = if self.index_bits == 0 { self.value.len() / FAR_DIVISOR } else { 0 };
        for gap in (0..=NEAR_BYTES.max(far)).step_by(NEAR_STRIDE_BYTES) {
            let place = Place { value: done.value + gap, base: done.base + gap };
            if block(self.value, place.value)? == block(self.base, place.base)? {
                return Some(place);
            }
        }
        None
    }

    /// The first block of the value within `room` bytes of `done` that the base has anywhere.
    fn anywhere(&mut self, done: Place, room: usize) -> Option<Place> {
        block(self.value, done.value)?;
        if self.index_bits == 0 {
            self.index_base();
            if done.value < self.value.len() / 4 && !self.probe() {
                *self.is_unrelated = true;
                return None;
            }
        }
        // Look one block beyond `room`, because a match is later extended backwards by less than a
        // block.
        let ahead = &self.value[done.value..];
        let ahead = &ahead[..ahead.len().min(room.saturating_add(2 * BLOCK_BYTES - 1))];
        let mut opposite = self.base[done.base.min(self.base.len())..].array_windows();
        for (gap, wanted) in ahead.array_windows().enumerate() {
            let is_opposite = opposite.next() == Some(wanted);
            let base = if is_opposite { Some(done.base + gap) } else { self.look_up(wanted) };
            if let Some(base) = base {
                return Some(Place { value: done.value + gap, base });
            }
        }
        None
    }

    fn index_base(&mut self) {
        let (blocks, _) = self.base.as_chunks::<BLOCK_BYTES>();
        let entries = (4 * blocks.len()).max(2).next_power_of_two();
        self.index_bits = entries.ilog2();
        if std::mem::replace(self.kept_bits, self.index_bits) == self.index_bits {
            return;
        }
        if self.index.len() < entries {
            self.index.resize(entries, 0);
        }
        let (index, bits) = (&mut self.index[..entries], self.index_bits);
        let count = u32::try_from(blocks.len()).expect("a base is far below 4 GiB");
        for (number, block) in (0..count).zip(blocks).rev() {
            let (slot, tag) = hash(block, bits);
            index[slot] = tag | number;
        }
    }

    /// Whether the value seems to share anything with the base. An encrypted or compressed one
    /// costs no more than this.
    fn probe(&self) -> bool {
        let is_shared = |place: &usize| {
            let start = place * (self.value.len() / PROBE_PLACES);
            let mut blocks = (start..start + BLOCK_BYTES).filter_map(|at| block(self.value, at));
            blocks.any(|block| self.look_up(block).is_some())
        };
        // The probe can miss a value that shares little, so it asks for fewer hits if the patch of
        // such a value would still be accepted.
        let hits_min = match self.bytes_max.div_ceil(self.value.len() / PROBE_PLACES + 1) {
            ..=4 => 2,
            5 => 1,
            _ => 0,
        };
        (0..PROBE_PLACES).filter(is_shared).take(hits_min).count() == hits_min
    }

    #[inline]
    fn look_up(&self, wanted: &Block) -> Option<usize> {
        let (slot, tag) = hash(wanted, self.index_bits);
        let number = Some(self.index[slot] ^ tag).filter(|number| *number >> NUMBER_BITS == 0)?;
        let offset = number as usize * BLOCK_BYTES;
        (block(self.base, offset)? == wanted).then_some(offset)
    }

    /// The start of the run that contains `place`, but not before `done` in the value.
    fn extend_back(&self, place: Place, done: usize) -> Place {
        let value = self.value[done..place.value].iter().rev();
        let pairs = value.zip(self.base[..place.base].iter().rev());
        let equal = pairs.take_while(|(one, other)| one == other).count();
        Place { value: place.value - equal, base: place.base - equal }
    }
}

#[inline]
fn block(bytes: &[u8], at: usize) -> Option<&Block> {
    bytes.get(at..)?.first_chunk()
}

/// The slot of a block in an index of `1 << bits` entries, and its tag.
#[inline]
#[allow(clippy::cast_possible_truncation, reason = "the halves of a block, and a few bits")]
fn hash(block: &Block, bits: u32) -> (usize, u32) {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let block = u128::from_le_bytes(*block);
    let mixed = (block as u64).wrapping_mul(ODD).rotate_left(29) ^ (block >> 64) as u64;
    let hash = mixed.wrapping_mul(ODD);
    let tag = (hash >> u32::BITS) as u32;
    ((hash >> (u64::BITS - bits)) as usize, tag << NUMBER_BITS)
}

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    fn equal<const N: usize>(one: &[u8], other: &[u8]) -> usize {
        let pairs = one.as_chunks::<N>().0.iter().zip(other.as_chunks::<N>().0);
        N * pairs.take_while(|(one, other)| one == other).count()
    }
    let mut at = equal::<32>(one, other);
    at += equal::<8>(&one[at..], &other[at..]);
    at + equal::<1>(&one[at..], &other[at..])
}
