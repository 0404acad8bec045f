//! One keyspace on one member: consensus, log, state and the leader's clocks, joined in `turn`.
//!
//! Invariants:
//! - R1 A proposal is answered only after its entry is durable as the mode says, committed, applied
//!   and published; in that order.
//! - R2 Entries are applied in index order, each once; a reader sees the state only between turns.
//! - R3 A proposal that was dropped, refused or expired before it was given to consensus has not
//!   happened and never will; once given, it happens whatever its proposer does.
//! - R4 After a failed write or sync of the log nothing is answered but `Stop` (W7).
//! - R5 No revision is given out above the ceiling that is durable in the mark file.
//! - R6 Where acknowledged history may be missing, a fence is applied before anybody is served.
//!
//! ```text
//! submit ─► queue ─┐                       ┌─► publish ─► watchers
//! read_barrier ────┼─► turn: drain, step, append, apply, publish, reply ─► receipts
//! log completions ─┤                       └─► deadlines of leases, compaction
//! ticks ───────────┘
//! ```

mod apply;
mod checkpointer;
mod config;
mod lessor;
mod lifecycle;
mod open;
mod proposals;
mod read_index;
mod replay;
mod stage;
mod storage;
mod tasks;
#[cfg(test)]
mod tests;
mod time_slice;

use std::cell::{Cell, Ref, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use ringbolt_consensus::{Effects, Inputs, Node, Role};
use ringbolt_io::local::{Notify, Promise, Receipt, receipt};
use ringbolt_io::{Io, MonoTime, TaskHandle};

use crate::error::{Error, Reason};
use crate::limits::{
    HASH_STEP_RECORDS, PROPOSAL_OVERHEAD_BYTES, PROPOSALS_BYTES_MAX, PROPOSALS_RESERVED,
    PROPOSALS_SCAN_KEYS_MAX, PROPOSALS_WAITING_MAX, REVISIONS_RESERVED_BLOCK, TURN_BYTES_MAX,
    TURN_ENTRIES_MAX, TURN_STEPS_MAX, TXN_SCAN_KEYS_FREE, TXN_SCAN_KEYS_MAX,
    WAL_TAIL_RESERVE_BYTES,
};
use crate::mvcc::HashKv;
use crate::state::format::COMMAND_HEADER_SIZE;
use crate::state::quota::{cost_bytes, frees_space};
use crate::state::scan_cost::estimate_txn;
use crate::state::{Command, Reply, State};
use crate::types::{MemberId, Revision};
use crate::wal::{BLOCK_BYTES, ENTRY_OVERHEAD_BYTES, Gauges, Ticket, Wal};

pub use crate::wal::Identity;
pub use config::{Mode, OpenError, ReplicaConfig, WalDirectory};
pub use open::accept_loss;
pub use proposals::ProposalResult;
pub use stage::{Observation, StageTimes};
pub use storage::check_entry;

use apply::{Committed, Outcome};
use checkpointer::Checkpoints;
use lessor::Lessor;
use lifecycle::Lifecycle;
use proposals::{InFlight, NEVER, Proposals, Waiting};
use read_index::PendingReads;

/// One keyspace of this member. Lives on its home shard, shared there by `Rc`; never crosses.
pub struct Replica {
    io: Io,
    config: ReplicaConfig,
    identity: Identity,
    /// Rung by everything that gives the turn something to do.
    notify: Rc<Notify>,
    proposals: RefCell<Proposals>,
    reads: RefCell<PendingReads>,
    core: RefCell<Core>,
    state: RefCell<State>,
    leases: RefCell<Lessor>,
    hooks: RefCell<Hooks>,
    view: Cell<View>,
    lifecycle: Lifecycle,
    /// Rung at the end of a turn that leaves no proposal behind.
    drained: Notify,
    /// Rung when the next block of revisions should be reserved.
    ceiling_low: Notify,
    /// An alarm is on its way: writes that are refused meanwhile ask for no other.
    alarm_proposed: Cell<bool>,
    compaction: tasks::Compaction,
    checkpoints: Checkpoints,
    handles: RefCell<Vec<TaskHandle>>,
}

/// What only a turn touches.
struct Core {
    node: Node,
    /// `None` once it is closed.
    wal: Option<Wal>,
    /// Writes handed to the log and not durable yet, oldest first.
    writes: VecDeque<WalWrite>,
    /// Committed, not applied.
    to_apply: VecDeque<Committed>,
    applied: u64,
    applied_term: u64,
    ticks: u32,
    campaign: bool,
}

/// A step on its way to the disk.
struct WalWrite {
    ticket: Ticket,
    number: u64,
    submitted: MonoTime,
}

/// What a reader may ask without a turn. Refreshed at the end of each.
#[derive(Clone, Copy, Default)]
struct View {
    term: u64,
    leader: u64,
    commit: u64,
    last: u64,
    applied: u64,
    applied_term: u64,
    is_leader: bool,
    sole_voter: bool,
    commit_in_term: bool,
}

type PublishHook = Box<dyn Fn(Revision, Revision)>;
type ObserveHook = Box<dyn Fn(&Observation)>;

#[derive(Default)]
struct Hooks {
    publish: Vec<Rc<PublishHook>>,
    observe: Option<Rc<ObserveHook>>,
}

/// Where a replica stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The cluster it belongs to.
    pub cluster_id: crate::types::ClusterId,
    /// This member.
    pub member_id: MemberId,
    /// The current term.
    pub term: u64,
    /// The leader; `None` is none known.
    pub leader: Option<MemberId>,
    /// Whether this member leads and may serve.
    pub is_leader: bool,
    /// Highest index known committed.
    pub commit: u64,
    /// Last index of the log.
    pub last: u64,
    /// Last index applied.
    pub applied: u64,
    /// The store's revision.
    pub revision: Revision,
    /// Its compacted revision.
    pub compacted: Revision,
    /// Accounted bytes of keys, values, history and leases.
    pub db_size_bytes: u64,
    /// Live keys.
    pub keys_count: u64,
    /// Proposals between submit and answer.
    pub proposals_waiting: usize,
    /// Proposals whose time was over before their answer.
    pub proposals_failed: u64,
    /// Steps handed to the log and not durable yet.
    pub writes_in_flight: usize,
    /// What an operator sees of the log; all zero once it is closed.
    pub wal: Gauges,
    /// Why the log stopped, when it did (W7).
    pub failure: Option<String>,
}

