//! Chooses the next peer for a hash check, and finds the member that disagrees with the majority.
//!
//! The checks must not stall the cluster. etcd applies no entries while it computes a *fresh* hash,
//! so it is asked rarely if the store is large. A hash that etcd has *kept* from a compaction costs
//! nothing. This module performs no I/O, and changes only its own fields.
//!
//! Invariants:
//! - MT1 A member stops only if a quorum of other voters agree with each other and disagree with
//!   it.
//! - MT2 If the store is large, an etcd leader is asked for a fresh hash only if no etcd follower
//!   can be asked instead, or to break a tie.

use std::collections::BTreeMap;
use std::time::Duration;

use ringbolt_io::MonoTime;

use crate::limits::{
    ETCD_BEHIND_TIME_MAX, ETCD_HASH_FREE_BYTES, ETCD_HASH_INTERVAL, ETCD_HASH_LARGE_INTERVAL,
    ETCD_HASH_RETRY_MAX, ETCD_HASH_RETRY_MIN,
};
use crate::mvcc::HashKv;
use crate::peer::Protocol;
use crate::state::Members;
use crate::types::MemberId;

/// How a peer's hash compares with this member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opinion {
    Equal(HashKv),
    /// The peer has different keys than this member, or a different revision at the same index.
    Differs(HashKv),
    /// The peer has a lower revision than this member, and may not have reached the same index.
    Behind(HashKv),
    Unknown,
}

/// Whose side a quorum is on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Majority {
    Own,
    /// These voters, which are a quorum, agree on this hash and differ from this member (MT1).
    Others(Vec<MemberId>, HashKv),
    Nobody,
}

/// A peer that has a link.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) id: MemberId,
    pub(super) protocol: Protocol,
    pub(super) since: MonoTime,
    /// Whether this peer is the leader and runs etcd, and another etcd member can be asked for a
    /// hash in its place, or already has been.
    pub(super) has_deputy: bool,
}

#[derive(Clone, Copy, Default)]
struct Record {
    /// When the peer was last asked for a fresh hash.
    asked: Option<MonoTime>,
    /// When the peer's link began, as of its last fresh hash that could be compared. A new link
    /// makes a new hash due.
    link: Option<MonoTime>,
    /// When any of the peer's hashes could last be compared.
    compared: MonoTime,
    /// The revision at which the peer's hash differed from this member's. A later match clears it.
    differs_at: Option<i64>,
    /// The revision at which the peer is behind this member, and since when.
    behind: Option<(i64, MonoTime)>,
}

/// What the comparisons of this process have found about each peer.
#[derive(Default)]
pub(super) struct Tally(BTreeMap<MemberId, Record>);

impl Tally {
    /// Whether to ask `peer` for a fresh hash of a store with this size.
    pub(super) fn is_due(&self, peer: &Peer, bytes: u64, now: MonoTime) -> bool {
        let record = self.0.get(&peer.id).copied().unwrap_or_default();
        let is_large = bytes > ETCD_HASH_FREE_BYTES;
        let interval = if is_large { ETCD_HASH_LARGE_INTERVAL } else { ETCD_HASH_INTERVAL };
        let retry = match peer.protocol {
            Protocol::Etcd => Duration::from_secs(bytes / ETCD_HASH_FREE_BYTES),
            Protocol::Native => Duration::from_millis(10 * bytes / ETCD_HASH_FREE_BYTES),
        };
        let retry = retry.clamp(ETCD_HASH_RETRY_MIN, ETCD_HASH_RETRY_MAX);
        !(is_large && peer.has_deputy)
            && record.asked.is_none_or(|at| now.since(at) >= retry)
            && (record.link != Some(peer.since) || now.since(record.compared) >= interval)
    }

    /// Records the result of a fresh hash. A peer that stays at a lower revision for too long
    /// counts as differing, but only for the alert, not for a majority.
    pub(super) fn note_fresh(&mut self, peer: &Peer, opinion: Opinion, now: MonoTime) {
        let record = self.0.entry(peer.id).or_default();
        let behind = record.behind.take();
        record.asked = Some(now);
        record.differs_at = match opinion {
            Opinion::Equal(_) => None,
            Opinion::Differs(hash) => Some(hash.hash_revision),
            Opinion::Behind(HashKv { hash_revision: at, .. }) => {
                let since = behind.filter(|it| it.0 == at).map_or(now, |it| it.1);
                record.behind = Some((at, since));
                if now.since(since) < ETCD_BEHIND_TIME_MAX {
                    return;
                }
                Some(at)
            }
            Opinion::Unknown => return,
        };
        (record.link, record.compared) = (Some(peer.since), now);
    }

    /// Records the result of comparing the hashes that were kept from the compaction at `revision`.
    /// A new difference makes a fresh hash due.
    pub(super) fn note_kept(&mut self, id: MemberId, revision: i64, is_equal: bool, now: MonoTime) {
        let record = self.0.entry(id).or_default();
        match (is_equal, record.differs_at) {
            (true, Some(at)) if at > revision => {}
            (true, _) => (record.differs_at, record.compared) = (None, now),
            (false, Some(_)) => {}
            (false, None) => *record = Record { differs_at: Some(revision), ..Record::default() },
        }
    }

    pub(super) fn differing(&self) -> Vec<MemberId> {
        self.0.iter().filter(|(_, it)| it.differs_at.is_some()).map(|(id, _)| *id).collect()
    }

    /// Whether the peer's hash has matched this member's on the connection that began at `since`,
    /// with no difference outstanding.
    pub(super) fn is_proved(&self, id: MemberId, since: MonoTime) -> bool {
        self.0.get(&id).is_some_and(|it| it.link == Some(since) && it.differs_at.is_none())
    }

