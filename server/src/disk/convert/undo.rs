//! Gives a converted data directory back to etcd, by putting etcd's old files in place again.
//!
//! Those files lack whatever Ringbolt has written since the conversion. So the undo is refused if
//! it would lose a write, unless the operator accepts that (CV4).

use std::path::{Path, PathBuf};

use ringbolt_engine::replica::Identity;
use ringbolt_engine::state::RollingHash;
use ringbolt_engine::store::{MEMBER_FILE, MixedRecord, OfflineStore};
use ringbolt_engine::types::{Revision, Term};

use super::new_writes::{self, Fingerprint, NewWrites};
use super::source::Source;
use super::{locks, peers};
use crate::config::keyspace::DEFAULT_NAME;
use crate::disk::data_dir::etcd::{self, Converted, WalPlace};
use crate::disk::data_dir::marker::MARKER;
use crate::disk::data_dir::pairing::{Listing, WAL_RECORD};
use crate::disk::data_dir::teardown::{self, Teardown};
use crate::disk::data_dir::verdict::{Command, Pair, Verdict};
use crate::disk::data_dir::{check_not_nested, has_own_member, kept, migration, offline};

const WAY_BACK: &str = "To keep them, start Ringbolt, run etcdctl snapshot save, and make etcd's \
                        directories with etcdutl snapshot restore. To discard them, add \
                        --accept-loss";
/// The advice for going back to etcd by a snapshot, which always works.
pub(super) const BY_SNAPSHOT: &str =
    "run etcdctl snapshot save, and make etcd's directories with etcdutl snapshot restore";

/// What to undo, and what the operator vouches for.
pub struct Request<'a> {
    /// The converted directory.
    pub data_dir: &'a Path,
    /// The server's `--wal-dir`. If there is none, the directory's own record is used.
    pub wal_dir: Option<&'a Path>,
    /// Whether to discard the store without looking for new writes.
    pub accept_loss: bool,
    /// The hash of a state that the undo of another member has found to come from etcd.
    pub state_hash: Option<&'a str>,
}

/// How an undo has ended. In each case etcd can start.
pub enum Outcome {
    /// The directory was etcd's already.
    NotConverted,
    /// An interrupted conversion or undo was cleaned up.
    Interrupted,
    /// The store was discarded unseen.
    Discarded,
    /// The store had no new write.
    Verified {
        /// The store's revision.
        revision: Revision,
        /// The hash of the store's state, if the cluster has other members.
        state_hash: Option<String>,
    },
}

/// What the log and the checkpoint of the default keyspace hold.
struct StoreContents {
    identity: Identity,
    /// The state of the checkpoint. `None` if it is known to be the one that the conversion wrote.
    base: Option<Fingerprint>,
    new_writes: Option<NewWrites>,
    end: Fingerprint,
    has_peers: bool,
}

