//! Keeps members of different histories apart, and finds members that have gone back.
//!
//! Invariants:
//! - H1 A link is made, and kept, only while the claims of both members agree and neither has
//!   applied another entry at an index that the other has applied.
//! - H2 A member with an id follows, and votes for, only a member that has that id.
//! - H3 A member gives up its state only for a fence of its own history or a later conversion.
//!   Any other difference is reported and left to the operator.
//! - H4 A member that lacks entries which it has acknowledged is admitted only as recovering.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use ringbolt_consensus::{Entry, Message, MessageKind};
use ringbolt_io::MonoTime;
use ringbolt_io::planted::{self, Planted};

use super::inbox::is_blank;
use crate::limits::{CONFLICT_TIME, DIVERGENCE_WAIT_ELECTIONS, MEMBERS_MAX, REACHED_INTERVAL};
use crate::peer::frame::{Hello, Refusal};
use crate::peer::{Claim, Verdict};
use crate::replica::turn::Core;
use crate::replica::{Mode, Replica};
use crate::state::{Command, History, Member, Members, Origin, State};
use crate::store::bootstrap::{already_bootstrapped, counted_elsewhere};
use crate::store::member_file::{MemberFile, Phase, Reached, Replacement};
use crate::types::{MemberId, Term};

const KEEP_EITHER: &str = "if a volume is missing, mount it and restart. Otherwise stop the \
    members of the history to give up, and move their data directories away. If the other has no \
    quorum, stop it too and start one of its members once with --force-new-cluster. Then replace \
    each missing member with: etcdctl member remove, etcdctl member add";

/// What a member has learned of its peers' histories since its start.
#[derive(Default)]
pub(in crate::replica) struct Histories {
    /// The run and the latest claim of each peer that has been linked.
    claims: RefCell<BTreeMap<MemberId, (u64, Option<Claim>)>>,
    /// When each peer of another history was last heard.
    conflicts: RefCell<BTreeMap<MemberId, MonoTime>>,
    /// The index and the history of the log's first `History` entry, until it is applied.
    proposed: Cell<Option<(u64, History)>>,
    /// An index that was committed before this process started.
    committed_at_start: u64,
    /// The voters that have greeted this member with a log that ends before that index.
    short_voters: RefCell<BTreeSet<MemberId>>,
    /// When Raft found the leader's log to contradict this member's.
    diverged_at: Cell<Option<MonoTime>>,
    /// When the file `members` was last told how far this member has come.
    reached_at: Cell<MonoTime>,
}

impl Histories {
    /// For a member that has applied `state`, and has the `unapplied` entries.
    pub(in crate::replica) fn new(state: &State, unapplied: &[Entry]) -> Histories {
        let committed_at_start = state.history.map_or(0, |_| state.applied().0);
        let histories = Histories { committed_at_start, ..Histories::default() };
        histories.note_appended(unapplied);
        histories
    }

    /// Follows the log of a member without an id. Returns whether its claim has changed.
    pub(in crate::replica) fn note_appended(&self, entries: &[Entry]) -> bool {
        let Some(first) = entries.first() else { return false };
        let kept = self.proposed.get().filter(|(index, _)| *index < first.index);
        let named = |entry: &Entry| Some((entry.index, Command::history_of(&entry.data)?));
        let proposed = kept.or_else(|| entries.iter().find_map(named));
        self.proposed.replace(proposed) != proposed
    }

    /// The peers of another history that were heard lately.
    pub(in crate::replica) fn conflicts(&self, now: MonoTime) -> usize {
        let mut conflicts = self.conflicts.borrow_mut();
        conflicts.retain(|_, at| now.since(*at) < CONFLICT_TIME);
        conflicts.len()
    }

    /// Whether the latest claim of `peer` was accepted.
    pub(super) fn is_admitted(&self, peer: MemberId) -> bool {
        self.claims.borrow().contains_key(&peer)
    }

    /// The run of `peer` that has sent the frames which are being processed.
    pub(super) fn run_of(&self, peer: MemberId) -> Option<u64> {
        self.claims.borrow().get(&peer).map(|(run, _)| *run)
    }

