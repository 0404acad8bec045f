//! Sets up a separate WAL directory at a start, so that later starts can tell whether it still
//! belongs to the keyspace and is current. A start with a lost or outdated WAL would otherwise drop
//! acknowledged writes without notice.
//!
//! This module finds where the settings put each keyspace's WAL, and records that the two
//! directories are a pair. `verdict` judges those records.
//!
//! - WD1 The store is of this release's layout before any record is written, so a release that
//!   knows no records refuses the directory.
//! - WD2 A client is served only when both records (`pairing`) are durable under their final names.
//!   From then on neither side starts without the other, except that a member of a cluster gets a
//!   lost WAL back from its peers.
//! - WD3 A refusal by `check` changes no file.
//! - WD4 Each start raises the generation in both records, and only after the keyspace has opened.
//!   So an earlier copy of either side is recognized, and a failed start changes no owner.
//!
//! ```text
//! first start   wal-dir.pending ─► data-dir ─► the WAL is created ─► rename to wal-dir (`confirm`)
//! every start   the WAL is opened ─► data-dir ─► wal-dir ─► data-dir: confirmed (`confirm`)
//! adoption      data-dir ─► wal-dir ─► the WAL is opened ─► wal-dir.adopt is removed (`confirm`)
//! ```
//!
//! A start that is killed between two steps can be repeated. `server/tests/directories.rs` tests
//! the rules and each of these states, and `server/tests/advice/` the steps in the refusals.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringbolt_engine::replica::WalDirectory;
use ringbolt_engine::wal::MANIFEST_FILE;
use ringbolt_io::process;

use super::pairing::{self, ADOPT, DATA_RECORD, LOCK, Listing, PENDING, Record, WAL_RECORD};
use super::verdict::{Action, Command, LastUser, Pair, Verdict, WalFacts};
use super::{KEYSPACES, MEMBER, etcd, lock, wal_move};
use crate::config::keyspace::{DEFAULT_NAME, Fsync, Keyspace};
use crate::config::{Config, resolve_path};
use crate::log;
use crate::process::fatal::{Kind, Refusal, io_error_text, recover_command};

/// `--wal-dir`, unless it is inside `member/` or a folder that a conversion has kept.
#[must_use]
pub fn root(config: &Config) -> Option<&Path> {
    let is_inside = |root: &Path| etcd::below_member(&config.data_dir, root).is_some();
    let keyspaces = config.data_dir.join(MEMBER).join(KEYSPACES);
    config.wal_dir.as_deref().filter(|root| !is_inside(root) || root.starts_with(&keyspaces))
}

/// `--wal-dir`, if it applies to `keyspace`. A `--wal-dir` inside `member/` is replaced whenever
/// that folder is swapped, so it does not apply to a keyspace that came with its WAL in its own
/// directory.
fn root_of<'a>(config: &'a Config, keyspace: &Keyspace) -> Option<&'a Path> {
    let applies_inside = |root: &&Path| {
        let member = resolve_path(&config.data_dir.join(MEMBER));
        let has_own = |data: Listing| data.has_wal() && !data.has(ADOPT) && !data.has(WAL_RECORD);
        resolve_path(root).starts_with(member)
            && !etcd::has_database(&config.data_dir)
            && !Listing::of(&keyspace.directory).is_ok_and(has_own)
    };
    root(config).or(config.wal_dir.as_deref().filter(applies_inside))
}

/// The separate WAL directory that the settings give `keyspace`. A keyspace in memory mode has no
/// WAL, and its manifest stays in its own directory.
#[must_use]
pub fn path(config: &Config, keyspace: &Keyspace) -> Option<PathBuf> {
    let shared = || root_of(config, keyspace).map(|root| root.join(&keyspace.name));
    let path = keyspace.wal_dir.clone().or_else(shared)?;
    let is_separate = resolve_path(&path) != resolve_path(&keyspace.directory);
    (is_separate && keyspace.fsync != Fsync::Memory).then_some(path)
}

/// Returns `--wal-dir` and the separate WAL directories of all keyspaces.
#[must_use]
pub fn all_paths(config: &Config) -> Vec<PathBuf> {
    let separate = config.keyspaces.iter().filter_map(|keyspace| path(config, keyspace));
    separate.chain(config.wal_dir.clone()).collect()
}

/// Returns the directories of all keyspaces, and then their separate WAL directories.
#[must_use]
pub fn keyspace_directories(config: &Config) -> Vec<PathBuf> {
    let own = config.keyspaces.iter().map(|keyspace| keyspace.directory.clone());
    own.chain(config.keyspaces.iter().filter_map(|keyspace| path(config, keyspace))).collect()
}

