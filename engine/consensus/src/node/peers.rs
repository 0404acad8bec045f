//! Operations between two steps: membership, the state of followers, and leadership transfer.

use bytes::Bytes;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, MessageType};
use raft::{ProgressState, StateRole, Storage};

use super::{Node, message};
use crate::limits::{MESSAGE_BYTES_MAX, MESSAGES_IN_FLIGHT_MAX};
use crate::message::{Message, MessageKind};
use crate::types::{Entry, EntryKind, Loss, Membership, Need, Report};

impl Node {
    /// Makes Raft use `target`, which must be committed and have a voter. It may be ahead of this
    /// member's log: a candidate that lacks a committed change cannot win under it.
    pub fn set_membership(&mut self, target: Membership) {
        assert!(!target.voters.is_empty(), "a group has a voter");
        let is_candidate =
            matches!(self.raw.raft.state, StateRole::PreCandidate | StateRole::Candidate);
        if is_candidate || (self.is_leader() && !target.voters.contains(&self.config.id)) {
            // Step down. A candidate's votes count only under the membership in which it asked for
            // them. And raft-rs would let a removed member go on leading, and then panic.
            let term = self.term();
            self.raw.raft.become_follower(term, 0);
        }
        // One step at a time, in an order that always leaves a voter.
        let old = std::mem::replace(&mut self.membership, target.clone());
        let added = target.voters.iter().filter(|id| !old.voters.contains(id));
        let learners = target.learners.iter().filter(|id| !old.learners.contains(id));
        let removed = old.voters.iter().chain(&old.learners).filter(|id| !target.contains(**id));
        let steps = (added.map(|id| (ConfChangeType::AddNode, *id)))
            .chain(learners.map(|id| (ConfChangeType::AddLearnerNode, *id)))
            .chain(removed.map(|id| (ConfChangeType::RemoveNode, *id)));
        for (kind, node_id) in steps {
            let mut step = ConfChangeSingle { node_id, ..ConfChangeSingle::default() };
            step.set_change_type(kind);
            let change = ConfChangeV2 { changes: vec![step], ..ConfChangeV2::default() };
            self.raw.apply_conf_change(&change).expect("a single step that leaves a voter");
        }
        // A peer's report is valid only for the membership under which it was made.
        self.recovery.reports.clear();
        self.shortcuts.followers.retain(|id, _| target.contains(*id));
        self.heard.retain(|id, _| target.contains(*id));
        if !target.voters.contains(&self.raw.raft.leader_id) {
            self.raw.raft.leader_id = 0;
        }
    }

    /// Whether `Inputs::proposals` would be appended: this member leads and is not handing over.
    #[must_use]
    pub fn accepts_proposals(&self) -> bool {
        self.is_leader() && self.raw.raft.lead_transferee.is_none()
    }

    /// Whether `Inputs::change` would be appended: every earlier change is applied.
    #[must_use]
    pub fn accepts_change(&self) -> bool {
        let raft = &self.raw.raft;
        self.accepts_proposals() && raft.commit_to_current_term() && !raft.has_pending_conf()
    }

    /// On the leader, the index up to which the log of `member` is known to match.
    #[must_use]
    pub fn matched(&self, member: u64) -> Option<u64> {
        let progress = self.raw.raft.prs().get(member).filter(|_| self.is_leader());
        progress.map(|progress| progress.matched)
    }

    /// On the leader, the index of the next entry to send to `member`.
    #[must_use]
    pub fn next_index(&self, member: u64) -> Option<u64> {
        let progress = self.raw.raft.prs().get(member).filter(|_| self.is_leader());
        progress.map(|progress| progress.next_idx)
    }

    /// On the leader, what `follower` needs next if that is not in memory.
    #[must_use]
    pub fn needs(&self, follower: u64) -> Option<Need> {
        let progress = self.raw.raft.prs().get(follower).filter(|_| self.is_leader())?;
        let (log, next) = (self.raw.store(), progress.next_idx);
        if next > log.base() || !progress.recent_active || progress.is_paused() {
            return None;
        }
        Some(if next > log.oldest() { Need::Entries(next) } else { Need::Snapshot })
    }

