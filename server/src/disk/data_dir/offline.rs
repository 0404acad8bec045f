//! Lets a subcommand use the store of a stopped member as safely as a server would. It locks the
//! directory, finds the WAL that belongs to it, and runs the engine on an executor of its own.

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
use super::{DirectoryState, identify, keyspaces_path, marker_path, wal_dir};
use crate::config::keyspace::DEFAULT_NAME;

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
    match process::lock_until_exit(marker, Duration::ZERO) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            Err(format!("{}: a server is running on it; stop it first", directory.display()))
        }
        _ => Ok(()),
    }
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
    let directory = keyspaces_path(data_dir).join(DEFAULT_NAME);
    let paths = locate(data_dir, &directory, wal_root, Command::Export)?.paths;
    as_owner(data_dir, || {
        run(|io| async move {
            let store = OfflineStore::read(&io, &paths).await;
            store.map_err(|error| error.to_string())
        })
    })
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
    lock_marker(&marker_path(data_dir), directory)?;
    if !Listing::of(directory)?.is_keyspace() {
        let next = "check its name. If it has its own data-dir, mount it and give that path";
        return Err(format!("{} holds no keyspace; {next}", directory.display()));
    }
    find(directory, wal_root, command)
}
