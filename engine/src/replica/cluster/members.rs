//! Checks and applies changes to the member list.
//!
//! The list is needed in four places: the state, Raft, the links to the peers and the file
//! `members`. All changes take one path, so that these stay consistent. Raft uses the newest list
//! that is known to be committed. That is normally the applied list, but a member that is behind
//! may have received a newer list from a peer.
//!
//! The WAL does not record at once that a change is committed. After a crash, a member could
//! therefore return to the old list, whose quorum may never be reachable again. So a change is
//! acknowledged only after a quorum of the new list has saved that list in its files.

use std::cell::Ref;
use std::rc::Rc;

use ringbolt_consensus::Membership;
use ringbolt_io::error_text;

use super::log_lines;
use crate::error::{Error, Reason};
use crate::limits::{BOOTSTRAP_RETRY, MEMBER_FILE_POLL_INTERVAL, PEER_HEALTH_INTERVAL};
use crate::replica::proposals::{Proposal, Source};
use crate::replica::turn::Core;
use crate::replica::{Observation, Replica, sleep_while};
use crate::state::members::added_member_id;
use crate::state::{Command, ConfState, Member, MemberChange, Members};
use crate::types::MemberId;

/// Raft's configuration for a member list. A new store has no list yet, so `own` votes alone.
pub(in crate::replica) fn raft_membership(members: &Members, own: MemberId) -> Membership {
    if members.is_empty() {
        return Membership::of_voters(&[own.0]);
    }
    let ConfState { voters, learners } = members.conf_state();
    Membership { voters, learners }
}