/// Undoes the conversion. It can be interrupted and repeated. `progress` gets the bytes read of
/// etcd's files, and their total. Also returns the folders that the store is kept in.
///
/// # Errors
/// A member is running, etcd's files are missing or damaged, or writes would be lost.
pub fn undo(
    request: &Request<'_>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(Outcome, Vec<PathBuf>), String> {
    let data_dir = request.data_dir;
    check_not_nested(data_dir)?;
    let is_interrupted = teardown::has_leftovers(data_dir);
    if etcd::is_present(data_dir) || teardown::withheld_folder(data_dir).is_some() {
        teardown::clean_for_etcd(data_dir, request.wal_dir)?;
        let outcome = if is_interrupted { Outcome::Interrupted } else { Outcome::NotConverted };
        return Ok((outcome, Vec::new()));
    }
    let record = Converted::of(data_dir)?;
    let found = migration::locate(data_dir);
    let has_store = has_own_member(data_dir) || found.must_move;
    let default = Listing::of(&found.keyspaces.join(DEFAULT_NAME)).or_else(|error| {
        let nothing = Listing { path: data_dir.into(), names: Vec::new() };
        if has_store { Err(error) } else { Ok(nothing) }
    })?;
    refuse_if_met(read_mixed(&default)?)?;
    let kept = find_kept(data_dir, &record)?;
    if !migration::locate(data_dir).marker.exists() && !request.accept_loss {
        return Err(format!(
            "{} has lost its file {MARKER}, so it is unknown what was written since the \
             conversion; to go back to etcd's files all the same, add --accept-loss",
            data_dir.display()
        ));
    }
    let store = has_store.then(|| Teardown::lock(data_dir)).transpose()?;
    // Check again under the lock, because a server may have changed the file before it exited.
    let mixed = read_mixed(&default)?;
    refuse_if_met(mixed)?;
    let recorded = default.record(WAL_RECORD)?.and_then(|it| Some(it.path.parent()?.to_owned()));
    let wal_root = request.wal_dir.or(recorded.as_deref());
    check_not_originals(&default, wal_root)?;
    let locate = |wal_root| locks::locate_in(data_dir, kept.clone(), wal_root, record.wal);
    let mut source = match locate(wal_root) {
        // The operator may have given Ringbolt a WAL directory after the conversion.
        Err(_) if request.wal_dir.is_none() && wal_root.is_some() => locate(None),
        located => located,
    }?;
    let _locks = locks::lock(&source)?;
    if let Some(mixed) = mixed.filter(|mixed| *mixed != MixedRecord::default()) {
        source.max_learners = mixed.max_learners as usize;
    }
    let (identity, members, was_mixed) = source.members()?;
    if was_mixed && mixed.is_none() && !migration::notice::suggests_conversion(data_dir) {
        return Err(format!(
            "{} is missing or damaged, so it is unknown whether this member has run beside etcd, \
             which counts on its votes and entries. Start Ringbolt here, stop it, and use \
             --to-etcd; or replace this member with etcdctl member remove and member add",
            default.path.join(MEMBER_FILE).display()
        ));
    }
    peers::refuse_running_ringbolt(&members, identity.member_id, request.accept_loss)?;
    let outcome = permit(request, &default, wal_root, &source, progress)?;
    source.raise_term(read_term(&default, wal_root)?)?;
    match store {
        Some(store) => give_up(store, data_dir, &record, wal_root),
        None => teardown::return_to_etcd(data_dir, &record.kept).map(|()| Vec::new()),
    }
    .map(|folders| (outcome, folders))
}

/// Removes the store. If it has a separate WAL, sets it aside instead and returns its folders: the
/// WAL that was checked may be an outdated copy, and the current one could not be read without the
/// store.
fn give_up(
    store: Teardown,
    data_dir: &Path,
    record: &Converted,
    wal_root: Option<&Path>,
) -> Result<Vec<PathBuf>, String> {
    match Listing::below(&migration::locate(data_dir).keyspaces).iter().any(|it| it.has(WAL_RECORD))
    {
        true => store.keeping_files().run(record, wal_root),
        false => store.run(record, wal_root),
    }
}

/// What the file `members` of `keyspace` says of the mixed mode, if it can be read.
pub(super) fn read_mixed(keyspace: &Listing) -> Result<Option<MixedRecord>, String> {
    let directory = keyspace.path.clone();
    offline::run(|io| async move { Ok(OfflineStore::read_mixed(&io, &directory).await) })
}

/// Refuses if this directory is a copy whose record leads to the original's `--wal-dir`. The undo
/// would raise the term in the original's etcd log there, and then let etcd write to it.
fn check_not_originals(default: &Listing, wal_root: Option<&Path>) -> Result<(), String> {
    let Some(root) = wal_root.filter(|_| default.has(WAL_RECORD)) else { return Ok(()) };
    let pair = Pair::read(&default.path, Some(&root.join(DEFAULT_NAME)))?;
    match pair.verdict {
        Verdict::Shared | Verdict::InUse => Err(pair.refusal(Command::Convert)),
        _ => Ok(()),
    }
}

