//! Changes the leader without waiting for an election timeout.
//!
//! When the leader's process has ended or its machine has vanished, the followers campaign at once,
//! staggered to avoid a split vote. A leader hands over when a client asks for that, and before a
//! graceful stop. This module also logs why no leader is elected, and lets a removed member finish
//! its last requests.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_consensus::Role;
use ringbolt_io::MonoTime;
use ringbolt_io::local::Notify;

use super::log_lines::{self, Lead};
use crate::error::{Error, Reason};
use crate::limits::{
    FAILOVER_ELECTION_TIME, FAILOVER_RETRY, FAILOVER_STAGGER, LEADERLESS_WARNING_TIMEOUTS,
    REMOVAL_LINGER,
};
use crate::peer::frame::Room;
use crate::replica::turn::View;
use crate::replica::{Mode, Replica, add_waiter};
use crate::store::force;
use crate::types::MemberId;

/// How often a caller that waits for a new leader looks for it.
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The time in which a member awaits the successor of an ended, unreachable, removed or deposed
/// leader.
#[derive(Default)]
pub(in crate::replica) struct Failover {
    begun: Notify,
    until: Cell<MonoTime>,
}

impl Failover {
    /// Begins a failover, which lasts for an election timeout.
    pub(super) fn begin(&self, now: MonoTime, election_timeout: Duration) {
        self.await_successor(now, election_timeout);
        self.begun.notify();
    }

    /// Like `begin`, if others hold the election and this member need not campaign.
    pub(super) fn await_successor(&self, now: MonoTime, election_timeout: Duration) {
        self.until.set(now + election_timeout);
    }

    pub(in crate::replica) fn lasts(&self, now: MonoTime) -> bool {
        now < self.until.get()
    }
}

