//! One keyspace on one member: the Raft node, the WAL and the state machine, driven by one loop.
//!
//! ```text
//! submit_for ─► proposals ─┐                       ┌─► publish ─► watchers
//! read_barrier ─► reads ───┼─► turn: drain, step, append, apply, publish, reply ─► receipts
//! WAL completions ─────────┤                       └─► lessor, compactor, checkpointer
//! ticks ───────────────────┘
//! ```
//!
//! [`Replica`] holds a lot of state, so the modules here are of two kinds. A *part* makes one kind
//! of decision and keeps its own state. It cannot reach [`Replica`]: its caller passes it the facts
//! that it needs and the few things that it may change.
//!
//! | part | decides |
//! |---|---|
//! | `lifecycle` | whether requests are accepted |
//! | `admission` | whether a write fits the limits, the quota and the disk |
//! | `proposals` | what goes into a group commit, and what is retried |
//! | `read_index` | when a linearizable read may proceed |
//! | `lessor` | when a lease expires, and how a renewal is answered |
//! | `checkpointer`, `checkpoint_queue` | when to write a checkpoint |
//! | `page_cache` | which files stay in the page cache for the next start |
//! | `compactor`, `rebaser`, `time_slice` | the pace of history removal and of a rebase |
//!
//! The *wiring* sees all of [`Replica`]. It gathers the facts for the parts, and acts on their
//! decisions:
//!
//! | wiring | job |
//! |---|---|
//! | this file | the public interface; `stage` and `operations` have its measurements |
//! | `turn`, `apply` | the loop |
//! | `open`, `tasks` | startup, shutdown and background tasks; `crate::store` opens the files |
//! | `barriers` | lets a leader catch up with its followers before a local answer |
//! | `publisher`, `export`, `log_export` | serve watchers, snapshots and backups |
//!
//! A subject with several parts has a folder, which holds its wiring too:
//!
//! | folder | subject |
//! |---|---|
//! | `disk` | a disk that hangs, is full or is gone |
//! | `capacity` | the quota, the memory limit and the NOSPACE alarm |
//! | `cluster` | peers: replication, membership, leadership and snapshots |
//! | `history` | peers with another history, and members that have lost entries |
//! | `keyspaces` | the same members in all keyspaces of a process |
//!
//! Invariants:
//! - RP1 A proposal is acknowledged only after its entry is durable (as the mode defines it),
//!   committed, applied and published, in that order. A watch hub may finish publishing later.
//! - RP2 Entries are applied in index order, each once. Readers see only whole entries.
//! - RP3 A proposal that is rejected, or expires before it reaches Raft, never takes effect. Once
//!   it has reached Raft, the proposer cannot cancel it.
//! - RP4 After a failed WAL write or sync, every request fails with `Stop` (W7).
//! - RP5 No revision is assigned above the revision ceiling that is durable in the manifest.
//! - RP6 If acknowledged writes may have been lost, a fence (an entry that jumps the revision ahead
//!   and compacts all before it) is applied before any client is served.

mod admission;
mod apply;
mod barriers;
mod capacity;
mod checkpoint_queue;
mod checkpointer;
mod cluster;
mod compactor;
mod disk;
mod export;
mod history;
mod keyspaces;
mod lessor;
mod lifecycle;
mod log_export;
mod open;
mod operations;
mod page_cache;
mod proposals;
mod publisher;
mod read_index;
mod rebaser;
mod stage;
mod tasks;
#[cfg(test)]
mod tests;
mod time_slice;
mod turn;

