//! Finds a patch: a greedy search for runs of at least 16 bytes that the value and the base share.
//!
//! After a difference it first looks further along both at the same distance, which finds the end
//! of a replaced field. Only if bytes were inserted or removed does it index the base's blocks.

use super::format;

const BLOCK_BYTES: usize = 16;
/// How far the search looks for the end of a replaced field once the base is indexed.
const NEAR_BYTES: usize = 32;
/// Before the base is indexed, the search looks ahead as far as the value's size divided by this.
const FAR_DIVISOR: usize = 16;
const NEAR_STRIDE_BYTES: usize = 4;
/// `Search::probe` samples this many places of the value. With fewer than `PROBE_HITS_MIN` of them
/// in the base, the search gives up.
const PROBE_PLACES: usize = 8;
const PROBE_HITS_MIN: usize = 2;

/// The buffers of the search, which are reused from one value to the next.
#[derive(Debug, Default)]
pub struct Matcher {
    patch: Vec<u8>,
    /// Offsets in the base, by the hash of their block. A lookup compares the block, so entries of
    /// earlier bases may stay.
    index: Vec<u32>,
    /// Log2 of the entries that the last base has in use; 0 if it was not indexed.
    index_bits: u32,
    is_unrelated: bool,
}

/// One search.
struct Search<'a> {
    base: &'a [u8],
    value: &'a [u8],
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
        self.index_bits = 0;
        self.diff_again(base, value, bytes_max)
    }

    /// As [`Matcher::diff`], without indexing the last search's base again. With another base the
    /// result is still right, but may be larger.
    pub(crate) fn diff_again(
        &mut self,
        base: &[u8],
        value: &[u8],
        bytes_max: usize,
    ) -> Option<&[u8]> {
        let Matcher { patch, index, index_bits: kept_bits, is_unrelated } = self;
        *is_unrelated = false;
        let mut search = Search { base, value, index, index_bits: 0, kept_bits, is_unrelated };
        patch.clear();
        format::begin(patch, value.len());
        let mut done = Place { value: 0, base: 0 };
        while done.value < value.len() {
            let room = bytes_max.checked_sub(patch.len())?;
            let found = search.along(done).or_else(|| search.anywhere(done, room));
            let Some(start) = found.map(|found| search.extend_back(found, done.value)) else {
                let rest = Some(&value[done.value..]).filter(|rest| rest.len() <= room)?;
                format::put_step(patch, rest, 0, 0);
                break;
            };
            let run = common_prefix(&value[start.value..], &base[start.base..]);
            format::put_step(patch, &value[done.value..start.value], start.base, run);
            done = Place { value: start.value + run, base: start.base + run };
        }
        if patch.len() > bytes_max {
            return None;
        }
        format::set_checksum(patch, crc32c::crc32c(value));
        Some(patch)
    }

    /// Whether the last value seemed to share nothing with its base, rather than too little.
    #[must_use]
    pub fn was_unrelated(&self) -> bool {
        self.is_unrelated
    }
}

impl Search<'_> {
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
            // Sampling can miss a value that shares less than half of its bytes, so it is used only
            // if such a value's patch would be too large anyway.
            let is_demanding = room <= self.value.len() / 2;
            if is_demanding && done.value < self.value.len() / 4 && !self.probe() {
                *self.is_unrelated = true;
                return None;
            }
        }
        // Look one block beyond `room`, because a match is later extended backwards by less than a
        // block.
        for gap in 0..room.saturating_add(BLOCK_BYTES) {
            let (value, base) = (done.value + gap, done.base + gap);
            let wanted = block(self.value, value)?;
            if block(self.base, base) == Some(wanted) {
                return Some(Place { value, base });
            }
            if let Some(base) = self.look_up(wanted) {
                return Some(Place { value, base });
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
        let mut offset = u32::try_from(size_of_val(blocks)).expect("a base is far below 4 GiB");
        for block in blocks.iter().rev() {
            offset = offset.wrapping_sub(u128::BITS / u8::BITS);
            index[hash(u128::from_le_bytes(*block), bits)] = offset;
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
        (0..PROBE_PLACES).filter(is_shared).nth(PROBE_HITS_MIN - 1).is_some()
    }

    #[inline]
    fn look_up(&self, wanted: u128) -> Option<usize> {
        let offset = self.index[hash(wanted, self.index_bits)] as usize;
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
fn block(bytes: &[u8], at: usize) -> Option<u128> {
    bytes.get(at..)?.first_chunk().copied().map(u128::from_le_bytes)
}

#[inline]
#[allow(clippy::cast_possible_truncation, reason = "the halves of a block, and a few bits")]
fn hash(block: u128, bits: u32) -> usize {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let mixed = (block as u64).wrapping_mul(ODD).rotate_left(29) ^ (block >> 64) as u64;
    (mixed.wrapping_mul(ODD) >> (u64::BITS - bits)) as usize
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
