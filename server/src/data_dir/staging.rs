//! Writes a store into a data directory so that it starts either whole or not at all.
//!
//! From `begin` until `commit` the marker says `ringbolt unfinished`, which no start accepts.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ringbolt_engine::store::{NewStore, StorePaths};
use ringbolt_io::process;

use super::pairing::{DATA_RECORD, Listing, Record, UNFINISHED, WAL_RECORD};
use super::{LAYOUT, MARKER, marker_text, offline, wal_dir};
use crate::config::resolve_path;
use crate::fatal::io_error_text;
use crate::limits::MARKER_BYTES_MAX;

/// The text of the marker while a store is being written.
pub(super) const UNFINISHED_MARKER: &str = "ringbolt unfinished\n";

/// Whether a restore, an import or a conversion into `data_dir` has begun and not finished.
#[must_use]
pub fn is_unfinished(data_dir: &Path) -> bool {
    process::read_text(&data_dir.join(MARKER), MARKER_BYTES_MAX)
        .is_ok_and(|text| text == UNFINISHED_MARKER)
}

/// A store that is being written. Dropping it without `commit` removes its files.
pub struct Staging {
    /// Open and locked.
    marker: File,
    marker_path: PathBuf,
    directory: PathBuf,
    wal: Option<PathBuf>,
    /// The directories that did not exist, outermost first.
    created: Vec<PathBuf>,
    /// Whether the keyspace's directories hold only files of this or an earlier staging.
    owns_directories: bool,
    is_committed: bool,
}

impl Staging {
    /// Marks and locks `data_dir`, and removes what an interrupted staging left in the keyspace's
    /// `directory` and in its separate `wal` directory.
    ///
    /// # Errors
    /// A directory is in use, holds another store, or cannot be written.
    pub fn begin(data_dir: &Path, directory: &Path, wal: Option<&Path>) -> Result<Staging, String> {
        let mut created = Vec::new();
        create_directory(data_dir, &mut created)?;
        let marker_path = data_dir.join(MARKER);
        let (marker, is_resumed) = lock_marker(&marker_path)?;
        let mut staging = Staging {
            marker,
            marker_path,
            directory: directory.into(),
            wal: wal.map(Path::to_path_buf),
            created,
            owns_directories: false,
            // A refusal must leave an earlier staging's files marked as unfinished.
            is_committed: is_resumed,
        };
        staging.check_directories(is_resumed)?;
        (staging.owns_directories, staging.is_committed) = (true, false);
        staging.set_marker(UNFINISHED_MARKER)?;
        sync_directory(data_dir)?;
        staging.clear()?;
        create_directory(directory, &mut staging.created)?;
        if let Some(wal) = wal {
            create_directory(wal, &mut staging.created)?;
            let id = process::seed();
            let record = |other: &Path| Record { id, generation: 0, path: resolve_path(other) };
            record(directory).write(wal, DATA_RECORD)?;
            record(wal).write(directory, WAL_RECORD)?;
        }
        Ok(staging)
    }

    /// Files in the keyspace's directories must be those of an interrupted staging.
    fn check_directories(&self, is_resumed: bool) -> Result<(), String> {
        let refuse = |path: &Path| {
            Err(format!("{} is not empty; nothing was changed; move it away", path.display()))
        };
        if !is_resumed && !Listing::of(&self.directory)?.names.is_empty() {
            return refuse(&self.directory);
        }
        let Some(wal) = self.wal.as_deref().map(Listing::of).transpose()? else { return Ok(()) };
        let is_ours = wal.record(DATA_RECORD)?.is_some_and(|it| it.points_to(&self.directory));
        // The record is the first file to be written there, and the last to be removed.
        let is_leftover = is_resumed && (is_ours || wal.names == [UNFINISHED]);
        if wal.names.is_empty() || is_leftover { Ok(()) } else { refuse(&wal.path) }
    }

    /// Removes the files in the keyspace's directories. Either may be a mount point, so they stay.
    fn clear(&self) -> Result<(), String> {
        for directory in self.wal.iter().chain([&self.directory]) {
            let mut names = Listing::of(directory)?.names;
            names.sort_by_key(|name| name == DATA_RECORD);
            for name in names {
                let path = directory.join(name);
                if path.is_file() {
                    fs::remove_file(&path).map_err(|error| io_error_text(&path, &error))?;
                }
            }
            if directory.exists() {
                sync_directory(directory)?;
            }
        }
        Ok(())
    }