use std::cell::{Cell, Ref, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use ringbolt_io::local::{Notify, Promise, Receipt, receipt, until_cancelled};
use ringbolt_io::{Io, MonoTime, TaskHandle};

use crate::auth::{Principal, TokenDigest, TokenTable};
use crate::error::{Error, Reason};
use crate::limits::HASH_STEP_RECORDS;
use crate::mvcc::HashKv;
use crate::peer::frame::Room;
use crate::state::format::PATCHED_PREFIX_SIZE;
use crate::state::{Command, Draft, Envelope, History, Patcher, Reply, State};
use crate::store::memory_limit::MemoryGuard;
use crate::types::{MemberId, RaftIndex, Revision};
use crate::wal::{Gauges, Wal};

pub use self::rebaser::DefragmentStopped;
pub use crate::store::config::{
    Bootstrap, ClusterConfig, InitialMember, Mode, OpenError, ReplicaConfig, WalDirectory,
};
pub use crate::store::memory_limit::MemoryLimit;
pub use crate::wal::Identity;
pub use barriers::{leader_barrier, snapshot_barrier};
pub use capacity::fullness::Resource;
pub use cluster::{MixedStatus, NotFinished, Renewals, between_entries};
pub use export::{Export, ExportError};
pub use log_export::{LogCursor, LogError};
pub use operations::Operations;
pub use proposals::{ProposalResult, Proposer, TimedResult};
pub use stage::{Observation, StageTimes, WriteTimes};

use admission::Admission;
use capacity::fullness;
use capacity::space_alarm::SpaceAlarm;
use checkpointer::{Checkpointer, Store};
use cluster::Cluster;
use compactor::Compactor;
use disk::gone::DirectoryWatch;
use disk::monitor::DiskMonitor;
use disk::space::DiskSpace;
use lessor::Lessor;
use lifecycle::Lifecycle;
use log_export::LogReaders;
use proposals::{Proposal, Proposals, Source};
use read_index::{PendingReads, Wait};
use rebaser::Rebaser;
use turn::{Core, View};

/// One keyspace of this member. It is shared by `Rc` on its home shard and never leaves that shard.
pub struct Replica {
    io: Io,
    config: ReplicaConfig,
    identity: Identity,
    lifecycle: Lifecycle,
    directory: DirectoryWatch,
    /// A weak reference to this replica, for the tasks that a turn spawns.
    this: Weak<Replica>,
    /// A random number that identifies this process, in the envelopes of its log entries and to
    /// peers.
    run: u64,
    /// Request ids count up from a start that is derived from the random `run`. So a late response
    /// to an earlier process of this member matches no request.
    last_request: Cell<u64>,
    /// What `ready` still has to do.
    startup: RefCell<Option<open::Startup>>,

    core: RefCell<Core>,
    state: RefCell<State>,
    view: Cell<View>,

    /// Set while an alarm is proposed and not yet applied, so that it is proposed only once.
    is_alarm_pending: Cell<bool>,
    space_alarm: SpaceAlarm,
    disk: RefCell<DiskMonitor>,
    memory: Option<MemoryGuard>,
    proposals: RefCell<Proposals>,
    reads: RefCell<PendingReads>,
    lessor: RefCell<Lessor>,
    tokens: RefCell<TokenTable>,
    checkpointer: Checkpointer,
    compactor: Compactor,
    rebaser: Rebaser,
    patcher: RefCell<Patcher>,
    /// The number of applied entries that held a value as a patch.
    patched_entries: Cell<u64>,
    /// The number of exports to clients that are in progress.
    exports: Cell<usize>,
    cluster: Cluster,
    log_readers: LogReaders,

    signals: Signals,
    hooks: RefCell<Hooks>,
    tasks: RefCell<Vec<TaskHandle>>,
}

/// Wake-ups between the replica's tasks.
#[derive(Default)]
struct Signals {
    /// Requests a turn. The WAL holds a clone, to report completed writes.
    turn: Rc<Notify>,
    /// Tells `close` that no proposal is pending.
    drained: Notify,
    /// Tells `room_changed` that proposals may have left the queue.
    room: Notify,
    /// Requests the next block of revisions, because the revision ceiling is near.
    ceiling_low: Notify,
    /// The revision that the apply stage needs next. It waits until the ceiling has been raised to
    /// it.
    revision_needed: Cell<Revision>,
}

type PublishHook = Rc<dyn Fn(Revision, Revision)>;
type ObserveHook = Rc<dyn Fn(&Observation)>;
type AdminCheck = Box<dyn Fn(&str) -> bool>;

#[derive(Default)]
struct Hooks {
    publish: Vec<PublishHook>,
    observe: Option<ObserveHook>,
    is_admin: Option<AdminCheck>,
}

/// A point-in-time view of a replica, for the Status RPC, health checks and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Status {
    /// The id of the cluster that this member belongs to.
    pub cluster_id: crate::types::ClusterId,
    /// This member's id.
    pub member_id: MemberId,
    /// The history that this member belongs to, once its id is known.
    pub history: Option<History>,
    /// The number of peers with a different history that were heard recently.
    pub conflicts: usize,
    /// The size of the files that this member has given up and not deleted.
    pub set_aside_bytes: u64,
    /// `None` unless etcd can be a member.
    pub mixed: Option<MixedStatus>,
    /// The current Raft term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// Whether this member is the leader and has committed an entry in its term.
    pub is_leader: bool,
    /// Whether this member found its leader ended, unreachable or removed, or was deposed itself,
    /// within the last election timeout, and knows no successor yet.
    pub is_failing_over: bool,
    /// The leaders that this process has given up early, because their machines were silent.
    pub lost_machines: u64,
    /// For how much longer it gives up no such leader, because the last one has come back.
    pub detector_backoff: Duration,
    /// The member voted for in this term.
    pub vote: Option<MemberId>,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Whether this member may have lost data and has not caught up yet, and so does not vote.
    pub is_recovering: bool,
    /// The elections whose winner this process has seen, including the first.
    pub leader_changes: u64,
    /// Snapshots from the leader that this process has installed.
    pub snapshots_installed: u64,
    /// Heartbeats that left this leader more than two intervals after the previous ones.
    pub late_heartbeats: u64,
    /// Learners that became voters while this process was the leader.
    pub learners_promoted: u64,
    /// Leases that this process has renewed as the leader.
    pub leases_renewed: u64,
    /// Hand-overs of leadership that this process has begun because its disk hung or was full.
    pub disk_hand_overs: u64,
    /// For how long work has waited for the disk without any progress.
    pub disk_stall: Duration,
    /// Whether the disk lacks space for the spare WAL segments or the next checkpoint.
    pub is_disk_full: bool,
    /// Whether too many voters have a hung or full disk, so that writes fail through any member.
    pub lacks_disks: bool,
    /// Whether the data or WAL directory was deleted or moved. The member then refuses all that
    /// needs the log with `DirectoryGone`, and its state stays readable.
    pub is_directory_gone: bool,
    /// Whether no login can go through the log, because this member is not ready yet or its
    /// directory is gone. An administrator must still be able to log in and save a snapshot.
    pub has_local_logins: bool,
    /// Whether a snapshot is all that this member can serve: it is not ready, and either its
    /// directory is gone, or it has no leader but holds entries that a leader has committed.
    pub is_stranded: bool,
    /// Linearizable reads that timed out without a read index.
    pub read_index_failures: u64,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The last index of the Raft log.
    pub last: u64,
    /// The last applied index.
    pub applied: u64,
    /// The store's current revision.
    pub revision: Revision,
    /// The revision of the last compaction.
    pub compacted: Revision,
    /// The logical size of keys, values, history, leases and users.
    pub db_size_bytes: u64,
    /// The memory that the same data really takes, with values shared as patches.
    pub stored_bytes: u64,
    /// The values that serve as bases of patches.
    pub bases_count: u64,
    /// The entries with a patch that this process has applied after its start.
    pub patched_entries: u64,
    /// The number of keys at the current revision.
    pub keys_count: u64,
    /// Proposals that are submitted and not yet applied.
    pub proposals_waiting: usize,
    /// Proposals that have timed out since the replica was opened.
    pub proposals_failed: u64,
    /// WAL appends that are not durable yet.
    pub writes_in_flight: usize,
    /// When the oldest WAL append that is not durable yet was submitted.
    pub oldest_append: Option<MonoTime>,
    /// When the oldest entry that waits to be applied was committed.
    pub oldest_unapplied: Option<MonoTime>,
    /// The WAL's gauges; all zero after `close`.
    pub wal: Gauges,
    /// The cause, if the replica has stopped after a failure (W7).
    pub failure: Option<String>,
    /// Whether the log could not be written or applied. The text of any other failure includes
    /// advice for the operator.
    pub has_log_failed: bool,
}

