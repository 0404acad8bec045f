//! The contents of a simulated file: the cached data that reads see, the durable data, and every
//! version written in between.
//!
//! Invariants:
//! - C1 A block without `dirty` has the same bytes in the cache and on disk.
//! - C2 Reads see the last version of a dirty block. Versions are ordered by sequence number.
//! - C3 `Content::dirty` lists exactly the blocks whose `Block::dirty` is set.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::FaultCounts;
use crate::disk::Durability;
use crate::sim::limits::{BLOCK_BYTES, FILE_BYTES_MAX};
use crate::sim::rng::Rng;

/// The bytes of one block; `None` is all zeros.
type Data = Option<Rc<[u8]>>;

static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// A sequence number that no sync covers. It marks versions whose sync failed.
const NEVER: u64 = u64::MAX;

#[derive(Clone, Default)]
struct Block {
    cached: Data,
    allocated: bool,
    /// A copy uses this block too, so that overwriting it needs free space.
    shared: bool,
    dirty: Option<Box<Dirty>>,
}

#[derive(Clone)]
struct Dirty {
    stable: Data,
    versions: Vec<(u64, Data)>,
}

/// How much of the non-durable data a power loss destroys.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) enum Loss {
    /// Every sector reverts to its durable contents.
    Everything,
    /// Every sector survives, as if the cache had just been written back.
    Nothing,
    /// Each sector is independently lost, kept, set to an intermediate version, or torn.
    PerSector,
}

/// A kind of on-disk corruption (bit rot).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Flips the given bit (0 to 7) of one byte.
    FlipBit(u8),
    /// The whole block reads as zeros.
    ZeroBlock,
}

#[derive(Clone, Default)]
pub(super) struct Content {
    blocks: Vec<Block>,
    dirty: BTreeSet<usize>,
    size: u64,
    stable_size: u64,
    /// File sizes that are not durable yet, as (sequence number, size).
    sizes: Vec<(u64, u64)>,
}

impl Content {
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Whether the cached contents equal `bytes`.
    pub(super) fn has_content(&self, bytes: &[u8]) -> bool {
        let mut views = self.blocks.iter().map(|block| bytes_in(&block.cached));
        self.size == bytes.len() as u64
            && bytes.chunks(BLOCK_BYTES).all(|chunk| {
                let view = views.next().unwrap_or(&ZEROS);
                view[..chunk.len()] == *chunk
            })
    }

    pub(super) fn allocated_bytes(&self) -> u64 {
        let count = self.blocks.iter().filter(|block| block.allocated).count();
        bytes_of(count)
    }

    /// The bytes that a write of `len` bytes at `offset` would newly allocate.
    pub(super) fn growth_bytes(&self, offset: u64, len: usize) -> u64 {
        let known = |index: &usize| self.blocks.get(*index).is_some_and(|block| block.allocated);
        bytes_of(span(offset, len).filter(|index| !known(index)).count())
    }

    /// The bytes of shared blocks that a write of `len` bytes at `offset` would replace.
    pub(super) fn shared_bytes(&self, offset: u64, len: usize) -> u64 {
        let is_shared = |index: &usize| self.blocks.get(*index).is_some_and(|block| block.shared);
        bytes_of(span(offset, len).filter(is_shared).count())
    }

    pub(super) fn shares_blocks(&self) -> bool {
        self.blocks.iter().any(|block| block.shared)
    }

    /// Shares every allocated block with a copy.
    pub(super) fn reflink(&mut self) {
        self.blocks.iter_mut().for_each(|block| block.shared = block.allocated);
    }

    /// Allocates the blocks of the first `len` bytes.
    pub(super) fn fill_holes(&mut self, len: usize) {
        let count = len.div_ceil(BLOCK_BYTES);
        self.blocks.resize(count.max(self.blocks.len()), Block::default());
        self.blocks[..count].iter_mut().for_each(|block| block.allocated = true);
    }

    /// Turns every block of zeros into a hole.
    pub(super) fn make_sparse(&mut self) {
        for block in &mut self.blocks {
            block.allocated = bytes_in(&block.cached) != ZEROS;
        }
    }

