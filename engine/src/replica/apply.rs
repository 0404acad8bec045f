//! The apply stage of a turn: runs the committed entries against the state machine, in index order.
//!
//! The shard also serves requests, so the stage stops when its time is up, and the next turn
//! continues. A long entry, such as a delete of many keys, is applied in several slices.

use std::collections::VecDeque;
use std::time::Duration;

use ringbolt_consensus::Entry;
use ringbolt_io::MonoTime;

use super::Replica;
use super::cluster::{Hashes, log_lines};
use super::operations::Operations;
use super::proposals::{InFlight, Proposal, ProposalResult, Proposer};
use super::stage::{Observation, StageTimes, WriteTimes};
use super::turn::Core;
use crate::auth::Principal;
use crate::error::Error;
use crate::limits::{TIME_SLICE_URGENT_MAX, TURN_TIME_MAX, WHOLE_PATCHES_DIVISOR};
use crate::state::quota::cost_bytes;
use crate::state::{
    Applying, Budget, Command, Envelope, LogEntry, PatchedTxn, Reply, ReplyUse, Resolved,
    RollingHash, Rules, State,
};
use crate::types::{RaftIndex, Revision, Term};

/// What the apply stage remembers between turns. It describes one [`State`], so a snapshot that
/// replaces the state replaces all of this too.
pub(super) struct ApplyState {
    /// The index of the last applied entry.
    pub(super) index: u64,
    /// The term of that entry.
    pub(super) term: u64,
    /// The entries that are committed and not yet applied.
    pub(super) queue: VecDeque<Committed>,
    pub(super) hashes: Hashes,
    /// The revision before a snapshot that this turn has installed. Watchers continue from it.
    replaced_revision: Option<Revision>,
}

impl ApplyState {
    pub(super) fn of(state: &State) -> ApplyState {
        ApplyState {
            index: state.applied().0,
            term: state.applied_term().0,
            queue: VecDeque::new(),
            hashes: Hashes::default(),
            replaced_revision: None,
        }
    }

    /// For the `state` of a snapshot, which replaces a state at the revision `replaced`.
    pub(super) fn after_snapshot(state: &State, replaced: Revision) -> ApplyState {
        ApplyState { replaced_revision: Some(replaced), ..ApplyState::of(state) }
    }
}

/// The output of the apply stage, consumed by the publish and reply stages.
pub(super) struct Outcome {
    /// The store's revision before the stage; `to` is the one after it.
    pub(super) from: Revision,
    pub(super) to: Revision,
    pub(super) compacted: bool,
    /// Whether work is left that the next turn can do at once.
    pub(super) has_more: bool,
    /// The reply stage sets `published` in the times.
    pub(super) results: Vec<(Proposer, ProposalResult, WriteTimes)>,
}

/// A committed entry that is not applied yet.
pub(super) struct Committed {
    pub(super) entry: Entry,
    /// The start of the turn that committed the entry.
    pub(super) turn: MonoTime,
    /// When the entry was committed.
    pub(super) at: MonoTime,
    pub(super) begun: Option<Box<Begun>>,
}

/// The state of an entry that is partly applied, carried from one slice to the next.
pub(super) struct Begun {
    /// The decoded command. `None` if the command is taken from the entry's proposal instead.
    resolved: Option<Resolved>,
    took: Duration,
    paused: MonoTime,
}

/// How long a turn may apply entries. All writes wait for an entry that is partly applied, so that
/// entry gets as much time as the other tasks have had since its last slice.
fn time_max(begun: Option<&Begun>, now: MonoTime) -> Duration {
    begun.map_or(TURN_TIME_MAX, |it| {
        now.since(it.paused).clamp(TURN_TIME_MAX, TIME_SLICE_URGENT_MAX)
    })
}

/// Reports the stages of an applied proposal, and returns its proposer if that still waits.
#[inline]
fn complete(
    replica: &Replica,
    append_time: Option<Duration>,
    &Committed { turn, at, .. }: &Committed,
    InFlight { proposal, proposed, .. }: InFlight,
    applied: MonoTime,
) -> Option<(Proposer, WriteTimes)> {
    let (proposer, queued) = (proposal.promise?, proposal.queued);
    let stages = StageTimes { queued, proposed, durable: turn, applied };
    replica.observe(&Observation::Proposal(stages));
    let proposed = proposal.first_proposed;
    let durable = append_time.map_or(at, |took| at.min(proposed + took));
    Some((proposer, WriteTimes { proposed, durable, committed: at, published: at }))
}