impl Replica {
    /// The newest member list known here. The borrow must not be held across an await.
    pub fn members(&self) -> Ref<'_, Members> {
        Ref::map(self.cluster.record.get(), |file| &file.members)
    }

    /// Adds a member with an id derived as in etcd. Returns it with the new list.
    ///
    /// # Errors
    /// As `change_members`.
    pub async fn add_member(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<(Member, Members), Error> {
        // A member that is removed and added again within a second needs another id.
        let ids = (self.io.wall().as_secs()..).map(|time| added_member_id(&peer_urls, time));
        let id = ids.into_iter().find(|id| !self.members().is_removed(*id)).unwrap_or_default();
        let member = Member { is_learner, ..Member::new(id, peer_urls.clone()) };
        let members = self.change_members(MemberChange::Add { id, peer_urls, is_learner }).await?;
        Ok((member, members))
    }

    /// The checks of `change_members` that need no other member.
    ///
    /// # Errors
    /// `Refuse` if this keyspace takes no changes or the change would risk the quorum; `Stop`.
    pub fn check_member_change(&self, change: &MemberChange) -> Result<(), Error> {
        self.lifecycle.check()?;
        if self.follows_default() {
            return Err(Reason::FollowsDefault.into());
        }
        if self.config.cluster.strict_reconfig_check {
            self.check_quorum_after(change).inspect_err(|why| self.on_refused(change, *why))?;
        }
        Ok(())
    }

    pub(in crate::replica) fn on_refused(&self, change: &MemberChange, reason: Reason) {
        if matches!(change, MemberChange::Promote(_)) {
            self.observe(&Observation::PromotionRefused(reason));
        }
    }

    /// etcd's `--strict-reconfig-check`: enough voters have started and are connected.
    fn check_quorum_after(&self, change: &MemberChange) -> Result<(), Reason> {
        let (members, own, now) = (self.members(), self.identity.member_id, self.io.now());
        let since = |id| self.cluster.network.active_since(id);
        let is_active = |member: &&Member| {
            let is_old = |at| now.since(at) >= PEER_HEALTH_INTERVAL;
            member.id == own || since(member.id).is_some_and(is_old)
        };
        let is_started = |member: &&Member| !member.name.is_empty();
        let (voters, quorum_of) = (members.voters().count(), |voters: usize| voters / 2 + 1);
        let started = members.voters().filter(is_started).count();
        let active = members.voters().filter(is_active).count();
        let require = |holds: bool, reason| if holds { Ok(()) } else { Err(reason) };
        match change {
            MemberChange::Add { .. } if voters == 1 => Ok(()),
            MemberChange::Add { is_learner, .. } => {
                let is_safe = *is_learner || started >= quorum_of(voters + 1);
                require(is_safe, Reason::NotEnoughStartedMembers)?;
                require(active >= quorum_of(voters + 1), Reason::Unhealthy)
            }
            MemberChange::Promote(id) if members.get(*id).is_some_and(|one| one.is_learner) => {
                require(started + 1 >= quorum_of(voters + 1), Reason::NotEnoughStartedMembers)
            }
            MemberChange::Remove(id) if members.get(*id).is_some_and(|one| !one.is_learner) => {
                let left = members.voters().filter(|one| one.id != *id).filter(is_started).count();
                require(left >= quorum_of(voters - 1), Reason::NotEnoughStartedMembers)?;
                let is_down = *id != own && since(*id).is_none();
                require(is_down || active > quorum_of(voters - 1), Reason::Unhealthy)
            }
            _ => Ok(()),
        }
    }

    /// Whether the leader can append a membership change: the previous one is applied and saved.
    pub(in crate::replica) fn is_ready_for_change(&self, core: &Core) -> bool {
        let (record, version) = (&self.cluster.record, self.members().version);
        let history = record.get().history;
        let is_saved = record.is_saved(|it| (it.members.version, it.history) == (version, history));
        let state = self.state.borrow();
        let is_applied = !state.members.is_empty() && state.members.version == version;
        core.node.accepts_change() && is_saved && is_applied
    }

    /// On the leader, takes the next membership change that passes its checks.
    pub(in crate::replica) fn next_change(&self, core: &Core) -> Option<Proposal> {
        while self.proposals.borrow().has_change() && self.is_ready_for_change(core) {
            let waiting = self.proposals.borrow_mut().take_change()?;
            let checked = match &waiting.command {
                Command::MemberChange(change) if waiting.source == Source::Etcd => {
                    check_etcd_change(&self.members(), change)
                }
                Command::MemberChange(change) => self
                    .check_on_leader(core, change)
                    .inspect_err(|it| self.on_refused(change, *it)),
                _ => self.check_finish(),
            };
            match checked {
                Ok(()) => return Some(waiting),
                Err(reason) => self.refuse(waiting, reason),
            }
        }
        None
    }

    pub(super) fn check_on_leader(&self, core: &Core, change: &MemberChange) -> Result<(), Reason> {
        let members = self.members();
        members.check_change(change)?;
        match change {
            MemberChange::Add { is_learner: true, .. }
                if !self.follows_default()
                    && members.len() - members.voters().count()
                        >= self.config.cluster.max_learners =>
            {
                Err(Reason::TooManyLearners)
            }
            MemberChange::Promote(id) => {
                let matched = |id: MemberId| core.node.matched(id.0).unwrap_or(0);
                let is_intact = self.cluster.peer_status(*id, |it| !it.report.is_recovering);
                let is_intact =
                    is_intact == Some(true) || !self.cluster.network.protocol(*id).sends_status();
                let is_up = is_intact && self.cluster.network.status(*id).is_connected;
                // As in etcd, a learner is in sync when it has 90 % of the leader's entries.
                let own = matched(self.identity.member_id);
                let is_in_sync = is_up && matched(*id) >= own - own / 10;
                if is_in_sync { Ok(()) } else { Err(Reason::LearnerNotReady) }
            }
            _ => Ok(()),
        }
    }

    /// Takes a committed member list into use, unless a newer one is known.
    pub(in crate::replica) fn learn_members(&self, core: &mut Core, members: &Members) {
        let before = self.members().clone();
        let is_new = self.cluster.record.learn_members(members);
        self.update_changes_behind(core);
        if !is_new {
            return;
        }
        members.tell_log();
        if !self.follows_default() {
            log_lines::membership(self.identity, &before, members);
        }
        let (own, cluster) = (self.identity.member_id, &self.cluster);
        let membership = raft_membership(members, own);
        if membership != *core.node.membership() {
            let old = core.node.membership();
            let promoted = old.learners.iter().filter(|id| membership.voters.contains(id)).count();
            let promoted = if core.node.is_leader() { promoted as u64 } else { 0 };
            cluster.counters.borrow_mut().learners_promoted += promoted;
            if membership.voters.len() != old.voters.len() {
                warn_if_even(members);
            }
            let (voters, learners) = (hex(&membership.voters), hex(&membership.learners));
            tracing::info!(voters, learners, "membership changed");
            let leader = core.node.status().leader;
            core.node.set_membership(membership);
            if leader != 0 && core.node.status().leader == 0 {
                cluster.failover.begin(self.io.now(), self.config.election_timeout());
            }
            core.campaign |= core.node.is_sole_voter() && !core.node.is_leader();
            self.signals.turn.notify();
        }
        cluster.peers.borrow_mut().retain(|id, _| members.get(*id).is_some());
        cluster.histories.borrow_mut().retain(members, &cluster.network.connected());
        self.update_limits(core);
        // A member that forgot its first peer in a crash would lead alone again, so no link is made
        // before the file names a peer.
        if cluster.record.is_saved(|saved| !saved.is_alone()) || members.len() == 1 {
            cluster.network.set_members(members);
        }
        if members.is_removed(own) {
            // The others may need the list to elect a leader without this member.
            for peer in cluster.network.connected() {
                cluster.network.send(peer, &crate::peer::frame::Frame::Members(members.clone()));
            }
            self.on_removed();
        }
        cluster.members_changed.set(true);
    }

    /// Tells Raft how far the applied member list is behind the one that it uses.
    pub(in crate::replica) fn update_changes_behind(&self, core: &mut Core) {
        let (applied, known) = (&self.state.borrow().members, self.members());
        let behind = known.version.saturating_sub(applied.version);
        core.node.set_changes_behind(if applied.is_empty() { u64::MAX } else { behind });
    }

    /// The task that keeps the file `members` current.
    pub(in crate::replica) async fn save_members(self: Rc<Self>) {
        let cluster = &self.cluster;
        loop {
            let (saved, end) = cluster.record.save_next(&self.io, &self.config.directory).await;
            if let Some(cause) = end {
                return self.stop(cause);
            }
            if let Err(error) = saved {
                if cluster.network.should_warn("member file") {
                    let error = error_text(&error);
                    tracing::warn!(error, "cannot save the member list; trying again");
                }
                self.io.sleep(BOOTSTRAP_RETRY).await;
            } else if cluster.record.is_saved(|saved| !saved.is_alone())
                || self.members().len() == 1
            {
                cluster.network.set_members(&self.members());
                cluster.members_changed.set(true);
                self.signals.turn.notify();
            }
        }
    }

    /// Waits until a quorum of the present list has saved it, or all connected voters if those are
    /// fewer, as after the addition of a second voter. An etcd member does not report this, and
    /// counts as having saved it.
    pub(in crate::replica) async fn wait_for_saved_list(&self) -> Result<(), Reason> {
        let (members, network) = (self.members().clone(), &self.cluster.network);
        let mut voters: Vec<_> = members.voters().map(|voter| voter.id).collect();
        voters.retain(|id| *id == self.identity.member_id || network.active_since(*id).is_some());
        let has_it =
            |id| !network.protocol(id).sends_status() || has_saved_list(self, id, members.version);
        let needed = members.quorum().min(voters.len());
        let are_few = || voters.iter().filter(|id| has_it(**id)).count() < needed;
        let saved = sleep_while(&self.io, MEMBER_FILE_POLL_INTERVAL, are_few);
        self.io.timeout(self.config.request_timeout(), saved).await.ok_or(Reason::Timeout)
    }
}