impl Replica {
    /// Asks the group to do `command`. When it returns `Ok` the command is durable as the mode
    /// says, applied and published. A compaction that asks for physical removal waits for that too.
    ///
    /// *Errors*: `Retry(TooManyRequests)` with a full queue, `Refuse` with the reason the state or
    /// a limit has, `Stop` when this member has stopped. After a timeout the command may still
    /// happen (R3). Dropping the future forgets the answer, never the command.
    pub async fn propose(&self, command: Command) -> Result<Reply, Error> {
        self.propose_before(command, None).await
    }

    /// As `propose`; the command is dropped if it was not given to consensus by `deadline`.
    ///
    /// # Errors
    /// As `propose`, and `Refuse(DeadlineExceeded)` when it was dropped.
    pub async fn propose_before(
        &self,
        command: Command,
        deadline: Option<MonoTime>,
    ) -> Result<Reply, Error> {
        let physical = matches!(&command, Command::Compact(request) if request.physical);
        let answer = match self.submit(command, deadline) {
            Ok(receipt) => receipt.await.unwrap_or(Err(Error::Stop)),
            Err(error) => Err(error),
        };
        if physical && matches!(&answer, Ok(_) | Err(Error::Refuse(Reason::Compacted))) {
            self.history_removed().await;
        }
        answer
    }

    /// The first half of `propose`, without waiting: the command is queued when it returns, behind
    /// every command queued before.
    ///
    /// # Errors
    /// As `propose`; nothing was queued.
    pub fn submit(
        &self,
        command: Command,
        deadline: Option<MonoTime>,
    ) -> Result<Receipt<ProposalResult>, Error> {
        let (promise, receipt) = receipt();
        self.submit_for(command, deadline, || promise)?;
        Ok(receipt)
    }

