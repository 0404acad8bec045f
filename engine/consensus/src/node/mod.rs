//! The wrapper around raft-rs. This folder is the only place that uses its `RawNode`.
//!
//! This file has `Node::step`. `receive` checks and processes messages, and `peers` has the
//! operations on membership, followers and leadership. `reads` and `confirmations` find read
//! indexes, `shortcuts` saves round trips where `backlog` allows it, and `probes` trims repeated
//! appends.

mod backlog;
mod confirmations;
mod peers;
mod probes;
mod reads;
mod receive;
mod shortcuts;

use std::collections::BTreeMap;

use bytes::Bytes;
use prost_raft::Message as _;
use raft::eraftpb::{self, ConfChangeSingle, ConfChangeV2, EntryType, MessageType};
use raft::{Raft, RawNode, Ready, StateRole};

use crate::election::Backoff;
use crate::limits::{COMMITTED_BYTES_MAX, MESSAGE_BYTES_MAX, MESSAGES_IN_FLIGHT_MAX};
use crate::log::{RaftLog, from_raft};
use crate::logger;
use crate::message::{Message, MessageKind};
use crate::read_index::ReadIndexQueue;
use crate::recovery::{Permit, Recovery};
use crate::types::{
    Config, DeferredMessages, Effects, HardState, Inputs, Membership, Role, Status, Stored,
};

/// The Raft state machine of one member. It stays on its replica's shard. A step never blocks, and
/// its only source of randomness is `Config::seed`.
pub struct Node {
    raw: RawNode<RaftLog>,
    config: Config,
    membership: Membership,
    random: u64,
    backoff: Backoff,
    /// The ticks so far, and the tick in which each peer was last heard by this member as leader.
    ticks: u64,
    heard: BTreeMap<u64, u64>,
    reads: ReadIndexQueue,
    confirmations: confirmations::Confirmations,
    /// `Effects::read_ready` of the current step.
    read_ready: Vec<(u64, u64)>,
    shortcuts: shortcuts::Shortcuts,
    recent_ends: backlog::RecentEnds,
    probes: probes::Probes,
    /// Step numbers: the last step that had to be written, the last one that changed the term or
    /// vote, and the last one that is durable.
    written: u64,
    voted: u64,
    persisted: u64,
    /// The (term, vote) most recently returned for writing.
    vote: (u64, u64),
    /// The caller's applied index. raft-rs may be told only once that index is durable.
    applied: u64,
    recovery: Recovery,
    /// The fence: an entry that jumps the revision ahead because committed entries may be lost. It
    /// is a new leader's first entry if `needs_fence` is set (CN7).
    fence: Option<Bytes>,
    needs_fence: bool,
    /// The payload of a new leader's first entry when no fence is needed.
    first_entry: Bytes,
    /// How many membership changes Raft already uses that the state machine has not applied yet.
    changes_behind: u64,
    /// The last term in which this member was elected.
    led_term: u64,
    /// For each follower that recovers lost state in `led_term`: the id of its process, and the
    /// index up to which it must catch up before it may vote again.
    targets: BTreeMap<u64, (u64, u64)>,
    /// A `TimeoutNow` that waits for this member's writes to become durable (CN3).
    timeout_now: Option<Message>,
    /// Set once this member must never campaign again.
    is_retired: bool,
    /// Set if a leader's log contradicts an entry that is committed here.
    has_diverged: bool,
    /// Messages that this wrapper makes itself, not raft-rs. They leave at the end of a step.
    outbox: Vec<Message>,
    /// The commit index that the followers were last told.
    notified: u64,
    has_commit_notices: bool,
    /// The term and leader at the previous step. A change abandons the `ReadIndex` requests in
    /// flight.
    term_and_leader: (u64, u64),
    /// The payloads of the entries that raft-rs was given in this step (CL3), as runs of (first
    /// index, term, payloads).
    payloads: Vec<(u64, u64, Vec<Bytes>)>,
}

