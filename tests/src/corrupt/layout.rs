//! Maps the bytes of a member's files to regions. The formats are defined in the engine's
//! `wal/format.rs`, `wal/manifest.rs` and `checkpoint/format.rs`.

use std::fmt;
use std::ops::Range;

use super::fixture::Files;

/// Size of a WAL block and of a manifest slot.
pub const BLOCK_BYTES: usize = 4096;
/// Size of a batch header in bytes.
pub const BATCH_HEADER: usize = 128;
/// Size of a record header, and the record kind of a Raft entry.
const RECORD_HEADER: usize = 8;
const BATCH_VERSION_PACKED: u8 = 2;
const RECORD_ENTRY: u8 = 1;
/// Offset of the Raft index in a checkpoint header.
const CHECKPOINT_INDEX: usize = 24;
/// Size of a checkpoint header in bytes.
pub const CHECKPOINT_HEADER: usize = 64;
/// Size of a chunk header in bytes.
pub const CHUNK_HEADER: usize = 12;
const SLOT_FIELDS: usize = 128;
/// Offset of the watermark in a manifest slot.
const MANIFEST_WATERMARK: usize = 88;

/// A part of a file with a distinct role in its format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Region {
    /// The header of a batch.
    BatchHeader,
    /// The records of a batch.
    BatchRecords,
    /// Zeros from the end of the records to the end of the block.
    BatchPadding,
    /// Blocks after a segment's last batch: zeros, or batches from an earlier use of the file.
    SegmentUnused,
    /// The header of a checkpoint.
    CheckpointHeader,
    /// The header of a checkpoint chunk.
    ChunkHeader,
    /// The data of a checkpoint chunk.
    ChunkData,
    /// The last chunk of a checkpoint.
    CheckpointEnd,
    /// The fixed fields of a manifest slot.
    ManifestFields,
    /// The segment list of a manifest slot, and its padding.
    ManifestList,
    /// A file that startup never reads.
    Leftover,
}

