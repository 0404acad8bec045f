//! Recomputes checksums after the files were edited (forged), so that the fuzzer reaches the code
//! behind the checksum checks. This models files written by another program or by a bug of ours.
//!
//! The WAL's checksum chain and a checkpoint's root hash are also stored where other records refer
//! to them. Those references are updated too, unless they were themselves forged. The formats are
//! defined in the engine's `wal/format.rs`, `wal/manifest.rs` and `checkpoint/format.rs`.

use std::collections::HashMap;
use std::sync::Arc;

use super::Files;
pub use crate::corrupt::layout::{
    BATCH_HEADER as HEADER, BLOCK_BYTES as BLOCK, CHECKPOINT_HEADER, CHUNK_HEADER, read_u32,
    read_u64,
};

/// Size of a record header in bytes.
pub const RECORD_HEADER: usize = 8;
/// The section id of a checkpoint's last chunk.
const SECTION_END: u8 = 255;

/// A batch of an undamaged WAL.
#[derive(Clone, Debug)]
pub struct Batch {
    /// Name of the segment file.
    pub file: String,
    /// Byte offset in the segment.
    pub offset: usize,
    sequence: u64,
    chain: u64,
}

/// The positions and checksums in the undamaged files.
pub struct Layout {
    /// The batches in write order, including those left over from earlier uses of a segment file.
    pub batches: Vec<Batch>,
    roots: HashMap<String, u64>,
    files: Files,
}

impl Layout {
    /// Scans the undamaged `files`.
    pub fn of(files: &Files) -> Layout {
        let mut batches = Vec::new();
        for (file, bytes) in files.iter().filter(|(name, _)| name.ends_with(".wal")) {
            for offset in (0..bytes.len()).step_by(BLOCK) {
                if is_batch(&bytes[offset..]) {
                    let sequence = read_u64(bytes, offset + 24);
                    let chain = chain_of(&bytes[offset..]);
                    batches.push(Batch { file: file.clone(), offset, sequence, chain });
                }
            }
        }
        batches.sort_by_key(|batch| batch.sequence);
        let checkpoints = files.iter().filter(|(name, _)| name.ends_with(".checkpoint"));
        let roots =
            checkpoints.map(|(name, bytes)| (name.clone(), seal_checkpoint(&mut bytes.to_vec())));
        Layout { batches, roots: roots.collect(), files: files.clone() }
    }

    /// Recomputes every checksum and every reference to one. Files that need no change are not
    /// copied.
    pub fn reseal(&self, files: &mut Files) {
        let mut new = HashMap::new();
        for (name, file) in files.iter_mut().filter(|(name, file)| !self.is_untouched(name, file)) {
            if name == "mark" {
                for slot in Arc::make_mut(file).as_chunks_mut::<BLOCK>().0 {
                    seal_around(slot);
                }
            } else if let Some(root) = self.roots.get(name) {
                note(&mut new, *root, seal_checkpoint(Arc::make_mut(file).as_mut_slice()));
            }
        }
        for batch in &self.batches {
            let Some(file) = files.get_mut(&batch.file) else { continue };
            if new.is_empty() && self.is_untouched(&batch.file, file) {
                continue;
            }
            let bytes = Arc::make_mut(file).get_mut(batch.offset..);
            let Some(bytes) = bytes.filter(|bytes| is_batch(bytes)) else { continue };
            let chain = seal_batch(bytes, &new);
            note(&mut new, batch.chain, chain);
        }
    }

    fn is_untouched(&self, name: &str, file: &Arc<Vec<u8>>) -> bool {
        self.files.get(name).is_some_and(|whole| Arc::ptr_eq(whole, file))
    }
}

/// Records that the checksum `old` has become `now`, if it changed.
fn note(new: &mut HashMap<u64, u64>, old: u64, now: u64) {
    if now != old {
        new.insert(old, now);
    }
}

/// Whether a block with the batch magic number starts here.
fn is_batch(bytes: &[u8]) -> bool {
    bytes.len() >= BLOCK && bytes.starts_with(b"RBWB")
}

