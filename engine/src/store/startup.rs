//! Rebuilds a keyspace in memory from its files, before Raft runs.
//!
//! [`restore`] opens or creates the WAL, loads the checkpoint, and replays the entries that are
//! known to be committed. This module gathers the facts and acts, while two pure modules decide:
//!
//! ```text
//! the files ─► plan ─► the step ─► the replay ─► next_file ─► the file `members`
//!               ▲                      │ damage
//!               └────── repair ◄───────┘
//! ```
//!
//! If the files are damaged, a member of a cluster waits until its peers are known to have
//! everything, sets its files aside, and starts empty, so that it catches up from the leader. A
//! sole voter refuses to start, and so does a member of a mixed cluster.

use std::convert::identity as unchanged;
use std::io::ErrorKind;
use std::path::Path;
use std::rc::Rc;

use ringbolt_consensus::{EntryKind, WalTerms};
use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{Io, is_media_error};

use super::config::{Bootstrap, Mode, OpenError, ReplicaConfig};
use super::force::{self, Force};
use super::member_file::{MEMBER_FILE, MemberFile, Phase};
use super::memory_limit::MemoryLimit;
use super::next_file::{self, Replayed};
use super::plan::{self, Facts, Step};
use super::preload::{self, Preloaded};
use super::replay::{self, replay};
use super::{bootstrap, checkpoint_files, contents, copy, mixed, set_aside, storage};
use crate::advice;
use crate::checkpoint::{self, LoadError};
use crate::corruption::Corruption;
use crate::limits::{COMPACTION_STEPS_PER_SLICE_MAX, REPLAY_TIME_MAX};
use crate::peer::Network;
use crate::peer::frame::Refusal;
use crate::peer::siblings::is_founder;
use crate::state::{Command, Members, RemovalStatus, State, StateConfig};
use crate::types::{RaftIndex, Term};
use crate::wal::{self, Batch, Doubt, Entry, HardState, Identity, Recovered, Run, Wal};

/// A keyspace as it was found on disk.
pub(crate) struct Restored {
    pub(crate) wal: Wal,
    /// What was read from the WAL. Its `entries` are only those that are not applied to `state`.
    pub(crate) recovered: Recovered,
    pub(crate) state: State,
    pub(crate) history: Option<WalTerms>,
    pub(crate) file: MemberFile,
    /// The file `members` as it is on disk, which may be older than `file`.
    pub(crate) saved: Option<MemberFile>,
    pub(crate) is_slow_replay: bool,
}

/// Restores the keyspace, after finding its cluster if it has no data.
pub(crate) async fn restore(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
) -> Result<Restored, OpenError> {
    super::repair::trim_copy(io, config.wal_path(), storage::wal_config(config)).await?;
    let loaded = MemberFile::try_load(io, &config.directory).await;
    let was_absent = loaded == Ok(None);
    let mut file = loaded.unwrap_or_default();
    force::await_default(io, config, network, file.as_ref()).await;
    let mut create = None;
    if file.is_none() && next_step(io, config, None, false).await? == Step::Bootstrap {
        refuse_unreadable_member_file(io, config, was_absent).await?;
        let planned = find_cluster(io, config, network).await?;
        create = Some(planned.identity);
        // A sole founder has no file until its first entry has put it into the member list.
        if !planned.members.is_empty() {
            save(io, config, &planned).await?;
            file = Some(planned);
        }
    }
    copy::check(io, config, network, file.as_ref()).await;
    let force = force::decide(io, config, network, file.as_ref()).await?;
    let is_forced = force.is_some();
    if let Some(file) = file.as_ref().filter(|it| it.is_mixed() && create.is_none() && !is_forced) {
        mixed::check_flags(config, network, file)?;
        mixed::remove_spool(io, &config.directory).await;
    }
    let mut has_repaired = false;
    loop {
        if let Some(file) = &mut file {
            create = prepare(io, config, file, is_forced).await?;
        }
        let (stored, force) = (file.as_ref(), force.as_ref());
        let opening = Opening { stored, was_absent, create, force, network };
        let (error, wal) = match open_and_replay(io, config, opening).await {
            Ok(restored) => {
                force::record(io, config, &restored.file).await;
                return Ok(restored);
            }
            Err(failure) => failure,
        };
        match &mut file {
            Some(file) if is_damage(&error) && plan::may_repair(file, is_forced, has_repaired) => {
                begin_repair(io, config, network, file, error, wal).await?;
            }
            _ => return Err(error),
        }
        has_repaired = true;
    }
}

