//! Reads the segments and finds where the checksum chain ends.
//!
//! `scan` finds every intact batch of a segment, even after a bad one, because later batches carry
//! the watermark. `walk` then follows the chain and reports its end and the highest watermark; an
//! end below the watermark is corruption (W6).

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};

use ringbolt_io::{AlignedBuffer, File, Offload, error_text, is_media_error};

use crate::corruption::Corruption;
use crate::limits::{WAL_READ_BYTES, WAL_READS_AHEAD};
use crate::wal::format::{BLOCK_BYTES, Header};
use crate::wal::manifest::{MANIFEST_FILE, Manifest, SegmentEntry};
use crate::wal::recovery::feed::Feed;
use crate::wal::recovery::search::{Chunk, Gap, Outline, Search, SearchResult, SegmentContents};
use crate::wal::types::OpenError;

/// The result of reading one listed segment.
pub struct Scan {
    pub entry: SegmentEntry,
    pub path: PathBuf,
    /// The open, locked file; `None` when it is missing and loss is accepted.
    pub file: Option<File>,
    pub contents: SegmentContents,
    /// Some batches at the end of this segment were dropped, because a later segment continues the
    /// log from before them.
    pub truncated: bool,
    /// `contents` came through the page cache, although `file` is direct.
    pub is_cached: bool,
}

/// The result of following the checksum chain.
#[derive(Debug)]
pub struct Walk {
    /// For each segment, the number of leading batches that are in the chain.
    pub accepted: Vec<usize>,
    /// Sequence number and chain value of the last batch in the chain.
    pub end: Option<(u64, u64)>,
    /// The highest watermark in the manifest or in any batch header, apart from the batches that an
    /// earlier recovery cut off.
    pub watermark: u64,
    /// Where the chain ends and why. Reported as corruption if that is too early.
    pub stop: Corruption,
}

impl Scan {
    /// A scan without a file or batches.
    pub fn missing(entry: SegmentEntry, path: PathBuf) -> Scan {
        let contents = SegmentContents::default();
        Scan { entry, path, file: None, contents, truncated: false, is_cached: false }
    }

    /// The segment's size in bytes, according to its list entry.
    pub fn size(&self) -> u64 {
        u64::from(self.entry.blocks) * BLOCK_BYTES as u64
    }

    /// Sequence number of the segment's start batch, which every batch header repeats.
    fn first_sequence(&self) -> Option<u64> {
        self.contents.batches.first().map(|(_, batch)| batch.header.segment_sequence)
    }

    /// All intact headers, including those of batches with a bad body.
    pub fn headers(&self) -> impl Iterator<Item = &Header> {
        let torn = self.contents.torn.iter().map(|(_, batch)| &batch.peek.header);
        self.contents.batches.iter().map(|(_, batch)| &batch.header).chain(torn)
    }

    /// The offset after the first `count` batches.
    pub fn size_of(&self, count: usize) -> u64 {
        let last = count.checked_sub(1).and_then(|last| self.contents.batches.get(last));
        last.map_or(0, |(offset, batch)| offset + batch.size as u64)
    }

    /// Why `validate_entry` rejected an entry of the batch at `offset`, if it did.
    pub fn rejection(&self, offset: u64) -> Option<&str> {
        let rejected = self.contents.rejected.as_ref().filter(|(at, _)| *at == offset);
        rejected.map(|(_, found)| found.as_str())
    }

    /// Whether the bytes at `offset` resemble a batch header, but are not a valid one.
    pub fn is_garbled_at(&self, offset: u64) -> bool {
        self.gap_at(offset).is_some_and(|gap| gap.resembles_header && !gap.unwritten)
            && self.contents.torn.iter().all(|(at, _)| *at != offset)
    }

    fn gap_at(&self, offset: u64) -> Option<&Gap> {
        self.contents.gaps.iter().find(|(at, _)| *at == offset).map(|(_, gap)| gap)
    }

    /// Whether this generation of the segment has certainly left no bytes at `offset`.
    pub fn is_unwritten_at(&self, offset: u64) -> bool {
        self.gap_at(offset).is_none_or(|gap| gap.unwritten)
    }
}

