//! Verifies that this member has the same keys as the rest of a mixed cluster.
//!
//! etcd and Ringbolt apply the same log with different code, so a difference between them could go
//! unnoticed. This module runs rounds of the hash comparisons that `tally` asks for. From the
//! results it decides whether this member may serve clients, whether it must stop, and whether the
//! move from etcd may be finished. A member is *outvoted* while a majority has different keys.
//!
//! The module uses only what `Prover` lists, and the file `members.compared`. It calls the peers
//! and reads the state through `Comparer`.
//!
//! Invariants:
//! - MP1 A member serves clients only after its first round or a timeout, and never while it is
//!   outvoted.
//! - MP2 Each peer has one result in a round, so that no peer counts twice towards a majority.
//! - MP3 The move is finished only after every peer's hash has matched this member's.

use std::cell::{Cell, RefCell};

use ringbolt_io::MonoTime;
use ringbolt_io::local::Notify;

use super::comparison::Comparer;
use super::roster::{Roster, Seen, named};
use super::tally::{Majority, Opinion, Peer, Tally, majority};
use crate::limits::{
    ETCD_HASH_ATTEMPTS_MAX, ETCD_HASH_FREE_BYTES, ETCD_HASH_GATE_TIME_MAX, ETCD_HASH_INTERVAL,
    ETCD_HASH_RETRY_MAX,
};
use crate::mvcc::HashKv;
use crate::peer::Protocol;
use crate::replica::ReplicaConfig;
use crate::state::Members;
use crate::store::member_record::MemberRecord;
use crate::store::mixed::{LogFormat, note_compared, replace_member, was_compared};
use crate::types::{MemberId, Revision};

/// The state of the comparisons.
#[derive(Default)]
pub(super) struct Proof {
    tally: RefCell<Tally>,
    /// The time from which this member may serve clients. `None` until the comparisons begin.
    opens_at: Cell<Option<MonoTime>>,
    equal_revision: Cell<Revision>,
}

pub(super) struct Prover<'a> {
    pub(super) proof: &'a Proof,
    pub(super) comparer: Comparer<'a>,
    pub(super) config: &'a ReplicaConfig,
    /// Takes the majority's verdict, and ends the process if that is against this member.
    pub(super) record: &'a MemberRecord,
    pub(super) round_ended: &'a Notify,
}

impl Proof {
    /// Whether this member must not serve clients yet, because it awaits its first round or is
    /// outvoted (MP1).
    pub(super) fn is_awaited(&self, is_outvoted: bool, now: impl FnOnce() -> MonoTime) -> bool {
        is_outvoted || self.opens_at.get().is_none_or(|at| now() < at)
    }

    /// The last revision at which an etcd member had the same hash as this one.
    pub(super) fn equal_revision(&self) -> Revision {
        self.equal_revision.get()
    }

    /// The peers whose keys differed from this member's when they were last compared.
    pub(super) fn differing(&self) -> Vec<MemberId> {
        self.tally.borrow().differing()
    }

    /// Whether every peer is linked, and has had the same hash as this member on its present link
    /// (MP3).
    pub(super) fn is_complete(&self, roster: &Roster) -> bool {
        let tally = self.tally.borrow();
        roster.peers.iter().all(|it| it.since.is_some_and(|since| tally.is_proved(it.id, since)))
    }

    /// The peers that can be asked for a hash, cheapest for the cluster first: Ringbolt members,
    /// then etcd followers, then an etcd leader.
    fn askable(&self, roster: &Roster, leader: MemberId) -> Vec<Peer> {
        let is_proved = self.equal_revision() > Revision(0);
        let is_deputy =
            |it: &Seen| it.id != leader && !it.has_native_link && (is_proved || it.since.is_some());
        let has_other_etcd = roster.peers.iter().any(is_deputy);
        let peer = |&Seen { id, protocol, since, .. }| {
            let has_deputy = id == leader && protocol == Protocol::Etcd && has_other_etcd;
            Some(Peer { id, protocol, since: since?, has_deputy })
        };
        let mut peers = Vec::from_iter(roster.peers.iter().filter_map(peer));
        peers.sort_by_key(|peer| (peer.protocol == Protocol::Etcd, peer.id == leader));
        peers
    }

