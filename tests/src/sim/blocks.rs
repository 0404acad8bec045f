//! Checks WAL invariant W4 at the disk level: within one generation (one reuse) of a segment file,
//! no block is rewritten with different bytes. There are two exceptions, both for batches that are
//! packed into a shared block:
//!
//! - A new batch may replace the zeros in the last block, while no batch in that block is durable.
//! - Recovery may rewrite a block of which only the first batches have survived a power loss.
//!
//! A write of only zeros prepares space for later batches (W9), so it does not count as writing a
//! block that was unwritten before.
//!
//! A write at offset 0 starts a new generation. A block counts as written once its write is
//! submitted, because a write that was in flight at a crash may still have landed in part.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const BLOCK_BYTES: usize = 4096;
/// The size of a batch header, and the alignment of packed batches.
const HEADER_BYTES: usize = 128;
const MAGIC: &[u8] = b"RBWB";
/// The offsets of fields in a batch header.
const SEQUENCE_AT: usize = 24;
const EPOCH_AT: usize = 32;
const WATERMARK_AT: usize = 64;

/// What was written to one segment.
#[derive(Default)]
struct Segment {
    /// For each block written in the current generation: the checksum of its first `HEADER_BYTES`,
    /// and that of the whole block.
    sums: BTreeMap<u64, (u64, u64)>,
    /// The highest (epoch, sequence number) of any batch written so far.
    newest: (u64, u64),
    last_block: Option<LastBlock>,
}

/// The last block of the latest write to a segment.
struct LastBlock {
    number: u64,
    bytes: Vec<u8>,
    /// The number of batches that have bytes in it.
    batches: u64,
}

impl LastBlock {
    /// Whether `block` differs from this block only by a new batch in place of zeros, and that
    /// batch's watermark shows that none of the batches already in the block was durable.
    fn is_extended_by(&self, block: &[u8]) -> bool {
        let mut pairs = self.bytes.chunks(HEADER_BYTES).zip(block.chunks(HEADER_BYTES));
        let at = pairs.position(|(old, new)| old != new).unwrap_or(0) * HEADER_BYTES;
        let header = &block[at..];
        self.bytes[at..].iter().all(|byte| *byte == 0)
            && field(header, WATERMARK_AT).saturating_add(self.batches) < field(header, SEQUENCE_AT)
    }
}

impl Segment {
    /// Records the write of one block. Returns whether it is allowed.
    fn write(&mut self, number: u64, block: &[u8]) -> bool {
        let sums = (sum_of(&block[..HEADER_BYTES.min(block.len())]), sum_of(block));
        let before = self.sums.insert(number, sums).filter(|before| *before != sums);
        let newest = newest_batch(block);
        let adds_batch = newest > self.newest;
        self.newest = self.newest.max(newest);
        let open = self.last_block.take().filter(|last| before.is_some() && last.number == number);
        let batches = open.as_ref().map_or(0, |open| open.batches) + 1;
        self.last_block = Some(LastBlock { number, bytes: block.to_vec(), batches });
        match before {
            None => true,
            Some(_) if adds_batch => open.is_some_and(|open| open.is_extended_by(block)),
            Some((head, _)) => head == sums.0,
        }
    }
}

fn field(header: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(header[offset..offset + 8].try_into().expect("eight bytes"))
}

/// The highest epoch and sequence number among the headers in `block` that are not torn.
fn newest_batch(block: &[u8]) -> (u64, u64) {
    let headers =
        block.as_chunks::<HEADER_BYTES>().0.iter().filter(|chunk| chunk.starts_with(MAGIC));
    let orders = headers.map(|header| (field(header, EPOCH_AT), field(header, SEQUENCE_AT)));
    orders.filter(|(epoch, sequence)| (epoch | sequence) >> 32 == 0).max().unwrap_or_default()
}

/// Tracks the writes to each WAL segment, and records the first forbidden overwrite.
#[derive(Default)]
pub struct OverwriteChecker {
    segments: BTreeMap<PathBuf, Segment>,
    violation: Option<String>,
}

