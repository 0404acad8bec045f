//! Decides whether a peer belongs to this member's history, and whether it has lost entries.
//!
//! Raft assumes that all members share one log, and that no member forgets what it has
//! acknowledged. A restore, a forced new cluster or a start from an old copy breaks that
//! assumption, although the cluster id and the member ids may stay the same. So each history has a
//! random id, and the members compare their *claims* about their history and their log. `wiring`
//! gathers the facts and acts on the decisions.
//!
//! Invariants:
//! - HI1 Two members open and keep a link only while their claims agree, and only if they have not
//!   applied different entries at the same index.
//! - HI2 A member that has a history id follows, and votes for, only a member with the same id.
//! - HI3 A member gives up its state only if a peer shows a fence in the same history, or a later
//!   conversion from etcd. Any other difference is logged and left to the operator.
//! - HI4 A member that lacks entries which it has acknowledged is admitted only while it is
//!   recovering, and so does not vote.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringbolt_consensus::Entry;
use ringbolt_io::MonoTime;
use ringbolt_io::planted::{self, Planted};

use crate::limits::{CONFLICT_TIME, MEMBERS_MAX, REACHED_INTERVAL};
use crate::peer::Claim;
use crate::peer::frame::Hello;
use crate::state::{Command, History, Member, Members, Origin, State};
use crate::store::member_file::MemberFile;
use crate::types::MemberId;

/// What a member has learned of its peers' histories since its start.
#[derive(Default)]
pub(in crate::replica) struct Histories {
    /// The process id and the latest claim of each peer that has been linked.
    claims: BTreeMap<MemberId, (u64, Claim)>,
    /// For each peer, the index held by another of its processes that was refused as a copy. The
    /// peer must not have less, until it starts a recovery.
    outrun: BTreeMap<MemberId, u64>,
    /// When each peer of another history was last heard.
    conflicts: BTreeMap<MemberId, MonoTime>,
    /// The index and the history of the log's first `History` entry, until it is applied.
    proposed: Option<(u64, History)>,
    /// An index that was committed before this process started.
    committed_at_start: u64,
    /// The voters at the index `committed_at_start`. A quorum of them has stored the entry at that
    /// index; a member that was added later need not have.
    voters_at_start: BTreeSet<MemberId>,
    /// The members of `voters_at_start` whose log was last seen to end before `committed_at_start`.
    short_voters: BTreeSet<MemberId>,
    /// When Raft found the leader's log to contradict this member's.
    diverged_at: Option<MonoTime>,
    /// When the file `members` was last told how far this member has come.
    reached_at: MonoTime,
}

/// What this member knows when a peer greets it.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) name: &'a str,
    pub(super) file: &'a MemberFile,
    pub(super) claim: Claim,
    pub(super) term: u64,
    pub(super) is_recovering: bool,
    /// On a leader, the (term, index) up to which the peer has acknowledged the log.
    pub(super) matched: Option<(u64, u64)>,
    /// Whether this member has applied another entry at the index that the peer has applied.
    pub(super) is_contradicted: bool,
}

/// What a peer's hello shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Judgement {
    Agrees,
    /// This history, or the one that it was forced from, has removed the peer.
    Removed {
        is_foreign: bool,
    },
    /// This member is a sole voter, but the peer's cluster counts it as one of its members.
    CountedElsewhere {
        is_foreign: bool,
    },
    /// The peer's release is too old for a link, so its history and its log are not compared.
    Outdated,
    /// The peer is of another history, fork or cluster.
    Foreign,
    /// The peer has lost all of its data.
    Wiped,
    /// The peer lacks entries that it has acknowledged.
    WentBack,
}

impl Histories {
    /// For a member that has applied `state`, and has the `unapplied` entries.
    pub(in crate::replica) fn new(state: &State, unapplied: &[Entry]) -> Histories {
        let committed_at_start = state.history.map_or(0, |_| state.applied().0);
        let voters_at_start = state.members.voters().map(|voter| voter.id).collect();
        let mut histories =
            Histories { committed_at_start, voters_at_start, ..Histories::default() };
        histories.note_appended(unapplied);
        histories
    }

    /// Tracks the appended entries of a member that has no history id yet, looking for the entry
    /// that proposes one. Returns whether this member's claim has changed.
    pub(in crate::replica) fn note_appended(&mut self, entries: &[Entry]) -> bool {
        let Some(first) = entries.first() else { return false };
        let kept = self.proposed.filter(|(index, _)| *index < first.index);
        let named = |entry: &Entry| Some((entry.index, Command::history_of(&entry.data)?));
        let proposed = kept.or_else(|| entries.iter().find_map(named));
        std::mem::replace(&mut self.proposed, proposed) != proposed
    }

    /// The history whose entry is in the log of a member without an id.
    pub(super) fn proposed(&self) -> Option<History> {
        self.proposed.map(|(_, history)| history)
    }

