//! The replica's loop. One pass, a *turn*, runs drain, step, append, apply, publish and reply.
//!
//! A turn is synchronous and never waits for the disk. It appends a batch, and a later turn applies
//! that batch once the WAL reports it durable. All proposals drained in one turn share one Raft
//! step and one WAL append (group commit).

use std::collections::VecDeque;

use ringbolt_consensus::{DeferredMessages, Effects, Entry, Inputs, Node, Role};
use ringbolt_io::MonoTime;
use ringbolt_io::planted::{self, Planted};

use super::Replica;
use super::apply::{ApplyState, Committed, Outcome};
use super::cluster::Offer;
use super::disk::latency::Recent;
use super::proposals::{Batch, Proposal};
use super::stage::{AppendTimes, Observation, WriteTimes};
use crate::error::Error;
use crate::limits::{DEFERRED_STEPS_MAX, REVISIONS_RESERVED_BLOCK, TURN_STEPS_MAX};
use crate::state::quota::adds_data;
use crate::state::{Command, State};
use crate::store::storage;
use crate::types::{LeaseId, Revision};
use crate::wal::{BLOCK_BYTES, Ticket, Wal};

/// The Raft node, the WAL and the entries between them. A turn borrows it mutably.
pub(super) struct Core {
    pub(super) node: Node,
    /// `None` after `close`.
    pub(super) wal: Option<Wal>,
    /// WAL appends that are not durable yet, oldest first.
    pub(super) writes: VecDeque<WalWrite>,
    /// The WAL's latency for each unapplied entry. Kept only with peers: without them an entry is
    /// committed as soon as it is durable.
    pub(super) append_times: AppendTimes,
    pub(super) write_times: Recent,
    pub(super) apply: ApplyState,
    /// Raft ticks since the last turn.
    pub(super) ticks: u32,
    /// Whether the next turn starts an election.
    pub(super) campaign: bool,
    /// Messages that wait for a WAL write, oldest first.
    pub(super) deferred: VecDeque<DeferredMessages>,
    /// Sequences of old entries that were read from the WAL for followers.
    pub(super) fetched: Vec<Vec<Entry>>,
    pub(super) snapshot_offer: Option<Offer>,
    /// Set if this turn has applied a change to the member list.
    pub(super) members_changed: bool,
    /// Set if this turn may have changed the state's history id.
    pub(super) history_changed: bool,
}

impl Core {
    pub(super) fn new(node: Node, wal: Wal, state: &State) -> Core {
        Core {
            campaign: node.is_sole_voter(),
            node,
            wal: Some(wal),
            writes: VecDeque::new(),
            append_times: AppendTimes::default(),
            write_times: Recent::default(),
            apply: ApplyState::of(state),
            ticks: 0,
            deferred: VecDeque::new(),
            fetched: Vec::new(),
            snapshot_offer: None,
            members_changed: false,
            history_changed: false,
        }
    }
}

/// The WAL append of one Raft step.
pub(super) struct WalWrite {
    ticket: Ticket,
    /// The step's `Effects::number`.
    number: u64,
    /// The index of its last entry, if it has entries.
    last: Option<u64>,
    pub(super) submitted: MonoTime,
}

/// A copy of the Raft status that can be read without borrowing `Core`. Each turn refreshes it.
#[derive(Clone, Copy, Default)]
pub(super) struct View {
    pub(super) term: u64,
    pub(super) leader: u64,
    pub(super) commit: u64,
    pub(super) last: u64,
    pub(super) applied: u64,
    pub(super) applied_term: u64,
    /// The last entry that another member, or an earlier process of this one, may have applied.
    pub(super) last_shared: u64,
    pub(super) is_leader: bool,
    pub(super) is_alone: bool,
    pub(super) is_learner: bool,
    pub(super) is_recovering: bool,
    pub(super) sole_voter: bool,
    pub(super) commit_in_term: bool,
}

/// Whether a follower may apply `command` before the leader. The other commands change what a
/// member admits without a read index, such as alarms and permissions, and clients expect the
/// leader to know of them.
fn may_commit_at_follower(command: &Command) -> bool {
    use Command::{DeleteRange, LeaseGrant, LeaseRevoke, Put, Txn};
    matches!(command, Put(_) | DeleteRange(_) | Txn(_) | LeaseGrant(_) | LeaseRevoke(_))
}

