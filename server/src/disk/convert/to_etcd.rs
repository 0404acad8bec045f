//! Gives a member of a mixed cluster back to etcd, with all that it has acknowledged (CV6).
//!
//! etcd's old files lack the entries since the conversion, and etcd's leader never resends an entry
//! that a follower has acknowledged. So this writes new files for etcd from the current store:
//!
//! ```text
//! lock ─► read the store ─► check ─► write etcd's files ─► read them back ─► hand over
//! ```
//! Only the last step changes the store; `data_dir::handback` has its order.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ringbolt_engine::etcd_files::export::DatabaseFile;
use ringbolt_engine::etcd_files::log::{FIRST_SEGMENT, NewLog};
use ringbolt_engine::etcd_files::v2_store::storage_version;
use ringbolt_engine::replica::Identity;
use ringbolt_engine::state::etcd::unwrap;
use ringbolt_engine::state::{Alarms, Command, LogEntry, State};
use ringbolt_engine::store::{MEMBER_FILE, MixedRecord, NewStore, OfflineStore};
use ringbolt_engine::types::{RaftIndex, Revision, Term};
use ringbolt_engine::wal::{Entry, HardState};
use rustix::fs::{FallocateFlags, fallocate};

use super::limits::{DATABASE_WRITE_BYTES, ETCD_SEGMENT_BYTES};
use super::new_writes::Fingerprint;
use super::source::Source;
use super::undo::{self, BY_SNAPSHOT};
use super::{locks, peers, resources};
use crate::config::keyspace::DEFAULT_NAME;
use crate::config::resolve_path;
use crate::disk::data_dir::etcd::{self, Converted, WalPlace};
use crate::disk::data_dir::handback::{self, Handback, WalTarget};
use crate::disk::data_dir::pairing::Listing;
use crate::disk::data_dir::teardown::{self, Teardown};
use crate::disk::data_dir::{self, DirectoryState, migration, offline};
use crate::disk::data_dir::{kept, verdict};

/// Gets the name of a step, and its finished and its total bytes.
pub type Report<'a> = dyn FnMut(&'static str, u64, u64) + 'a;

/// How etcd is going to be started. This decides what happens to the log entries that are not known
/// to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// As `Rejoin`, unless those entries may be acknowledged writes that no cluster will commit.
    Unstated,
    /// etcd rejoins its cluster, whose leader decides whether they are committed.
    Rejoin,
    /// etcd becomes the only member of a new cluster, and they are all applied.
    Force,
}

/// How the command has ended. In each case etcd can start.
pub enum Outcome {
    /// The directory was etcd's already.
    NotConverted,
    /// An interrupted command was finished.
    Interrupted,
    /// The store is etcd's now.
    Returned(Returned),
}

/// What etcd has got.
pub struct Returned {
    /// The revision of etcd's new database.
    pub revision: Revision,
    /// The `HashKV` of etcd's new database at `revision`.
    pub hash: u32,
    /// The Raft term in etcd's new files.
    pub term: Term,
    /// The number of entries in etcd's new log that are not known to be committed.
    pub pending_count: usize,
    /// The oldest etcd that starts on the files, such as `3.6`.
    pub version: String,
    /// The `--wal-dir` that etcd needs.
    pub wal_dir: Option<PathBuf>,
    /// The folder with the segments that etcd had in `wal_dir` before.
    pub set_aside: Option<PathBuf>,
    /// The folders that have the store now.
    pub store: Vec<PathBuf>,
}

/// What must be equal in the store and in etcd's new files. The unapplied entries are compared
/// separately.
#[derive(Debug, PartialEq, Eq)]
struct Summary {
    identity: Identity,
    applied: (RaftIndex, Term),
    hard_state: HardState,
    hash: u32,
    fingerprint: Fingerprint,
    alarms: Alarms,
}

