//! The side of `default` towards the other keyspaces: it records them, and lets a member be
//! promoted or removed only together with all of them.
//!
//! ```text
//! every keyspace can follow ─► `default` commits ─► every keyspace has followed ─► reply
//! ```
//!
//! The member that takes the call judges by its own replicas. A keyspace that no member runs any
//! more is left out.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::members::wait_for_saved_list;
use crate::error::{Error, Reason};
use crate::limits::{BOOTSTRAP_RETRY, KEYSPACE_POLL_INTERVAL};
use crate::peer::siblings::{Group, Reference, Report};
use crate::replica::proposals::Source;
use crate::replica::{Replica, wait_for_result};
use crate::state::{Command, KeyspaceChange, KeyspaceStep, MemberChange, Members, Reply};
use crate::types::MemberId;

/// The keyspace that holds a change up, and why.
type Obstacle = (String, Reason);

impl Replica {
    /// Whether the other keyspaces of the process are ready; `None` if it has none, and for a
    /// keyspace other than `default`. An error names each one that is not, with the cause.
    #[must_use]
    pub fn keyspaces_ready(&self) -> Option<Result<(), String>> {
        let reports = self.cluster.network.siblings.reports.borrow();
        let problem = |name: &String| {
            let problem = self.report(name).map_or(Some("it is starting"), |report| report.problem);
            problem.map(|problem| format!("keyspace {name}: {problem}"))
        };
        let problems = reports.keys().filter_map(problem).collect::<Vec<_>>().join("; ");
        (!reports.is_empty()).then_some(if problems.is_empty() { Ok(()) } else { Err(problems) })
    }

    /// The latest report of a keyspace of this process, unless it is outdated.
    fn report(&self, name: &str) -> Option<Report> {
        let (report, at) = self.cluster.network.siblings.reports.borrow().get(name)?.clone()?;
        (self.io.now().since(at) < self.config.request_timeout()).then_some(report)
    }

    /// The periodic work between the keyspaces of this process.
    pub(in crate::replica) fn tick_siblings(&self) {
        self.tell_siblings();
        if !self.state.borrow().keyspaces.is_empty() {
            self.cluster.network.siblings.changed.notify();
        }
    }

    /// Sends this keyspace's note.
    pub(in crate::replica) fn tell_siblings(&self) {
        if self.follows_default() {
            return self.report_to_default();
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
                is_current: self.lifecycle.check().is_ok(),
                can_record: state.history.is_some(),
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
            while let Some(change) = self.next_record() {
                let submitted = self.submit_internal(Command::Keyspace(change), Source::Member);
                if wait_for_result(submitted).await.is_err() {
                    self.io.sleep(BOOTSTRAP_RETRY).await;
                }
            }
        }
    }

    fn next_record(&self) -> Option<KeyspaceChange> {
        let (state, own) = (self.state.borrow(), self.identity.member_id);
        state.history.filter(|_| self.lifecycle.check().is_ok() && self.has_leader())?;
        let reports = self.cluster.network.siblings.reports.borrow();
        let wanted = reports.keys().filter_map(|name| Some((&**name, self.report(name)?.wanted?)));
        let left = state.keyspaces.iter();
        let left =
            left.filter(|(name, record)| record.is_run_by(own) && !reports.contains_key(*name));
        let steps = left.map(|(name, _)| (name, KeyspaceStep::Leave(own))).chain(wanted);
        let mut changes = steps.map(|(name, step)| KeyspaceChange { name: name.to_owned(), step });
        changes.find(|change| state.keyspaces.is_changed_by(change, &state.members))
    }

    fn warn_of_missing_keyspaces(&self) {
        let network = &self.cluster.network;
        let mut missing = self.keyspaces_in_use(Some(self.identity.member_id));
        missing.retain(|name| !network.siblings.reports.borrow().contains_key(name));
        if !missing.is_empty() && self.lifecycle.check().is_ok() && network.should_warn("keyspaces")
        {
            tracing::warn!(
                keyspaces = Vec::from_iter(missing).join(","),
                "other members run keyspaces that this member lacks; restart it with their \
                 --keyspace, or restart them without it"
            );
        }
    }

    /// The keyspaces that have been founded and that a member other than `except` runs.
    fn keyspaces_in_use(&self, except: Option<MemberId>) -> BTreeSet<String> {
        let (state, members) = (self.state.borrow(), self.members());
        let others = || members.iter().map(|member| member.id).filter(|id| Some(*id) != except);
        let recorded = state.keyspaces.iter();
        let used =
            recorded.filter(|(_, it)| it.generation > 0 && others().any(|id| it.is_run_by(id)));
        let mut names: BTreeSet<_> = used.map(|(name, _)| name.to_owned()).collect();
        // During an upgrade they are not recorded yet.
        let reports = self.cluster.network.siblings.reports.borrow();
        let own = reports.keys().filter(|name| self.report(name).is_none_or(|it| !it.is_new));
        names.extend(own.cloned());
        names
    }