    /// As `submit`; the answer goes to `promise`, which is asked for once nothing can refuse the
    /// command any more.
    ///
    /// # Errors
    /// As `submit`; nobody asked for the promise.
    pub fn submit_for(
        &self,
        command: Command,
        deadline: Option<MonoTime>,
        promise: impl FnOnce() -> Promise<ProposalResult>,
    ) -> Result<(), Error> {
        tracing::trace!(target: "path", "Replica::submit_for");
        self.lifecycle.check()?;
        let looks = self.check_effort(&command)?;
        self.check_space(&command).map_err(|error| self.size_first(&command, error))?;
        self.check_compaction(&command)?;
        let now = self.io.now();
        let limit = now + self.config.request_timeout();
        let deadline = deadline.map_or(limit, |deadline| deadline.min(limit));
        self.enqueue((command, looks), (now, deadline), PROPOSALS_WAITING_MAX, promise)
    }

    /// Refuses a transaction that would hold up everybody while it is applied, alone or together
    /// with those before it. Gives what it looks at, if that is much.
    fn check_effort(&self, command: &Command) -> Result<u64, Error> {
        let Command::Txn(txn) = command else { return Ok(0) };
        let looks = estimate_txn(&self.state.borrow().mvcc, txn);
        if looks > TXN_SCAN_KEYS_MAX {
            return Err(Reason::TooManyOps.into());
        }
        if looks <= TXN_SCAN_KEYS_FREE {
            return Ok(0);
        }
        if self.proposals.borrow().scan_keys + looks > PROPOSALS_SCAN_KEYS_MAX {
            return Err(Reason::TooManyRequests.into());
        }
        Ok(looks)
    }

    /// What a refused write hears: one that is too large is told so, whatever alarm is raised, but
    /// not over the quota. Source: etcd looks at the quota, then at the size, and at alarms when it
    /// applies.
    fn size_first(&self, command: &Command, error: Error) -> Error {
        let is_too_large = self.is_too_large(command.encode().len());
        if is_too_large && !self.state.borrow().exceeds_quota(command) {
            return Reason::RequestTooLarge.into();
        }
        error
    }

    /// Measured as etcd does, so that the same request is too large here and there.
    fn is_too_large(&self, encoded_bytes: usize) -> bool {
        let size = encoded_bytes.saturating_sub(COMMAND_HEADER_SIZE) + PROPOSAL_OVERHEAD_BYTES;
        size > self.config.max_request_bytes
    }

    /// Refuses a compaction that has been: on a full disk each takes a place in the log from the
    /// one that gives space back.
    fn check_compaction(&self, command: &Command) -> Result<(), Error> {
        match command {
            Command::Compact(request)
                if Revision(request.revision) <= self.state.borrow().mvcc.compacted() =>
            {
                Err(Reason::Compacted.into())
            }
            _ => Ok(()),
        }
    }

    /// What this replica proposes for itself: it may use the reserve of the queue and waits as long
    /// as it takes.
    fn submit_own(&self, command: Command) -> Result<Receipt<ProposalResult>, Error> {
        let (promise, receipt) = receipt();
        let room = PROPOSALS_WAITING_MAX + PROPOSALS_RESERVED;
        self.enqueue((command, 0), (self.io.now(), NEVER), room, || promise)?;
        Ok(receipt)
    }

