//! Startup and shutdown of a replica.
//!
//! Startup opens the WAL, loads the checkpoint, replays the entries after it, elects this member,
//! and commits the fence (if needed) and the member's attributes. Only then are clients served.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use ringbolt_consensus::{Config, Membership, Node, Stored};
use ringbolt_io::Io;
use ringbolt_io::planted::{self, Planted};

use super::admission::Admission;
use super::checkpoint_files::{self, Contents};
use super::checkpointer::Checkpointer;
use super::compactor::Compactor;
use super::config::{OpenError, ReplicaConfig};
use super::lessor::Lessor;
use super::lifecycle::Lifecycle;
use super::replay::replay;
use super::tasks::ceiling_for;
use super::turn::{Core, View};
use super::{Identity, Replica, Signals, storage, wait_for_result};
use crate::checkpoint;
use crate::error::Error;
use crate::limits::{COMPACTION_STEPS_PER_SLICE_MAX, REPLAY_TIME_MAX, REVISIONS_UNKNOWN_MAX};
use crate::state::members::{bootstrap_member_id, cluster_id};
use crate::state::{Command, ConfState, Member, Members, RemovalStatus, State, StateConfig};
use crate::types::{MemberId, Revision};
use crate::wal::{self, Failure, Recovered, Wal};

/// The term before the first election. As in etcd, the first leader then has term 2.
const FIRST_TERM: u64 = 1;

impl Replica {
    /// Opens or creates the keyspace and starts its tasks. On return this member, the sole voter,
    /// is the leader and has applied every stored entry and, if one is needed, the fence (R6).
    ///
    /// # Errors
    /// Why the keyspace cannot be opened. A failed open writes nothing that an earlier release
    /// cannot read.
    pub async fn open(io: Io, config: ReplicaConfig) -> Result<Rc<Replica>, OpenError> {
        Replica::open_inspecting(io, config, |_| ()).await
    }

    /// As `open`, but calls `inspect` with the recovered state before the fence is applied and
    /// before any client is served. Everything in that state is durable.
    ///
    /// # Errors
    /// As `open`.
    pub async fn open_inspecting(
        io: Io,
        config: ReplicaConfig,
        inspect: impl FnOnce(&State),
    ) -> Result<Rc<Replica>, OpenError> {
        let (wal, mut recovered, preloaded) = open_wal(&io, &config).await?;
        if let Some(last) = recovered.entries.last() {
            // This member is the only voter, so every entry in its WAL is committed.
            recovered.hard_state.commit = recovered.hard_state.commit.max(last.index);
        }
        let mut state = load_state(&io, &config, &recovered, preloaded).await?;
        let started = io.now();
        replay(&io, &mut state, &mut recovered).await?;
        let is_slow_replay = io.now().since(started) > REPLAY_TIME_MAX;
        remove_compacted(&io, &mut state).await;
        let base = (state.applied().0, state.applied_term().0);
        let membership = membership(&state, recovered.identity.member_id);
        let stored = storage::stored(&recovered, base, membership, FIRST_TERM)?;
        let replica =
            Replica::assemble(io, config, recovered.identity, stored, wal.clone(), state)?;
        if let Some(record) = &recovered.checkpoint {
            replica.checkpointer.set_last_index(record.index);
            // The previous run may have crashed before it released the covered segments.
            wal.release_before(record.index.next());
        }
        if is_slow_replay {
            // Spare the next startup the same slow replay.
            replica.checkpointer.force();
        }
        wal.reserve_checkpoint_space(replica.state.borrow().checkpoint_bytes());
        replica.checkpointer.checkpoint_at_startup(replica.store(&wal)).await?;
        replica.spawn_tasks();
        // History that was compacted since the checkpoint still has to be removed.
        replica.compactor.start(replica.state.borrow().size_bytes());
        replica.signals.turn.notify();
        if let Err(error) = replica.start_serving(&recovered, inspect).await {
            replica.abort_open();
            let entry = replica.lifecycle.bad_entry();
            return Err(entry.map_or(error, |(index, found)| {
                let corruption =
                    recovered.corruption(index, "an entry that can be applied", &found);
                OpenError::Wal(corruption.into())
            }));
        }
        Ok(replica)
    }