/// Gathers the facts on which the next step depends, and returns that step.
async fn next_step(
    io: &Io,
    config: &ReplicaConfig,
    file: Option<&MemberFile>,
    is_forced: bool,
) -> Result<Step, OpenError> {
    // A pending step must not depend on the WAL's directory, which may be unreadable.
    if let Some(step) = file.and_then(|file| plan::pending(file, is_forced)) {
        return Ok(step);
    }
    let has_wal = Wal::exists(io, config.wal_path()).await.map_err(OpenError::Wal)?;
    Ok(plan::decide(Facts { file, has_wal, is_memory: config.mode == Mode::Memory, is_forced }))
}

/// Finds out which member of which cluster a keyspace without data is.
async fn find_cluster(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
) -> Result<MemberFile, OpenError> {
    let planned = bootstrap::plan(io, config, network).await?;
    if planned.is_mixed() {
        mixed::check_flags(config, network, &planned)?;
    }
    Ok(planned)
}

/// Waits until the peers can replace the files that have `error`, and records that they will.
async fn begin_repair(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
    file: &mut MemberFile,
    error: OpenError,
    wal: Option<Wal>,
) -> Result<(), OpenError> {
    // No peer would repair a copy.
    if copy::is_copy(io, network).await {
        return Err(error);
    }
    let (cause, _step_without_peers) = error.explain();
    if !file.log_format().may_repair_itself() {
        return Err(OpenError::Bootstrap(mixed::replace_member(&cause, file.identity.member_id)));
    }
    if config.cluster.bootstrap != Bootstrap::Follow {
        // The wait below never ends without a quorum. Answer peers with `Absent` meanwhile, because
        // `Later` would make them refuse `--force-new-cluster`.
        network.absence.set(Refusal::Absent);
    }
    let mut replacement = bootstrap::wait_for_intact_peers(io, network, file, &error).await?;
    // If the WAL is missing, keep the set-aside files for good. Its volume may just not be mounted,
    // and the WAL would be of no use without its checkpoint.
    replacement.is_held_by_peers &= Wal::exists(io, config.wal_path()).await.unwrap_or(false);
    tracing::warn!(error = cause, "this member's data is damaged; repairing it from its peers");
    if let Some(wal) = wal {
        // An error can be ignored: the WAL's files are set aside next, whatever state they are in.
        let _ = wal.close().await;
    }
    set_aside::require_room(io, config, replacement).await?;
    file.phase = Phase::SettingAside(replacement);
    save(io, config, file).await
}

/// What a start has decided before it opens the WAL.
#[derive(Clone, Copy)]
struct Opening<'a> {
    stored: Option<&'a MemberFile>,
    /// There was no file `members` when the start began.
    was_absent: bool,
    /// The identity of the WAL to create.
    create: Option<Identity>,
    force: Option<&'a Force>,
    network: &'a Rc<Network>,
}

/// Takes the steps that come before opening the WAL. Returns the identity if there is a WAL to
/// create.
async fn prepare(
    io: &Io,
    config: &ReplicaConfig,
    file: &mut MemberFile,
    is_forced: bool,
) -> Result<Option<Identity>, OpenError> {
    loop {
        match next_step(io, config, Some(file), is_forced).await? {
            Step::Open => return Ok(None),
            Step::Create(identity) => return Ok(Some(identity)),
            Step::SetAside(replacement) => {
                let folder = set_aside::move_files(io, config, file, replacement).await?;
                if let Some(name) = folder.filter(|_| planted::is(Planted::DivergedMemberDeletes)) {
                    let _ = set_aside::delete(io, config, &name).await;
                }
                file.set_aside();
                save(io, config, file).await?;
            }
            Step::RefuseBarred => {
                return Err(OpenError::Bootstrap(advice::counted_elsewhere(None)));
            }
            // The WAL can be rebuilt from its segments, so report it as corrupt.
            Step::RefuseLostWal => {
                let manifest = config.wal_path().join(wal::MANIFEST_FILE);
                let missing = Corruption::new(&manifest, 0, "a manifest", "no file");
                return Err(OpenError::Wal(missing.into()));
            }
            Step::Bootstrap => unreachable!("the file {MEMBER_FILE} names the cluster"),
        }
    }
}

/// Fails if the file `members` may exist but could not be read. It is called when nothing else has
/// given a member list: a member that may have had peers must not start alone.
///
/// A file that `was_absent` when the start began is not damaged. A killed process may have left its
/// rename in flight, which could as well have been lost.
async fn refuse_unreadable_member_file(
    io: &Io,
    config: &ReplicaConfig,
    was_absent: bool,
) -> Result<(), OpenError> {
    let path = config.directory.join(MEMBER_FILE);
    let is_absent = matches!(io.disk().size(&path).await, Ok(None));
    if was_absent || is_absent {
        return Ok(());
    }
    Err(unknown_peers(config, "cannot be read"))
}

