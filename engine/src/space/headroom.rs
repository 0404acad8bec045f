//! Space for one segment, set aside on a file system that holds the WAL but not the checkpoints.
//!
//! Recovery after a crash needs a new segment. On a full disk it takes the space from the
//! checkpoint reserve, which does not help if that is on another file system. The WAL directory
//! then has a preallocated `*.headroom` file for the purpose. The file has no content. Its name is
//! random, so a removal that a killed process left in flight cannot hit its successor.
//!
//! Where a copy can share the WAL's blocks, `wal::maintenance::reflinks` keeps such a file too.

use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::{Io, OpenFlags};

use crate::limits::REFLINK_WRITE_BYTES;

const SUFFIX: &str = ".headroom";

/// The free space that creating a segment of `segment_bytes` takes, with an allowance for the file
/// system's own metadata blocks.
pub fn bytes_for(segment_bytes: u64) -> u64 {
    segment_bytes + segment_bytes / 16
}

/// Sets `bytes` aside in `directory` if there is space. The WAL works without headroom, so a
/// failure is not reported; the next new segment tries again.
pub async fn reserve(io: &Io, directory: &Path, bytes: u64) {
    if bytes == 0 {
        return;
    }
    let Ok(mut files) = list(io, directory).await else { return };
    let fresh = || directory.join(format!("{:016x}{SUFFIX}", io.random_u64()));
    let path = files.pop().unwrap_or_else(fresh);
    let Ok(file) = io.disk().open(&path, OpenFlags::CREATE).await else { return };
    // An existing file is allocated again: a copy of the directory may have made it sparse.
    if file.allocate(bytes).await.is_err() && file.size_at_open() == 0 {
        drop(file);
        let _ = io.disk().remove(&path).await;
    }
}

/// Frees the headroom in `directory`. Returns whether there was any.
pub async fn release(io: &Io, directory: &Path) -> io::Result<bool> {
    let files = list(io, directory).await?;
    for path in &files {
        match io.disk().remove(path).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    // A file system may free the blocks only when the removal is durable.
    io.disk().sync_dir(directory).await?;
    Ok(!files.is_empty())
}

/// Creates the headroom if it is missing. With `renews`, it replaces an existing file, to which a
/// tool may have written zeros when it moved the directory. A copy would share such blocks.
pub async fn keep_unshared(io: &Io, directory: &Path, bytes: u64, renews: bool) {
    if renews {
        let _kept_on_failure = release(io, directory).await;
    }
    if list(io, directory).await.is_ok_and(|files| files.is_empty()) {
        reserve(io, directory, bytes).await;
    }
}

/// Frees the headroom if the disk is too full to overwrite `file`, because a copy shares its
/// blocks. Returns whether the file can be written.
pub async fn release_for(io: &Io, directory: &Path, file: &Path) -> bool {
    let disk = io.disk();
    !disk.shares_blocks(file).await.unwrap_or(false)
        || disk.free_bytes(directory).await.is_ok_and(|free| free >= REFLINK_WRITE_BYTES)
        || release(io, directory).await.unwrap_or(false)
}

async fn list(io: &Io, directory: &Path) -> io::Result<Vec<PathBuf>> {
    let names = io.disk().read_dir(directory).await?.into_iter();
    Ok(names.filter(|name| name.ends_with(SUFFIX)).map(|name| directory.join(name)).collect())
}
