//! The files that pair a keyspace's directory with a separate WAL directory.
//!
//! With `--wal-dir`, either directory can be moved, copied or restored without the other. So each
//! holds a record that names the other, and `verdict` can tell whether the two belong together.
//!
//! ```text
//! keyspace directory                              WAL directory
//!   wal-dir          record: where the WAL is       data-dir  record: where the checkpoints are
//!   wal-dir.pending  the same, before any client    lock      held by the server
//!                    was served                     mark, *.wal
//!   wal-dir.adopt    made by the operator: pair
//!                    with the WAL that is there
//! ```
//!
//! A record is one line of JSON, replaced by rename:
//! `{"confirmed":true,"generation":1,"id":"<16 hex>","path":"/abs"}`.
//! The id is random, because member and cluster ids are equal for all stores with equal flags.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ringbolt_engine::store::{MEMBER_FILE, lists_no_peer};
use ringbolt_engine::{checkpoint, wal};
use ringbolt_io::process;
use serde_json::{Value, json};

use super::limits::RECORD_BYTES_MAX;
use super::migration;
use crate::config::resolve_path;
use crate::process::fatal::io_error_text;

/// The record in a keyspace's directory.
pub const WAL_RECORD: &str = "wal-dir";
/// The name of that record until the keyspace has opened for the first time.
pub const PENDING: &str = "wal-dir.pending";
/// The operator's request to pair the keyspace with an existing WAL.
pub const ADOPT: &str = "wal-dir.adopt";
/// The record in a WAL directory.
pub const DATA_RECORD: &str = "data-dir";
/// The file in a WAL directory that the server locks.
pub const LOCK: &str = "lock";
/// A record that is being written.
pub const UNFINISHED: &str = "record.partial";

/// One side's record of a pair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The random id of the pair, equal in both records.
    pub id: u64,
    /// Raised by every successful start. A copy made before that start has a lower one.
    pub generation: u64,
    /// The absolute path of the other side at the last start.
    pub path: PathBuf,
    /// Whether the other side is known to have this generation too. False if the field is missing.
    pub is_confirmed: bool,
}

impl Record {
    /// The record of a pair that no start has used, with `other` as its other side.
    #[must_use]
    pub fn first(id: u64, other: &Path) -> Record {
        Record { id, generation: 0, path: resolve_path(other), is_confirmed: false }
    }

    fn parse(text: &str) -> Option<Record> {
        let value: Value = serde_json::from_str(text).ok()?;
        Some(Record {
            id: u64::from_str_radix(value["id"].as_str()?, 16).ok()?,
            generation: value["generation"].as_u64()?,
            path: migration::paths::current(value["path"].as_str()?.as_ref()),
            is_confirmed: value["confirmed"] == true,
        })
    }

    /// Whether the record names `path` as the other directory of the pair.
    #[must_use]
    pub fn points_to(&self, path: &Path) -> bool {
        self.path.to_string_lossy() == resolve_path(path).to_string_lossy()
    }

    /// Writes the record atomically and durably.
    ///
    /// # Errors
    /// An I/O error, formatted with advice for the operator.
    pub fn write(&self, directory: &Path, name: &str) -> Result<(), String> {
        let (id, path) = (format!("{:016x}", self.id), self.path.to_string_lossy());
        let Record { generation, is_confirmed, .. } = self;
        let line =
            json!({"confirmed": is_confirmed, "generation": generation, "id": id, "path": path});
        let (file, text) = (directory.join(UNFINISHED), format!("{line}\n"));
        process::write_text(&file, &text).map_err(|error| io_error_text(&file, &error))?;
        rename(directory, UNFINISHED, name)
    }
}

/// The file names in a directory; none if it does not exist.
pub struct Listing {
    /// The directory that was listed.
    pub path: PathBuf,
    /// The names, sorted.
    pub names: Vec<String>,
}

impl Listing {
    /// Lists `path`.
    ///
    /// # Errors
    /// An I/O error, formatted with advice for the operator.
    pub fn of(path: &Path) -> Result<Listing, String> {
        let names = process::list(path).map_err(|error| io_error_text(path, &error))?;
        Ok(Listing { path: path.to_path_buf(), names: names.unwrap_or_default() })
    }

