//! Separate WAL directories: where each keyspace's WAL is, and whether it belongs to the keyspace.
//!
//! - D1 The store is of this release's layout before any record is written, so a release that knows
//!   no records refuses the directory.
//! - D2 A client is served only when both records (`pairing`) are durable under their final names.
//!   From then on neither side starts without the other, except that a member of a cluster gets a
//!   lost WAL back from its peers.
//! - D3 A refusal by `check` changes no file.
//! - D4 Each start raises the generation in both records, and only after the keyspace has opened.
//!   So an earlier copy of either side is recognized, and a failed start changes no owner.
//! - D5 No refusal advises a step that uses, moves or changes a WAL on which another existing
//!   directory counts, such as the original of a copy.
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
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringbolt_engine::replica::WalDirectory;
use ringbolt_engine::store::MEMBER_FILE;
use ringbolt_engine::wal::MANIFEST_FILE;
use ringbolt_io::process;

use super::limits::LOCK_TIME_MAX;
use super::lost_wal::RETURNED;
use super::pairing::{self, ADOPT, DATA_RECORD, LOCK, Listing, PENDING, Record, WAL_RECORD};
use super::{KEYSPACES, MEMBER, etcd, unpaired};
use crate::config::keyspace::{Fsync, Keyspace};
use crate::config::{Config, resolve_path};
use crate::log;
use crate::process::fatal::{Kind, Refusal, io_error_text, quoted, recover_command};

/// The records that startup must write for a keyspace with a separate WAL directory.
enum Action {
    /// Pair the two directories for a new WAL, under this id.
    Create(u64),
    /// Pair the keyspace with the WAL that is there.
    Adopt,
    /// The WAL is lost, and the engine will repair the keyspace from its peers. Gives the new WAL
    /// directory the identity in the keyspace's record.
    Replace(Record),
    /// The two directories are already paired. Nothing is written until the keyspace has opened.
    Keep,
}

/// `--wal-dir`, unless it is inside `member/` or a folder that a conversion has kept.
#[must_use]
pub fn root(config: &Config) -> Option<&Path> {
    let is_inside = |root: &Path| etcd::below_member(&config.data_dir, root).is_some();
    let keyspaces = config.data_dir.join(MEMBER).join(KEYSPACES);
    config.wal_dir.as_deref().filter(|root| !is_inside(root) || root.starts_with(&keyspaces))
}

/// `--wal-dir`, if it applies to `keyspace`. One inside `member/` is swapped along with that
/// folder, so it applies only to a keyspace that did not come with its WAL in its own directory.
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

/// Describes a WAL directory for the engine. Both directories must exist.
#[must_use]
pub fn describe(directory: &Path, path: PathBuf) -> WalDirectory {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    WalDirectory { shares_file_system: device(directory) == device(&path), path }
}

/// Checks `keyspace` against its WAL directory, and returns the mismatch with its remedy (D3).
pub(super) fn check(config: &Config, keyspace: &Keyspace) -> Result<(), String> {
    let wal = path(config, keyspace);
    match &wal {
        Some(wal) => decide(config, keyspace, wal).map(drop),
        None => check_not_separate(keyspace),
    }
    .map_err(|error| refusal_for_foreign_wal(keyspace, wal.as_deref()).unwrap_or(error))
}

/// The text that replaces any other refusal if the configured `wal`, or else the recorded one, is
/// another directory's (D5).
fn refusal_for_foreign_wal(keyspace: &Keyspace, wal: Option<&Path>) -> Option<String> {
    let data = Listing::of(&keyspace.directory).ok()?;
    let Some(wal) = wal else {
        return Some(format!("no WAL directory is set; {}", advice_for_copy(&data)?));
    };
    // `--wal-dir` may name the folder of a keyspace itself.
    let owned = |wal| Some((wal, Listing::of(wal).ok()?.other_owner(&data.path)?));
    let (wal, owner) = wal.ancestors().take(2).find_map(owned)?;
    Some(format!(
        "WAL directory {} belongs to another store (last used with {}), not to {}; {}",
        wal.display(),
        owner.display(),
        data.path.display(),
        way_to_own_wal(keyspace, &data)
    ))
}