    fn assemble(
        io: Io,
        config: ReplicaConfig,
        identity: Identity,
        stored: Stored,
        wal: Wal,
        state: State,
    ) -> Result<Rc<Replica>, OpenError> {
        let node_config = Config {
            id: identity.member_id.0,
            election_ticks: config.election_ticks,
            heartbeat_ticks: 1,
            pre_vote: true,
            seed: io.random_u64(),
        };
        let (applied, applied_term) = stored.base;
        let node = Node::new(node_config, stored).map_err(OpenError::Config)?;
        let signals = Signals::default();
        wal.set_notify(signals.turn.clone());
        let core = Core {
            node,
            wal: Some(wal),
            writes: VecDeque::new(),
            to_apply: VecDeque::new(),
            applied,
            applied_term,
            ticks: 0,
            campaign: true,
        };
        Ok(Rc::new(Replica {
            lifecycle: Lifecycle::new(),
            core: RefCell::new(core),
            state: RefCell::new(state),
            view: Cell::new(View::default()),
            admission: Admission::new(config.max_request_bytes),
            proposals: RefCell::default(),
            reads: RefCell::default(),
            lessor: RefCell::new(Lessor::new(io.clone(), &config)),
            checkpointer: Checkpointer::new(io.clone(), &config, identity),
            compactor: Compactor::default(),
            signals,
            hooks: RefCell::default(),
            tasks: RefCell::default(),
            io,
            config,
            identity,
        }))
    }

    /// Commits the fence, if one is needed, and the bootstrap commands. Then accepts requests.
    async fn start_serving(
        &self,
        recovered: &Recovered,
        inspect: impl FnOnce(&State),
    ) -> Result<(), OpenError> {
        let wal = self.wal().expect("the WAL is open during startup");
        // R6. No client has seen a revision above the ceiling, but a watcher may resume at
        // ceiling + 1. Compact at ceiling + 2, so that it too gets `Compacted` and lists again.
        let reached = self.state.borrow().mvcc.revision();
        let fence = recovered.may_have_lost().then(|| match recovered.revision_ceiling {
            // The manifest was lost or is outdated, so the real ceiling is unknown. Jump further
            // than any WAL could have advanced the revision.
            ceiling if ceiling < reached => Revision(reached.0 + REVISIONS_UNKNOWN_MAX),
            ceiling => ceiling.next().next(),
        });
        // R5: a new WAL has no revisions reserved. The next startup trusts the ceiling set here.
        let first = fence.unwrap_or(Revision::FIRST);
        wal.reserve_revisions(ceiling_for(first)).await.map_err(failed)?;
        // A barrier: once this no-op is applied, all stored entries are too.
        self.propose_at_open(Command::Nothing).await?;
        inspect(&self.state.borrow());
        if let Some(revision) = fence
            && !planted::is(Planted::FenceSkipped)
        {
            self.propose_at_open(Command::Fence { revision, compacted: revision }).await?;
            wal.record_fence().await.map_err(failed)?;
            tracing::warn!(%revision, "acknowledged writes may be missing: revisions jump");
        }
        self.refuse_downgrade()?;
        for command in self.bootstrap_commands() {
            self.propose_at_open(command).await?;
        }
        wal.reserve_checkpoint_space(self.state.borrow().checkpoint_bytes());
        self.lifecycle.serve();
        Ok(())
    }

    /// Aborts the tasks and drops the WAL after `start_serving` has failed.
    fn abort_open(&self) {
        self.lifecycle.close();
        for handle in std::mem::take(&mut *self.tasks.borrow_mut()) {
            handle.abort();
        }
        drop(self.core.borrow_mut().wal.take());
    }

    async fn propose_at_open(&self, command: Command) -> Result<(), OpenError> {
        let result = wait_for_result(self.submit_internal(command)).await;
        result.map(|_| ()).map_err(|error| {
            let cause = self.lifecycle.failure();
            OpenError::Failed(cause.unwrap_or_else(|| match error {
                Error::Refuse(reason) | Error::Retry(reason) => {
                    format!("a startup command was rejected ({reason:?})")
                }
                Error::Redirect(_) | Error::Stop => "the member stopped during startup".to_owned(),
            }))
        })
    }