impl Replica {
    /// Admits `command` and queues it behind all earlier commands. Every client write enters here;
    /// `submit_as` and `propose` are wrappers. The permissions of `principal` are checked when the
    /// command is applied. A `draft`, if given, must be the encoding of `command` that the caller
    /// has prepared.
    ///
    /// `promise` is called once the command is admitted. Its proposer gets the result after the
    /// command is durable, applied and published (RP1). The command is dropped, with
    /// `Refuse(DeadlineExceeded)`, if it has not reached Raft by `deadline` or within the request
    /// timeout. After `Retry(Timeout)` it may still take effect (RP3).
    ///
    /// # Errors
    /// `Retry(TooManyRequests)` if the queue is full (backpressure), `Refuse` if a limit, the quota
    /// or an alarm forbids the command, `Stop` if this member has stopped. The command is then not
    /// queued, and `promise` is not called.
    pub fn submit_for(
        &self,
        principal: Principal,
        command: Command,
        draft: Option<Draft>,
        deadline: Option<MonoTime>,
        promise: impl FnOnce() -> Proposer,
    ) -> Result<(), Error> {
        tracing::trace!(target: "path", "Replica::submit_for");
        self.lifecycle.check()?;
        let scan_keys = self.admit(&command)?;
        self.admit_to_memory(&command)?;
        let queued = self.io.now();
        let limit = queued + self.config.request_timeout();
        let deadline = deadline.map_or(limit, |deadline| deadline.min(limit));
        let mut waiting = self.prepare(principal, command, draft, queued);
        admission::check_limits(&waiting, &self.proposals.borrow(), self.config.max_request_bytes)?;
        self.adapt(&mut waiting)?;
        if waiting.bytes > self.cluster.entry_bytes_max.get() {
            return Err(Reason::RequestTooLarge.into());
        }
        (waiting.scan_keys, waiting.deadline) = (scan_keys, deadline);
        waiting.promise = Some(promise());
        self.enqueue(waiting);
        Ok(())
    }

