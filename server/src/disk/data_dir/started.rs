//! Records that a store has started, so that a later start can tell which files have been deleted.
//!
//! ```text
//! member/started         the default keyspace has existed
//! member/wal/_sentinel   a script that resets etcd deletes this file, and none of the store's
//! ```
//! The marker proves nothing of the kind, because a first start writes it before the keyspace. Both
//! files are empty. Stores of release 0.5.0 and earlier get them at their next start.
//!
//! - ST1 `started` is created only once the default keyspace and the sentinel are durable, so no
//!   crash looks like a deletion.
//! - ST2 A start is refused only if it would found an empty store in place of one that has existed.
//! - ST3 A failure to record is only logged, because a member must start on a full disk.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use ringbolt_engine::store::ACCEPT_LOSS_FILE;
use ringbolt_io::process;

use super::pairing::{self, Listing};
use super::{MEMBER, UNSTARTED, etcd, files};
use crate::config::Config;
use crate::config::keyspace::Fsync;
use crate::log;
use crate::process::fatal::{Kind, Refusal, io_error_text, quoted};

/// The record, in `member/`.
pub(super) const STARTED: &str = "started";
/// The sentinel, in `member/wal/`. That folder may be `--wal-dir`, so no keyspace can have this
/// name.
const SENTINEL: &str = "_sentinel";

/// Records the start. Called when the default keyspace is open, before it serves a client.
pub fn record(config: &Config) {
    if let Err(error) = write_record(config) {
        let message = "cannot record this start; a deletion of the store's files may go unnoticed";
        log::warn(message, vec![("error", error.into())]);
    }
}

fn write_record(config: &Config) -> Result<(), String> {
    let (member, directory) = (config.data_dir.join(MEMBER), &config.default_keyspace().directory);
    if directory.join(ACCEPT_LOSS_FILE).exists() {
        pairing::remove(directory, ACCEPT_LOSS_FILE)?;
    }
    if let Some(sentinel) = sentinel(&config.data_dir).filter(|path| !path.exists()) {
        // Not recursive: a `member/` that was deleted meanwhile must stay deleted.
        let folder = member.join(etcd::WAL);
        match DirBuilder::new().mode(0o700).create(&folder) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(io_error_text(&folder, &error));
            }
            _ => create(&sentinel)?,
        }
    }
    if !member.join(STARTED).exists() {
        files::sync_inherited([member.as_path(), directory]);
        create(&member.join(STARTED))?;
    }
    Ok(())
}

fn create(file: &Path) -> Result<(), String> {
    process::write_text(file, "").map_err(|error| io_error_text(file, &error))?;
    file.parent().map_or(Ok(()), files::sync_directory)
}

/// The sentinel of the store in `data_dir`. A store in the directory of k3s's own etcd has none,
/// because k3s ignores its `--datastore-endpoint` if it finds `member/wal` there.
fn sentinel(data_dir: &Path) -> Option<PathBuf> {
    let is_of_k3s = std::path::absolute(data_dir).is_ok_and(|path| path.ends_with("db/etcd"));
    (!is_of_k3s).then(|| data_dir.join(MEMBER).join(etcd::WAL).join(SENTINEL))
}

/// Removes the record and the sentinel from `folder`, whose store is given up.
pub(super) fn remove(folder: &Path) -> Result<(), String> {
    let wal = folder.join(etcd::WAL);
    files::remove_file(&folder.join(STARTED))?;
    if wal.is_dir() {
        files::remove_file(&wal.join(SENTINEL))?;
        let _may_hold_more = fs::remove_dir(&wal);
    }
    Ok(())
}

/// Whether `member/snap` or `member/wal` was deleted or emptied since the last recorded start.
pub(super) fn was_reset(data_dir: &Path) -> bool {
    let member = data_dir.join(MEMBER);
    let is_missing = |path: PathBuf| path.try_exists().is_ok_and(|exists| !exists);
    member.join(STARTED).exists()
        && (!etcd::is_kept_out(&member) || sentinel(data_dir).is_some_and(is_missing))
}

/// Whether the default keyspace has no data. The engine reports a directory that cannot be listed.
fn is_empty(config: &Config) -> bool {
    Listing::of(&config.default_keyspace().directory).is_ok_and(|it| !it.is_keyspace())
}

/// Whether the operator has asked for an empty store in place of the default keyspace's data.
pub(super) fn accepts_loss(config: &Config) -> bool {
    config.default_keyspace().directory.join(ACCEPT_LOSS_FILE).exists() && is_empty(config)
}

/// The command by which an operator lets the keyspace in `directory` start without its data.
pub(super) fn accept_loss_command(directory: &Path) -> String {
    let directory = quoted(directory);
    format!("mkdir -p -m 700 {directory} && touch {directory}/{ACCEPT_LOSS_FILE}")
}

/// Refuses to found a store if the default keyspace has lost its files (ST2). A member that joins
/// gets the data from its peers, and memory mode has none to lose.
pub(super) fn check(config: &Config) -> Result<(), Refusal> {
    let (member, keyspace) = (config.data_dir.join(MEMBER), config.default_keyspace());
    // A restore and a conversion also write the keyspace before their store can start.
    let has_existed =
        [STARTED, UNSTARTED, etcd::CONVERTED].iter().any(|name| member.join(name).exists());
    let would_found = !config.cluster.is_joining() && is_empty(config);
    if !has_existed || !would_found || keyspace.fsync == Fsync::Memory || accepts_loss(config) {
        return Ok(());
    }
    let (directory, member) = (&keyspace.directory, quoted(&member));
    let cause = format!(
        "{member} has held a store, but the files of its default keyspace are missing from {}",
        quoted(directory)
    );
    let next = format!(
        "mount that directory, or copy it again. If it is lost, stop the service and move {member} \
         out of the data directory; then restore a backup, or replace a member of a cluster with \
         etcdctl member remove and etcdctl member add. Or ask for an empty store without users, as \
         the server's user, with: {}",
        accept_loss_command(directory)
    );
    Err(Kind::DataDirectory.refuse(cause, next))
}
