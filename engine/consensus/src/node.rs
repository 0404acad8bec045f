//! The wrapper around raft-rs. This is the only file that uses its `RawNode`.

use bytes::Bytes;
use prost_raft::Message as _;
use raft::eraftpb::{self, ConfChangeSingle, ConfChangeType, ConfChangeV2, EntryType, MessageType};
use raft::{RawNode, Ready, StateRole};

use crate::limits::{COMMITTED_BYTES_MAX, MESSAGE_BYTES_MAX, MESSAGES_IN_FLIGHT_MAX};
use crate::log::{RaftLog, from_conf_state, from_raft};
use crate::logger;
use crate::read_index::{self, ReadIndexQueue};
use crate::types::{
    Change, ChangeKind, Config, DeferredMessages, Effects, Entry, EntryKind, HardState, Inputs,
    Membership, Message, Role, SnapshotMetadata, Status, Stored,
};

/// The Raft state machine of one member. It stays on its replica's shard. A step never blocks, and
/// its only source of randomness is `Config::seed`.
pub struct Node {
    raw: RawNode<RaftLog>,
    config: Config,
    membership: Membership,
    random: u64,
    reads: ReadIndexQueue,
    /// Step numbers: the last step that had to be written, the last one that changed the term or
    /// vote, and the last one that is durable.
    written: u64,
    voted: u64,
    persisted: u64,
    /// The (term, vote) most recently returned for writing.
    vote: (u64, u64),
    /// C4: set while a stored membership change may have added other voters.
    campaign_barred: bool,
    /// The term and leader at the previous step. A change abandons the `ReadIndex` request in
    /// flight.
    term_and_leader: (u64, u64),
    /// The first index and the payloads of this step's proposals, if raft-rs got empty entries in
    /// their place (L3).
    detached_payloads: Option<(u64, Vec<Bytes>)>,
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
        let pending_change = stored
            .entries
            .iter()
            .any(|entry| entry.index > hard_state.commit && entry.kind == EntryKind::Membership);
        let sole_voter = stored.membership.is_sole_voter(config.id);
        let log = RaftLog::new(stored.base, stored.entries, hard_state, &stored.membership);
        let raft = raft_config(&config, stored.base.0);
        let raw = RawNode::new(&raft, log, &logger::silent()).map_err(|error| error.to_string())?;
        Ok(Node {
            raw,
            random: config.seed,
            membership: stored.membership,
            config,
            reads: ReadIndexQueue::default(),
            written: 0,
            voted: 0,
            persisted: 0,
            vote: (hard_state.term, hard_state.vote),
            campaign_barred: sole_voter && pending_change,
            term_and_leader: (0, 0),
            detached_payloads: None,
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
        if let Some(applied) = inputs.applied {
            self.raw.advance_apply_to(applied);
        }
        for message in inputs.messages {
            self.receive(&message);
        }
        for _ in 0..inputs.ticks {
            self.tick();
        }
        if inputs.campaign && self.may_campaign() {
            // An error only means that raft-rs declined to campaign.
            let _ = self.raw.campaign();
        }
        effects.proposed = self.propose(inputs.proposals);
        effects.change_accepted = inputs.change.is_some_and(|change| self.propose_change(&change));
        self.reads.expire(inputs.reads_expired_up_to);
        self.reads.push(inputs.reads);
        self.request_read_index(&mut effects);
        if self.raw.has_ready() {
            let ready = self.raw.ready();
            self.take_ready(ready, &mut effects);
        }
        effects.more = self.raw.has_ready();
        effects
    }

    /// Applies a committed membership entry and returns the new membership. Call it once for each
    /// such entry, in order, before the next step.
    ///
    /// # Errors
    /// The entry is invalid. It fails in the same way on every member and changes nothing.
    pub fn apply_membership(&mut self, entry: &Entry) -> Result<Membership, String> {
        assert_eq!(entry.kind, EntryKind::Membership, "only membership entries change membership");
        let change = ConfChangeV2::decode(entry.data.clone()).map_err(|error| error.to_string())?;
        let state = self.raw.apply_conf_change(&change).map_err(|error| error.to_string())?;
        self.membership = from_conf_state(&state);
        Ok(self.membership.clone())
    }

    /// Extracts the `Change::context` from a membership entry.
    ///
    /// # Errors
    /// The entry cannot be decoded.
    pub fn membership_context(entry: &Entry) -> Result<Bytes, String> {
        let change = ConfChangeV2::decode(entry.data.clone()).map_err(|error| error.to_string())?;
        Ok(Bytes::from(change.context))
    }

    /// The membership as of the last membership entry applied on this member.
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

    /// Lifts the campaign ban of C4, after the new members have responded or an operator has
    /// decided.
    pub fn allow_campaign(&mut self) {
        self.campaign_barred = false;
    }

    /// Drops the entries up to `index`, but never beyond the applied index. A follower that still
    /// needs them is sent a snapshot instead.
    pub fn compact(&mut self, index: u64) {
        let applied = self.raw.raft.raft_log.applied;
        self.raw.mut_store().compact(index.min(applied));
    }

    /// Sets the checkpoint that serves as the Raft snapshot for lagging followers.
    pub fn set_checkpoint(&mut self, metadata: SnapshotMetadata) {
        assert!(
            metadata.index <= self.raw.raft.raft_log.applied,
            "a checkpoint covers only applied entries"
        );
        self.raw.mut_store().set_checkpoint(metadata);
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

    fn receive(&mut self, message: &Bytes) {
        let Ok(message) = eraftpb::Message::decode(message.clone()) else {
            tracing::warn!(id = self.config.id, "failed to decode a Raft message from a peer");
            return;
        };
        // Drop forwarded proposals: `Effects` has no way to report their outcome.
        if message.get_msg_type() == MessageType::MsgPropose {
            return;
        }
        // An error means that the message is stale or comes from a non-member, so it can be
        // ignored.
        let _ = self.raw.step(message);
    }

    fn tick(&mut self) {
        self.reads.tick(self.config.election_ticks);
        if !self.may_tick() {
            return;
        }
        if self.raw.raft.election_elapsed == 0 {
            let ticks = self.config.election_ticks as u64;
            let timeout = ticks + self.next_random() % ticks;
            let timeout = usize::try_from(timeout).expect("an election timeout is small");
            self.raw.raft.set_randomized_election_timeout(timeout);
        }
        self.raw.tick();
    }

    /// C3: a member that is not the leader does not tick until its last entry is durable.
    fn may_tick(&self) -> bool {
        self.is_leader() || self.may_campaign()
    }

    fn may_campaign(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        !self.campaign_barred && log.persisted == log.last_index()
    }

    fn propose(&mut self, proposals: Vec<Bytes>) -> Option<u64> {
        if proposals.is_empty() || !self.is_leader() {
            return None;
        }
        if !self.is_alone() {
            let entry = |data| eraftpb::Entry { data: Vec::from(data), ..Default::default() };
            return self.propose_entries(proposals.into_iter().map(entry).collect());
        }
        // L3: without peers raft-rs does not need the payloads, and would only copy them.
        let first = self.propose_entries(vec![eraftpb::Entry::default(); proposals.len()])?;
        self.detached_payloads = Some((first, proposals));
        Some(first)
    }

    fn propose_change(&mut self, change: &Change) -> bool {
        if !self.is_leader() || self.raw.raft.has_pending_conf() {
            return false;
        }
        let changes = change.steps.iter().map(|(kind, id)| {
            let kind = match kind {
                ChangeKind::AddVoter => ConfChangeType::AddNode,
                ChangeKind::AddLearner => ConfChangeType::AddLearnerNode,
                ChangeKind::Remove => ConfChangeType::RemoveNode,
            };
            let mut step = ConfChangeSingle { node_id: *id, ..ConfChangeSingle::default() };
            step.set_change_type(kind);
            step
        });
        let mut wire = ConfChangeV2 { changes: changes.collect(), ..ConfChangeV2::default() };
        wire.context = change.context.to_vec();
        let data = wire.encode_to_vec();
        let mut entry = eraftpb::Entry { data, ..eraftpb::Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        self.propose_entries(vec![entry]).is_some()
    }

    fn propose_entries(&mut self, entries: Vec<eraftpb::Entry>) -> Option<u64> {
        let first = self.raw.raft.raft_log.last_index() + 1;
        let mut message = eraftpb::Message { from: self.config.id, ..Default::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.entries = entries;
        self.raw.raft.step(message).ok().map(|()| first)
    }

    /// C5: sends one `ReadIndex` request for all waiting reads. A sole voter uses its commit index
    /// directly, because no other member can have committed anything.
    fn request_read_index(&mut self, effects: &mut Effects) {
        let raft = &self.raw.raft;
        let now = (raft.term, raft.leader_id);
        if self.term_and_leader != now {
            self.term_and_leader = now;
            self.reads.abandon_request();
        }
        let is_leader = raft.state == StateRole::Leader;
        if is_leader && !raft.commit_to_current_term() {
            return;
        }
        if is_leader && self.is_sole_voter() {
            let commit = raft.raft_log.committed;
            let reads = self.reads.take_all();
            effects.read_ready.extend(reads.into_iter().map(|read| (read, commit)));
            return;
        }
        if self.reads.needs_request() && raft.leader_id != 0 {
            let number = self.reads.start_request();
            self.raw.read_index(read_index::context(&self.config, number));
        }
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
        effects.append = ready.take_entries().into_iter().map(from_raft).collect();
        if let Some((first, payloads)) = self.detached_payloads.take() {
            let new = effects.append.iter_mut().skip_while(|entry| entry.index < first);
            new.zip(payloads).for_each(|(entry, data)| entry.data = data);
        }
        let restore = ready.snapshot().clone();
        self.take_messages(&mut ready, effects);
        for state in ready.take_read_states() {
            let Some(number) = read_index::own_number(&self.config, &state.request_ctx) else {
                continue;
            };
            let reads = self.reads.complete_request(number);
            effects.read_ready.extend(reads.into_iter().map(|read| (read, state.index)));
        }
        if !restore.is_empty() {
            let metadata = snapshot_metadata(&restore);
            self.membership = metadata.membership.clone();
            self.raw.mut_store().restore(metadata.clone());
            effects.restore = Some(metadata);
        }
        self.raw.mut_store().append(&effects.append);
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

    /// C2: a follower's messages acknowledge its writes, so they wait until those are durable. A
    /// leader may send before its entries are durable, but not before its term is.
    fn take_messages(&mut self, ready: &mut Ready, effects: &mut Effects) {
        let is_leader = self.is_leader();
        let messages =
            if is_leader { ready.take_messages() } else { ready.take_persisted_messages() };
        let after = if is_leader { self.voted } else { self.written };
        let messages: Vec<Message> = messages
            .into_iter()
            .map(|message| Message { to: message.to, data: message.encode_to_vec().into() })
            .collect();
        if after <= self.persisted {
            effects.send = messages;
        } else if !messages.is_empty() {
            effects.send_after_durable = DeferredMessages { after, messages };
        }
    }

    /// `splitmix64`.
    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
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
        max_committed_size_per_ready: COMMITTED_BYTES_MAX,
        ..raft::Config::default()
    }
}

fn snapshot_metadata(snapshot: &eraftpb::Snapshot) -> SnapshotMetadata {
    let metadata = snapshot.get_metadata();
    SnapshotMetadata {
        index: metadata.index,
        term: metadata.term,
        membership: from_conf_state(metadata.get_conf_state()),
    }
}