    /// The subdirectories of `path` that can be listed.
    #[must_use]
    pub fn below(path: &Path) -> Vec<Listing> {
        let names = process::list(path).ok().flatten().unwrap_or_default();
        names.iter().filter_map(|name| Listing::of(&path.join(name)).ok()).collect()
    }

    /// Whether the directory has a file `name`. Folders do not count, because a keyspace's folder
    /// may have the name of a file that is looked for.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.names.iter().any(|known| known == name) && !self.path.join(name).is_dir()
    }

    /// Whether the directory has a WAL segment.
    #[must_use]
    pub fn has_segments(&self) -> bool {
        self.names.iter().any(|name| wal::is_segment(name))
    }

    /// Whether the directory has a WAL segment or a manifest.
    #[must_use]
    pub fn has_wal(&self) -> bool {
        self.has(wal::MANIFEST_FILE) || self.has_segments()
    }

    /// The names of the manifest and the segments.
    pub fn wal_files(&self) -> impl Iterator<Item = &String> {
        self.names.iter().filter(|name| *name == wal::MANIFEST_FILE || wal::is_segment(name))
    }

    /// Whether the directory has a checkpoint.
    #[must_use]
    pub fn has_checkpoint(&self) -> bool {
        self.names.iter().any(|name| checkpoint::is_checkpoint(name))
    }

    /// Whether this is the directory of a keyspace that may have other members. The engine repairs
    /// such a keyspace from them.
    #[must_use]
    pub fn has_peers(&self) -> bool {
        let is_alone = || fs::read(self.path.join(MEMBER_FILE)).is_ok_and(|it| lists_no_peer(&it));
        self.has(MEMBER_FILE) && !is_alone()
    }

    /// Whether this is the directory of a keyspace that has data, here or in a WAL directory.
    #[must_use]
    pub fn is_keyspace(&self) -> bool {
        let has_data = self.has_wal() || self.has_checkpoint() || self.has(WAL_RECORD);
        (has_data || self.has(MEMBER_FILE)) && !self.has(DATA_RECORD)
    }

    /// Whether the directory has one of etcd's WAL segments.
    #[must_use]
    pub fn has_etcd_wal(&self) -> bool {
        self.names.iter().any(|name| is_etcd_segment(name))
    }

    /// The record called `name`; `None` if it is missing or damaged.
    ///
    /// # Errors
    /// An I/O error, formatted with advice for the operator.
    pub fn record(&self, name: &str) -> Result<Option<Record>, String> {
        if !self.has(name) {
            return Ok(None);
        }
        let file = self.path.join(name);
        match process::read_text(&file, RECORD_BYTES_MAX) {
            Ok(text) => Ok(Record::parse(&text)),
            Err(error) if error.kind() == ErrorKind::InvalidData => Ok(None),
            Err(error) => Err(io_error_text(&file, &error)),
        }
    }
}

/// Whether `name` is that of one of etcd's WAL segments: `<16 hex>-<16 hex>.wal`.
#[must_use]
pub fn is_etcd_segment(name: &str) -> bool {
    let is_hex = |part: &str| part.len() == 16 && part.bytes().all(|b| b.is_ascii_hexdigit());
    let numbers = name.strip_suffix(".wal").and_then(|stem| stem.split_once('-'));
    numbers.is_some_and(|(a, b)| is_hex(a) && is_hex(b))
}

/// Renames a file of `directory` durably, if it exists.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn rename(directory: &Path, from: &str, to: &str) -> Result<(), String> {
    sync_after(process::rename(&directory.join(from), &directory.join(to)), directory)
}

/// Removes a file of `directory` durably, if it exists.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn remove(directory: &Path, name: &str) -> Result<(), String> {
    sync_after(fs::remove_file(directory.join(name)), directory)
}

/// Syncs `directory` after `change`, even if the file was missing: a killed process may have made
/// the change without a sync.
fn sync_after(change: io::Result<()>, directory: &Path) -> Result<(), String> {
    match change {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => File::open(directory).and_then(|directory| directory.sync_all()),
    }
    .map_err(|error| io_error_text(directory, &error))
}
