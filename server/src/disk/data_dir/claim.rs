//! Orders the steps that a start takes on its directories, so that a failed start does no harm.
//!
//! A start can still fail on a setting or a port after it has checked and locked the directories.
//! So the work is split in two, before and after the ports are bound:
//!
//! ```text
//! check ─► begin ─► the ports are bound ─► finish ─► the keyspaces open
//! ```
//! Only `finish` changes a store or creates `member/`. After an earlier failure, the previous
//! release can still open the directory, and a start script still takes an empty directory for new.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringbolt_io::{error_text, is_disk_full, process};

use super::marker::{self, MARKER};
use super::unpaired::{self, Arrival};
use super::{DirectoryState, MEMBER, UNSTARTED, etcd, files, identify, is_unstarted};
use super::{kept, lock, migration, reset, restored, started, teardown, unused, wal_dir};
use crate::config::Config;
use crate::log;
use crate::process::fatal::{Kind, Refusal, next_step};

/// A data directory whose store, if it has one, this process has locked until it exits.
pub struct DirectoryClaim {
    /// The device and inode of each marker file that is locked. A path would not do, because a
    /// migration moves the marker.
    locked: Vec<(u64, u64)>,
    /// Whether the directory had a store when this start first looked at it.
    had_store: bool,
}

/// Checks that a data directory in the state `found` has not lost files, and that the directories
/// of every keyspace match it. Changes nothing.
///
/// # Errors
/// The first mismatch and its remedy.
pub fn check(config: &Config, found: DirectoryState) -> Result<(), Refusal> {
    let (config, arrival) = (migration::paths::config_before(config), Arrival::of(config, found));
    if found != DirectoryState::Etcd {
        started::check(&config)?;
        reset::check(&config)?;
        restored::check(&config)?;
    }
    wal_dir::for_each(&config, |keyspace| {
        wal_dir::check_overlap(&config, keyspace)?;
        if !unpaired::find(&config, keyspace, arrival)?.is_empty() {
            return Ok(());
        }
        wal_dir::check(&config, keyspace).map(drop)
    })
}

/// The directories of all keyspaces and of their WALs, and `--wal-dir` itself.
#[must_use]
pub fn directories_in_use(config: &Config) -> Vec<PathBuf> {
    wal_dir::keyspace_directories(config).into_iter().chain(config.wal_dir.clone()).collect()
}

impl DirectoryClaim {
    /// Creates `data_dir` if needed, checks that it is writable, and locks a store that it has.
    /// Otherwise two processes could create the same WAL, each deleting the other's files.
    ///
    /// # Errors
    /// The directory is in use, or cannot be created or written; that message begins as etcd's.
    pub fn begin(data_dir: &Path, found: DirectoryState) -> Result<DirectoryClaim, Refusal> {
        let failed = |what: &str, at: &Path, error: &io::Error| {
            let (next, at, error) = (next_step(error, at), at.display(), error_text(error));
            let cause = format!("cannot access data directory: {what} {at}: {error}");
            Kind::DataDirectory.refuse(cause, next)
        };
        process::create_private_dir(data_dir).map_err(|error| failed("mkdir", data_dir, &error))?;
        let touched = data_dir.join(etcd::GUARD);
        match process::check_writable(&touched) {
            // An existing store can start on a full disk, because it has reserved space.
            Err(error) if found == DirectoryState::Member && is_disk_full(&error) => {}
            // An interrupted start has left the folder of this name that keeps etcd out
            // (`etcd::GUARD`).
            Err(_) if touched.is_dir() => {}
            tried => tried.map_err(|error| failed("open", &touched, &error))?,
        }
        let mut claim =
            DirectoryClaim { locked: Vec::new(), had_store: found == DirectoryState::Member };
        claim.lock_markers(data_dir).map_err(unusable)?;
        Ok(claim)
    }

