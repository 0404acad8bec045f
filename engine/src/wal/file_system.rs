//! What a start logs about the WAL's file system.

use std::path::Path;

use ringbolt_io::Io;

use crate::wal::types::Mode;

/// Logs whether batches are written with direct or buffered I/O (W8). Warns of a copy-on-write file
/// system, and of overlayfs.
pub(super) async fn log_file_system(io: &Io, directory: &Path, mode: Mode, is_direct: bool) {
    let path = directory.display();
    let kind = io.disk().file_system(directory).await.ok();
    let file_system = kind.map_or("unknown", |kind| kind.name);
    match mode {
        Mode::Safe if is_direct => {
            tracing::info!(directory = %path, file_system, "the WAL uses O_DIRECT and RWF_DSYNC");
        }
        Mode::Safe | Mode::NoFsync => {
            tracing::info!(directory = %path, file_system, "the WAL uses write and fdatasync");
        }
        Mode::Memory => {}
    }
    if kind.is_some_and(|kind| kind.copies_on_write) {
        tracing::warn!(
            directory = %path,
            file_system,
            "this file system copies on write: every WAL write also writes metadata, and space \
             reserved for a checkpoint is not guaranteed; prefer ext4 or xfs"
        );
    } else if file_system == "overlayfs" {
        tracing::warn!(
            directory = %path,
            file_system,
            "the WAL is on a container's writable layer and is lost with it; use a volume"
        );
    }
}