    /// Whether `peer` has been linked as a release without history ids.
    pub(super) fn is_earlier_release(&self, peer: MemberId) -> bool {
        matches!(self.claims.borrow().get(&peer), Some((_, None)))
    }

    /// Forgets the peers that are neither members nor linked.
    pub(super) fn retain(&self, members: &Members, linked: &[MemberId]) {
        self.claims.borrow_mut().retain(|id, _| members.get(*id).is_some() || linked.contains(id));
        self.short_voters.borrow_mut().retain(|id| members.get(*id).is_some());
    }
}

impl Replica {
    /// What this member says about its history.
    pub(in crate::replica) fn claim(&self, core: &Core) -> Claim {
        let (record, state, raft) = (&self.cluster.record, self.state.borrow(), core.node.status());
        let (file, report) = (record.get(), core.node.own_report());
        let (own, is_established) = (file.claim(), state.is_established());
        // A peer forgets what a recovering member had acknowledged, so that must be on disk first.
        let is_recorded = record.is_saved(|saved| saved.phase == Phase::TermLost);
        let reference = self.cluster.network.siblings.reference.borrow();
        let proposed = self.cluster.histories.proposed.get().filter(|_| own.history.is_none());
        Claim {
            origin: if own.history.is_none() && is_established {
                Origin::Upgrade
            } else {
                own.origin
            },
            proposed: proposed.map(|(_, history)| history),
            parent: reference.as_ref().filter(|_| self.follows_default()).and_then(|it| it.history),
            applied: state.mark(),
            revision: state.mvcc.revision(),
            fenced: state.fenced,
            log_end: report.log_end,
            held: raft.commit.min(raft.persisted),
            store_bytes: state.checkpoint_bytes(),
            has_applied_members: is_established && state.members.version == own.members_version,
            is_recovering: report.is_recovering && (is_recorded || file.phase != Phase::TermLost),
            is_leader: core.node.is_leader(),
            ..own
        }
    }

    /// Decides on a peer's hello, as far as histories go (H1, H4).
    pub(in crate::replica) fn judge(&self, hello: &Hello) -> Verdict {
        let (core, peer) = (self.core.borrow(), hello.sender.member_id);
        let (own, claim) = (self.claim(&core), hello.claim.unwrap_or_default());
        let is_own_cluster = hello.sender.cluster_id == self.identity.cluster_id;
        let is_foreign = !is_own_cluster || self.is_foreign(&own, &claim);
        // A member that this history, or the one that it was forced from, has removed is told so.
        let parent = Origin::Force(claim.history.map(|history| history.id).unwrap_or_default());
        let is_kin = is_own_cluster && (own.agrees_with(&claim) || own.origin == parent);
        if is_kin && self.members().is_removed(peer) {
            if is_foreign {
                self.report_conflict(peer, &own, Some(&claim));
            }
            return Ok(());
        }
        if self.is_counted_elsewhere(hello, &own, is_foreign) {
            self.bar(&claim);
        }
        if is_foreign {
            let text = self.on_conflict(peer, &own, Some(&claim).filter(|_| is_own_cluster));
            return Err((Refusal::Foreign, text));
        }
        if self.is_wiped(hello, &own) {
            let text = format!(
                "member {peer} has lost its data; replace it with: etcdctl member remove {peer}, \
                 then etcdctl member add"
            );
            return Err((Refusal::Wiped, text));
        }
        if hello.claim.is_some() && self.has_gone_back(&core, hello, &claim) {
            let text = format!("member {peer} lacks entries that it has acknowledged");
            return Err((Refusal::WentBack, text));
        }
        Ok(())
    }

    fn is_foreign(&self, own: &Claim, claim: &Claim) -> bool {
        let differs = !own.agrees_with(claim) || self.state.borrow().contradicts(claim.applied);
        differs && !planted::is(Planted::HistoryNotChecked)
    }