/// Gives the stopped member in `data_dir` back to etcd. `wal_dir` is the server's `--wal-dir`; if
/// there is none, the store's own record is used. It can be interrupted and repeated.
///
/// # Errors
/// The member is running, or etcd cannot take its place. The text has the next step.
pub fn run(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    intent: Intent,
    report: &mut Report<'_>,
) -> Result<Outcome, String> {
    match data_dir::identify(data_dir, &[], &mut Vec::new())? {
        DirectoryState::Member => {}
        DirectoryState::Etcd => {
            let is_interrupted = teardown::has_leftovers(data_dir);
            teardown::clean_for_etcd(data_dir, wal_dir)?;
            if intent == Intent::Force {
                check_forced(data_dir, wal_dir)?;
            }
            return Ok(if is_interrupted { Outcome::Interrupted } else { Outcome::NotConverted });
        }
        DirectoryState::Empty => {
            let shown = data_dir.display();
            return Err(format!("{shown} holds no Ringbolt store; check --data-dir"));
        }
    }
    let lock = Teardown::lock(data_dir)?;
    let default = Listing::of(&migration::locate(data_dir).keyspaces.join(DEFAULT_NAME))?;
    let mixed = check_record(&default, undo::read_mixed(&default)?)?;
    let wal_root = find_wal_root(data_dir, &default, wal_dir)?;
    let wal_root = wal_root.as_deref();
    let target = WalTarget::of(data_dir, wal_root)?;
    let _locks = target.outside().map(locks::lock_segments).transpose()?;
    if let Some((path, revision)) = undo::other_keyspace_with_data(data_dir, wal_root)? {
        return Err(format!(
            "the keyspace in {} has taken writes, up to revision {revision}, and etcd has only one \
             keyspace; to go on without it, move that directory away",
            path.display()
        ));
    }
    report("reading the store", 0, 0);
    let mut store = read(&default, wal_root)?;
    let tail = take_pending(data_dir, &mut store, intent)?;
    let log = NewLog::encode(store.identity, &store.state, &tail, store.hard_state);
    let log = log.map_err(may_be_finished)?;
    let handback = write(data_dir, target, &store.state, &log, report)?;
    let summary = Summary::of(store.identity, &store.state, log.hard_state);
    let version = storage_version(&store.state).trim_end_matches(".0").to_owned();
    // Only one of the two states is in memory at a time.
    drop((store, log));
    verify(&handback, mixed, &summary, &tail, report).map_err(|cause| {
        // Drop the rest of the text, which is advice for a conversion and does not apply here.
        let cause = cause.split("; ").next().unwrap_or_default();
        format!(
            "the check of the files written for etcd has failed: {cause}. Nothing was changed. If \
             memory is short, run this with a higher limit; or {}",
            replace_member(summary.identity.member_id)
        )
    })?;
    let committed = handback.commit(lock, wal_root);
    let (set_aside, store) =
        committed.map_err(|error| format!("{error}. Then run this command again"))?;
    Ok(Outcome::Returned(Returned {
        set_aside,
        store,
        revision: summary.fingerprint.revision(),
        hash: summary.hash,
        term: summary.hard_state.term,
        pending_count: tail.len(),
        version,
        wal_dir: wal_root.map(Path::to_path_buf),
    }))
}

/// The entries that etcd gets as uncommitted.
fn take_pending(
    data_dir: &Path,
    store: &mut OfflineStore,
    intent: Intent,
) -> Result<Vec<Entry>, String> {
    let mut tail = std::mem::take(&mut store.entries);
    if let Some(native) = tail.iter().find(|entry| unwrap(&entry.data).is_none()) {
        return Err(may_be_finished(native.index));
    }
    match intent {
        Intent::Unstated => check_pending(store, &tail)?,
        Intent::Rejoin => {}
        Intent::Force => force(data_dir, store, std::mem::take(&mut tail))?,
    }
    Ok(tail)
}