impl Replica {
    /// Whether this member knows a leader.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.view.get().leader != 0
    }

    /// Whether this member is a learner.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.view.get().is_learner
    }

    pub(in crate::replica) fn on_leader_change(&self, role: Role, before: View, view: View) {
        self.lessor.borrow_mut().drop_askers();
        if !self.follows_default() {
            let lead = |View { term, leader, .. }| Lead { term, leader };
            log_lines::election(self.identity.member_id, role, lead(before), lead(view));
        }
        let mut counters = self.cluster.counters.borrow_mut();
        if view.leader == 0 || counters.leader == (view.leader, view.term) {
            return;
        }
        counters.leader_changes += 1;
        counters.leader = (view.leader, view.term);
        if !view.is_alone && self.follows_default() {
            let (leader, keyspace) = (MemberId(view.leader), &self.config.cluster.keyspace);
            tracing::info!("leader-id" = %leader, term = view.term, keyspace, "elected leader");
        }
        if self.config.mode == Mode::Memory {
            self.cluster.record.note_term(view.term);
        }
    }

    /// Called at every tick. Says what a member without a leader waits for.
    pub(super) fn warn_without_leader(&self) {
        let ticks = if self.has_leader() { 0 } else { self.cluster.leaderless_ticks.get() };
        self.cluster.leaderless_ticks.set(ticks.saturating_add(1));
        let limit = self.config.election_timeout() * LEADERLESS_WARNING_TIMEOUTS;
        let is_long = self.config.heartbeat_interval * ticks >= limit;
        let network = &self.cluster.network;
        let recovers =
            |id| self.cluster.peer_status(id, |it| it.report.is_recovering) == Some(true);
        if is_long && network.should_warn("no leader") {
            tracing::warn!(
                keyspace = self.config.cluster.keyspace,
                missing = self.list_voters(|id| network.active_since(id).is_none()),
                recovering = self.list_voters(|id| network.has_link(id) && recovers(id)),
                term = self.term(),
                advice = force::advice_if_spent(&self.config),
                "no leader is elected; a majority of the voters must run, reach each other and \
                 have working disks, and those that recover from a loss of data do not count. Run \
                 ringbolt-admin status, and see their logs. If too few have their data, stop all \
                 members and start the one with the newest data with --force-new-cluster"
            );
        }
    }

    /// The ids of the other voters that pass `is_wanted`, as a list for the log.
    pub(super) fn list_voters(&self, is_wanted: impl Fn(MemberId) -> bool) -> String {
        let members = self.members();
        let others = members.voters().map(|it| it.id).filter(|id| *id != self.identity.member_id);
        others.filter(|id| is_wanted(*id)).map(|id| id.to_string()).collect::<Vec<_>>().join(",")
    }

    /// Fast failover. Once the leader counts as lost, the followers need not wait for the election
    /// timeout. They campaign in the order of their ids, to avoid a split vote. Members with a full
    /// disk go last.
    pub(in crate::replica) async fn fail_over(self: Rc<Self>) {
        loop {
            self.cluster.failover.begun.notified().await;
            let (own, lost) = (self.identity.member_id, self.cluster.counters.borrow().leader.0);
            let rank = self.members().voters().filter(|it| it.id < own && it.id.0 != lost).count();
            let is_full = self.disk.borrow().health().room >= Room::Short;
            let rank = if is_full { rank + self.members().len() } else { rank };
            let delay = FAILOVER_STAGGER * u32::try_from(rank).unwrap_or(0);
            let mut term = self.term();
            // Even the first candidate waits briefly, until the others have noticed the leader's
            // loss too.
            self.io.sleep(delay + FAILOVER_STAGGER / 5).await;
            while !self.has_leader() && self.cluster.failover.lasts(self.io.now()) {
                if std::mem::replace(&mut term, self.term()) != self.term() {
                    self.io.sleep(FAILOVER_ELECTION_TIME + 4 * delay).await;
                    continue;
                }
                self.core.borrow_mut().campaign = true;
                self.signals.turn.notify();
                self.io.sleep(FAILOVER_RETRY).await;
            }
        }
    }

    /// Makes the voter `to` the leader. Source: etcd's `MoveLeader`.
    ///
    /// # Errors
    /// `NotLeader`, `BadTransferee` if `to` is not a voter, `TransferTimeout`, `Stop`.
    pub async fn move_leader(&self, to: MemberId) -> Result<(), Error> {
        self.lifecycle.check()?;
        if !self.view.get().is_leader {
            return Err(Reason::NotLeader.into());
        }
        if self.members().get(to).is_none_or(|member| member.is_learner) {
            return Err(Reason::BadTransferee.into());
        }
        let is_done = self.transfer(to, 2 * self.config.election_timeout()).await;
        if is_done { Ok(()) } else { Err(Reason::TransferTimeout.into()) }
    }

    /// The first step of a graceful stop: this member never campaigns again and, if it leads, hands
    /// leadership to the fittest connected voter. Returns the new leader.
    pub async fn hand_over(&self) -> Option<MemberId> {
        if self.view.get().sole_voter {
            return None;
        }
        self.core.borrow_mut().node.set_retired(true);
        let successor = self.fittest(&self.core.borrow())?;
        self.transfer(successor, self.config.election_timeout()).await.then_some(successor)
    }

    async fn transfer(&self, to: MemberId, time_max: Duration) -> bool {
        self.core.borrow_mut().node.transfer_leadership(to.0);
        self.signals.turn.notify();
        let until = self.io.now() + time_max;
        while self.view.get().leader != to.0 {
            if self.io.now() >= until || self.lifecycle.has_failed() {
                return false;
            }
            self.io.sleep(TRANSFER_POLL_INTERVAL).await;
        }
        true
    }

    pub(in crate::replica) fn on_removed(&self) {
        self.cluster.is_removed.set(true);
        self.cluster.removal_waiters.take();
    }

    /// Waits until this member has been removed from the cluster, and has had time to tell the
    /// others and to respond to the request that removed it.
    pub async fn removed(&self) {
        if !self.cluster.is_removed.get() {
            let removed = add_waiter(&mut self.cluster.removal_waiters.borrow_mut());
            removed.await;
        }
        let _ends_anyway = self.wait_for_saved_list().await;
        self.io.sleep(REMOVAL_LINGER).await;
        let members = self.members().clone();
        self.proposals.borrow_mut().complete_removal(self.identity.member_id, &members);
        self.reads.borrow_mut().fail_all(&Error::Stop);
    }
}
