//! Runs the comparisons that `tally` asks for, and acts on them. The first one precedes a member's
//! first client, and the last one the end of the move.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ringbolt_io::MonoTime;

use super::comparison::{Round, compare_kept, earlier_kept};
use super::tally::{Majority, Opinion, Peer, Tally, majority};
use crate::limits::{
    ETCD_HASH_ATTEMPTS_MAX, ETCD_HASH_FREE_BYTES, ETCD_HASH_GATE_TIME_MAX, ETCD_HASH_INTERVAL,
    ETCD_HASH_RETRY_MAX,
};
use crate::mvcc::HashKv;
use crate::peer::Protocol;
use crate::replica::Replica;
use crate::store::mixed::{note_compared, replace_member, was_compared};
use crate::types::{MemberId, Revision};

/// The state of the comparisons.
#[derive(Default)]
pub(super) struct Proof {
    tally: RefCell<Tally>,
    /// From when on this member may serve.
    opens_at: Cell<Option<MonoTime>>,
    /// The last revision at which an etcd member was equal.
    pub(super) equal_revision: Cell<Revision>,
    /// Each hash that is computed for a peer holds a clone.
    pub(super) requests: Rc<()>,
}

/// The task that compares, until the move is finished.
pub(super) async fn keep_comparing(replica: Rc<Replica>) {
    let (proof, io, tick) =
        (&replica.cluster.mixed.proof, &replica.io, replica.config.heartbeat_interval);
    let was_compared = was_compared(io, &replica.config.directory).await;
    await_peers(&replica).await;
    let (started, compacted) = (io.now(), || replica.state.borrow().mvcc.compacted());
    proof.opens_at.set(Some(started + ETCD_HASH_GATE_TIME_MAX));
    let (mut latest, mut superseded, mut kept_due) = (compacted(), None, started);
    while replica.is_mixed() && !replica.cluster.record.is_ending() {
        let (peers, bytes) = (linked_peers(&replica), replica.state.borrow().size_bytes());
        let has_differed = replica.cluster.record.get().mixed.has_differed;
        if has_differed {
            stay_follower(&replica);
        }
        let had_no_difference = proof.differing().is_empty();
        if latest != compacted() {
            superseded = Some(std::mem::replace(&mut latest, compacted())).filter(|it| it.0 > 0);
        }
        let kept = superseded.filter(|at| *at < latest && io.now() >= kept_due);
        if let Some(own) = kept.and_then(|at| replica.state.borrow().mvcc.hash_kv(at.0).ok()) {
            (superseded, kept_due) = (None, io.now() + ETCD_HASH_INTERVAL);
            proof.compare_kept(&replica, &peers, own).await;
        }
        // A supervisor that restarts this member must not make it stall etcd each time.
        let spares_etcd = bytes > ETCD_HASH_FREE_BYTES
            && (has_differed || was_compared)
            && io.now().since(started) < ETCD_HASH_RETRY_MAX;
        let is_spared = |peer: &Peer| spares_etcd && peer.protocol == Protocol::Etcd;
        let is_due =
            |peer: &Peer| !is_spared(peer) && proof.tally.borrow().is_due(peer, bytes, io.now());
        let (due, mut spared): (Vec<_>, Vec<_>) = peers.into_iter().partition(is_due);
        spared.retain(|peer| !(has_differed && is_spared(peer)));
        let round = if due.is_empty() {
            Some(Vec::new())
        } else {
            proof.compare(&replica, &due, &spared).await
        };
        if let Some(round) = round {
            let proved = due.iter().zip(round).find(|(peer, (_, opinion))| {
                peer.protocol == Protocol::Etcd && matches!(opinion, Opinion::Equal(_))
            });
            if let Some((etcd, _)) = proved.filter(|_| bytes > ETCD_HASH_FREE_BYTES) {
                proof.follow_up(&replica, etcd, &spared).await;
            }
            proof.opens_at.set(Some(started));
        }
        if had_no_difference && !proof.differing().is_empty() {
            note_compared(io, &replica.config.directory, false).await;
        }
        proof.report(&replica);
        io.sleep(tick).await;
    }
}

