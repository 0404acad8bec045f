//! Startup warnings about file systems that are unsuitable for a WAL.

use std::path::Path;

use ringbolt_io::Io;

/// Warns of a copy-on-write file system, of overlayfs, and of missing direct I/O (W8).
pub(super) async fn warn_if_unsuitable(io: &Io, directory: &Path, direct: bool) {
    let path = directory.display();
    if let Ok(kind) = io.disk().file_system(directory).await {
        let file_system = kind.name;
        if kind.copies_on_write {
            tracing::warn!(
                directory = %path,
                file_system,
                "this file system copies on write: every WAL write also writes metadata, and \
                 space reserved for a checkpoint is not guaranteed; prefer ext4 or xfs"
            );
        } else if file_system == "overlayfs" {
            tracing::warn!(
                directory = %path,
                file_system,
                "the WAL is on a container's writable layer and is lost with it; use a volume"
            );
        }
    }
    if !direct {
        tracing::warn!(
            directory = %path,
            "this file system refuses direct I/O: the WAL uses buffered I/O"
        );
    }
}
