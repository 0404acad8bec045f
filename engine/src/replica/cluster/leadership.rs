//! Changes of leader: fast failover, leadership transfer, and the end of a removed member.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::local::receipt;

use crate::error::{Error, Reason};
use crate::limits::{FAILOVER_ELECTION_TIME, FAILOVER_RETRY, FAILOVER_STAGGER, REMOVAL_LINGER};
use crate::replica::turn::View;
use crate::replica::{Mode, Replica};
use crate::types::MemberId;

/// How often a caller that waits for a new leader looks for it.
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(1);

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

    pub(in crate::replica) fn on_leader_change(&self, view: View) {
        // The callers ask the new leader.
        self.cluster.lease_requests.take();
        if view.leader == 0 || self.cluster.counters.get().leader == (view.leader, view.term) {
            return;
        }
        self.cluster.count(|counters| {
            counters.leader_changes += u64::from(counters.leader.0 != view.leader);
            counters.leader = (view.leader, view.term);
        });
        if !view.is_alone {
            let (leader, keyspace) = (MemberId(view.leader), &self.config.cluster.keyspace);
            tracing::info!("leader-id" = %leader, term = view.term, keyspace, "elected leader");
        }
        if self.config.mode == Mode::Memory {
            self.cluster.record.note_term(view.term);
        }
    }

    /// Fast failover. A leader whose process ends closes its links, so the followers need not wait
    /// for the election timeout. They campaign by rank, to avoid a split vote.
    pub(in crate::replica) async fn fail_over(self: Rc<Self>) {
        loop {
            self.cluster.leader_lost.notified().await;
            let (own, lost) = (self.identity.member_id, self.cluster.counters.get().leader.0);
            let rank = self.members().voters().filter(|it| it.id < own && it.id.0 != lost).count();
            let delay = FAILOVER_STAGGER * u32::try_from(rank).unwrap_or(0);
            let until = self.io.now() + self.config.election_timeout();
            let mut term = self.term();
            // The first one waits too, until the others have seen their links close.
            self.io.sleep(delay + FAILOVER_STAGGER / 5).await;
            while !self.has_leader() && self.io.now() < until {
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
    /// leadership to the connected voter with the longest log. Returns the new leader.
    pub async fn hand_over(&self) -> Option<MemberId> {
        if self.view.get().sole_voter {
            return None;
        }
        let successor = {
            let mut core = self.core.borrow_mut();
            core.node.retire();
            let members = self.members();
            let ready = members.voters().map(|voter| voter.id).filter(|id| {
                let is_intact = self.cluster.peer_status(*id, |it| !it.report.is_recovering);
                is_intact == Some(true) && self.cluster.network.active_since(*id).is_some()
            });
            ready.filter_map(|id| Some((core.node.matched(id.0)?, id))).max()?.1
        };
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
            let (promise, removed) = receipt();
            self.cluster.removal_waiters.borrow_mut().push(promise);
            removed.await;
        }
        self.io.sleep(REMOVAL_LINGER).await;
        let members = self.members().clone();
        self.proposals.borrow_mut().complete_removal(self.identity.member_id, &members);
        self.reads.borrow_mut().fail_all(&Error::Stop);
    }
}