/// Checks RP1 and RP5 after a stage that has moved the revision from `before` to `to`.
#[inline]
fn assert_applied_safely(core: &Core, has_applied: bool, before: Revision, to: Revision) {
    if has_applied {
        assert!(core.apply.index <= core.node.hard_state().commit, "RP1: commit first");
    }
    if let Some(wal) = core.wal.as_ref().filter(|_| to > before) {
        assert!(to <= wal.revision_ceiling(), "RP5: {to} is above the revision ceiling");
    }
}

impl Replica {
    /// Applies committed entries in index order, until the time is up. The next turn goes on.
    pub(super) fn apply(&self, core: &mut Core) -> Outcome {
        let mut state = self.state.borrow_mut();
        let before = state.mvcc.revision();
        let from = core.apply.replaced_revision.take().unwrap_or(before);
        let (compacted, is_alone) = (state.mvcc.compacted(), core.node.is_alone());
        let mut results =
            Vec::with_capacity(core.apply.queue.len().min(self.proposals.borrow().len()));
        let start = self.io.now();
        let (mut count, mut has_more, mut clock) = (0, false, start);
        let begun = core.apply.queue.front().and_then(|next| next.begun.as_deref());
        let (took, time_max) = (begun.map(|it| it.took), time_max(begun, start));
        while let Some(next) = core.apply.queue.front().filter(|_| state.is_loaded()) {
            if !is_alone && !self.is_below_ceiling(core, &state, &next.entry) {
                break;
            }
            let Some(mut next) = core.apply.queue.pop_front() else { break };
            let (index, term) = (next.entry.index, next.entry.term);
            assert_eq!(index, core.apply.index + 1, "RP2: in index order, each once");
            let (own, last_term) = ((self.identity.member_id, self.run), core.apply.term);
            let mut sent = self.proposals.borrow_mut().take_for(&next.entry, last_term, own);
            let proposal = sent.as_mut().map(|it| &mut it.proposal);
            match self.apply_entry(core, &mut state, &mut next, proposal, &mut clock) {
                Ok(Some(result)) => {
                    let append = core.append_times.of(index);
                    let proposer = sent.and_then(|it| complete(self, append, &next, it, clock));
                    results.extend(proposer.map(|(proposer, times)| (proposer, result, times)));
                }
                Ok(None) => {
                    self.proposals.borrow_mut().keep_in_flight(sent, index, term);
                    core.apply.queue.push_front(next);
                    has_more = clock.since(start) > time_max || self.config.slow_slices.is_some();
                    if has_more { break } else { continue }
                }
                Err(found) => {
                    self.lifecycle.fail_on_entry(RaftIndex(index), found);
                    core.apply.queue.push_front(next); // RP2: turns go on if the directory is gone.
                    break;
                }
            }
            (core.apply.index, core.apply.term) = (index, term);
            if !is_alone {
                core.apply.hashes.record(index, state.rolling_hash().value());
            }
            count += 1;
            // Stop after a long entry too: readers of a lease's keys wait until none is half done.
            if clock.since(start) > time_max || took.is_some() || core.members_changed {
                has_more = !core.apply.queue.is_empty();
                break;
            }
        }
        if has_more || core.members_changed {
            self.signals.turn.notify();
        }
        if count > 0 {
            let took = took.unwrap_or_default() + clock.since(start);
            self.observe(&Observation::Applied { count, took });
        }
        let compacted = compacted != state.mvcc.compacted();
        if compacted {
            self.compactor.start(state.stored_bytes());
        } else if count > 0 {
            self.compactor.on_applied(&state);
        }
        let to = state.mvcc.revision();
        assert_applied_safely(core, count > 0, before, to);
        Outcome { from, to, compacted, has_more, results }
    }

    /// RP5 on any member: whether applying `entry` stays below this member's revision ceiling. If
    /// not, a higher one is requested, and a turn follows when it is durable.
    fn is_below_ceiling(&self, core: &Core, state: &State, entry: &Entry) -> bool {
        let revision = Command::fence_revision(&entry.data).unwrap_or(state.mvcc.revision().next());
        let is_below = core.wal.as_ref().is_none_or(|wal| revision <= wal.revision_ceiling());
        if !is_below {
            self.signals.revision_needed.set(revision);
            self.signals.ceiling_low.notify();
        }
        is_below
    }