fn unknown_peers(config: &ReplicaConfig, problem: &str) -> OpenError {
    let (directory, replace) = (config.directory.display(), advice::replace("ID"));
    // In the mode `memory` this directory holds no data, but those of other keyspaces may.
    let next = match (config.mode, &config.cluster.bootstrap) {
        (Mode::Memory, Bootstrap::Follow) => format!("Move {directory} away, and start again"),
        (Mode::Memory, _) => format!(
            "If this member has no peers, or all members refuse like this, move only {directory} \
             away and start again. Otherwise this member must be replaced. {replace}"
        ),
        _ => format!(
            "If no other member has the data, first see what is left here with `ringbolt recover \
             --dry-run --directory=DIR`, where DIR is the directory of that file. {replace}. If no \
             member has data in any keyspace, move all data directories away and start a new \
             cluster"
        ),
    };
    OpenError::Bootstrap(format!(
        "{} {problem}, and no WAL names the peers; nothing was changed. {next}",
        config.directory.join(MEMBER_FILE).display()
    ))
}

fn is_damage(error: &OpenError) -> bool {
    match error {
        OpenError::Wal(wal::OpenError::Io { source, .. })
        | OpenError::Checkpoint(LoadError::Io { source, .. }) => {
            is_media_error(source) || source.kind() == ErrorKind::NotFound
        }
        OpenError::Wal(wal::OpenError::Corrupt(_) | wal::OpenError::Missing(_))
        | OpenError::Checkpoint(LoadError::Corrupt(_))
        | OpenError::Entry { .. }
        | OpenError::StaleWal { .. } => true,
        _ => false,
    }
}

async fn save(io: &Io, config: &ReplicaConfig, file: &MemberFile) -> Result<(), OpenError> {
    let path = config.directory.join(MEMBER_FILE);
    let saved = async {
        io.disk().create_dir_all(&config.directory).await?;
        file.save(io, &config.directory).await
    };
    saved.await.map_err(|source| OpenError::Wal(wal::OpenError::Io { file: path, source }))
}

/// Opens the WAL, loads the checkpoint and replays the committed entries. If that fails after the
/// WAL was opened, the WAL is returned with the error.
async fn open_and_replay(
    io: &Io,
    config: &ReplicaConfig,
    Opening { stored, was_absent, create, force, network }: Opening<'_>,
) -> Result<Restored, (OpenError, Option<Wal>)> {
    let _loading = config.memory_limit.as_deref().map(MemoryLimit::begin_loading);
    let opened = open_wal(io, config, stored, create).await;
    let (wal, mut recovered, preloaded) = opened.map_err(|error| (error, None))?;
    let identity = recovered.identity;
    let stored = stored.filter(|file| file.identity == identity);
    let mut file = stored.cloned().unwrap_or(MemberFile { identity, ..MemberFile::default() });
    let restored = async {
        let mut history = storage::history(&recovered);
        let replay_time = preloaded.as_ref().map(|it| it.replay_time).unwrap_or_default();
        let mut state = load_state(io, config, &recovered, &file, preloaded).await?;
        contents::fill(&mut state, config, &wal).await?;
        if file.phase == Phase::Founding && history.is_none() && recovered.checkpoint.is_none() {
            history = Some(seed(&wal, &mut state, &mut recovered, &file.members).await?);
        }
        let started = io.now();
        let force = force.filter(|force| force.holds(&file, is_blank(&recovered)));
        let is_forced = force.is_some();
        replay::prepare(&mut state, config);
        replay_committed(io, &wal, is_forced, &mut state, &mut recovered, &mut file).await?;
        state.mvcc.set_sharing(config.shares_values);
        let is_slow_replay = replay_time + io.now().since(started) > REPLAY_TIME_MAX;
        remove_compacted(io, &mut state).await;
        if let Some(last) = recovered.log.last_index().filter(|last| *last > state.applied()) {
            let unapplied = wal.reread(&recovered, state.applied().next()..=last, unchanged);
            recovered.entries = unapplied.collect().await.map_err(OpenError::Wal)?;
        }
        if file.members.is_empty() {
            refuse_unreadable_member_file(io, config, was_absent).await?;
            // Only a sole founder creates its WAL before the file, so any other member has lost it.
            let Identity { cluster_id, member_id } = identity;
            if state.applied() == RaftIndex(0) && !is_founder(cluster_id, member_id) {
                return Err(unknown_peers(config, "is missing"));
            }
        }
        let mut log = replayed(&state, &recovered, stored.is_some());
        let file = next_file::recall(file, &log, config.cluster.max_learners)?;
        mixed::narrow_doubt(&file, &mut recovered);
        log.has_lost_term |= recovered.doubt == Some(Doubt::Everything);
        let mut forced = None;
        if let Some(force) = force {
            let late = force.ask_late(io, config, network, &file, log.has_file).await?;
            let (force, term) = (late.as_ref().unwrap_or(force), recovered.hard_state.term);
            forced = force.new_cluster(io, config, &state, &file, term).await?;
        }
        if forced.is_none() && !file.log_format().may_repair_itself() {
            mixed::check_intact(&file, &recovered)?;
        }
        let file = next_file::settle(file, &log, forced.as_ref())?;
        if let Some(cluster) = &forced {
            force::announce(io, config, &file, cluster).await;
        }
        let mut saved = stored.cloned();
        if next_file::is_urgent(&file, &log, is_forced) && stored != Some(&file) {
            save(io, config, &file).await?;
            saved = Some(file.clone());
        }
        Ok((state, history, file, saved, is_slow_replay))
    };
    match restored.await {
        Ok((state, history, file, saved, is_slow_replay)) => {
            Ok(Restored { wal, recovered, state, history, file, saved, is_slow_replay })
        }
        Err(error) => Err((error, Some(wal))),
    }
}