/// Describes a WAL directory for the engine. Both directories must exist.
#[must_use]
pub fn describe(directory: &Path, path: PathBuf) -> WalDirectory {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    WalDirectory { shares_file_system: device(directory) == device(&path), path }
}

/// Decides what a start does with `keyspace` and its WAL directory, and changes nothing (WD3).
/// Returns `None` for a keyspace's directory that cannot be listed, which the engine reports.
pub(super) fn check(
    config: &Config,
    keyspace: &Keyspace,
) -> Result<Option<(Pair, Action)>, String> {
    let wal = path(config, keyspace);
    if wal.is_none() && Listing::of(&keyspace.directory).is_err() {
        return Ok(None);
    }
    let pair = Pair::read(&keyspace.directory, wal.as_deref())?;
    let is_memory = keyspace.fsync == Fsync::Memory;
    let command = Command::Start { keyspace: &keyspace.name, is_memory };
    if let Some(root) = root(config).filter(|_| keyspace.wal_dir.is_none()) {
        check_root(config, root, &pair, command)?;
    }
    pair.permit(command).map(|action| Some((pair, action)))
}

/// Checks `root`, the value of `--wal-dir`, before a keyspace gets a folder in it.
fn check_root(config: &Config, root: &Path, pair: &Pair, start: Command<'_>) -> Result<(), String> {
    let is_new = |wal: &&WalFacts| !wal.has_wal && pair.verdict != Verdict::FirstMove;
    let Some(wal) = pair.facts.wal.as_ref().filter(is_new) else { return Ok(()) };
    let (data, found) = (&pair.facts.data, Listing::of(root)?);
    if found.has(DATA_RECORD) {
        let direct = Pair::read(&data.listing.path, Some(root))?;
        if matches!(direct.verdict, Verdict::Shared | Verdict::InUse) {
            return Err(direct.refusal(start));
        }
        return Err(format!(
            "--wal-dir holds one folder per keyspace, but {} is such a folder itself; name its \
             parent, or move its files to {}",
            root.display(),
            wal.listing.path.display()
        ));
    }
    if !found.has_etcd_wal() || data.has_record_file || !wal.listing.names.is_empty() {
        return Ok(());
    }
    // A store that began as etcd's has its WAL beside etcd's segments, also after a restore.
    let default = WalFacts::read(&root.join(DEFAULT_NAME), &config.default_keyspace().directory)?;
    match etcd::has_been_here(&config.data_dir) || default.last_user == LastUser::This {
        true => Ok(()),
        false => Err(Pair::refusal_of_etcd_wal(root)),
    }
}

/// Brings the records of `keyspace` up to date. The caller holds the locks of the store and of the
/// WAL directory.
pub(super) fn claim(config: &Config, keyspace: &Keyspace) -> Result<(), String> {
    // Decided again under the locks: a server with another data directory may have come first.
    let Some((pair, action)) = check(config, keyspace)? else { return Ok(()) };
    let (data, directory) = (&pair.facts.data, keyspace.directory.as_path());
    let Some(found) = &pair.facts.wal else {
        // An interrupted first start had a WAL directory but served no client, and the flag has
        // been removed since.
        let is_pending = data.listing.has(PENDING);
        return if is_pending { pairing::remove(directory, PENDING) } else { Ok(()) };
    };
    let wal = found.listing.path.as_path();
    process::create_private_dir(directory).map_err(|error| io_error_text(directory, &error))?;
    match (action, &data.record) {
        (Action::Create | Action::Move, None) => {
            let resumed = data.pending_id.filter(|id| found.id() == Some(*id));
            let id = resumed.unwrap_or_else(process::seed);
            Record::first(id, wal).write(directory, PENDING)?;
            Record::first(id, directory).write(wal, DATA_RECORD)?;
            if action == Action::Move { wal_move::run(&data.listing, wal) } else { Ok(()) }
        }
        (Action::Move, Some(_)) => wal_move::finish(&data.listing),
        (Action::Adopt, ours) => {
            pairing::remove(directory, PENDING)?;
            // The id stays, so that the WAL's previous owner can adopt it back.
            let id = found.id().unwrap_or_else(process::seed);
            let generation = ours.iter().chain(&found.record).map(|it| it.generation).max();
            write_records(directory, wal, id, generation.unwrap_or(0))
        }
        // The generation stays, so the lost WAL is accepted if it returns before the repair (WD4).
        (Action::Refetch, Some(ours)) => {
            Record { path: resolve_path(directory), ..ours.clone() }.write(wal, DATA_RECORD)
        }
        // Refuse a lost manifest here, because the engine would take unused segments without one
        // for an unfinished first start.
        _ if !found.listing.has(MANIFEST_FILE) && !data.has_peers => Err(format!(
            "the manifest {} is missing; restore both directories from the same copy, or rebuild \
             it with `{}`",
            wal.join(MANIFEST_FILE).display(),
            recover_command(directory, Some(wal))
        )),
        _ => Ok(()),
    }
}