impl Replica {
    /// Runs one turn. Returns true if it has left work to the next.
    pub(super) fn turn(&self) -> bool {
        tracing::trace!(target: "path", "Replica::turn");
        let now = self.io.now();
        let mut outcome = {
            let mut core = self.core.borrow_mut();
            let core = &mut *core;
            // W7: after a WAL failure the member stops before it acknowledges anything else.
            if let Some(failure) = core.wal.as_ref().and_then(Wal::failure)
                && !self.lifecycle.is_gone()
            {
                if !self.directory.may_explain(&failure) {
                    self.lifecycle.fail_in_log(failure.to_string());
                    self.stop(failure.to_string());
                }
                return false;
            }
            if self.lifecycle.has_failed() {
                return false;
            }
            // Drain: completed WAL writes, ticks, reads, the peers' frames, and a batch of
            // proposals.
            let (inputs, batch) = self.drain(core, now);
            // Step Raft and append its entries to the WAL.
            self.step_and_append(core, inputs, batch, now);
            // Apply the entries that are durable and committed, in index order.
            let outcome = self.apply(core);
            if let Some(memory) = &self.memory {
                let checked = memory.after_apply(&mut self.state.borrow_mut());
                checked.unwrap_or_else(|shortage| self.on_memory_shortage(memory, shortage));
            }
            self.refresh(core, now);
            outcome
        };
        // Publish, then reply. No borrow is held, because the callbacks read the state.
        self.publish(&mut outcome);
        let has_more = outcome.has_more;
        self.reply(outcome);
        if let Some(cause) = self.lifecycle.failure() {
            // An entry could not be applied. The entries before it were acknowledged above.
            self.stop(cause);
        }
        has_more
    }

    /// Stops permanently and fails all pending proposals and reads.
    pub(super) fn stop(&self, cause: String) {
        self.lifecycle.fail(cause);
        self.cluster.network.disconnect_all();
        self.proposals.borrow_mut().fail_all(&Error::Stop);
        self.reads.borrow_mut().fail_all(&Error::Stop);
        self.signals.drained.notify();
    }

    /// Collects the inputs of the next Raft step, and the proposals whose payloads they contain.
    fn drain(&self, core: &mut Core, now: MonoTime) -> (Inputs, Vec<Proposal>) {
        let (reads, reads_expired_up_to) = self.reads.borrow_mut().take_unsent();
        let mut inputs = Inputs {
            persisted: self.newly_durable(core, || now),
            applied: (core.apply.index > 0).then_some(core.apply.index),
            ticks: std::mem::take(&mut core.ticks),
            campaign: std::mem::take(&mut core.campaign),
            reads,
            reads_expired_up_to,
            ..Inputs::default()
        };
        if self.cluster.network.has_events() || !core.node.is_alone() {
            self.receive(core, &mut inputs, now);
            inputs.fetched = core.fetched.pop().unwrap_or_default();
            inputs.messages.extend(core.snapshot_offer.as_ref().map(|offer| offer.message.clone()));
        }
        // Each entry may consume one revision, so take no more proposals than fit below the
        // revision ceiling (RP5).
        let unapplied = self.view.get().last.saturating_sub(core.apply.index);
        let unapplied = usize::try_from(unapplied).unwrap_or(usize::MAX);
        let count_max = self.revisions_left(core).saturating_sub(unapplied);
        if !core.node.accepts_proposals() {
            return (inputs, Vec::new());
        }
        let space = core.wal.as_ref().map(|wal| self.space(wal));
        if let Some(space) = space.filter(|it| it.disk.borrow().is_blocked()) {
            // Sample the space now. The waiting writes may use up new space before a tick sees that
            // the shortage has ended.
            space.update(now, self.proposals.borrow().first());
        }
        let sent_bytes = self.proposals.borrow().in_flight_bytes();
        let growth_max = space
            .filter(|_| self.proposals.borrow().has_waiting())
            .map_or(0, |it| it.reserve(&self.state.borrow(), sent_bytes));
        let fits = |batch_bytes, next: &Proposal| {
            space.is_none_or(|it| {
                let ahead = sent_bytes + batch_bytes;
                let is_taken = batch_bytes as u64 <= growth_max
                    && self.cluster.health.quorum_takes(it.wal, ahead, next.bytes);
                (is_taken || !adds_data(&next.command)) && it.fits(&self.state, batch_bytes, next)
            })
        };
        let batch = self.proposals.borrow_mut().take_batch(now, count_max, fits);
        let Batch { mut proposals, payloads, has_more } = batch;
        if has_more {
            self.signals.turn.notify();
        }
        inputs.proposals = payloads;
        if let Some(change) = self.next_change(core) {
            inputs.change = Some(change.encoded.clone());
            proposals.push(change);
        }
        (inputs, proposals)
    }

