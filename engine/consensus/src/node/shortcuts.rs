//! The *shortcuts* of a leader and a follower that are a quorum by themselves (CN10). Each saves a
//! round trip. `docs/decisions/replication.md` says why they are safe.
//!
//! - A follower's `ReadIndex` request in the current term confirms that the leader still leads, so
//!   the leader answers without a round of heartbeats.
//! - The leader *announces* its durable index, and the follower by itself commits the entries that
//!   are durable on both.
//!
//! If a follower fails, reads wait until the other follower has stored what was announced (CN11).
//! So a follower gets announcements only while the leader hears from it, and while the other
//! follower is up to date.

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
    /// The (term, index) of the last entry that no follower may commit before the leader. Nothing
    /// is announced until the leader has committed it.
    withheld: (u64, u64),
    withheld_from: Vec<u64>,
    /// On a follower, the latest announcement.
    leader: Durable,
}

#[derive(Default)]
pub(super) struct Follower {
    /// Whether its last response lacked `durable`, which means that it takes no part in the
    /// shortcuts: it is recovering, or has them turned off.
    abstains: bool,
    /// The highest index announced to this follower. It may commit up to here by itself.
    announced: u64,
    /// The highest index announced to it on earlier connections. It may have lost those entries
    /// since without knowing, so its reported durable index does not rule out that it committed
    /// them.
    announced_earlier: u64,
}

impl Shortcuts {
    /// On the leader, records whether the sender of a heartbeat response of this term takes part in
    /// the shortcuts.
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

    /// The highest index that `follower` may have committed by itself before it reported `durable`.
    pub(super) fn bound_of(&self, follower: u64, durable: Durable) -> u64 {
        let earlier = self.followers.get(&follower).map(|it| it.announced_earlier);
        durable.index.max(earlier.unwrap_or(0))
    }

    /// Whether each follower that may have committed more than `commit` is responding, and can
    /// reliably say how much it has.
    pub(super) fn can_settle_doubts(&self, commit: u64, is_heard: impl Fn(u64) -> bool) -> bool {
        self.doubts(commit).all(|(id, _)| {
            let Follower { abstains, announced_earlier, .. } = self.followers[&id];
            is_heard(id) && !abstains && announced_earlier <= commit
        })
    }

    /// The announcement that is due for `peer`: the last index that is durable here and was sent to
    /// it, unless it is committed or announced already.
    fn announcement(&self, raft: &Raft<RaftLog>, peer: u64) -> Option<Durable> {
        let (log, progress) = (&raft.raft_log, raft.prs().get(peer)?);
        let index = log.persisted.min(progress.next_idx - 1);
        let follower = self.followers.get(&peer)?;
        let is_due = index > log.committed.max(follower.announced)
            && progress.state == ProgressState::Replicate
            && !self.withheld_from.contains(&peer);
        is_due.then_some(Durable { term: raft.term, index })
    }

    /// Stores the durable index that the leader announces in `message`, if there is one for this
    /// term.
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

    /// Whether a request that `peer` sent in `term` proves that no newer leader was elected before
    /// it was sent. The caller must know that `peer` has lost no state.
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

    /// The durable index that a follower adds to its `ReadIndex` requests and heartbeat responses.
    /// It is an upper bound on what this member has applied, also before a restart. It includes a
    /// snapshot that is not durable yet, because a snapshot is applied first.
    pub(super) fn own_durable(&self) -> Option<Durable> {
        let log = &self.raw.raft.raft_log;
        let index = log.persisted.max(log.first_index() - 1).max(self.raw.store().base());
        self.takes_shortcuts().then_some(Durable { term: self.term(), index })
    }

    /// Sets the followers that get no announcements. This affects only speed.
    pub fn withhold_from(&mut self, followers: Vec<u64>) {
        self.shortcuts.withheld_from = followers;
    }

    /// The last entry that this member announced as leader but has not committed. A follower may
    /// have committed it (CN11).
    #[must_use]
    pub fn last_in_doubt(&self) -> Option<u64> {
        let doubts = self.shortcuts.doubts(self.raw.raft.raft_log.committed);
        let index = doubts.map(|(_, index)| index).max();
        index.filter(|index| self.term_at(*index) == Some(self.led_term))
    }

    /// On the leader, tells each follower of a new commit index or announcement: in an append that
    /// `sent` already has for it, or else in a `Commit` message. A follower is not told of entries
    /// that it commits by itself.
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
