//! Allocates the disk space of existing segments again, because a copy may have made them sparse
//! (W2).
//!
//! A write into a hole can meet ENOSPC, which stops the WAL. A segment whose holes cannot be
//! allocated is therefore replaced, and is written to only if the start would otherwise fail.
//!
//! The other preallocated files need no such step here. Every start writes the whole manifest, and
//! `space` allocates the reserve and the headroom when it adopts them.

use std::path::Path;

use ringbolt_io::{File, Io, OpenFlags};

use crate::limits::WAL_NEW_KEEP_FREE_BYTES;
use crate::wal::recovery::context::Context;
use crate::wal::segment::{FreeSegment, file_name};
use crate::wal::state::WalState;

/// Allocates every segment, in the order in which they will be written, and records in `sparse`
/// those that keep holes. Takes the sparse ones out of `free` and returns them.
pub async fn allocate_holes(context: &Context<'_>, state: &mut WalState) -> Vec<FreeSegment> {
    let (io, directory) = (context.io, context.directory);
    let keep_free = state.bytes_owed_to_reserve().max(WAL_NEW_KEEP_FREE_BYTES);
    let active = state.active.iter().map(|it| (it.number, it.size, Some(it.file.clone())));
    let free = state.free.iter().map(|it| (it.number, it.size, None));
    let sealed = state.sealed.iter().map(|it| (it.number, it.size, Some(it.file.clone())));
    for (number, size, file) in Vec::from_iter(active.chain(free).chain(sealed)) {
        if !allocate(io, &directory.join(file_name(number)), file, size, keep_free).await {
            state.sparse.push(number);
        }
    }
    if !state.sparse.is_empty() {
        tracing::warn!(
            directory = %directory.display(),
            segments = state.sparse.len(),
            "cannot allocate disk space for sparse WAL segments; they will be replaced"
        );
    }
    let is_sparse = |free: &FreeSegment| state.sparse.contains(&free.number);
    let (sparse, allocated): (Vec<_>, Vec<_>) = state.free.iter().copied().partition(is_sparse);
    state.free = allocated.into();
    sparse
}

/// Allocates a segment of `size` bytes, unless that would leave less than `keep_free`. Returns
/// false if the segment is known to keep holes.
async fn allocate(io: &Io, path: &Path, file: Option<File>, size: u64, keep_free: u64) -> bool {
    let disk = io.disk();
    let missing = size.saturating_sub(disk.allocated_bytes(path).await.unwrap_or(size));
    // Do not even try if the space cannot suffice. An allocation that fails halfway keeps what it
    // got, and the start may need that space.
    if missing > 0 && disk.free_bytes(path).await.is_ok_and(|free| free < missing + keep_free) {
        return false;
    }
    let file = match file {
        Some(file) => Ok(file),
        None => disk.open(path, OpenFlags { write: true, ..OpenFlags::READ }).await,
    };
    // Allocate even if nothing seems to be missing: a file's metadata blocks can hide a small hole.
    let is_allocated = match file {
        Ok(file) => file.allocate(size).await.is_ok(),
        Err(_) => false,
    };
    is_allocated || missing == 0
}