/// Finds every intact batch of one segment. The shard reads ahead while `worker` decodes. The
/// caller sets `Scan::file`.
///
/// # Errors
/// `Corrupt` for an unreadable block; `Io`; `Version` for a batch of a later release, which must
/// never be taken for a torn write.
pub async fn scan(
    worker: &mut Offload<Chunk, SearchResult>,
    entry: SegmentEntry,
    file: &File,
    search: Search,
    feed: Option<&Feed>,
) -> Result<Scan, OpenError> {
    let mut scan = Scan::missing(entry, search.path.clone());
    let size = search.size;
    if size == 0 {
        return Ok(scan);
    }
    let mut begin = Some(search);
    let (mut reads, mut spare_buffers) = (VecDeque::new(), Vec::new());
    let mut requested = 0;
    loop {
        while requested < size && reads.len() < WAL_READS_AHEAD {
            let len = usize::try_from(size - requested).unwrap_or(usize::MAX).min(WAL_READ_BYTES);
            let mut buffer = spare_buffers.pop().unwrap_or_else(|| AlignedBuffer::zeroed(len));
            buffer.set_len(len);
            reads.push_back((requested, file.read_at(buffer, requested)));
            requested += len as u64;
        }
        if worker.has_capacity()
            && let Some((offset, read)) = reads.pop_front()
        {
            let bytes = match complete_read(file, read.await, offset).await {
                Ok(bytes) => bytes,
                Err(source) => {
                    return Err(classify_read_error(file, &scan.path, offset..size, source).await);
                }
            };
            let wants_batches = feed.is_some_and(|feed| !feed.is_stopped());
            worker.submit(Chunk { begin: begin.take(), bytes, wants_batches });
            continue;
        }
        let (buffer, batches, found) = worker.next_output().await?;
        spare_buffers.push(buffer);
        if let Some(feed) = feed {
            feed.push(batches).await;
        }
        if let Some(found) = found {
            scan.contents = found;
            return Ok(scan);
        }
    }
}

/// Retries a failed read block by block. A block with a persistent media error is reported as
/// corruption, with its offset and the advice to repair; any other failure is an I/O error.
pub(super) async fn classify_read_error(
    file: &File,
    path: &Path,
    range: Range<u64>,
    source: std::io::Error,
) -> OpenError {
    let blocks = range.step_by(BLOCK_BYTES).take(WAL_READ_BYTES / BLOCK_BYTES);
    for block in blocks.filter(|_| is_media_error(&source)) {
        let (result, _) = file.read_at(AlignedBuffer::zeroed(BLOCK_BYTES), block).await;
        if let Err(error) = result
            && is_media_error(&error)
        {
            return Corruption::new(path, block, "a readable block", error_text(&error)).into();
        }
    }
    OpenError::Io { file: path.to_path_buf(), source }
}