impl Node {
    /// Creates a node from the recovered state.
    ///
    /// # Errors
    /// raft-rs rejects the configuration. The caller refuses to start.
    pub fn new(config: Config, stored: Stored) -> Result<Node, String> {
        let last = stored.entries.last().map_or(stored.base.0, |entry| entry.index);
        let mut hard_state = stored.hard_state;
        hard_state.commit = hard_state.commit.clamp(stored.base.0, last);
        hard_state.term = hard_state.term.max(stored.base.1);
        if let Some(entry) = stored.entries.last() {
            hard_state.term = hard_state.term.max(entry.term);
        }
        let log = RaftLog::new(&stored, hard_state);
        let raft = raft_config(&config, stored.base.0);
        let raw = RawNode::new(&raft, log, &logger::silent()).map_err(|error| error.to_string())?;
        Ok(Node {
            raw,
            random: config.seed,
            membership: stored.membership,
            recovery: Recovery::new(config.id, stored.loss, stored.lost_up_to),
            backoff: Backoff::new(config.election_ticks, hard_state.term),
            ticks: 0,
            heard: BTreeMap::new(),
            config,
            reads: ReadIndexQueue::default(),
            confirmations: confirmations::Confirmations::default(),
            read_ready: Vec::new(),
            shortcuts: shortcuts::Shortcuts::default(),
            recent_ends: backlog::RecentEnds::default(),
            probes: probes::Probes::default(),
            written: 0,
            voted: 0,
            persisted: 0,
            vote: (hard_state.term, hard_state.vote),
            applied: stored.base.0,
            fence: None,
            needs_fence: false,
            first_entry: Bytes::new(),
            changes_behind: 0,
            led_term: 0,
            targets: BTreeMap::new(),
            timeout_now: None,
            is_retired: false,
            has_diverged: false,
            outbox: Vec::new(),
            notified: 0,
            has_commit_notices: true,
            term_and_leader: (0, 0),
            payloads: Vec::new(),
        })
    }

    /// Processes `inputs` and returns the work for the caller. The order is: persisted and applied
    /// indexes, messages, ticks, campaign, proposals, reads.
    pub fn step(&mut self, inputs: Inputs) -> Effects {
        tracing::trace!(target: "path", "Node::step");
        let mut effects = Effects::default();
        if let Some(number) = inputs.persisted {
            self.persist(number);
        }
        self.advance_applied(inputs.applied);
        if let Some(message) = self.timeout_now.take() {
            self.receive(message);
        }
        for message in inputs.messages {
            self.receive(message);
        }
        if self.takes_shortcuts() {
            self.shortcuts.commit_announced(&mut self.raw.raft);
        }
        if !inputs.fetched.is_empty() {
            self.send_fetched(inputs.fetched);
        }
        for _ in 0..inputs.ticks {
            self.tick();
        }
        if inputs.campaign && !self.backoff.is_slow_election() && self.prepare_campaign() {
            // Pre-Vote keeps one broken connection from deposing a healthy leader. An error only
            // means that raft-rs declined to campaign.
            self.raw.raft.pre_vote = true;
            let _ = self.raw.campaign();
            self.raw.raft.pre_vote = self.config.pre_vote;
            self.note_election();
        }
        effects.proposed = self.propose(inputs.proposals);
        effects.change_proposed = inputs.change.and_then(|change| self.propose_change(change));
        drop(self.reads.take_up_to(inputs.reads_expired_up_to));
        self.reads.push(inputs.reads);
        self.request_read_index();
        self.confirm_reads();
        effects.read_ready = std::mem::take(&mut self.read_ready);
        if self.raw.has_ready() {
            let ready = self.raw.ready();
            self.take_ready(ready, &mut effects);
        }
        self.payloads.clear();
        if !self.is_alone() || !self.outbox.is_empty() {
            self.finish_step(&mut effects);
        }
        effects.more = self.raw.has_ready();
        effects
    }

