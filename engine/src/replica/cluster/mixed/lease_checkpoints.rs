//! Decides which renewals must first clear a lease's checkpoint. Only reads the lease table.
//!
//! With the gate `LeaseCheckpoint`, etcd's members store the remaining time of a long lease, and a
//! new leader continues from it. A renewal must clear that time, or the lease ends too early.
//!
//! This member cannot see etcd's gates, and stores no such time. So as the leader it clears that of
//! each long lease once in its term.
//!
//! Invariants:
//! - K1 The record grows with the live leases, not with those that have ended.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::lease::{Lease, LeaseTable};
use crate::limits::ETCD_LEASE_CHECKPOINT_S;
use crate::types::LeaseId;

/// The term in which the checkpoint of each lease was cleared.
#[derive(Default)]
pub(super) struct LeaseCheckpoints(RefCell<BTreeMap<LeaseId, u64>>);

impl LeaseCheckpoints {
    pub(super) fn must_clear(&self, leases: &LeaseTable, id: LeaseId, term: u64) -> bool {
        leases.get(id).map(Lease::ttl_s) >= Some(ETCD_LEASE_CHECKPOINT_S)
            && self.0.borrow().get(&id) != Some(&term)
    }

    pub(super) fn note_cleared(&self, leases: &LeaseTable, id: LeaseId, term: u64) {
        let mut cleared = self.0.borrow_mut();
        if cleared.len() > 2 * leases.len() {
            cleared.retain(|id, _| leases.contains(*id));
        }
        cleared.insert(id, term);
        assert!(cleared.len() <= 2 * leases.len() + 1, "K1");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_lease_is_cleared_once_in_a_term() {
        let (record, mut leases) = (LeaseCheckpoints::default(), LeaseTable::new());
        leases.grant(LeaseId(1), ETCD_LEASE_CHECKPOINT_S).unwrap();
        leases.grant(LeaseId(2), ETCD_LEASE_CHECKPOINT_S - 1).unwrap();
        let renewals = [(1, 7, true), (1, 7, false), (2, 7, false), (3, 7, false), (1, 8, true)];
        for (id, term, expected) in renewals {
            assert_eq!(record.must_clear(&leases, LeaseId(id), term), expected, "{id} in {term}");
            record.note_cleared(&leases, LeaseId(id), term);
        }
        (10..99).for_each(|ended| record.note_cleared(&leases, LeaseId(ended), 8));
        assert!(!record.must_clear(&leases, LeaseId(1), 8), "a live lease outlasts K1");
    }
}