    /// Reads from the cache. Returns the byte count, which is short at the end of the file.
    pub(super) fn read(&self, offset: u64, into: &mut [u8]) -> usize {
        let left = usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX);
        let count = into.len().min(left);
        let mut done = 0;
        while done < count {
            let (index, start) = locate(offset + done as u64);
            let take = (BLOCK_BYTES - start).min(count - done);
            let data = self.blocks.get(index).and_then(|block| block.cached.as_ref());
            let from = data.map_or(&ZEROS[..], |data| &data[..]);
            into[done..done + take].copy_from_slice(&from[start..start + take]);
            done += take;
        }
        count
    }

    /// Writes to the cache. With `Durability::Disk`, the touched blocks also become durable, and
    /// the durable size grows to include them.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8], sequence: u64, how: Durability) {
        let end = offset + bytes.len() as u64;
        assert!(end <= FILE_BYTES_MAX, "a simulated file of {end} bytes");
        let blocks = usize::try_from(end.div_ceil(bytes_of(1))).expect("bounded above");
        if self.blocks.len() < blocks {
            self.blocks.resize(blocks, Block::default());
        }
        let mut done = 0;
        while done < bytes.len() {
            let (index, start) = locate(offset + done as u64);
            let take = (BLOCK_BYTES - start).min(bytes.len() - done);
            let data = self.blocks[index].merged(start, &bytes[done..done + take]);
            self.blocks[index].allocated = true;
            self.set(index, data, sequence, how);
            done += take;
        }
        if end > self.size {
            self.size = end;
            self.sizes.push((sequence, end));
        }
        if how == Durability::Disk && end > self.stable_size {
            self.stable_size = end;
        }
    }

    fn set(&mut self, index: usize, data: Data, sequence: u64, how: Durability) {
        let block = &mut self.blocks[index];
        block.shared = false;
        let before = std::mem::replace(&mut block.cached, data.clone());
        match how {
            Durability::Disk => {
                block.dirty = None;
                self.dirty.remove(&index);
            }
            Durability::System => {
                let new_handle = || Box::new(Dirty { stable: before, versions: Vec::new() });
                block.dirty.get_or_insert_with(new_handle).versions.push((sequence, data));
                self.dirty.insert(index);
            }
        }
    }

    /// Shrinks or extends the file. Truncated data reads as zeros if the file grows again.
    pub(super) fn truncate(&mut self, size: u64, sequence: u64) {
        assert!(size <= FILE_BYTES_MAX, "a simulated file of {size} bytes");
        if size < self.size {
            let (first, start) = locate(size);
            if start > 0 && first < self.blocks.len() {
                let data = self.blocks[first].merged(start, &ZEROS[start..]);
                self.set(first, data, sequence, Durability::System);
            }
            let cut = if start > 0 { first + 1 } else { first };
            for index in cut..self.blocks.len() {
                self.set(index, None, sequence, Durability::System);
                self.blocks[index].allocated = false;
            }
        }
        if size != self.size {
            self.size = size;
            self.sizes.push((sequence, size));
        }
    }

    /// Makes all changes up to `sequence` durable.
    pub(super) fn sync_up_to(&mut self, sequence: u64) {
        let blocks = &mut self.blocks;
        self.dirty.retain(|index| blocks[*index].sync_up_to(sequence));
        let covered = self.sizes.iter().take_while(|(at, _)| *at <= sequence).count();
        if let Some((_, size)) = self.sizes.drain(..covered).next_back() {
            self.stable_size = size;
        }
    }

    /// Simulates a failed sync. For a random subset of the dirty blocks, no later sync writes these
    /// versions either, as on Linux after a writeback error.
    pub(super) fn fail_sync(&mut self, sequence: u64, rng: &mut Rng) {
        for index in &self.dirty {
            let dirty = self.blocks[*index].dirty.as_mut().expect("C3: the block is dirty");
            if rng.coin() {
                let covered = dirty.versions.iter_mut().filter(|(at, _)| *at <= sequence);
                covered.for_each(|(at, _)| *at = NEVER);
            }
        }
    }

    /// Simulates a power loss: `loss` decides which non-durable blocks and size survive.
    pub(super) fn lose_power(
        &mut self,
        loss: Loss,
        sector_bytes: usize,
        rng: &mut Rng,
        counts: &mut FaultCounts,
    ) {
        for index in std::mem::take(&mut self.dirty) {
            let block = &mut self.blocks[index];
            let dirty = block.dirty.take().expect("C3: the block is dirty");
            block.cached = match loss {
                Loss::Everything => {
                    counts.lost += 1;
                    dirty.stable
                }
                Loss::Nothing => block.cached.take(),
                Loss::PerSector => dirty.survivors(sector_bytes, rng, counts),
            };
        }
        let last = self.size;
        let candidates = self.sizes.len() + 1;
        self.size = match loss {
            Loss::Everything => self.stable_size,
            Loss::Nothing => last,
            Loss::PerSector => match rng.index(candidates) {
                0 => self.stable_size,
                index => self.sizes[index - 1].1,
            },
        };
        self.sizes.clear();
        self.stable_size = self.size;
        self.cut_to_size();
    }

    /// Permanently discards all data beyond the file size.
    fn cut_to_size(&mut self) {
        let (first, start) = locate(self.size);
        if start > 0 && first < self.blocks.len() {
            let data = self.blocks[first].merged(start, &ZEROS[start..]);
            self.blocks[first].cached = data;
        }
        self.blocks.truncate(if start > 0 { first + 1 } else { first });
    }

    /// Corrupts the durable data and drops the block's cached versions, so that reads see it.
    pub(super) fn damage(&mut self, offset: u64, damage: Damage) {
        let (index, start) = locate(offset);
        assert!(offset < self.size, "damage at {offset} is past the end of the file");
        if index >= self.blocks.len() {
            self.blocks.resize(index + 1, Block::default());
        }
        let block = &mut self.blocks[index];
        if let Some(dirty) = block.dirty.take() {
            block.cached = dirty.stable;
            self.dirty.remove(&index);
        }
        let old = block.cached.as_ref().map_or(0, |data| data[start]);
        block.cached = match damage {
            Damage::FlipBit(bit) => block.merged(start, &[old ^ (1 << (bit % 8))]),
            Damage::ZeroBlock => None,
        };
    }
}