    /// The number of revisions left below the ceiling. Requests the next block when half a block is
    /// left.
    fn revisions_left(&self, core: &Core) -> usize {
        let Some(wal) = &core.wal else { return 0 };
        let left = wal.revision_ceiling().0 - self.state.borrow().mvcc.revision().0;
        if left < REVISIONS_RESERVED_BLOCK / 2 {
            self.signals.ceiling_low.notify();
        }
        usize::try_from(left).unwrap_or(0)
    }

    /// Steps Raft again as long as it has more work or a WAL append completes immediately.
    fn step_and_append(
        &self,
        core: &mut Core,
        mut inputs: Inputs,
        mut batch: Vec<Proposal>,
        now: MonoTime,
    ) {
        // Unlike `now`, this advances when an append completes within the turn.
        let mut clock = now;
        for step in 1.. {
            if planted::is(Planted::CommitBeforeQuorum) {
                core.node.planted_commit_alone();
            }
            if planted::is(Planted::AnyAskerConfirms) {
                core.node.planted_trust_any_asker();
            }
            if planted::is(Planted::ReadIgnoresAnnouncements) {
                core.node.planted_forget_announcements();
            }
            let mut effects = core.node.step(inputs);
            self.settle_offer(core, effects.restore.is_some());
            if !effects.send.is_empty() {
                self.send_messages(core, std::mem::take(&mut effects.send));
            }
            let deferred = std::mem::take(&mut effects.send_after_durable);
            if !deferred.messages.is_empty() && core.deferred.len() < DEFERRED_STEPS_MAX {
                core.deferred.push_back(deferred);
            }
            self.track_proposed(core, &effects, std::mem::take(&mut batch), now);
            self.append(core, &effects, now);
            self.reads.borrow_mut().set_read_indexes(&effects.read_ready);
            let committed = |entry| Committed { entry, turn: now, at: clock, begun: None };
            core.apply.queue.extend(effects.committed.into_iter().map(committed));
            if step == TURN_STEPS_MAX {
                break;
            }
            let persisted = self.newly_durable(core, || {
                clock = self.io.now();
                clock
            });
            if persisted.is_none() && !effects.more {
                return;
            }
            inputs = Inputs { persisted, ..Inputs::default() };
        }
        self.signals.turn.notify();
    }

    /// Records the log index that Raft assigned to each proposal, and takes back those that it
    /// dropped because the step has deposed this member. A membership change is the last.
    fn track_proposed(
        &self,
        core: &mut Core,
        effects: &Effects,
        batch: Vec<Proposal>,
        now: MonoTime,
    ) {
        let term = core.node.term();
        let mut proposals = self.proposals.borrow_mut();
        for (offset, waiting) in (0..).zip(batch) {
            let index = match waiting.command.is_change() {
                true => effects.change_proposed,
                false => effects.proposed.map(|first| first + offset),
            };
            self.checkpointer.add_scan_cost(waiting.scan_keys);
            if let (Some(index), Command::LeaseRevoke(revoke)) = (index, &waiting.command) {
                self.lessor.borrow_mut().on_revoke_proposed(LeaseId(revoke.id), index);
            }
            if let Some(index) = index.filter(|_| !may_commit_at_follower(&waiting.command)) {
                core.node.withhold(index);
            }
            match index {
                Some(index) => proposals.push_in_flight(waiting, index, term, now),
                None => proposals.put_back(waiting),
            }
        }
    }

    fn append(&self, core: &mut Core, effects: &Effects, now: MonoTime) {
        if !effects.must_write {
            return;
        }
        let Some(wal) = &core.wal else { return };
        let ticket = wal.append(storage::batch(&effects.append, core.node.hard_state()));
        if self.cluster.record.get().history.is_none()
            && self.cluster.histories.borrow_mut().note_appended(&effects.append)
        {
            self.send_status(core);
        }
        let last = effects.append.last().map(|entry| entry.index);
        core.writes.push_back(WalWrite { ticket, number: effects.number, last, submitted: now });
        let bytes: u64 = effects.append.iter().map(|entry| entry.data.len() as u64).sum();
        // Even the smallest write occupies a whole block.
        self.checkpointer.on_append(self.store(wal), bytes.max(BLOCK_BYTES as u64));
        if self.log_readers.note_append(bytes) {
            self.take_position();
        }
    }

