//! Writes a new store into a data directory, so that an interrupted restore or conversion never
//! leaves half a store that a server would start on.
//!
//! From `begin` until `commit` the marker says `ringbolt unfinished`, which no start accepts. A
//! conversion writes in `member.partial/`, and commits by renaming that folder.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use ringbolt_engine::store::{Jump, NewStore, StorePaths};
use ringbolt_io::process;

use super::etcd::{self, Converted};
use super::files::{self, sync_directory};
use super::marker::{self, MARKER, UNFINISHED_TEXT};
use super::owner::Owner;
use super::pairing::{DATA_RECORD, Listing, Record, WAL_RECORD};
use super::verdict::Pair;
use super::{KEYSPACES, MEMBER, PARTIAL, UNSTARTED, offline, wal_dir};
use crate::config::keyspace::DEFAULT_NAME;
use crate::config::resolve_path;
use crate::limits::MARKER_BYTES_MAX;
use crate::process::fatal::io_error_text;

/// The files that a staging writes beside the marker and the keyspace.
pub const OTHER_FILES: [&str; 3] = [etcd::SNAP, UNSTARTED, etcd::CONVERTED];

/// A store that is being written. Dropping it without `commit` removes its files.
pub struct Staging {
    /// The marker, which stays locked while it is open.
    _lock: File,
    data_dir: PathBuf,
    /// `member` or `member.partial`.
    folder: PathBuf,
    directory: PathBuf,
    wal: Option<PathBuf>,
    /// The directories that did not exist, outermost first.
    created: Vec<PathBuf>,
    /// Whether the keyspace's directories hold only files of this or an earlier staging.
    owns_directories: bool,
    is_committed: bool,
}

impl Staging {
    /// Marks and locks `member/` in `data_dir`, and removes what an interrupted staging left in the
    /// default keyspace's directory and in its separate `wal` directory.
    ///
    /// # Errors
    /// A directory is in use, holds another store, or cannot be written.
    pub fn begin(data_dir: &Path, wal: Option<&Path>) -> Result<Staging, String> {
        Staging::begin_in(data_dir, MEMBER, wal)
    }

    /// As `begin`, for a store that will replace etcd's. Its WAL is inside (see `wal_move`).
    ///
    /// # Errors
    /// As `begin`.
    pub fn begin_conversion(data_dir: &Path) -> Result<Staging, String> {
        Staging::begin_in(data_dir, PARTIAL, None)
    }

    fn begin_in(data_dir: &Path, name: &str, wal: Option<&Path>) -> Result<Staging, String> {
        let (folder, mut created) = (data_dir.join(name), Vec::new());
        create_directory(&folder, &mut created)?;
        let (lock, is_resumed) = lock_marker(data_dir, &folder)?;
        let directory = folder.join(KEYSPACES).join(DEFAULT_NAME);
        let mut staging = Staging {
            _lock: lock,
            data_dir: data_dir.into(),
            folder,
            directory: directory.clone(),
            wal: wal.map(Path::to_path_buf),
            created,
            owns_directories: false,
            // For now this only keeps `drop` from removing the marker: after a refusal, an earlier
            // staging's files must stay marked as unfinished.
            is_committed: is_resumed,
        };
        staging.check_directories(is_resumed)?;
        (staging.owns_directories, staging.is_committed) = (true, false);
        staging.set_marker(UNFINISHED_TEXT)?;
        let unstarted = staging.folder.join(UNSTARTED);
        process::write_text(&unstarted, "").map_err(|error| io_error_text(&unstarted, &error))?;
        etcd::keep_out(data_dir, &staging.folder)?;
        staging.clear()?;
        create_directory(&directory, &mut staging.created)?;
        if let Some(wal) = wal {
            create_directory(wal, &mut staging.created)?;
            let id = process::seed();
            Record::first(id, &directory).write(wal, DATA_RECORD)?;
            Record::first(id, wal).write(&directory, WAL_RECORD)?;
        }
        Ok(staging)
    }