    /// Durably brings the store to this release's layout, or creates its folder, and locks and
    /// pairs the directories outside of it.
    ///
    /// # Errors
    /// As `check`, or a directory is in use or cannot be written.
    pub fn finish(mut self, config: &Config) -> Result<(), Refusal> {
        let data_dir = &config.data_dir;
        // Another process may have changed the directories before it gave up the lock.
        self.lock_markers(data_dir).map_err(unusable)?;
        let found = identify(data_dir, &[], &mut Vec::new())?;
        // If the store has vanished since `begin`, it is probably being restored, so do not found
        // an empty one in its place.
        if found == DirectoryState::Etcd || (self.had_store && found == DirectoryState::Empty) {
            return Err(unusable(changed(data_dir)));
        }
        check(config, found)?;
        if found == DirectoryState::Member {
            reset::warn_of_signs(config);
        }
        let in_use = directories_in_use(config);
        files::sync_inherited(in_use.iter().chain([data_dir]).map(|path| path.as_path()));
        self.prepare_member(config).map_err(unusable)?;
        let arrival = Arrival::of(config, found);
        // Do not move leftover folders into a newly founded store. It may be an accident, and the
        // operator would delete them along with it.
        if found == DirectoryState::Member || arrival == Arrival::Replaces {
            kept::move_in(data_dir, &in_use).into_iter().for_each(log_move);
        }
        wal_dir::for_each(config, |keyspace| {
            wal_dir::path(config, keyspace).iter().try_for_each(|wal| wal_dir::lock(wal))?;
            for directory in unpaired::find(config, keyspace, arrival)? {
                unpaired::set_aside(&directory)?;
            }
            unpaired::record_owner(config, keyspace);
            wal_dir::claim(config, keyspace)
        })?;
        if is_unstarted(data_dir) {
            let member = data_dir.join(MEMBER);
            files::remove_file(&member.join(UNSTARTED)).map_err(unusable)?;
            files::sync_directory(&member).map_err(unusable)?;
        }
        unused::notices(config).iter().for_each(log::write);
        Ok(())
    }

    /// Leaves `member/` with a locked marker of this release's layout.
    fn prepare_member(&mut self, config: &Config) -> Result<(), String> {
        let data_dir = &config.data_dir;
        teardown::remove_leftovers(data_dir, wal_dir::root(config))?;
        migration::run(data_dir)?;
        migration::notice::make_member(data_dir)?;
        let (member, text) = (data_dir.join(MEMBER), marker::current_text());
        let path = member.join(MARKER);
        files::with_room(data_dir, &path, || marker::open(&path).map(drop))?;
        self.lock_markers(data_dir)?;
        // Another process may have begun a restore here before this one took the lock.
        if marker::is_unfinished(&member) {
            return Err(changed(data_dir));
        }
        files::with_room(data_dir, &path, || marker::write(&path, &text))?;
        files::sync_directory(&member)
    }

    /// Locks the markers that exist. That of an earlier layout comes first, because a migration may
    /// move it into `member/` meanwhile.
    fn lock_markers(&mut self, data_dir: &Path) -> Result<(), String> {
        let outer = migration::paths::old_marker(data_dir);
        for path in outer.into_iter().chain([data_dir.join(MEMBER).join(MARKER)]) {
            let file = path.metadata().ok().map(|file| (file.dev(), file.ino()));
            let Some(file) = file.filter(|file| !self.locked.contains(file)) else { continue };
            lock::take(&path, &lock::data_dir_in_use(data_dir))?;
            self.locked.push(file);
        }
        Ok(())
    }
}

fn log_move(moved: Result<PathBuf, String>) {
    match moved {
        Ok(path) => {
            let fields = vec![("moved-to", path.display().to_string().into())];
            log::info("moved a kept folder into member/", fields);
        }
        Err(warning) => {
            log::warn("a kept folder stays beside member/", vec![("warning", warning.into())]);
        }
    }
}

fn changed(data_dir: &Path) -> String {
    format!("{} changed during the start; start again", data_dir.display())
}

fn unusable(error: String) -> Refusal {
    Kind::DataDirectory.failed(error)
}