/// Refuses the undo once the cluster has run with etcd and Ringbolt members together (CV7).
fn refuse_if_met(mixed: Option<MixedRecord>) -> Result<(), String> {
    match mixed.filter(|mixed| mixed.has_met_etcd) {
        None => Ok(()),
        Some(MixedRecord { is_on: true, .. }) => Err(
            "this cluster has run with both etcd and Ringbolt members, and an undo would forget \
             this member's votes and entries; use --to-etcd, which keeps them"
                .to_owned(),
        ),
        Some(_) => Err(format!(
            "this cluster has run with both etcd and Ringbolt members, and the move is finished; \
             to go back, {BY_SNAPSHOT}"
        )),
    }
}

/// Decides whether the store, whose default keyspace is `default`, may be discarded.
fn permit(
    request: &Request<'_>,
    default: &Listing,
    wal_root: Option<&Path>,
    source: &Source,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Outcome, String> {
    if request.accept_loss {
        // Load etcd's files even so: Ringbolt's store must not be discarded unless they are intact.
        return super::load(source, progress).map(|_| Outcome::Discarded);
    }
    let other = other_keyspace_with_data(request.data_dir, wal_root).map_err(unreadable)?;
    if let Some((path, revision)) = other {
        return Err(format!(
            "the keyspace in {} has taken writes, up to revision {revision}, which would be lost. \
             {WAY_BACK}",
            path.display()
        ));
    }
    let history = read_history(default, wal_root).map_err(unreadable)?;
    verify(request, &history, source, progress)
}

/// The folder of etcd that `record` names, if etcd can start on it.
fn find_kept(data_dir: &Path, record: &Converted) -> Result<PathBuf, String> {
    let kept = kept::find(data_dir, &record.kept);
    let lack = match (kept.is_dir(), record.wal) {
        (true, WalPlace::Missing) => "has only a database and no WAL",
        (true, _) => return Ok(kept),
        (false, _) if etcd::has_been_here(data_dir) => "was deleted",
        (false, _) => {
            let shown = data_dir.display();
            return Err(format!("{shown} was not converted from etcd; check --data-dir"));
        }
    };
    Err(format!(
        "{} {lack}, so there is nothing to go back to; run ringbolt snapshot save, and make etcd's \
         directories with etcdutl snapshot restore",
        kept.display()
    ))
}

fn unreadable(cause: String) -> String {
    format!(
        "cannot look for new writes: {cause}. To go back to etcd's files all the same, add \
         --accept-loss"
    )
}

/// The highest Raft term that can still be read from the keyspace's files. Under `--accept-loss`
/// some of them may be unreadable.
fn read_term(keyspace: &Listing, wal_root: Option<&Path>) -> Result<Term, String> {
    let directory = keyspace.path.clone();
    let paths = offline::find(&directory, wal_root, Command::Save).ok().map(|found| found.paths);
    offline::run(
        |io| async move { Ok(OfflineStore::read_term(&io, &directory, paths.as_ref()).await) },
    )
}

/// The store of a keyspace at its checkpoint, with all later entries. `None` if it has no files for
/// data: it runs in memory mode, or was still looking for its cluster.
fn read(keyspace: &Listing, wal_root: Option<&Path>) -> Result<Option<OfflineStore>, String> {
    let paths = offline::find(&keyspace.path, wal_root, Command::Convert)?.paths;
    if !keyspace.has_checkpoint() && !Listing::of(paths.wal_path())?.has_segments() {
        return Ok(None);
    }
    offline::run(|io| async move {
        let store = OfflineStore::read_unapplied(&io, &paths).await;
        store.map(Some).map_err(|error| error.to_string())
    })
}

/// The directory and the revision of a further keyspace with data, for which etcd has no place.
pub(super) fn other_keyspace_with_data(
    data_dir: &Path,
    wal_root: Option<&Path>,
) -> Result<Option<(PathBuf, Revision)>, String> {
    let keyspaces = Listing::below(&migration::locate(data_dir).keyspaces);
    for other in keyspaces.iter().filter(|it| it.is_keyspace() && !it.path.ends_with(DEFAULT_NAME))
    {
        let Some(mut store) = read(other, wal_root)? else { continue };
        new_writes::replay(&mut store.state, &store.entries)?;
        let state = &store.state;
        if state.mvcc.revision() > Revision::FIRST
            || !state.leases.is_empty()
            || !state.auth.is_unused()
        {
            return Ok(Some((other.path.clone(), state.mvcc.revision())));
        }
    }
    Ok(None)
}

fn read_history(default: &Listing, wal_root: Option<&Path>) -> Result<StoreContents, String> {
    let store = read(default, wal_root)?.ok_or("the files of the keyspace default are missing")?;
    let OfflineStore { identity, mut state, entries, .. } = store;
    // The rolling hash gets its start value with the first entry of a Ringbolt leader, so a
    // checkpoint without one is still the conversion's. In a mixed cluster the hash does not tell.
    let may_be_later = state.is_mixed() || state.rolling_hash() != RollingHash::UNSEEDED;
    let base = may_be_later.then(|| Fingerprint::of(&state));
    let new_writes = new_writes::replay(&mut state, &entries)?;
    let (end, has_peers) = (Fingerprint::of(&state), state.members.len() > 1);
    Ok(StoreContents { identity, base, new_writes, end, has_peers })
}

/// Reads etcd's files, and checks that the store (`history`) has no write that they lack, unless
/// `--state-hash` shows that it came from another member's etcd. Only one of the two stores is in
/// memory at a time.
fn verify(
    request: &Request<'_>,
    history: &StoreContents,
    source: &Source,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Outcome, String> {
    let mut kept = super::load(source, progress)?.store;
    if kept.identity != history.identity {
        let shown = source.member_dir.display();
        return Err(unreadable(format!("{shown} has the files of another member")));
    }
    let (wanted, end) = (history.base.as_ref().unwrap_or(&history.end), history.end.revision());
    let is_base_etcds = new_writes::passes_through(&mut kept.state, &kept.entries, wanted)?
        || history.base.is_none();
    let kept_end = kept.state.mvcc.revision();
    if let Some(NewWrites { after, subjects }) = &history.new_writes {
        let after = if is_base_etcds { *after } else { kept_end.min(*after) };
        return Err(format!(
            "Ringbolt has taken writes since the conversion ({}): {}. {WAY_BACK}",
            Vec::from_iter(subjects.iter().copied()).join(", "),
            loss(after, end)
        ));
    }
    if is_base_etcds || request.state_hash == Some(&history.end.hash) {
        let state_hash = history.has_peers.then(|| history.end.hash.clone());
        return Ok(Outcome::Verified { revision: end, state_hash });
    }
    let other_cause = match (history.has_peers, request.state_hash) {
        (false, _) => "",
        (true, None) => {
            " This member may also just have been behind when etcd stopped: undo the other members \
             first, and if one succeeds, repeat this with the --state-hash that it prints."
        }
        (true, Some(_)) => " Its state is not that of --state-hash either.",
    };
    Err(format!(
        "the store differs from etcd's files.{other_cause} If it has taken writes, {}. {WAY_BACK}",
        loss(kept_end, end)
    ))
}

fn loss(kept: Revision, end: Revision) -> String {
    match end.0 - kept.0 {
        ..=0 => "they would be lost (0 revisions)".to_owned(),
        1 => format!("1 revision would be lost ({end})"),
        count => format!("{count} revisions would be lost ({} to {end})", kept.next()),
    }
}