    /// Checks that the keyspace's directories are empty, or hold only the files of an interrupted
    /// staging.
    fn check_directories(&self, is_resumed: bool) -> Result<(), String> {
        let refuse = |path: &Path| {
            Err(format!("{} is not empty; nothing was changed; move it away", path.display()))
        };
        if !is_resumed && !Listing::of(&self.directory)?.names.is_empty() {
            return refuse(&self.directory);
        }
        let pair = Pair::read(&self.directory, self.wal.as_deref())?;
        let Some(wal) = pair.facts.wal.as_ref().map(|wal| &wal.listing) else { return Ok(()) };
        // The WAL directory's record identifies the leftovers of an interrupted attempt, because it
        // is the first file to be written there, and the last to be removed.
        let is_leftover = is_resumed && pair.has_unopened_wal();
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
        let path = self.folder.join(MARKER);
        marker::write(&path, text).map_err(|error| io_error_text(&path, &error))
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

    /// Asks the store's first leader for `jump`.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn request(&self, jump: Jump) -> Result<(), String> {
        let path = self.directory.join(jump.file());
        process::write_text(&path, "").map_err(|error| io_error_text(&path, &error))?;
        sync_directory(&self.directory)
    }

    /// Makes the directory startable, and releases its lock.
    ///
    /// # Errors
    /// The marker cannot be written, or root cannot give the files to the directory's owner.
    pub fn commit(mut self) -> Result<(), String> {
        self.set_marker(&marker::current_text())?;
        self.is_committed = true;
        let Some(owner) = Owner::of(&self.data_dir) else { return Ok(()) };
        self.wal.iter().chain([&self.folder]).try_for_each(|tree| owner.give_tree(tree))?;
        self.created.iter().try_for_each(|folder| owner.give_folder(folder))
    }

    /// Puts the store in the place of etcd's folder, which gets the name in `record`.
    ///
    /// # Errors
    /// An I/O error. What is left then is for `teardown::remove_leftovers`.
    pub fn commit_conversion(mut self, record: &Converted) -> Result<(), String> {
        record.write(&self.folder)?;
        self.set_marker(&marker::current_text())?;
        self.is_committed = true;
        etcd::replace(&self.data_dir, &record.kept)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The marker goes last, and stays if any other file does.
        if self.is_committed || (self.owns_directories && self.clear().is_err()) {
            return;
        }
        let others = OTHER_FILES.into_iter().filter(|_| self.owns_directories);
        let mut paths = others.chain([MARKER]).map(|name| self.folder.join(name));
        let _stays_unfinished = paths.try_for_each(|path| files::remove_file(&path));
        for directory in self.created.iter().rev() {
            let _is_not_empty = fs::remove_dir(directory);
        }
    }
}

/// Opens or creates the marker in `folder` and locks it. Also returns whether it was unfinished.
fn lock_marker(data_dir: &Path, folder: &Path) -> Result<(File, bool), String> {
    let (file, path) = (marker::open_locked(data_dir, folder)?, folder.join(MARKER));
    let text = process::read_text(&path, MARKER_BYTES_MAX);
    match text.map_err(|error| io_error_text(&path, &error))?.as_str() {
        "" => Ok((file, false)),
        UNFINISHED_TEXT => Ok((file, true)),
        _ => Err(format!("{} already holds a store; nothing was changed", data_dir.display())),
    }
}

/// Creates `path` and its missing parents durably, and adds them to `created`.
fn create_directory(path: &Path, created: &mut Vec<PathBuf>) -> Result<(), String> {
    let path = resolve_path(path);
    let missing: Vec<_> = path.ancestors().take_while(|path| !path.exists()).collect();
    process::create_private_dir(&path).map_err(|error| io_error_text(&path, &error))?;
    created.extend(missing.iter().rev().map(|path| path.to_path_buf()));
    missing.iter().filter_map(|path| path.parent()).try_for_each(sync_directory)
}
