//! Checks WAL invariant W4 at the disk level: within one generation of a segment, no block is
//! rewritten with different bytes.
//!
//! A write at offset 0 starts a new generation. A block counts as written once its write is
//! submitted, because a write that was in flight at a crash may still have landed in part.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const BLOCK_BYTES: usize = 4096;

/// Holds a checksum of every block written in the current generation of each segment.
#[derive(Default)]
pub struct OverwriteChecker {
    segments: BTreeMap<PathBuf, BTreeMap<u64, u64>>,
    violation: Option<String>,
}

impl OverwriteChecker {
    /// Records a submitted write. Files other than WAL segments are ignored.
    pub fn write(&mut self, path: &Path, offset: u64, bytes: &[u8]) {
        if path.extension().is_none_or(|end| end != "wal") {
            return;
        }
        if !self.segments.contains_key(path) {
            self.segments.insert(path.to_path_buf(), BTreeMap::new());
        }
        let blocks = self.segments.get_mut(path).expect("it was put there");
        if offset == 0 {
            blocks.clear();
        }
        for (number, block) in (offset / BLOCK_BYTES as u64..).zip(bytes.chunks(BLOCK_BYTES)) {
            let sum = sum_of(block);
            let before = *blocks.entry(number).or_insert(sum);
            if before != sum && self.violation.is_none() {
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
}
