//! Carries `ReadIndex` requests from this member's queue to the leader's `confirmations`, and back.

use super::{Node, message};
use crate::message::{Message, MessageKind};
use crate::read_index::{context, own_number};

impl Node {
    /// Asks for an index for the waiting reads. A sole voter uses its commit index directly,
    /// because no other member can have committed anything.
    pub(super) fn request_read_index(&mut self) {
        let raft = &self.raw.raft;
        let (leader, commit) = (raft.leader_id, raft.raft_log.committed);
        if self.term_and_leader != (raft.term, leader) {
            self.term_and_leader = (raft.term, leader);
            self.reads.abandon_requests();
        }
        self.reads.complete_provisional(commit.min(raft.raft_log.persisted), &mut self.read_ready);
        // A leader drops requests until it has committed an entry of its term, so asking earlier
        // would make the reads wait in vain.
        if self.reads.is_empty() || leader == 0 || !raft.commit_to_current_term() {
            return;
        }
        if self.is_leader() && self.is_sole_voter() {
            self.read_ready.extend(self.reads.take_up_to(u64::MAX).map(|read| (read, commit)));
        } else if self.voted <= self.persisted
            && let Some(number) = self.reads.start_request(self.config.election_ticks)
        {
            let request = Message {
                term: 0,
                durable: self.own_durable(),
                context: context(&self.config, number),
                ..message(&self.raw.raft, MessageKind::ReadIndex, leader)
            };
            if self.is_leader() {
                self.receive_read_request(request)
            } else {
                self.outbox.push(request)
            }
        }
    }

    pub(super) fn receive_read_index(&mut self, response: &Message) {
        self.raw.raft.raft_log.maybe_commit(response.index, response.term);
        let Some(number) = own_number(&self.config, &response.context) else { return };
        match response.durable {
            Some(provisional) => self.reads.set_provisional(number, provisional.index),
            None => self.reads.complete(number, response.index, &mut self.read_ready),
        }
    }

    pub(super) fn receive_read_request(&mut self, request: Message) {
        if !self.is_leader() || !self.raw.raft.commit_to_current_term() {
            return;
        }
        let (from, commit) = (request.from, self.raw.raft.raft_log.committed);
        let durable = request.durable.filter(|it| self.is_confirmed_by(from, it.term));
        let bound = durable.map(|durable| self.shortcuts.bound_of(from, durable));
        self.confirmations.push(request, commit, self.shortcuts.doubts(commit).collect(), bound);
    }

    /// On the leader, answers the requests that are ready, and sends a round of heartbeats for the
    /// others.
    pub(super) fn confirm_reads(&mut self) {
        if self.confirmations.is_empty() || !self.is_leader() {
            return;
        }
        let Node { raw, config, membership, confirmations, outbox, .. } = self;
        confirmations.answer(&raw.raft, membership, outbox);
        confirmations.send_round(&raw.raft, config, membership, outbox);
        while let Some(at) = self
            .outbox
            .iter()
            .position(|it| (it.kind, it.to) == (MessageKind::ReadIndexResponse, self.config.id))
        {
            let own = self.outbox.remove(at);
            self.receive_read_index(&own);
        }
    }

    /// Planted bug: any follower's request confirms this leader.
    #[doc(hidden)]
    pub fn planted_trust_any_asker(&mut self) {
        self.confirmations.planted_trust_all_but(self.config.id);
    }
}
