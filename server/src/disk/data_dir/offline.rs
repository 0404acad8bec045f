//! Lets a subcommand use the store of a stopped member as safely as a server would. It locks the
//! directory, finds the WAL that belongs to it, runs the engine on an executor of its own, and
//! keeps the command's output out of any store.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ringbolt_engine::store::{OfflineStore, StorePaths};
use ringbolt_io::{Engine, Executor, Io, make_driver, process};
use rustix::process::{Gid, Uid, getegid, geteuid};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};

use super::marker::MARKER;
use super::pairing::Listing;
use super::verdict::{Action, Command, Pair};
use super::{DirectoryState, etcd, has_own_member, identify, migration, wal_dir};
use crate::config::keyspace::DEFAULT_NAME;
use crate::config::resolve_path;
use crate::disk::etcd_db::EtcdFile;

/// The files of a keyspace that a command may use.
pub struct Located {
    /// Where they are.
    pub paths: StorePaths,
    /// The state that they are in.
    pub pair: Pair,
    /// What the command does with them.
    pub action: Action,
}

/// Runs `task` to its end on an executor of its own, on this thread.
///
/// # Errors
/// No I/O driver can be created, or the task's own error.
pub fn run<T: 'static, F>(task: impl FnOnce(Io) -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, String>> + 'static,
{
    let (driver, _) =
        make_driver(Engine::Auto, process::seed()).map_err(|error| error.to_string())?;
    let executor = Executor::new(driver);
    let io = executor.io();
    executor.run(task(io))
}

/// Under root, does `work` as the owner of the store in `data_dir`. The files that a conversion
/// writes must belong to the server's user. Threads that `work` starts inherit the ids.
///
/// # Errors
/// The ids cannot be changed, or the error of `work`.
pub fn as_owner<T>(data_dir: &Path, work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let marker = migration::locate(data_dir).marker.metadata().ok();
    let Some(marker) = marker.filter(|marker| geteuid().is_root() && marker.uid() != 0) else {
        return work();
    };
    let failed = |error| format!("cannot act as user {}: {error}; run as that user", marker.uid());
    let group = getegid();
    set_thread_res_gid(None, Gid::from_raw(marker.gid()), None).map_err(failed)?;
    set_thread_res_uid(None, Uid::from_raw(marker.uid()), None).map_err(failed)?;
    // On failure, say which user this ran as, because root would not expect a permission error.
    let note = |_: &String| eprintln!("This ran as user {}, who owns the store.", marker.uid());
    let result = work().inspect_err(note);
    set_thread_res_uid(None, Uid::ROOT, None).map_err(failed)?;
    set_thread_res_gid(None, group, None).map_err(failed).and(result)
}

/// Locks the store that holds the keyspace in `directory`, until this process exits.
///
/// # Errors
/// A server is running on it.
pub fn lock(directory: &Path) -> Result<(), String> {
    // A keyspace is in `keyspaces/<name>` beside the marker, unless a flag put it elsewhere.
    lock_marker(&directory.join("../..").join(MARKER), directory)
}

fn lock_marker(marker: &Path, directory: &Path) -> Result<(), String> {
    let is_held = match process::lock_until_exit(marker, Duration::ZERO) {
        Ok(()) => false,
        Err(error) => error.kind() == ErrorKind::WouldBlock || is_held_read_only(marker),
    };
    match is_held {
        true => Err(format!("{}: a server is running on it; stop it first", directory.display())),
        false => Ok(()),
    }
}

/// Tries for a shared lock on a marker that cannot be opened for writing, and keeps it until this
/// process exits. Returns whether a server has the lock, as through another mount.
fn is_held_read_only(marker: &Path) -> bool {
    let Ok(file) = File::open(marker) else { return false };
    let locked = file.try_lock_shared();
    std::mem::forget(file);
    matches!(locked, Err(TryLockError::WouldBlock))
}

