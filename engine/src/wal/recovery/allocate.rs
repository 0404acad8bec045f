//! Disk space during recovery: reclaims the files of earlier runs and obtains a segment to write
//! to, even on a full disk.

use std::path::PathBuf;

use ringbolt_io::is_disk_full;

use crate::limits::{STARTUP_SPACE_POLL_INTERVAL, STARTUP_SPACE_WAIT_MAX};
use crate::space::{headroom, is_reserve};
use crate::wal::files::{
    CHECKPOINT_SUFFIX, PARTIAL_SUFFIX, io_error, is_unfinished, remove_if_exists,
};
use crate::wal::format::BLOCK_BYTES;
use crate::wal::manifest::Manifest;
use crate::wal::recovery::context::Context;
use crate::wal::segment::{FreeSegment, Segment, file_name, lock, number_of, open_file};
use crate::wal::segment_file::{create_largest_fitting, largest_size_leaving};
use crate::wal::state::WalState;
use crate::wal::types::OpenError;

/// The free segments in the manifest whose files exist with the listed size.
pub async fn listed_free(
    context: &Context<'_>,
    manifest: &Manifest,
) -> Result<Vec<FreeSegment>, OpenError> {
    let mut free = Vec::new();
    for entry in manifest.segments.iter().filter(|entry| entry.salt == 0) {
        let (number, size) = (entry.number, u64::from(entry.blocks) * BLOCK_BYTES as u64);
        let path = context.directory.join(file_name(number));
        let found = context.io.disk().size(&path).await.map_err(io_error(&path))?;
        if found == Some(size) {
            free.push(FreeSegment { number, size });
        }
    }
    Ok(free)
}

/// Adopts the `unused` segments that are large enough, and the checkpoint reserve of an earlier
/// process. Removes unfinished files, including checkpoints, and unlisted segments.
///
/// Returns the segments that are listed but obsolete. The caller may delete them only after writing
/// a manifest without them; otherwise a failure of this open would break every later one.
pub async fn reclaim_files(
    context: &Context<'_>,
    state: &mut WalState,
    manifest: &Manifest,
    unused: Vec<FreeSegment>,
) -> Result<Vec<PathBuf>, OpenError> {
    let (mut obsolete, mut is_freed) = (Vec::new(), false);
    let (io, directory) = (context.io, context.directory);
    let min_size = state.constants.segment_bytes_min;
    state.free = unused.into_iter().filter(|free| free.size >= min_size).collect();
    for name in io.disk().read_dir(directory).await.map_err(io_error(directory))? {
        let path = directory.join(&name);
        if is_unfinished(&name) {
            remove_if_exists(io, &path).await?;
            is_freed = true;
        }
        let Some(number) = number_of(name.strip_suffix(PARTIAL_SUFFIX).unwrap_or(&name)) else {
            continue;
        };
        state.next_number = state.next_number.max(number.saturating_add(1));
        let in_use =
            state.sealed.iter().chain(&state.active).any(|segment| segment.number == number);
        if in_use || state.free.iter().any(|free| free.number == number) {
            continue;
        }
        if manifest.segments.iter().any(|entry| file_name(entry.number) == name) {
            obsolete.push(path);
        } else {
            remove_if_exists(io, &path).await?;
            is_freed = true;
        }
    }
    let is_reserve_freed = adopt_reserve(context, state).await?;
    if context.checkpoint_directory == directory {
        is_freed |= is_reserve_freed;
    } else if is_reserve_freed {
        let other = context.checkpoint_directory;
        io.disk().sync_dir(other).await.map_err(io_error(other))?;
    }
    // Until a checkpoint size is known, assume that the state is no larger than the WAL.
    state.reservation.set_estimate(state.sealed.iter().map(|segment| segment.size).sum());
    if is_freed {
        // A file system may free the blocks only when the removal is durable.
        io.disk().sync_dir(directory).await.map_err(io_error(directory))?;
    }
    Ok(obsolete)
}

