//! Keeps a new store from using the files that an earlier store has left outside `member/`.
//!
//! An operator resets or restores a member by deleting or swapping `member/`. That leaves behind a
//! separate WAL, and the directory of any keyspace that has its own `data-dir`. Those files hold
//! the old store's data, and are in the way of the new one.
//!
//! A WAL is paired with its keyspace by the records in `pairing`. A keyspace's directory is paired
//! with the store by its record `owner`, which has the number in `member/id`.
//!
//! - UP1 Files that pair with another store are never served and never deleted.
//! - UP2 They are moved into a subfolder `unpaired-N` only if they were used with this data
//!   directory, and the operator has shown that its store is replaced (`Arrival`). A data directory
//!   that is merely empty may be a disk that is not mounted.
//! - UP3 The files are gathered in `unpaired.partial` first, so the next start finishes a move.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use ringbolt_engine::is_reserve;
use ringbolt_engine::store::is_set_aside;
use ringbolt_io::process;

use super::pairing::{LOCK, Listing, Record};
use super::verdict::{Pair, Verdict, WalFacts};
use super::{DirectoryState, MEMBER, files, is_unstarted, migration, started, wal_dir};
use crate::config::keyspace::Keyspace;
use crate::config::{Config, resolve_path};
use crate::log;
use crate::process::fatal::{io_error_text, quoted};

/// The record of the store's id, in `member/`. It is written when a keyspace first has its
/// directory outside `member/`.
pub const STORE_ID: &str = "id";
/// The file that records which store owns a keyspace whose directory is outside `member/`. It is in
/// the keyspace's directory.
const OWNER: &str = "owner";
const UNPAIRED: &str = "unpaired-";
const GATHERING: &str = "unpaired.partial";

/// Whether the store of this start replaces an earlier one, whose files may remain outside
/// `member/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The store was restored or converted, or is about to join a running cluster, or the operator
    /// has accepted the loss of its data.
    Replaces,
    /// The store has run before, or is about to be founded.
    Continues,
}

impl Arrival {
    /// Decides this for a start on a data directory in the state `found`.
    pub fn of(config: &Config, found: DirectoryState) -> Arrival {
        let replaces = match found {
            DirectoryState::Empty => config.cluster.is_joining(),
            DirectoryState::Member => is_unstarted(&config.data_dir),
            DirectoryState::Etcd => true,
        };
        if replaces || started::accepts_loss(config) {
            Arrival::Replaces
        } else {
            Arrival::Continues
        }
    }
}

/// The directories of `keyspace` whose files have to be set aside, in that order. Other mismatches
/// of a WAL are for `verdict` to refuse.
pub fn find(
    config: &Config,
    keyspace: &Keyspace,
    arrival: Arrival,
) -> Result<Vec<PathBuf>, String> {
    // The engine reports a directory that cannot be listed.
    let Ok(data) = Listing::of(&keyspace.directory) else { return Ok(Vec::new()) };
    let is_gathering = |directory: &Listing| directory.path.join(GATHERING).is_dir();
    let is_foreign = is_outside(config, keyspace) && is_foreign(config, &data, arrival)?;
    let mut found = Vec::new();
    if let Some(path) = wal_dir::path(config, keyspace) {
        let wal = WalFacts::read(&path, &data.path)?;
        let is_left = arrival == Arrival::Replaces
            && wal.was_used_here()
            && (is_foreign || Pair::read(&data.path, Some(&path))?.verdict == Verdict::Unclaimed);
        if is_left || is_gathering(&wal.listing) {
            found.push(path);
        }
    }
    if is_foreign || is_gathering(&data) {
        found.push(data.path);
    }
    Ok(found)
}

/// Whether `name` is that of a subfolder with the files of an earlier store (UP2, UP3).
pub fn is_unpaired(name: &str) -> bool {
    name.starts_with(UNPAIRED) || name == GATHERING
}

/// Whether the directory of `keyspace` stays behind when `member/` is moved.
pub fn is_outside(config: &Config, keyspace: &Keyspace) -> bool {
    let (directory, member) = (&keyspace.directory, config.data_dir.join(MEMBER));
    !directory.starts_with(migration::paths::old_keyspaces(&config.data_dir))
        && !directory.starts_with(&member)
        && !resolve_path(directory).starts_with(resolve_path(&member))
}

fn store_id(member: &Path) -> Option<u64> {
    Some(Listing::of(member).ok()?.record(STORE_ID).ok()??.id)
}