    /// Decides on a peer's hello (HI1, HI4).
    pub(super) fn judge(&mut self, own: &Facts<'_>, hello: &Hello) -> Judgement {
        let claim = hello.claim;
        let is_own_cluster = hello.sender.cluster_id == own.file.identity.cluster_id;
        let is_foreign = !is_own_cluster || differ(&own.claim, &claim, own.is_contradicted);
        let parent = Origin::Force(claim.history.map(|history| history.id).unwrap_or_default());
        let is_kin = own.claim.agrees_with(&claim) || own.claim.origin == parent;
        if is_own_cluster && is_kin && own.file.members.is_removed(hello.sender.member_id) {
            Judgement::Removed { is_foreign }
        } else if is_counted_elsewhere(own, hello, is_foreign) {
            Judgement::CountedElsewhere { is_foreign }
        } else if hello.is_outdated {
            Judgement::Outdated
        } else if is_foreign {
            Judgement::Foreign
        } else if is_wiped(own, hello) {
            Judgement::Wiped
        } else if self.has_gone_back(own, hello, &claim) {
            Judgement::WentBack
        } else {
            Judgement::Agrees
        }
    }

    /// Whether the peer has lost entries: its log is shorter than it was, or so many voters lack a
    /// committed entry that no quorum can have it.
    fn has_gone_back(&mut self, own: &Facts<'_>, hello: &Hello, claim: &Claim) -> bool {
        let (peer, (term, last)) = (hello.sender.member_id, claim.log_end);
        let is_voter = own.file.members.voters().any(|it| it.id == own.file.identity.member_id);
        if claim.is_recovering || own.is_recovering || !is_voter {
            return false;
        }
        if self.outrun.get(&peer).is_some_and(|held| last < *held) {
            return true;
        }
        // Compare only the hello of a new process. A hello of the known process may be older than
        // the progress that it has reported since.
        let earlier = self.claims.get(&peer).copied();
        // Without an earlier claim, compare only in a mixed cluster, where the peer may have run
        // etcd until now.
        if earlier.map_or(own.file.is_mixed(), |(run, _)| run != hello.run) {
            let Claim { applied, held, .. } = earlier.unwrap_or_default().1;
            let held = (if applied.index.0 <= held { applied.term.0 } else { 0 }, held);
            // Ignore `matched` if the peer has a later term, whose leader may have replaced those
            // entries.
            let matched = own.matched.filter(|_| term <= own.term).unwrap_or_default();
            // Compare the term too: a deposed leader's log may be long enough, with entries that
            // were never committed.
            if term < matched.0.max(held.0) || last < matched.1.max(held.1) {
                return true;
            }
        }
        if last >= self.committed_at_start || !self.voters_at_start.contains(&peer) {
            return false;
        }
        self.short_voters.insert(peer);
        assert!(self.short_voters.is_subset(&self.voters_at_start), "HI4: only they must hold it");
        self.short_voters.len() > self.voters_at_start.len() / 2
    }

    /// Records the claim of a linked peer that agrees with this member.
    pub(super) fn admit(&mut self, peer: MemberId, run: u64, claim: Claim) {
        self.claims.insert(peer, (run, claim));
        if claim.is_recovering {
            self.outrun.remove(&peer);
        }
        if claim.held >= self.committed_at_start {
            self.short_voters.remove(&peer);
        }
    }

    /// Notes that another process of `peer` has acknowledged the log up to `held`.
    pub(in crate::replica) fn note_outrun(&mut self, peer: MemberId, held: u64) {
        self.outrun.insert(peer, held);
    }

    /// Forgets a linked peer that no longer agrees.
    pub(super) fn expel(&mut self, peer: MemberId) {
        self.claims.remove(&peer);
    }

    /// HI2: whether `peer` may lead a member of `history`, or ask for its vote.
    pub(super) fn may_lead(&self, peer: MemberId, history: Option<History>) -> bool {
        self.claims.get(&peer).is_some_and(|(_, claim)| {
            history.is_none_or(|history| claim.may_lead(history))
                || planted::is(Planted::HistoryNotChecked)
        })
    }

    /// The id of the process of `peer` whose frames are being handled; `None` if the peer is not
    /// admitted.
    pub(in crate::replica) fn run_of(&self, peer: MemberId) -> Option<u64> {
        self.claims.get(&peer).map(|(run, _)| *run)
    }

    /// Whether some peer has taken writes under a release without history ids.
    pub(super) fn has_upgraded_peer(&self) -> bool {
        self.claims.values().any(|(_, claim)| claim.origin == Origin::Upgrade)
    }

    /// Forgets the peers that are neither members nor linked.
    pub(in crate::replica) fn retain(&mut self, members: &Members, linked: &[MemberId]) {
        self.claims.retain(|id, _| members.get(*id).is_some() || linked.contains(id));
        self.outrun.retain(|id, _| members.get(*id).is_some());
        self.short_voters.retain(|id| members.get(*id).is_some());
    }

