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
                "this file system copies on write: each write of the log costs metadata writes \
                 too, and space set aside for a checkpoint is no promise; ext4 or xfs suit better"
            );
        } else if file_system == "overlayfs" {
            tracing::warn!(
                directory = %path,
                file_system,
                "this is a container's own layer: it goes with the container; use a volume"
            );
        }
    }
    if !direct {
        tracing::warn!(
            directory = %path,
            "this file system refuses direct I/O: all files of the log are read and written \
             buffered"
        );
    }
}
