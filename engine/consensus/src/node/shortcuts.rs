//! The *shortcuts* of a leader and a follower that are a quorum by themselves (CN10). Each saves a
//! round trip. `docs/decisions/replication.md` says why they are safe.
//!
//! - The follower's request confirms the leader, which answers without a round of heartbeats.
//! - The leader *announces* its durable index, and the follower commits what both hold.
//!
//! If a follower fails, reads wait until the other one has stored what was announced (CN11). So a
//! follower gets announcements only while it is heard, and while the other one is up to date.

use std::collections::BTreeMap;

use raft::{ProgressState, Raft};

use super::{Node, message};
use crate::limits::ANNOUNCEMENT_SILENCE_TICKS;
use crate::log::RaftLog;
use crate::message::{Durable, Message, MessageKind};

#[derive(Default)]
pub(super) struct Shortcuts {
    is_allowed: bool,
    /// On the leader, the peers that have responded to a heartbeat in this term.
    pub(super) followers: BTreeMap<u64, Follower>,
    /// The (term, index) of the last entry that the leader must commit first.
    withheld: (u64, u64),
    withheld_from: Vec<u64>,
    /// On a follower, the latest announcement.
    leader: Durable,
}

#[derive(Default)]
pub(super) struct Follower {
    /// Whether its last response lacked `durable`: it recovers, has the shortcuts turned off, or is
    /// of an earlier release.
    abstains: bool,
    /// It may commit up to here by itself.
    announced: u64,
    /// What was announced on earlier links. It may have lost that since, and not know.
    announced_earlier: u64,
}

impl Shortcuts {
    /// On the leader, takes a member's response to a heartbeat of this term.
    pub(super) fn note_follower(&mut self, response: &Message) {
        let follower = self.followers.entry(response.from).or_default();
        follower.abstains = response.durable.is_none();
    }

    pub(super) fn note_new_link(&mut self, peer: u64) {
        if let Some(follower) = self.followers.get_mut(&peer) {
            follower.announced_earlier = follower.announced;
        }
    }

    /// Each follower that may have committed more than this leader, and up to which index (CN11).
    pub(super) fn doubts(&self, commit: u64) -> impl Iterator<Item = (u64, u64)> {
        let all = self.followers.iter().map(|(id, follower)| (*id, follower.announced));
        all.filter(move |(_, announced)| *announced > commit)
    }

    /// The most that `follower` may have committed by itself before it said `durable`.
    pub(super) fn bound_of(&self, follower: u64, durable: Durable) -> u64 {
        let earlier = self.followers.get(&follower).map(|it| it.announced_earlier);
        durable.index.max(earlier.unwrap_or(0))
    }

    /// Whether each follower that may have committed more is heard, and can say how much.
    pub(super) fn can_settle_doubts(&self, commit: u64, is_heard: impl Fn(u64) -> bool) -> bool {
        self.doubts(commit).all(|(id, _)| {
            let Follower { abstains, announced_earlier, .. } = self.followers[&id];
            is_heard(id) && !abstains && announced_earlier <= commit
        })
    }

    /// What is durable here and sent to `peer`, if that is news to it.
    fn announcement(&self, raft: &Raft<RaftLog>, peer: u64) -> Option<Durable> {
        let (log, progress) = (&raft.raft_log, raft.prs().get(peer)?);
        let index = log.persisted.min(progress.next_idx - 1);
        let follower = self.followers.get(&peer)?;
        let is_due = index > log.committed.max(follower.announced)
            && progress.state == ProgressState::Replicate
            && !self.withheld_from.contains(&peer);
        is_due.then_some(Durable { term: raft.term, index })
    }

    /// Keeps the announcement of a message, if it has one for this term.
    pub(super) fn receive_announcement(&mut self, raft: &Raft<RaftLog>, message: &Message) {
        if let Some(durable) = message.durable
            && matches!(message.kind, MessageKind::Append | MessageKind::Commit)
            && (message.from, durable.term) == (raft.leader_id, raft.term)
        {
            self.leader = self.leader.max(durable);
        }
    }

    /// Commits the last entry that is durable here and on the leader, if it is of their term.
    pub(super) fn commit_announced(&self, raft: &mut Raft<RaftLog>) {
        let Durable { term, index } = self.leader;
        if term == raft.term {
            let log = &mut raft.raft_log;
            log.maybe_commit(index.min(log.persisted), term);
        }
    }
}

impl Node {
    /// Sets whether this member may offer shortcuts when it leads. At first it may not.
    pub fn allow_shortcuts(&mut self, is_allowed: bool) {
        self.shortcuts.is_allowed = is_allowed;
    }

