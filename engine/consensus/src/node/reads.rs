//! Read indexes (C5): this member's requests, and the leader's confirmation of everyone's.
//!
//! The leader answers a request once a quorum has responded to a later *round* of heartbeats. The
//! requests of one step share a round. raft-rs takes no part: it would send a round for each
//! request, and an append for each response.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Node;
use crate::limits::CONFIRMATIONS_MAX;
use crate::message::{Message, MessageKind};
use crate::read_index::{context, own_number};

/// The requests that this member has taken as the leader of the current term, and not answered.
#[derive(Default)]
pub(super) struct Confirmations {
    requests: Vec<Request>,
    /// The last round that was sent, and the last to which each peer has responded.
    round: u64,
    responded: BTreeMap<u64, u64>,
    /// Set by a new request, and by a tick, because a round may be lost.
    pub(super) is_round_due: bool,
}

struct Request {
    from: u64,
    context: Bytes,
    /// The first round that follows it.
    round: u64,
    is_confirmed: bool,
    index: u64,
}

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
        // Before its first commit the leader drops the request, and the reads would wait in vain.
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
                ..self.message(MessageKind::ReadIndex, leader)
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
        self.reads.complete(number, response.index, &mut self.read_ready);
    }

    pub(super) fn receive_read_request(&mut self, message: Message) {
        let (raft, Message { from, context, durable, .. }) = (&self.raw.raft, message);
        let is_full = self.confirmations.requests.len() >= CONFIRMATIONS_MAX;
        if !self.is_leader() || !raft.commit_to_current_term() || is_full {
            return;
        }
        let (round, index) = (self.confirmations.round + 1, raft.raft_log.committed);
        let is_confirmed = durable.is_some_and(|it| self.is_confirmed_by(from, it.term));
        let request = Request { from, context, round, is_confirmed, index };
        self.confirmations.requests.push(request);
        self.confirmations.is_round_due = true;
    }

    /// Takes a heartbeat's response of this term. Returns whether it belongs to a round.
    pub(super) fn receive_round(&mut self, response: &Message) -> bool {
        let Some(round) = own_number(&self.config, &response.context) else { return false };
        let responded = self.confirmations.responded.entry(response.from).or_default();
        *responded = round.max(*responded);
        true
    }

    /// Answers the requests that are ready, and sends a round for the others.
    pub(super) fn confirm_reads(&mut self) {
        if !self.is_leader() || self.confirmations.requests.is_empty() {
            return self.confirmations.requests.clear();
        }
        let mut requests = std::mem::take(&mut self.confirmations.requests);
        let (own, confirmed) = (self.config.id, self.confirmed_round());
        let is_ready = |request: &mut Request| {
            request.is_confirmed |= request.round <= confirmed;
            request.is_confirmed
        };
        for request in requests.extract_if(.., is_ready) {
            let response = self.message(MessageKind::ReadIndexResponse, request.from);
            let response = Message { index: request.index, context: request.context, ..response };
            if response.to == own {
                self.receive_read_index(&response)
            } else {
                self.outbox.push(response)
            }
        }
        if std::mem::take(&mut self.confirmations.is_round_due) && !requests.is_empty() {
            self.send_round(&requests);
        }
        self.confirmations.requests = requests;
    }

    /// Planted bug: any follower's request confirms this leader.
    #[doc(hidden)]
    pub fn planted_trust_any_asker(&mut self) {
        for request in &mut self.confirmations.requests {
            request.is_confirmed |= request.from != self.config.id;
        }
    }

    fn responded(&self, voter: u64) -> u64 {
        let round = self.confirmations.responded.get(&voter).copied().unwrap_or(0);
        if voter == self.config.id { u64::MAX } else { round }
    }

    /// The last round to which a quorum has responded.
    fn confirmed_round(&self) -> u64 {
        let rounds = || self.membership.voters.iter().map(|voter| self.responded(*voter));
        let has_quorum =
            |round: &u64| rounds().filter(|it| it >= round).count() >= self.membership.quorum();
        rounds().filter(has_quorum).max().unwrap_or(0)
    }

    /// Sends a heartbeat to each voter for which one of `requests` waits.
    fn send_round(&mut self, requests: &[Request]) {
        self.confirmations.round += 1;
        let context = context(&self.config, self.confirmations.round);
        for &to in &self.membership.voters {
            let responded = self.responded(to);
            if requests.iter().any(|request| request.round > responded) {
                let commit = self.raw.raft.raft_log.committed.min(self.matched(to).unwrap_or(0));
                let heartbeat = self.message(MessageKind::Heartbeat, to);
                self.outbox.push(Message { commit, context: context.clone(), ..heartbeat });
            }
        }
    }
}
