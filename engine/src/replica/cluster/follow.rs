//! A keyspace other than `default`: it copies the members of `default`, reports its own state, and
//! serves only once `default` has recorded it (K1 in `state/keyspaces.rs`).

use super::members::has_saved_list;
use crate::error::Error;
use crate::limits::{KEYSPACE_POLL_INTERVAL, KEYSPACE_RECORD_REVISIONS};
use crate::peer::siblings::{Group, Reference, Report};
use crate::replica::proposals::Source;
use crate::replica::{Bootstrap, Mode, Replica, wait_for_result};
use crate::state::{Command, KeyspaceStep, Member, MemberChange};
use crate::store::storage::ceiling_for;
use crate::types::{MemberId, Revision};

const STARTS_EMPTY: &str =
    "no member has the files of this keyspace, so it starts empty: revisions jump";

impl Replica {
    /// Whether this is a keyspace other than `default`.
    pub(super) fn follows_default(&self) -> bool {
        self.config.cluster.bootstrap == Bootstrap::Follow
    }

    /// The last step before a keyspace serves. One that may be new, or may have lost everything,
    /// waits for its record, and commits the fence that the record asks for.
    pub(in crate::replica) async fn await_record(&self) -> Result<(), Error> {
        let revision = || self.state.borrow().mvcc.revision();
        let is_unwritten = revision() <= self.state.borrow().fenced.max(Revision::FIRST);
        let may_be_unrecorded = self.config.mode == Mode::Memory || is_unwritten;
        let (network, name) = (&self.cluster.network, &self.config.cluster.keyspace);
        while self.follows_default() && may_be_unrecorded && !self.cluster.is_removed.get() {
            let wal = self.wal().filter(|_| self.lifecycle.is_open()).ok_or(Error::Stop)?;
            let reference = network.siblings.reference.borrow().clone();
            if let Some(reference) = reference.filter(|reference| reference.is_current) {
                let record = reference.record(name);
                let is_recorded = record.is_served() && self.wanted(&reference).is_none();
                if is_recorded || !reference.can_record {
                    break;
                }
                self.tell_siblings();
                let fence = record.fence();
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

    /// Tells `default` the state of this keyspace.
    pub(super) fn report_to_default(&self) {
        let reference = self.cluster.network.siblings.reference.borrow();
        let Some(reference) = reference.as_ref() else { return };
        // Without the table, a member founds a keyspace before the others have its settings.
        let is_new = !reference.record(&self.config.cluster.keyspace).is_served()
            && !self.view.get().sole_voter
            && !reference.can_record
            && !self.members().iter().any(Member::has_published);
        self.cluster.network.post_report(Report {
            wanted: self.wanted(reference),
            problem: self.problem().filter(|_| !is_new),
            is_new,
            group: Some(self.group(|id| self.counterpart(reference, id))),
        });
    }

    /// What the record lacks. `Serve` comes first: a member that runs a keyspace which is not
    /// recorded as served has thereby said that it holds no data of it.
    fn wanted(&self, reference: &Reference) -> Option<KeyspaceStep> {
        let record = reference.record(&self.config.cluster.keyspace);
        let revision = self.state.borrow().mvcc.revision();
        let is_due = match record.is_served() {
            true => revision.0 - record.revision.0 >= KEYSPACE_RECORD_REVISIONS,
            false => revision >= record.fence() && self.members().iter().any(Member::has_published),
        };
        if is_due {
            return Some(KeyspaceStep::Serve { generation: record.generation, revision });
        }
        let (member, own) = (reference.member_id, self.identity.member_id);
        let is_matched = reference.knows(self.counterpart(reference, own));
        let alias = if is_matched { member } else { own };
        (!record.is_run_by(member) || !is_matched).then_some(KeyspaceStep::Run { member, alias })
    }

    /// Why it is not safe to stop another member, as far as this keyspace is concerned.
    fn problem(&self) -> Option<&'static str> {
        let view = self.view.get();
        let problems = [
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
        let mut group = Group { has_leader: view.leader != 0, ..Group::default() };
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

    fn counterpart(&self, reference: &Reference, id: MemberId) -> MemberId {
        reference.counterpart(&self.config.cluster.keyspace, self.identity.cluster_id, id)
    }

    /// The differences to the default keyspace. Each only moves forward, so a leader whose own
    /// default keyspace is behind undoes nothing. A new member starts as a learner.
    pub(super) fn changes_to_follow(&self) -> Vec<MemberChange> {
        let (members, mut changes) = (self.members(), Vec::new());
        let reference = self.cluster.network.siblings.reference.borrow();
        let Some(reference) = reference.as_ref() else { return changes };
        let counterpart = |id| self.counterpart(reference, id);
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
