//! Keeps etcd from starting on a directory that Ringbolt has taken over, and finds etcd's files.
//!
//! An etcd that is started by mistake would serve outdated data or found an empty cluster. etcd
//! knows nothing of Ringbolt, so we put files in its way that make its own checks fail:
//!
//! ```text
//! before   member/            etcd starts
//! after    member/snap        a plain file: etcd exits when it cannot create that folder
//!          member.etcd/       etcd's files, unchanged, until `kept` moves them into member/
//! ```
//! Between the two renames of a conversion there is no `member`, and etcd would found an empty
//! cluster. The *guard*, a folder named `.touch`, prevents that, because etcd first tests the data
//! directory by writing a file of that name. An atomic exchange of the two names would need no
//! guard, but not every file system supports it.
//!
//! No marker stays outside `member/`, so deleting that folder leaves a directory that `etcdutl` can
//! restore into. A conversion writes the new WAL inside the store, and the first start moves it to
//! `--wal-dir`.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use ringbolt_io::process;
use serde_json::{Value, json};

use super::limits::{MEMBER_DEPTH_MAX, RECORD_BYTES_MAX};
use super::migration::notice;
use super::pairing::Listing;
use super::{MEMBER, PARTIAL, files, has_own_member, kept};
use crate::config::resolve_path;
use crate::process::fatal::io_error_text;

/// etcd's folder for its database, below `member/`. In Ringbolt's store it is a file.
pub const SNAP: &str = "snap";
/// etcd's bbolt file, below its folder.
pub const DB: &str = "snap/db";
/// The folder of etcd's WAL, below its folder, unless `--wal-dir` is set.
pub const WAL: &str = "wal";
/// The folder that stops etcd while there is no `member`.
pub const GUARD: &str = ".touch";
/// The record of a conversion, in the store that it wrote.
pub(super) const CONVERTED: &str = "converted";

/// Where a conversion found etcd's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalPlace {
    /// Where the server's `--wal-dir` says.
    Configured,
    /// In etcd's folder, whatever `--wal-dir` says.
    Inside,
    /// The conversion found no WAL of etcd, only its database.
    Missing,
}

const WAL_PLACES: [(WalPlace, &str); 3] = [
    (WalPlace::Configured, "configured"),
    (WalPlace::Inside, "inside"),
    (WalPlace::Missing, "missing"),
];

/// The record `converted`, one line of JSON: `{"kept":"member.etcd","wal":"configured"}`. Those are
/// also the values of an empty or missing record, which layout 5 did not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Converted {
    /// The name under which etcd's folder is kept.
    pub kept: String,
    /// Where its WAL is.
    pub wal: WalPlace,
}

impl Converted {
    /// The record for a conversion of `data_dir`, with a name that no earlier one has taken.
    #[must_use]
    pub fn next(data_dir: &Path, wal: WalPlace) -> Converted {
        Converted { kept: kept::next_etcd(data_dir), wal }
    }

    /// The conversion record of the store in `data_dir`. A store without one is taken to come from
    /// the newest kept folder of etcd.
    ///
    /// # Errors
    /// As `read`.
    pub fn of(data_dir: &Path) -> Result<Converted, String> {
        let member = data_dir.join(MEMBER);
        let record = Converted::read(&member)?;
        match kept::newest_etcd(data_dir) {
            Some(kept) if !member.join(CONVERTED).exists() => Ok(Converted { kept, ..record }),
            _ => Ok(record),
        }
    }

    /// Reads the record of the store in `folder`.
    ///
    /// # Errors
    /// It is damaged or unreadable.
    pub(super) fn read(folder: &Path) -> Result<Converted, String> {
        let path = folder.join(CONVERTED);
        let text = match process::read_text(&path, RECORD_BYTES_MAX) {
            Err(error)
                if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) =>
            {
                String::new()
            }
            read => read.map_err(|error| io_error_text(&path, &error))?,
        };
        if text.is_empty() {
            return Ok(Converted { kept: kept::ETCD.to_owned(), wal: WalPlace::Configured });
        }
        let value: Value = serde_json::from_str(&text).unwrap_or_default();
        let kept = value["kept"].as_str().filter(|name| kept::is_etcd_name(name));
        match (kept, WAL_PLACES.iter().find(|(_, word)| value["wal"] == *word)) {
            (Some(kept), Some(&(wal, _))) => Ok(Converted { kept: kept.to_owned(), wal }),
            _ => Err(format!(
                "{} is damaged; if the store was converted from {}, remove that file",
                path.display(),
                kept::ETCD
            )),
        }
    }

    pub(super) fn write(&self, folder: &Path) -> Result<(), String> {
        let wal = WAL_PLACES.iter().find(|(place, _)| *place == self.wal).map(|(_, word)| word);
        let (path, line) = (folder.join(CONVERTED), json!({"kept": self.kept, "wal": wal}));
        process::write_text(&path, &format!("{line}\n"))
            .map_err(|error| io_error_text(&path, &error))?;
        files::sync_directory(folder)
    }
}

/// Whether `data_dir` has a folder `member` that is not Ringbolt's and has any file below it.
/// Images and installers often create the empty folders in advance. Kept folders do not count.
#[must_use]
pub fn is_present(data_dir: &Path) -> bool {
    let member = data_dir.join(MEMBER);
    member.is_dir() && !has_own_member(data_dir) && holds_files(&member, MEMBER_DEPTH_MAX)
}

/// Whether `member/` in `data_dir` has etcd's bbolt file.
pub(super) fn has_database(data_dir: &Path) -> bool {
    data_dir.join(MEMBER).join(DB).exists()
}