    /// Backpressure: whether the proposal queue has room for any one command. A caller that waits
    /// for this gets no `TooManyRequests`, and leaves a reserve for `has_reserve`.
    #[inline]
    #[must_use]
    pub fn has_room(&self) -> bool {
        admission::has_room(&self.proposals.borrow()) && self.cluster.mixed.window.has_room()
    }

    /// Like `has_room`, for a small command that frees resources. It may use the queue's reserve.
    #[must_use]
    pub fn has_reserve(&self) -> bool {
        admission::has_reserve(&self.proposals.borrow())
    }

    /// Waits for the end of a turn, which may have made room. Only one task may wait at a time.
    pub async fn room_changed(&self) {
        self.signals.room.notified().await;
    }

    /// Calls `submit_for` and returns a receipt for the result. Dropping the receipt does not
    /// cancel the command.
    ///
    /// # Errors
    /// As `submit_for`.
    pub fn submit_as(
        &self,
        principal: Principal,
        command: Command,
        deadline: Option<MonoTime>,
    ) -> Result<Receipt<ProposalResult>, Error> {
        let (promise, receipt) = receipt();
        self.submit_for(principal, command, None, deadline, || Proposer::Plain(promise))?;
        Ok(receipt)
    }

    /// Submits the server's own command, without a check of permissions, and waits for the result.
    /// A physical compaction also waits for `history_removed`. Dropping the future cancels nothing.
    ///
    /// # Errors
    /// As `submit_for`, or the error that the command itself ended with.
    pub async fn propose(&self, command: Command) -> Result<Reply, Error> {
        let physical = matches!(&command, Command::Compact(request) if request.physical);
        let result = wait_for_result(self.submit_as(Principal::Server, command, None)).await;
        if physical && matches!(&result, Ok(_) | Err(Error::Refuse(Reason::Compacted))) {
            self.history_removed().await;
        }
        result
    }