    pub(super) fn note_conflict(&mut self, peer: MemberId, now: MonoTime) {
        self.conflicts.retain(|_, at| now.since(*at) < CONFLICT_TIME);
        if self.conflicts.len() < MEMBERS_MAX {
            self.conflicts.insert(peer, now);
        }
    }

    /// The number of peers with a different history that were heard recently.
    pub(in crate::replica) fn conflicts(&self, now: MonoTime) -> usize {
        self.conflicts.values().filter(|at| now.since(**at) < CONFLICT_TIME).count()
    }

    /// Whether it is time to record how far this member has come, which the caller then does.
    pub(super) fn take_progress_due(&mut self, now: MonoTime) -> bool {
        let is_due = now.since(self.reached_at) >= REACHED_INTERVAL;
        if is_due {
            self.reached_at = now;
        }
        is_due
    }

    /// Notes that the leader's log contradicts this member's. Returns for how long it has.
    pub(super) fn note_divergence(&mut self, now: MonoTime) -> Duration {
        now.since(*self.diverged_at.get_or_insert(now))
    }
}

/// Whether two members with the same cluster id have different histories, and so must not link
/// (HI1).
pub(super) fn differ(own: &Claim, other: &Claim, is_contradicted: bool) -> bool {
    (is_contradicted || !own.agrees_with(other)) && !planted::is(Planted::HistoryNotChecked)
}

/// The reason why this member must give up its state for that of `other`, which differs from it.
/// `None` unless `other` is proven to supersede it (HI3).
pub(super) fn cause_to_give_way(own: &Claim, other: &Claim) -> Option<&'static str> {
    if own.is_fenced_by(other) || planted::is(Planted::DivergedMemberDeletes) {
        return Some("the voters have lost entries that this member has applied");
    }
    own.is_reconverted_by(other)
        .then_some("the other members have gone back to etcd and were converted again")
}

/// The history id that this member adopts from the claim of `other`, without having it in its log.
/// After a loss the id may be in no log, and any voter may have to commit it again.
pub(super) fn history_to_adopt(own: &Claim, other: &Claim) -> Option<History> {
    other.history.filter(|history| {
        own.history.is_none()
            && (own.is_recovering || other.is_recovering)
            && own.proposed.is_none_or(|proposed| proposed.id == history.id)
    })
}

/// Whether the peer has served in this history, but now has none of its data. A member publishes
/// its attributes only after it has applied the history's id, unless it was converted or upgraded,
/// so it cannot lack that id otherwise.
fn is_wiped(own: &Facts<'_>, hello: &Hello) -> bool {
    let has_begun_anew = |history| {
        matches!(hello.claim.origin, Origin::Founding | Origin::Restore(_))
            && !hello.claim.holds(history)
            && !hello.claim.is_recovering
    };
    own.file.members.get(hello.sender.member_id).is_some_and(Member::has_published)
        && (hello.is_blank || own.claim.history.is_some_and(has_begun_anew))
}

/// Whether this sole voter is really a member of the peer's cluster that has started alone. The
/// peer's hello must match two of this member's cluster id, member id and name; a different cluster
/// token changes both ids. A store without a history id has no write yet, so it believes any peer,
/// and otherwise only a leader.
fn is_counted_elsewhere(own: &Facts<'_>, hello: &Hello, is_foreign: bool) -> bool {
    let (identity, Claim { origin, history, .. }) = (own.file.identity, own.claim);
    let is_own_cluster = hello.sender.cluster_id == identity.cluster_id;
    let is_named = !hello.to_name.is_empty() && hello.to_name == own.name;
    let signs = [is_own_cluster, hello.to == identity.member_id, is_named];
    let is_meant = signs.into_iter().filter(|holds| *holds).count() >= 2;
    let is_stranger = own.file.members.get(hello.sender.member_id).is_none();
    let is_new = origin == Origin::Founding && history.is_none();
    let claim = hello.claim;
    let has_say = if is_new {
        is_stranger && (claim.has_applied_members || matches!(claim.origin, Origin::Conversion(_)))
    } else {
        is_foreign && claim.is_leader
    };
    let is_old_copy = history.is_some_and(|own| claim.holds(own));
    own.file.is_sole_voter() && (origin == Origin::Founding || is_old_copy) && is_meant && has_say
}

/// Like `is_counted_elsewhere`, for an etcd that has this cluster id and has called at this
/// member's URL. etcd has no history id, so a converted or restored sole voter counts as an old
/// copy only if that etcd `leads` it.
pub(in crate::replica) fn is_counted_by_etcd(
    file: &MemberFile,
    caller: MemberId,
    leads: bool,
) -> bool {
    let is_stranger = file.members.get(caller).is_none() && !file.members.is_removed(caller);
    let has_say = match file.claim().origin {
        Origin::Founding => leads || file.history.is_none(),
        Origin::Conversion(_) | Origin::Restore(_) => leads,
        _ => false,
    };
    file.is_sole_voter() && is_stranger && has_say
}

#[cfg(test)]
mod tests;