/// The advice for the keyspace in `data`, which was given the WAL directory of another.
fn way_to_own_wal(keyspace: &Keyspace, data: &Listing) -> String {
    advice_for_copy(data).unwrap_or_else(|| match data.record(WAL_RECORD).ok().flatten() {
        Some(ours) => format!("start with {}", flag(keyspace, &ours.path)),
        None => "correct --data-dir, or give this store a WAL directory of its own".to_owned(),
    })
}

/// The advice for `data`, if its record names a WAL that is another directory's (D5).
#[must_use]
pub fn advice_for_copy(data: &Listing) -> Option<String> {
    let (original, wal) = data.original()?;
    let [data, original, wal] = [&data.path, &original, &wal].map(|path| quoted(path));
    Some(format!(
        "{data} had its WAL in {wal}, which is in use with {original}. A copy needs its own copy \
         of the WAL: copy both directories while their server is stopped, and give both new paths. \
         Only if that other store is to be given up, move {original} away and try again"
    ))
}

/// Brings the records of `keyspace` up to date. The caller holds the locks of the store and of the
/// WAL directory.
pub(super) fn claim(config: &Config, keyspace: &Keyspace) -> Result<(), String> {
    if let Some(wal) = path(config, keyspace) {
        return pair(config, keyspace, &wal);
    }
    check_not_separate(keyspace)?;
    // An interrupted first start had a WAL directory but served no client, and the flag has been
    // removed since.
    if keyspace.directory.join(PENDING).exists() {
        pairing::remove(&keyspace.directory, PENDING)?;
    }
    Ok(())
}