    /// Waits until the state reflects every write that any member acknowledged before this call,
    /// using Raft's `ReadIndex`. A sole voter needs no I/O for this, and usually does not wait.
    ///
    /// Source: etcd's linearizable reads; Raft thesis 6.4.
    ///
    /// # Errors
    /// `Retry(Timeout)` without a leader, `Retry(TooManyRequests)` if too many reads wait, the
    /// reason of [`Replica::fallen_out`], `Stop`.
    pub async fn read_barrier(&self) -> Result<(), Error> {
        self.lifecycle.check()?;
        if self.can_read_locally() {
            return Ok(());
        }
        self.read_index().await
    }

    /// A `read_barrier` for health probes, which does not wait while a long entry is applied in
    /// several slices. It shows that the member has a quorum and applies entries, but is not enough
    /// for a read.
    ///
    /// # Errors
    /// As `read_barrier`.
    pub async fn probe_barrier(&self) -> Result<(), Error> {
        self.lifecycle.check()?;
        if self.can_read_locally() { Ok(()) } else { self.wait_for_index(Wait::Briefly).await }
    }

    async fn read_index(&self) -> Result<(), Error> {
        let asked = self.io.now();
        self.wait_for_index(Wait::UntilApplied).await?;
        self.tokens.borrow_mut().note_current(asked);
        Ok(())
    }

    /// Requests a read index, and returns a future that waits for it. The request is made at once,
    /// even before the future is polled.
    fn wait_for_index(&self, wait: Wait) -> impl Future<Output = Result<(), Error>> + use<> {
        let receipt = match self.fallen_out() {
            None => self.reads.borrow_mut().register(self.io.now(), wait),
            Some(reason) => Err(reason.into()),
        };
        self.signals.turn.notify();
        async { receipt?.await.unwrap_or(Err(Error::Stop)) }
    }

    /// Whether a linearizable read can skip `read_barrier`, as it usually can on a sole voter.
    #[must_use]
    pub fn can_read_locally(&self) -> bool {
        read_index::is_local(self.view.get()) && self.lifecycle.check().is_ok()
    }