    /// The term of the entry at `index`, if it is in memory or in the WAL.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.raw.store().term(index).ok()
    }

    pub(super) fn send_fetched(&mut self, entries: Vec<Entry>) {
        let range = entries[0].index..entries[0].index + entries.len() as u64;
        self.raw.mut_store().fetched = entries;
        for follower in [&self.membership.voters[..], &self.membership.learners].concat() {
            let mut sent_from = 0;
            while let Some(Need::Entries(next)) = self.needs(follower) {
                if !range.contains(&next) || std::mem::replace(&mut sent_from, next) == next {
                    break;
                }
                self.raw.raft.send_append(follower);
            }
        }
    }

    /// Limits the entries in flight to each of the current members to about `bytes`.
    pub fn limit_in_flight(&mut self, bytes: u64) {
        let count = usize::try_from(bytes / MESSAGE_BYTES_MAX).unwrap_or(usize::MAX);
        for &peer in self.membership.voters.iter().chain(&self.membership.learners) {
            self.raw.raft.adjust_max_inflight_msgs(peer, count.clamp(1, MESSAGES_IN_FLIGHT_MAX));
        }
    }

    /// Messages to `peer` were dropped. The leader stops pipelining and probes again.
    pub fn report_unreachable(&mut self, peer: u64) {
        self.probes.forget(peer);
        self.raw.report_unreachable(peer);
    }

    /// The connection to `peer` has ended. Returns whether `peer` is the leader. It still counts as
    /// the leader afterwards; see `report_lost`.
    pub fn report_disconnected(&mut self, peer: u64) -> bool {
        self.report_unreachable(peer);
        self.recovery.reports.remove(&peer);
        self.raw.raft.leader_id == peer
    }

    /// Reports that `peer` counts as dead. If it is the leader, this member forgets that it has a
    /// leader, keeping term and vote, so that it grants Pre-Votes at once. Returns whether `peer`
    /// was the leader.
    pub fn report_lost(&mut self, peer: u64) -> bool {
        let was_leader = self.raw.raft.leader_id == peer;
        if was_leader {
            self.raw.raft.leader_id = 0;
        }
        was_leader
    }

    /// There is a new connection to `peer`. Without waiting for a tick, a leader announces itself,
    /// and a follower repeats the `ReadIndex` request that may have been lost with the old one.
    pub fn report_connected(&mut self, peer: u64) {
        if self.raw.raft.leader_id == peer {
            self.reads.abandon_requests();
        }
        self.confirmations.repeat();
        self.shortcuts.note_new_link(peer);
        self.raw.ping();
    }

    /// This member's term, log end and state of recovery. Its peers need them to decide how to vote
    /// after a loss of state (CN7).
    #[must_use]
    pub fn own_report(&self) -> Report {
        let (run, is_recovering) = (self.config.seed, self.is_recovering());
        Report {
            run,
            term: self.term(),
            log_end: self.log_end(),
            is_recovering,
            lacks_members: self.lacks_members(),
        }
    }

    /// Sets how many changes the applied membership is behind the one that Raft uses.
    pub fn set_changes_behind(&mut self, count: u64) {
        self.changes_behind = count;
    }

    pub(super) fn lacks_members(&self) -> bool {
        let unapplied = self.applied + 1..=self.raw.raft.raft_log.last_index();
        let mut unapplied = unapplied.filter_map(|index| self.raw.store().get(index));
        match self.changes_behind {
            0 => false,
            1 => !unapplied.any(|entry| entry.kind == EntryKind::Membership),
            _ => true,
        }
    }

    /// Starts a recovery as if all state were lost. Called when a peer knows that this member has
    /// lost entries which it acknowledged: its term and vote are then as outdated as its log (CN7).
    pub fn lose_everything(&mut self) {
        let term = self.term();
        self.raw.raft.become_follower(term, 0);
        self.recovery.lose_everything();
    }

    /// Records the report of a peer that uses the same membership.
    pub fn receive_report(&mut self, peer: u64, report: Report) {
        if self.recovery.reports.insert(peer, report).is_some_and(|it| it.run != report.run) {
            // The peer is now a different process. Even an earlier process that returns may lack
            // what the previous one acknowledged, so the old catch-up target is void.
            self.targets.remove(&peer);
        }
        if self.recovery.loss == Loss::Everything
            && let Some(term) = self.recovery.highest_term(&self.membership)
        {
            self.raw.raft.become_follower(term.max(self.term()), 0);
            // The real vote is unknown, so cast no other in this term.
            self.raw.raft.vote = self.config.id;
            self.recovery.loss = Loss::Entries;
        }
        if report.is_recovering && self.is_leader() {
            self.assist_recovery(peer, report.run);
        }
    }

    /// Forgets what earlier processes of `peer` acknowledged, and tells the current process, `run`,
    /// how far it must catch up before it may vote again.
    fn assist_recovery(&mut self, peer: u64, run: u64) {
        let last = self.raw.raft.raft_log.last_index();
        let Some(progress) = self.raw.raft.mut_prs().get_mut(peer) else { return };
        if self.targets.get(&peer).is_none_or(|(known, _)| *known != run) {
            self.targets.insert(peer, (run, last));
            (progress.matched, progress.next_idx) = (0, last + 1);
            (progress.state, progress.paused) = (ProgressState::Probe, false);
            progress.ins.reset();
        }
        let (index, target) = (self.targets[&peer].1, MessageKind::RecoveryTarget);
        self.outbox.push(Message { index, ..message(&self.raw.raft, target, peer) });
    }

    /// Sets the entry to append first if this member is elected after a quorum has lost state.
    pub fn set_fence(&mut self, fence: Bytes) {
        self.fence = Some(fence);
    }

    /// Sets the entry to append first if this member is elected and needs no fence.
    pub fn set_first_entry(&mut self, entry: Bytes) {
        self.first_entry = entry;
    }

    /// Sets how followers learn of a commit: by a notice, or by an empty append, which etcd needs.
    pub fn set_commit_notices(&mut self, is_on: bool) {
        self.has_commit_notices = is_on;
        self.raw.skip_bcast_commit(is_on);
    }

    /// What this member has lost and not regained.
    #[must_use]
    pub fn loss(&self) -> Loss {
        self.recovery.loss
    }

    /// Whether this member has lost state and not caught up yet.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        self.recovery.is_recovering()
    }

    /// Whether the leader's log contradicts what is committed here. The node then ignores all
    /// messages.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// Starts handing leadership to the voter `to`. Raft gives up after an election timeout.
    pub fn transfer_leadership(&mut self, to: u64) {
        if self.raw.raft.state == StateRole::Leader {
            self.raw.transfer_leader(to);
        }
    }

    /// Gives up leadership without a successor. The followers elect one after their timeout.
    pub fn step_down(&mut self) {
        if self.is_leader() {
            let term = self.term();
            self.raw.raft.become_follower(term, 0);
        }
    }

    /// Gives up leadership, and at once asks to be elected again in a term above `term`. As in a
    /// transfer, the followers vote although they have just heard from their leader.
    pub fn skip_to_term(&mut self, term: u64) {
        if !self.is_leader() || term <= self.term() {
            return;
        }
        self.raw.raft.become_follower(term, 0);
        if self.prepare_campaign() {
            let mut start = raft::eraftpb::Message { term, ..Default::default() };
            start.set_msg_type(MessageType::MsgTimeoutNow);
            // If raft-rs declines, the election timeout starts the campaign.
            let _ = self.raw.raft.step(start);
            self.note_election();
        }
    }

    /// Sets whether this member gives the others an election timeout to win before it campaigns.
    pub fn set_reluctant(&mut self, is_reluctant: bool) {
        self.backoff.is_reluctant = is_reluctant;
    }

    /// On the leader, whether the members that a linearizable read needs have responded within the
    /// last `ticks`: a quorum, and each follower that may have committed more than the leader
    /// (CN11).
    #[must_use]
    pub fn can_confirm(&self, ticks: u64) -> bool {
        let is_heard = |id| self.has_heard(id, ticks);
        let heard = self.membership.voters.iter().filter(|id| is_heard(**id));
        heard.count() >= self.membership.quorum()
            && self.shortcuts.can_settle_doubts(self.raw.raft.raft_log.committed, is_heard)
    }

    pub(super) fn has_heard(&self, member: u64, ticks: u64) -> bool {
        member == self.config.id
            || self.heard.get(&member).is_some_and(|at| at + ticks >= self.ticks)
    }

    /// Planted bug: commits what only this leader has stored.
    #[doc(hidden)]
    pub fn planted_commit_alone(&mut self) {
        let (term, is_leader) = (self.term(), self.is_leader());
        let log = &mut self.raw.raft.raft_log;
        if is_leader {
            log.maybe_commit(log.persisted, term);
        }
    }

    /// A retired member does not campaign, because it is about to stop or cannot store anything.
    pub fn set_retired(&mut self, is_retired: bool) {
        self.is_retired = is_retired;
    }
}
