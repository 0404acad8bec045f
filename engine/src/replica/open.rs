//! Open and close: from what is stored to a replica that serves, and back.

use ringbolt_io::planted::{self, Planted};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use ringbolt_consensus::{Config, Membership, Node, Stored};
use ringbolt_io::Io;
use ringbolt_io::local::Notify;

use super::checkpointer::{self, Checkpoints, Contents};
use super::config::{OpenError, ReplicaConfig};
use super::lessor::Lessor;
use super::lifecycle::Lifecycle;
use super::replay::replay;
use super::tasks::ahead_of;
use super::{Core, Identity, Replica, View, storage};
use crate::checkpoint;
use crate::error::Error;
use crate::limits::{COMPACTION_STEPS_PER_SLICE_MAX, REPLAY_TIME_MAX, REVISIONS_UNKNOWN_MAX};
use crate::state::members::{bootstrap_member_id, cluster_id};
use crate::state::{Command, ConfState, Member, Members, RemovalStatus, State, StateConfig};
use crate::types::{MemberId, Revision};
use crate::wal::{self, Failure, Recovered, Wal};

/// The term before the first election, as if a bootstrap had written it: the first leader is at 2,
/// as with etcd.
const FIRST_TERM: u64 = 1;

impl Replica {
    /// Opens the keyspace of `config` and starts its tasks. When it returns, this member leads (it
    /// is the sole voter), everything acknowledged before is applied, and the fence, if one is
    /// needed, too (R6).
    ///
    /// # Errors
    /// Why it cannot be opened; nothing was changed that an earlier release could not read.
    pub async fn open(io: Io, config: ReplicaConfig) -> Result<Rc<Replica>, OpenError> {
        Replica::open_inspecting(io, config, |_| ()).await
    }

