//! The leader's side of the `ReadIndex` requests of all members (CN5).
//!
//! The leader answers a request once a quorum has responded to a later *round* of heartbeats. The
//! requests of one step share a round. raft-rs takes no part: it would send a round for each
//! request, and an append for each response.
//!
//! An entry that is announced and not committed here is *in doubt*: a follower may have shown it to
//! a client (CN11). The answer waits until it is committed, or those followers have said that they
//! lack it. A follower that has confirmed the leader gets a *provisional* index meanwhile, which
//! includes the entry. It uses whichever it can first, and so need not wait for its disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::Raft;

use super::message;
use crate::limits::CONFIRMATIONS_MAX;
use crate::log::RaftLog;
use crate::message::{Durable, Message, MessageKind};
use crate::read_index::context;
use crate::types::{Config, Membership};

/// The requests that this member has taken in the last term that it led, and not answered.
#[derive(Default)]
pub(super) struct Confirmations {
    requests: Vec<Request>,
    /// The last round, the last that each peer was sent, and the last to which it has responded.
    round: u64,
    sent: BTreeMap<u64, u64>,
    responded: BTreeMap<u64, u64>,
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

impl Confirmations {
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Takes a request. If its sender has confirmed this leader, `bound` limits what it committed.
    pub(super) fn push(
        &mut self,
        message: Message,
        commit: u64,
        doubts: Vec<(u64, u64)>,
        bound: Option<u64>,
    ) {
        let (Message { from, context, .. }, round) = (message, self.round + 1);
        let mut request =
            Request { from, context, round, is_confirmed: bound.is_some(), commit, doubts };
        request.limit_doubt(from, bound.unwrap_or(u64::MAX));
        if self.requests.len() < CONFIRMATIONS_MAX {
            self.requests.push(request);
        }
    }

    /// `follower` has responded to `round`, and had then committed no more than `bound` by itself.
    pub(super) fn note_response(&mut self, follower: u64, round: u64, bound: Option<u64>) {
        let responded = self.responded.entry(follower).or_default();
        *responded = round.max(*responded);
        for request in self.requests.iter_mut().filter(|request| request.round <= round) {
            request.limit_doubt(follower, bound.unwrap_or(u64::MAX));
        }
    }

    /// Takes the rounds without a response for lost.
    pub(super) fn repeat(&mut self) {
        self.sent.clear();
    }

    /// Answers the requests that are ready, and provisionally the new ones that are confirmed.
    pub(super) fn answer(
        &mut self,
        raft: &Raft<RaftLog>,
        members: &Membership,
        out: &mut Vec<Message>,
    ) {
        let rounds = || members.voters.iter().map(|voter| self.responded(raft, *voter));
        let has_quorum =
            |round: &u64| rounds().filter(|it| it >= round).count() >= members.quorum();
        let confirmed = rounds().filter(has_quorum).max().unwrap_or(0);
        self.requests.retain_mut(|request| {
            request.is_confirmed |= request.round <= confirmed;
            let index = request.index();
            let is_ready = request.is_confirmed && index <= raft.raft_log.committed;
            if is_ready || (request.is_confirmed && request.round > self.round) {
                out.push(Message {
                    index: if is_ready { index } else { request.commit },
                    durable: (!is_ready).then_some(Durable { term: raft.term, index }),
                    context: request.context.clone(),
                    ..message(raft, MessageKind::ReadIndexResponse, request.from)
                });
            }
            !is_ready
        });
    }

    /// Sends a heartbeat to each voter for which a request waits. Rounds overlap only for the
    /// quickest quorum; the others get one at a time, in case that stalls.
    pub(super) fn send_round(
        &mut self,
        raft: &Raft<RaftLog>,
        config: &Config,
        members: &Membership,
        out: &mut Vec<Message>,
    ) {
        let (round, commit) = (self.round + 1, raft.raft_log.committed);
        for &to in &members.voters {
            let responded = self.responded(raft, to);
            let sent = responded.max(self.sent.get(&to).copied().unwrap_or(0));
            let is_quicker = |id: &&u64| (self.responded(raft, **id), **id) > (responded, to);
            let may_confirm = sent == responded
                || members.voters.iter().filter(is_quicker).count() < members.quorum();
            let mut unasked = self.requests.iter().rev().take_while(|request| request.round > sent);
            if unasked.any(|it| (may_confirm && !it.is_confirmed) || it.doubts(to, commit)) {
                self.round = round;
                self.sent.insert(to, round);
                out.push(Message {
                    commit: commit.min(raft.prs().get(to).map_or(0, |it| it.matched)),
                    context: context(config, round),
                    ..message(raft, MessageKind::Heartbeat, to)
                });
            }
        }
    }

    fn responded(&self, raft: &Raft<RaftLog>, voter: u64) -> u64 {
        if voter == raft.id { u64::MAX } else { self.responded.get(&voter).copied().unwrap_or(0) }
    }

    pub(super) fn planted_trust_all_but(&mut self, own: u64) {
        self.requests.iter_mut().for_each(|request| request.is_confirmed |= request.from != own);
    }
}