/// Makes the pair final. Called when the keyspace is open, before it serves a client (D2, D4).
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
    let (Some(ours), Some(theirs)) = records(data, wal)? else {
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

/// The record in the keyspace's directory and the one in the WAL directory.
fn records(data: &Path, wal: &Path) -> Result<(Option<Record>, Option<Record>), String> {
    Ok((Listing::of(data)?.record(WAL_RECORD)?, Listing::of(wal)?.record(DATA_RECORD)?))
}

/// Writes the WAL's record first, and confirms it last: an interrupted start must not make either
/// side look outdated.
pub(super) fn write_records(
    data: &Path,
    wal: &Path,
    id: u64,
    generation: u64,
) -> Result<(), String> {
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

/// The flag that puts the WAL of `keyspace` into `wal`, for error messages.
fn flag(keyspace: &Keyspace, wal: &Path) -> String {
    match wal.parent() {
        Some(root) if wal.ends_with(&keyspace.name) => format!("--wal-dir={}", quoted(root)),
        _ => format!("wal-dir={} in its --keyspace", quoted(wal)),
    }
}

/// The command that moves the WAL files of `from` to `to`. The manifest goes last.
fn move_command(from: &Listing, to: &Path) -> String {
    let source = quoted(&from.path);
    let segments = from.has_segments().then(|| format!("{source}/*.wal "));
    let manifest = from.has(MANIFEST_FILE).then(|| format!("{source}/{MANIFEST_FILE} "));
    let files = segments.unwrap_or_default() + &manifest.unwrap_or_default();
    format!("mv {files}{}/ && sync", quoted(to))
}

/// The advice to give if the records do not prove that the two directories are a pair.
fn adopt_hint(data: &Listing, wal: &Listing) -> String {
    let request = quoted(&data.path.join(ADOPT));
    let release = match may_adopt(data, wal) {
        Ok(false) => format!("rm {} && ", quoted(&wal.path.join(DATA_RECORD))),
        _ => String::new(),
    };
    format!(
        "If you are sure that the two belong together, pair them with: {release}touch {request}"
    )
}

/// Whether the record in `wal`, if there is one, has the path or the id of `data`.
fn may_adopt(data: &Listing, wal: &Listing) -> Result<bool, String> {
    let our_id = data.record(WAL_RECORD)?.map(|ours| ours.id);
    let is_related = |theirs: Record| theirs.points_to(&data.path) || Some(theirs.id) == our_id;
    Ok(wal.record(DATA_RECORD)?.is_none_or(is_related))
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

/// Checks a keyspace that is configured without a separate WAL directory.
fn check_not_separate(keyspace: &Keyspace) -> Result<(), String> {
    // The engine reports a directory that cannot be listed.
    let Ok(data) = Listing::of(&keyspace.directory) else { return Ok(()) };
    let data_path = data.path.display();
    if data.has(DATA_RECORD) {
        return Err(format!("{data_path} is a WAL directory; name the keyspace's own directory"));
    }
    if data.has(ADOPT) {
        let request = quoted(&data.path.join(ADOPT));
        return Err(format!(
            "its WAL is being moved out of {data_path}; start with --wal-dir, or move the files \
             back and remove {request}"
        ));
    }
    if !data.has(WAL_RECORD) {
        return Ok(());
    }
    let Some(record) = data.record(WAL_RECORD)? else {
        return Err(format!(
            "its WAL is not in {data_path}; start with the --wal-dir that holds it"
        ));
    };
    let (wal, flag) = (record.path.display(), flag(keyspace, &record.path));
    if keyspace.fsync == Fsync::Memory {
        return Err(format!(
            "it has a WAL in {wal}, which --fsync=memory would abandon; start with another --fsync \
             and {flag}, or move {data_path} and {wal} away first"
        ));
    }
    let refusal = format!("its WAL was in {wal}, and no WAL directory is set; start with {flag}");
    let files = Listing::of(&record.path)?;
    // If this directory is a copy, the recorded WAL is the original's and must stay where it is.
    let back = files.record(DATA_RECORD)?;
    if !back.is_some_and(|back| back.id == record.id && back.points_to(&data.path)) {
        return Err(format!("{refusal}, or with the path that the WAL has now"));
    }
    let records = [files.path.join(DATA_RECORD), data.path.join(WAL_RECORD)].map(|f| quoted(&f));
    let remove = format!("rm {}", records.join(" "));
    Err(if files.has_wal() {
        let moved = move_command(&files, &data.path);
        format!("{refusal}, or move the WAL back with: {moved} && {remove}")
    } else {
        format!(
            "{refusal}, or, if the WAL was moved back to {data_path}, finish that with: {remove}"
        )
    })
}

/// Decides what to do with a keyspace and its separate WAL directory. Changes nothing.
fn decide(config: &Config, keyspace: &Keyspace, wal: &Path) -> Result<Action, String> {
    let (data, wal) = (Listing::of(&keyspace.directory)?, Listing::of(wal)?);
    let (data_path, wal_path) = (data.path.display(), wal.path.display());
    let root = root(config).filter(|_| keyspace.wal_dir.is_none());
    let root = root.map(Listing::of).transpose()?;
    if let Some(root) = root.as_ref().filter(|root| root.has(DATA_RECORD) && !wal.has_wal()) {
        return Err(format!(
            "--wal-dir holds one folder per keyspace, but {} is such a folder itself; name its \
             parent, or move its files to {wal_path}",
            root.path.display()
        ));
    }
    if wal.has_checkpoint() || wal.has(MEMBER_FILE) || wal.has(WAL_RECORD) {
        return Err(format!("{wal_path} is a keyspace's directory; choose another WAL directory"));
    }
    if data.has_wal() && data.has(WAL_RECORD) {
        return Err(format!(
            "{data_path} holds WAL files although its WAL is recorded as separate; move them to \
             {wal_path} if they came from there, otherwise move them away"
        ));
    }
    if data.has(WAL_RECORD) && !data.has(ADOPT) {
        return decide_paired(keyspace, &data, &wal);
    }
    // A converted store has its WAL beside etcd's.
    let root = root.filter(|_| wal.names.is_empty() && !etcd::has_been_here(&config.data_dir));
    if let Some(found) = root.iter().chain([&wal]).find(|listing| listing.has_etcd_wal()) {
        return Err(format!(
            "WAL directory {} belongs to etcd (it holds etcd's *.wal files); to convert that \
             store, give etcd's --data-dir and --wal-dir; otherwise choose another WAL directory",
            found.path.display()
        ));
    }
    decide_unpaired(&data, &wal)
}

/// Checks a keyspace that has used a separate WAL: `wal` must be the newest copy of that WAL.
fn decide_paired(keyspace: &Keyspace, data: &Listing, wal: &Listing) -> Result<Action, String> {
    let (data_path, wal_path) = (data.path.display(), wal.path.display());
    let Some(ours) = data.record(WAL_RECORD)? else {
        let file = data.path.join(WAL_RECORD);
        return Err(format!(
            "{} is damaged; check {wal_path}. {}",
            file.display(),
            adopt_hint(data, wal)
        ));
    };
    let last = ours.path.display();
    let remedy = match ours.points_to(&wal.path) {
        true => "mount its disk, name the path that the WAL has now, or restore both from a copy"
            .to_owned(),
        false => advice_for_copy(data).unwrap_or_else(|| {
            format!("start with {}, or move {last} there", flag(keyspace, &ours.path))
        }),
    };
    if !wal.has_wal() {
        if let Some(way_back) = unpaired::way_back(wal, DATA_RECORD, ours.id) {
            return Err(format!("WAL directory {wal_path} lacks the WAL of {data_path}{way_back}"));
        }
        // If the recorded WAL still exists, the flag is wrong.
        if data.has_peers() && !Listing::of(&ours.path).is_ok_and(|last| last.has_wal()) {
            return Ok(Action::Replace(ours));
        }
        return Err(format!(
            "WAL directory {wal_path} is missing or empty, but {data_path} has data, and its WAL \
             was in {last}; {remedy}{}",
            super::lost_wal::advice(data, &wal.path)
        ));
    }
    let Some(theirs) = wal.record(DATA_RECORD)? else {
        return Err(format!(
            "the file {DATA_RECORD} in {wal_path} is missing or damaged, so the WAL may not be \
             that of {data_path}. {}",
            adopt_hint(data, wal)
        ));
    };
    // The WAL's record is written first, so a killed start can leave it a generation ahead.
    let has_another_owner = theirs.generation > ours.generation && !theirs.points_to(&data.path);
    if theirs.id != ours.id || has_another_owner {
        let hint = (theirs.id == ours.id).then(|| format!(". {}", adopt_hint(data, wal)));
        let hint = hint.or_else(|| unpaired::way_back(wal, DATA_RECORD, ours.id));
        return Err(format!(
            "WAL directory {wal_path} belongs to another store (last used with {}), not to \
             {data_path}; {remedy}{}",
            theirs.path.display(),
            hint.unwrap_or_default()
        ));
    }
    if theirs.generation > ours.generation && theirs.is_confirmed {
        return Err(format!(
            "{data_path} is an earlier copy than its WAL in {wal_path}; restore both from the same \
             copy, or put the newer one back. This one fits only if no checkpoint was written \
             since. {}",
            adopt_hint(data, wal)
        ));
    }
    if theirs.generation < ours.generation {
        return Err(format!("WAL directory {wal_path} is an outdated copy; {remedy}. {RETURNED}"));
    }
    if !ours.points_to(&wal.path) && differs_from_original(&ours, data, wal) {
        return Err(format!(
            "WAL directory {wal_path} differs from {last}, which this keyspace used last; copy it \
             again while the server is stopped, or move {last} away if it is the outdated one"
        ));
    }
    Ok(Action::Keep)
}

/// Whether the keyspace's previous WAL directory still exists with another manifest than `wal`.
/// Then `wal` was probably copied before the last writes.
fn differs_from_original(ours: &Record, data: &Listing, wal: &Listing) -> bool {
    let back = Listing::of(&ours.path).and_then(|original| original.record(DATA_RECORD));
    let is_ours =
        matches!(back, Ok(Some(back)) if back.id == ours.id && back.points_to(&data.path));
    let manifest = |directory: &Path| fs::read(directory.join(MANIFEST_FILE)).ok();
    is_ours && manifest(&ours.path).is_some_and(|original| Some(original) != manifest(&wal.path))
}

/// Checks a keyspace that has no final record, or whose operator has requested adoption.
fn decide_unpaired(data: &Listing, wal: &Listing) -> Result<Action, String> {
    let (data_path, wal_path) = (data.path.display(), wal.path.display());
    let theirs = wal.record(DATA_RECORD)?;
    let id = theirs.as_ref().map(|theirs| theirs.id);
    let resumed = data.record(PENDING)?.map(|pending| pending.id).filter(|ours| Some(*ours) == id);
    let is_adopted = data.has(ADOPT) && may_adopt(data, wal)?;
    if data.has_wal() {
        if wal.has_wal() && !is_adopted {
            return Err(format!(
                "both {data_path} and {wal_path} hold a WAL; start without the WAL directory, or \
                 choose an empty one"
            ));
        }
        return Err(format!(
            "its WAL is in {data_path}, not in {wal_path}; start without the WAL directory, or \
             move the WAL while no server runs, with: mkdir -p -m 700 {} && touch {} && {}",
            quoted(&wal.path),
            quoted(&data.path.join(ADOPT)),
            move_command(data, &wal.path)
        ));
    }
    if !wal.has_wal() {
        if (data.has_checkpoint() && !data.has_peers()) || data.has(ADOPT) {
            return Err(format!(
                "WAL directory {wal_path} is missing or empty, but {data_path} has data; name the \
                 directory that holds its WAL, or restore both from a copy"
            ));
        }
        return Ok(Action::Create(resumed.unwrap_or_else(process::seed)));
    }
    if is_adopted {
        return Ok(Action::Adopt);
    }
    if let Some(id) = resumed {
        return Ok(Action::Create(id));
    }
    let join = match theirs.as_ref().is_some_and(|theirs| theirs.points_to(&data.path)) {
        true => {
            " To join a running cluster, give --initial-cluster-state=existing, which sets \
                 that WAL aside."
        }
        false => "",
    };
    let owner = theirs.map(|theirs| format!(" (last used with {})", theirs.path.display()));
    let found = format!("WAL directory {wal_path} holds a WAL{}", owner.unwrap_or_default());
    Err(if data.names.is_empty() {
        format!(
            "{found}, but {data_path} is missing or empty; mount or restore the data directory, or \
             correct --data-dir.{join} To start an empty store, move {wal_path} away or choose \
             another WAL directory"
        )
    } else {
        format!(
            "{found} that {data_path} has no record of; check both paths. {}",
            adopt_hint(data, wal)
        )
    })
}

/// Writes the records that `decide` asks for.
fn pair(config: &Config, keyspace: &Keyspace, wal: &Path) -> Result<(), String> {
    let data = keyspace.directory.as_path();
    // Decided again under the lock: a server with another data directory may have come first.
    let action = decide(config, keyspace, wal)?;
    process::create_private_dir(data).map_err(|error| io_error_text(data, &error))?;
    match action {
        Action::Create(id) => {
            Record::first(id, wal).write(data, PENDING)?;
            return Record::first(id, data).write(wal, DATA_RECORD);
        }
        Action::Adopt => {
            pairing::remove(data, PENDING)?;
            // The id stays, so that the WAL's previous owner can adopt it back.
            let (ours, theirs) = records(data, wal)?;
            let generation = ours.iter().chain(&theirs).map(|record| record.generation).max();
            let id = theirs.map_or_else(process::seed, |theirs| theirs.id);
            return write_records(data, wal, id, generation.unwrap_or(0));
        }
        // The generation stays, so the lost WAL is accepted if it returns before the repair (D4).
        Action::Replace(ours) => {
            return Record { path: resolve_path(data), ..ours }.write(wal, DATA_RECORD);
        }
        Action::Keep => {}
    }
    // Without a manifest, the engine would mistake unused segments for an unfinished first start.
    if !Listing::of(wal)?.has(MANIFEST_FILE) && !Listing::of(data)?.has_peers() {
        return Err(format!(
            "the manifest {} is missing; restore both directories from the same copy, or rebuild \
             it with `{}`",
            wal.join(MANIFEST_FILE).display(),
            recover_command(data, Some(wal))
        ));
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
    process::lock_until_exit(&file, LOCK_TIME_MAX).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => format!(
            "WAL directory {} is in use by another process; each store needs one of its own, and a \
             copy of a store needs a copy of its WAL",
            wal.display()
        ),
        _ => io_error_text(&file, &error),
    })
}