    /// The membership that Raft uses.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Whether this member is the only voter. There may be learners.
    #[must_use]
    pub fn is_sole_voter(&self) -> bool {
        self.membership.is_sole_voter(self.config.id)
    }

    /// Whether this member is the only one, with no learners either.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.membership.is_alone(self.config.id)
    }

    /// Drops entries up to `index` from memory, but none that is not applied, as long as more than
    /// `bytes_kept` remain. A follower that needs them shows up in `needs`.
    pub fn compact(&mut self, index: u64, bytes_kept: u64) {
        let applied = self.raw.raft.raft_log.applied;
        self.raw.mut_store().compact(index.min(applied), bytes_kept);
    }

    /// Records that the entries up to `index` cannot be read from the WAL. A follower that needs
    /// them then needs a snapshot.
    pub fn forget(&mut self, index: u64) {
        self.raw.mut_store().forget(index);
    }

    /// The size of the entries in memory.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.raw.store().bytes()
    }

    /// The term, vote and commit index to store with the next WAL write.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        let state = self.raw.raft.hard_state();
        HardState { term: state.term, vote: state.vote, commit: state.commit }
    }

    /// Whether this member is the leader. Cheaper than `status`.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// The current term. Cheaper than `status`.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// The role, term and log positions of this node.
    #[must_use]
    pub fn status(&self) -> Status {
        let raft = &self.raw.raft;
        let role = match raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::PreCandidate => Role::PreCandidate,
            StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        };
        Status {
            role,
            term: raft.term,
            leader: raft.leader_id,
            commit: raft.raft_log.committed,
            last: raft.raft_log.last_index(),
            persisted: raft.raft_log.persisted,
            commit_in_term: raft.commit_to_current_term(),
        }
    }

    fn persist(&mut self, number: u64) {
        assert!(number <= self.written, "step {number} was never written (last {})", self.written);
        assert!(number >= self.persisted, "step {number} after {}", self.persisted);
        self.persisted = number;
        self.raw.on_persist_ready(number);
    }

    fn advance_applied(&mut self, applied: Option<u64>) {
        self.applied = self.applied.max(applied.unwrap_or(0));
        let log = &self.raw.raft.raft_log;
        // raft-rs must not be told an applied index that is not durable. That can occur because a
        // snapshot is applied before its WAL record is durable.
        if self.applied > log.applied && self.applied <= log.persisted {
            self.raw.advance_apply_to(self.applied);
        }
    }

    fn tick(&mut self) {
        self.reads.tick();
        self.confirmations.repeat();
        self.recent_ends.tick(self.raw.store(), self.config.election_ticks);
        self.ticks += 1;
        let (raft, term) = (&self.raw.raft, self.term());
        if self.is_leader() || (raft.leader_id != 0 && raft.election_elapsed == 0) {
            self.backoff.reset(term);
        }
        let is_due = self.backoff.tick(term, self.voted <= self.persisted, self.random_for(!term));
        let is_timed = self.is_leader() || (is_due && self.prepare_campaign());
        if !is_timed {
            // A member that cannot campaign must still notice that its leader is gone.
            let raft = &mut self.raw.raft;
            raft.election_elapsed = (raft.election_elapsed + 1).min(self.config.election_ticks);
            if raft.election_elapsed == self.config.election_ticks {
                raft.leader_id = 0;
            }
            return;
        }
        // raft-rs draws its own timeouts from the system, so replace them (CN6).
        let ticks = self.config.election_ticks as u64;
        let spread = self.random_for(self.term()) % ticks.div_ceil(2);
        let timeout = usize::try_from(ticks + spread).expect("an election timeout is small");
        self.raw.raft.set_randomized_election_timeout(timeout);
        self.raw.tick();
        if self.raw.raft.election_elapsed == 0 {
            self.random = self.random_for(0);
        }
        self.note_election();
    }

    /// CN3: whether this member's writes are durable and its snapshot, if any, is applied.
    fn is_settled(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted == log.last_index() && log.applied >= self.raw.store().base()
    }

    /// Whether this member may campaign now. Sets `needs_fence` if committed entries may be lost,
    /// so that its first entry as leader would have to be a fence (CN7).
    fn prepare_campaign(&mut self) -> bool {
        if self.is_retired || !self.raw.raft.promotable() || !self.is_settled() {
            return false;
        }
        // New members that have joined but have no entry yet must not campaign, or they could elect
        // one of themselves.
        if self.log_end().1 == 0 && self.lacks_members() && !self.is_recovering() {
            return self.is_sole_voter();
        }
        match self.recovery.permit(&self.membership, self.log_end()) {
            None => false,
            Some(Permit::Lossless) => true,
            Some(Permit::Lossy) => {
                self.needs_fence = true;
                self.fence.is_some()
            }
        }
    }

    /// Sets up the leader's state if this member has just won an election. Called after anything
    /// that can end an election, before any proposal. The new leader's first entry gets its
    /// payload, which is the fence if one is needed.
    fn note_election(&mut self) {
        let (term, last) = (self.term(), self.raw.raft.raft_log.last_index());
        if self.is_leader() && self.led_term != term {
            self.led_term = term;
            self.targets.clear();
            self.shortcuts.followers.clear();
            self.recent_ends.restart(self.raw.store());
            self.confirmations = confirmations::Confirmations::default();
            self.recovery.target = Some(last);
            let fence = self.fence.as_ref().filter(|_| self.needs_fence);
            self.payloads.push((last, term, vec![fence.unwrap_or(&self.first_entry).clone()]));
        }
        self.needs_fence &= self.raw.raft.leader_id == 0;
    }

    /// The (term, index) of the last entry.
    fn log_end(&self) -> (u64, u64) {
        let log = &self.raw.raft.raft_log;
        (log.last_term(), log.last_index())
    }

    fn propose(&mut self, proposals: Vec<Bytes>) -> Option<u64> {
        if proposals.is_empty() || !self.is_leader() {
            return None;
        }
        let first = self.propose_entries(vec![eraftpb::Entry::default(); proposals.len()])?;
        self.payloads.push((first, self.term(), proposals));
        Some(first)
    }

    fn propose_change(&mut self, change: Bytes) -> Option<u64> {
        if !self.accepts_change() {
            return None;
        }
        // raft-rs only checks that the entry holds some change; `set_membership` makes the real
        // one.
        let changes = vec![ConfChangeSingle::default()];
        let data = ConfChangeV2 { changes, ..ConfChangeV2::default() }.encode_to_vec();
        let mut entry = eraftpb::Entry { data, ..eraftpb::Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        let index = self.propose_entries(vec![entry])?;
        self.payloads.push((index, self.term(), vec![change]));
        Some(index)
    }

    fn propose_entries(&mut self, entries: Vec<eraftpb::Entry>) -> Option<u64> {
        let first = self.raw.raft.raft_log.last_index() + 1;
        let mut message = eraftpb::Message { from: self.config.id, ..Default::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.entries = entries;
        self.raw.raft.step(message).ok().map(|()| first)
    }

    fn take_ready(&mut self, mut ready: Ready, effects: &mut Effects) {
        let number = ready.number();
        effects.number = number;
        effects.hard_state = ready.hs().map(|state| HardState {
            term: state.term,
            vote: state.vote,
            commit: state.commit,
        });
        effects.must_write = ready.must_sync();
        if effects.must_write {
            self.written = number;
        }
        let before = self.vote;
        if let Some(state) = effects.hard_state {
            self.vote = (state.term, state.vote);
        }
        if self.vote != before {
            assert!(effects.must_write, "a change of term or vote is always written");
            self.voted = number;
        }
        let entries = ready.take_entries();
        effects.append = entries.iter().map(|raft| from_raft(raft, self.payload(raft))).collect();
        if !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            effects.restore = Some((metadata.index, metadata.term));
            self.raw.mut_store().restore((metadata.index, metadata.term));
        }
        self.raw.mut_store().append(&effects.append);
        self.take_messages(&mut ready, effects);
        let log = self.raw.store();
        effects.committed = ready
            .take_committed_entries()
            .iter()
            .map(|entry| log.get(entry.index).expect("a committed entry is in the log").clone())
            .collect();
        self.raw.advance_append_async(ready);
        if self.written <= self.persisted {
            // No write is in flight, so raft-rs does not have to track this `Ready`.
            self.raw.on_persist_ready(number);
        }
    }

    /// Takes the payload of an entry that raft-rs has appended. Index and term identify it.
    fn payload(&mut self, entry: &eraftpb::Entry) -> Bytes {
        let mut runs = self.payloads.iter_mut().filter(|(_, term, _)| *term == entry.term);
        let found = runs.find_map(|(first, _, payloads)| {
            payloads.get_mut(usize::try_from(entry.index.checked_sub(*first)?).ok()?)
        });
        found.map(std::mem::take).unwrap_or_default()
    }

    /// Ends a step of a member that has peers: notices the end of a recovery, tells the followers
    /// of new commits, and sends the `outbox`.
    fn finish_step(&mut self, effects: &mut Effects) {
        self.raw.mut_store().fetched = Vec::new();
        let log = &self.raw.raft.raft_log;
        let held = log.committed.min(log.persisted);
        if self.recovery.target.is_some_and(|target| held >= target) {
            self.recovery.finish();
        }
        if self.is_leader() && self.has_commit_notices {
            self.notify_followers(&mut effects.send);
        }
        // The term must be durable first (CN2). Dropping is safe: these messages are repeated.
        if self.voted <= self.persisted {
            effects.send.append(&mut self.outbox);
        }
        self.outbox.clear();
    }

    /// CN2: a follower's messages acknowledge its writes, so they wait until those are durable. A
    /// leader may send before its entries are durable, but not before its term is.
    fn take_messages(&mut self, ready: &mut Ready, effects: &mut Effects) {
        let is_leader = self.is_leader();
        let messages =
            if is_leader { ready.take_messages() } else { ready.take_persisted_messages() };
        let after = if is_leader { self.voted } else { self.written };
        let log = self.raw.store();
        for raft in messages {
            let Some(mut message) = Message::from_raft(raft, |index| log.get(index)) else {
                continue;
            };
            self.probes.on_send(&mut message, self.raw.raft.prs());
            if message.kind == MessageKind::VoteResponse && self.needs_fence {
                message.context = Bytes::from_static(b"fence");
            }
            if message.kind == MessageKind::HeartbeatResponse {
                message.durable = self.own_durable();
            }
            // A heartbeat response acknowledges no entry, so it need not wait for the log. Reads
            // depend on it, and a slow disk must not delay them.
            let needs_log = message.kind != MessageKind::HeartbeatResponse;
            if self.voted <= self.persisted && (after <= self.persisted || !needs_log) {
                effects.send.push(message);
            } else {
                let DeferredMessages { after: step, messages } = &mut effects.send_after_durable;
                *step = after;
                messages.push(message);
            }
        }
    }

    /// `splitmix64` of the current random state and `salt`.
    fn random_for(&self, salt: u64) -> u64 {
        let mut mixed = (self.random ^ salt).wrapping_add(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

fn message(raft: &Raft<RaftLog>, kind: MessageKind, to: u64) -> Message {
    Message { kind, from: raft.id, to, term: raft.term, ..Message::default() }
}

fn raft_config(config: &Config, applied: u64) -> raft::Config {
    raft::Config {
        id: config.id,
        election_tick: config.election_ticks,
        heartbeat_tick: config.heartbeat_ticks,
        applied,
        max_size_per_msg: MESSAGE_BYTES_MAX,
        max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
        check_quorum: true,
        pre_vote: config.pre_vote,
        skip_bcast_commit: true,
        max_committed_size_per_ready: COMMITTED_BYTES_MAX,
        ..raft::Config::default()
    }
}
