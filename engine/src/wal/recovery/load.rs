//! Opens and scans the segments that the manifest lists, and makes the recovered batches durable.

use std::path::Path;

use ringbolt_io::{AlignedBuffer, Durability, File, Io, Offload, is_media_error};

use crate::corruption::Corruption;
use crate::limits::{WAL_READ_BYTES, WAL_READ_PAUSE, WAL_READ_TRIES};
use crate::wal::files::io_error;
use crate::wal::format::BLOCK_BYTES;
use crate::wal::manifest::Manifest;
use crate::wal::recovery::context::{Context, LossPolicy};
use crate::wal::recovery::scan::{Scan, Walk, scan};
use crate::wal::recovery::search::{Search, searcher};
use crate::wal::segment::{file_name, lock, open_file};
use crate::wal::state::WalState;
use crate::wal::types::OpenError;

/// Opens, locks and scans the listed segments other than the free ones, oldest first.
pub async fn scan_listed(
    context: &Context<'_>,
    manifest: &Manifest,
    state: &WalState,
    loss: LossPolicy<'_>,
) -> Result<Vec<Scan>, OpenError> {
    let Context { io, directory, lock_deadline: until, .. } = *context;
    let check = (manifest.identity, state.config.validate_entry);
    let mut aside = Offload::start(io, searcher());
    let mut scans = Vec::with_capacity(manifest.segments.len());
    let spare = usize::try_from(manifest.unused_count).unwrap_or(usize::MAX);
    let begun = manifest.segments.iter().copied().enumerate();
    for (at, mut listed) in begun.filter(|(_, listed)| listed.salt != 0) {
        let path = directory.join(file_name(listed.number));
        let wanted = u64::from(listed.blocks) * BLOCK_BYTES as u64;
        let size = io.disk().size(&path).await.map_err(io_error(&path))?;
        if size != Some(wanted) {
            if matches!(loss, LossPolicy::Refuse) {
                let found = size.map_or("no file".into(), |size| format!("{size} bytes"));
                // Report a short file at the offset where it ends.
                let offset = size.unwrap_or(0).min(wanted);
                let wanted = format!("a segment of {wanted} bytes");
                return Err(Corruption::new(&path, offset, wanted, found).into());
            }
            listed.blocks = u32::try_from(size.unwrap_or(0) / BLOCK_BYTES as u64).unwrap_or(0);
            if listed.blocks == 0 {
                scans.push(Scan::missing(listed, path));
                continue;
            }
        }
        let file = open_file(io, &path, state.constants.direct).await?;
        lock(io, &file, &path, until).await?;
        let whole = u64::from(listed.blocks) * BLOCK_BYTES as u64;
        if size != Some(whole) {
            // Loss is accepted: the remaining whole blocks become the segment.
            file.truncate(whole).await.map_err(io_error(&path))?;
        }
        if matches!(loss, LossPolicy::Accept(_)) {
            zero_unreadable(io, &file, &path, whole).await?;
        }
        // After a clean shutdown, scan only up to the recorded end.
        let behind_end = manifest.segments.len() - at;
        let end = match behind_end.checked_sub(spare + 1) {
            None if manifest.clean_shutdown => Some(0),
            // An unaligned end is rounded down; the chain then ends early, which is detected.
            Some(0) if manifest.clean_shutdown => {
                Some(manifest.end_offset & !(BLOCK_BYTES as u64 - 1))
            }
            _ => None,
        };
        let size = end.unwrap_or(whole).min(whole);
        let search = Search::new(path, size, manifest.log_id, listed.salt, check);
        scans.push(scan(&mut aside, listed, &file, search).await?);
    }
    Ok(scans)
}

/// Syncs the recovered batches, which may so far be only in a volatile cache. Batches above the
/// watermark are first rewritten with identical bytes: after a failed writeback Linux marks pages
/// clean, so a sync alone would not write them.
pub async fn make_durable(scans: &[Scan], walk: &Walk) -> Result<(), OpenError> {
    for (scan, accepted) in scans.iter().zip(&walk.accepted) {
        let Some(file) = &scan.file else { continue };
        for (offset, batch) in scan.contents.batches.iter().take(*accepted) {
            if batch.header.sequence > walk.watermark {
                let buffer = AlignedBuffer::zeroed(batch.size);
                let (result, buffer) = file.read_at(buffer, *offset).await;
                let whole = result.and_then(|count| match count == batch.size {
                    true => Ok(()),
                    false => Err(std::io::ErrorKind::UnexpectedEof.into()),
                });
                whole.map_err(io_error(&scan.path))?;
                let written = file.write_at(buffer, *offset, Durability::Disk).await.0;
                written.map_err(io_error(&scan.path))?;
            }
        }
        file.sync().await.map_err(io_error(&scan.path))?;
    }
    Ok(())
}

/// Overwrites unreadable blocks with zeros when loss is accepted. Otherwise they would fail every
/// later open.
async fn zero_unreadable(io: &Io, file: &File, path: &Path, size: u64) -> Result<(), OpenError> {
    for part in (0..size).step_by(WAL_READ_BYTES) {
        if is_readable(io, file, part, WAL_READ_BYTES).await.map_err(io_error(path))? {
            continue;
        }
        let end = size.min(part + WAL_READ_BYTES as u64);
        for block in (part..end).step_by(BLOCK_BYTES) {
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
