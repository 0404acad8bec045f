//! Finds a corrupt member by comparing the members' rolling hashes.
//!
//! Members that have applied the same entries must have the same hash. A peer reports its hash at
//! its own applied index, so this member keeps the hashes of its recent entries to compare with.
//! This module changes only its own fields, and `inbox` raises the CORRUPT alarm.
//!
//! Invariant HA1: the kept hashes belong to consecutive entries, in the order in which those were
//! applied.

use std::collections::{BTreeMap, VecDeque};

use crate::limits::HASHES_KEPT;
use crate::state::Members;
use crate::types::MemberId;

/// The hashes after the latest applied entries, and how they compare with the peers'.
#[derive(Default)]
pub(in crate::replica) struct Hashes {
    recent: VecDeque<u64>,
    /// The index of the last hash in `recent`.
    last: u64,
    /// For each peer, a reported (index, hash) that this member has not reached yet.
    ahead: BTreeMap<MemberId, (u64, u64)>,
    /// Whether the last comparison with each peer found equal hashes.
    agrees: BTreeMap<MemberId, bool>,
}

impl Hashes {
    pub(in crate::replica) fn record(&mut self, index: u64, hash: u64) {
        assert!(index > self.last, "HA1: entry {index} after {}", self.last);
        if index != self.last + 1 {
            self.recent.clear();
        } else if self.recent.len() == HASHES_KEPT {
            self.recent.pop_front();
        }
        self.recent.push_back(hash);
        self.last = index;
    }

    /// The hash after the entry at `index`, if that is recent.
    pub(in crate::replica) fn at(&self, index: u64) -> Option<u64> {
        let age = usize::try_from(self.last.checked_sub(index)?).ok()?;
        self.recent.iter().rev().nth(age).copied()
    }

    pub(super) fn receive(&mut self, peer: MemberId, reported: (u64, u64)) {
        for (index, hash) in self.ahead.remove(&peer).into_iter().chain([reported]) {
            if index > self.last {
                self.ahead.entry(peer).or_insert((index, hash));
            } else if let Some(own) = self.at(index) {
                self.agrees.insert(peer, own == hash);
            }
        }
    }

    /// The member to report as corrupt: this one, if it differs from a quorum. If no quorum agrees
    /// at all, the leader names member 0, as etcd does.
    pub(super) fn culprit(
        &self,
        members: &Members,
        own: MemberId,
        leads: bool,
    ) -> Option<MemberId> {
        let verdicts = || members.voters().filter_map(|voter| self.agrees.get(&voter.id));
        let differing = verdicts().filter(|agrees| !**agrees).count();
        let agreeing = verdicts().count() - differing + 1;
        if differing >= members.quorum() {
            return Some(own);
        }
        let has_all = agreeing + differing == members.voters().count();
        (leads && has_all && agreeing < members.quorum()).then_some(MemberId(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Member;

    /// A member is named as corrupt only if a quorum differs from it. Member 1 of three has the
    /// hash 7 at index 5.
    #[test]
    fn only_the_odd_one_out_is_the_culprit() {
        let members = Members::of((1..=3).map(|id| Member::new(MemberId(id), vec![])));
        for (reports, expected) in [
            ([(5, 7), (5, 7)], None),
            ([(5, 7), (5, 8)], None),
            ([(5, 8), (5, 8)], Some(MemberId(1))),
            ([(5, 8), (6, 8)], None),
            ([(5, 8), (4, 8)], None),
        ] {
            let mut hashes = Hashes::default();
            hashes.record(5, 7);
            (2..).zip(reports).for_each(|(id, report)| hashes.receive(MemberId(id), report));
            assert_eq!(hashes.culprit(&members, MemberId(1), true), expected, "{reports:?}");
            let pair = Members::of(members.iter().take(2).cloned());
            let undecided = (reports[0].1 != 7).then_some(MemberId(0));
            assert_eq!(hashes.culprit(&pair, MemberId(1), true), undecided);
            assert_eq!(hashes.culprit(&pair, MemberId(1), false), None);
        }
    }
}
