//! The commands that the leader proposes without a client's request.
//!
//! The leader compares the replicated state with what it should be, and proposes one command at a
//! time until they match. The commands restore the member list after a loss, move the revision of
//! a restored store ahead, give the history an id, set the format level and the cluster version,
//! and promote learners. In a keyspace other than `default`, they copy the membership changes of
//! `default`.

use std::rc::Rc;

use crate::replica::open::major_minor;
use crate::replica::proposals::Source;
use crate::replica::{Replica, wait_for_result};
use crate::state::{Command, FORMAT_LEVEL, MemberChange};
use crate::types::Term;

/// The format level of release 0.5.0, the oldest that gets a link. It is assumed for a peer that
/// has not reported its level.
const PEER_FORMAT_LEVEL_MIN: u32 = 5;

impl Replica {
    pub(in crate::replica) async fn perform_duties(self: Rc<Self>) {
        loop {
            self.cluster.duty_due.notified().await;
            while let Some(command) = self.next_duty() {
                let submitted = self.submit_internal(command, Source::Leader);
                if wait_for_result(submitted).await.is_err() {
                    break;
                }
            }
        }
    }

    fn next_duty(&self) -> Option<Command> {
        // Only a leader that has applied an entry of its own term knows the whole state.
        self.lessor.borrow().term()?;
        if !self.cluster.record.log_format().may_log_settings() {
            return self.next_mixed_duty();
        }
        let (jump, now) = (&self.cluster.jump, self.io.wall());
        if jump.skip_terms(&mut self.core.borrow_mut().node, &self.state.borrow(), now) {
            self.signals.turn.notify();
            return None;
        }
        self.next_setting().or_else(|| self.next_member_change().map(Command::MemberChange))
    }

    /// The next command that brings the replicated settings up to date.
    pub(in crate::replica) fn next_setting(&self) -> Option<Command> {
        if !self.cluster.record.log_format().may_log_settings() {
            return None;
        }
        let (state, members, peers) = (self.state.borrow(), self.members(), self.peer_ids());
        if !members.is_empty()
            && (state.members.is_empty() || state.members.version < members.version)
        {
            return Some(Command::MemberList(members.clone()));
        }
        if let Some(fence) = self.cluster.jump.fence(&state, Term(self.term())) {
            return Some(fence);
        }
        let level_of = |id| self.cluster.peer_status(id, |status| status.format_level);
        let levels = peers.iter().map(|id| level_of(*id).unwrap_or(PEER_FORMAT_LEVEL_MIN));
        let level = levels.fold(FORMAT_LEVEL, u32::min);
        if level > state.format_level {
            return Some(Command::FormatLevel(level));
        }
        // The history id is committed before the cluster version, and so before every client write.
        if let Some(history) = self.history_to_propose() {
            return Some(Command::History { history, fenced: state.fenced });
        }
        // A member that has not been heard from keeps the version where it is.
        let version_of = |id| self.cluster.peer_status(id, |status| status.version.clone());
        let versions =
            peers.iter().map(|id| version_of(*id).unwrap_or(state.cluster_version.clone()));
        let versions = versions.chain([self.config.cluster_version()]).filter(|it| !it.is_empty());
        let wanted =
            versions.chain(state.downgrade_target.clone()).min_by_key(|it| major_minor(it));
        wanted.filter(|wanted| *wanted != state.cluster_version).map(Command::ClusterVersion)
    }

    fn next_member_change(&self) -> Option<MemberChange> {
        let changes = if self.follows_default() {
            self.as_follower()?.changes()
        } else if self.config.cluster.auto_promote_learners {
            let members = self.members();
            let started = members.iter().filter(|one| one.is_learner && one.has_published());
            let promotions = started.map(|learner| MemberChange::Promote(learner.id));
            promotions.filter(|it| self.other_keyspaces().check(it, |_| false).is_ok()).collect()
        } else {
            return None;
        };
        let core = self.core.borrow();
        changes.into_iter().find(|change| self.check_on_leader(&core, change).is_ok())
    }
}
