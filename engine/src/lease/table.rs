//! The replicated lease state: which leases exist, and which keys are attached to each.
//!
//! Invariants ([`LeaseTable::check`] checks LT1, `State::check` checks LT2):
//!
//! * LT1: a key is attached to at most one lease, the one recorded in its live version.
//! * LT2: every live key with a lease id is attached to that lease, and the lease exists.
//! * LT3: only applied commands change the table; it has no clock.
//!
//! The table cannot see the keys' versions. Its caller, `state`, maintains LT1 and LT2 by calling
//! `attach` and `detach` whenever a key's lease changes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::error::Reason;
use crate::limits::LEASE_TTL_S_MAX;
use crate::paged_set::PagedSet;
use crate::types::LeaseId;

/// One lease: its granted TTL and its attached keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    ttl_s: i64,
    keys: PagedSet<Bytes>,
    key_bytes: usize,
}

/// All leases of a keyspace. Lives on the keyspace's home shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTable {
    leases: BTreeMap<LeaseId, Lease>,
    ttls: PagedSet<(LeaseId, i64)>,
    /// The leases from which the write that is being applied in slices has detached a key, until
    /// `settle` removes them.
    unsettled: BTreeSet<LeaseId>,
    attached_count: usize,
    attached_bytes: usize,
}

impl Lease {
    fn new(ttl_s: i64) -> Lease {
        Lease { ttl_s, keys: PagedSet::default(), key_bytes: 0 }
    }

    /// The granted TTL, not the remaining time. Unit: seconds.
    #[must_use]
    pub fn ttl_s(&self) -> i64 {
        self.ttl_s
    }

    /// The attached keys.
    #[must_use]
    pub fn keys(&self) -> &PagedSet<Bytes> {
        &self.keys
    }

    /// The total size of the keys that are attached to this lease.
    #[must_use]
    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// True if `key` is attached to this lease.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.keys.first_from(key).is_some_and(|found| found == key)
    }
}

impl LeaseTable {
    /// Creates an empty table.
    #[must_use]
    pub fn new() -> LeaseTable {
        LeaseTable::default()
    }