/// Whether a member is known to have the list of `version`, or a later one, in its file.
pub(in crate::replica) fn has_saved_list(replica: &Replica, id: MemberId, version: u64) -> bool {
    if id == replica.identity.member_id {
        return replica.cluster.record.is_saved(|it| it.members.version >= version);
    }
    replica.cluster.peers.borrow().get(&id).is_some_and(|peer| peer.saved_version >= version)
}

/// Checks a membership change that an etcd member has proposed. The leader logs even an invalid
/// change, because that is how its proposer learns the error. It refuses only the changes that etcd
/// would make and this member cannot.
fn check_etcd_change(members: &Members, change: &MemberChange) -> Result<(), Reason> {
    match members.check_change(change) {
        Err(reason @ (Reason::Unhealthy | Reason::NotEnoughStartedMembers)) => Err(reason),
        _ => Ok(()),
    }
}

pub(in crate::replica) fn warn_if_even(members: &Members) {
    let voters = members.voters().count();
    if voters > 0 && voters.is_multiple_of(2) {
        tracing::warn!(
            voters,
            "an even number of voters tolerates no more failures than one fewer; add or remove one \
             with: etcdctl member"
        );
    }
}

fn hex(ids: &[u64]) -> String {
    ids.iter().map(|id| MemberId(*id).to_string()).collect::<Vec<_>>().join(",")
}
