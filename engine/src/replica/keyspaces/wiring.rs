//! Passes messages, called *notes*, between the keyspaces of one process.
//!
//! The keyspaces may live on different shards, so they cannot read each other's state. `default`
//! sends its member list and its table of keyspaces to the others, and each of them reports back on
//! its own Raft group. `others` (in `default`) and `follow` (in the rest) make the decisions from
//! these notes, and this module carries them out.

use std::cell::Ref;
use std::rc::Rc;
use std::time::Duration;

use super::follow::Follower;
use super::others::{Obstacle, Others};
use crate::error::{Error, Reason};
use crate::limits::{BOOTSTRAP_RETRY, KEYSPACE_POLL_INTERVAL};
use crate::peer::siblings::{Group, Reference};
use crate::replica::cluster::has_saved_list;
use crate::replica::proposals::Source;
use crate::replica::{Bootstrap, Mode, Replica, wait_for_result};
use crate::state::{Command, MemberChange, Members, Reply};
use crate::store::storage::ceiling_for;
use crate::types::{MemberId, Revision};

const STARTS_EMPTY: &str =
    "no member has the files of this keyspace, so it starts empty: revisions jump";

/// The health of the other keyspaces of a process.
pub struct KeyspacesHealth {
    /// `None` if there are none. An error names each one that is not ready, with the cause.
    pub readiness: Option<Result<(), String>>,
    /// Each one that is not ready or has the alarm NOSPACE, with the cause.
    pub problems: Vec<(String, &'static str)>,
}

impl Replica {
    /// What is known of the other keyspaces of the process. Only `default` knows any.
    #[must_use]
    pub fn keyspaces_health(&self) -> KeyspacesHealth {
        let others = self.other_keyspaces();
        KeyspacesHealth { readiness: others.readiness(), problems: others.problems() }
    }

    /// Whether this is a keyspace other than `default`.
    pub(in crate::replica) fn follows_default(&self) -> bool {
        self.config.cluster.bootstrap == Bootstrap::Follow
    }

    pub(in crate::replica) fn other_keyspaces(&self) -> Others<'_> {
        let (Replica { io, config, .. }, own) = (self, self.identity.member_id);
        let reports = self.cluster.network.siblings.reports.borrow();
        Others { io, config, own, reports, state: self.state(), members: self.members() }
    }

