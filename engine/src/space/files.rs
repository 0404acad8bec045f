//! File operations on `*.reserve` files.
//!
//! A reserve file has no content, so it needs no sync. Its name is random and never reused: an
//! operation that a killed process left in flight cannot hit a file of the next process.

use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::{File, Io, OpenFlags};

const SUFFIX: &str = ".reserve";

/// Space that is set aside for the next checkpoint.
#[derive(Clone, Debug)]
pub(super) struct Reserve {
    pub bytes: u64,
    /// `None` if the file system cannot preallocate: the space was only seen to be free.
    pub file: Option<PathBuf>,
}

/// Whether `name` is the file name of a reserve, from this process or an earlier one.
#[must_use]
pub fn is_reserve(name: &str) -> bool {
    name.ends_with(SUFFIX)
}

pub(super) fn random_path(io: &Io, directory: &Path) -> PathBuf {
    directory.join(format!("{:016x}{SUFFIX}", io.random_u64()))
}

/// Truncates a file to `size` bytes. The new size is durable once the returned file is synced. On
/// error the file is unchanged.
pub async fn truncate_file(io: &Io, path: &Path, size: u64) -> io::Result<File> {
    let file = io.disk().open(path, OpenFlags { write: true, ..OpenFlags::READ }).await?;
    file.truncate(size).await?;
    Ok(file)
}

/// Whether a file of an earlier process can be the reserve: no killed process still has it locked,
/// and all of its blocks are allocated. A copy of the data directory may have made it sparse.
///
/// It must also have no other name. A reserve becomes a checkpoint by two renames. If a power loss
/// keeps only the second, both names remain, and writing to the reserve destroys that checkpoint.
pub async fn is_usable(io: &Io, path: &Path, bytes: u64) -> bool {
    if !io.disk().is_only_name(path).await.unwrap_or(false) {
        return false;
    }
    let flags = OpenFlags { write: true, ..OpenFlags::READ };
    let Ok(file) = io.disk().open(path, flags).await else { return false };
    file.lock().await.is_ok() && file.allocate(bytes).await.is_ok()
}

/// Preallocates `bytes` in the file of `reserve`, or in a new file. A failed allocation is rolled
/// back; if the file system does not support preallocation, no file is left.
pub(super) async fn preallocate(
    io: &Io,
    directory: &Path,
    reserve: Option<&Reserve>,
    bytes: u64,
) -> io::Result<Reserve> {
    let existing = reserve.and_then(|reserve| reserve.file.clone());
    let (path, old_bytes) = match existing {
        Some(path) => (path, reserve.map_or(0, |reserve| reserve.bytes)),
        None => (random_path(io, directory), 0),
    };
    assert!(bytes >= old_bytes, "SR3: a reserve of {old_bytes} bytes is to grow to {bytes}");
    let file = io.disk().open(&path, OpenFlags::CREATE).await?;
    // The lock tells the next process that an operation on this file may still be in flight.
    let _ = file.lock().await;
    let error = match file.allocate(bytes).await {
        Ok(()) => return Ok(Reserve { bytes, file: Some(path) }),
        Err(error) => error,
    };
    let is_unsupported = error.kind() == io::ErrorKind::Unsupported;
    if old_bytes > 0 && !is_unsupported {
        // A failed allocation may have succeeded in part.
        file.truncate(old_bytes).await?;
    } else {
        drop(file);
        io.disk().remove(&path).await?;
    }
    if is_unsupported && io.disk().free_bytes(directory).await? >= bytes {
        return Ok(Reserve { bytes, file: None });
    }
    Err(error)
}