/// Continues a short read until the buffer is full. The rest of a truncated block reads as zeros.
pub(super) async fn complete_read(
    file: &File,
    (result, mut buffer): (std::io::Result<usize>, AlignedBuffer),
    offset: u64,
) -> std::io::Result<AlignedBuffer> {
    let expected = match usize::try_from(file.size_at_open().saturating_sub(offset)) {
        Ok(left) if left.next_multiple_of(BLOCK_BYTES) == buffer.len() => left,
        _ => buffer.len(),
    };
    let mut filled = result?;
    while filled < expected {
        // Direct I/O must resume at a block boundary.
        filled = filled / BLOCK_BYTES * BLOCK_BYTES;
        let rest = AlignedBuffer::zeroed(buffer.len() - filled);
        let (result, rest) = file.read_at(rest, offset + filled as u64).await;
        let count = result?;
        if count < BLOCK_BYTES.min(expected - filled) {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        buffer[filled..filled + count].copy_from_slice(&rest[..count]);
        filled += count;
    }
    buffer[filled..].fill(0);
    Ok(buffer)
}

/// Follows the checksum chain through the segments. First drops from `scans` the batches that an
/// earlier recovery cut off.
pub fn walk(scans: &mut [Scan], manifest: &Manifest) -> Walk {
    drop_truncated_batches(scans);
    let watermark = scans.iter().flat_map(Scan::headers).map(|header| header.watermark);
    let watermark = watermark.fold(manifest.watermark, u64::max);
    let mut accepted = vec![0; scans.len()];
    let mut end: Option<(u64, u64)> = None;
    let mut stop = None;
    for (at, scan) in scans.iter().enumerate() {
        let mut offset = 0;
        for (position, batch) in &scan.contents.batches {
            if *position != offset || !follows(end, at, offset, batch, scans) {
                break;
            }
            accepted[at] += 1;
            offset += batch.size as u64;
            end = Some((batch.header.sequence, batch.chain));
        }
        if accepted[at] == 0 && at > 0 {
            // No batch of this segment is in the chain. Report the break here if the previous
            // segment is complete, judging by this segment's first sequence number or, lacking
            // that, by which of the two has been written to after the end of the chain.
            let before: &Scan = &scans[at - 1];
            let previous_end = before.size_of(accepted[at - 1]);
            let is_previous_complete = match scan.first_sequence() {
                Some(first) => end.is_some_and(|(last, _)| first == last + 1),
                None => before.is_unwritten_at(previous_end) && !scan.is_unwritten_at(0),
            };
            if is_previous_complete {
                stop = Some(describe_chain_end(scan, 0, end));
            }
            break;
        }
        stop = Some(describe_chain_end(scan, offset, end));
        // If the next segment's start continues the chain from here, ignore the rest of this one.
        let next_continues = scans.get(at + 1).and_then(|next| next.contents.batches.first());
        let next_continues = next_continues.is_some_and(|(position, batch)| {
            *position == 0 && follows(end, at + 1, 0, batch, scans)
        });
        if accepted[at] < scan.contents.batches.len() && !next_continues {
            break;
        }
    }
    let stop = stop.unwrap_or_else(|| {
        Corruption::new(Path::new(MANIFEST_FILE), 0, "a segment", "none in the list")
    });
    Walk { accepted, end, watermark, stop }
}

/// Drops the batches that an earlier recovery cut off, with their watermarks: those at or above the
/// first sequence number of a later segment.
fn drop_truncated_batches(scans: &mut [Scan]) {
    let mut limit = u64::MAX;
    for scan in scans.iter_mut().rev() {
        let first = scan.first_sequence();
        let before = scan.headers().count();
        scan.contents.batches.retain(|(_, batch)| batch.header.sequence < limit);
        scan.contents.torn.retain(|(_, batch)| batch.peek.header.sequence < limit);
        // Keep the flag once set: a repair walks the same scans more than once.
        scan.truncated |= scan.headers().count() < before;
        limit = first.map_or(limit, |first| first.min(limit));
    }
}

/// Whether `batch`, at `offset` of segment `at`, continues the chain that ends at `end`.
fn follows(end: Option<(u64, u64)>, at: usize, offset: u64, batch: &Outline, all: &[Scan]) -> bool {
    let start = batch.start().filter(|_| offset == 0);
    if (offset == 0) != start.is_some() {
        return false;
    }
    let Some((sequence, chain)) = end else {
        // The oldest segment starts the chain; its predecessor was released.
        return at == 0;
    };
    let header = &batch.header;
    if header.sequence != sequence + 1 || header.chain != chain {
        return false;
    }
    start.is_none_or(|start| {
        let before = &all[at - 1].entry;
        start.previous == u64::from(before.number)
            && start.salt == before.salt
            && (start.sequence, start.chain) == (sequence, chain)
    })
}

fn describe_chain_end(scan: &Scan, offset: u64, end: Option<(u64, u64)>) -> Corruption {
    let expected = match end {
        Some((sequence, chain)) => format!("batch {} with chain {chain:016x}", sequence + 1),
        None => "the first batch of the WAL".into(),
    };
    let found = match scan.contents.batches.iter().find(|(position, _)| *position == offset) {
        Some((_, batch)) => {
            format!("batch {} with chain {:016x}", batch.header.sequence, batch.header.chain)
        }
        None => match scan.gap_at(offset) {
            Some(gap) => gap.found.clone(),
            None => "the end of the segment".into(),
        },
    };
    Corruption::new(&scan.path, offset, expected, found)
}