/// Refuses if the uncommitted `tail` has writes and no quorum runs that could commit them. The
/// operator's likely next step would be etcd's `--force-new-cluster`, which drops them.
fn check_pending(store: &OfflineStore, tail: &[Entry]) -> Result<(), String> {
    let (own, members) = (store.identity.member_id, &store.state.members);
    let commands = tail.iter().filter_map(|entry| LogEntry::decode(entry.data.clone()).ok());
    let is_write = |it: &Command| {
        *it != Command::placeholder() && !matches!(it, Command::MemberAttributes { .. })
    };
    let count = commands.map(LogEntry::into_outline).filter(is_write).count();
    let own_vote = members.voters().filter(|voter| voter.id == own).count();
    if count == 0 || own_vote + peers::running_voters(members, own).start() >= members.quorum() {
        return Ok(());
    }
    Err(format!(
        "the log ends with writes that may have been acknowledged, but are not known to be \
         committed ({count}), and too few other members run to decide. etcd's --force-new-cluster \
         would drop them. Nothing was changed. If the other members will return with their data, \
         add --rejoin. If they are lost, add --force-new-cluster here, which keeps those writes"
    ))
}

/// Checks `--force-new-cluster` on a directory that is etcd's already. Nothing can be forced there,
/// so this fails unless the cluster has a single member.
fn check_forced(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), String> {
    let (_, members, _) = locks::locate(data_dir, wal_dir, false)?.members()?;
    if members.len() == 1 {
        return Ok(());
    }
    let text = "the directory is etcd's already, and nothing was forced; start Ringbolt on it, \
                stop that once it has converted, and repeat this command";
    Err(text.into())
}

/// Applies the uncommitted `tail`, and removes all other members so that none of their logs can
/// contradict it.
fn force(data_dir: &Path, store: &mut OfflineStore, tail: Vec<Entry>) -> Result<(), String> {
    let (own, state) = (store.identity.member_id, &mut store.state);
    // This command cannot authenticate servers, so only the operator can tell that one at a peer
    // URL belongs to another cluster. They say so by creating this file.
    let lost = migration::locate(data_dir).keyspaces.join(DEFAULT_NAME).join("members.lost");
    if !lost.exists() && *peers::running_voters(&state.members, own).end() > 0 {
        return Err(format!(
            "--force-new-cluster would split the cluster: another voter or its HTTP proxy runs, \
             and may have newer writes. If the running voters and this member are a quorum, leave \
             the flag out. Otherwise force the one with the highest Raft index, after you stop \
             them all. Here it is {}, and etcdctl endpoint status shows theirs. If only servers of \
             other clusters have their addresses, create the file {} and repeat this command",
            state.applied().0,
            lost.display()
        ));
    }
    let members = state.members.keeping_only(own).expect("`read` has found this member");
    for Entry { index, term, data, .. } in tail {
        let replayed = LogEntry::decode(data).and_then(|entry| state.replay(index, term, entry));
        replayed.map_err(|cause| format!("entry {} cannot be applied: {cause}", index.0))?;
    }
    state.members = state.members.keeping_only(own).unwrap_or(members);
    Ok(())
}

impl Summary {
    fn of(identity: Identity, state: &State, hard_state: HardState) -> Summary {
        Summary {
            identity,
            applied: (state.applied(), state.applied_term()),
            hard_state,
            hash: state.mvcc.hash_now().hash,
            fingerprint: Fingerprint::of(state),
            alarms: state.alarms.clone(),
        }
    }
}

fn replace_member(id: impl std::fmt::Display) -> String {
    format!(
        "replace this member: etcdctl member remove {id}, etcdctl member add, then start etcd on \
         an empty directory"
    )
}

fn finished() -> String {
    format!("the move from etcd is finished, so etcd cannot be a member any more; {BY_SNAPSHOT}")
}

