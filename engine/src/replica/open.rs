//! Startup and shutdown of a replica.
//!
//! `start` restores the keyspace (`store::startup`) and starts its tasks and peer links. `ready`
//! waits for a leader, catches up, and commits the fence (if needed) and the member's attributes.
//! Only then are clients served.

use core::net::SocketAddr;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ringbolt_consensus::{Config, Loss, Node, Stored};
use ringbolt_io::local::until_cancelled;
use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{Io, TaskHandle};

use super::capacity::space_alarm::SpaceAlarm;
use super::checkpointer::Checkpointer;
use super::cluster::{Cluster, is_blank, raft_membership, warn_if_even};
use super::compactor::Compactor;
use super::disk::monitor::DiskMonitor;
use super::history::histories::Histories;
use super::lessor::Lessor;
use super::lifecycle::Lifecycle;
use super::log_export::LogReaders;
use super::proposals::Source;
use super::rebaser::Rebaser;
use super::turn::{Core, View};
use super::{Replica, Signals, sleep_while, wait_for_result};
use crate::auth::TokenTable;
use crate::error::Error;
use crate::limits::{
    FAILOVER_STAGGER, FOUNDING_WAIT, FOUNDING_WAIT_WILDCARD, MEMBER_FILE_POLL_INTERVAL,
    REVISIONS_UNKNOWN_MAX,
};
use crate::peer::frame::Refusal;
use crate::peer::{Dialer, Local, LocalFuture, Network, Transport};
use crate::state::{Command, FORMAT_LEVEL, Member, Origin, State};
use crate::store::config::{Bootstrap, OpenError, ReplicaConfig};
use crate::store::member_file::Phase;
use crate::store::member_record::MemberRecord;
use crate::store::memory_limit::MemoryGuard;
use crate::store::startup::{Restored, restore};
use crate::store::storage::{self, ceiling_for};
use crate::store::{Jump, copy};
use crate::types::{RaftIndex, Revision, Term};
use crate::wal::{Failure, Recovered};

/// The term before the first election. As in etcd, the first leader then has term 2.
pub(super) const FIRST_TERM: u64 = 1;

/// What `ready` needs to know from `start`.
pub(super) struct Startup {
    recovered: Recovered,
    /// Whether this member starts as the only voter, and so needs no peer.
    is_sole_voter: bool,
}

/// The dialer of a replica that was opened without a network.
struct NoPeers;

impl Dialer for NoPeers {
    fn dial<'a>(&'a self, _: &'a str) -> LocalFuture<'a, std::io::Result<Rc<dyn Transport>>> {
        Box::pin(async { Err(std::io::ErrorKind::NetworkUnreachable.into()) })
    }
}