    /// Whether the peer has published itself in this history, and has none of it. It publishes only
    /// after it has applied the id, unless it was converted or upgraded.
    fn is_wiped(&self, hello: &Hello, own: &Claim) -> bool {
        let has_begun_anew = |(claim, history): (Claim, History)| {
            matches!(claim.origin, Origin::Founding | Origin::Restore(_))
                && !claim.holds(history)
                && !claim.is_recovering
        };
        self.members().get(hello.sender.member_id).is_some_and(Member::has_published)
            && (hello.is_blank || hello.claim.zip(own.history).is_some_and(has_begun_anew))
    }

    /// Whether the peer's log is shorter than it was, or than that of some quorum must be.
    fn has_gone_back(&self, core: &Core, hello: &Hello, claim: &Claim) -> bool {
        let (histories, peer) = (&self.cluster.histories, hello.sender.member_id);
        let (voters, (_, last)) = (&core.node.membership().voters, claim.log_end);
        if claim.is_recovering
            || core.node.is_recovering()
            || !voters.contains(&self.identity.member_id.0)
        {
            return false;
        }
        // A hello of the known run may have been overtaken by that run's own progress.
        let earlier = histories.claims.borrow().get(&peer).copied();
        // A peer that has run etcd until now has made no claim.
        if earlier.map_or(self.is_mixed(), |(run, _)| run != hello.run) {
            let earlier = earlier.and_then(|(_, claim)| claim);
            // A later leader may have replaced entries that this one has counted.
            let matched = core.node.matched(peer.0).filter(|_| claim.log_end.0 <= core.node.term());
            if last < matched.unwrap_or(0).max(earlier.map_or(0, |earlier| earlier.held)) {
                return true;
            }
        }
        let mut short = histories.short_voters.borrow_mut();
        if last >= histories.committed_at_start || !voters.contains(&peer.0) {
            return false;
        }
        short.insert(peer);
        short.len() >= core.node.membership().quorum()
    }

    /// Whether this sole voter runs in the place of a member of the peer's history. The name guards
    /// against a cluster that was given this member's URL by mistake. A store without an id has no
    /// write yet, so it needs no leader's word.
    fn is_counted_elsewhere(&self, hello: &Hello, own: &Claim, is_foreign: bool) -> bool {
        let is_own_cluster = hello.sender.cluster_id == self.identity.cluster_id;
        let is_meant = (is_own_cluster && hello.to == self.identity.member_id)
            || (!hello.to_name.is_empty() && hello.to_name == self.config.name);
        let is_stranger = self.members().get(hello.sender.member_id).is_none();
        let is_new = own.origin == Origin::Founding && own.history.is_none();
        let has_say = match hello.claim {
            Some(claim) if is_new => is_stranger && claim.has_applied_members,
            Some(claim) => is_foreign && claim.is_leader,
            None => is_stranger && !hello.is_blank && own.origin == Origin::Founding,
        };
        let is_old_copy = hello.claim.zip(own.history).is_some_and(|(it, own)| it.holds(own));
        self.cluster.record.get().is_sole_voter()
            && (own.origin == Origin::Founding || is_old_copy)
            && is_meant
            && has_say
    }

    fn bar(&self, other: &Claim) {
        let (record, cause) = (&self.cluster.record, counted_elsewhere(Some(other)));
        // The file needs a member list, which a new store may not have applied yet.
        let own = Member::new(self.identity.member_id, self.config.peer_urls.clone());
        if self.members().is_empty() {
            record.learn_members(&Members::of([own]));
        }
        record.bar(cause);
    }

    /// Acts on a peer of another history (H3), whose `claim` is known if it has this cluster id.
    /// Returns the text for both logs.
    fn on_conflict(&self, peer: MemberId, own: &Claim, claim: Option<&Claim>) -> String {
        if !claim.is_some_and(|claim| self.give_way_to(own, claim)) {
            self.report_conflict(peer, own, claim);
        }
        let (theirs, ours) = (claim.map_or("unknown".into(), Claim::describe), own.describe());
        let how = match claim.is_some_and(|claim| own.agrees_with(claim)) {
            true => "hold different entries, as after a start from old copies",
            false => "belong to different histories",
        };
        format!(
            "members {peer}, history {theirs}, and {}, history {ours}, {how}",
            self.identity.member_id
        )
    }