    fn note_equal(&self, peer: &Peer, hash: HashKv) {
        let revision = self.equal_revision.get().max(Revision(hash.hash_revision));
        if peer.protocol == Protocol::Etcd && self.equal_revision.replace(revision) == Revision(0) {
            tracing::info!(%revision, "this member's hash equals etcd's");
        }
    }
}

impl Prover<'_> {
    /// The task that compares hashes, until the move is finished. A member that was outvoted still
    /// has a sound log, but must not lead and expire leases based on its state, so it calls
    /// `stay_follower`.
    pub(super) async fn keep_comparing(&self, stay_follower: impl Fn()) {
        let (proof, Comparer { io, state, .. }) = (self.proof, &self.comparer);
        let was_compared = was_compared(io, &self.config.directory).await;
        self.await_peers().await;
        let (started, compacted) = (io.now(), || state.borrow().mvcc.compacted());
        let earlier = proof.opens_at.replace(Some(started + ETCD_HASH_GATE_TIME_MAX));
        assert_eq!(earlier, None, "MP1: one task compares");
        let (mut latest, mut superseded, mut kept_due) = (compacted(), None, started);
        while self.record.log_format() == LogFormat::Etcd && !self.record.is_ending() {
            let (peers, bytes) = (self.linked_peers(), state.borrow().size_bytes());
            let has_differed = self.record.get().mixed.has_differed;
            if has_differed {
                stay_follower();
            }
            let had_no_difference = proof.differing().is_empty();
            // Remember the superseded compaction. etcd has kept its hash, so asking for it costs
            // nothing once a later compaction has followed.
            if latest != compacted() {
                superseded =
                    Some(std::mem::replace(&mut latest, compacted())).filter(|it| it.0 > 0);
            }
            let kept = superseded.filter(|at| *at < latest && io.now() >= kept_due);
            if let Some(own) = kept.and_then(|at| state.borrow().mvcc.hash_kv(at.0).ok()) {
                (superseded, kept_due) = (None, io.now() + ETCD_HASH_INTERVAL);
                self.compare_kept(&peers, own).await;
            }
            // Do not ask etcd to hash a large store again right after a start, or a supervisor that
            // keeps restarting this member would stall etcd each time.
            let spares_etcd = bytes > ETCD_HASH_FREE_BYTES
                && (has_differed || was_compared)
                && io.now().since(started) < ETCD_HASH_RETRY_MAX;
            let is_spared = |peer: &Peer| spares_etcd && peer.protocol == Protocol::Etcd;
            let is_due = |peer: &Peer| {
                !is_spared(peer) && proof.tally.borrow().is_due(peer, bytes, io.now())
            };
            let (due, mut spared): (Vec<_>, Vec<_>) = peers.into_iter().partition(is_due);
            spared.retain(|peer| !(has_differed && is_spared(peer)));
            let round =
                if due.is_empty() { Some(Vec::new()) } else { self.compare(&due, &spared).await };
            if let Some(round) = round {
                let proved = due.iter().zip(round).find(|(peer, (_, opinion))| {
                    peer.protocol == Protocol::Etcd && matches!(opinion, Opinion::Equal(_))
                });
                if let Some((etcd, _)) = proved.filter(|_| bytes > ETCD_HASH_FREE_BYTES) {
                    self.follow_up(etcd, &spared).await;
                }
                proof.opens_at.set(Some(started));
            }
            if had_no_difference && !proof.differing().is_empty() {
                note_compared(io, &self.config.directory, false).await;
            }
            self.report();
            io.sleep(self.comparer.tick).await;
        }
    }

    /// Waits until this member has caught up, and the peers that run have had the time to link.
    async fn await_peers(&self) {
        let Comparer { io, view, tick, roster, read_index, .. } = &self.comparer;
        let until = io.now() + self.config.election_timeout();
        let is_missing = || io.now() < until && roster().peers.iter().any(|it| it.since.is_none());
        while is_missing() || view.get().leader == 0 || read_index().await.is_none() {
            io.sleep(*tick / 4).await;
        }
    }

    fn linked_peers(&self) -> Vec<Peer> {
        self.proof.askable(&(self.comparer.roster)(), MemberId(self.comparer.view.get().leader))
    }

    /// Compares with every peer anew (MP3).
    ///
    /// # Errors
    /// Who differs or gave no hash, and the next step.
    pub(super) async fn check_all(&self) -> Result<(), String> {
        let own = self.record.get().identity.member_id;
        let mut left = (self.comparer.roster)().ids(|_| true);
        for _ in 0..ETCD_HASH_ATTEMPTS_MAX {
            let round = self.compare(&self.linked_peers(), &[]).await.unwrap_or_default();
            let differing = round.iter().filter(|it| matches!(it.1, Opinion::Differs(_)));
            let differing = Vec::from_iter(differing.map(|it| it.0));
            if !differing.is_empty() {
                let side = majority(&self.record.get().members, own, &round);
                return Err(name_the_odd(&self.record.get().members, own, &side, &differing));
            }
            left.retain(|id| {
                !round.iter().any(|it| it.0 == *id && matches!(it.1, Opinion::Equal(_)))
            });
            if left.is_empty() {
                return Ok(());
            }
            self.comparer.io.sleep(self.comparer.tick).await;
        }
        Err(format!(
            "the keys of {} could not be compared; try again. If that lasts, run this release on \
             every member, check that they reach each other's peer URLs, compact once, and \
             pause further compactions",
            named(&self.record.get().members, &left)
        ))
    }

    /// Runs one round of comparisons with the peers that are `due`, and acts on the majority. The
    /// `spared` peers are asked only to break a tie.
    async fn compare(&self, due: &[Peer], spared: &[Peer]) -> Option<Vec<(MemberId, Opinion)>> {
        let (mut round, mut opinions) = (self.comparer.begin().await?, Vec::new());
        let (own, mut side, mut is_disputed) =
            (self.record.get().identity.member_id, Majority::Nobody, false);
        for (position, peer) in due.iter().chain(spared).enumerate() {
            if position >= due.len() && !(is_disputed && side == Majority::Nobody) {
                break;
            }
            let opinion = self.comparer.compare(&mut round, peer).await.unwrap_or(Opinion::Unknown);
            self.proof.tally.borrow_mut().note_fresh(peer, opinion, self.comparer.io.now());
            if let Opinion::Equal(hash) = opinion {
                self.proof.note_equal(peer, hash);
            }
            is_disputed |= opinion != Opinion::Unknown && self.proof.differing().contains(&peer.id);
            assert!(opinions.iter().all(|(id, _)| *id != peer.id), "MP2: {}", peer.id);
            opinions.push((peer.id, opinion));
            side = majority(&self.record.get().members, own, &opinions);
        }
        match side {
            _ if self.record.log_format() != LogFormat::Etcd => {}
            Majority::Own => self.record.clear_difference(),
            Majority::Others(group, theirs) => {
                let cause = format!(
                    "this member's data differs from the majority's: {} agree on the hash {} at \
                     revision {}; no alarm was raised. Keep this directory for a report",
                    named(&self.record.get().members, &group),
                    theirs.hash,
                    theirs.hash_revision
                );
                self.record.differ(replace_member(&cause, own));
            }
            Majority::Nobody => {}
        }
        self.round_ended.notify();
        Some(opinions)
    }

    /// Called after the follower `etcd` has computed a costly KV hash that matched this member's.
    /// Checks the etcd leader cheaply, with a hash that the leader and that follower have both kept
    /// from a compaction. The follower's hash stands in for this member's, because this member has
    /// kept no hash from before its start.
    async fn follow_up(&self, etcd: &Peer, spared: &[Peer]) {
        if let Some(leader) = spared.iter().find(|peer| peer.has_deputy)
            && let Some(hash) = self.comparer.earlier_kept(etcd).await
        {
            self.compare_kept(&[*leader], hash).await;
        }
        let are_equal = self.proof.differing().is_empty();
        note_compared(self.comparer.io, &self.config.directory, are_equal).await;
    }

    async fn compare_kept(&self, peers: &[Peer], own: HashKv) {
        for peer in peers {
            let Some(theirs) = self.comparer.kept(peer, own.hash_revision).await else { continue };
            let Some(is_equal) = self.comparer.judge(own, theirs).await else { continue };
            let now = self.comparer.io.now();
            self.proof.tally.borrow_mut().note_kept(peer.id, own.hash_revision, is_equal, now);
            if is_equal {
                self.proof.note_equal(peer, own);
            }
        }
    }

    /// Logs, at a limited rate, any difference that needs the operator.
    fn report(&self) {
        self.proof.tally.borrow_mut().retain(&self.record.get().members);
        let (differing, record) = (self.proof.differing(), self.record);
        let has_differed = record.get().mixed.has_differed;
        if (differing.is_empty() && !has_differed)
            || record.is_ending()
            || !self.comparer.network.should_warn("differing members")
        {
            return;
        }
        if has_differed {
            let advice = crate::advice::replace(self.record.get().identity.member_id);
            tracing::error!(
                advice,
                "this member was outvoted, and serves once a majority has its keys"
            );
        } else {
            let members = named(&self.record.get().members, &differing);
            tracing::error!(
                members,
                advice = FIND_THE_ODD,
                "the keys of other members differ from this one's"
            );
        }
    }
}

