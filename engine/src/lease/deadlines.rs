//! The leader-local lease state: each lease's expiry time on the leader's monotonic clock.
//!
//! While this member is leader, every lease in the table has a deadline with this lifecycle:
//!
//! ```text
//!           grant, adopt                due               remove (revoke applied)
//!   (none) ───────────────► Running ──────────► Revoking ────────────────────────► (none)
//!                            │   ▲               │    ▲
//!                            └───┘ renew         └────┘ due, after the retry interval
//! ```
//!
//! A lease in `Revoking` is never renewed, because its holder may already have been told that it
//! expired. If the revoke proposal is lost, the lease becomes due again.

use std::collections::BTreeMap;
use std::time::Duration;

use ringbolt_io::time::MonoTime;

use crate::paged_set::PagedSet;
use crate::types::LeaseId;

/// The deadlines of all leases, ordered by (time, id). Used only on the keyspace's home shard.
#[derive(Clone, Debug, Default)]
pub struct Deadlines {
    /// One entry per lease, ordered by its `due_at`.
    order: PagedSet<(MonoTime, LeaseId)>,
    by_id: BTreeMap<LeaseId, Deadline>,
    retry: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Deadline {
    /// The lease's key in `order`: its expiry, or while revoking the time of the next retry.
    due_at: MonoTime,
    /// When the lease expires. Differs from `due_at` only while revoking.
    expiry: MonoTime,
    ttl: Duration,
    revoking: bool,
}

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease has been extended to its full TTL.
    Renewed {
        /// The granted TTL. Unit: seconds.
        ttl_s: i64,
    },
    /// The lease has expired and will be revoked. The caller waits for the revocation, and then
    /// responds with a TTL of 0.
    Expired,
    /// The lease does not exist.
    Unknown,
}

impl Deadlines {
    /// Creates an empty set. A lease that [`Deadlines::due`] has returned becomes due again after
    /// `retry`, unless it is removed first.
    #[must_use]
    pub fn new(retry: Duration) -> Deadlines {
        Deadlines { retry, ..Deadlines::default() }
    }

    /// Gives a lease that was granted under an earlier leader its full TTL from `since`, unless it
    /// already has a deadline. It may thus expire later than its holder expects, but never earlier.
    ///
    /// Source: etcd's behaviour after a leader change or a restart.
    pub fn adopt(&mut self, id: LeaseId, ttl_s: i64, since: MonoTime) {
        if !self.by_id.contains_key(&id) {
            self.grant(id, ttl_s, since);
        }
    }

    /// Removes and returns all deadlines, for a member whose term has ended.
    #[must_use]
    pub fn take(&mut self) -> Deadlines {
        std::mem::replace(self, Deadlines::new(self.retry))
    }

    /// Starts the deadline of a newly granted lease, `ttl_s` seconds from `now`.
    pub fn grant(&mut self, id: LeaseId, ttl_s: i64, now: MonoTime) {
        self.set(id, seconds(ttl_s), now + seconds(ttl_s));
    }

    /// Extends a lease to its full TTL from `now`. The renewal is neither replicated nor persisted.
    ///
    /// Source: etcd `LeaseKeepAlive`.
    pub fn renew(&mut self, id: LeaseId, now: MonoTime) -> Renewal {
        let Some(deadline) = self.by_id.get(&id).copied() else {
            return Renewal::Unknown;
        };
        if deadline.revoking || deadline.expiry <= now {
            return Renewal::Expired;
        }
        self.set(id, deadline.ttl, now + deadline.ttl);
        Renewal::Renewed { ttl_s: i64::try_from(deadline.ttl.as_secs()).unwrap_or(i64::MAX) }
    }

    /// Drops the deadline of a lease that has been revoked.
    pub fn remove(&mut self, id: LeaseId) {
        if let Some(deadline) = self.by_id.remove(&id) {
            let was_ordered = self.order.remove(&(deadline.due_at, id));
            assert!(was_ordered, "each deadline is in the order once");
        }
    }

    /// Returns up to `count_max` leases that are due, in (due time, id) order, and marks them as
    /// revoking. The caller proposes their revocation. The next call returns any that are left.
    ///
    /// Cost: O(log n) per returned lease; leases that are not due are not visited.
    pub fn due(&mut self, now: MonoTime, count_max: usize) -> Vec<LeaseId> {
        let mut due = Vec::new();
        while due.len() < count_max {
            let Some((at, id)) = self.order.first().copied() else { break };
            if at > now {
                break;
            }
            self.order.pop_first();
            let deadline = self.by_id.get_mut(&id).expect("each ordered id has a deadline");
            assert_eq!(deadline.due_at, at, "order and by_id agree on the due time");
            deadline.revoking = true;
            deadline.due_at = now + self.retry.max(Duration::from_nanos(1));
            self.order.insert((deadline.due_at, id));
            due.push(id);
        }
        due
    }

    /// True if [`Deadlines::due`] has returned the lease and its id has not been granted again.
    #[must_use]
    pub fn is_revoking(&self, id: LeaseId) -> bool {
        self.by_id.get(&id).is_some_and(|deadline| deadline.revoking)
    }

    /// The earliest time at which [`Deadlines::due`] will return a lease.
    #[must_use]
    pub fn next(&self) -> Option<MonoTime> {
        self.order.first().map(|(at, _)| *at)
    }

    /// The lease's remaining time: zero if it has expired, `None` if the lease is unknown.
    #[must_use]
    pub fn remaining(&self, id: LeaseId, now: MonoTime) -> Option<Duration> {
        self.by_id.get(&id).map(|deadline| deadline.expiry.since(now))
    }

    /// The lease ids by ascending due time, which is the order that `LeaseLeases` returns.
    pub fn ids(&self) -> impl Iterator<Item = LeaseId> + use<> {
        self.order.clone().into_items().map(|(_, id)| id)
    }

    /// The number of leases that have a deadline.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// True if no lease has a deadline.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Checks that `order` and `by_id` agree. O(n).
    pub fn check(&self) {
        assert_eq!(self.order.len(), self.by_id.len(), "both indexes hold the same leases");
        for (id, deadline) in &self.by_id {
            assert!(
                self.order.first_from(&(deadline.due_at, *id)) == Some(&(deadline.due_at, *id)),
                "{id:?} is in the order at its due time"
            );
            assert!(deadline.due_at >= deadline.expiry, "{id:?} is not due before its expiry");
            assert!(
                deadline.revoking || deadline.due_at == deadline.expiry,
                "{id:?} is due at its expiry"
            );
        }
    }

    fn set(&mut self, id: LeaseId, ttl: Duration, expiry: MonoTime) {
        self.remove(id);
        self.by_id.insert(id, Deadline { due_at: expiry, expiry, ttl, revoking: false });
        self.order.insert((expiry, id));
    }
}

fn seconds(ttl_s: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl_s).unwrap_or(0))
}

#[cfg(test)]
mod tests;