impl Region {
    /// Every region that startup reads.
    pub const READ: [Region; 10] = [
        Region::BatchHeader,
        Region::BatchRecords,
        Region::BatchPadding,
        Region::SegmentUnused,
        Region::CheckpointHeader,
        Region::ChunkHeader,
        Region::ChunkData,
        Region::CheckpointEnd,
        Region::ManifestFields,
        Region::ManifestList,
    ];
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Splits a file into consecutive regions, in order.
#[must_use]
pub fn regions(file: &str, bytes: &[u8]) -> Vec<(Range<usize>, Region)> {
    let mut all = match file.rsplit('.').next() {
        Some("mark") => in_manifest(bytes),
        Some("wal") => in_segment(bytes),
        Some("checkpoint") => in_checkpoint(bytes),
        _ => vec![(0..bytes.len(), Region::Leftover)],
    };
    all.retain(|(range, _)| !range.is_empty());
    all
}

fn in_manifest(bytes: &[u8]) -> Vec<(Range<usize>, Region)> {
    let slots = (0..bytes.len()).step_by(BLOCK_BYTES);
    let parts = slots.flat_map(|slot| {
        let end = (slot + BLOCK_BYTES).min(bytes.len());
        let list = (slot + SLOT_FIELDS).min(end);
        [(slot..list, Region::ManifestFields), (list..end, Region::ManifestList)]
    });
    parts.collect()
}

fn in_segment(bytes: &[u8]) -> Vec<(Range<usize>, Region)> {
    let current_salt = batches(bytes).next().map(|first| first.salt);
    let (mut all, mut end) = (Vec::new(), 0);
    for batch in batches(bytes).filter(|batch| Some(batch.salt) == current_salt) {
        let Range { start, end: next } = batch.range;
        let records = start + BATCH_HEADER;
        all.extend([
            (end..start, Region::SegmentUnused),
            (start..records, Region::BatchHeader),
            (records..batch.records_end, Region::BatchRecords),
            (batch.records_end..next, Region::BatchPadding),
        ]);
        end = next;
    }
    all.push((end..bytes.len(), Region::SegmentUnused));
    all
}

fn in_checkpoint(bytes: &[u8]) -> Vec<(Range<usize>, Region)> {
    let mut chunk = CHECKPOINT_HEADER.min(bytes.len());
    let mut all = vec![(0..chunk, Region::CheckpointHeader)];
    while chunk + CHUNK_HEADER < bytes.len() {
        let data = chunk + CHUNK_HEADER;
        let end = data + read_size(bytes, chunk + 4);
        if end >= bytes.len() {
            break;
        }
        all.extend([(chunk..data, Region::ChunkHeader), (data..end, Region::ChunkData)]);
        chunk = end;
    }
    all.push((chunk..bytes.len(), Region::CheckpointEnd));
    all
}

/// A batch of an undamaged segment.
struct Batch {
    /// The bytes of the batch, including padding.
    range: Range<usize>,
    records_end: usize,
    sequence: u64,
    epoch: u64,
    /// Identifies the segment's generation: each reuse of the file gets a new salt.
    salt: u64,
    /// All batches up to this sequence number were durable when this batch was formed.
    watermark: u64,
}

/// The batches of a segment in file order, followed by leftovers from earlier uses of the file.
fn batches(bytes: &[u8]) -> impl Iterator<Item = Batch> {
    let mut at = 0;
    std::iter::from_fn(move || {
        while at + BATCH_HEADER <= bytes.len() && !bytes[at..].starts_with(b"RBWB") {
            at += BATCH_HEADER;
        }
        if at + BATCH_HEADER > bytes.len() {
            return None;
        }
        let records_end = at + BATCH_HEADER + read_size(bytes, at + 96);
        let unit = if bytes[at + 4] == BATCH_VERSION_PACKED { BATCH_HEADER } else { BLOCK_BYTES };
        let end = (at + (records_end - at).next_multiple_of(unit)).min(bytes.len());
        // Zeros up to the end of the block belong to the last batch in it.
        let block_end = end.next_multiple_of(BLOCK_BYTES).min(bytes.len());
        let end = if bytes[end..block_end].iter().all(|byte| *byte == 0) { block_end } else { end };
        let batch = Batch {
            range: at..end,
            records_end,
            sequence: read_u64(bytes, at + 24),
            epoch: read_u64(bytes, at + 32),
            salt: read_u64(bytes, at + 40),
            watermark: read_u64(bytes, at + 64),
        };
        at = end;
        Some(batch)
    })
}

/// The segment and the position of the batch that was written last.
#[must_use]
pub fn last_batch(files: &Files) -> Option<(&str, Range<usize>)> {
    let segments = files.iter().filter(|(name, _)| name.ends_with(".wal"));
    let all = segments.flat_map(|(name, bytes)| batches(bytes).map(move |batch| (name, batch)));
    let (name, last) = all.max_by_key(|(_, batch)| (batch.epoch, batch.sequence))?;
    Some((name, last.range))
}

/// The positions of the batches in `files` that are not recorded as durable by any watermark that
/// is still intact in `damaged`. Recovery may treat these batches as a torn tail.
pub fn unconfirmed_batches<'a>(
    files: &'a Files,
    damaged: &'a Files,
) -> impl Iterator<Item = (&'a str, Range<usize>)> {
    let all = || {
        let segments = files.iter().filter(|(name, _)| name.ends_with(".wal"));
        segments.flat_map(|(name, bytes)| batches(bytes).map(move |batch| (name, batch)))
    };
    let is_kept = move |name: &str, range: Range<usize>| {
        damaged.get(name).and_then(|bytes| bytes.get(range.clone())) == files[name].get(range)
    };
    let kept = all().filter(|(name, batch)| {
        let start = batch.range.start;
        is_kept(name, start..start + BATCH_HEADER)
    });
    let slots = [0, BLOCK_BYTES].map(|start| start..start + BLOCK_BYTES);
    let from_manifest = slots.into_iter().filter(|slot| is_kept("mark", slot.clone()));
    let from_manifest =
        from_manifest.map(|slot| read_u64(&files["mark"], slot.start + MANIFEST_WATERMARK));
    let watermark = kept.map(|(_, batch)| batch.watermark).chain(from_manifest).max().unwrap_or(0);
    // Only the newest epoch counts. Batches that an earlier process wrote past a truncation have
    // higher sequence numbers, but a lower epoch.
    let epoch = all().map(|(_, batch)| batch.epoch).max().unwrap_or(0);
    let open = all().filter(move |(_, batch)| batch.epoch == epoch && batch.sequence > watermark);
    open.map(|(name, batch)| (name.as_str(), batch.range))
}