    /// As `open`. `stored` is shown the state as the log and its checkpoint have it, before the
    /// fence and before anybody is served; what it sees is durable.
    ///
    /// # Errors
    /// As `open`.
    pub async fn open_inspecting(
        io: Io,
        config: ReplicaConfig,
        stored: impl FnOnce(&State),
    ) -> Result<Rc<Replica>, OpenError> {
        let (wal, mut recovered, preloaded) = open_wal(&io, &config).await?;
        if let Some(last) = recovered.entries.last() {
            // The sole voter has all of it, and on its disk: there is nothing left to decide.
            recovered.hard_state.commit = recovered.hard_state.commit.max(last.index);
        }
        let mut state = load_state(&io, &config, &recovered, preloaded).await?;
        let started = io.now();
        replay(&io, &mut state, &mut recovered).await?;
        let is_slow_replay = io.now().since(started) > REPLAY_TIME_MAX;
        remove_compacted(&io, &mut state).await;
        let base = (state.applied().0, state.applied_term().0);
        let membership = membership(&state, recovered.identity.member_id);
        let log = storage::stored(&recovered, base, membership, FIRST_TERM)?;
        let replica = Replica::assemble(io, config, recovered.identity, log, wal.clone(), state)?;
        if let Some(named) = &recovered.checkpoint {
            replica.checkpoints.is_at(named.index);
            // The life before may have ended between naming it and letting go of what it covers.
            wal.release_before(named.index.next());
        }
        if is_slow_replay {
            // The next start need not do it again.
            replica.checkpoints.force();
        }
        wal.reserve_checkpoint_space(replica.state.borrow().checkpoint_bytes());
        replica.relieve(&wal).await?;
        replica.spawn_tasks();
        // History that was given up since the checkpoint is still to be removed.
        replica.compaction.start(replica.state.borrow().size_bytes());
        replica.notify.notify();
        if let Err(error) = replica.start_serving(&recovered, stored).await {
            replica.abort_open();
            let entry = replica.lifecycle.bad_entry();
            return Err(entry.map_or(error, |(index, found)| {
                let corruption = recovered.corruption(index, "one that can be applied", &found);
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
        let leases = Lessor::new(config.request_timeout());
        let bell = Rc::new(Notify::default());
        if let Some(wal) = &core.wal {
            wal.set_notify(bell.clone());
        }
        Ok(Rc::new(Replica {
            io,
            config,
            identity,
            notify: bell,
            proposals: RefCell::default(),
            reads: RefCell::default(),
            core: RefCell::new(core),
            state: RefCell::new(state),
            leases: RefCell::new(leases),
            hooks: RefCell::default(),
            view: Cell::new(View::default()),
            lifecycle: Lifecycle::new(),
            drained: Notify::default(),
            ceiling_low: Notify::default(),
            alarm_proposed: Cell::new(false),
            compaction: super::tasks::Compaction::default(),
            checkpoints: Checkpoints::new(),
            handles: RefCell::default(),
        }))
    }

    /// What a member that starts says first: the fence, who it is, where clients reach it, and the
    /// version.
    async fn start_serving(
        &self,
        recovered: &Recovered,
        stored: impl FnOnce(&State),
    ) -> Result<(), OpenError> {
        let wal = self.core.borrow().wal.clone().expect("an opening replica has its log");
        // R6. Nobody was ever given a revision above the ceiling. Who saw the last one goes on from
        // the first above it: that one is below the fence too, which tells everybody that history
        // jumped.
        let reached = self.state.borrow().mvcc.revision();
        let fence = recovered.may_have_lost().then(|| match recovered.revision_ceiling {
            // The mark that knew it is lost, or this is an older one: beyond what any log could
            // have given out.
            ceiling if ceiling < reached => Revision(reached.0 + REVISIONS_UNKNOWN_MAX),
            ceiling => ceiling.next().next(),
        });
        // R5: a fresh log has nothing reserved. The next start believes what this one reserves.
        let first = fence.unwrap_or(Revision::FIRST);
        wal.reserve_revisions(ahead_of(first)).await.map_err(failed)?;
        // Everything stored is applied before anything is asked of the state.
        self.propose_at_open(Command::Nothing).await?;
        stored(&self.state.borrow());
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

    /// Ends the tasks of a replica that could not begin.
    fn abort_open(&self) {
        self.lifecycle.close();
        for handle in std::mem::take(&mut *self.handles.borrow_mut()) {
            handle.abort();
        }
        drop(self.core.borrow_mut().wal.take());
    }

    async fn propose_at_open(&self, command: Command) -> Result<(), OpenError> {
        let receipt = self.submit_own(command);
        let answer = match receipt {
            Ok(receipt) => receipt.await.unwrap_or(Err(Error::Stop)),
            Err(error) => Err(error),
        };
        answer.map(|_| ()).map_err(|error| {
            let cause = self.lifecycle.failure();
            OpenError::Failed(cause.unwrap_or_else(|| match error {
                Error::Refuse(why) | Error::Retry(why) => {
                    format!("the member's first command was refused ({why:?})")
                }
                Error::Redirect(_) | Error::Stop => "the member stopped as it began".to_owned(),
            }))
        })
    }

    /// What a later release wrote is not for this one. Source: semantics 10.16.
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

    /// Closes in order: no new requests, every proposal answered, the log marked clean. Waits at
    /// most the request timeout for proposals in flight.
    pub async fn close(&self) {
        self.lifecycle.close();
        let drain = async {
            while self.proposals.borrow().len() > 0 && !self.lifecycle.has_failed() {
                self.drained.notified().await;
            }
        };
        let _ = self.io.timeout(self.config.request_timeout(), drain).await;
        let handles = std::mem::take(&mut *self.handles.borrow_mut());
        for handle in &handles {
            handle.abort();
        }
        let log = self.core.borrow_mut().wal.take();
        if let Some(log) = log
            && let Err(failure) = log.close().await
        {
            self.lifecycle.fail(failure.to_string());
        }
        self.proposals.borrow_mut().fail_all(&Error::Stop);
        self.reads.borrow_mut().fail_all(&Error::Stop);
    }
}

/// Opens a damaged log in `directory` and gives up what cannot be kept: as much as the log and the
/// checkpoint that lies beside it still tell stays. `ringbolt recover --accept-loss`.
///
/// # Errors
/// As `Wal::accept_loss`.
pub async fn accept_loss(
    io: &Io,
    directory: &Path,
    mut config: wal::WalConfig,
) -> Result<(Wal, Recovered), wal::OpenError> {
    config.validate_entry = storage::check_entry;
    // A sole first member votes for itself, and names the cluster.
    let identity = |voted_for| {
        let member_id = MemberId(voted_for);
        Identity { cluster_id: cluster_id(&[member_id]), member_id }
    };
    let checkpoint = checkpointer::newest(io, config.checkpoint_directory(directory)).await;
    let known = wal::RepairHints { identity: &identity, checkpoint };
    Wal::accept_loss(io, directory, config, &known).await
}

/// What was compacted since the last checkpoint counts until it is removed: in a store that nears
/// its quota the first write would raise an alarm that only an operator clears.
pub(super) async fn remove_compacted(io: &Io, state: &mut State) {
    while state.nears_quota()
        && state.compact_slice(COMPACTION_STEPS_PER_SLICE_MAX, io.now()) == RemovalStatus::More
    {
        io.yield_background().await;
    }
}

/// Opens the log of the keyspace, or makes it. Its newest checkpoint is read at the same time: the
/// log is searched beside the shard, which has nothing else to do.
async fn open_wal(
    io: &Io,
    config: &ReplicaConfig,
) -> Result<(Wal, Recovered, Option<Contents>), OpenError> {
    let (directory, wal_config) = (config.wal_path(), storage::wal_config(config));
    if !Wal::exists(io, directory).await.map_err(OpenError::Wal)? {
        let identity = first_identity(config);
        match Wal::create(io, directory, identity, wal_config.clone()).await {
            // A process that is still dying made it meanwhile.
            Err(wal::OpenError::Exists(_)) => {}
            Ok((wal, recovered)) => return Ok((wal, recovered, None)),
            Err(error) => return Err(OpenError::Wal(error)),
        }
    }
    // The name of the log may so far live only in the system's memory.
    io.disk()
        .sync_dir(directory)
        .await
        .map_err(|source| OpenError::Wal(wal::OpenError::Io { file: directory.into(), source }))?;
    let claim = Wal::lock(io, directory).await.map_err(OpenError::Wal)?;
    let open = Wal::open_locked(io, directory, wal_config, claim);
    let opened = try_join(open, checkpointer::read_newest(io, &config.directory)).await;
    let ((wal, recovered), preloaded) = opened.map_err(OpenError::Wal)?;
    Ok((wal, recovered, preloaded))
}

/// What both give, as soon as both are done; an error of `one` at once.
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

/// The state the log goes on from: that of the checkpoint it names, or a fresh one.
async fn load_state(
    io: &Io,
    config: &ReplicaConfig,
    recovered: &Recovered,
    preloaded: Option<Contents>,
) -> Result<State, OpenError> {
    let (directory, fresh) = (&config.directory, state_config(config));
    refuse_stale_wal(io, config, recovered).await?;
    let Some(named) = &recovered.checkpoint else {
        checkpointer::clean(io, directory, None).await;
        return Ok(State::new(fresh));
    };
    let state =
        checkpointer::load(io, directory, recovered.identity, named, fresh, preloaded).await?;
    checkpointer::clean(io, directory, Some(&named.file)).await;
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
    let named = recovered.checkpoint.as_ref().map(|named| named.index);
    let last = recovered.entries.last().map(|entry| entry.index).max(named);
    match files.into_iter().max() {
        Some((index, file)) if Some(index) > last => Err(OpenError::StaleWal {
            wal: config.wal_path().to_path_buf(),
            checkpoint: directory.join(file),
        }),
        _ => Ok(()),
    }
}

/// Who votes, as the state knows it. A fresh state knows nobody yet: it has one member.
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

/// Major and minor of a version; zeros for what is none.
fn major_minor(version: &str) -> (u32, u32) {
    let mut parts = version.split('.').map(|part| part.parse().unwrap_or(0));
    (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
}

/// The ids of a fresh store. Source: etcd, semantics 10.2.
fn first_identity(config: &ReplicaConfig) -> Identity {
    let member_id: MemberId = bootstrap_member_id(&config.peer_urls, &config.cluster_token);
    Identity { cluster_id: cluster_id(&[member_id]), member_id }
}

/// A fresh state begins without members: who belongs to the cluster is its first command.
fn state_config(config: &ReplicaConfig) -> StateConfig {
    StateConfig {
        max_txn_ops: config.max_txn_ops,
        max_request_bytes: config.max_request_bytes,
        quota_bytes: config.quota_bytes,
        min_lease_ttl_s: config.lease_ttl_min_s(),
        members: Members::default(),
    }
}