    /// As etcd does, refuses to start if the stored cluster version has a higher major.minor than
    /// this binary.
    fn refuse_downgrade(&self) -> Result<(), OpenError> {
        let state = self.state.borrow();
        let (stored, own) = (&state.cluster_version, &self.config.version);
        if major_minor(stored) <= major_minor(own) {
            return Ok(());
        }
        Err(OpenError::Config(format!(
            "version {own} is lower than the cluster version {stored}; start that version"
        )))
    }

    /// The commands that bring the stored membership, member attributes and cluster version up to
    /// date with the configuration.
    fn bootstrap_commands(&self) -> Vec<Command> {
        let state = self.state.borrow();
        let id = self.identity.member_id;
        let config = &self.config;
        let mut commands = Vec::new();
        if state.members.is_empty() {
            let peer_urls = config.peer_urls.clone();
            let raft_id = id.0;
            commands.push(Command::first_member(Member {
                id,
                raft_id,
                peer_urls,
                ..Member::default()
            }));
        }
        let is_known = state.members.get(id).is_some_and(|member| {
            member.name == config.name && member.client_urls == config.client_urls
        });
        if !is_known {
            let (name, client_urls) = (config.name.clone(), config.client_urls.clone());
            commands.push(Command::MemberAttributes { member: id, name, client_urls });
        }
        if state.cluster_version != config.cluster_version() {
            commands.push(Command::ClusterVersion(config.cluster_version()));
        }
        commands
    }

    /// Shuts down: stops accepting requests, waits for the pending proposals (at most the request
    /// timeout), aborts the tasks and closes the WAL, which sets its clean-shutdown flag.
    pub async fn close(&self) {
        self.lifecycle.close();
        let drain = async {
            while self.proposals.borrow().len() > 0 && !self.lifecycle.has_failed() {
                self.signals.drained.notified().await;
            }
        };
        let _ = self.io.timeout(self.config.request_timeout(), drain).await;
        let handles = std::mem::take(&mut *self.tasks.borrow_mut());
        for handle in &handles {
            handle.abort();
        }
        let wal = self.core.borrow_mut().wal.take();
        if let Some(wal) = wal
            && let Err(failure) = wal.close().await
        {
            self.lifecycle.fail(failure.to_string());
        }
        self.proposals.borrow_mut().fail_all(&Error::Stop);
        self.reads.borrow_mut().fail_all(&Error::Stop);
    }
}

/// Repairs the damaged WAL in `directory`: keeps what the WAL and the newest checkpoint can still
/// provide, and discards the rest. Implements `ringbolt recover --accept-loss`.
///
/// # Errors
/// As `Wal::accept_loss`.
pub async fn accept_loss(
    io: &Io,
    directory: &Path,
    mut config: wal::WalConfig,
) -> Result<(Wal, Recovered), wal::OpenError> {
    config.validate_entry = storage::check_entry;
    // A sole member votes for itself, and the cluster id is derived from its member id.
    let identity = |voted_for| {
        let member_id = MemberId(voted_for);
        Identity { cluster_id: cluster_id(&[member_id]), member_id }
    };
    let checkpoints = config.checkpoint_directory(directory);
    let checkpoint = checkpoint_files::find_newest(io, checkpoints).await;
    let hints = wal::RepairHints { identity: &identity, checkpoint };
    Wal::accept_loss(io, directory, config, &hints).await
}

/// Removes compacted history while the store is near its quota. Replayed history counts against the
/// quota until it is removed, so the first write could otherwise raise a NOSPACE alarm, which only
/// an operator can clear.
pub(super) async fn remove_compacted(io: &Io, state: &mut State) {
    while state.nears_quota()
        && state.compact_slice(COMPACTION_STEPS_PER_SLICE_MAX, io.now()) == RemovalStatus::More
    {
        io.yield_background().await;
    }
}