    /// Applies a slice of one entry and advances `clock`. Returns the result after the last slice,
    /// and an error if the entry is invalid.
    fn apply_entry(
        &self,
        core: &mut Core,
        state: &mut State,
        Committed { entry, begun, .. }: &mut Committed,
        mut proposal: Option<&mut Proposal>,
        clock: &mut MonoTime,
    ) -> Result<Option<ProposalResult>, String> {
        if let Some(known) = proposal.as_mut().and_then(|proposal| proposal.known.take()) {
            state.mvcc.offer(*known);
        }
        let (mut resolved, mut took) = (None, Duration::ZERO);
        if let Some(begun) = begun.take() {
            (resolved, took) = (begun.resolved, begun.took);
        }
        let is_awaited = proposal.as_ref().is_some_and(|it| it.promise.is_some());
        let reply = if is_awaited { ReplyUse::Sent } else { ReplyUse::Dropped };
        let (index, term) = (RaftIndex(entry.index), Term(entry.term));
        let own = proposal.as_deref().filter(|it| it.has_effect_of(&entry.data));
        let applying = match (own, &mut resolved) {
            (_, Some(resolved)) => resolved.at(index, term, reply),
            (Some(Proposal { command, principal, .. }), None) => {
                Applying { index, term, command, principal, rules: Rules::Native, reply }
            }
            (None, slot) => {
                let logged = LogEntry::decode_valid(entry.data.clone())?;
                slot.insert(state.resolve(logged)?).at(index, term, reply)
            }
        };
        let (command, is_patched) = (applying.command, PatchedTxn::is_in(&entry.data));
        if is_patched {
            // With sharing off, expanding every patch could take many times the peers' memory.
            state.mvcc.share_from(self.config.whole_bytes_max() / WHOLE_PATCHES_DIVISOR);
        }
        if matches!(command, Command::Fence { .. } | Command::History { .. }) {
            // Backups need this position, because their pruning keeps the state before the entry.
            self.remember_position(state);
        }
        let is_revoke = matches!(command, Command::LeaseRevoke(_));
        let keys = is_revoke.then(|| state.mvcc.keys_count());
        let is_unseeded = state.rolling_hash() == RollingHash::UNSEEDED;
        let budget = self.config.slow_slices.map_or(Budget::APPLY, |_| Budget::LEAST);
        let result = state.apply_slice(&applying, budget);
        state.mvcc.set_sharing(self.config.shares_values);
        let now = self.io.now();
        took += now.since(std::mem::replace(clock, now));
        let Some(result) = result else {
            *begun = Some(Box::new(Begun { resolved, took, paused: now }));
            return Ok(None);
        };
        // Until a store from etcd has a rolling hash, native entries change the members' version.
        core.members_changed |= is_unseeded && applying.rules == Rules::Native;
        self.follow_mixed(core, state);
        if is_patched {
            self.patched_entries.update(|count| count + 1);
            self.checkpointer.add_patch_cost(cost_bytes(command));
        }
        if let Some(name) = command.apply_name() {
            let revoked = keys.map_or(0, |before| before - state.mvcc.keys_count());
            let operations = Operations::of(&applying, &result, revoked);
            self.observe(&Observation::Entry { name, success: result.is_ok(), operations, took });
        }
        if let Ok(reply) = &result {
            self.on_applied(core, entry, &applying, reply);
            if let Some(memory) = &self.memory {
                memory.on_applied(cost_bytes(command));
            }
        }
        Ok(Some(result.map_err(Error::from)))
    }

    fn on_applied(&self, core: &mut Core, entry: &Entry, applying: &Applying<'_>, reply: &Reply) {
        let command = applying.command;
        match command {
            Command::LeaseGrant(_) | Command::LeaseRevoke(_) => {
                self.lessor.borrow_mut().on_applied(command, reply);
            }
            Command::Auth(change) => {
                // A login through etcd has no timestamp. It counts as new, unless this member is
                // still catching up after its start, in which case it counts as old.
                let now_ns = if self.lifecycle.check().is_ok() { self.io.wall().0 } else { 0 };
                let proposed_ns = Envelope::of(&entry.data).map_or(now_ns, |it| it.time_ns);
                let age = Duration::from_nanos(self.io.wall().0.saturating_sub(proposed_ns));
                let Reply::Auth(index) = *reply else { return };
                let position = (Term(entry.term), index);
                self.tokens.borrow_mut().on_applied(position, change, age, self.io.now());
            }
            Command::History { .. } => core.history_changed = true,
            Command::Keyspace(_) => self.cluster.network.siblings.changed.notify(),
            Command::Alarm(request) => {
                // A start replays old alarms, which are no news.
                if self.lifecycle.check().is_ok() {
                    log_lines::alarm(&self.config.cluster.keyspace, request, reply);
                }
                self.is_alarm_pending.set(false);
                let run = Envelope::of(&entry.data).map(|envelope| envelope.run);
                if run != Some(self.run) || *applying.principal != Principal::Server {
                    self.space_alarm.on_foreign(command);
                }
            }
            Command::Membership(_)
            | Command::MemberList(_)
            | Command::MemberChange(_)
            | Command::MemberAttributes { .. } => core.members_changed = true,
            _ => {}
        }
    }
}