/// Whether the newest checkpoint and all entries after it are unchanged in `damaged`. If so, a
/// repair must lose no data.
#[must_use]
pub fn is_fully_recoverable(files: &Files, damaged: &Files) -> bool {
    // Checkpoint names start with the index, so the greatest name is the newest.
    let newest = files.keys().filter(|name| name.ends_with(".checkpoint")).max();
    let covered = newest.map_or(0, |name| read_u64(&files[name], CHECKPOINT_INDEX));
    let mut segments = files.iter().filter(|(name, _)| name.ends_with(".wal"));
    newest.is_none_or(|name| files.get(name) == damaged.get(name))
        && segments.all(|(name, bytes)| {
            batches(bytes).all(|batch| {
                let now = damaged.get(name).and_then(|bytes| bytes.get(batch.range.clone()));
                now == bytes.get(batch.range.clone())
                    || entries(bytes, &batch).all(|index| index <= covered)
            })
        })
}

/// The Raft indexes of the entries in a batch.
fn entries(bytes: &[u8], batch: &Batch) -> impl Iterator<Item = u64> {
    let (mut at, end) = (batch.range.start + BATCH_HEADER, batch.records_end);
    std::iter::from_fn(move || {
        while at < end {
            let record = at;
            at += RECORD_HEADER + read_size(bytes, record + 4);
            if bytes[record] == RECORD_ENTRY {
                return Some(read_u64(bytes, record + RECORD_HEADER));
            }
        }
        None
    })
}

/// Reads a little-endian `u64` at offset `at`.
///
/// # Panics
/// Fewer than eight bytes remain.
#[must_use]
pub fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// Reads a little-endian `u32` at offset `at`.
///
/// # Panics
/// Fewer than four bytes remain.
#[must_use]
pub fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn read_size(bytes: &[u8], at: usize) -> usize {
    usize::try_from(read_u32(bytes, at)).expect("32 bits")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::corrupt::fixture::{End, Fixture, UNCONFIRMED_BATCHES_MAX};

    /// The first fixtures together contain every region that startup reads. All their batches are
    /// recorded as durable, except for the last few after a crash right after a write.
    #[test]
    fn fixtures_cover_every_region() {
        let mut found = BTreeSet::new();
        let lacks = |found: &BTreeSet<Region>| !Region::READ.iter().all(|one| found.contains(one));
        for seed in 1..30 {
            if !lacks(&found) {
                break;
            }
            let fixture = Fixture::new(seed);
            for (name, bytes) in &fixture.files {
                let regions = regions(name, bytes);
                let ends = regions.iter().map(|(range, _)| range.end);
                let starts = regions.iter().map(|(range, _)| range.start);
                assert!([0].into_iter().chain(ends).eq(starts.chain([bytes.len()])), "{name}");
                found.extend(regions.into_iter().map(|(_, region)| region));
            }
            let open: Vec<_> = unconfirmed_batches(&fixture.files, &fixture.files).collect();
            match fixture.end {
                End::Busy(_) => {
                    let few = 1..=usize::try_from(UNCONFIRMED_BATCHES_MAX).expect("few");
                    assert!(few.contains(&open.len()), "seed {seed}: {open:?}");
                }
                _ => assert_eq!(open, [], "seed {seed}"),
            }
        }
        assert!(!lacks(&found), "{found:?}");
    }
}