    /// Borrows the state machine. The borrow must not be held across an await.
    pub fn state(&self) -> Ref<'_, State> {
        self.state.borrow()
    }

    /// Sets the key prefixes for which the store counts keys and bytes; see
    /// [`crate::mvcc::Mvcc::set_tallies`]. A snapshot from the leader clears the list.
    pub fn set_tallies(&self, prefixes: impl Iterator<Item = bytes::Bytes>) {
        self.state.borrow_mut().mvcc.set_tallies(prefixes);
    }

    /// Counts the existing keys under the prefixes that `set_tallies` has added, in the background
    /// if that takes more than one step.
    pub async fn count_tallies(&self) {
        while self.state.borrow_mut().mvcc.count_tallies(crate::limits::TALLY_KEYS_PER_STEP) {
            self.io.yield_background().await;
        }
    }

    /// The user of the simple token that the entry at `index` issued, if the token is valid on this
    /// member. Its lifetime starts anew.
    pub fn use_token(&self, index: RaftIndex, digest: &TokenDigest) -> Option<Arc<str>> {
        self.tokens.borrow_mut().use_token(index, digest, self.io.now())
    }

    /// Issues a simple token without a log entry, and returns its index. Only this member accepts
    /// it. The caller has verified the password. Allowed only while
    /// [`Status::has_local_logins`].
    pub fn issue_local_token(&self, user: &str, digest: TokenDigest) -> RaftIndex {
        assert!(self.lifecycle.has_local_logins(), "a login bypasses the log only if it must");
        self.tokens.borrow_mut().issue_local(user, digest, self.state().applied(), self.io.now())
    }

    /// Hashes the store's records up to `revision` (0 for the current one), as etcd's `HashKV`
    /// does. Yields to other tasks between steps.
    ///
    /// # Errors
    /// `FutureRevision`, or `Compacted` if that revision can no longer be hashed.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKv, Reason> {
        let mut walk = self.state.borrow().mvcc.hash_walk(revision)?;
        loop {
            let step = self.state.borrow().mvcc.hash_step(&mut walk, HASH_STEP_RECORDS)?;
            if let Some(hash) = step {
                return Ok(hash);
            }
            self.io.yield_background().await;
        }
    }

    /// Waits until all compacted history has been removed and no longer counts against the quota.
    pub async fn history_removed(&self) {
        self.compactor.idle().await;
    }

    /// Defragments the store. Waits until the compacted history has been removed, also from the
    /// bases that patches refer to, and the values have moved to better bases. A checkpoint
    /// follows, for which this does not wait.
    ///
    /// # Errors
    /// Memory is short. Some bases with compacted history are left.
    pub async fn defragment(&self) -> Result<(), DefragmentStopped> {
        self.rebaser.request().await.expect("the replica keeps the promise")
    }

    /// As [`Replica::defragment`], but also waits for the checkpoint if a restart without it could
    /// bring back a base with deleted bytes.
    ///
    /// # Errors
    /// Memory is short, or the checkpoint has failed.
    pub async fn defragment_durably(&self) -> Result<(), DefragmentStopped> {
        let has_bases = self.state.borrow().mvcc.bases_count() > 0;
        self.defragment().await?;
        let renewed = until_cancelled(self.lifecycle.gone(), self.checkpointer.renewed());
        let is_done = !has_bases || renewed.await == Some(true);
        is_done.then_some(()).ok_or(DefragmentStopped::Disk)
    }

    /// Collects the status from local memory, without I/O.
    #[must_use]
    pub fn status(&self) -> Status {
        let view = self.view.get();
        let state = self.state.borrow();
        let (core, proposals) = (self.core.borrow(), self.proposals.borrow());
        let (counters, disk) = (self.cluster.counters.borrow(), self.disk.borrow());
        let has_store = state.is_loaded() && state.applied_term().0 > open::FIRST_TERM;
        Status {
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            history: self.cluster.record.get().history,
            conflicts: self.cluster.histories.borrow().conflicts(self.io.now()),
            set_aside_bytes: self.cluster.set_aside_bytes.get(),
            mixed: self.mixed_status(),
            term: view.term,
            leader: Some(MemberId(view.leader)).filter(|id| id.0 != 0),
            is_failing_over: view.leader == 0 && self.cluster.failover.lasts(self.io.now()),
            lost_machines: self.cluster.network.detector.verdicts_count(),
            detector_backoff: self.cluster.network.detector.backoff_left(self.io.now()),
            vote: Some(MemberId(core.node.hard_state().vote)).filter(|id| id.0 != 0),
            is_learner: view.is_learner,
            is_recovering: view.is_recovering,
            leader_changes: counters.leader_changes,
            snapshots_installed: counters.snapshots_installed,
            late_heartbeats: counters.late_heartbeats,
            learners_promoted: counters.learners_promoted,
            leases_renewed: self.lessor.borrow().renewed,
            disk_hand_overs: counters.disk_hand_overs,
            disk_stall: disk.stall(),
            is_disk_full: disk.health().room >= Room::Short
                && core.wal.as_ref().and_then(Wal::fault).is_none()
                && !self.lifecycle.is_gone(),
            lacks_disks: !view.is_alone && self.cluster.health.lacks_disks(),
            is_directory_gone: self.lifecycle.is_gone(),
            has_local_logins: self.lifecycle.has_local_logins(),
            is_stranded: self.lifecycle.is_opening()
                && (self.lifecycle.is_gone() || (has_store && view.leader == 0)),
            read_index_failures: self.reads.borrow().timed_out(),
            is_leader: view.is_leader && view.commit_in_term,
            commit: view.commit,
            last: view.last,
            applied: view.applied,
            revision: state.mvcc.revision(),
            compacted: state.mvcc.compacted(),
            db_size_bytes: state.db_size_bytes(),
            stored_bytes: state.stored_bytes(),
            bases_count: state.mvcc.bases_count(),
            patched_entries: self.patched_entries.get(),
            keys_count: state.mvcc.keys_count(),
            proposals_waiting: proposals.len(),
            proposals_failed: proposals.timed_out(),
            writes_in_flight: core.writes.len(),
            oldest_append: core.writes.front().map(|write| write.submitted),
            oldest_unapplied: core.apply.queue.front().map(|committed| committed.at),
            wal: core.wal.as_ref().map(Wal::gauges).unwrap_or_default(),
            failure: self.lifecycle.failure(),
            has_log_failed: self.lifecycle.has_log_failed(),
        }
    }

    /// The used fraction of each resource that has a limit. Writes are refused once it reaches 1.
    /// This reads a file of `/proc`. The disk is missing until the first
    /// [`Replica::measure_disks`].
    pub fn fullness(&self) -> impl Iterator<Item = (Resource, f64)> + use<> {
        let (wal, is_refusing) = (self.wal(), self.disk.borrow().is_refusing());
        fullness::ratios(&self.state(), self.memory.as_ref(), wal.as_ref(), is_refusing)
    }

    /// Measures the disk space, which other programs change too, for [`Replica::fullness`].
    pub async fn measure_disks(&self) {
        let checkpoint_bytes = self.state().checkpoint_bytes();
        if let Some(wal) = self.wal() {
            wal.measure_disks(checkpoint_bytes).await;
        }
    }

    /// Whether a WAL write has been in flight for longer than the request timeout. Reads still work
    /// then, but no write completes.
    #[must_use]
    pub fn is_wal_stalled(&self) -> bool {
        let core = self.core.borrow();
        let oldest = core.writes.front().map(|write| self.io.now().since(write.submitted));
        oldest.is_some_and(|age| age > self.config.request_timeout()) && !self.lifecycle.is_gone()
    }

    /// The current Raft term. Cheap enough to call for every response header.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.view.get().term
    }

    /// The cluster id and member id stored in the manifest.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// The configuration that this replica was opened with.
    #[must_use]
    pub fn config(&self) -> &ReplicaConfig {
        &self.config
    }

    /// Registers `callback(from, to)`, which runs after each turn that advanced the revision from
    /// `from` to `to` or compacted (then the two may be equal), before the turn's proposals are
    /// acknowledged. It also runs when readers lose their pinned revisions because writes need the
    /// space. The callback runs on this shard, may read `state`, and must not block.
    pub fn on_publish(&self, callback: impl Fn(Revision, Revision) + 'static) {
        self.hooks.borrow_mut().publish.push(Rc::new(callback));
    }

    /// Sets the observer that receives every [`Observation`], on this shard.
    pub fn on_observe(&self, observer: impl Fn(&Observation) + 'static) {
        self.hooks.borrow_mut().observe = Some(Rc::new(observer));
    }

    /// Sets the check of whether a token that an etcd member has passed on is an administrator's.
    /// Until it is set, no token counts as one.
    pub fn set_admin_check(&self, is_admin: impl Fn(&str) -> bool + 'static) {
        self.hooks.borrow_mut().is_admin = Some(Box::new(is_admin));
    }

    /// Waits until the replica fails (W7) and returns the cause. The process must then exit.
    pub async fn failed(&self) -> String {
        self.lifecycle.failed().await
    }

    /// Runs the admission checks and acts on a rejection. Returns the command's scan cost.
    fn admit(&self, command: &Command) -> Result<u64, Error> {
        let checked = Admission {
            max_request_bytes: self.config.max_request_bytes,
            state: &self.state.borrow(),
            proposals: &self.proposals.borrow(),
            space: self.core.borrow().wal.as_ref().map(|wal| self.space(wal)),
        }
        .check(command);
        checked.map_err(|error| match error == Reason::NoSpace.into() {
            true => self.rejection_reason(command, Reason::NoSpace).into(),
            false => error,
        })
    }

    /// Queues a command of the replica itself, such as a lease revocation or an alarm. It bypasses
    /// the client limits, may use the queue's reserve, and has no deadline.
    fn submit_internal(
        &self,
        command: Command,
        source: Source,
    ) -> Result<Receipt<ProposalResult>, Error> {
        if self.lifecycle.is_gone() {
            return Err(Reason::DirectoryGone.into());
        }
        let (promise, receipt) = receipt();
        admission::check_reserve(&self.proposals.borrow())?;
        if source == Source::Leader && !self.view.get().is_leader {
            return Err(Reason::LeaderChanged.into());
        }
        let mut waiting = self.prepare(Principal::Server, command, None, self.io.now());
        self.adapt(&mut waiting)?;
        self.enqueue(Proposal { promise: Some(Proposer::Plain(promise)), source, ..waiting });
        Ok(receipt)
    }

    /// Builds the proposal for a command: encodes it in a new envelope, with its value as a patch
    /// if possible.
    #[inline]
    fn prepare(
        &self,
        principal: Principal,
        command: Command,
        draft: Option<Draft>,
        queued: MonoTime,
    ) -> Proposal {
        let envelope = self.envelope(principal);
        if let Command::Txn(txn) = &command
            && let Some((patched, known)) = self.patcher.borrow_mut().patch(&self.state(), txn)
        {
            let body_bytes = PATCHED_PREFIX_SIZE + patched.txn.encoded_len();
            let (entry, known) = (patched.encode(Some(&envelope)), known.map(Box::new));
            let bytes = entry.len() - body_bytes + txn.encoded_len();
            return Proposal { bytes, known, ..Proposal::new(command, envelope, entry, queued) };
        }
        let sealed = draft.and_then(|draft| draft.seal(&envelope));
        let encoded = sealed.unwrap_or_else(|| command.encode_with(Some(&envelope)));
        Proposal::new(command, envelope, encoded, queued)
    }

    /// An envelope with a new request id.
    #[inline]
    fn envelope(&self, principal: Principal) -> Envelope {
        let (origin, request) = (self.identity.member_id, self.next_request());
        Envelope { origin, run: self.run, request, time_ns: self.io.wall().0, principal }
    }

    fn next_request(&self) -> u64 {
        self.last_request.update(|request| request + 1);
        self.last_request.get()
    }

    #[inline]
    fn enqueue(&self, proposal: Proposal) {
        self.proposals.borrow_mut().push(proposal);
        self.signals.turn.notify();
    }

    /// A handle to the WAL that can be held across an await; `None` after `close`.
    fn wal(&self) -> Option<Wal> {
        self.core.borrow().wal.clone()
    }

    fn space<'a>(&'a self, wal: &'a Wal) -> DiskSpace<'a> {
        DiskSpace { wal, checkpointer: &self.checkpointer, disk: &self.disk }
    }

    fn store<'a>(&'a self, wal: &'a Wal) -> Store<'a> {
        Store { wal, state: &self.state, compactor: &self.compactor }
    }

    fn observe(&self, observation: &Observation) {
        let observer = self.hooks.borrow().observe.clone();
        if let Some(observer) = observer {
            observer(observation);
        }
    }
}

async fn wait_for_result(submitted: Result<Receipt<ProposalResult>, Error>) -> ProposalResult {
    submitted?.await.unwrap_or(Err(Error::Stop))
}

/// Adds a waiter to the list. Cancelled waiters are dropped before the list grows, since clients
/// retry during a long wait.
fn add_waiter<T>(waiters: &mut Vec<Promise<T>>) -> Receipt<T> {
    if waiters.len() == waiters.capacity() {
        waiters.retain(Promise::is_awaited);
    }
    let (promise, receipt) = receipt();
    waiters.push(promise);
    receipt
}

/// Checks `holds` now and then after each `interval`, until it is false.
async fn sleep_while(io: &Io, interval: Duration, holds: impl Fn() -> bool) {
    while holds() {
        io.sleep(interval).await;
    }
}