    pub(super) fn retain(&mut self, members: &Members) {
        self.0.retain(|id, _| members.get(*id).is_some());
    }
}

/// Finds which side a quorum is on, from the results of one round.
pub(super) fn majority(
    members: &Members,
    own: MemberId,
    round: &[(MemberId, Opinion)],
) -> Majority {
    assert!(round.iter().all(|it| it.0 != own), "MT1: this member has compared with itself");
    let is_voter = |id: &MemberId| members.voters().any(|voter| voter.id == *id);
    let voters_with = |holds: &dyn Fn(Opinion) -> bool| {
        Vec::from_iter(round.iter().filter(|it| holds(it.1)).map(|it| it.0).filter(is_voter))
    };
    let equal = voters_with(&|it| matches!(it, Opinion::Equal(_))).len();
    if equal + usize::from(is_voter(&own)) >= members.quorum() {
        return Majority::Own;
    }
    for (_, opinion) in round {
        let Opinion::Differs(hash) = *opinion else { continue };
        let group = voters_with(&|it| it == *opinion || it == Opinion::Behind(hash));
        if group.len() >= members.quorum() {
            return Majority::Others(group, hash);
        }
    }
    Majority::Nobody
}

#[cfg(test)]
mod tests {
    use super::Opinion::{Behind, Differs, Equal, Unknown};
    use super::*;
    use crate::state::Member;

    const LARGE: u64 = 100 * ETCD_HASH_FREE_BYTES;
    const FOLLOWER: Peer =
        Peer { id: MemberId(2), protocol: Protocol::Etcd, since: MonoTime(0), has_deputy: false };

    fn hash(hash: u32) -> HashKv {
        HashKv { hash, compact_revision: -1, hash_revision: 9 }
    }

    fn at(seconds: u64) -> MonoTime {
        MonoTime(0) + Duration::from_secs(seconds)
    }

    /// Member 1 compares, and is outvoted only by a quorum of voters that agree with each other. A
    /// peer beyond the voters is a learner.
    #[test]
    fn only_a_quorum_that_agrees_outvotes() {
        let (x, y) = (hash(1), hash(2));
        let others =
            |ids: &[u64]| Majority::Others(ids.iter().map(|id| MemberId(*id)).collect(), x);
        let rows: [(u64, &[Opinion], Majority); 10] = [
            (3, &[Differs(x), Differs(x)], others(&[2, 3])),
            (3, &[Equal(y), Differs(x)], Majority::Own),
            (3, &[Differs(x), Differs(y)], Majority::Nobody),
            (3, &[Differs(x), Unknown], Majority::Nobody),
            (3, &[Differs(x), Unknown, Differs(x)], Majority::Nobody),
            (3, &[Behind(x), Differs(x)], others(&[2, 3])),
            (3, &[Behind(x), Behind(x)], Majority::Nobody),
            (2, &[Differs(x)], Majority::Nobody),
            (5, &[Differs(x), Differs(x), Equal(y), Unknown], Majority::Nobody),
            (5, &[Differs(x), Differs(x), Equal(y), Differs(x)], others(&[2, 3, 5])),
        ];
        for (voters, opinions, expected) in rows {
            let member =
                |id| Member { is_learner: id > voters, ..Member::new(MemberId(id), vec![]) };
            let round = Vec::from_iter((2..).map(MemberId).zip(opinions.iter().copied()));
            let found = majority(&Members::of((1..=5).map(member)), MemberId(1), &round);
            assert_eq!(found, expected, "{opinions:?}");
        }
    }

    #[test]
    fn a_large_store_is_hashed_once_for_each_link_while_kept_hashes_agree() {
        let (mut tally, leader) = (Tally::default(), Peer { has_deputy: true, ..FOLLOWER });
        assert!(tally.is_due(&leader, 0, at(0)) && !tally.is_due(&leader, LARGE, at(9999)), "MT2");
        assert!(tally.is_due(&FOLLOWER, LARGE, at(0)));
        tally.note_fresh(&FOLLOWER, Equal(hash(1)), at(0));
        assert!(
            !tally.is_due(&FOLLOWER, LARGE, at(3000)) && tally.is_due(&FOLLOWER, LARGE, at(4000))
        );
        let restarted = Peer { since: at(1), ..FOLLOWER };
        assert!(
            !tally.is_due(&restarted, LARGE, at(99)) && tally.is_due(&restarted, LARGE, at(100))
        );
        tally.note_kept(FOLLOWER.id, 10, true, at(3000));
        assert!(!tally.is_due(&FOLLOWER, LARGE, at(4000)));
        tally.note_kept(FOLLOWER.id, 11, false, at(3300));
        assert!(tally.is_due(&FOLLOWER, LARGE, at(3300)));
        assert_eq!(tally.differing(), [FOLLOWER.id]);
    }

    #[test]
    fn a_peer_that_stays_behind_differs_until_a_later_hash_is_equal() {
        let (mut tally, earlier) = (Tally::default(), HashKv { hash_revision: 8, ..hash(1) });
        tally.note_fresh(&FOLLOWER, Behind(earlier), at(0));
        tally.note_fresh(&FOLLOWER, Behind(hash(1)), at(60));
        assert_eq!(tally.differing(), [], "it is catching up");
        tally.note_fresh(&FOLLOWER, Behind(hash(1)), at(120));
        tally.note_kept(FOLLOWER.id, 8, true, at(121));
        assert_eq!(tally.differing(), [FOLLOWER.id]);
        tally.note_kept(FOLLOWER.id, 10, true, at(122));
        assert_eq!(tally.differing(), []);
    }
}
