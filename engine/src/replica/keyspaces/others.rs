//! Lets `default` keep track of the other keyspaces, and change members without breaking them.
//!
//! The other keyspaces copy the membership changes of `default` (`follow`). A change that is safe
//! for `default` could cost another keyspace its quorum, so it is made in these steps:
//!
//! ```text
//! every keyspace can follow ─► `default` commits ─► every keyspace has followed ─► reply
//! ```
//!
//! The member that receives the call decides from the reports of its own replicas. It ignores a
//! keyspace that no member runs any more.
//!
//! This module also decides what `default` records in its table of keyspaces. It only reads
//! [`Others`], which `wiring` builds. `wiring` also acts on the decisions.
//!
//! Invariants:
//! - KS1 Only a promotion or a removal waits for the other keyspaces.
//! - KS2 A report that is older than the request timeout is ignored.

use std::cell::Ref;
use std::collections::{BTreeMap, BTreeSet};

use ringbolt_io::{Io, MonoTime};

use crate::error::Reason;
use crate::peer::siblings::{Group, Report};
use crate::state::{KeyspaceChange, KeyspaceStep, MemberChange, Members, State};
use crate::store::config::ReplicaConfig;
use crate::types::MemberId;

/// The keyspace that holds a change up, and why.
pub(super) type Obstacle = (String, Reason);

/// What `default` knows of the other keyspaces. It must not be held across an await.
pub(in crate::replica) struct Others<'a> {
    /// Only for the clock.
    pub(super) io: &'a Io,
    pub(super) config: &'a ReplicaConfig,
    pub(super) own: MemberId,
    /// Each other keyspace of this process, with its last report and the time of that.
    pub(super) reports: Ref<'a, BTreeMap<String, Option<(Report, MonoTime)>>>,
    pub(super) state: Ref<'a, State>,
    pub(super) members: Ref<'a, Members>,
}