/// Whether `data` holds a keyspace of the store that this one replaces. A keyspace of any other
/// store is an error. A keyspace without the record `owner` comes from a restore or an earlier
/// release, and is adopted.
fn is_foreign(config: &Config, data: &Listing, arrival: Arrival) -> Result<bool, String> {
    let (owner, id) = (data.record(OWNER)?, store_id(&config.data_dir.join(MEMBER)));
    if let Some(way_back) =
        id.filter(|_| !data.is_keyspace()).and_then(|id| way_back(data, OWNER, id))
    {
        return Err(format!("{} lacks the keyspace{way_back}", data.path.display()));
    }
    if !data.has(OWNER) || !data.is_keyspace() || owner.as_ref().is_some_and(|it| Some(it.id) == id)
    {
        return Ok(false);
    }
    let member = config.data_dir.join(MEMBER);
    if arrival == Arrival::Replaces && owner.as_ref().is_some_and(|it| it.points_to(&member)) {
        return Ok(true);
    }
    // The store that owns the keyspace still exists and needs it, so the advice in the general
    // error below would do harm.
    if let Some(owner) = owner.as_ref().filter(|it| store_id(&it.path) == Some(it.id)) {
        return Err(format!(
            "{} belongs to another store, which is in {}; correct --data-dir, or give this \
             keyspace a data-dir= of its own: an empty directory, or a copy of that one without \
             the file {OWNER}",
            data.path.display(),
            owner.path.display()
        ));
    }
    let last = owner.map(|owner| format!(" (last used with {})", owner.path.display()));
    Err(format!(
        "{} belongs to another store{} than the one in {}; mount or restore that store, or correct \
         the paths. To start the keyspace empty, move the directory away. Serve it all the \
         same with: rm {}{}",
        data.path.display(),
        last.unwrap_or_default(),
        member.display(),
        quoted(&data.path.join(OWNER)),
        id.and_then(|id| way_back(data, OWNER, id)).unwrap_or_default()
    ))
}

/// Pairs the directory of `keyspace` with the store, if it is outside. A full disk must not prevent
/// a start, so a failure is only logged.
pub fn record_owner(config: &Config, keyspace: &Keyspace) {
    let (member, directory) = (config.data_dir.join(MEMBER), &keyspace.directory);
    let record = || {
        let known = store_id(&member);
        let record = Record::first(known.unwrap_or_else(process::seed), &member);
        if known.is_none() {
            record.write(&member, STORE_ID)?;
        }
        process::create_private_dir(directory).map_err(|error| io_error_text(directory, &error))?;
        if Listing::of(directory)?.record(OWNER)?.as_ref() != Some(&record) {
            record.write(directory, OWNER)?;
        }
        Ok::<(), String>(())
    };
    if is_outside(config, keyspace)
        && let Err(error) = record()
    {
        let message = "cannot record which store a keyspace belongs to; a restore may go unnoticed";
        log::warn(message, vec![("error", error.into())]);
    }
}

/// The entries of `directory` that belong to its store. The folders that the engine has set aside
/// are among them, so that the next store does not take them for its own.
fn stored_names(directory: &Listing) -> impl Iterator<Item = &String> {
    directory
        .names
        .iter()
        .filter(|name| *name != LOCK && (is_set_aside(name) || !directory.path.join(name).is_dir()))
}

/// Moves the files of `directory` into a new subfolder (UP3). A reserve file only holds disk space,
/// so it stays for the next store.
pub fn set_aside(directory: &Path) -> Result<(), String> {
    let (found, gathering) = (Listing::of(directory)?, directory.join(GATHERING));
    process::create_private_dir(&gathering).map_err(|error| io_error_text(&gathering, &error))?;
    let names = Vec::from_iter(stored_names(&found).filter(|name| !is_reserve(name)));
    // Check for name collisions before moving anything. The error advises moving the `gathering`
    // folder away, which would take along any files that had already been moved into it.
    if let Some(name) = names.iter().find(|name| gathering.join(name).symlink_metadata().is_ok()) {
        return Err(format!("{name} exists twice; move {} away", quoted(&gathering)));
    }
    names
        .iter()
        .try_for_each(|name| files::rename(&directory.join(name), &gathering.join(name)))?;
    // Touch the lock file. A later conversion compares its time with that of etcd's segments beside
    // this directory, to tell which are stale.
    if let Ok(lock) = fs::File::options().write(true).open(directory.join(LOCK)) {
        let _only_refuses_more = lock.set_modified(SystemTime::now());
    }
    let aside = files::numbered(directory, UNPAIRED);
    files::rename(&gathering, &aside)?;
    let next = "they are not served; delete them once the store that they belong to is not needed";
    let fields = vec![("moved-to", quoted(&aside).into()), ("next-step", next.into())];
    log::warn("set aside the files of an earlier store", fields);
    Ok(())
}

/// If a subfolder of `directory` has the record `name` with this `id`, the advice to exchange it
/// with the files that are there.
pub fn way_back(directory: &Listing, name: &str, id: u64) -> Option<String> {
    let is_wanted = |folder: &Listing| {
        let is_unpaired = |name: &std::ffi::OsStr| name.to_string_lossy().starts_with(UNPAIRED);
        folder.path.file_name().is_some_and(is_unpaired)
            && folder.record(name).is_ok_and(|record| record.is_some_and(|it| it.id == id))
    };
    let wanted = quoted(&Listing::below(&directory.path).into_iter().find(is_wanted)?.path);
    let present: Vec<_> =
        stored_names(directory).map(|it| quoted(&directory.path.join(it))).collect();
    let aside = quoted(&files::numbered(&directory.path, UNPAIRED));
    let clear = match present.is_empty() {
        true => String::new(),
        false => format!("mkdir {aside} && mv {} {aside} && ", present.join(" ")),
    };
    Some(format!(
        ". This store's files were set aside; bring them back with: {clear}mv {wanted}/* {} && \
         rmdir {wanted} && sync",
        quoted(&directory.path)
    ))
}