    /// The facts from which a keyspace other than `default` makes its decisions; `None` until
    /// `default` has sent a note.
    pub(in crate::replica) fn as_follower(&self) -> Option<Follower<'_>> {
        assert!(self.follows_default(), "FO1: the reference is this keyspace's own");
        let reference = self.cluster.network.siblings.reference.borrow();
        Some(Follower {
            reference: Ref::filter_map(reference, Option::as_ref).ok()?,
            name: &self.config.cluster.keyspace,
            identity: self.identity,
            members: self.members(),
            revision: self.state().mvcc.revision(),
        })
    }

    /// Sends this keyspace's note: from `default` its member list and table of keyspaces, and from
    /// any other its report.
    pub(in crate::replica) fn tell_siblings(&self) {
        if self.follows_default() {
            let Some(follower) = self.as_follower() else { return };
            let group = self.group(|id| follower.counterpart(id));
            let report = follower.report(group, self.problem());
            return self.cluster.network.post_report(report);
        }
        let (network, state) = (&self.cluster.network, self.state.borrow());
        if !network.siblings.reports.borrow().is_empty()
            && self.cluster.record.log_format().may_run_keyspaces()
        {
            network.post_reference(Reference {
                cluster_id: self.identity.cluster_id,
                member_id: self.identity.member_id,
                members: self.members().clone(),
                keyspaces: state.keyspaces.clone(),
                is_current: self.lifecycle.check().is_ok() && state.history.is_some(),
                history: self.cluster.record.get().history.map(|history| history.id),
                standing: network.standing.get(),
            });
        }
    }

    /// The task that acts on notes. In `default` it proposes what the others want recorded.
    pub(in crate::replica) async fn receive_notes(self: Rc<Self>) {
        loop {
            self.tell_siblings();
            self.cluster.network.siblings.changed.notified().await;
            if self.follows_default() {
                continue;
            }
            self.warn_of_missing_keyspaces();
            let next_record = || self.other_keyspaces().next_record();
            while self.lifecycle.check().is_ok()
                && self.has_leader()
                && let Some(change) = next_record()
            {
                let submitted = self.submit_internal(Command::Keyspace(change), Source::Member);
                if wait_for_result(submitted).await.is_err() {
                    self.io.sleep(BOOTSTRAP_RETRY).await;
                }
            }
        }
    }

    fn warn_of_missing_keyspaces(&self) {
        let network = &self.cluster.network;
        let missing = self.other_keyspaces().missing();
        if !missing.is_empty() && self.lifecycle.check().is_ok() && network.should_warn("keyspaces")
        {
            tracing::warn!(
                keyspaces = missing.join(","),
                "other members run keyspaces that this member lacks; restart it with their \
                 --keyspace, or restart them without it"
            );
        }
    }

    /// Changes one member, and returns the new list. A promotion or a removal ends only when all
    /// keyspaces have followed.
    ///
    /// # Errors
    /// `Refuse` with etcd's reason if the change is impossible or would risk the quorum, with one
    /// of ours if another keyspace cannot follow, and the errors of `propose`. After
    /// `Retry(KeyspaceBehind)` this keyspace has changed.
    pub async fn change_members(&self, change: MemberChange) -> Result<Members, Error> {
        self.check_member_change(&change)?;
        let is_down = |id| self.cluster.network.active_since(id).is_none();
        if !self.other_keyspaces().concerned_by(&change, is_down).is_empty() {
            self.read_barrier().await?;
        }
        // Retry the check for a while: the reports are up to a tick old, and a keyspace may be in
        // an election.
        let can_follow = || self.other_keyspaces().check(&change, is_down);
        let checked = self.poll(self.config.election_timeout(), can_follow).await;
        checked.inspect_err(|reason| self.on_refused(&change, *reason))?;
        let names = self.other_keyspaces().concerned_by(&change, is_down);
        let result = self.propose(Command::MemberChange(change.clone())).await;
        // Wait for the membership change to take effect even if the proposal failed because the
        // change was made earlier: tools treat the error of a repeated call as a success.
        let is_made = |members: &Members| match change {
            MemberChange::Remove(id) => members.is_removed(id),
            MemberChange::Promote(id) => members.voters().any(|voter| voter.id == id),
            _ => false,
        };
        if result.is_ok() || is_made(&self.members()) {
            self.wait_for_saved_list().await?;
            let is_settled = || self.group(std::convert::identity).is_settled;
            let has_followed =
                || self.other_keyspaces().have_followed(&names, &change, is_settled());
            self.poll(self.config.request_timeout(), has_followed).await?;
        }
        match result? {
            Reply::Members(members) => Ok(*members),
            other => unreachable!("a membership change returned {other:?}"),
        }
    }

    /// Waits until `check` passes. After `time_max` it logs the obstacle and returns its reason.
    async fn poll(
        &self,
        time_max: Duration,
        check: impl Fn() -> Result<(), Obstacle>,
    ) -> Result<(), Reason> {
        let until = self.io.now() + time_max;
        while let Err((keyspace, reason)) = check() {
            if self.io.now() >= until {
                tracing::warn!(keyspace, ?reason, "a keyspace holds up a membership change");
                return Err(reason);
            }
            self.io.sleep(KEYSPACE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The last step before a keyspace serves. One that may be new, or may have lost everything,
    /// waits until `default` has recorded it, and commits the revision fence that the record asks
    /// for.
    pub(in crate::replica) async fn await_record(&self) -> Result<(), Error> {
        let revision = || self.state.borrow().mvcc.revision();
        let is_unwritten = revision() <= self.state.borrow().fenced.max(Revision::FIRST);
        let may_be_unrecorded = self.config.mode == Mode::Memory || is_unwritten;
        let name = &self.config.cluster.keyspace;
        while self.follows_default() && may_be_unrecorded && !self.cluster.is_removed.get() {
            let wal = self.wal().filter(|_| self.lifecycle.is_open()).ok_or(Error::Stop)?;
            let current = || self.as_follower().filter(|it| it.reference.is_current);
            if let Some(awaited) = current().map(|it| it.awaited_fence()) {
                let Some(fence) = awaited else { break };
                self.tell_siblings();
                if revision() < fence && self.view.get().is_leader {
                    wal.reserve_revisions(ceiling_for(fence)).await.map_err(|_| Error::Stop)?;
                    let command = Command::Fence { revision: fence, compacted: fence };
                    if wait_for_result(self.submit_internal(command, Source::Leader)).await.is_ok()
                    {
                        tracing::warn!(keyspace = name, revision = %fence, "{STARTS_EMPTY}");
                        continue;
                    }
                }
            }
            self.io.sleep(KEYSPACE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Why this keyspace is not ready on this member, so that it is not safe to stop another
    /// member.
    fn problem(&self) -> Option<&'static str> {
        let view = self.view.get();
        let problems = [
            (self.lifecycle.is_gone(), "its directory was deleted or moved"),
            (view.leader == 0, "it has no leader"),
            (self.lifecycle.check().is_err() || view.is_recovering, "it is catching up"),
            (!self.state.borrow().is_loaded(), "it is catching up"),
            (view.is_learner, "this member is a learner in it"),
            (self.state.borrow().alarms.corrupt(), "it has the alarm CORRUPT"),
            (self.is_wal_stalled(), "its WAL does not complete writes"),
        ];
        problems.into_iter().find_map(|(holds, problem)| holds.then_some(problem))
    }

    /// This keyspace's group, with `translate` applied to each id.
    pub(super) fn group(&self, translate: impl Fn(MemberId) -> MemberId) -> Group {
        let (members, view) = (self.members(), self.view.get());
        let has_no_space = self.state.borrow().alarms.no_space();
        let mut group = Group { has_leader: view.leader != 0, has_no_space, ..Group::default() };
        let mut informed = 0;
        for member in members.iter() {
            let id = translate(member.id);
            if member.is_learner { &mut group.learners } else { &mut group.voters }.insert(id);
            let (is_recovering, last) = if member.id == self.identity.member_id {
                (view.is_recovering, view.last)
            } else {
                let peers = self.cluster.peers.borrow();
                let is_connected = self.cluster.network.active_since(member.id).is_some();
                let Some(peer) = peers.get(&member.id).filter(|_| is_connected) else { continue };
                let Some(report) = peer.status.as_ref().map(|it| it.report) else { continue };
                (report.is_recovering, report.log_end.1)
            };
            let has_list = has_saved_list(self, member.id, members.version);
            informed += usize::from(!member.is_learner && has_list);
            if !is_recovering {
                group.intact.insert(id);
                // As in etcd, a learner is in sync when it has 90 % of the entries.
                let is_in_sync = member.has_published() && last >= view.commit - view.commit / 10;
                group.in_sync.extend(is_in_sync.then_some(id));
            }
        }
        Group { is_settled: informed >= members.quorum(), ..group }
    }
}