/// Finds the files of the keyspace in `directory` for `command`, whose WAL flag is `given`.
///
/// # Errors
/// The verdict on the directories does not permit the command.
pub fn find(
    directory: &Path,
    given: Option<&Path>,
    command: Command<'_>,
) -> Result<Located, String> {
    let pair = Pair::find(directory, given, command)?;
    let action = pair.permit(command)?;
    let wal = pair.wal_path().filter(|_| action != Action::UseInside);
    let wal = wal.map(|wal| wal_dir::describe(directory, wal.into()));
    Ok(Located { paths: StorePaths { directory: directory.into(), wal }, pair, action })
}

/// Loads the default keyspace of a stopped member. The directory stays locked until this process
/// exits. `wal_root` is the server's `--wal-dir`, if the keyspace's record of it is outdated.
///
/// # Errors
/// The directory holds no store of ours, is in use, is damaged, or has an outdated WAL.
pub fn read_store(data_dir: &Path, wal_root: Option<&Path>) -> Result<OfflineStore, String> {
    let directory = migration::locate(data_dir).keyspaces.join(DEFAULT_NAME);
    let paths = locate(data_dir, &directory, wal_root, Command::Export)?.paths;
    run(|io| async move {
        let store = OfflineStore::read(&io, &paths).await;
        store.map_err(|error| error.to_string())
    })
}

/// Checks that a command may write its output to `path`. The store in `data_dir`, which it reads,
/// must not get a new file, and no other store may lose one.
///
/// # Errors
/// The path is inside a store.
pub fn check_output(data_dir: Option<&Path>, path: &Path) -> Result<(), String> {
    let resolved = resolve_path(path);
    let is_in_input = data_dir.is_some_and(|it| is_in_store(it, &resolved));
    let beside = Listing::of(resolved.parent().unwrap_or(&resolved));
    let has_data = |it: Listing| it.is_keyspace() || it.has_wal() || it.has_etcd_wal();
    // A script may keep its snapshot as `member/snap/db` of a backup folder, and replace it there.
    let is_snapshot = || EtcdFile::open(&resolved).is_ok_and(|file| file.has_digest());
    let is_in_other = resolved.is_file()
        && resolved.ancestors().any(|it| has_store(it) && is_in_store(it, &resolved))
        && !is_snapshot();
    if is_in_input || is_in_other || beside.is_ok_and(has_data) {
        return Err(format!("{} is inside a store; name a file outside of it", path.display()));
    }
    Ok(())
}

/// Whether `data_dir` has a store of Ringbolt, in any layout, or one of etcd.
fn has_store(data_dir: &Path) -> bool {
    has_own_member(data_dir)
        || migration::locate(data_dir).has_old_store
        || etcd::has_data(data_dir)
}

/// Whether the `resolved` path belongs to the store in `data_dir`, and is not merely beside it.
fn is_in_store(data_dir: &Path, resolved: &Path) -> bool {
    let store = migration::locate(data_dir);
    etcd::below_member(data_dir, resolved).is_some()
        || resolved == resolve_path(&store.marker)
        || resolved.starts_with(resolve_path(&store.keyspaces))
}

/// As `find`, after it has locked the store in `data_dir` and checked that it has this keyspace.
///
/// # Errors
/// The directory holds no store of ours or is in use, or as `find`.
pub fn locate(
    data_dir: &Path,
    directory: &Path,
    wal_root: Option<&Path>,
    command: Command<'_>,
) -> Result<Located, String> {
    let next = match identify(data_dir, &[], &mut Vec::new())? {
        DirectoryState::Member => None,
        DirectoryState::Empty => Some("check --data-dir"),
        DirectoryState::Etcd => Some("it is etcd's, so start Ringbolt on it first"),
    };
    if let Some(next) = next {
        return Err(format!("{} holds no Ringbolt store; {next}", data_dir.display()));
    }
    lock_marker(&migration::locate(data_dir).marker, directory)?;
    if !Listing::of(directory)?.is_keyspace() {
        let next = "check its name. If it has its own data-dir, mount it and give that path";
        return Err(format!("{} holds no keyspace; {next}", directory.display()));
    }
    find(directory, wal_root, command)
}