    /// Ends this process if `other`, which differs from this member, is proven to succeed it.
    fn give_way_to(&self, own: &Claim, other: &Claim) -> bool {
        let is_planted = planted::is(Planted::DivergedMemberDeletes);
        let cause = if own.is_fenced_by(other) || is_planted {
            "the voters have lost entries that this member has applied"
        } else if own.is_reconverted_by(other) {
            "the other members have gone back to etcd and were converted again"
        } else {
            return false;
        };
        let (bytes, history) = (other.store_bytes, other.history);
        self.cluster.record.give_up(
            Replacement { is_held_by_peers: false, bytes, history },
            format!("{cause}; start it again, and it sets its files aside and fetches their state"),
        );
        true
    }

    fn report_conflict(&self, peer: MemberId, own: &Claim, claim: Option<&Claim>) {
        let (histories, now) = (&self.cluster.histories, self.io.now());
        if histories.conflicts(now) < MEMBERS_MAX {
            histories.conflicts.borrow_mut().insert(peer, now);
        }
        if self.cluster.network.should_warn(&format!("conflict {peer}")) {
            tracing::error!(
                keyspace = self.config.cluster.keyspace,
                history = own.describe(),
                revision = own.revision.0,
                "unapplied-entries" = own.unapplied(),
                "peer-id" = %peer,
                "peer-history" = claim.map_or("of another cluster id".into(), Claim::describe),
                "peer-revision" = claim.map(|claim| claim.revision.0),
                "peer-unapplied-entries" = claim.map(Claim::unapplied),
                advice = KEEP_EITHER,
                "a peer belongs to another history; no data is exchanged with it or deleted"
            );
        }
    }

    /// Takes the claim of a linked peer, and closes the link if H1 no longer holds. Returns whether
    /// the link stays.
    pub(super) fn receive_claim(
        &self,
        core: &Core,
        peer: MemberId,
        run: u64,
        claim: Option<Claim>,
    ) -> bool {
        let (histories, own, theirs) =
            (&self.cluster.histories, self.claim(core), claim.unwrap_or_default());
        if self.is_foreign(&own, &theirs) {
            histories.claims.borrow_mut().remove(&peer);
            self.cluster.network.disconnect(peer, &self.on_conflict(peer, &own, Some(&theirs)));
            return false;
        }
        histories.claims.borrow_mut().insert(peer, (run, claim));
        if core.node.has_diverged() {
            self.give_way_to(&own, &theirs);
        }
        // After a loss the id may be in no log, and any voter may have to commit it again.
        if let Some(history) = theirs.history.filter(|_| own.history.is_none())
            && (own.is_recovering || theirs.is_recovering)
            && own.proposed.is_none_or(|proposed| proposed.id == history.id)
        {
            self.cluster.record.learn_history(history);
        }
        true
    }

    /// Acts on what `peer` has refused this member for.
    pub(super) fn on_refusal(
        &self,
        core: &mut Core,
        peer: MemberId,
        refusal: Refusal,
        claim: Option<Claim>,
    ) {
        let own = self.claim(core);
        match refusal {
            Refusal::Removed => {
                if let Some(claim) = claim.filter(|claim| !own.agrees_with(claim)) {
                    self.report_conflict(peer, &own, Some(&claim));
                }
                self.on_removed();
            }
            Refusal::Wiped
                if is_blank(core) || !(self.state.borrow().is_established() || self.is_mixed()) =>
            {
                self.stop(already_bootstrapped(self.identity.member_id));
            }
            Refusal::Foreign => drop(self.on_conflict(peer, &own, claim.as_ref())),
            Refusal::WentBack if self.is_mixed() => self.stop_for_loss(),
            Refusal::WentBack if !core.node.is_recovering() && !core.node.is_sole_voter() => {
                tracing::warn!(
                    "peer-id" = %peer,
                    "this member lacks entries that its cluster has committed, as after a start \
                     from an old copy or an empty directory; it votes once it has caught up"
                );
                self.cluster.record.lose_term();
                core.node.lose_everything();
            }
            _ => {}
        }
    }

