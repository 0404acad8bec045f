//! What an interrupted start, restore, conversion or undo of layout 5 has left outside `member/`.
//!
//! Those commands worked directly in the data directory. While the store was incomplete, its marker
//! said `ringbolt unfinished`.

use std::path::{Path, PathBuf};

use super::{locate, notice};
use crate::disk::data_dir::marker::{self, MARKER};
use crate::disk::data_dir::{KEYSPACES, etcd, files, kept, teardown};

/// Whether `data_dir` has an unfinished store.
#[must_use]
pub fn exist(data_dir: &Path) -> bool {
    marker::is_unfinished(data_dir)
}

/// Whether `data_dir` has an unfinished store, and no sign of etcd suggests a conversion.
pub(super) fn are_of_restore(data_dir: &Path) -> bool {
    exist(data_dir) && !etcd::has_been_here(data_dir)
}

/// The paths that a killed restore may have written, if `data_dir` has its unfinished store. `wal`
/// is the separate WAL directory of the default keyspace.
#[must_use]
pub fn of_restore(data_dir: &Path, wal: Option<&Path>) -> Option<Vec<PathBuf>> {
    let paths = [data_dir.join(MARKER), data_dir.join(KEYSPACES)];
    are_of_restore(data_dir).then(|| paths.into_iter().chain(wal.map(PathBuf::from)).collect())
}

/// If `data_dir` has an unfinished store, the name under which its conversion kept etcd's folder.
#[must_use]
pub fn kept_name(data_dir: &Path) -> Option<String> {
    exist(data_dir).then(|| kept::ETCD.to_owned())
}

/// Removes an unfinished store, after it has given etcd its folder back.
///
/// # Errors
/// Another process has locked the store, or an I/O error, with advice for the operator.
pub fn remove(data_dir: &Path, wal_root: Option<&Path>) -> Result<(), String> {
    if exist(data_dir) {
        let _lock = marker::open_locked(data_dir, data_dir)?;
        teardown::release_etcds_folder(data_dir)?;
        files::remove_file(&data_dir.join(notice::NEXT))?;
        teardown::remove_store(data_dir, wal_root)?;
    }
    Ok(())
}

/// Removes a marker that a start wrote before it had a store.
///
/// # Errors
/// As `remove`.
pub fn remove_lone_marker(data_dir: &Path) -> Result<(), String> {
    let found = locate(data_dir);
    if found.must_move && !found.has_old_store {
        let _lock = marker::open_locked(data_dir, data_dir)?;
        files::remove_file(&data_dir.join(MARKER))?;
    }
    Ok(())
}
