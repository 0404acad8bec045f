//! Removes everything that Ringbolt has in a data directory, so that no part of it can start.
//!
//! The marker says `ringbolt unfinished` before the first file goes, and is the last to go. An
//! interrupted removal can be repeated.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ringbolt_engine::is_reserve;

use super::pairing::{DATA_RECORD, Listing, PENDING, UNFINISHED, WAL_RECORD};
use super::staging::{UNFINISHED_MARKER, open_marker, sync_directory, write_marker};
use super::{KEYSPACES, MARKER};
use crate::fatal::io_error_text;

/// A locked data directory whose stores may be removed. Dropping it changes nothing.
pub struct Teardown {
    marker: File,
    data_dir: PathBuf,
}

impl Teardown {
    /// Locks `data_dir`. A missing marker is created empty.
    ///
    /// # Errors
    /// The directory is in use or cannot be written.
    pub fn lock(data_dir: &Path) -> Result<Teardown, String> {
        Ok(Teardown { marker: open_marker(&data_dir.join(MARKER))?, data_dir: data_dir.into() })
    }

    /// Durably keeps the stores from starting, calls `then`, and removes them. `wal_root` is the
    /// server's `--wal-dir`.
    ///
    /// # Errors
    /// The error of `then`, or an I/O error, formatted with advice for the operator.
    pub fn run(
        self,
        wal_root: Option<&Path>,
        then: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let (marker, keyspaces) = (self.data_dir.join(MARKER), self.data_dir.join(KEYSPACES));
        write_marker(&self.marker, &marker, UNFINISHED_MARKER)?;
        let mut found = Listing::below(&keyspaces);
        found.retain(|keyspace| keyspace.path.is_dir());
        // `then` may need a block on a full disk, and a reserve holds no data.
        for keyspace in &found {
            for name in keyspace.names.iter().filter(|name| is_reserve(name)) {
                let _tried_again_below = fs::remove_file(keyspace.path.join(name));
            }
        }
        then()?;
        for keyspace in &found {
            if let Some(wal) = own_wal(keyspace, wal_root)? {
                remove_directory(&Listing::of(&wal)?)?;
            }
            remove_directory(keyspace)?;
        }
        let _may_hold_other_files = fs::remove_dir(&keyspaces);
        sync_directory(&self.data_dir)?;
        fs::remove_file(&marker).map_err(|error| io_error_text(&marker, &error))?;
        sync_directory(&self.data_dir)
    }
}

/// The separate WAL directory of `keyspace`: below `wal_root`, or else where its record says. The
/// WAL of another store is never returned, not even if `keyspace` is a copy of that store.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn own_wal(keyspace: &Listing, wal_root: Option<&Path>) -> Result<Option<PathBuf>, String> {
    let ours = keyspace.record(WAL_RECORD)?.or(keyspace.record(PENDING)?);
    let given = wal_root.zip(keyspace.path.file_name()).map(|(root, name)| root.join(name));
    for path in given.into_iter().chain(ours.iter().map(|ours| ours.path.clone())) {
        let wal = Listing::of(&path)?;
        let is_own = match (wal.record(DATA_RECORD)?, &ours) {
            // A server in a container has recorded paths that do not exist outside it.
            (Some(theirs), Some(ours)) => {
                theirs.id == ours.id && (theirs.points_to(&keyspace.path) || !theirs.path.exists())
            }
            (Some(theirs), None) => theirs.points_to(&keyspace.path) && !wal.has_wal(),
            (None, _) => path.is_dir() && wal.names.iter().all(|name| name == UNFINISHED),
        };
        if is_own {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Removes the files of a directory, its record last, and the directory unless it is a mount point.
fn remove_directory(directory: &Listing) -> Result<(), String> {
    let is_record = |name: &&String| [DATA_RECORD, WAL_RECORD, PENDING].contains(&name.as_str());
    let (records, others): (Vec<_>, Vec<_>) = directory.names.iter().partition(is_record);
    for names in [others, records] {
        for path in names.iter().map(|name| directory.path.join(name)) {
            remove_unless_folder(&path).map_err(|error| io_error_text(&path, &error))?;
        }
        sync_directory(&directory.path)?;
    }
    let _may_be_mounted = fs::remove_dir(&directory.path);
    Ok(())
}

fn remove_unless_folder(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {
            Ok(())
        }
        removed => removed,
    }
}