/// Gathers the facts on which the next file `members` depends.
fn replayed(state: &State, recovered: &Recovered, has_file: bool) -> Replayed {
    Replayed {
        has_file,
        is_blank: is_blank(recovered),
        has_lost_term: recovered.previous_mode == Mode::Memory && recovered.may_have_lost(),
        is_mixed: state.is_mixed(),
        applied: state.applied(),
        revision: state.mvcc.revision(),
        history: state.history,
    }
}

/// Writes and applies the first entry of a new cluster, which is the same on every founder. Returns
/// the terms of a log with only that entry.
async fn seed(
    wal: &Wal,
    state: &mut State,
    recovered: &mut Recovered,
    members: &Members,
) -> Result<WalTerms, OpenError> {
    let (index, term, command) = (RaftIndex(1), Term(1), Command::Membership(members.clone()));
    let entry = Entry { index, term, kind: EntryKind::Command.to_byte(), data: command.encode() };
    recovered.hard_state = HardState { term, vote: 0, commit: index };
    let (entries, hard_state) = (vec![entry], Some(recovered.hard_state));
    let ticket = wal.append(Batch { entries, hard_state, must_sync: true });
    wal.wait_durable(ticket).await.map_err(|failure| OpenError::Failed(failure.to_string()))?;
    state.apply(index, term, &command).expect("nothing refuses the first member list");
    Ok(WalTerms { oldest: (0, 0), terms: vec![(index.0, term.0)] })
}

/// Applies the entries that are known to be committed. The stored commit index may be behind.
/// With `is_forced`, all entries count as committed.
pub(crate) async fn replay_committed(
    io: &Io,
    wal: &Wal,
    is_forced: bool,
    state: &mut State,
    recovered: &mut Recovered,
    file: &mut MemberFile,
) -> Result<(), OpenError> {
    let changes = recovered.log.runs().filter(|run| run.kind == EntryKind::Membership.to_byte());
    let changes: Vec<RaftIndex> = changes.flat_map(Run::indexes).collect();
    let last = recovered.log.last_index();
    // A leader appends a membership change only after the previous one is committed.
    let mut known = if is_forced { last } else { changes.iter().copied().nth_back(1) };
    loop {
        let commit = recovered.hard_state.commit.max(known.unwrap_or_default());
        recovered.hard_state.commit = commit;
        replay(io, wal, state, recovered).await?;
        file.learn(&state.members);
        // All that a sole voter has stored is committed, but only up to the next membership change,
        // which may add a voter.
        known = changes.iter().copied().chain(last).find(|index| *index > commit);
        if known.is_none() || !file.is_sole_voter() {
            return Ok(());
        }
    }
}

/// Whether the log has no entry from a leader, and no sign that it ever had one.
fn is_blank(recovered: &Recovered) -> bool {
    let has_led = recovered.log.runs().any(|run| run.term > Term(1));
    !has_led && recovered.checkpoint.is_none() && !recovered.shortened
}