    fn set_marker(&self, text: &str) -> Result<(), String> {
        write_marker(&self.marker, &self.marker_path, text)
    }

    /// Writes the store durably. `progress` gets the bytes written so far.
    ///
    /// # Errors
    /// The store is invalid, or a file cannot be written.
    pub fn write(
        &mut self,
        store: NewStore,
        progress: impl FnMut(u64) + 'static,
    ) -> Result<(), String> {
        let wal = self.wal.clone().map(|wal| wal_dir::describe(&self.directory, wal));
        let paths = StorePaths { directory: self.directory.clone(), wal };
        let written = offline::run(|io| async move { store.write(&io, &paths, progress).await });
        written.map_err(|error| format!("cannot write the new store: {error}"))
    }

    /// Makes the directory startable, and releases its lock.
    ///
    /// # Errors
    /// The marker cannot be written.
    pub fn commit(mut self) -> Result<(), String> {
        self.set_marker(&marker_text(LAYOUT))?;
        self.is_committed = true;
        Ok(())
    }

    /// Runs `step`, and then commits. If either fails, the files stay, for a `Teardown` that also
    /// reverses the step.
    ///
    /// # Errors
    /// The error of `step`, or as `commit`.
    pub fn commit_after(mut self, step: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
        self.is_committed = true;
        step()?;
        self.set_marker(&marker_text(LAYOUT))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The marker goes last, and stays if any other file does.
        if self.is_committed || (self.owns_directories && self.clear().is_err()) {
            return;
        }
        let _stays_unfinished = fs::remove_file(&self.marker_path);
        for directory in self.created.iter().rev() {
            let _is_not_empty = fs::remove_dir(directory);
        }
    }
}

/// Opens or creates the marker and locks it. Also returns whether it was an unfinished one.
fn lock_marker(path: &Path) -> Result<(File, bool), String> {
    let (file, directory) = (open_marker(path)?, path.parent().unwrap_or(path).display());
    let text = process::read_text(path, MARKER_BYTES_MAX);
    match text.map_err(|error| io_error_text(path, &error))?.as_str() {
        "" => Ok((file, false)),
        UNFINISHED_MARKER => Ok((file, true)),
        _ => Err(format!("{directory} already holds a store; nothing was changed")),
    }
}

/// Opens or creates the marker, and locks it until it is closed.
pub(super) fn open_marker(path: &Path) -> Result<File, String> {
    let mut options = File::options();
    let file = options.read(true).write(true).create(true).mode(0o600).open(path);
    let file = file.map_err(|error| io_error_text(path, &error))?;
    let directory = path.parent().unwrap_or(path).display();
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(format!("{directory} is in use by another process; stop that first"))
        }
        Err(TryLockError::Error(error)) => Err(io_error_text(path, &error)),
        Ok(()) => Ok(file),
    }
}

/// Overwrites the marker in place, which keeps its lock. Spaces cover the rest of a longer text
/// until the truncation, so that it reads as one of the two texts after a crash.
pub(super) fn write_marker(marker: &File, path: &Path, text: &str) -> Result<(), String> {
    let padded = format!("{text:<width$}", width = UNFINISHED_MARKER.len());
    let write = || {
        marker.write_all_at(padded.as_bytes(), 0)?;
        marker.sync_all()?;
        marker.set_len(text.len() as u64)?;
        marker.sync_all()
    };
    write().map_err(|error| io_error_text(path, &error))
}

/// Creates `path` and its missing parents durably, and adds them to `created`.
fn create_directory(path: &Path, created: &mut Vec<PathBuf>) -> Result<(), String> {
    let path = resolve_path(path);
    let missing: Vec<_> = path.ancestors().take_while(|path| !path.exists()).collect();
    process::create_private_dir(&path).map_err(|error| io_error_text(&path, &error))?;
    created.extend(missing.iter().rev().map(|path| path.to_path_buf()));
    missing.iter().filter_map(|path| path.parent()).try_for_each(sync_directory)
}

pub(super) fn sync_directory(path: &Path) -> Result<(), String> {
    match File::open(path).and_then(|directory| directory.sync_all()) {
        // A directory that may not be read cannot be synced.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        synced => synced.map_err(|error| io_error_text(path, &error)),
    }
}
