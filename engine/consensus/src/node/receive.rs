//! Messages from peers: the checks that keep raft-rs from panicking (CN8), and the amnesia rule
//! (CN7).

use raft::eraftpb::Snapshot;
use raft::{Raft, StateRole};

use super::Node;
use crate::log::{RaftLog, to_conf_state};
use crate::message::{Message, MessageKind};
use crate::read_index::own_number;
use crate::recovery::Permit;
use crate::types::Loss;

impl Node {
    pub(super) fn receive(&mut self, mut message: Message) {
        let is_for_us = message.to == self.config.id && message.from != self.config.id;
        if !is_for_us || !message.is_well_formed() || !self.admit(&mut message) {
            return;
        }
        if self.is_leader() && message.term == self.term() {
            self.heard.insert(message.from, self.ticks);
            if message.kind == MessageKind::HeartbeatResponse
                && self.membership.contains(message.from)
            {
                self.shortcuts.note_follower(&message);
                if let Some(round) = own_number(&self.config, &message.context) {
                    let bound = message.durable.map(|it| self.shortcuts.bound_of(message.from, it));
                    self.confirmations.note_response(message.from, round, bound);
                    return;
                }
            }
        }
        self.shortcuts.receive_announcement(&self.raw.raft, &message);
        let Some(mut raft) = message.to_raft() else { return self.receive_own_kind(message) };
        if message.kind == MessageKind::Snapshot {
            let mut snapshot = Snapshot::default();
            let metadata = snapshot.mut_metadata();
            (metadata.index, metadata.term) = (message.index, message.log_term);
            metadata.conf_state = Some(to_conf_state(&self.membership));
            raft.set_snapshot(snapshot);
        }
        if message.kind == MessageKind::AppendResponse {
            self.probes.on_response(&message);
        }
        for entry in message.entries {
            match self.payloads.last_mut() {
                Some((first, term, run))
                    if *term == entry.term && *first + run.len() as u64 == entry.index =>
                {
                    run.push(entry.data);
                }
                _ => self.payloads.push((entry.index, entry.term, vec![entry.data])),
            }
        }
        // An error means that the message is stale or comes from a non-member.
        let _ = self.raw.step(raft);
        self.note_election();
        if message.kind == MessageKind::AppendResponse {
            self.keep_next_above_matched(message.from);
        }
        if message.kind == MessageKind::Vote && message.term == self.term() {
            let rival = ((message.log_term, message.index), message.from);
            if self.raw.raft.vote == message.from || rival > (self.log_end(), self.config.id) {
                self.backoff.outranked_in = Some(message.term);
            } else if rival.0 < self.log_end() {
                self.backoff.outranks_in = Some(message.term);
            }
        }
    }

    /// Whether to process a message. May lower its commit index to what is safe for this member.
    fn admit(&mut self, message: &mut Message) -> bool {
        if self.recovery.loss == Loss::Everything || self.has_diverged {
            return false;
        }
        let is_current = message.term >= self.term();
        if is_current && message.kind.is_from_leader() && self.contradicts_committed(message) {
            self.has_diverged = true;
            return false;
        }
        let last = self.raw.raft.raft_log.last_index();
        if message.commit_term == 0 && !message.kind.is_from_leader() {
            message.commit = message.commit.min(last);
        }
        match message.kind {
            // A leader that does not know yet that this member has lost entries assumes that it
            // still has its old log, so the commit index must be ignored.
            MessageKind::Heartbeat if message.commit > last || self.is_recovering() => {
                message.commit = 0;
                true
            }
            MessageKind::AppendResponse if message.term == self.term() => {
                message.index <= last && message.reject_hint <= last
            }
            MessageKind::Vote | MessageKind::PreVote => {
                let log_end = (message.log_term, message.index);
                self.recovery.note_candidate(message.from, log_end);
                let permit = self.recovery.permit(&self.membership, log_end);
                self.needs_fence |= permit == Some(Permit::Lossy);
                permit.is_some()
            }
            MessageKind::VoteResponse if !message.reject && !message.context.is_empty() => {
                self.needs_fence |= self.raw.raft.state == StateRole::Candidate;
                self.fence.is_some()
            }
            MessageKind::TimeoutNow
                if !self.is_settled() || has_unapplied_change(&self.raw.raft) =>
            {
                self.timeout_now = Some(message.clone());
                false
            }
            MessageKind::TimeoutNow => self.prepare_campaign(),
            _ => true,
        }
    }

    /// Whether the leader has another entry at an index that is committed here. That happens only
    /// after the voters have lost committed entries which this member still has.
    fn contradicts_committed(&self, message: &Message) -> bool {
        let log = &self.raw.raft.raft_log;
        let (commit, commit_term) = log.commit_info();
        let named = (message.kind != MessageKind::RecoveryTarget && message.index > 0)
            .then_some((message.index, message.log_term));
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        let mut committed = named.into_iter().chain(entries).take_while(|(at, _)| *at <= commit);
        committed.any(|(at, term)| term > commit_term || (at == commit && term != commit_term))
    }

    fn receive_own_kind(&mut self, message: Message) {
        let raft = &mut self.raw.raft;
        match message.kind {
            MessageKind::ReadIndex => self.receive_read_request(message),
            _ if message.term != raft.term || message.from != raft.leader_id => {}
            MessageKind::ReadIndexResponse => self.receive_read_index(&message),
            MessageKind::Commit => _ = raft.raft_log.maybe_commit(message.index, message.log_term),
            _ => self.recovery.target = Some(message.index),
        }
    }

    /// A delayed rejection can move raft-rs's next index to or below the match index, and the
    /// follower would then be sent entries or a snapshot that it does not need.
    fn keep_next_above_matched(&mut self, follower: u64) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(follower) {
            progress.next_idx = progress.next_idx.max(progress.matched + 1);
        }
    }
}

fn has_unapplied_change(raft: &Raft<RaftLog>) -> bool {
    let (log, store) = (&raft.raft_log, raft.store());
    let mut unapplied = (log.applied + 1..=log.committed).filter_map(|index| store.get(index));
    unapplied.any(|entry| entry.kind == crate::EntryKind::Membership)
}