impl OverwriteChecker {
    /// Records a submitted write. Files other than WAL segments are ignored.
    pub fn write(&mut self, path: &Path, offset: u64, bytes: &[u8]) {
        if path.extension().is_none_or(|end| end != "wal") {
            return;
        }
        let segment = self.segments.entry(path.to_path_buf()).or_default();
        if offset == 0 {
            *segment = Segment::default();
        }
        let is_zeros = bytes.chunks(BLOCK_BYTES).all(|block| block == [0; BLOCK_BYTES]);
        for (number, block) in (offset / BLOCK_BYTES as u64..).zip(bytes.chunks(BLOCK_BYTES)) {
            if is_zeros && !segment.sums.contains_key(&number) {
                continue;
            }
            if !segment.write(number, block) && self.violation.is_none() {
                let path = path.display();
                self.violation = Some(format!("W4: block {number} of {path} was overwritten"));
            }
        }
    }

    /// Forgets the segments in `directory`, which `recover --accept-loss` may overwrite.
    pub fn forget(&mut self, directory: &Path) {
        self.segments.retain(|path, _| !path.starts_with(directory));
    }

    /// The first violation, if any.
    #[must_use]
    pub fn violation(&self) -> Option<String> {
        self.violation.clone()
    }
}

/// A fast non-cryptographic checksum, computed in four independent lanes.
fn sum_of(block: &[u8]) -> u64 {
    let mut lanes = [1u64, 2, 3, 4];
    for words in block.chunks(32) {
        for (lane, word) in lanes.iter_mut().zip(words.chunks(8)) {
            let mut bytes = [0; 8];
            bytes[..word.len()].copy_from_slice(word);
            let mixed = lane.rotate_left(5) ^ u64::from_le_bytes(bytes);
            *lane = mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
    }
    lanes.into_iter().fold(0, |sum, lane| (sum ^ lane).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rewriting the same bytes and starting a new generation are allowed. Different bytes are not.
    #[test]
    fn detects_overwritten_blocks() {
        let (segment, manifest) = (Path::new("/log/00000001.wal"), Path::new("/log/mark"));
        let (ones, twos) = ([1; 2 * BLOCK_BYTES], [2; BLOCK_BYTES]);
        let mut blocks = OverwriteChecker::default();
        blocks.write(segment, 0, &twos);
        blocks.write(segment, 4096, &ones);
        blocks.write(segment, 8192, &ones[..BLOCK_BYTES]);
        blocks.write(manifest, 4096, &ones);
        blocks.write(manifest, 4096, &twos);
        blocks.write(segment, 0, &ones[..BLOCK_BYTES]);
        blocks.write(segment, 8192, &twos);
        assert_eq!(blocks.violation(), None);
        blocks.forget(Path::new("/log"));
        blocks.write(segment, 8192, &ones[..BLOCK_BYTES]);
        assert_eq!(blocks.violation(), None);
        blocks.write(segment, 8192, &twos);
        assert!(blocks.violation().expect("it saw that").contains("block 2 of"));
    }

    /// A batch may replace zeros, but zeros may not replace a batch.
    #[test]
    fn allows_zeros_only_ahead_of_batches() {
        let (segment, mut blocks) = (Path::new("/log/00000001.wal"), OverwriteChecker::default());
        blocks.write(segment, 4096, &[0; 2 * BLOCK_BYTES]);
        blocks.write(segment, 8192, &[1; BLOCK_BYTES]);
        assert_eq!(blocks.violation(), None);
        blocks.write(segment, 4096, &[0; 2 * BLOCK_BYTES]);
        assert!(blocks.violation().expect("a batch was erased").contains("block 2 of"));
    }

    /// A batch may be added to a block only while no batch in that block is durable, that is, at or
    /// below the watermark.
    #[test]
    fn allows_packing_above_the_watermark() {
        let (segment, mut block) = (Path::new("/log/00000001.wal"), [0; BLOCK_BYTES]);
        let mut blocks = OverwriteChecker::default();
        for (at, sequence, watermark) in [(0, 5, 4), (256, 6, 4), (512, 7, 4), (768, 8, 5)] {
            assert_eq!(blocks.violation(), None);
            block[at..at + MAGIC.len()].copy_from_slice(MAGIC);
            (block[at + SEQUENCE_AT], block[at + WATERMARK_AT]) = (sequence, watermark);
            blocks.write(segment, 4096, &block);
        }
        assert!(blocks.violation().expect("batch 5 was durable").contains("block 1 of"));
    }
}