impl Block {
    /// Returns a copy of the block's data with `bytes` written at `start`.
    fn merged(&self, start: usize, bytes: &[u8]) -> Data {
        if bytes.len() == BLOCK_BYTES {
            return data_of(bytes);
        }
        let mut whole = self.cached.as_ref().map_or(ZEROS, |data| array_of(data));
        whole[start..start + bytes.len()].copy_from_slice(bytes);
        data_of(&whole)
    }

    /// Makes the versions up to `sequence` durable. Returns true if the block is still dirty.
    fn sync_up_to(&mut self, sequence: u64) -> bool {
        let dirty = self.dirty.as_mut().expect("C3: the block is dirty");
        // A version whose sync failed is superseded when a later version is synced.
        let last = dirty.versions.iter().rposition(|(at, _)| *at <= sequence);
        if let Some((_, data)) = dirty.versions.drain(..last.map_or(0, |at| at + 1)).next_back() {
            dirty.stable = data;
        }
        if dirty.versions.is_empty() {
            self.dirty = None;
        }
        self.dirty.is_some()
    }
}

impl Dirty {
    /// Returns the block's contents after a power loss. Each sector holds the durable data or any
    /// later version, or is torn: a prefix of one version and a suffix of another.
    fn survivors(&self, sector_bytes: usize, rng: &mut Rng, counts: &mut FaultCounts) -> Data {
        let versions: Vec<&Data> = std::iter::once(&self.stable)
            .chain(self.versions.iter().map(|(_, data)| data))
            .collect();
        let mut block = ZEROS;
        for start in (0..BLOCK_BYTES).step_by(sector_bytes) {
            let end = start + sector_bytes;
            let version = rng.index(versions.len());
            counts.lost += u64::from(version == 0);
            let front = bytes_in(versions[version]);
            block[start..end].copy_from_slice(&front[start..end]);
            if rng.below(8) == 0 {
                counts.torn += 1;
                let cut = start + rng.index(sector_bytes);
                let back = bytes_in(versions[rng.index(versions.len())]);
                block[cut..end].copy_from_slice(&back[cut..end]);
            }
        }
        data_of(&block)
    }
}

fn data_of(bytes: &[u8]) -> Data {
    if bytes == ZEROS { None } else { Some(Rc::from(bytes)) }
}

fn bytes_in(data: &Data) -> &[u8] {
    data.as_ref().map_or(&ZEROS[..], |data| &data[..])
}

fn array_of(data: &[u8]) -> [u8; BLOCK_BYTES] {
    data.try_into().expect("a block has the size of a block")
}

fn locate(offset: u64) -> (usize, usize) {
    let index = usize::try_from(offset / bytes_of(1)).expect("files are bounded");
    let start = usize::try_from(offset % bytes_of(1)).expect("below a block");
    (index, start)
}

pub(super) fn span(offset: u64, len: usize) -> std::ops::Range<usize> {
    let end = offset + len as u64;
    locate(offset).0..usize::try_from(end.div_ceil(bytes_of(1))).expect("files are bounded")
}

fn bytes_of(blocks: usize) -> u64 {
    (blocks * BLOCK_BYTES) as u64
}
