//! Helpers for the files in a WAL directory, shared by creation, recovery and repair.

use std::path::{Path, PathBuf};

use ringbolt_io::Io;

use crate::wal::manifest::MANIFEST_FILE;
use crate::wal::segment::number_of;
use crate::wal::types::OpenError;

/// Suffix of a file that is still being written, or whose writer crashed.
pub(super) const PARTIAL_SUFFIX: &str = ".partial";
/// Suffix of a checkpoint file. One that exists proves that there was a WAL.
pub(super) const CHECKPOINT_SUFFIX: &str = ".checkpoint";

/// Whether `directory` has a WAL, which is the case exactly if it has a manifest.
pub(super) async fn exists(io: &Io, directory: &Path) -> Result<bool, OpenError> {
    let path = directory.join(MANIFEST_FILE);
    let size = io.disk().size(&path).await.map_err(io_error(&path))?;
    Ok(size.is_some())
}

/// Whether `name` is a segment or manifest that was never renamed to its final name.
pub(super) fn is_unfinished(name: &str) -> bool {
    let segment = name.strip_suffix(PARTIAL_SUFFIX).and_then(number_of);
    segment.is_some() || name.strip_prefix(MANIFEST_FILE).is_some_and(|rest| rest.starts_with('-'))
}

/// Removes a file. It may be gone already, if a killed process had its removal in flight.
pub(super) async fn remove_if_exists(io: &Io, path: &Path) -> Result<(), OpenError> {
    match io.disk().remove(path).await {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(io_error(path)(error)),
        _ => Ok(()),
    }
}

pub(super) fn io_error(path: &Path) -> impl FnOnce(std::io::Error) -> OpenError + use<> {
    let file: PathBuf = path.to_path_buf();
    move |source| OpenError::Io { file, source }
}