    /// The keyspaces that have to follow `change`. A member that is down and is being removed does
    /// not keep a keyspace in use: it could otherwise never be removed.
    fn keyspaces_to_follow(&self, change: &MemberChange) -> BTreeSet<String> {
        let is_down = |id| self.cluster.network.active_since(id).is_none();
        match *change {
            MemberChange::Remove(id) => self.keyspaces_in_use(Some(id).filter(|id| is_down(*id))),
            MemberChange::Promote(_) => self.keyspaces_in_use(None),
            MemberChange::Add { .. } | MemberChange::Update { .. } => BTreeSet::new(),
        }
    }

    /// Proposes a change. A promotion or a removal ends only when all keyspaces have followed.
    pub(super) async fn change_with_keyspaces(
        &self,
        change: MemberChange,
    ) -> Result<Members, Error> {
        if !self.keyspaces_to_follow(&change).is_empty() {
            self.read_barrier().await?;
        }
        // The reports are up to a tick old, and a keyspace may be in an election.
        let can_follow = || self.check_keyspaces(&change);
        let checked = self.poll(self.config.election_timeout(), can_follow).await;
        checked.inspect_err(|reason| self.on_refused(&change, *reason))?;
        let names = self.keyspaces_to_follow(&change);
        let result = self.propose(Command::MemberChange(change.clone())).await;
        // Tools take the error of a repeated call for a success, so it waits too.
        let is_made = |members: &Members| match change {
            MemberChange::Remove(id) => members.is_removed(id),
            MemberChange::Promote(id) => members.voters().any(|voter| voter.id == id),
            _ => false,
        };
        if result.is_ok() || is_made(&self.members()) {
            wait_for_saved_list(self).await?;
            let has_followed =
                || names.iter().try_for_each(|name| self.has_followed(name, &change));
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

    /// Checks that every keyspace can follow `change`. One that `default` refuses anyway passes.
    pub(super) fn check_keyspaces(&self, change: &MemberChange) -> Result<(), Obstacle> {
        if self.members().check_change(change).is_err() {
            return Ok(());
        }
        let check = |name: String| self.can_follow(&name, change).map_err(|why| (name, why));
        self.keyspaces_to_follow(change).into_iter().try_for_each(check)
    }

    fn can_follow(&self, name: &str, change: &MemberChange) -> Result<(), Reason> {
        let require = |holds: bool, reason| if holds { Ok(()) } else { Err(reason) };
        let is_here = self.cluster.network.siblings.reports.borrow().contains_key(name);
        require(is_here, Reason::KeyspaceNotHere)?;
        let group = self.report(name).and_then(|report| report.group);
        let group = group.filter(|group| group.has_leader).ok_or(Reason::KeyspaceNoQuorum)?;
        let members = self.members();
        match *change {
            MemberChange::Promote(id) if !group.in_sync.contains(&id) => {
                let state = self.state.borrow();
                let lacks_it = state.keyspaces.get(name).is_some_and(|it| !it.is_run_by(id))
                    && members.get(id).is_some_and(|learner| learner.has_published())
                    && !group.intact.contains(&id);
                Err(if lacks_it { Reason::KeyspaceNotOnLearner } else { Reason::LearnerNotReady })
            }
            MemberChange::Remove(id) if group.voters.contains(&id) => {
                let left = || group.voters.iter().filter(|voter| **voter != id);
                let intact = left().filter(|voter| group.intact.contains(voter)).count();
                require(intact > left().count() / 2, Reason::KeyspaceNoQuorum)?;
                // The keyspace would have fewer copies than the member list shows.
                let is_short = members.voters().any(|voter| !group.voters.contains(&voter.id));
                let is_checked = self.config.cluster.strict_reconfig_check;
                let is_refused = is_short && is_checked && group.intact.contains(&id);
                require(!is_refused, Reason::KeyspaceNoQuorum)
            }
            _ => Ok(()),
        }
    }

    fn has_followed(&self, name: &str, change: &MemberChange) -> Result<(), Obstacle> {
        let has_it = |group: &Group| match change {
            MemberChange::Remove(id) => !group.voters.contains(id) && !group.learners.contains(id),
            MemberChange::Promote(id) => group.voters.contains(id),
            MemberChange::Add { .. } | MemberChange::Update { .. } => true,
        };
        let group = self.report(name).and_then(|report| report.group);
        let is_done = group.is_some_and(|group| has_it(&group) && group.is_settled)
            && self.group(std::convert::identity).is_settled;
        if is_done { Ok(()) } else { Err((name.to_owned(), Reason::KeyspaceBehind)) }
    }
}