    fn enqueue(
        &self,
        (command, looks): (Command, u64),
        (queued, deadline): (MonoTime, MonoTime),
        room: usize,
        promise: impl FnOnce() -> Promise<ProposalResult>,
    ) -> Result<(), Error> {
        let mut queue = self.proposals.borrow_mut();
        if queue.len() >= room {
            return Err(Reason::TooManyRequests.into());
        }
        let encoded = command.encode();
        let is_own = deadline == NEVER;
        if !is_own && self.is_too_large(encoded.len()) {
            return Err(Reason::RequestTooLarge.into());
        }
        // A single one that is larger than all may be together is still taken, when its turn comes.
        let is_full = queue.bytes() > 0 && queue.bytes() + encoded.len() > PROPOSALS_BYTES_MAX;
        if !is_own && is_full {
            return Err(Reason::TooManyRequests.into());
        }
        let (bytes, promise) = (encoded.len(), promise());
        queue.push(Waiting {
            command,
            bytes,
            scan_keys: looks,
            encoded,
            promise,
            queued,
            deadline,
        });
        self.notify.notify();
        Ok(())
    }

    /// What the client of a write hears that is refused for `reason`. Over the quota it hears of
    /// that instead, and the alarm is raised: only an operator clears it. Source: etcd
    /// `v3rpc/quota.go`.
    pub fn rejection_reason(&self, command: &Command, reason: Reason) -> Reason {
        let state = self.state.borrow();
        if !state.exceeds_quota(command) {
            return reason;
        }
        let is_raised = state.alarms.no_space();
        drop(state);
        if !is_raised && !self.alarm_proposed.get() {
            // Nobody waits for it: the alarm shows in the state once it is applied.
            let alarm = self.submit_own(State::no_space_alarm(self.identity.member_id));
            self.alarm_proposed.set(alarm.is_ok());
        }
        Reason::NoSpace
    }

    /// Refuses what adds data when there is no room for it. Without room in the log no alarm is
    /// raised: service resumes by itself when space returns.
    fn check_space(&self, command: &Command) -> Result<(), Error> {
        let cost = cost_bytes(command);
        if cost == 0 {
            return self.state.borrow().admit(command).map_err(Error::from);
        }
        let state = self.state.borrow();
        if let Err(reason) = state.admit(command) {
            drop(state);
            return Err(self.rejection_reason(command, reason).into());
        }
        if frees_space(command) {
            return Ok(());
        }
        let bytes = usize::try_from(cost).unwrap_or(usize::MAX);
        let bytes = bytes.saturating_add(self.proposals.borrow().waiting_bytes);
        // Between turns the core is never borrowed.
        let checkpoint_bytes = state.checkpoint_bytes();
        match &self.core.borrow().wal {
            Some(wal) if self.has_room(wal, bytes, checkpoint_bytes) => Ok(()),
            Some(_) => {
                self.checkpoints.want_space(self.io.now());
                Err(Reason::NoSpace.into())
            }
            None => Err(Error::Stop),
        }
    }

    /// Whether the log takes `bytes` more and leaves room for the checkpoint that would follow.
    fn has_room(&self, wal: &Wal, bytes: usize, checkpoint_bytes: u64) -> bool {
        wal.reserve_checkpoint_space(checkpoint_bytes);
        wal.admits_write(bytes)
    }

    /// Waits until the state shows everything that was acknowledged anywhere before the call. For a
    /// sole voter that costs no I/O, and nothing at all between turns.
    ///
    /// Source: etcd linearizable reads; Raft thesis 6.4.
    ///
    /// # Errors
    /// `Retry(Timeout)` without a leader, `Stop`.
    pub async fn read_barrier(&self) -> Result<(), Error> {
        self.lifecycle.check()?;
        if self.can_read_locally() {
            return Ok(());
        }
        let receipt = self.reads.borrow_mut().register(self.io.now())?;
        self.notify.notify();
        receipt.await.unwrap_or(Err(Error::Stop))
    }

    /// Whether the state shows everything that was acknowledged anywhere: `read_barrier` would not
    /// wait.
    #[must_use]
    pub fn can_read_locally(&self) -> bool {
        let view = self.view.get();
        let alone = view.sole_voter && view.is_leader && view.commit_in_term;
        alone && view.applied >= view.commit && self.lifecycle.check().is_ok()
    }

    /// Whether the log's disk has kept a write for longer than a request may take. What is in
    /// memory can be read, and nothing can be written.
    #[must_use]
    pub fn is_wal_stalled(&self) -> bool {
        let core = self.core.borrow();
        let oldest = core.writes.front().map(|write| self.io.now().since(write.submitted));
        oldest.is_some_and(|age| age > self.config.request_timeout())
    }