/// Removes compacted history while the store is near its quota. Replayed history counts against the
/// quota until it is removed, so the first write could otherwise raise a NOSPACE alarm, which only
/// an operator can clear.
pub(crate) async fn remove_compacted(io: &Io, state: &mut State) {
    while state.nears_quota()
        && state.compact_slice(COMPACTION_STEPS_PER_SLICE_MAX, io.now()) == RemovalStatus::More
    {
        io.yield_background().await;
    }
}

/// Opens or creates the keyspace's WAL.
async fn open_wal(
    io: &Io,
    config: &ReplicaConfig,
    file: Option<&MemberFile>,
    create: Option<Identity>,
) -> Result<(Wal, Recovered, Option<Preloaded>), OpenError> {
    let (directory, mut wal_config) = (config.wal_path(), storage::wal_config(config));
    let stored_max = file.and_then(|file| usize::try_from(file.entry_bytes_max).ok());
    wal_config.entry_bytes_max = wal_config.entry_bytes_max.max(stored_max.unwrap_or(0));
    wal_config.loads_entries = false;
    if file.is_some_and(MemberFile::is_mixed) && config.mode == Mode::NoFsync {
        wal_config.mode = Mode::Safe;
    }
    if let Some(identity) = create {
        match Wal::create(io, directory, identity, wal_config.clone()).await {
            // Another process, which is still exiting, created the WAL after the check above.
            Err(wal::OpenError::Exists(_)) => {}
            Ok((wal, recovered)) => return Ok((wal, recovered, None)),
            Err(error) => return Err(OpenError::Wal(error)),
        }
    }
    // After a process crash, the WAL's directory entries may exist only in the page cache.
    io.disk()
        .sync_dir(directory)
        .await
        .map_err(|source| OpenError::Wal(wal::OpenError::Io { file: directory.into(), source }))?;
    // Boxed, because this future holds several states, which every caller would copy over its
    // stack.
    match Box::pin(preload::open(io, config, wal_config.clone(), state_config(config))).await {
        Ok(opened) => Ok(opened),
        Err(error) => Err(super::repair::classify(io, directory, wal_config, error).await),
    }
}

/// The state to replay the WAL onto: the preloaded one, that of its checkpoint, or an empty one.
async fn load_state(
    io: &Io,
    config: &ReplicaConfig,
    recovered: &Recovered,
    file: &MemberFile,
    preloaded: Option<Preloaded>,
) -> Result<State, OpenError> {
    let (directory, fresh) = (&config.directory, state_config(config));
    // Skip the check for a member with peers and no separate WAL directory. Its checkpoint may be a
    // leader's snapshot whose record was not yet in the WAL.
    if config.wal_directory.is_some() || file.is_alone() {
        refuse_stale_wal(io, directory, config.wal_path(), recovered).await?;
    }
    let record = recovered.checkpoint.as_ref();
    let state = match (preloaded, record) {
        (Some(preloaded), _) => preloaded.state,
        (None, Some(record)) => {
            checkpoint_files::load(io, directory, recovered.identity, record, fresh).await?
        }
        (None, None) => State::new(fresh),
    };
    checkpoint_files::remove_stale(io, directory, record.map(|it| it.file.as_str())).await;
    Ok(state)
}

/// Fails if a checkpoint is ahead of the WAL, as when only the WAL was restored from a copy.
/// Starting from that WAL would drop acknowledged writes and then delete the checkpoint that holds
/// them.
pub(super) async fn refuse_stale_wal(
    io: &Io,
    directory: &Path,
    wal: &Path,
    recovered: &Recovered,
) -> Result<(), OpenError> {
    // After a known loss a checkpoint may be ahead of the WAL. The jump of the revision then tells
    // the clients.
    if recovered.shortened {
        return Ok(());
    }
    let files = checkpoint::list(io, directory).await;
    let files = files
        .map_err(|source| OpenError::Wal(wal::OpenError::Io { file: directory.into(), source }))?;
    let recorded = recovered.checkpoint.as_ref().map(|record| record.index);
    let last = recovered.log.last_index().max(recorded);
    match files.into_iter().max() {
        Some((index, file)) if Some(index) > last => {
            Err(OpenError::StaleWal { wal: wal.to_path_buf(), checkpoint: directory.join(file) })
        }
        _ => Ok(()),
    }
}

/// A new state has no members. The first bootstrap command adds this one.
fn state_config(config: &ReplicaConfig) -> StateConfig {
    StateConfig {
        max_txn_ops: config.max_txn_ops,
        max_request_bytes: config.max_request_bytes,
        quota_bytes: config.quota_bytes,
        min_lease_ttl_s: config.lease_ttl_min_s(),
        shares_values: config.shares_values,
        max_learners: config.cluster.max_learners,
        members: Members::default(),
    }
}
