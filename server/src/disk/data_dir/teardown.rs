//! Removes a store that must not start: one that was not finished, or one that an undo gives up.
//! The removal can itself be interrupted, and must not leave a part that looks like a whole store.
//!
//! Such a store is in `member.partial/`, or is one of `migration::leftovers`. The marker is the
//! last file to go, so an interrupted removal can be repeated. Only its own files are removed:
//! folders and the operator's files stay in the data directory.
//!
//! A store with the file `KEEP` is set aside whole instead.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use ringbolt_engine::store::is_store_file;
use ringbolt_io::process::{self, create_private_dir};

use super::etcd::{self, Converted};
use super::marker::{self, MARKER};
use super::migration::{self, leftovers};
use super::pairing::{ADOPT, DATA_RECORD, LOCK, Listing, PENDING, UNFINISHED, WAL_RECORD};
use super::verdict::Pair;
use super::{KEYSPACES, MEMBER, PARTIAL, UNSTARTED};
use super::{files, handback, has_own_member, kept, started, unpaired};
use crate::process::fatal::io_error_text;

/// A file that marks a store to be set aside instead of removed, because it may have writes that
/// etcd's files lack or may still lose.
const KEEP: &str = "keep";
/// The prefix of the subfolder that takes the files of a WAL directory which cannot be renamed.
const RETURNED: &str = "returned-";

/// A locked store that may be given up. Dropping it changes nothing.
pub struct Teardown {
    marker: File,
    data_dir: PathBuf,
    is_kept: bool,
}

impl Teardown {
    /// Locks the store in `data_dir`, which has a marker.
    ///
    /// # Errors
    /// The directory is in use or cannot be written.
    pub fn lock(data_dir: &Path) -> Result<Teardown, String> {
        let path = migration::locate(data_dir).marker;
        let marker = marker::open_locked(data_dir, path.parent().unwrap_or(data_dir))?;
        Ok(Teardown { marker, data_dir: data_dir.into(), is_kept: false })
    }

    /// Makes `run` set the store aside instead of removing it.
    #[must_use]
    pub fn keeping_files(self) -> Teardown {
        Teardown { is_kept: true, ..self }
    }

    /// Durably keeps the store from starting, makes the folder named in `record` etcd's `member/`
    /// again, and removes the store. After `keeping_files` it sets the store aside instead, and
    /// returns those folders. `wal_root` is the server's `--wal-dir`. The caller then moves the
    /// kept folders into etcd's `member/`.
    ///
    /// # Errors
    /// An I/O error, formatted with advice for the operator.
    pub fn run(self, record: &Converted, wal_root: Option<&Path>) -> Result<Vec<PathBuf>, String> {
        let data_dir = &self.data_dir;
        files::sync_inherited(wal_root.into_iter().chain([data_dir.as_path()]));
        remove_leftovers(data_dir, wal_root)?;
        migration::run(data_dir)?;
        let member = data_dir.join(MEMBER);
        if Converted::read(&member)? != *record {
            record.write(&member)?;
        }
        if self.is_kept {
            let path = member.join(KEEP);
            File::create(&path).map_err(|error| io_error_text(&path, &error))?;
            files::sync_directory(&member)?;
        }
        kept::move_out(data_dir)?;
        etcd::raise_guard(data_dir)?;
        files::rename(&member, &data_dir.join(PARTIAL))?;
        let folders = remove_partial(data_dir, wal_root)?;
        drop(self.marker);
        Ok(folders)
    }
}

/// Whether an interrupted conversion, undo or restore has left files in `data_dir`.
#[must_use]
pub fn has_leftovers(data_dir: &Path) -> bool {
    data_dir.join(PARTIAL).is_dir() || leftovers::exist(data_dir)
}

/// etcd's folder, if an interrupted conversion or undo has yet to rename it back to `member/`.
#[must_use]
pub fn withheld_folder(data_dir: &Path) -> Option<PathBuf> {
    let partial = data_dir.join(PARTIAL);
    let kept = if let Some(kept) = leftovers::kept_name(data_dir) {
        kept
    } else if partial.is_dir() && data_dir.join(etcd::GUARD).is_dir() {
        Converted::read(&partial).ok()?.kept
    } else {
        return None;
    };
    let is_taken = has_own_member(data_dir)
        || etcd::is_present(data_dir)
        || migration::locate(data_dir).has_old_store;
    Some(data_dir.join(kept)).filter(|kept| kept.is_dir() && !is_taken)
}