    /// The number of the last Raft step that has become durable since the previous call, if any.
    /// `clock` is read only if there is one.
    fn newly_durable(&self, core: &mut Core, mut clock: impl FnMut() -> MonoTime) -> Option<u64> {
        // Once the directory is gone, no write counts as durable, not even one that was in flight
        // (GO1).
        let wal = core.wal.as_ref().filter(|_| !self.lifecycle.is_gone())?;
        for took in wal.take_write_times() {
            self.observe(&Observation::Durable(took));
        }
        let durable = wal.durable();
        let mut number = None;
        while let Some(write) = core.writes.pop_front_if(|write| write.ticket <= durable) {
            number = Some(write.number);
            let took = clock().since(write.submitted);
            if let Some(last) = write.last.filter(|_| !core.node.is_alone()) {
                core.append_times.push(last, took);
                core.write_times.push(took);
            }
        }
        while let Some(deferred) = core.deferred.pop_front_if(|it| Some(it.after) <= number) {
            self.send_messages(core, deferred.messages);
        }
        number
    }

    /// Updates the `View`, trims the in-memory Raft log, and acts on a change of role.
    fn refresh(&self, core: &mut Core, now: MonoTime) {
        if std::mem::take(&mut core.members_changed) {
            let members = self.state.borrow().members.clone();
            self.learn_members(core, &members);
        }
        if std::mem::take(&mut core.history_changed) {
            self.on_history(core);
        }
        let (status, is_alone) = (core.node.status(), core.node.is_alone());
        let is_leader = status.role == Role::Leader;
        let before = self.view.get();
        let stays_alone = is_alone && before.is_alone && before.term == status.term;
        self.view.set(View {
            last_shared: if stays_alone { before.last_shared } else { status.last },
            term: status.term,
            leader: status.leader,
            commit: status.commit,
            last: status.last,
            applied: core.apply.index,
            applied_term: core.apply.term,
            is_leader,
            is_alone,
            is_learner: core.node.membership().learners.contains(&self.identity.member_id.0),
            is_recovering: core.node.is_recovering(),
            sole_voter: core.node.is_sole_voter(),
            commit_in_term: status.commit_in_term,
        });
        if let Some(wal) = &core.wal {
            wal.set_has_followers(!is_alone);
        }
        if before.is_leader && (!is_leader || before.term != status.term) {
            self.proposals.borrow_mut().end_term();
            self.checkpointer.retain_from(None);
        }
        if stays_alone {
            // There is no follower that could need the applied entries.
            core.node.compact(core.apply.index, 0);
        } else {
            self.refresh_peers(core, before);
        }
        self.retry_lost();
        if !self.proposals.borrow().has_waiting() {
            return;
        }
        if !is_leader {
            return self.forward(now);
        }
        // Proposals may have queued up during an election, a transfer, a change or a shortage.
        let has_change = self.proposals.borrow().has_change() && self.is_ready_for_change(core);
        let has_room = self.cluster.health.is_quorum_short() && core.apply.index > before.applied;
        if has_change || has_room || !before.is_leader {
            self.signals.turn.notify();
        }
    }

    fn publish(&self, outcome: &mut Outcome) {
        if self.lessor.borrow_mut().end_turn(self.view.get(), &self.state.borrow()) {
            outcome.has_more = true;
            self.signals.turn.notify();
        }
        if self.cluster.members_changed.take() {
            self.send_status(&self.core.borrow());
            self.tell_siblings();
        }
        if outcome.from != outcome.to || outcome.compacted {
            self.call_publish_hooks(outcome.from, outcome.to);
        }
    }

    pub(super) fn call_publish_hooks(&self, from: Revision, to: Revision) {
        let callbacks = self.hooks.borrow().publish.clone();
        callbacks.iter().for_each(|callback| callback(from, to));
    }

    fn reply(&self, outcome: Outcome) {
        assert_eq!(self.view.get().applied, self.state.borrow().applied().0, "RP1: applied first");
        let readable = if self.state.borrow().is_loaded() { self.view.get().applied } else { 0 };
        let is_applying = self.state.borrow().is_applying();
        let ready = self.reads.borrow_mut().take_applied(readable, is_applying);
        for promise in ready {
            promise.fulfil(Ok(()));
        }
        if !outcome.results.is_empty() {
            let published = self.io.now();
            for (proposer, result, times) in outcome.results {
                proposer.fulfil(result, WriteTimes { published, ..times });
            }
        }
        self.signals.room.notify();
        if self.proposals.borrow().len() == 0 {
            self.signals.drained.notify();
        }
    }
}
