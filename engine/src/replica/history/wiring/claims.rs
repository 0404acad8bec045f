//! Builds this member's claim, and acts on the claims of its peers.
//!
//! A *claim* is what a member tells its peers about its history and its log, in the handshake and
//! in every status. `histories` compares the claims. This module carries out the result: it refuses
//! or disconnects the peer, logs the conflict, starts a recovery or stops this member.

use ringbolt_consensus::{Message, MessageKind};
use ringbolt_io::planted::{self, Planted};

use crate::advice::{KEEP_EITHER, already_bootstrapped, counted_elsewhere};
use crate::limits::DIVERGENCE_WAIT_ELECTIONS;
use crate::peer::frame::{Hello, Refusal};
use crate::peer::{Claim, LinkEnd, Verdict};
use crate::replica::cluster::is_blank;
use crate::replica::history::histories::{
    Facts, Judgement, cause_to_give_way, differ, history_to_adopt,
};
use crate::replica::turn::Core;
use crate::replica::{Mode, Replica};
use crate::state::{Command, History, Member, Members, Origin, State};
use crate::store::member_file::{Phase, Reached, Replacement};
use crate::types::{MemberId, Term};

impl Replica {
    /// What this member says about its history.
    pub(in crate::replica) fn claim(&self, core: &Core) -> Claim {
        let (record, state, raft) = (&self.cluster.record, self.state.borrow(), core.node.status());
        let (file, report) = (record.get(), core.node.own_report());
        let (own, is_established) = (file.claim(), state.is_established());
        // Report a recovery only once it is recorded on disk, because a peer then forgets what this
        // member had acknowledged.
        let is_recorded = record.is_saved(|saved| saved.phase == Phase::TermLost);
        let reference = self.cluster.network.siblings.reference.borrow();
        let proposed = self.cluster.histories.borrow().proposed().filter(|_| own.history.is_none());
        Claim {
            origin: if own.history.is_none() && is_established {
                Origin::Upgrade
            } else {
                own.origin
            },
            proposed,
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

    /// Decides whether a peer's hello is acceptable as far as its history and its log go, and acts
    /// on a conflict.
    pub(in crate::replica) fn judge(&self, hello: &Hello) -> Verdict {
        let (core, peer) = (self.core.borrow(), hello.sender.member_id);
        let (own, claim) = (self.claim(&core), hello.claim);
        let judgement = {
            let with_term = |index| (core.node.term_at(index).unwrap_or(0), index);
            let facts = Facts {
                name: &self.config.name,
                file: &self.cluster.record.get(),
                claim: own,
                term: core.node.term(),
                is_recovering: core.node.is_recovering(),
                matched: core.node.matched(peer.0).map(with_term),
                is_contradicted: self.state.borrow().contradicts(claim.applied),
            };
            self.cluster.histories.borrow_mut().judge(&facts, hello)
        };
        let is_own_cluster = hello.sender.cluster_id == self.identity.cluster_id;
        let conflict = || {
            // The handshake refuses another cluster, whose history is no concern of this one.
            if !is_own_cluster {
                return Ok(());
            }
            Err((Refusal::Foreign, self.on_conflict(peer, &own, Some(&claim))))
        };
        match judgement {
            // The handshake itself refuses an outdated or a removed peer.
            Judgement::Agrees | Judgement::Outdated | Judgement::Removed { is_foreign: false } => {
                Ok(())
            }
            Judgement::Removed { is_foreign: true } => {
                self.report_conflict(peer, &own, Some(&claim));
                Ok(())
            }
            Judgement::CountedElsewhere { is_foreign } => {
                self.bar(Some(&claim));
                if is_foreign { conflict() } else { Ok(()) }
            }
            Judgement::Foreign => conflict(),
            Judgement::Wiped => {
                Err((Refusal::Wiped, format!("member {peer} has lost its data; see its log")))
            }
            Judgement::WentBack => {
                let text = format!("member {peer} lacks entries that it has acknowledged");
                Err((Refusal::WentBack, text))
            }
        }
    }

    pub(in crate::replica) fn bar(&self, other: Option<&Claim>) {
        let (record, cause) = (&self.cluster.record, counted_elsewhere(other.map(Claim::describe)));
        // The file needs a member list, which a new store may not have applied yet.
        let own = Member::new(self.identity.member_id, self.config.peer_urls.clone());
        if self.members().is_empty() {
            record.learn_members(&Members::of([own]));
        }
        record.bar(cause);
    }

    /// Acts on a peer of another history: gives way to it, or logs the conflict (HI3). Its `claim`
    /// is known if it has this cluster id. Returns the text that both members log.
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

    /// If `other`, which differs from this member, is proven to supersede its data, ends this
    /// process so that the next start fetches the peers' state. Returns whether it did.
    fn give_way_to(&self, own: &Claim, other: &Claim) -> bool {
        let Some(cause) = cause_to_give_way(own, other) else { return false };
        let (bytes, history) = (other.store_bytes, other.history);
        self.cluster.record.give_up(
            Replacement { is_held_by_peers: false, bytes, history },
            format!("{cause}; start it again, and it sets its files aside and fetches their state"),
        );
        true
    }

    fn report_conflict(&self, peer: MemberId, own: &Claim, claim: Option<&Claim>) {
        self.cluster.histories.borrow_mut().note_conflict(peer, self.io.now());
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

    /// Records the claim of a linked peer, and closes the link if the two members no longer agree
    /// (HI1). Returns whether the link stays.
    pub(in crate::replica) fn receive_claim(
        &self,
        core: &Core,
        peer: MemberId,
        run: u64,
        theirs: Claim,
    ) -> bool {
        let (histories, own) = (&self.cluster.histories, self.claim(core));
        if differ(&own, &theirs, self.state.borrow().contradicts(theirs.applied)) {
            histories.borrow_mut().expel(peer);
            let error = self.on_conflict(peer, &own, Some(&theirs));
            self.cluster.network.disconnect(peer, LinkEnd::Rejected, &error);
            return false;
        }
        histories.borrow_mut().admit(peer, run, theirs);
        if core.node.has_diverged() {
            self.give_way_to(&own, &theirs);
        }
        if let Some(history) = history_to_adopt(&own, &theirs) {
            self.cluster.record.learn_history(history);
        }
        true
    }

    /// Acts on the reason for which `peer` has refused this member.
    pub(in crate::replica) fn on_refusal(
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
            Refusal::WentBack if !self.cluster.record.log_format().may_repair_itself() => {
                self.stop_for_loss()
            }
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

    /// Whether `message` may be stepped. A leader's message or a vote request counts only from a
    /// member of this history (HI2).
    #[inline]
    pub(in crate::replica) fn is_from_own_history(&self, message: &Message) -> bool {
        let asks = message.kind.is_from_leader()
            || matches!(message.kind, MessageKind::Vote | MessageKind::PreVote);
        let history = self.cluster.record.get().history.filter(|_| asks);
        self.cluster.histories.borrow().may_lead(MemberId(message.from), history)
    }

    /// The history that this leader has to commit, if the state lacks it.
    pub(in crate::replica) fn history_to_propose(&self) -> Option<History> {
        let (state, file) = (self.state.borrow(), self.cluster.record.get());
        if file.history.is_some() {
            return file.history.filter(|_| state.history != file.history);
        }
        let has_writes =
            state.is_established() || self.cluster.histories.borrow().has_upgraded_peer();
        let origin = if has_writes { Origin::Upgrade } else { file.origin };
        Some(History::new(self.io.random_u64(), origin, Term(self.term())))
    }

    /// Called after a `History` entry or a snapshot was applied. Records the history's id, and
    /// fails if it contradicts the known one. A member that joins a forced history also applies the
    /// ids of the earlier histories, which is no contradiction.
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

    /// Called at each tick. Records how far this member has come, and stops it if its log has
    /// diverged from the leader's and no revision fence has explained that in time (HI3).
    pub(in crate::replica) fn tick_history(&self, core: &Core) {
        let (histories, now) = (&self.cluster.histories, self.io.now());
        let is_due = histories.borrow_mut().take_progress_due(now);
        // The record shows what a replacement for damaged files must hold. Memory mode has none.
        if self.config.mode != Mode::Memory {
            self.cluster.record.note_reached(reached(&self.state()), is_due);
        }
        let wait = self.config.election_timeout() * DIVERGENCE_WAIT_ELECTIONS;
        if core.node.has_diverged() && histories.borrow_mut().note_divergence(now) > wait {
            self.stop(format!(
                "the leader lacks entries that this member has committed, so their histories \
                 differ; no data was changed; {KEEP_EITHER}"
            ));
        }
    }
}

pub(super) fn reached(state: &State) -> Reached {
    Reached { mark: state.mark(), fenced: state.fenced }
}
