//! Keeps the members of a keyspace other than `default` the same as those of `default`.
//!
//! Each keyspace is a Raft group of its own, but operators change members only through `default`.
//! This module decides which membership changes the keyspace copies, what it reports to `default`,
//! and when it may serve clients (KT1 in `state/keyspaces.rs`). It only reads a [`Follower`], which
//! `wiring` builds. `wiring` also acts on the decisions.
//!
//! Invariants:
//! - FO1 `default` follows no other keyspace.
//! - FO2 A copied change never brings back a removed member or demotes a voter. So a leader whose
//!   replica of `default` is behind does not undo a removal or a promotion.

use std::cell::Ref;

use crate::limits::KEYSPACE_RECORD_REVISIONS;
use crate::peer::siblings::{Group, Reference, Report};
use crate::state::{KeyspaceStep, Member, MemberChange, Members};
use crate::types::{MemberId, Revision};
use crate::wal::Identity;

/// A view of this keyspace, with the last message from `default`. It must not be held across an
/// await.
pub(in crate::replica) struct Follower<'a> {
    pub(super) reference: Ref<'a, Reference>,
    pub(super) name: &'a str,
    pub(super) identity: Identity,
    pub(super) members: Ref<'a, Members>,
    pub(super) revision: Revision,
}

impl Follower<'_> {
    /// `Some` while this keyspace must wait until `default` records it as served. The value is the
    /// revision that the keyspace has to reach first.
    pub(super) fn awaited_fence(&self) -> Option<Revision> {
        let record = self.reference.record(self.name);
        let is_recorded = record.is_served() && self.wanted().is_none();
        (!is_recorded).then(|| record.fence())
    }

    /// Builds this keyspace's report to `default`.
    pub(super) fn report(&self, group: Group, problem: Option<&'static str>) -> Report {
        Report { wanted: self.wanted(), problem, is_new: false, group: Some(group) }
    }

    /// The next change that this keyspace's record in `default` needs. `Serve` comes first, because
    /// a member that is recorded as running a keyspace which is not recorded as served is taken to
    /// hold no data of it.
    fn wanted(&self) -> Option<KeyspaceStep> {
        let (reference, revision) = (&self.reference, self.revision);
        let record = reference.record(self.name);
        let is_due = match record.is_served() {
            true => revision.0 - record.revision.0 >= KEYSPACE_RECORD_REVISIONS,
            false => revision >= record.fence() && self.members.iter().any(Member::has_published),
        };
        if is_due {
            return Some(KeyspaceStep::Serve { generation: record.generation, revision });
        }
        let (member, own) = (reference.member_id, self.identity.member_id);
        let is_matched = reference.knows(self.counterpart(own));
        let alias = if is_matched { member } else { own };
        (!record.is_run_by(member) || !is_matched).then_some(KeyspaceStep::Run { member, alias })
    }

    /// The id in `default` of a member of this keyspace.
    pub(super) fn counterpart(&self, id: MemberId) -> MemberId {
        self.reference.counterpart(self.name, self.identity.cluster_id, id)
    }

    /// The membership changes that would make this keyspace match `default`, within the limits of
    /// FO2. A new member starts as a learner.
    pub(in crate::replica) fn changes(&self) -> Vec<MemberChange> {
        let (reference, members, mut changes) = (&self.reference, &self.members, Vec::new());
        let counterpart = |id| self.counterpart(id);
        for member in members.iter() {
            let id = member.id;
            match reference.members.get(counterpart(id)) {
                None if reference.members.is_removed(counterpart(id)) => {
                    changes.push(MemberChange::Remove(id));
                }
                Some(model) if model.peer_urls != member.peer_urls => {
                    changes.push(MemberChange::Update { id, peer_urls: model.peer_urls.clone() });
                }
                Some(model) if member.is_learner && !model.is_learner => {
                    changes.push(MemberChange::Promote(id));
                }
                _ => {}
            }
        }
        let known: Vec<_> = members.iter().map(|one| one.id).chain(members.removed()).collect();
        for model in reference.members.iter() {
            if !known.iter().any(|id| counterpart(*id) == model.id) {
                let (id, peer_urls) = (model.id, model.peer_urls.clone());
                changes.push(MemberChange::Add { id, peer_urls, is_learner: true });
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::peer::Standing;
    use crate::state::Keyspaces;
    use crate::types::ClusterId;

    /// A keyspace copies additions, promotions and removals from `default`, but never undoes one.
    /// The lists differ only in member 2.
    #[test]
    fn a_keyspace_copies_only_changes_that_move_forward() {
        let (cluster_id, member_id, id) = (ClusterId(7), MemberId(1), MemberId(2));
        let with = |is_learner| Members::of([Member { is_learner, ..Member::new(id, vec![]) }]);
        let (absent, learner, voter) = (Members::default(), with(true), with(false));
        let mut removed = absent.clone();
        removed.mark_removed(id);
        for (default, own, expected) in [
            (&voter, &absent, Some(MemberChange::Add { id, peer_urls: vec![], is_learner: true })),
            (&voter, &learner, Some(MemberChange::Promote(id))),
            (&removed, &voter, Some(MemberChange::Remove(id))),
            (&absent, &learner, None),
            (&learner, &voter, None),
            (&voter, &removed, None),
        ] {
            let reference = RefCell::new(Reference {
                cluster_id,
                member_id,
                members: default.clone(),
                keyspaces: Keyspaces::default(),
                is_current: true,
                history: None,
                standing: Standing::Member,
            });
            let members = RefCell::new(own.clone());
            let follower = Follower {
                reference: reference.borrow(),
                name: "events",
                identity: Identity { cluster_id, member_id },
                members: members.borrow(),
                revision: Revision::FIRST,
            };
            assert_eq!(follower.changes(), Vec::from_iter(expected), "{default:?} {own:?}");
            assert_eq!(follower.awaited_fence(), Some(Revision(0)), "it has no record");
        }
    }
}
