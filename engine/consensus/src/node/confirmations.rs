//! The leader's side of the `ReadIndex` requests of all members (CN5).
//!
//! The leader answers a request once a quorum has responded to a later *round* of heartbeats. The
//! requests of one step share a round. raft-rs takes no part: it would send a round for each
//! request, and an append for each response.
//!
//! An entry that the leader has announced as durable (see `shortcuts`) but has not committed is *in
//! doubt*: a follower may have committed it and shown it to a client (CN11). The answer waits until
//! the entry is committed here, or those followers have said that they lack it. Meanwhile, a
//! follower whose request has confirmed the leader gets a *provisional* read index, which includes
//! the entry. The follower uses the provisional or the final index, whichever it reaches first, and
//! so need not wait for its own disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::Raft;

use super::message;
use crate::limits::CONFIRMATIONS_MAX;
use crate::log::RaftLog;
use crate::message::{Durable, Message, MessageKind};
use crate::read_index::context;
use crate::types::{Config, Membership};

/// The `ReadIndex` requests that this member received in the last term that it led, and has not
/// answered.
#[derive(Default)]
pub(super) struct Confirmations {
    requests: Vec<Request>,
    /// The number of the last round of heartbeats, the last round sent to each peer, and the last
    /// round to which each peer has responded.
    round: u64,
    sent: BTreeMap<u64, u64>,
    responded: BTreeMap<u64, u64>,
}

struct Request {
    from: u64,
    context: Bytes,
    /// The first round of heartbeats sent after the request arrived. Earlier rounds cannot confirm
    /// it.
    round: u64,
    is_confirmed: bool,
    /// The leader's commit index when the request arrived. `doubts` lists the followers that may
    /// have committed more by then, as (follower, highest possible index).
    commit: u64,
    doubts: Vec<(u64, u64)>,
}

impl Request {
    fn index(&self) -> u64 {
        self.doubts.iter().fold(self.commit, |index, (_, doubt)| index.max(*doubt))
    }

    /// Records that `follower` had committed no more than `bound`, as it has said since the read
    /// began.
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

    /// Queues a `ReadIndex` request. `bound` is set if the request itself confirms this leader
    /// (CN10), and is then the most that its sender may have committed.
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

    /// Treats the unanswered heartbeats as lost, so that `send_round` sends new ones.
    pub(super) fn repeat(&mut self) {
        self.sent.clear();
    }

    /// Answers the requests that are confirmed and whose read index is committed. A new request
    /// that is confirmed but still waits for a commit gets a provisional index, and stays queued.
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

    /// Sends a heartbeat to each voter for which a request waits. Only the voters of the quickest
    /// quorum have several heartbeats in flight. The others get one at a time, in case that quorum
    /// stalls.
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