fn may_be_finished(index: RaftIndex) -> String {
    format!(
        "entry {} of the log finishes the move from etcd, and may be committed; start Ringbolt \
         here until it has caught up, and try again. If the move is finished, {BY_SNAPSHOT}",
        index.0
    )
}

/// Checks that the member is still in a mixed cluster, by the `record` from the file `members` of
/// the keyspace `default`.
fn check_record(default: &Listing, record: Option<MixedRecord>) -> Result<MixedRecord, String> {
    match record {
        None => Err(format!(
            "{} is missing or damaged, so it is unknown whether etcd can be a member; start \
             Ringbolt here, which writes it again, stop it, and try again",
            default.path.join(MEMBER_FILE).display()
        )),
        Some(record) if record == MixedRecord::default() => Err(format!(
            "this member has never been in a mixed cluster, so its log is not etcd's. If it was \
             converted and has taken no write, use --undo; otherwise {BY_SNAPSHOT}"
        )),
        Some(MixedRecord { is_on: false, has_met_etcd: false, .. }) => Err(format!(
            "this cluster was converted as a whole, so the move from etcd is finished. If it has \
             taken no write, use --undo; otherwise {BY_SNAPSHOT}"
        )),
        Some(record) if !record.is_on => Err(finished()),
        Some(record) => Ok(record),
    }
}

/// The `--wal-dir` that the server had, and that etcd will have.
fn find_wal_root(
    data_dir: &Path,
    default: &Listing,
    given: Option<&Path>,
) -> Result<Option<PathBuf>, String> {
    let paths = offline::find(&default.path, given, verdict::Command::Convert)?.paths;
    let own = paths.separate_wal().map(resolve_path);
    let Some(given) = given else {
        if let Some(own) = own {
            return Ok(own.parent().filter(|_| own.ends_with(DEFAULT_NAME)).map(Path::to_owned));
        }
        let Converted { kept, wal } = Converted::of(data_dir)?;
        let kept = kept::find(data_dir, &kept);
        let lacks_wal = kept.is_dir() && !Listing::of(&kept.join(etcd::WAL))?.has_etcd_wal();
        if lacks_wal && wal == WalPlace::Configured {
            return Err("etcd had a --wal-dir; give it. To start etcd without one, give the \
                        folder member/wal of the data directory"
                .to_owned());
        }
        return Ok(None);
    };
    // Accept only this member's own WAL directory: the segments in any other may belong to another
    // member.
    let is_own = match own {
        Some(own) => own == resolve_path(&given.join(DEFAULT_NAME)),
        None => data_dir::is_unstarted(data_dir),
    };
    if is_own || etcd::below_member(data_dir, given).is_some() {
        return Ok(Some(given.into()));
    }
    Err(format!(
        "this member's WAL is not in {}; give the --wal-dir that the server had, or none",
        given.display()
    ))
}

/// Loads the keyspace `default`, and checks that etcd can take its place.
fn read(default: &Listing, wal_root: Option<&Path>) -> Result<OfflineStore, String> {
    let not_listed = |id: &dyn std::fmt::Display| {
        format!(
            "this member has not finished joining its cluster; start Ringbolt here until it has \
             caught up, or {}",
            replace_member(id)
        )
    };
    let paths = offline::find(&default.path, wal_root, verdict::Command::Convert)?.paths;
    if !default.has_checkpoint() && !Listing::of(paths.wal_path())?.has_wal() {
        return Err(not_listed(&"ID"));
    }
    let store = offline::run(|io| async move {
        OfflineStore::read(&io, &paths).await.map_err(|error| error.explain().0)
    });
    let store = store.map_err(|cause| {
        format!("cannot read the store: {cause}; if it is damaged, {}", replace_member("ID"))
    })?;
    let (own, members) = (store.identity.member_id, &store.state.members);
    let cause = if !store.state.is_mixed() && store.state.applied() > RaftIndex(0) {
        return Err(finished());
    } else if members.is_removed(own) {
        return Err(format!(
            "member {own} was removed from its cluster; to join it again, run etcdctl member add, \
             and start etcd on an empty directory"
        ));
    } else if store.may_have_lost || store.is_recovering {
        "this member may have lost entries that it has acknowledged"
    } else if store.mixed.is_none_or(|mixed| mixed.has_differed) {
        "this member's keys have differed from those of a majority"
    } else if members.get(own).is_none() {
        return Err(not_listed(&own));
    } else {
        return Ok(store);
    };
    Err(format!("{cause}; {}", replace_member(own)))
}

