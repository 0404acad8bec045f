//! Space for one segment, set aside on a file system that holds the WAL but not the checkpoints.
//!
//! A start after a crash needs a fresh segment. On a full disk it takes the space from the
//! checkpoint reserve, which does not help if that is on another file system. The WAL directory
//! then has a preallocated `*.headroom` file for the purpose. The file has no content. Its name is
//! random, so a removal that a killed process left in flight cannot hit its successor.

use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::{Io, OpenFlags};

use crate::wal::state::WalState;

const SUFFIX: &str = ".headroom";

/// Bytes of headroom that `log` needs; 0 if the checkpoint reserve provides it.
pub(super) fn bytes(state: &WalState) -> u64 {
    let segment = state.new_segment_bytes_min();
    // The file system needs some blocks of its own for a segment.
    if state.config.shares_file_system() { 0 } else { segment + segment / 16 }
}

/// Sets `bytes` aside in `directory` if there is space. The WAL works without headroom, so a
/// failure is not reported; the next new segment tries again.
pub(super) async fn reserve(io: &Io, directory: &Path, bytes: u64) {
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
pub(super) async fn release(io: &Io, directory: &Path) -> io::Result<bool> {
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

async fn list(io: &Io, directory: &Path) -> io::Result<Vec<PathBuf>> {
    let names = io.disk().read_dir(directory).await?.into_iter();
    Ok(names.filter(|name| name.ends_with(SUFFIX)).map(|name| directory.join(name)).collect())
}