    /// Adds a lease without keys.
    ///
    /// *Errors*, in this order: [`Reason::LeaseNotFound`] for id 0 (a proposer always sets the id),
    /// [`Reason::LeaseTtlTooLarge`], [`Reason::LeaseExists`]. An error leaves the table unchanged.
    /// Source: etcd `LeaseGrant`.
    pub fn grant(&mut self, id: LeaseId, ttl_s: i64) -> Result<(), Reason> {
        if id == LeaseId(0) {
            return Err(Reason::LeaseNotFound);
        }
        if ttl_s > LEASE_TTL_S_MAX {
            return Err(Reason::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(Reason::LeaseExists);
        }
        self.leases.insert(id, Lease::new(ttl_s));
        self.ttls.insert((id, ttl_s));
        Ok(())
    }

    /// Detaches the first keys of a lease and returns them, for a revocation to delete.
    pub fn detach_first(&mut self, id: LeaseId, count_max: usize) -> Vec<Bytes> {
        let Some(lease) = self.leases.get_mut(&id) else { return Vec::new() };
        let keys = lease.keys.take_first(count_max);
        self.attached_count -= keys.len();
        let bytes: usize = keys.iter().map(Bytes::len).sum();
        lease.key_bytes -= bytes;
        self.unsettled.insert(id);
        self.attached_bytes -= bytes;
        keys
    }

    /// Removes a lease whose keys are all detached. The id can be granted again immediately.
    pub fn remove(&mut self, id: LeaseId) {
        let lease = self.leases.remove(&id).expect("the lease was checked");
        assert!(lease.keys.is_empty(), "LT2: {id:?} has no keys left");
        self.ttls.remove(&(id, lease.ttl_s));
    }

    /// True if the lease exists. An expired lease exists until its revocation is applied.
    #[must_use]
    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// Looks up a lease by id.
    #[must_use]
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id)
    }

    /// Attaches a key to a lease. Does nothing if it is already attached, or if `id` is 0 (no
    /// lease).
    ///
    /// Panics if the lease does not exist: apply checks that before it changes anything.
    pub fn attach(&mut self, id: LeaseId, key: &[u8]) {
        if id == LeaseId(0) {
            return;
        }
        let lease = self.leases.get_mut(&id).expect("a put's lease was checked before the put");
        if lease.keys.insert(Bytes::copy_from_slice(key)) {
            lease.key_bytes += key.len();
            self.attached_count += 1;
            self.attached_bytes += key.len();
        }
    }

    /// Detaches a key from a lease. Does nothing for id 0 (no lease).
    pub fn detach(&mut self, id: LeaseId, key: &[u8]) {
        if let Some(lease) = self.leases.get_mut(&id)
            && lease.keys.remove(key)
        {
            lease.key_bytes -= key.len();
            self.unsettled.insert(id);
            self.attached_count -= 1;
            self.attached_bytes -= key.len();
        }
    }

    /// Whether the write that is being applied in slices has detached a key from this lease, and
    /// may yet attach one or revoke the lease. The lease's keys are then in an intermediate state,
    /// so a permission check on them proves nothing. For any other lease, the check holds for the
    /// state before the write or for the one after it.
    #[must_use]
    pub fn is_unsettled(&self, id: LeaseId) -> bool {
        self.unsettled.contains(&id)
    }

    /// Marks as settled the leases that the rest of a write cannot change. Called after each slice
    /// of the write; `is_named` says whether the rest may name a lease.
    pub fn settle(&mut self, is_named: impl Fn(LeaseId) -> bool) {
        self.unsettled.retain(|id| is_named(*id));
    }

    /// Detaches every key from its lease. Returns the table as it was.
    pub fn detach_all(&mut self) -> LeaseTable {
        let leases = self.ttls.iter().map(|&(id, ttl_s)| (id, Lease::new(ttl_s))).collect();
        let bare = LeaseTable { leases, ttls: self.ttls.clone(), ..LeaseTable::default() };
        std::mem::replace(self, bare)
    }

    /// Frees the table gradually: each step of the iterator frees one key or one lease.
    pub(crate) fn dismantle(self) -> impl Iterator<Item = ()> {
        self.leases.into_values().flat_map(|lease| lease.keys.into_items().map(drop).chain([()]))
    }

    /// Iterates over the leases from `first` on, by ascending id.
    pub fn iter_from(&self, first: LeaseId) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.range(first..).map(|(id, lease)| (*id, lease))
    }

    /// Iterates over all leases by ascending id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (LeaseId, &Lease)> {
        self.leases.iter().map(|(id, lease)| (*id, lease))
    }

    /// The id and the granted TTL of each lease, for an export to clone.
    #[must_use]
    pub fn ttls(&self) -> &PagedSet<(LeaseId, i64)> {
        &self.ttls
    }

    /// The number of leases.
    #[must_use]
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// True if there are no leases.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// The number of attached keys, over all leases.
    #[must_use]
    pub fn attached_count(&self) -> usize {
        self.attached_count
    }

    /// The total size of the attached keys, of which the table holds its own copies.
    #[must_use]
    pub fn attached_bytes(&self) -> usize {
        self.attached_bytes
    }

    /// Checks LT1, and the count and total size of the attached keys. O(keys).
    pub fn check(&self) {
        assert!(self.iter().map(|(id, it)| (id, it.ttl_s)).eq(self.ttls.iter().copied()));
        let mut seen = BTreeSet::new();
        for (id, lease) in &self.leases {
            assert_ne!(*id, LeaseId(0), "lease 0 means no lease");
            for key in lease.keys.iter() {
                assert!(
                    seen.insert(key),
                    "LT1: {key:?} is attached to two leases, including {id:?}"
                );
            }
        }
        assert_eq!(seen.len(), self.attached_count, "count of attached keys");
        let bytes: usize = seen.iter().map(|key| key.len()).sum();
        assert_eq!(bytes, self.attached_bytes, "bytes of attached keys");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A grant returns etcd's errors, in etcd's order of precedence.
    #[test]
    fn grants_are_refused() {
        let mut table = LeaseTable::new();
        assert_eq!(table.grant(LeaseId(0), 60), Err(Reason::LeaseNotFound));
        assert_eq!(table.grant(LeaseId(7), 60), Ok(()));
        assert_eq!(table.grant(LeaseId(7), 60), Err(Reason::LeaseExists));
        assert_eq!(table.grant(LeaseId(7), LEASE_TTL_S_MAX + 1), Err(Reason::LeaseTtlTooLarge));
        assert_eq!(table.grant(LeaseId(-7), LEASE_TTL_S_MAX), Ok(()));
        table.remove(LeaseId(7));
        assert_eq!(table.grant(LeaseId(7), 5), Ok(()));
        assert_eq!(table.get(LeaseId(7)).map(Lease::ttl_s), Some(5));
        assert_eq!(table.len(), 2);
        table.check();
    }

    /// Keys are returned in byte order, and attach and detach are idempotent.
    #[test]
    fn keys_are_attached_and_detached() {
        let mut table = LeaseTable::new();
        table.grant(LeaseId(1), 60).expect("the id is free");
        for key in ["b", "a", "c", "a"] {
            table.attach(LeaseId(1), key.as_bytes());
        }
        table.attach(LeaseId(0), b"free");
        assert_eq!(table.attached_count(), 3);
        table.detach(LeaseId(1), b"b");
        table.detach(LeaseId(1), b"b");
        table.detach(LeaseId(0), b"a");
        table.detach(LeaseId(99), b"a");
        table.check();
        let keys: Vec<_> = table.get(LeaseId(1)).expect("granted").keys().iter().cloned().collect();
        assert_eq!(keys, ["a", "c"]);
        assert_eq!(table.detach_first(LeaseId(1), 1), ["a"]);
        assert_eq!(table.detach_first(LeaseId(1), 9), ["c"]);
        assert_eq!(table.attached_count(), 0);
    }
}