/// Writes etcd's files durably, beside the store.
fn write(
    data_dir: &Path,
    target: WalTarget,
    state: &State,
    log: &NewLog,
    report: &mut Report<'_>,
) -> Result<Handback, String> {
    let mut database = DatabaseFile::new(state, storage_version(state));
    let size = loop {
        if let Some(size) = database.measure_step(&state.mvcc) {
            break size;
        }
    };
    handback::discard(data_dir, target.outside())?;
    let segment_size = ETCD_SEGMENT_BYTES.max(log.segment.len() as u64);
    let snap_size = size + log.snap.len() as u64;
    resources::check_disks((data_dir, snap_size), (target.outside(), segment_size))
        .map_err(|short| format!("etcd's files need {short}"))?;
    let handback = Handback::begin(data_dir, target)?;
    let member = handback.member_dir();
    handback.write(&member.join(etcd::DB), |file| {
        write_database(&mut database, state, size, file, report)
    })?;
    handback.write(&member.join(etcd::SNAP).join(&log.snap_name), |it| it.write_all(&log.snap))?;
    handback.write(&handback.wal_dir().join(FIRST_SEGMENT), |file| {
        // As in etcd, so that its syncs need not write the file's size.
        let _may_be_unsupported = fallocate(&*file, FallocateFlags::empty(), 0, segment_size);
        file.write_all(&log.segment)
    })?;
    Ok(handback)
}

fn write_database(
    database: &mut DatabaseFile,
    state: &State,
    size: u64,
    file: &mut File,
    report: &mut Report<'_>,
) -> io::Result<()> {
    let mut piece = Vec::new();
    for offset in (0..size).step_by(DATABASE_WRITE_BYTES) {
        report("writing etcd's files", offset, size);
        let count = usize::try_from(size - offset).unwrap_or(usize::MAX).min(DATABASE_WRITE_BYTES);
        piece.clear();
        while !database.read_step(&state.mvcc, count, &mut piece) {}
        file.write_all(&piece)?;
    }
    Ok(())
}

/// Reads the new files as a conversion would, and compares them with the store.
fn verify(
    handback: &Handback,
    mixed: MixedRecord,
    expected: &Summary,
    tail: &[Entry],
    report: &mut Report<'_>,
) -> Result<(), String> {
    let source = Source {
        member_dir: handback.member_dir(),
        wal_dir: handback.wal_dir(),
        wal: WalPlace::Configured,
        max_learners: mixed.max_learners as usize,
    };
    let loaded = super::load(&source, &mut |done, all| report("checking etcd's files", done, all))?;
    let NewStore { identity, mut state, hard_state, entries } = loaded.store;
    // A member without peers is not loaded in mixed mode. Switch to it, or the hash would not be
    // computed in etcd's way, as the store's was.
    state.begin_mixed();
    let found = Summary::of(identity, &state, hard_state);
    if found != *expected {
        return Err(format!("they hold {found:?}, and the store {expected:?}"));
    }
    let is_same = |(one, other): (&Entry, &Entry)| {
        (one.index, one.term, one.kind, unwrap(&one.data))
            == (other.index, other.term, other.kind, unwrap(&other.data))
    };
    if entries.len() == tail.len() && entries.iter().zip(tail).all(is_same) {
        Ok(())
    } else {
        Err("their last entries differ".to_owned())
    }
}