const FIND_THE_ODD: &str = "move no further member. Compare all at one revision with: etcdctl \
    endpoint hashkv --cluster --rev REVISION. Keep the directory of the odd one, and replace it \
    with etcdctl member remove and member add";

/// The message that refuses to finish the move, because the keys of the members `ids` differ from
/// this one's.
fn name_the_odd(members: &Members, own: MemberId, side: &Majority, ids: &[MemberId]) -> String {
    let own = named(members, &[own]);
    let odd = match side {
        Majority::Own => named(members, ids),
        Majority::Others(..) => own,
        Majority::Nobody => {
            let others = named(members, ids);
            return format!("the keys of {others} differ from those of {own}; {FIND_THE_ODD}");
        }
    };
    format!(
        "the keys of {odd} differ from the majority's; keep that data directory, replace the \
         member with etcdctl member remove and member add, and finish then"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: HashKv = HashKv { hash: 1, compact_revision: -1, hash_revision: 9 };

    /// Member 2 leads. A star marks an etcd leader in whose place another etcd can be asked.
    #[test]
    fn the_leader_of_etcd_is_asked_last() {
        let rows = [
            ("eer", 0, "4 3 2*"),
            ("er", 0, "3 2"),
            ("re", 0, "2 3"),
            ("ed", 0, "2"),
            ("ed", 9, "2*"),
        ];
        for (peers, equal, expected) in rows {
            let proof = Proof { equal_revision: Revision(equal).into(), ..Proof::default() };
            let shown = |it: Peer| format!("{}{}", it.id.0, if it.has_deputy { "*" } else { "" });
            let order = proof.askable(&Roster::of(peers), MemberId(2)).into_iter().map(shown);
            assert_eq!(Vec::from_iter(order).join(" "), expected, "{peers}");
        }
    }

    #[test]
    fn a_member_serves_once_it_is_compared_and_not_outvoted() {
        let rows = [
            (None, false, true),
            (Some(6), false, true),
            (Some(5), false, false),
            (Some(5), true, true),
        ];
        for row @ (opens_at, is_outvoted, waits) in rows {
            let proof = Proof { opens_at: opens_at.map(MonoTime).into(), ..Proof::default() };
            assert_eq!(proof.is_awaited(is_outvoted, || MonoTime(5)), waits, "MP1: {row:?}");
        }
    }

    #[test]
    fn the_proof_needs_every_peer_equal_on_its_present_link() {
        let (equal, differs) = (Opinion::Equal(HASH), Opinion::Differs(HASH));
        let rows = [
            (equal, Some(0), true),
            (equal, Some(1), false),
            (equal, None, false),
            (differs, Some(0), false),
            (Opinion::Unknown, Some(0), false),
        ];
        for row @ (opinion, since, is_complete) in rows {
            let (proof, mut roster) = (Proof::default(), Roster::of("rr"));
            for (peer, opinion) in proof.askable(&roster, MemberId(1)).iter().zip([equal, opinion])
            {
                proof.tally.borrow_mut().note_fresh(peer, opinion, MonoTime(0));
            }
            roster.peers[1].since = since.map(MonoTime);
            assert_eq!(proof.is_complete(&roster), is_complete, "MP3: {row:?}");
        }
    }
}
