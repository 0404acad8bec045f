//! Runs the engine on a data directory for a subcommand, while no server does.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ringbolt_engine::store::{OfflineStore, StorePaths};
use ringbolt_io::{Engine, Executor, Io, make_driver, process};
use rustix::process::{Gid, Uid, getegid, geteuid};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};

use super::marker::MARKER;
use super::pairing::{DATA_RECORD, Listing, WAL_RECORD};
use super::{DirectoryState, identify, keyspaces_path, lost_wal, marker_path, teardown, wal_dir};
use crate::config::keyspace::DEFAULT_NAME;
use crate::process::fatal::quoted;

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

/// Under root, does `work` as the owner of the store in `data_dir`. Opening its WAL can create a
/// segment, which the server must be able to open. Threads that `work` starts inherit the ids.
///
/// # Errors
/// The ids cannot be changed, or the error of `work`.
pub fn as_owner<T>(data_dir: &Path, work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let marker = marker_path(data_dir).metadata().ok();
    let Some(marker) = marker.filter(|marker| geteuid().is_root() && marker.uid() != 0) else {
        return work();
    };
    let failed = |error| format!("cannot act as user {}: {error}; run as that user", marker.uid());
    let group = getegid();
    set_thread_res_gid(None, Gid::from_raw(marker.gid()), None).map_err(failed)?;
    set_thread_res_uid(None, Uid::from_raw(marker.uid()), None).map_err(failed)?;
    // Root would not expect a lack of permission.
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
    match process::lock_until_exit(marker, Duration::ZERO) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            Err(format!("{}: a server is running on it; stop it first", directory.display()))
        }
        _ => Ok(()),
    }
}

/// Finds the WAL of the keyspace in `directory`: in `given`, or by the record that it keeps of it.
/// The WAL may be lost or outdated. `flag` is the caller's way to give the directory, for messages.
///
/// # Errors
/// The record is damaged, or the WAL there is another directory's.
pub fn paths(directory: &Path, given: Option<&Path>, flag: &str) -> Result<StorePaths, String> {
    let (found, shown) = (Listing::of(directory)?, directory.display());
    if !found.has(WAL_RECORD) {
        return Ok(StorePaths { directory: directory.into(), wal: None });
    }
    let Some(ours) = found.record(WAL_RECORD)? else {
        return Err(format!(
            "{shown}: the file {WAL_RECORD} is damaged; start the server with its --wal-dir: it \
             checks and records where the WAL is, and says what to do next"
        ));
    };
    let wal = given.unwrap_or(&ours.path);
    // A copy of a keyspace's directory names the original's WAL, which must not be touched. A copy
    // of both is still of one generation. An earlier one is ours if no other directory has it.
    let is_own = Listing::of(wal)?.record(DATA_RECORD)?.is_some_and(|theirs| {
        let is_copied = !ours.points_to(wal) && theirs.generation == ours.generation;
        let is_moved = !theirs.path.exists() && theirs.generation <= ours.generation;
        let is_given = given.is_some() && (is_copied || is_moved);
        theirs.id == ours.id && (theirs.points_to(directory) || is_given)
    });
    if !is_own && !lost_wal::is_lost(&found, wal)? {
        return Err(format!(
            "{shown}: {} lacks its WAL, or is paired with another directory; name its own WAL with \
             {flag}. A copy that was made without the WAL needs an empty directory there",
            wal.display()
        ));
    }
    let wal = Some(wal_dir::describe(directory, wal.into()));
    Ok(StorePaths { directory: directory.into(), wal })
}

/// As `paths`, for a WAL that may be below `wal_root`, the `--wal-dir` of the server.
///
/// # Errors
/// The WAL is missing, outdated or another store's.
pub fn paths_below(keyspace: &Listing, wal_root: Option<&Path>) -> Result<StorePaths, String> {
    let directory = keyspace.path.clone();
    let missing = || {
        let shown = quoted(&directory);
        format!("the WAL of {shown} is missing or another store's; check --wal-dir")
    };
    let wal = match keyspace.has(WAL_RECORD) {
        true => Some(teardown::own_wal(keyspace, wal_root)?.ok_or_else(missing)?),
        false => None,
    };
    wal.iter().try_for_each(|wal| lost_wal::refuse_outdated(keyspace, wal))?;
    Ok(StorePaths { wal: wal.map(|wal| wal_dir::describe(&directory, wal)), directory })
}

/// Loads the default keyspace of a stopped member. The directory stays locked until this process
/// exits.
///
/// # Errors
/// The directory holds no store of ours, is in use, is damaged, or has an outdated WAL.
pub fn read_store(data_dir: &Path) -> Result<OfflineStore, String> {
    let paths = locate(data_dir, &keyspaces_path(data_dir).join(DEFAULT_NAME), None)?;
    lost_wal::refuse_outdated(&Listing::of(&paths.directory)?, paths.wal_path())?;
    as_owner(data_dir, || {
        run(|io| async move {
            let store = OfflineStore::read(&io, &paths).await;
            store.map_err(|error| error.to_string())
        })
    })
}

/// Locks the store in `data_dir`, and finds the files of its keyspace in `directory`. `wal_root` is
/// the server's `--wal-dir`, if the keyspace's record of it is outdated.
///
/// # Errors
/// The directory holds no store of ours or is in use, or the WAL is another directory's.
pub fn locate(
    data_dir: &Path,
    directory: &Path,
    wal_root: Option<&Path>,
) -> Result<StorePaths, String> {
    let next = match identify(data_dir, &[], &mut Vec::new())? {
        DirectoryState::Member => None,
        DirectoryState::Empty => Some("check --data-dir"),
        DirectoryState::Etcd => Some("it is etcd's, so start Ringbolt on it first"),
    };
    if let Some(next) = next {
        return Err(format!("{} holds no Ringbolt store; {next}", data_dir.display()));
    }
    lock_marker(&marker_path(data_dir), directory)?;
    let keyspace = Listing::of(directory)?;
    if !keyspace.is_keyspace() {
        let next = "check its name. If it has its own data-dir, mount it and give that path";
        return Err(format!("{} holds no keyspace; {next}", directory.display()));
    }
    if let Some(Ok(paths)) = wal_root.map(|root| paths_below(&keyspace, Some(root))) {
        return Ok(paths);
    }
    let given = wal_root.map(|root| match root.join(DATA_RECORD).is_file() {
        true => root.to_path_buf(),
        false => root.join(directory.file_name().unwrap_or_default()),
    });
    paths(directory, given.as_deref(), "--wal-dir")
}