/// Waits until this member has caught up, and the peers that run have had the time to link.
async fn await_peers(replica: &Replica) {
    let (io, tick) = (&replica.io, replica.config.heartbeat_interval);
    let until = io.now() + replica.config.election_timeout();
    let is_missing = || io.now() < until && linked_peers(replica).len() < replica.peer_ids().len();
    while is_missing() || !replica.has_leader() || replica.read_index().await.is_err() {
        io.sleep(tick / 4).await;
    }
}

/// The peers that can be asked. Those for which it costs the cluster least come first.
fn linked_peers(replica: &Replica) -> Vec<Peer> {
    let (network, ids, leader) =
        (&replica.cluster.network, replica.peer_ids(), replica.view.get().leader);
    let is_proved = replica.cluster.mixed.proof.equal_revision.get() > Revision(0);
    let has_other_etcd = ids.iter().any(|id| {
        id.0 != leader
            && !network.has_link(*id)
            && (is_proved || network.active_since(*id).is_some())
    });
    let peer = |&id: &MemberId| {
        let (protocol, since) = (network.protocol(id), network.active_since(id)?);
        let has_deputy = id.0 == leader && protocol == Protocol::Etcd && has_other_etcd;
        Some(Peer { id, protocol, since, has_deputy })
    };
    let mut peers = Vec::from_iter(ids.iter().filter_map(peer));
    peers.sort_by_key(|peer| (peer.protocol == Protocol::Etcd, peer.id.0 == leader));
    peers
}

/// A member that was outvoted still has a sound log, but must not expire leases by its state.
fn stay_follower(replica: &Replica) {
    let mut core = replica.core.borrow_mut();
    if let Some(successor) = replica.fittest(&core, replica.ready_voters(&core)) {
        core.node.transfer_leadership(successor.0);
        replica.signals.turn.notify();
    }
}

impl Proof {
    /// Whether this member must not serve yet.
    pub(super) fn is_awaited(&self, replica: &Replica) -> bool {
        replica.cluster.record.get().mixed.has_differed
            || self.opens_at.get().is_none_or(|at| replica.io.now() < at)
    }

    /// The peers whose keys differed from this member's when they were last compared.
    pub(super) fn differing(&self) -> Vec<MemberId> {
        self.tally.borrow().differing()
    }

    /// Whether every peer is linked, and has been equal since.
    pub(super) fn is_complete(&self, replica: &Replica) -> bool {
        replica.peer_ids().into_iter().all(|id| {
            let since = replica.cluster.network.active_since(id);
            since.is_some_and(|since| self.tally.borrow().is_proved(id, since))
        })
    }

    /// Compares with every peer anew.
    ///
    /// # Errors
    /// Who differs or gave no hash, and the next step.
    pub(super) async fn check_all(&self, replica: &Replica) -> Result<(), String> {
        let (own, mut left) = (replica.identity.member_id, replica.peer_ids());
        for _ in 0..ETCD_HASH_ATTEMPTS_MAX {
            let round =
                self.compare(replica, &linked_peers(replica), &[]).await.unwrap_or_default();
            let differing = round.iter().filter(|it| matches!(it.1, Opinion::Differs(_)));
            let differing = Vec::from_iter(differing.map(|it| it.0));
            if !differing.is_empty() {
                let side = majority(&replica.members(), own, &round);
                return Err(name_the_odd(replica, &side, &differing));
            }
            left.retain(|id| {
                !round.iter().any(|it| it.0 == *id && matches!(it.1, Opinion::Equal(_)))
            });
            if left.is_empty() {
                return Ok(());
            }
            replica.io.sleep(replica.config.heartbeat_interval).await;
        }
        Err(format!(
            "the keys of {} could not be compared; try again. If that lasts, run this release on \
             every member, check that they reach each other's peer URLs, compact once, and \
             pause further compactions",
            named(replica, &left)
        ))
    }