/// Takes over the checkpoint reserve of an earlier run and removes unfinished checkpoints. Returns
/// whether any space was freed.
async fn adopt_reserve(context: &Context<'_>, state: &WalState) -> Result<bool, OpenError> {
    let (io, directory) = (context.io, context.checkpoint_directory);
    let (mut reserves, mut is_freed) = (Vec::new(), false);
    let names = io.disk().read_dir(directory).await.map_err(io_error(directory))?;
    for name in names.iter().filter(|name| is_reserve(name) || name.contains(CHECKPOINT_SUFFIX)) {
        let path = directory.join(name);
        // The size of a reserve or checkpoint file indicates how much space the next checkpoint
        // needs. WAL segments must leave that space free.
        let bytes = io.disk().size(&path).await.map_err(io_error(&path))?.unwrap_or(0);
        if is_reserve(name) {
            // The reserve tracks the size of the state even if no checkpoint was ever written.
            state.reservation.note_reserve(bytes);
            reserves.push((bytes, path));
        } else if name.ends_with(PARTIAL_SUFFIX) {
            // An unfinished checkpoint is large, and the next segment may need its space.
            state.reservation.note_reserve(bytes);
            remove_if_exists(io, &path).await?;
            is_freed = true;
        } else {
            state.reservation.note_checkpoint(bytes);
            state.reservation.set_newest(bytes);
        }
    }
    let adopted = state.reservation.adopt(io, directory, reserves).await;
    Ok(adopted.map_err(io_error(directory))? || is_freed)
}

/// Opens the next segment to write to, a free one or a new one. The caller must list it in the
/// manifest before writing to it.
pub async fn acquire_segment(
    context: &Context<'_>,
    state: &mut WalState,
) -> Result<Segment, OpenError> {
    let (io, directory) = (context.io, context.directory);
    if !state.list_has_capacity(0) {
        return Err(OpenError::TooManySegments(directory.to_path_buf()));
    }
    let free = match state.free.pop_front() {
        Some(free) => {
            let (min_size, keep_free) =
                (state.new_segment_bytes_min(), state.bytes_owed_to_reserve());
            // Check whether the next start would find neither a free segment nor space for one.
            state.started_low_on_space = state.free.is_empty() && !state.sealed.is_empty() && {
                let fitting =
                    largest_size_leaving(io, directory, min_size, min_size, keep_free).await;
                !fitting.map_err(io_error(directory))?.1
            };
            free
        }
        None => {
            state.started_low_on_space = !state.sealed.is_empty();
            create_segment(context, state).await?
        }
    };
    let path = directory.join(file_name(free.number));
    let file = open_file(io, &path, state.constants.direct).await?;
    lock(io, &file, &path, context.lock_deadline).await?;
    file.evict().await;
    Ok(Segment::new_generation(io, free, file, path))
}

/// Creates a segment. On a full disk it takes the space from the checkpoint reserve or, if that is
/// on another file system, from the headroom file.
pub async fn create_segment(
    context: &Context<'_>,
    state: &mut WalState,
) -> Result<FreeSegment, OpenError> {
    let (io, directory) = (context.io, context.directory);
    let number = state.next_number;
    state.next_number += 1;
    let path = directory.join(file_name(number));
    let (preferred, min_size) = (state.next_segment_bytes(), state.new_segment_bytes_min());
    // Leave space for the next checkpoint if possible; on a full disk that checkpoint will get no
    // other space.
    let keep_free = state.bytes_owed_to_reserve();
    let fitting = largest_size_leaving(io, directory, preferred, min_size, keep_free).await;
    let (size, _) = fitting.map_err(io_error(directory))?;
    let create = |size| create_largest_fitting(io, &path, size, min_size, &|_| false);
    let mut created = create(size).await;
    if created.as_ref().is_err_and(is_disk_full) {
        let is_released = if state.config.shares_file_system() {
            let (reserve_directory, bytes) =
                (context.checkpoint_directory, headroom::bytes_for(min_size));
            let released = state.reservation.release(io, reserve_directory, bytes).await;
            released.map_err(io_error(reserve_directory))?
        } else {
            headroom::release(io, directory).await.map_err(io_error(directory))?
        };
        if is_released {
            created = create(min_size).await;
        }
    }
    // A killed process's deleted files keep their space until its last write has completed.
    let until = io.now() + STARTUP_SPACE_WAIT_MAX;
    while created.as_ref().is_err_and(is_disk_full) && !state.sealed.is_empty() && io.now() < until
    {
        io.sleep(STARTUP_SPACE_POLL_INTERVAL).await;
        created = create(min_size).await;
    }
    Ok(FreeSegment { number, size: created.map_err(io_error(&path))? })
}