    /// H2: whether the sender of `message` may ask this of a member of this history.
    #[inline]
    pub(super) fn is_from_own_history(&self, message: &Message) -> bool {
        let asks = message.kind.is_from_leader()
            || matches!(message.kind, MessageKind::Vote | MessageKind::PreVote);
        let Some((_, claim)) =
            self.cluster.histories.claims.borrow().get(&MemberId(message.from)).copied()
        else {
            return false;
        };
        let history = self.cluster.record.get().history.filter(|_| asks);
        history.is_none_or(|history| claim.unwrap_or_default().may_lead(history))
            || planted::is(Planted::HistoryNotChecked)
    }

    /// The history that this leader has to commit, if the state lacks it.
    pub(super) fn history_to_propose(&self) -> Option<History> {
        let (state, file) = (self.state.borrow(), self.cluster.record.get());
        if file.history.is_some() {
            return file.history.filter(|_| state.history != file.history);
        }
        let claims = self.cluster.histories.claims.borrow();
        let mut origins = claims.values().map(|(_, claim)| claim.unwrap_or_default().origin);
        let has_writes = state.is_established() || origins.any(|it| it == Origin::Upgrade);
        let origin = if has_writes { Origin::Upgrade } else { file.origin };
        Some(History::new(self.io.random_u64(), origin, Term(self.term())))
    }

    /// Follows an applied `History` entry or snapshot. A member that joins a forced history also
    /// applies the ids of those before it.
    pub(in crate::replica) fn on_history(&self, core: &mut Core) {
        let Some(applied) = self.state.borrow().history else { return };
        core.node.set_first_entry(Command::Leader(self.run).encode());
        let known = self.cluster.record.get().history;
        match known {
            None => self.cluster.record.learn_history(applied),
            Some(known) if known.id == applied.id || matches!(known.origin, Origin::Force(_)) => {}
            Some(_) if planted::is(Planted::HistoryNotChecked) => {}
            Some(known) => self.lifecycle.fail(format!(
                "this member belongs to history {known}, but its log to {applied}; {KEEP_EITHER}"
            )),
        }
        self.send_status(core);
    }

    /// The periodic part: records how far this member has come, and stops it if it has diverged and
    /// no fence has explained that in time (H3).
    pub(super) fn tick_history(&self, core: &Core) {
        let (histories, now) = (&self.cluster.histories, self.io.now());
        let is_due = now.since(histories.reached_at.get()) >= REACHED_INTERVAL;
        if is_due {
            histories.reached_at.set(now);
        }
        // Memory mode has no files to replace.
        if self.config.mode != Mode::Memory {
            self.cluster.record.note_reached(self.reached(), is_due);
        }
        if !core.node.has_diverged() {
            return;
        }
        let diverged_at = &histories.diverged_at;
        diverged_at.set(diverged_at.get().or(Some(now)));
        let wait = self.config.election_timeout() * DIVERGENCE_WAIT_ELECTIONS;
        if diverged_at.get().is_some_and(|at| now.since(at) > wait) {
            self.stop(format!(
                "the leader lacks entries that this member has committed, so their histories \
                 differ; no data was changed; {KEEP_EITHER}"
            ));
        }
    }

    pub(super) fn reached(&self) -> Reached {
        let state = self.state.borrow();
        Reached { mark: state.mark(), fenced: state.fenced }
    }

    /// Whether the state has all that the member `then` had reached, and no fence since.
    pub(super) fn holds(&self, then: &MemberFile) -> bool {
        let (state, reached) = (self.state.borrow(), then.reached);
        state.history == then.history
            && reached.mark.index <= state.applied()
            && !state.contradicts(reached.mark)
            && state.fenced == reached.fenced
    }
}