/// The size of the batch that starts here, including padding, limited to the end of the file.
fn extent(bytes: &[u8]) -> usize {
    let body = usize::try_from(read_u32(bytes, 96)).expect("32 bits");
    (HEADER + body).next_multiple_of(BLOCK).min(bytes.len() / BLOCK * BLOCK)
}

/// The offsets of the record headers in the batch that starts here.
pub fn records(batch: &[u8]) -> Vec<usize> {
    let count = usize::from(u16::from_le_bytes([batch[6], batch[7]]));
    let (mut offsets, mut at) = (Vec::new(), HEADER);
    while offsets.len() < count && at + RECORD_HEADER <= extent(batch) {
        offsets.push(at);
        at += RECORD_HEADER + usize::try_from(read_u32(batch, at + 4)).expect("32 bits");
    }
    offsets
}

fn seal_batch(bytes: &mut [u8], new: &HashMap<u64, u64>) -> u64 {
    let size = extent(bytes);
    replace(&mut bytes[..size], 56, new);
    for at in records(bytes) {
        match bytes[at] {
            2 => replace(&mut bytes[..size], at + RECORD_HEADER + 16, new),
            3 => replace(&mut bytes[..size], at + RECORD_HEADER + 24, new),
            _ => {}
        }
    }
    let body = crc32fast::hash(&bytes[HEADER..size]);
    bytes[12..16].copy_from_slice(&body.to_le_bytes());
    seal_around(&mut bytes[..HEADER]);
    chain_of(bytes)
}

fn chain_of(batch: &[u8]) -> u64 {
    u64::from(read_u32(batch, 8)) << 32 | u64::from(read_u32(batch, 12))
}

fn replace(bytes: &mut [u8], at: usize, new: &HashMap<u64, u64>) {
    if let Some(field) = bytes.get_mut(at..at + 8)
        && let Some(value) = new.get(&read_u64(field, 0))
    {
        field.copy_from_slice(&value.to_le_bytes());
    }
}

/// Stores at 8..12 the checksum of all other bytes.
fn seal_around(bytes: &mut [u8]) {
    let checksum = checksum(&bytes[..8], &bytes[12..]);
    bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
}

/// Recomputes a checkpoint's checksums as far as its chunks parse. Returns its root hash.
fn seal_checkpoint(bytes: &mut [u8]) -> u64 {
    if bytes.len() < CHECKPOINT_HEADER {
        return 0;
    }
    seal_around(&mut bytes[..CHECKPOINT_HEADER]);
    let mut root = mix(0x5242_4350_726f_6f74 ^ u64::from(read_u32(bytes, 8)));
    let (mut count, mut data_bytes) = (0_u64, 0_u64);
    for at in chunks(bytes) {
        let size = usize::try_from(read_u32(bytes, at + 4)).expect("32 bits");
        let from = at + CHUNK_HEADER;
        if bytes[at] == SECTION_END && size == 24 {
            for (index, value) in [count, data_bytes, root].into_iter().enumerate() {
                bytes[from + 8 * index..][..8].copy_from_slice(&value.to_le_bytes());
            }
        }
        let checksum = checksum(&bytes[at..at + 8], &bytes[from..from + size]);
        bytes[at + 8..at + 12].copy_from_slice(&checksum.to_le_bytes());
        if bytes[at] == SECTION_END {
            return root;
        }
        count += 1;
        data_bytes += size as u64;
        root = mix(mix(root ^ read_u64(bytes, at)) ^ u64::from(checksum));
    }
    root
}

/// The offsets of a checkpoint's chunks, as far as they fit in the file.
pub fn chunks(bytes: &[u8]) -> Vec<usize> {
    let (mut offsets, mut at) = (Vec::new(), CHECKPOINT_HEADER);
    while at + CHUNK_HEADER <= bytes.len() {
        let size = usize::try_from(read_u32(bytes, at + 4)).expect("32 bits");
        if at + CHUNK_HEADER + size > bytes.len() {
            break;
        }
        offsets.push(at);
        at += CHUNK_HEADER + size;
    }
    offsets
}

fn checksum(one: &[u8], other: &[u8]) -> u32 {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(one);
    checksum.update(other);
    checksum.finalize()
}

/// The finalizer of SplitMix64.
fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
