//! Decides which lease renewals must first clear the lease's checkpoint on etcd's members.
//!
//! With the feature gate `LeaseCheckpoint`, etcd's members store the remaining time of a long
//! lease, and a new leader continues from that time. A renewal must clear it, or the lease would
//! expire too early after a failover.
//!
//! This member cannot see etcd's feature gates, and stores no such checkpoints itself. So as the
//! leader, it clears the checkpoint of each long lease at the first renewal in its term. This
//! module only reads the lease table.
//!
//! Invariant ML1: the record of cleared checkpoints grows with the number of live leases, and not
//! with the number of leases that have ended.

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
        assert!(cleared.len() <= 2 * leases.len() + 1, "ML1");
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
        assert!(!record.must_clear(&leases, LeaseId(1), 8), "a live lease outlasts ML1");
    }
}