    /// Announces nothing until entry `index`, which the last step has proposed, is committed.
    pub fn withhold(&mut self, index: u64) {
        self.shortcuts.withheld = (self.term(), index);
    }

    /// Whether a request that an intact `peer` has sent in `term` proves that no successor of this
    /// leader was elected before it.
    #[must_use]
    pub fn is_confirmed_by(&self, peer: u64, term: u64) -> bool {
        let is_other_voter = peer != self.config.id && self.membership.voters.contains(&peer);
        term == self.term() && is_other_voter && self.offers_shortcuts()
    }

    pub(super) fn takes_shortcuts(&self) -> bool {
        self.config.has_shortcuts && !self.is_recovering()
    }

    fn offers_shortcuts(&self) -> bool {
        let raft = &self.raw.raft;
        self.shortcuts.is_allowed
            && self.is_leader()
            && self.membership.quorum() == 2
            && raft.commit_to_current_term()
            && !raft.has_pending_conf()
            && self.changes_behind == 0
            && self.takes_shortcuts()
            && !self.shortcuts.followers.values().any(|follower| follower.abstains)
    }

    /// What a follower adds to its requests and to its responses to heartbeats. It bounds what this
    /// member has applied, also in earlier runs. A snapshot is applied before it is durable.
    pub(super) fn own_durable(&self) -> Option<Durable> {
        let log = &self.raw.raft.raft_log;
        let index = log.persisted.max(log.first_index() - 1).max(self.raw.store().base());
        self.takes_shortcuts().then_some(Durable { term: self.term(), index })
    }

    /// Sets the followers that get no announcements. This affects only speed.
    pub fn withhold_from(&mut self, followers: Vec<u64>) {
        self.shortcuts.withheld_from = followers;
    }

    /// The last entry that only a follower may have committed, while this member led.
    #[must_use]
    pub fn last_in_doubt(&self) -> Option<u64> {
        let doubts = self.shortcuts.doubts(self.raw.raft.raft_log.committed);
        let index = doubts.map(|(_, index)| index).max();
        index.filter(|index| self.term_at(*index) == Some(self.led_term))
    }

    /// On the leader, tells each follower of a new commit index or announcement: in an append of
    /// `sent`, or else in a notice. A follower needs no notice of what it commits by itself.
    pub(super) fn notify_followers(&mut self, sent: &mut [Message]) {
        let log = &self.raw.raft.raft_log;
        let (index, log_term) = log.commit_info();
        let is_new = std::mem::replace(&mut self.notified, index) < index;
        let is_announcing = log.persisted > index
            && self.shortcuts.withheld <= (log_term, index)
            && self.offers_shortcuts();
        if !is_new && !is_announcing {
            return;
        }
        for &to in self.membership.voters.iter().chain(&self.membership.learners) {
            let may_announce = is_announcing
                && self.membership.voters.contains(&to)
                && self.has_heard(to, ANNOUNCEMENT_SILENCE_TICKS);
            let durable = self.shortcuts.announcement(&self.raw.raft, to);
            let durable = durable.filter(|it| may_announce && has_stand_in(self, to, it.index));
            let mut is_behind = is_new && to != self.config.id;
            if let Some(follower) = self.shortcuts.followers.get_mut(&to) {
                follower.announced = durable.map_or(follower.announced, |it| it.index);
                is_behind &= follower.announced < index;
            }
            let tells = |it: &&mut Message| {
                (it.to, it.kind, it.term, it.commit)
                    == (to, MessageKind::Append, self.term(), index)
            };
            if let Some(append) = sent.iter_mut().find(tells) {
                append.durable = durable;
            } else if is_behind || durable.is_some() {
                let notice = message(&self.raw.raft, MessageKind::Commit, to);
                self.outbox.push(Message { index, log_term, durable, ..notice });
            }
        }
    }

    /// Planted bug: a read index does not cover what is announced.
    #[doc(hidden)]
    pub fn planted_forget_announcements(&mut self) {
        self.shortcuts.followers.values_mut().for_each(|follower| follower.announced = 0);
    }
}

/// Whether the other follower, if there is one, could soon commit `index` in place of `peer`.
fn has_stand_in(node: &Node, peer: u64, index: u64) -> bool {
    let mut others =
        node.membership.voters.iter().filter(|id| ![peer, node.config.id].contains(id));
    others.all(|id| {
        let matched = node.matched(*id).unwrap_or(0);
        node.shortcuts.followers.contains_key(id)
            && node.recent_ends.is_up_to_date(node.raw.store(), matched, index)
    })
}