/// Removes what an interrupted conversion, `convert --undo`, `convert --to-etcd` or restore has
/// left in `data_dir`. Renames etcd's folder back to `member/` if the interruption prevented that.
///
/// # Errors
/// Another process has locked those files, or an I/O error, with advice for the operator.
pub fn remove_leftovers(data_dir: &Path, wal_root: Option<&Path>) -> Result<(), String> {
    handback::discard(data_dir, wal_root)?;
    leftovers::remove(data_dir, wal_root)?;
    if data_dir.join(PARTIAL).is_dir() {
        let _lock = marker::open_locked(data_dir, &data_dir.join(PARTIAL))?;
        remove_partial(data_dir, wal_root)?;
    }
    Ok(())
}

/// Gives etcd the kept folder `name` back in a directory that has no store of Ringbolt.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn return_to_etcd(data_dir: &Path, name: &str) -> Result<(), String> {
    kept::move_out(data_dir)?;
    etcd::put_back(data_dir, &data_dir.join(name)).and_then(|()| etcd::lower_guard(data_dir))
}

/// Leaves only etcd's folder of a directory that is etcd's: removes leftovers, the guard, and a
/// marker that an earlier release wrote before it had a store.
///
/// # Errors
/// As `remove_leftovers`.
pub fn clean_for_etcd(data_dir: &Path, wal_root: Option<&Path>) -> Result<(), String> {
    files::sync_inherited(wal_root.into_iter().chain([data_dir]));
    remove_leftovers(data_dir, wal_root)?;
    leftovers::remove_lone_marker(data_dir)?;
    release_etcds_folder(data_dir)
}

/// Renames a withheld folder back to `member/`, and lets etcd start if that is the only store.
pub(super) fn release_etcds_folder(data_dir: &Path) -> Result<(), String> {
    if let Some(kept) = withheld_folder(data_dir) {
        etcd::put_back(data_dir, &kept)?;
    }
    if etcd::is_present(data_dir) && !migration::locate(data_dir).has_old_store {
        etcd::lower_guard(data_dir)?;
    }
    Ok(())
}

/// Removes the store in `member.partial`, whose lock the caller holds. A store with the file `KEEP`
/// is set aside instead, and its folders are returned.
fn remove_partial(data_dir: &Path, wal_root: Option<&Path>) -> Result<Vec<PathBuf>, String> {
    let partial = data_dir.join(PARTIAL);
    release_etcds_folder(data_dir)?;
    let mut folders = Vec::new();
    if partial.join(KEEP).exists() {
        for keyspace in
            Listing::below(&partial.join(KEYSPACES)).iter().filter(|it| it.path.is_dir())
        {
            folders
                .extend(own_wal(keyspace, wal_root)?.map(|wal| set_wal_aside(&wal)).transpose()?);
        }
        folders.insert(0, data_dir.join(kept::next_aside(data_dir)));
        return files::rename(&partial, &folders[0]).map(|()| folders);
    }
    for name in [etcd::SNAP, etcd::CONVERTED, UNSTARTED, unpaired::STORE_ID] {
        files::remove_file(&partial.join(name))?;
    }
    started::remove(&partial)?;
    remove_store(&partial, wal_root)?;
    if fs::remove_dir(&partial).is_err() {
        let aside = data_dir.join(kept::next_aside(data_dir));
        process::rename(&partial, &aside).map_err(|error| io_error_text(&partial, &error))?;
    }
    process::sync_folder_changes(data_dir);
    files::sync_directory(data_dir).map(|()| folders)
}