    /// Waits until compacted history is removed: its space is free then.
    pub async fn history_removed(&self) {
        self.compaction.idle().await;
    }

    /// The state, between turns. The borrow must not live over an await.
    pub fn state(&self) -> Ref<'_, State> {
        self.state.borrow()
    }

    /// The hash of the store's records up to `revision` (0: the newest), taken in pieces between
    /// which others run.
    ///
    /// # Errors
    /// `FutureRevision`, `Compacted`. Source: contract 12.5, 12.6.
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

    /// Where this replica stands. Local, without I/O.
    #[must_use]
    pub fn status(&self) -> Status {
        let view = self.view.get();
        let state = self.state.borrow();
        let (core, queue) = (self.core.borrow(), self.proposals.borrow());
        Status {
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            term: view.term,
            leader: state.members.iter().find(|member| member.raft_id == view.leader).map(|m| m.id),
            is_leader: view.is_leader && view.commit_in_term,
            commit: view.commit,
            last: view.last,
            applied: view.applied,
            revision: state.mvcc.revision(),
            compacted: state.mvcc.compacted(),
            db_size_bytes: state.size_bytes(),
            keys_count: state.mvcc.keys_count(),
            proposals_waiting: queue.len(),
            proposals_failed: queue.failed,
            writes_in_flight: core.writes.len(),
            wal: core.wal.as_ref().map(Wal::gauges).unwrap_or_default(),
            failure: self.lifecycle.failure(),
        }
    }

    /// The current term. Cheap: every answer's header shows it.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.view.get().term
    }

    /// Whose store this is.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// How this replica was told to be.
    #[must_use]
    pub fn config(&self) -> &ReplicaConfig {
        &self.config
    }

    /// Calls `callback(from, to)` after each turn that changed the revision from `from` to `to` or
    /// compacted (then both may be equal), before any of the turn's proposers is answered. It runs
    /// on this shard outside all borrows, must not wait, and may read `state`.
    pub fn on_publish(&self, callback: impl Fn(Revision, Revision) + 'static) {
        self.hooks.borrow_mut().publish.push(Rc::new(Box::new(callback)));
    }

    /// Gives every observation of the stage clock to `observer`, on this shard.
    pub fn on_observe(&self, observer: impl Fn(&Observation) + 'static) {
        self.hooks.borrow_mut().observe = Some(Rc::new(Box::new(observer)));
    }

    /// Waits until this member stops because its log failed (W7); gives the cause. The process must
    /// then exit.
    pub async fn failed(&self) -> String {
        self.lifecycle.failed().await
    }

    /// One turn: everything that arrived since the last one passes every stage it can. Whether its
    /// time was over before that.
    fn turn(&self) -> bool {
        tracing::trace!(target: "path", "Replica::turn");
        let now = self.io.now();
        let outcome = {
            let mut core = self.core.borrow_mut();
            let core = &mut *core;
            self.check_log(core);
            if self.lifecycle.has_failed() {
                return false;
            }
            // Drain: what became durable, ticks, reads, and a batch of proposals.
            let (inputs, batch) = self.drain(core, now);
            // Step and append; again while the log answers at once.
            self.step_and_append(core, inputs, batch, now);
            // Apply what is durable and committed, in index order.
            let outcome = self.apply(core);
            self.refresh(core);
            outcome
        };
        // Publish, then reply. No borrow is held: callbacks and woken tasks read the state.
        self.publish(&outcome);
        self.reply(outcome);
        if let Some(cause) = self.lifecycle.failure() {
            // An entry that cannot be applied: what was applied before it is answered.
            self.stop(cause);
        }
        !self.core.borrow().to_apply.is_empty()
    }

    /// W7: a log that failed stops the member before it answers anybody again.
    fn check_log(&self, core: &Core) {
        if let Some(failure) = core.wal.as_ref().and_then(Wal::failure) {
            self.stop(failure.to_string());
        }
    }

    /// Stops for good: everybody who waits is told so.
    fn stop(&self, cause: String) {
        self.lifecycle.fail(cause);
        self.proposals.borrow_mut().fail_all(&Error::Stop);
        self.reads.borrow_mut().fail_all(&Error::Stop);
        self.drained.notify();
    }

    fn drain(&self, core: &mut Core, now: MonoTime) -> (Inputs, Vec<Waiting>) {
        let (reads, reads_forgotten) = self.reads.borrow_mut().take_unsent();
        let mut inputs = Inputs {
            persisted: self.newly_durable(core),
            applied: (core.applied > 0).then_some(core.applied),
            ticks: std::mem::take(&mut core.ticks),
            campaign: std::mem::take(&mut core.campaign),
            reads,
            reads_expired_up_to: reads_forgotten,
            ..Inputs::default()
        };
        let mut batch = Vec::new();
        if !core.node.is_leader() {
            return (inputs, batch);
        }
        let mut queue = self.proposals.borrow_mut();
        // R5: every proposal may take a revision.
        let mut room = self.revisions_left(core).saturating_sub(queue.in_flight());
        let (mut bytes, mut is_full) = (0, false);
        while room > 0 && bytes < TURN_BYTES_MAX && batch.len() < TURN_ENTRIES_MAX {
            let Some(place) = queue.next_fitting(|next| self.takes(core, bytes, next)) else {
                is_full = queue.has_waiting();
                break;
            };
            let mut waiting = queue.remove_waiting(place);
            if waiting.deadline <= now {
                queue.drop_expired(waiting, Reason::DeadlineExceeded);
                continue;
            }
            bytes += waiting.bytes + ENTRY_OVERHEAD_BYTES;
            room -= 1;
            // Given away whole: bytes that nobody shares go into the log without a copy.
            inputs.proposals.push(std::mem::take(&mut waiting.encoded));
            batch.push(waiting);
        }
        if queue.has_waiting() && room > 0 && !is_full {
            self.notify.notify();
        }
        (inputs, batch)
    }

    /// Whether the log has a place for one more proposal. What gives space back needs some itself:
    /// on a full disk it waits for the checkpoint, and the log tells when there is a place again.
    fn takes(&self, core: &Core, ahead: usize, next: &Waiting) -> bool {
        let Some(wal) = &core.wal else { return true };
        // A state that no checkpoint of its size finds room for must still become smaller.
        let kept = match &next.command {
            Command::Compact(_) => WAL_TAIL_RESERVE_BYTES / 4,
            note if frees_space(note) => WAL_TAIL_RESERVE_BYTES / 2,
            _ => WAL_TAIL_RESERVE_BYTES,
        };
        let takes = wal.has_capacity(ahead, next.bytes, kept);
        if !takes && !wal.admits_write(0) {
            self.checkpoints.force();
        }
        takes
    }

    fn step_and_append(
        &self,
        core: &mut Core,
        mut inputs: Inputs,
        mut batch: Vec<Waiting>,
        now: MonoTime,
    ) {
        for _ in 0..TURN_STEPS_MAX {
            let effects = core.node.step(inputs);
            self.note_proposed(core, &effects, std::mem::take(&mut batch), now);
            self.append(core, &effects, now);
            self.reads.borrow_mut().set_read_indexes(&effects.read_ready);
            let committed = effects.committed.into_iter();
            core.to_apply.extend(committed.map(|entry| Committed { entry, at: now }));
            let persisted = self.newly_durable(core);
            if persisted.is_none() && !effects.more {
                return;
            }
            inputs = Inputs { persisted, ..Inputs::default() };
        }
        self.notify.notify();
    }

    /// How many revisions may be given out before the next block is reserved.
    fn revisions_left(&self, core: &Core) -> usize {
        let Some(wal) = &core.wal else { return 0 };
        let left = wal.revision_ceiling().0 - self.state.borrow().mvcc.revision().0;
        if left < REVISIONS_RESERVED_BLOCK / 2 {
            self.ceiling_low.notify();
        }
        usize::try_from(left).unwrap_or(0)
    }

    /// Gives the batch its places in the log.
    fn note_proposed(&self, core: &Core, effects: &Effects, batch: Vec<Waiting>, now: MonoTime) {
        if batch.is_empty() {
            return;
        }
        let Some(first) = effects.proposed else {
            for waiting in batch {
                waiting.promise.fulfil(Err(Reason::ProposalDropped.into()));
            }
            return;
        };
        let term = core.node.term();
        let mut queue = self.proposals.borrow_mut();
        for (index, waiting) in (first..).zip(batch) {
            let times =
                StageTimes { queued: waiting.queued, proposed: now, ..StageTimes::default() };
            let Waiting { command, bytes, scan_keys: looks, promise, deadline, .. } = waiting;
            let promise = Some(promise);
            self.checkpoints.note_effort(looks);
            queue.push_in_flight(InFlight {
                index,
                term,
                command,
                bytes,
                scan_keys: looks,
                deadline,
                promise,
                times,
            });
        }
    }

    fn append(&self, core: &mut Core, effects: &Effects, now: MonoTime) {
        assert!(
            effects.send.is_empty() && effects.send_after_durable.messages.is_empty(),
            "a sole voter has nobody to write to"
        );
        assert!(effects.restore.is_none(), "nobody sends a sole voter a checkpoint");
        if !effects.must_write {
            return;
        }
        let Some(wal) = &core.wal else { return };
        let ticket = wal.append(storage::batch(&effects.append, core.node.hard_state()));
        core.writes.push_back(WalWrite { ticket, number: effects.number, submitted: now });
        let bytes: u64 = effects.append.iter().map(|entry| entry.data.len() as u64).sum();
        // However little is written, it takes a block.
        self.note_appended(wal, bytes.max(BLOCK_BYTES as u64));
    }

    /// The last step whose write completed since the last look.
    fn newly_durable(&self, core: &mut Core) -> Option<u64> {
        let wal = core.wal.as_ref()?;
        for took in wal.take_write_times() {
            self.observe(&Observation::Durable(took));
        }
        let durable = wal.durable();
        let mut number = None;
        while let Some(write) = core.writes.pop_front_if(|write| write.ticket <= durable) {
            number = Some(write.number);
        }
        number
    }

    fn refresh(&self, core: &mut Core) {
        let status = core.node.status();
        let sole_voter = core.node.is_sole_voter();
        let alone = core.node.is_alone();
        if alone {
            // Nobody will ever ask for these entries again.
            core.node.compact(core.applied);
        }
        if let Some(wal) = &core.wal {
            wal.set_has_followers(!alone);
        }
        let leads = status.role == Role::Leader;
        if leads && !self.view.get().is_leader {
            // Proposals waited for this.
            self.notify.notify();
        }
        self.view.set(View {
            term: status.term,
            leader: status.leader,
            commit: status.commit,
            last: status.last,
            applied: core.applied,
            applied_term: core.applied_term,
            is_leader: leads,
            sole_voter,
            commit_in_term: status.commit_in_term,
        });
    }

    fn publish(&self, outcome: &Outcome) {
        self.lead_leases();
        if !outcome.changed() {
            return;
        }
        let callbacks = self.hooks.borrow().publish.clone();
        for callback in callbacks {
            callback(outcome.from, outcome.to);
        }
    }

    fn reply(&self, outcome: Outcome) {
        let ready = self.reads.borrow_mut().take_applied(self.view.get().applied);
        for promise in ready {
            promise.fulfil(Ok(()));
        }
        for (promise, answer) in outcome.results {
            promise.fulfil(answer);
        }
        let queue = self.proposals.borrow();
        if queue.len() == 0 {
            self.drained.notify();
        }
    }

    fn observe(&self, observation: &Observation) {
        let observer = self.hooks.borrow().observe.clone();
        if let Some(observer) = observer {
            observer(observation);
        }
    }
}