impl Others<'_> {
    /// Whether the other keyspaces are ready; `None` if there are none. An error names each one
    /// that is not ready, with the cause.
    pub(super) fn readiness(&self) -> Option<Result<(), String>> {
        let reports = &self.reports;
        let problem = |name: &String| Some(format!("keyspace {name}: {}", self.problem(name)?));
        let problems = reports.keys().filter_map(problem).collect::<Vec<_>>().join("; ");
        (!reports.is_empty()).then_some(if problems.is_empty() { Ok(()) } else { Err(problems) })
    }

    /// Each keyspace that has a problem, with the cause. Unlike `readiness`, this includes NOSPACE,
    /// under which a keyspace still serves reads.
    pub(super) fn problems(&self) -> Vec<(String, &'static str)> {
        let problem = |name: &String| {
            let alarm = || self.group(name)?.has_no_space.then_some("it has the alarm NOSPACE");
            Some((name.clone(), self.problem(name).or_else(alarm)?))
        };
        self.reports.keys().filter_map(problem).collect()
    }

    /// Why a keyspace is not ready.
    fn problem(&self, name: &str) -> Option<&'static str> {
        self.report(name).map_or(Some("it is starting"), |report| report.problem)
    }

    /// The latest report of a keyspace of this process, unless it is outdated (KS2).
    fn report(&self, name: &str) -> Option<Report> {
        let (report, at) = self.reports.get(name)?.clone()?;
        (self.io.now().since(at) < self.config.request_timeout()).then_some(report)
    }

    /// The next change that the table of keyspaces lacks.
    pub(super) fn next_record(&self) -> Option<KeyspaceChange> {
        let (state, reports, own) = (&self.state, &self.reports, self.own);
        state.history?;
        let wanted = reports.keys().filter_map(|name| Some((&**name, self.report(name)?.wanted?)));
        let left = state.keyspaces.iter();
        let left =
            left.filter(|(name, record)| record.is_run_by(own) && !reports.contains_key(*name));
        let steps = left.map(|(name, _)| (name, KeyspaceStep::Leave(own))).chain(wanted);
        let mut changes = steps.map(|(name, step)| KeyspaceChange { name: name.to_owned(), step });
        changes.find(|change| state.keyspaces.is_changed_by(change, &state.members))
    }

    /// The keyspaces that other members run and this one lacks.
    pub(super) fn missing(&self) -> Vec<String> {
        let names = self.in_use(Some(self.own)).into_iter();
        names.filter(|name| !self.reports.contains_key(name)).collect()
    }

    /// The keyspaces that have been founded and that a member other than `except` runs.
    fn in_use(&self, except: Option<MemberId>) -> BTreeSet<String> {
        let Others { state, members, reports, .. } = self;
        let others = || members.iter().map(|member| member.id).filter(|id| Some(*id) != except);
        let recorded = state.keyspaces.iter();
        let used =
            recorded.filter(|(_, it)| it.generation > 0 && others().any(|id| it.is_run_by(id)));
        let mut names: BTreeSet<_> = used.map(|(name, _)| name.to_owned()).collect();
        // Add this process's own keyspaces, because during an upgrade they are not recorded yet.
        let own = reports.keys().filter(|name| self.report(name).is_none_or(|it| !it.is_new));
        names.extend(own.cloned());
        names
    }

    /// The keyspaces that have to follow `change`. A member that is down and is being removed does
    /// not keep a keyspace in use: it could otherwise never be removed.
    pub(super) fn concerned_by(
        &self,
        change: &MemberChange,
        is_down: impl Fn(MemberId) -> bool,
    ) -> BTreeSet<String> {
        match *change {
            MemberChange::Remove(id) => self.in_use(Some(id).filter(|id| is_down(*id))),
            MemberChange::Promote(_) => self.in_use(None),
            MemberChange::Add { .. } | MemberChange::Update { .. } => BTreeSet::new(),
        }
    }

    /// Checks that every keyspace can follow `change`. One that `default` refuses anyway passes.
    pub(in crate::replica) fn check(
        &self,
        change: &MemberChange,
        is_down: impl Fn(MemberId) -> bool,
    ) -> Result<(), Obstacle> {
        if self.members.check_change(change).is_err() {
            return Ok(());
        }
        let check = |name: String| self.can_follow(&name, change).map_err(|why| (name, why));
        self.concerned_by(change, is_down).into_iter().try_for_each(check)
    }

    fn can_follow(&self, name: &str, change: &MemberChange) -> Result<(), Reason> {
        let require = |holds: bool, reason| if holds { Ok(()) } else { Err(reason) };
        require(self.reports.contains_key(name), Reason::KeyspaceNotHere)?;
        let group = self.group(name).filter(|it| it.has_leader).ok_or(Reason::KeyspaceNoQuorum)?;
        let Others { state, members, .. } = self;
        match *change {
            MemberChange::Promote(id) if !group.in_sync.contains(&id) => {
                let lacks_it = state.keyspaces.get(name).is_some_and(|it| !it.is_run_by(id))
                    && members.get(id).is_some_and(|learner| learner.has_published())
                    && !group.intact.contains(&id);
                Err(if lacks_it { Reason::KeyspaceNotOnLearner } else { Reason::LearnerNotReady })
            }
            MemberChange::Remove(id) if group.voters.contains(&id) => {
                let left = || group.voters.iter().filter(|voter| **voter != id);
                let intact = left().filter(|voter| group.intact.contains(voter)).count();
                require(intact > left().count() / 2, Reason::KeyspaceNoQuorum)?;
                // Refuse to remove a working voter while the keyspace lacks one of `default`'s
                // voters. It would have fewer copies than the member list shows.
                let is_short = members.voters().any(|voter| !group.voters.contains(&voter.id));
                let is_checked = self.config.cluster.strict_reconfig_check;
                let is_refused = is_short && is_checked && group.intact.contains(&id);
                require(!is_refused, Reason::KeyspaceNoQuorum)
            }
            _ => Ok(()),
        }
    }

    /// Checks that the keyspaces `names` have made `change` too, and that a quorum has saved the
    /// new list in each of them and in `default` (`is_settled`).
    pub(super) fn have_followed(
        &self,
        names: &BTreeSet<String>,
        change: &MemberChange,
        is_settled: bool,
    ) -> Result<(), Obstacle> {
        let has_it = |group: &Group| match change {
            MemberChange::Remove(id) => !group.voters.contains(id) && !group.learners.contains(id),
            MemberChange::Promote(id) => group.voters.contains(id),
            _ => unreachable!("KS1: {change:?} concerns no other keyspace"),
        };
        let is_done = |group: Group| has_it(&group) && group.is_settled && is_settled;
        let late = names.iter().find(|name| !self.group(name).is_some_and(is_done));
        late.map_or(Ok(()), |name| Err((name.clone(), Reason::KeyspaceBehind)))
    }

    fn group(&self, name: &str) -> Option<Group> {
        self.report(name)?.group
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::replica::Mode;
    use crate::replica::tests::harness::{Harness, config};
    use crate::state::{Member, StateConfig};

    fn group(voters: &[u64], intact: &[u64]) -> Group {
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
        let (voters, in_sync, intact) = (ids(voters), ids(intact), ids(intact));
        Group { has_leader: true, voters, in_sync, intact, is_settled: true, ..Group::default() }
    }

    /// A membership change passes only if a recent report shows that the keyspace can make it too.
    /// In `default`, members 1 to 3 vote and 4 is a learner.
    #[test]
    fn a_change_needs_a_fresh_report_that_the_keyspace_can_follow() {
        use Reason::{KeyspaceNoQuorum as NoQuorum, LearnerNotReady};
        Harness::new(1).run(|io| async move {
            let (io, config, long_ago) = (&io, &config(Mode::Safe), io.now());
            io.sleep(config.request_timeout() * 2).await;
            let member = |id| Member { is_learner: id == 4, ..Member::new(MemberId(id), vec![]) };
            let members = RefCell::new(Members::of((1..=4).map(member)));
            let state = RefCell::new(State::new(StateConfig::default()));
            let remove = &MemberChange::Remove(MemberId(3));
            let promote = &MemberChange::Promote(MemberId(4));
            let update = &MemberChange::Update { id: MemberId(3), peer_urls: vec![] };
            let (all, now) = (&[1, 2, 3], io.now());
            for (case, change, group, at, refusal, has_followed) in [
                ("a quorum stays", remove, group(all, &[1, 2]), now, None, false),
                ("none stays", remove, group(all, &[1, 3]), now, Some(NoQuorum), false),
                ("too few copies", remove, group(&[1, 3], all), now, Some(NoQuorum), false),
                ("removed", remove, group(&[1, 2], all), now, None, true),
                ("behind", promote, group(all, all), now, Some(LearnerNotReady), false),
                ("in sync", promote, group(all, &[4]), now, None, false),
                ("KS1", update, Group::default(), now, None, true),
                ("KS2", remove, group(&[1, 2], all), long_ago, Some(NoQuorum), false),
            ] {
                let report = Report { group: Some(group), ..Report::default() };
                let reports = RefCell::new([("events".into(), Some((report, at)))].into());
                let (reports, state, members) =
                    (reports.borrow(), state.borrow(), members.borrow());
                let others = Others { io, config, own: MemberId(1), reports, state, members };
                assert_eq!(others.check(change, |_| false).err().map(|it| it.1), refusal, "{case}");
                let followed =
                    others.have_followed(&others.concerned_by(change, |_| false), change, true);
                assert_eq!(followed.is_ok(), has_followed, "{case}");
                assert_eq!(others.readiness().unwrap().is_ok(), at == now, "{case}");
            }
        });
    }
}