    /// One round with the peers that are `due`. The `spared` ones only break a tie.
    async fn compare(
        &self,
        replica: &Replica,
        due: &[Peer],
        spared: &[Peer],
    ) -> Option<Vec<(MemberId, Opinion)>> {
        let (mut round, mut opinions) = (Round::begin(replica).await?, Vec::new());
        let (own, mut side, mut is_disputed) =
            (replica.identity.member_id, Majority::Nobody, false);
        for (position, peer) in due.iter().chain(spared).enumerate() {
            if position >= due.len() && !(is_disputed && side == Majority::Nobody) {
                break;
            }
            let opinion = round.compare(peer).await.unwrap_or(Opinion::Unknown);
            self.tally.borrow_mut().note_fresh(peer, opinion, replica.io.now());
            if let Opinion::Equal(hash) = opinion {
                self.note_equal(peer, hash);
            }
            is_disputed |= opinion != Opinion::Unknown && self.differing().contains(&peer.id);
            opinions.push((peer.id, opinion));
            side = majority(&replica.members(), own, &opinions);
        }
        match side {
            _ if !replica.is_mixed() => {}
            Majority::Own => replica.cluster.record.clear_difference(),
            Majority::Others(group, theirs) => {
                let cause = format!(
                    "this member's data differs from the majority's: {} agree on the hash {} at \
                     revision {}; no alarm was raised. Keep this directory for a report",
                    named(replica, &group),
                    theirs.hash,
                    theirs.hash_revision
                );
                replica.cluster.record.differ(replace_member(&cause, own));
            }
            Majority::Nobody => {}
        }
        replica.cluster.duty_due.notify();
        Some(opinions)
    }

    /// Follows a costly hash of `etcd` that was equal. Its kept hash stands in for this member's,
    /// which has none from before its start.
    async fn follow_up(&self, replica: &Replica, etcd: &Peer, spared: &[Peer]) {
        if let Some(leader) = spared.iter().find(|peer| peer.has_deputy)
            && let Some(hash) = earlier_kept(replica, etcd).await
        {
            self.compare_kept(replica, &[*leader], hash).await;
        }
        note_compared(&replica.io, &replica.config.directory, self.differing().is_empty()).await;
    }

    async fn compare_kept(&self, replica: &Replica, peers: &[Peer], own: HashKv) {
        for peer in peers {
            let Some(is_equal) = compare_kept(replica, peer, own).await else { continue };
            self.tally.borrow_mut().note_kept(
                peer.id,
                own.hash_revision,
                is_equal,
                replica.io.now(),
            );
            if is_equal {
                self.note_equal(peer, own);
            }
        }
    }

    fn note_equal(&self, peer: &Peer, hash: HashKv) {
        let revision = self.equal_revision.get().max(Revision(hash.hash_revision));
        if peer.protocol == Protocol::Etcd && self.equal_revision.replace(revision) == Revision(0) {
            tracing::info!(%revision, "this member's hash equals etcd's");
        }
    }

    /// Repeats in the log what needs the operator.
    fn report(&self, replica: &Replica) {
        self.tally.borrow_mut().retain(&replica.members());
        let (differing, record) = (self.differing(), &replica.cluster.record);
        let has_differed = record.get().mixed.has_differed;
        if (differing.is_empty() && !has_differed)
            || record.is_ending()
            || !replica.cluster.network.should_warn("differing members")
        {
            return;
        }
        if has_differed {
            let advice = crate::advice::replace(replica.identity.member_id);
            tracing::error!(
                advice,
                "this member was outvoted, and serves once a majority has its keys"
            );
        } else {
            let members = named(replica, &differing);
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

fn name_the_odd(replica: &Replica, side: &Majority, differing: &[MemberId]) -> String {
    let own = named(replica, &[replica.identity.member_id]);
    let odd = match side {
        Majority::Own => named(replica, differing),
        Majority::Others(..) => own,
        Majority::Nobody => {
            let others = named(replica, differing);
            return format!("the keys of {others} differ from those of {own}; {FIND_THE_ODD}");
        }
    };
    format!(
        "the keys of {odd} differ from the majority's; keep that data directory, replace the \
         member with etcdctl member remove and member add, and finish then"
    )
}

/// The ids and names of these members, for a message.
pub(super) fn named(replica: &Replica, ids: &[MemberId]) -> String {
    let members = replica.members();
    let one = |id: &MemberId| match members.get(*id).filter(|it| !it.name.is_empty()) {
        Some(member) => format!("{id} ({:.64})", member.name.escape_debug().to_string()),
        None => id.to_string(),
    };
    let noun = if ids.len() == 1 { "member" } else { "members" };
    format!("{noun} {}", Vec::from_iter(ids.iter().map(one)).join(", "))
}