/// Opens or creates the keyspace's WAL. While a worker thread scans the WAL, the otherwise idle
/// shard preloads the newest checkpoint.
async fn open_wal(
    io: &Io,
    config: &ReplicaConfig,
) -> Result<(Wal, Recovered, Option<Contents>), OpenError> {
    let (directory, wal_config) = (config.wal_path(), storage::wal_config(config));
    if !Wal::exists(io, directory).await.map_err(OpenError::Wal)? {
        let identity = first_identity(config);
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
    let lock = Wal::lock(io, directory).await.map_err(OpenError::Wal)?;
    let open = Wal::open_locked(io, directory, wal_config, lock);
    let opened = try_join(open, checkpoint_files::read_newest(io, &config.directory)).await;
    let ((wal, recovered), preloaded) = opened.map_err(OpenError::Wal)?;
    Ok((wal, recovered, preloaded))
}

/// Runs both futures concurrently and returns both outputs. Returns at once if `one` fails.
async fn try_join<T, E, U>(
    one: impl Future<Output = Result<T, E>>,
    other: impl Future<Output = U>,
) -> Result<(T, U), E> {
    let (mut one, mut other) = (pin!(one), pin!(other));
    let (mut first, mut second) = (None, None);
    poll_fn(|context| {
        if first.is_none()
            && let Poll::Ready(done) = one.as_mut().poll(context)
        {
            match done {
                Ok(done) => first = Some(done),
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        if second.is_none()
            && let Poll::Ready(done) = other.as_mut().poll(context)
        {
            second = Some(done);
        }
        match (first.take(), second.take()) {
            (Some(first), Some(second)) => Poll::Ready(Ok((first, second))),
            unfinished => {
                (first, second) = unfinished;
                Poll::Pending
            }
        }
    })
    .await
}

/// The state to replay the WAL onto: that of its checkpoint, or an empty one if it has none.
async fn load_state(
    io: &Io,
    config: &ReplicaConfig,
    recovered: &Recovered,
    preloaded: Option<Contents>,
) -> Result<State, OpenError> {
    let (directory, fresh) = (&config.directory, state_config(config));
    refuse_stale_wal(io, config, recovered).await?;
    let Some(record) = &recovered.checkpoint else {
        checkpoint_files::remove_stale(io, directory, None).await;
        return Ok(State::new(fresh));
    };
    let state =
        checkpoint_files::load(io, directory, recovered.identity, record, fresh, preloaded).await?;
    checkpoint_files::remove_stale(io, directory, Some(&record.file)).await;
    Ok(state)
}

/// A separate WAL directory can be restored without the checkpoints. Starting from it would drop
/// acknowledged writes and then delete the checkpoint that holds them.
async fn refuse_stale_wal(
    io: &Io,
    config: &ReplicaConfig,
    recovered: &Recovered,
) -> Result<(), OpenError> {
    // After a known loss a checkpoint may be ahead of the WAL, and the fence tells the clients.
    if config.wal_directory.is_none() || recovered.may_have_lost() {
        return Ok(());
    }
    let directory = &config.directory;
    let files = checkpoint::list(io, directory).await;
    let files = files
        .map_err(|source| OpenError::Wal(wal::OpenError::Io { file: directory.clone(), source }))?;
    let recorded = recovered.checkpoint.as_ref().map(|record| record.index);
    let last = recovered.entries.last().map(|entry| entry.index).max(recorded);
    match files.into_iter().max() {
        Some((index, file)) if Some(index) > last => Err(OpenError::StaleWal {
            wal: config.wal_path().to_path_buf(),
            checkpoint: directory.join(file),
        }),
        _ => Ok(()),
    }
}

/// The Raft membership stored in the state. A new state has none yet, so this member votes alone.
fn membership(state: &State, own: MemberId) -> Membership {
    if state.members.is_empty() {
        return Membership::of_voters(&[own.0]);
    }
    let ConfState { voters, learners } = state.members.conf_state();
    Membership { voters, learners, ..Membership::default() }
}

fn failed(failure: Failure) -> OpenError {
    OpenError::Failed(failure.to_string())
}

/// Parses the major and minor number of a version. A missing or invalid part is 0.
fn major_minor(version: &str) -> (u32, u32) {
    let mut parts = version.split('.').map(|part| part.parse().unwrap_or(0));
    (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
}

/// The ids of a new store, derived as in etcd from the peer URLs and the cluster token.
fn first_identity(config: &ReplicaConfig) -> Identity {
    let member_id: MemberId = bootstrap_member_id(&config.peer_urls, &config.cluster_token);
    Identity { cluster_id: cluster_id(&[member_id]), member_id }
}

/// A new state has no members. The first bootstrap command adds this one.
fn state_config(config: &ReplicaConfig) -> StateConfig {
    StateConfig {
        max_txn_ops: config.max_txn_ops,
        max_request_bytes: config.max_request_bytes,
        quota_bytes: config.quota_bytes,
        min_lease_ttl_s: config.lease_ttl_min_s(),
        members: Members::default(),
    }
}
