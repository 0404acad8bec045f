//! Read indexes (C5): this member's requests, and the leader's confirmation of everyone's.
//!
//! The leader answers a request once a quorum has responded to a later *round* of heartbeats. The
//! requests of one step share a round. raft-rs takes no part: it would send a round for each
//! request, and an append for each response.
//!
//! An entry that is announced and not committed here is *in doubt*: a follower may have shown it to
//! a client (C11). The answer waits until it is committed, or those followers have said that they
//! lack it. A follower that has confirmed the leader gets a *provisional* index meanwhile, which
//! includes the entry. It uses whichever it can first, and so need not wait for its disk.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Node;
use crate::limits::CONFIRMATIONS_MAX;
use crate::message::{Durable, Message, MessageKind};
use crate::read_index::{context, own_number};

/// The requests that this member has taken as the leader of the current term, and not answered.
#[derive(Default)]
pub(super) struct Confirmations {
    requests: Vec<Request>,
    /// The last round, the last that each peer was sent, and the last to which it has responded.
    round: u64,
    sent: BTreeMap<u64, u64>,
    responded: BTreeMap<u64, u64>,
}

impl Confirmations {
    /// Takes the rounds without a response for lost.
    pub(super) fn repeat(&mut self) {
        self.sent.clear();
    }
}

struct Request {
    from: u64,
    context: Bytes,
    /// The first round that follows it.
    round: u64,
    is_confirmed: bool,
    /// The commit index at its arrival, and how far some followers may have committed by then.
    commit: u64,
    doubts: Vec<(u64, u64)>,
}

impl Request {
    fn index(&self) -> u64 {
        self.doubts.iter().fold(self.commit, |index, (_, doubt)| index.max(*doubt))
    }

    /// Takes what `follower` has said since the read began.
    fn limit_doubt(&mut self, follower: u64, bound: u64) {
        if let Some((_, doubt)) = self.doubts.iter_mut().find(|(id, _)| *id == follower) {
            *doubt = bound.min(*doubt);
        }
    }

    fn doubts(&self, voter: u64, commit: u64) -> bool {
        self.doubts.iter().any(|(id, doubt)| *id == voter && *doubt > commit)
    }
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
        self.reads.complete_provisional(commit.min(raft.raft_log.persisted), &mut self.read_ready);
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
        match response.durable {
            Some(provisional) => self.reads.set_provisional(number, provisional.index),
            None => self.reads.complete(number, response.index, &mut self.read_ready),
        }
    }

    pub(super) fn receive_read_request(&mut self, message: Message) {
        let (raft, Message { from, context, durable, .. }) = (&self.raw.raft, message);
        let is_full = self.confirmations.requests.len() >= CONFIRMATIONS_MAX;
        if !self.is_leader() || !raft.commit_to_current_term() || is_full {
            return;
        }
        let (round, commit) = (self.confirmations.round + 1, raft.raft_log.committed);
        let doubts = self.doubts().collect();
        let mut request = Request { from, context, round, is_confirmed: false, commit, doubts };
        if let Some(durable) = durable.filter(|it| self.is_confirmed_by(from, it.term)) {
            request.is_confirmed = true;
            request.limit_doubt(from, self.bound_of(from, durable));
        }
        self.confirmations.requests.push(request);
    }

    /// Takes a heartbeat's response of this term. Returns whether it belongs to a round.
    pub(super) fn receive_round(&mut self, response: &Message) -> bool {
        let Some(round) = own_number(&self.config, &response.context) else { return false };
        let responded = self.confirmations.responded.entry(response.from).or_default();
        *responded = round.max(*responded);
        if let Some(bound) = response.durable.map(|it| self.bound_of(response.from, it)) {
            let earlier = self.confirmations.requests.iter_mut().filter(|it| it.round <= round);
            earlier.for_each(|request| request.limit_doubt(response.from, bound));
        }
        true
    }

    /// Answers the requests that are ready, and sends a round for the others.
    pub(super) fn confirm_reads(&mut self) {
        if !self.is_leader() || self.confirmations.requests.is_empty() {
            return self.confirmations.requests.clear();
        }
        let mut requests = std::mem::take(&mut self.confirmations.requests);
        let (own, confirmed) = (self.config.id, self.confirmed_round());
        let commit = self.raw.raft.raft_log.committed;
        let is_ready = |request: &mut Request| {
            request.is_confirmed |= request.round <= confirmed;
            request.is_confirmed && request.index() <= commit
        };
        for request in requests.extract_if(.., is_ready) {
            let response = self.message(MessageKind::ReadIndexResponse, request.from);
            let response = Message { index: request.index(), context: request.context, ..response };
            if response.to == own {
                self.receive_read_index(&response)
            } else {
                self.outbox.push(response)
            }
        }
        self.send_provisional(&requests);
        self.send_round(&requests);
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

    /// Answers the requests of this step that their senders have confirmed.
    fn send_provisional(&mut self, requests: &[Request]) {
        let round = self.confirmations.round;
        for request in requests.iter().filter(|it| it.is_confirmed && it.round > round) {
            self.outbox.push(Message {
                index: request.commit,
                durable: Some(Durable { term: self.term(), index: request.index() }),
                context: request.context.clone(),
                ..self.message(MessageKind::ReadIndexResponse, request.from)
            });
        }
    }

    /// Sends a heartbeat to each voter for which one of `requests` waits. Rounds overlap only for
    /// the quickest quorum; the others get one at a time, in case that stalls.
    fn send_round(&mut self, requests: &[Request]) {
        let (round, commit) = (self.confirmations.round + 1, self.raw.raft.raft_log.committed);
        for &to in &self.membership.voters {
            let responded = self.responded(to);
            let sent = responded.max(self.confirmations.sent.get(&to).copied().unwrap_or(0));
            let quicker = self
                .membership
                .voters
                .iter()
                .filter(|id| (self.responded(**id), **id) > (responded, to));
            let may_confirm = sent == responded || quicker.count() < self.membership.quorum();
            let mut unasked = requests.iter().rev().take_while(|request| request.round > sent);
            if unasked.any(|it| (may_confirm && !it.is_confirmed) || it.doubts(to, commit)) {
                self.confirmations.round = round;
                self.confirmations.sent.insert(to, round);
                self.outbox.push(Message {
                    commit: commit.min(self.matched(to).unwrap_or(0)),
                    context: context(&self.config, round),
                    ..self.message(MessageKind::Heartbeat, to)
                });
            }
        }
    }
}
