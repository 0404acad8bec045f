//! With the gate `LeaseCheckpoint`, etcd's members store the remaining time of a long lease, and a
//! new leader continues from it. A renewal must clear that time, or the lease ends too early.
//!
//! This member cannot see etcd's gates, and stores no such time. So as the leader it clears that of
//! each long lease once in its term.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::limits::ETCD_LEASE_CHECKPOINT_S;
use crate::replica::proposals::Source;
use crate::replica::{Replica, wait_for_result};
use crate::state::Command;
use crate::types::LeaseId;

/// The term in which the checkpoint of each lease was cleared.
#[derive(Default)]
pub(in crate::replica::cluster) struct LeaseCheckpoints(RefCell<BTreeMap<LeaseId, u64>>);

impl LeaseCheckpoints {
    /// Whether a renewal must wait for `clear`.
    #[inline]
    pub(in crate::replica::cluster) fn may_have(&self, replica: &Replica, id: LeaseId) -> bool {
        let ttl_s = || replica.state.borrow().leases.get(id).map(crate::lease::Lease::ttl_s);
        replica.is_mixed()
            && ttl_s() >= Some(ETCD_LEASE_CHECKPOINT_S)
            && self.0.borrow().get(&id) != Some(&replica.term())
    }

    /// `None` if the leader has not committed it.
    pub(in crate::replica::cluster) async fn clear(
        &self,
        replica: &Replica,
        id: LeaseId,
    ) -> Option<()> {
        let term = replica.term();
        let submitted = replica.submit_internal(Command::LeaseRenewed(id), Source::Leader);
        wait_for_result(submitted).await.ok()?;
        let (mut cleared, state) = (self.0.borrow_mut(), replica.state.borrow());
        if cleared.len() > 2 * state.leases.len() {
            cleared.retain(|id, _| state.leases.contains(*id));
        }
        cleared.insert(id, term);
        Some(())
    }
}