impl Replica {
    /// `start` and `ready` for a sole voter, without a network.
    ///
    /// # Errors
    /// As those two, and `Config` if the keyspace has other voters.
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
        let network = Network::new(io.clone(), Rc::new(NoPeers));
        let replica = Replica::start(io, config, network).await?;
        if !replica.view.get().sole_voter {
            replica.abort_open();
            return Err(OpenError::Config("the keyspace has other voters, but no network".into()));
        }
        replica.ready_inspecting(inspect).await.map(|()| replica)
    }

    /// Opens or creates the keyspace, and starts its tasks and its links to peers. A keyspace
    /// without data or with damaged data may have to wait for its peers. Call `ready` next.
    ///
    /// # Errors
    /// Why the keyspace cannot be opened.
    pub async fn start(
        io: Io,
        config: ReplicaConfig,
        network: Rc<Network>,
    ) -> Result<Rc<Replica>, OpenError> {
        network.configure(&config.cluster.keyspace, config.election_timeout());
        let restored = restore(&io, &config, &network).await?;
        let (wal, is_slow_replay) = (restored.wal.clone(), restored.is_slow_replay);
        let checkpoint = restored.recovered.checkpoint.clone();
        let (reached, has_lost) =
            (restored.state.mvcc.revision(), restored.recovered.may_have_lost());
        let replica = Replica::assemble(io, config, network, restored)?;
        if replica.config.mode != super::Mode::Memory {
            replica.directory.begin(&wal).await;
        }
        if let Some(record) = checkpoint {
            if !replica.state.borrow().is_established() {
                replica
                    .cluster
                    .jump
                    .0
                    .set(Jump::load(&replica.io, &replica.config.directory).await);
            }
            replica.checkpointer.set_loaded(&wal, &record).await;
            // The previous run may have crashed before it released the covered segments.
            wal.release_before(record.index.next());
        }
        if is_slow_replay {
            // Spare the next startup the same slow replay.
            replica.checkpointer.force();
        }
        wal.reserve_checkpoint_space(replica.state.borrow().checkpoint_bytes());
        replica.checkpointer.checkpoint_at_startup(replica.store(&wal)).await?;
        if !replica.view.get().sole_voter {
            // After a loss, a stored ceiling below the revision means that the real ceiling is
            // unknown. It may have been far higher, so reserve far ahead.
            let is_unknown = has_lost && wal.revision_ceiling() < reached;
            let reached = Revision(reached.0 + i64::from(is_unknown) * REVISIONS_UNKNOWN_MAX);
            wal.reserve_revisions(ceiling_for(reached)).await.map_err(failed)?;
            replica.lifecycle.end_recovery();
        }
        // Remember this position, so that the backup of a keyspace that was idle before the restart
        // can continue from it.
        replica.take_position();
        replica.spawn_tasks();
        replica.connect();
        // History that was compacted since the checkpoint still has to be removed.
        replica.compactor.start(replica.state.borrow().stored_bytes());
        warn_of_kept_patches(&replica.config, &replica.state());
        replica.signals.turn.notify();
        Ok(replica)
    }

    fn assemble(
        io: Io,
        config: ReplicaConfig,
        network: Rc<Network>,
        restored: Restored,
    ) -> Result<Rc<Replica>, OpenError> {
        let (identity, run) = (restored.recovered.identity, io.random_u64());
        let node_config = Config {
            id: identity.member_id.0,
            election_ticks: config.election_ticks,
            heartbeat_ticks: 1,
            pre_vote: config.cluster.pre_vote,
            has_shortcuts: config.cluster.has_shortcuts,
            seed: run,
        };
        let stored = raft_state(&restored)?;
        let (base, histories) = (stored.base, Histories::new(&restored.state, &stored.entries));
        let last = stored.entries.last().map_or(base, |entry| (entry.index, entry.term));
        // In a mixed cluster, an auth token carries the index before that of its entry.
        let last_token = last.0.saturating_sub(restored.state.is_mixed().into());
        let inherited = (Term(last.1), RaftIndex(last_token));
        let node = Node::new(node_config, stored).map_err(OpenError::Config)?;
        let Restored { wal, mut recovered, state, file, saved, .. } = restored;
        recovered.entries = Vec::new();
        let (signals, sole_voter) = (Signals::default(), node.is_sole_voter());
        wal.set_notify(signals.turn.clone());
        *network.on_event.borrow_mut() = signals.turn.clone();
        let view = View { sole_voter, is_recovering: node.is_recovering(), ..View::default() };
        Ok(Rc::new_cyclic(|this| Replica {
            lifecycle: Lifecycle::default(),
            directory: super::disk::gone::DirectoryWatch::default(),
            this: this.clone(),
            run,
            last_request: Cell::new(run / 2),
            startup: RefCell::new(Some(Startup { recovered, is_sole_voter: sole_voter })),
            core: RefCell::new(Core::new(node, wal, &state)),
            state: RefCell::new(state),
            view: Cell::new(view),
            is_alarm_pending: Cell::new(false),
            space_alarm: SpaceAlarm::new(identity.member_id),
            disk: RefCell::new(DiskMonitor::new(config.election_timeout())),
            memory: config.memory_limit.clone().map(MemoryGuard::new),
            proposals: RefCell::default(),
            reads: RefCell::default(),
            lessor: RefCell::new(Lessor::new(io.clone(), &config)),
            tokens: RefCell::new(TokenTable::new(config.token_ttl, inherited)),
            checkpointer: Checkpointer::new(io.clone(), &config, identity),
            compactor: Compactor::default(),
            rebaser: Rebaser::default(),
            patcher: RefCell::default(),
            patched_entries: Cell::default(),
            exports: Cell::new(0),
            cluster: Cluster::new(network, MemberRecord::new(file, saved), histories),
            log_readers: LogReaders::default(),
            signals,
            hooks: RefCell::default(),
            tasks: RefCell::default(),
            io,
            config,
            identity,
        }))
    }

    /// Starts answering and dialing the peers.
    fn connect(&self) {
        let (mut core, members) = (self.core.borrow_mut(), self.members().clone());
        let is_intact = !core.node.is_recovering();
        let (claiming, judging) = (self.this.clone(), self.this.clone());
        self.update_changes_behind(&mut core);
        self.on_history(&mut core);
        self.begin_mixed(&mut core);
        if !self.is_mixed() {
            self.cluster.commit.note_loaded(core.node.hard_state().commit);
        }
        *self.cluster.network.local.borrow_mut() = Some(Local {
            identity: self.identity,
            run: self.run,
            advertised: self.config.peer_urls.clone(),
            mode: self.config.mode,
            members: members.clone(),
            is_blank: is_blank(&core),
            is_intact,
            has_met_etcd: self.has_met_etcd(),
            in_doubt: None,
            entry_bytes_max: core.wal.as_ref().map_or(0, |wal| wal.entry_bytes_max() as u64),
            claim: Box::new(move || {
                claiming.upgrade().map(|it| it.claim(&it.core.borrow())).unwrap_or_default()
            }),
            judge: Box::new(move |hello| match judging.upgrade() {
                Some(replica) => replica.judge(hello),
                None => Err((Refusal::Later, "the peer has stopped".into())),
            }),
        });
        let network = &self.cluster.network;
        network.set_members(&members);
        if self.config.cluster.bootstrap != Bootstrap::Follow {
            network.spawn(
                "copy-mark",
                copy::keep_mark(self.io.clone(), self.config.clone(), network.clone()),
            );
        }
        self.update_limits(&mut core);
        warn_if_even(&members);
        if members.is_removed(self.identity.member_id) {
            self.on_removed();
        }
    }

    /// Waits until this member can serve clients: there is a leader, this member has applied what
    /// was committed before it started, and its attributes are published. Call it once.
    ///
    /// # Errors
    /// Why the member cannot serve. Its tasks are stopped then.
    pub async fn ready(&self) -> Result<(), OpenError> {
        self.ready_inspecting(|_| ()).await
    }

    async fn ready_inspecting(&self, inspect: impl FnOnce(&State)) -> Result<(), OpenError> {
        let Some(Startup { recovered, is_sole_voter }) = self.startup.take() else { return Ok(()) };
        let mut inspect = Some(inspect);
        let result = loop {
            let become_ready = async {
                match is_sole_voter {
                    true => self.ready_alone(&recovered, &mut inspect).await?,
                    false => {
                        let caught_up = until_cancelled(self.removed(), self.ready_in_cluster());
                        caught_up.await.unwrap_or(Err(OpenError::Removed))?;
                    }
                }
                self.await_record().await.map_err(|error| self.startup_error(&error))
            };
            match until_cancelled(self.lifecycle.gone(), become_ready).await {
                Some(result) if !self.lifecycle.is_gone() => break result,
                // GO2: the start must not fail. Each of its steps can safely be repeated.
                _ => self.lifecycle.back().await,
            }
        };
        let Err(error) = result else {
            if let Some(wal) = self.wal().filter(|_| recovered.vote_floor.is_some()) {
                // This member has caught up with a leader, so it holds every committed entry that
                // it had lost. If this fails, the next turn stops the member.
                let _ = wal.record_fence().await;
            }
            if let Some(jump) = self.cluster.jump.0.take() {
                jump.forget(&self.io, &self.config.directory).await;
            }
            self.lifecycle.end_recovery();
            self.lifecycle.serve();
            self.tell_siblings();
            return Ok(());
        };
        self.abort_open();
        Err(self.lifecycle.bad_entry().map_or(error, |(index, found)| {
            OpenError::Wal(
                recovered.corruption(index, "an entry that can be applied", &found).into(),
            )
        }))
    }

    /// The startup of a sole voter: commits the revision fence, if one is needed, and the bootstrap
    /// commands.
    async fn ready_alone(
        &self,
        recovered: &Recovered,
        inspect: &mut Option<impl FnOnce(&State)>,
    ) -> Result<(), OpenError> {
        let wal = self.wal().ok_or_else(|| self.startup_error(&Error::Stop))?;
        // RP6. No client has seen a revision above the ceiling, but a watcher may resume at
        // ceiling + 1. Compact at ceiling + 2, so that it too gets `Compacted` and lists again.
        let reached = self.state.borrow().mvcc.revision();
        let is_forced = self.state.borrow().members.version < self.members().version;
        let fence = match recovered.revision_ceiling {
            _ if !is_forced && !recovered.may_have_lost() => None,
            // The manifest was lost or is outdated, or other members have led, so the real ceiling
            // is unknown. Jump further than any WAL could have advanced the revision.
            ceiling if ceiling < reached => Some(Revision(reached.0 + REVISIONS_UNKNOWN_MAX)),
            ceiling if is_forced => Some(Revision(ceiling.0 + REVISIONS_UNKNOWN_MAX)),
            ceiling => Some(ceiling.next().next()),
        };
        // RP5: a new WAL has no revisions reserved. The next startup trusts the ceiling set here.
        let first = fence.unwrap_or(Revision::FIRST);
        wal.reserve_revisions(ceiling_for(first)).await.map_err(failed)?;
        // A barrier: once this no-op is applied, all stored entries are too.
        self.propose_at_open(Command::Nothing).await?;
        if let Some(inspect) = inspect.take() {
            inspect(&self.state.borrow());
        }
        if let Some(revision) = fence
            && !planted::is(Planted::FenceSkipped)
        {
            self.propose_at_open(Command::Fence { revision, compacted: revision }).await?;
            wal.record_fence().await.map_err(failed)?;
            if self.config.mode != super::Mode::Memory {
                self.cluster.record.note_fence(revision);
            }
            tracing::warn!(%revision, "acknowledged writes may be missing: revisions jump");
        }
        self.refuse_downgrade()?;
        self.wait_for_other_history().await?;
        if self.members().is_empty() {
            let own = Member::new(self.identity.member_id, self.config.peer_urls.clone());
            self.propose_at_open(Command::first_member(own)).await?;
        }
        let (jump, now) = (&self.cluster.jump, self.io.wall());
        if jump.skip_terms(&mut self.core.borrow_mut().node, &self.state.borrow(), now) {
            self.propose_at_open(Command::Nothing).await?;
        }
        while let Some(command) = self.next_setting().or_else(|| self.attributes_to_publish()) {
            if let Command::Fence { revision, .. } = command {
                // RP5: a member without peers applies an entry without checking its ceiling.
                wal.reserve_revisions(ceiling_for(revision)).await.map_err(failed)?;
            }
            self.propose_at_open(command).await?;
        }
        wal.reserve_checkpoint_space(self.state.borrow().checkpoint_bytes());
        self.wait_for_member_file().await
    }

    /// Pauses before a new or restored sole voter accepts its first write, if other hosts can reach
    /// it. It may really be a member of their cluster whose directory is missing or restored, and
    /// they get time to say so.
    async fn wait_for_other_history(&self) -> Result<(), OpenError> {
        let (cluster, own) = (&self.config.cluster, self.cluster.record.get().claim());
        let is_new =
            matches!(own.origin, Origin::Founding | Origin::Restore(_)) && own.history.is_none();
        // Only the default keyspace waits, because the others start after it.
        if is_new && cluster.is_reachable && cluster.bootstrap != Bootstrap::Follow {
            let is_container =
                own.origin == Origin::Founding && self.config.peer_urls.iter().all(is_wildcard);
            let wait = if is_container { FOUNDING_WAIT_WILDCARD } else { FOUNDING_WAIT };
            tracing::info!(?wait, "founding a store, unless a cluster objects");
            self.io.timeout(wait, self.lifecycle.failed()).await;
        }
        self.wait_for_member_file().await
    }

    /// Waits until the file `members` is written, or cannot be. In memory mode, only that file
    /// keeps the history's id.
    async fn wait_for_member_file(&self) -> Result<(), OpenError> {
        let record = &self.cluster.record;
        let is_busy = || self.lifecycle.is_open() && (!record.is_settled() || record.is_ending());
        sleep_while(&self.io, MEMBER_FILE_POLL_INTERVAL, is_busy).await;
        if self.lifecycle.is_open() { Ok(()) } else { Err(self.startup_error(&Error::Stop)) }
    }

    /// Catches up with the leader and publishes the attributes, however long that takes.
    async fn ready_in_cluster(&self) -> Result<(), OpenError> {
        self.refuse_downgrade()?;
        let mut has_begun_election = false;
        while self.lifecycle.is_open() {
            if !has_begun_election {
                let mut others = Vec::from_iter(self.members().voters().map(|voter| voter.id));
                others.retain(|id| *id != self.identity.member_id);
                let (own, now) = (self.core.borrow().node.own_report(), self.io.now());
                has_begun_election =
                    self.cluster.begin_first_election(&self.config, own, &others, now);
            }
            if self.has_leader()
                && !self.view.get().is_recovering
                && self.read_index().await.is_ok()
            {
                self.refuse_downgrade()?;
                // Wait until the state lists this member and is set up for clients. A new cluster
                // has neither until its leader has proposed them.
                let is_set_up = {
                    let state = self.state.borrow();
                    let is_settled = match self.has_met_etcd() {
                        Some(_) => !self.awaits_proof(),
                        None => state.is_established(),
                    };
                    state.members.get(self.identity.member_id).is_some() && is_settled
                };
                match self.attributes_to_publish().filter(|_| is_set_up) {
                    None if is_set_up => return Ok(()),
                    // A leader need not wait for its next tick to propose them.
                    None => self.cluster.duty_due.notify(),
                    // After a timeout or a change of leader, the next round tries again.
                    Some(command) => drop(self.propose_at_open(command).await),
                }
            }
            self.io.sleep(FAILOVER_STAGGER).await;
        }
        Err(self.startup_error(&Error::Stop))
    }

    /// Aborts the tasks and drops the WAL after startup has failed.
    fn abort_open(&self) {
        self.lifecycle.close();
        self.tasks.take().iter().for_each(TaskHandle::abort);
        self.cluster.network.close();
        let wal = self.core.borrow_mut().wal.take();
        wal.inspect(|wal| self.directory.end(wal));
    }

    async fn propose_at_open(&self, command: Command) -> Result<(), OpenError> {
        // After a failure no turn would answer the proposal.
        if self.lifecycle.has_failed() {
            return Err(self.startup_error(&Error::Stop));
        }
        let result = wait_for_result(self.submit_internal(command, Source::Member)).await;
        result.map(|_| ()).map_err(|error| self.startup_error(&error))
    }

    fn startup_error(&self, error: &Error) -> OpenError {
        OpenError::Failed(match (self.lifecycle.failure(), error) {
            (Some(cause), _) if self.lifecycle.has_log_failed() => cause,
            (Some(cause), _) => return OpenError::Config(cause),
            (None, Error::Refuse(reason) | Error::Retry(reason)) => {
                format!("a startup command was rejected ({reason:?})")
            }
            (None, Error::Stop) => "the member stopped during startup".to_owned(),
        })
    }

    /// As etcd does, refuses to start if the stored cluster version has a higher major.minor than
    /// this binary.
    fn refuse_downgrade(&self) -> Result<(), OpenError> {
        let state = self.state.borrow();
        let (stored, own) = (&state.cluster_version, &self.config.version);
        if state.format_level > FORMAT_LEVEL {
            let text = "the cluster uses the formats of a later release; start that release";
            return Err(OpenError::Config(text.into()));
        }
        if major_minor(stored) <= major_minor(own) {
            return Ok(());
        }
        Err(OpenError::Config(format!(
            "version {own} is lower than the cluster version {stored}; start that version"
        )))
    }

    /// The command that publishes this member's name and client URLs, if they have changed.
    fn attributes_to_publish(&self) -> Option<Command> {
        let (state, member) = (self.state.borrow(), self.identity.member_id);
        let (name, client_urls) = (self.config.name.clone(), self.config.client_urls.clone());
        state.members.get(member).filter(|it| it.name != name || it.client_urls != client_urls)?;
        Some(Command::MemberAttributes { member, name, client_urls })
    }

    /// Shuts down: stops accepting requests, waits for the pending proposals (at most the request
    /// timeout), aborts the tasks and closes the WAL, which sets its clean-shutdown flag.
    pub async fn close(&self) {
        self.lifecycle.close();
        let drain = async {
            // Without a leader nothing more can commit.
            let can_commit = || self.has_leader() || self.view.get().sole_voter;
            while self.proposals.borrow().len() > 0 && !self.lifecycle.has_failed() && can_commit()
            {
                self.io
                    .timeout(self.config.heartbeat_interval, self.signals.drained.notified())
                    .await;
            }
            let is_saving = || !self.cluster.record.is_settled() && !self.lifecycle.has_failed();
            sleep_while(&self.io, MEMBER_FILE_POLL_INTERVAL, is_saving).await;
        };
        let drain = until_cancelled(self.lifecycle.gone(), drain);
        let _ = self.io.timeout(self.config.request_timeout(), drain).await;
        self.tasks.take().iter().for_each(TaskHandle::abort);
        self.cluster.network.close();
        self.wal().inspect(|wal| self.directory.end(wal));
        self.store_commit();
        let wal = self.core.borrow_mut().wal.take();
        if let Some(wal) = wal
            && let Err(failure) = wal.close().await
            && !self.lifecycle.is_gone()
        {
            self.lifecycle.fail_in_log(failure.to_string());
        }
        self.proposals.borrow_mut().fail_all(&Error::Stop);
        self.reads.borrow_mut().fail_all(&Error::Stop);
    }
}

