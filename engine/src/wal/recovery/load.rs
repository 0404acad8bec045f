//! Opens and scans the segments that the manifest lists, and makes the recovered batches durable.

use std::path::Path;

use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{AlignedBuffer, Durability, File, Io, Offload, OpenFlags, is_media_error};

use crate::corruption::Corruption;
use crate::limits::{WAL_READ_BYTES, WAL_READ_PAUSE, WAL_READ_TRIES};
use crate::wal::files::io_error;
use crate::wal::format::BLOCK_BYTES;
use crate::wal::manifest::Manifest;
use crate::wal::recovery::context::{Context, LossPolicy};
use crate::wal::recovery::scan::{Scan, Walk, scan};
use crate::wal::recovery::search::{Search, searcher};
use crate::wal::segment::{blocks_in_file, file_name, lock, open_file};
use crate::wal::types::{OpenError, WalConfig};

/// Opens, locks and scans the listed segments other than the free ones, oldest first. Only the
/// scans of a repair or its preview hold the entries.
pub async fn scan_listed(
    context: &Context<'_>,
    manifest: &Manifest,
    config: &WalConfig,
    is_direct: bool,
    loss: LossPolicy<'_>,
) -> Result<Vec<Scan>, OpenError> {
    let Context { io, directory, .. } = *context;
    let validator = (manifest.identity, config.validate_entry);
    let mut worker = Offload::start(io, searcher());
    if let Some(feed) = context.feed {
        feed.begin(manifest);
    }
    let mut scans = Vec::with_capacity(manifest.segments.len());
    let unused = usize::try_from(manifest.unused_count).unwrap_or(usize::MAX);
    let entries = manifest.segments.iter().copied().enumerate();
    for (at, mut entry) in entries.filter(|(_, entry)| entry.salt != 0) {
        let path = directory.join(file_name(entry.number));
        let expected = u64::from(entry.blocks) * BLOCK_BYTES as u64;
        let size = io.disk().size(&path).await.map_err(io_error(&path))?;
        if size != Some(expected) {
            if matches!(loss, LossPolicy::Refuse) {
                let found = size.map_or("no file".into(), |size| format!("{size} bytes"));
                // Report a short file at the offset where it ends.
                let offset = size.unwrap_or(0).min(expected);
                let expected = format!("a segment of {expected} bytes");
                return Err(Corruption::new(&path, offset, expected, found).into());
            }
            entry.blocks = blocks_in_file(size.unwrap_or(0));
            if entry.blocks == 0 {
                scans.push(Scan::missing(entry, path));
                continue;
            }
        }
        let file = open_listed(context, &path, is_direct).await?;
        let file_bytes = u64::from(entry.blocks) * BLOCK_BYTES as u64;
        if size != Some(file_bytes) && matches!(loss, LossPolicy::Accept(_)) {
            // Fills the truncated block with zeros.
            file.truncate(file_bytes).await.map_err(io_error(&path))?;
        }
        if matches!(loss, LossPolicy::Accept(_)) {
            zero_unreadable(io, &file, &path, file_bytes).await?;
        }
        // After a clean shutdown, scan only up to the recorded end.
        let later_in_use = (manifest.segments.len() - at).checked_sub(unused + 1);
        let end = match later_in_use {
            None if manifest.clean_shutdown => Some(0),
            // An unaligned end is rounded down; the chain then ends early, which is detected.
            Some(0) if manifest.clean_shutdown => {
                Some(manifest.end_offset & !(BLOCK_BYTES as u64 - 1))
            }
            _ => None,
        };
        let size = end.unwrap_or(file_bytes).min(file_bytes);
        let is_sealed = later_in_use > Some(0) || planted::is(Planted::CachedSegmentEndsLog);
        let is_cached = context.reads_cache && is_sealed;
        let source = match is_cached {
            true => io.disk().open(&path, OpenFlags::READ).await.map_err(io_error(&path))?,
            false => file.clone(),
        };
        let mut search = Search::new(path, size, manifest.log_id, entry.salt, validator);
        search.keeps_entries = !matches!(loss, LossPolicy::Refuse);
        let scanned = scan(&mut worker, entry, &source, search, context.feed).await?;
        scans.push(Scan { file: Some(file), is_cached, ..scanned });
    }
    Ok(scans)
}

/// Opens a segment and locks it, unless the context only reads.
async fn open_listed(
    context: &Context<'_>,
    path: &Path,
    is_direct: bool,
) -> Result<File, OpenError> {
    let io = context.io;
    if context.is_read_only {
        return io.disk().open(path, OpenFlags::READ_DIRECT).await.map_err(io_error(path));
    }
    let file = open_file(io, path, is_direct).await?;
    lock(io, &file, path, context.lock_deadline).await?;
    Ok(file)
}

/// Syncs the recovered batches, which may so far be only in a volatile cache. Batches above the
/// watermark are first rewritten with identical bytes: after a failed writeback Linux marks pages
/// clean, so a sync alone would not write them.
pub async fn make_durable(scans: &[Scan], walk: &Walk) -> Result<(), OpenError> {
    for (scan, accepted) in scans.iter().zip(&walk.accepted) {
        let Some(file) = &scan.file else { continue };
        let mut batches = scan.contents.batches.iter().take(*accepted);
        if let Some((from, _)) = batches.find(|(_, it)| it.header.sequence > walk.watermark) {
            rewrite(file, *from..scan.size_of(*accepted)).await.map_err(io_error(&scan.path))?;
        }
        file.sync().await.map_err(io_error(&scan.path))?;
    }
    Ok(())
}

/// Reads the blocks that `range` touches and writes them back.
async fn rewrite(file: &File, range: std::ops::Range<u64>) -> std::io::Result<()> {
    let end = range.end.next_multiple_of(BLOCK_BYTES as u64);
    for offset in (range.start - range.start % BLOCK_BYTES as u64..end).step_by(WAL_READ_BYTES) {
        let len = usize::try_from(end - offset).unwrap_or(usize::MAX).min(WAL_READ_BYTES);
        let (count, buffer) = file.read_at(AlignedBuffer::zeroed(len), offset).await;
        if count? != len {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        file.write_at(buffer, offset, Durability::Disk).await.0?;
    }
    Ok(())
}

/// Overwrites unreadable blocks with zeros when loss is accepted. Otherwise they would fail every
/// later open.
async fn zero_unreadable(io: &Io, file: &File, path: &Path, size: u64) -> Result<(), OpenError> {
    for chunk in (0..size).step_by(WAL_READ_BYTES) {
        if is_readable(io, file, chunk, WAL_READ_BYTES).await.map_err(io_error(path))? {
            continue;
        }
        let end = size.min(chunk + WAL_READ_BYTES as u64);
        for block in (chunk..end).step_by(BLOCK_BYTES) {
            if !is_readable(io, file, block, BLOCK_BYTES).await.map_err(io_error(path))? {
                let zeros = AlignedBuffer::zeroed(BLOCK_BYTES);
                file.write_at(zeros, block, Durability::Disk).await.0.map_err(io_error(path))?;
            }
        }
    }
    Ok(())
}

/// Whether a range can be read within a few attempts. Errors other than media errors are returned.
async fn is_readable(io: &Io, file: &File, offset: u64, len: usize) -> std::io::Result<bool> {
    for _ in 0..WAL_READ_TRIES {
        match file.read_at(AlignedBuffer::zeroed(len), offset).await.0 {
            Ok(_) => return Ok(true),
            Err(error) if !is_media_error(&error) => return Err(error),
            Err(_) => io.sleep(WAL_READ_PAUSE).await,
        }
    }
    Ok(false)
}