/// Renames a separate WAL directory, and returns its new path. The files of a mount point go into a
/// folder inside it.
fn set_wal_aside(wal: &Path) -> Result<PathBuf, String> {
    let root = wal.parent().unwrap_or(wal);
    let aside = root.join(kept::next_aside(root));
    if process::rename(wal, &aside).is_ok() {
        return files::sync_directory(root).map(|()| aside);
    }
    let (mut names, folder) = (Listing::of(wal)?.names, files::numbered(wal, RETURNED));
    names.retain(|name| wal.join(name).is_file());
    // The record goes last, so that a repetition still finds the directory.
    names.sort_by_key(|name| name == DATA_RECORD);
    create_private_dir(&folder).map_err(|error| io_error_text(&folder, &error))?;
    files::sync_directory(wal)?;
    names.iter().try_for_each(|name| files::rename(&wal.join(name), &folder.join(name)))?;
    Ok(folder)
}

/// Removes the keyspaces in `folder` with their separate WALs, and then its marker.
pub(super) fn remove_store(folder: &Path, wal_root: Option<&Path>) -> Result<(), String> {
    let keyspaces = folder.join(KEYSPACES);
    for keyspace in Listing::below(&keyspaces).iter().filter(|keyspace| keyspace.path.is_dir()) {
        if let Some(wal) = own_wal(keyspace, wal_root)? {
            remove_directory(&Listing::of(&wal)?)?;
        }
        remove_directory(keyspace)?;
    }
    let _may_hold_folders = fs::remove_dir(&keyspaces);
    files::sync_directory(folder)?;
    files::remove_file(&folder.join(MARKER))?;
    files::sync_directory(folder)
}

/// The separate WAL directory of `keyspace`: below `wal_root`, or else where its record says. The
/// WAL of another store is never returned, not even if `keyspace` is a copy of that store.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn own_wal(keyspace: &Listing, wal_root: Option<&Path>) -> Result<Option<PathBuf>, String> {
    let ours = keyspace.record(WAL_RECORD)?.or(keyspace.record(PENDING)?);
    let given = wal_root.zip(keyspace.path.file_name()).map(|(root, name)| root.join(name));
    for path in given.into_iter().chain(ours.map(|ours| ours.path)) {
        if Pair::read(&keyspace.path, Some(&path))?.may_remove_wal() {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Removes the store's files in a directory, its record last, and then the directory, unless it is
/// a mount point or has other files.
fn remove_directory(directory: &Listing) -> Result<(), String> {
    let is_record = |name: &&String| [DATA_RECORD, WAL_RECORD, PENDING].contains(&name.as_str());
    let (records, others): (Vec<_>, Vec<_>) =
        directory.names.iter().filter(|name| is_own_file(name)).partition(is_record);
    for names in [others, records] {
        for path in names.iter().map(|name| directory.path.join(name)) {
            files::remove_file(&path)?;
        }
        files::sync_directory(&directory.path)?;
    }
    let _may_be_mounted = fs::remove_dir(&directory.path);
    Ok(())
}

/// Whether a keyspace or its WAL has files of this name. Any other file is the operator's, and
/// nothing shows that it is obsolete.
fn is_own_file(name: &str) -> bool {
    is_store_file(name)
        || [WAL_RECORD, PENDING, ADOPT, DATA_RECORD, LOCK, UNFINISHED].contains(&name)
}

#[cfg(test)]
mod tests {
    use super::is_own_file;

    #[test]
    fn a_name_that_only_resembles_one_of_the_stores_is_the_operators() {
        let own = "mark mark-00000000000000af members members.next members.copy members.forced \
            members.delayed members.place members.compared members.compared.next members.restored \
            members.restored-term etcd-snapshot etcd-snapshot.too-large wal-dir wal-dir.pending \
            wal-dir.adopt data-dir lock record.partial 00000001.wal 00000001.wal.partial \
            00000001.00000000000000af.cut 00000000000000af.reserve 00000000000000af.headroom \
            00000000000000000007-00000000000000af.checkpoint \
            00000000000000000007-00000000000000af.checkpoint.partial";
        let foreign = "members.bak members-old mark.orig mark-old wal-dir.bak lock.txt old.wal \
            etcd-snapshot.db etcd-snapshot-2027 good.checkpoint backup.db.partial my.reserve a.cut";
        own.split(' ').for_each(|name| assert!(is_own_file(name), "{name}"));
        foreign.split(' ').for_each(|name| assert!(!is_own_file(name), "{name}"));
    }
}
