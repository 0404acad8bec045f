//! The *shortcuts* of a leader and a follower that are a quorum by themselves (C10). Each saves a
//! round trip. `docs/decisions/replication.md` says why they are safe.
//!
//! - The follower's request confirms the leader, which answers without a round of heartbeats.

use std::collections::BTreeMap;

use super::Node;
use crate::message::{Durable, Message};

#[derive(Default)]
pub(super) struct Shortcuts {
    is_allowed: bool,
    /// On the leader, the peers that have responded to a heartbeat in this term.
    pub(super) followers: BTreeMap<u64, Follower>,
}

#[derive(Default)]
pub(super) struct Follower {
    /// Whether its last response lacked `durable`: it recovers, or is of an earlier release.
    abstains: bool,
}

impl Node {
    /// Sets whether this member may offer shortcuts when it leads. At first it may not.
    pub fn allow_shortcuts(&mut self, is_allowed: bool) {
        self.shortcuts.is_allowed = is_allowed;
    }

    /// Whether a request that an intact `peer` has sent in `term` proves that no successor of this
    /// leader was elected before it.
    #[must_use]
    pub fn is_confirmed_by(&self, peer: u64, term: u64) -> bool {
        term == self.term() && self.is_other_voter(peer) && self.offers_shortcuts()
    }

    fn is_other_voter(&self, peer: u64) -> bool {
        peer != self.config.id && self.membership.voters.contains(&peer)
    }

    fn offers_shortcuts(&self) -> bool {
        let raft = &self.raw.raft;
        self.shortcuts.is_allowed
            && self.is_leader()
            && self.membership.quorum() == 2
            && raft.commit_to_current_term()
            && !raft.has_pending_conf()
            && self.changes_behind == 0
            && !self.is_recovering()
            && !self.shortcuts.followers.values().any(|follower| follower.abstains)
    }

    /// What a follower adds to its requests and to its responses to heartbeats.
    pub(super) fn own_durable(&self) -> Option<Durable> {
        let index = self.raw.raft.raft_log.persisted;
        (!self.is_recovering()).then_some(Durable { term: self.term(), index })
    }

    /// On the leader, takes a heartbeat's response of this term.
    pub(super) fn note_follower(&mut self, response: &Message) {
        if !self.membership.contains(response.from) {
            return;
        }
        let follower = self.shortcuts.followers.entry(response.from).or_default();
        follower.abstains = response.durable.is_none();
    }
}