/// The initial state of the Raft node.
fn raft_state(restored: &Restored) -> Result<Stored, OpenError> {
    let Restored { recovered, state, file, history, .. } = restored;
    let base = (state.applied().0, state.applied_term().0);
    let membership = raft_membership(&file.members, file.identity.member_id);
    let mut stored = storage::stored(recovered, base, membership, FIRST_TERM.max(file.term))?;
    stored.history = history.clone().filter(|history| history.oldest.0 <= base.0);
    if let Some(history) = &mut stored.history {
        history.terms.retain(|(first, _)| *first <= base.0);
    }
    if planted::is(Planted::VoteForgottenWhileMixed) && file.is_mixed() {
        stored.hard_state.vote = 0;
    }
    stored.loss = match file.phase {
        _ if file.is_sole_voter() || planted::is(Planted::VoteWithLostLog) => Loss::None,
        Phase::TermLost => Loss::Everything,
        _ if recovered.may_have_lost() => Loss::Entries,
        _ => Loss::None,
    };
    Ok(stored)
}

fn warn_of_kept_patches(config: &ReplicaConfig, state: &State) {
    if !config.shares_values && state.mvcc.bases_count() > 0 {
        tracing::warn!(
            keyspace = config.cluster.keyspace,
            "db-size-bytes" = state.db_size_bytes(),
            "stored-bytes" = state.stored_bytes(),
            "some values stay shared, because whole they would take too much memory; new \
             values are whole. To store all whole, restart with more memory"
        );
    }
}

fn failed(failure: Failure) -> OpenError {
    OpenError::Failed(failure.to_string())
}

/// Whether a peer URL has the address `0.0.0.0` or `[::]`.
fn is_wildcard(url: impl AsRef<str>) -> bool {
    let address = url.as_ref().split_once("://").and_then(|(_, it)| it.parse::<SocketAddr>().ok());
    address.is_some_and(|it| it.ip().is_unspecified())
}

/// Parses the major and minor number of a version. A missing or invalid part is 0.
pub(super) fn major_minor(version: &str) -> (u32, u32) {
    let mut parts = version.split('.').map(|part| part.parse().unwrap_or(0));
    (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
}