/// Whether `member/` in `data_dir` has snapshots or WAL segments of etcd, or its database.
pub(super) fn has_data(data_dir: &Path) -> bool {
    let (snap, wal) = (data_dir.join(MEMBER).join(SNAP), data_dir.join(MEMBER).join(WAL));
    (snap.is_dir() && holds_files(&snap, MEMBER_DEPTH_MAX))
        || Listing::of(&wal).is_ok_and(|wal| wal.has_etcd_wal())
}

/// Whether `path` is a file or has one below it. A folder that cannot be searched may have one.
fn holds_files(path: &Path, depth: usize) -> bool {
    let Ok(names) = process::list(path) else { return true };
    let mut names =
        names.iter().flatten().filter(|name| *name != "lost+found" && !kept::is_name(name));
    names.any(|name| depth == 0 || holds_files(&path.join(name), depth - 1))
}

/// Whether etcd has or once had a store in `data_dir`.
#[must_use]
pub fn has_been_here(data_dir: &Path) -> bool {
    let member = data_dir.join(MEMBER);
    notice::suggests_conversion(data_dir)
        || member.join(CONVERTED).exists()
        || has_database(data_dir)
        || kept::newest_etcd(data_dir).is_some()
}

/// If `path` leads through `member` or a kept folder in `data_dir`, returns the rest of it. The
/// folder may be a symbolic link, whose target keeps its path when the link is renamed.
#[must_use]
pub fn below_member<'a>(data_dir: &Path, path: &'a Path) -> Option<&'a Path> {
    let kept = kept::list(data_dir, kept::is_etcd_name);
    // A flag may still name a kept folder's earlier place, beside `member/`.
    let earlier = Vec::from_iter(kept.iter().filter_map(|it| Some(data_dir.join(it.file_name()?))));
    let folders = kept.into_iter().chain(earlier).chain([data_dir.join(MEMBER)]);
    let folders = Vec::from_iter(folders.map(|folder| resolve_path(&folder)));
    let found = path.ancestors().find(|ancestor| folders.contains(&resolve_path(ancestor)))?;
    path.strip_prefix(found).ok()
}

/// Whether `folder` has the empty file `snap` that `keep_out` writes. That distinguishes our
/// `member/` from a data directory of layouts 1 to 5.
#[must_use]
pub fn is_kept_out(folder: &Path) -> bool {
    folder.join(SNAP).metadata().is_ok_and(|snap| snap.is_file() && snap.len() == 0)
}

/// Durably puts the file `snap`, which makes etcd refuse to start, into `folder` of `data_dir`. It
/// is empty, so it needs no disk block.
pub(super) fn keep_out(data_dir: &Path, folder: &Path) -> Result<(), String> {
    let snap = folder.join(SNAP);
    if snap.is_dir() {
        files::remove_empty_folders(&snap, MEMBER_DEPTH_MAX)?;
    }
    if !snap.exists() {
        files::with_room(data_dir, &snap, || process::write_text(&snap, ""))?;
    }
    files::sync_directory(folder)
}

/// Durably renames etcd's `member/` to `kept`, and then `member.partial` to `member/`. The caller
/// holds etcd's locks. If this is interrupted before the second rename, `teardown` reverses the
/// first.
pub(super) fn replace(data_dir: &Path, kept: &str) -> Result<(), String> {
    let (member, kept) = (data_dir.join(MEMBER), data_dir.join(kept));
    assert!(kept.symlink_metadata().is_err(), "a kept folder is never replaced");
    raise_guard(data_dir)?;
    process::rename(&member, &kept).map_err(|error| match error.kind() {
        ErrorKind::ResourceBusy | ErrorKind::CrossesDevices => format!(
            "{} cannot be renamed, because it is a mount point or part of an image; copy it into \
             another data directory, and start there",
            member.display()
        ),
        _ => io_error_text(&member, &error),
    })?;
    files::sync_directory(data_dir)?;
    files::rename(&data_dir.join(PARTIAL), &member)?;
    lower_guard(data_dir)
}

/// Durably makes the folder `kept` etcd's `member/` again. That name must hold no data.
pub(super) fn put_back(data_dir: &Path, kept: &Path) -> Result<(), String> {
    let member = data_dir.join(MEMBER);
    raise_guard(data_dir)?;
    if member.is_dir() {
        // An installer may have created the empty folders again.
        files::remove_empty_folders(&member, MEMBER_DEPTH_MAX)?;
    } else if notice::is_at(&member) {
        files::remove_file(&member)?;
    } else if member.symlink_metadata().is_ok() {
        return Err(format!("{} is in the way; move it away", member.display()));
    }
    files::rename(kept, &member)
}

pub(super) fn raise_guard(data_dir: &Path) -> Result<(), String> {
    let guard = data_dir.join(GUARD);
    if !guard.is_dir() {
        // A killed process may have left a file of this name, from its test that the directory is
        // writable.
        files::remove_file(&guard)?;
        files::with_room(data_dir, &guard, || fs::create_dir(&guard))?;
    }
    files::sync_directory(data_dir)
}

/// Removes the guard, if it is there, once the other entries of `data_dir` are durable.
pub(super) fn lower_guard(data_dir: &Path) -> Result<(), String> {
    let guard = data_dir.join(GUARD);
    if !guard.is_dir() {
        return Ok(());
    }
    files::sync_directory(data_dir)?;
    fs::remove_dir(&guard).map_err(|error| io_error_text(&guard, &error))?;
    process::sync_folder_changes(data_dir);
    files::sync_directory(data_dir)
}