/// Creates the WAL directory of `pair`, whose WAL is lost, and pairs it with the keyspace. If the
/// lost WAL returns, it is an outdated copy.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn begin_anew(pair: &Pair) -> Result<(), String> {
    let data = &pair.facts.data;
    let (Some(ours), Some(wal)) = (&data.record, pair.wal_path()) else { return Ok(()) };
    lock(wal)?;
    write_records(&data.listing.path, wal, ours.id, ours.generation.saturating_add(1))
}

/// Makes the pair final. Called when the keyspace is open, before it serves a client (WD2, WD4).
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn confirm(keyspace: &Keyspace, wal: &Path) -> Result<(), Refusal> {
    let directory = &keyspace.directory;
    pairing::rename(directory, PENDING, WAL_RECORD)
        .and_then(|()| raise_generation(directory, wal))
        .and_then(|()| pairing::remove(directory, ADOPT))
        .map_err(|error| refusal(keyspace, &error))
}

fn raise_generation(data: &Path, wal: &Path) -> Result<(), String> {
    let records = (Listing::of(data)?.record(WAL_RECORD)?, Listing::of(wal)?.record(DATA_RECORD)?);
    let (Some(ours), Some(theirs)) = records else {
        return Err(format!("{} changed during the start; start again", data.display()));
    };
    match write_records(data, wal, ours.id, theirs.generation.saturating_add(1)) {
        // A full disk must not prevent a start if neither side has moved.
        Err(error) if ours.points_to(wal) && theirs.points_to(data) => {
            let message = "cannot record this start; an earlier copy of the WAL may go unnoticed";
            log::warn(message, vec![("error", error.into())]);
            Ok(())
        }
        written => written,
    }
}

/// Writes the WAL's record first, and confirms it last: an interrupted start must not make either
/// side look outdated.
fn write_records(data: &Path, wal: &Path, id: u64, generation: u64) -> Result<(), String> {
    let theirs = Record { generation, ..Record::first(id, data) };
    theirs.write(wal, DATA_RECORD)?;
    Record { generation, ..Record::first(id, wal) }.write(data, WAL_RECORD)?;
    Record { is_confirmed: true, ..theirs }.write(wal, DATA_RECORD)
}

/// Runs `f` on each keyspace until it fails.
pub(super) fn for_each(
    config: &Config,
    f: impl Fn(&Keyspace) -> Result<(), String>,
) -> Result<(), Refusal> {
    config.keyspaces.iter().try_for_each(|one| f(one).map_err(|error| refusal(one, &error)))
}

fn refusal(keyspace: &Keyspace, error: &str) -> Refusal {
    Kind::WalDirectory.failed(format!("keyspace {}: {error}", keyspace.name))
}

/// Checks that the WAL directory of `keyspace` is apart from all directories of the others.
pub(super) fn check_overlap(config: &Config, keyspace: &Keyspace) -> Result<(), String> {
    let Some(wal) = path(config, keyspace) else { return Ok(()) };
    let ours = resolve_path(&wal);
    for other in config.keyspaces.iter().filter(|other| other.name != keyspace.name) {
        for theirs in path(config, other).iter().chain([&other.directory]) {
            let resolved = resolve_path(theirs);
            if ours.starts_with(&resolved) || resolved.starts_with(&ours) {
                return Err(format!(
                    "WAL directory {} overlaps {} of keyspace {}; choose another directory",
                    wal.display(),
                    theirs.display(),
                    other.name
                ));
            }
        }
    }
    Ok(())
}

/// Creates `wal`, and keeps servers with other data directories out of it while this process lives.
pub(super) fn lock(wal: &Path) -> Result<(), String> {
    process::create_private_dir(wal).map_err(|error| io_error_text(wal, &error))?;
    let file = wal.join(LOCK);
    if !file.exists() {
        process::write_text(&file, "").map_err(|error| io_error_text(&file, &error))?;
    }
    let refusal = format!(
        "WAL directory {} is in use by another process; each store needs one of its own, and a \
         copy of a store needs a copy of its WAL",
        wal.display()
    );
    lock::take(&file, &refusal)
}
