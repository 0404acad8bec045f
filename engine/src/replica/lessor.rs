//! Lease expiry on the leader, the counterpart of etcd's primary lessor.
//!
//! ```text
//! become leader ─► every lease gets its full TTL plus one election timeout
//! apply grant ─► deadline ─► expired ─► revocation proposed ─► apply revoke ─► removed
//!                 ▲    │
//!                 └────┘ renew
//! ```
//!
//! Deadlines exist only in the leader's memory. The leases themselves are replicated state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ringbolt_io::local::{Promise, Receipt, receipt};
use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{Io, MonoTime, offload};
use ringbolt_proto::etcdserverpb::LeaseRevokeRequest;

use crate::error::{Error, Reason};
use crate::lease::{Deadlines, Renewal};
use crate::limits::{
    LEASE_CLOCK_GAP_MAX, LEASE_REVOKES_IN_FLIGHT_MAX, LEASE_REVOKES_KEYS_MAX,
    LEASES_DUE_PER_TURN_MAX, LEASES_PER_SLICE,
};
use crate::state::{Command, Reply, State};
use crate::store::config::ReplicaConfig;
use crate::types::LeaseId;

/// Tracks lease deadlines and chooses which expired leases to revoke next.
pub(super) struct Lessor {
    io: Io,
    election_timeout: Duration,
    clock: LeaseClock,
    deadlines: Deadlines,
    /// The term in which this member leads; `None` if it does not, and then there are no deadlines.
    term: Option<u64>,
    /// The first lease that may lack a deadline in this term, and the time from which TTLs count.
    promotion: Option<(LeaseId, MonoTime)>,
    /// The revocations that this member has put into the log and not applied, by index.
    proposed_revokes: VecDeque<(u64, LeaseId)>,
    /// Wall time minus lease time when the term began. Used only by a planted bug.
    wall_offset: u64,
    /// Expired leases whose revocation is not proposed yet, oldest first.
    expired: VecDeque<LeaseId>,
    /// Revocations in flight, with the key count of each lease. A lease has at most one, so that a
    /// duplicate cannot revoke a new lease that reuses the id.
    revoking: BTreeMap<LeaseId, usize>,
    /// Keep-alives of expired leases. They complete when the revocation is applied.
    keep_alives: BTreeMap<LeaseId, Vec<Promise<()>>>,
}

/// The result of a renewal.
pub(super) enum KeepAlive {
    /// The TTL to respond with; 0 if the lease is unknown.
    Done { ttl_s: i64 },
    /// The lease has expired. The caller responds with a TTL of 0 once `revoked` completes.
    Expired { revoked: Receipt<()> },
}

impl Lessor {
    pub(super) fn new(io: Io, config: &ReplicaConfig) -> Lessor {
        Lessor {
            io,
            election_timeout: config.election_timeout(),
            clock: LeaseClock::default(),
            deadlines: Deadlines::new(config.request_timeout()),
            term: None,
            promotion: None,
            proposed_revokes: VecDeque::new(),
            wall_offset: 0,
            expired: VecDeque::new(),
            revoking: BTreeMap::new(),
            keep_alives: BTreeMap::new(),
        }
    }

    /// Promotes the lessor for `term`, or demotes it for `None`, unless the term is unchanged.
    /// Returns whether the promotion needs another turn.
    #[inline]
    pub(super) fn end_turn(&mut self, term: Option<u64>, state: &State) -> bool {
        while self.proposed_revokes.pop_front_if(|(index, _)| *index <= state.applied().0).is_some()
        {
        }
        if self.term != term && (term.is_some() || !planted::is(Planted::DeposedLeaderRevokes)) {
            self.term = term;
            self.reset_deadlines();
        }
        let Some((first, since)) = self.promotion else { return false };
        let mut leases = state.leases.iter_from(first);
        for (id, lease) in leases.by_ref().take(LEASES_PER_SLICE) {
            self.deadlines.adopt(id, state.effective_ttl_s(lease), since);
        }
        self.promotion = leases.next().map(|(next, _)| (next, since));
        self.promotion.is_some()
    }

    /// Gives a lease its deadline now, if the promotion has not reached it yet.
    pub(super) fn adopt(&mut self, id: LeaseId, state: &State) {
        if let Some((_, since)) = self.promotion
            && let Some(lease) = state.leases.get(id)
        {
            self.deadlines.adopt(id, state.effective_ttl_s(lease), since);
        }
    }

    pub(super) fn on_revoke_proposed(&mut self, id: LeaseId, index: u64) {
        self.proposed_revokes.push_back((index, id));
    }

    /// Whether the lease exists, and still does when the whole log is applied.
    pub(super) fn outlasts_log(&self, id: LeaseId, state: &State) -> bool {
        state.leases.contains(id) && self.proposed_revokes.iter().all(|(_, revoked)| *revoked != id)
    }

    fn reset_deadlines(&mut self) {
        let now = self.now();
        if planted::is(Planted::LeaseEndsWithWallClock) {
            self.wall_offset = self.io.wall().0.saturating_sub(now.0);
        }
        self.expired.clear();
        let old = self.deadlines.take();
        if old.len() > LEASES_PER_SLICE {
            offload::discard(&self.io, old);
        }
        for promise in std::mem::take(&mut self.keep_alives).into_values().flatten() {
            promise.fulfil(());
        }
        self.promotion = self.term.map(|_| (LeaseId(i64::MIN), now + self.election_timeout));
    }

    /// Updates the deadlines after a grant or a revocation was applied successfully.
    pub(super) fn on_applied(&mut self, command: &Command, reply: &Reply) {
        if self.term.is_none() {
            return;
        }
        match (command, reply) {
            (Command::LeaseGrant(_), Reply::LeaseGrant(granted)) => {
                let now = self.now();
                self.deadlines.grant(LeaseId(granted.id), granted.ttl, now);
            }
            (Command::LeaseRevoke(request), _) => self.remove(LeaseId(request.id)),
            _ => {}
        }
    }

    /// Resets the lease's deadline to its full TTL, unless it has expired.
    ///
    /// # Errors
    /// `Retry(NoLeader)` if this member is not the leader.
    pub(super) fn renew(&mut self, id: LeaseId) -> Result<KeepAlive, Error> {
        if self.term.is_none() {
            return Err(Reason::NoLeader.into());
        }
        let now = self.now();
        match self.deadlines.renew(id, now) {
            Renewal::Renewed { ttl_s } => Ok(KeepAlive::Done { ttl_s }),
            Renewal::Unknown => Ok(KeepAlive::Done { ttl_s: 0 }),
            Renewal::Expired => {
                let (promise, revoked) = receipt();
                let waiting = self.keep_alives.entry(id).or_default();
                if waiting.len() == waiting.capacity() {
                    // Drop cancelled waiters: clients keep retrying while a revocation is stuck.
                    waiting.retain(Promise::is_awaited);
                }
                waiting.push(promise);
                Ok(KeepAlive::Expired { revoked })
            }
        }
    }

    /// `None` if this member is not the leader.
    pub(super) fn deadlines(&self) -> Option<&Deadlines> {
        self.term.map(|_| &self.deadlines)
    }

    /// The deadlines, which are empty if this member is not the leader.
    pub(super) fn all_deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    /// The term in which this member leads and has applied an entry, if it does.
    pub(super) fn term(&self) -> Option<u64> {
        self.term
    }

    /// Reads the lease clock.
    pub(super) fn now(&mut self) -> MonoTime {
        self.clock.read(self.io.now())
    }

    /// Stops or resumes the lease clock. It stands still while renewals cannot be confirmed.
    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.now();
        self.clock.is_paused = is_paused;
    }

    /// Queues up to `LEASES_DUE_PER_TURN_MAX` expired leases for revocation. Returns whether any
    /// had expired.
    pub(super) fn collect_expired(&mut self) -> bool {
        if self.term.is_none() {
            return false;
        }
        let mut now = self.now();
        if planted::is(Planted::LeaseEndsWithWallClock) {
            now = MonoTime(self.io.wall().0.saturating_sub(self.wall_offset));
        }
        let due = self.deadlines.due(now, LEASES_DUE_PER_TURN_MAX);
        let any = !due.is_empty();
        self.expired.extend(due.into_iter().filter(|id| !self.revoking.contains_key(id)));
        any
    }

    /// The next revocation to propose, if the in-flight limits allow one. Keys are limited too,
    /// because a write queued behind the revocations waits until all their keys are deleted.
    pub(super) fn next_revocation(
        &mut self,
        state: &State,
        regranted: &BTreeSet<LeaseId>,
    ) -> Option<(LeaseId, Command)> {
        if self.revoking.len() >= LEASE_REVOKES_IN_FLIGHT_MAX {
            return None;
        }
        // Skip a lease that a client has revoked since it expired, or whose revocation and new
        // grant are pending (`regranted`). Revoking that id now could hit the new lease.
        let id = loop {
            let id = *self.expired.front()?;
            if self.deadlines.is_revoking(id) && !regranted.contains(&id) {
                break id;
            }
            self.expired.pop_front();
        };
        let keys = state.leases.get(id).map_or(0, |lease| lease.keys().len());
        let in_flight = self.keys_in_flight();
        if in_flight > 0 && in_flight + keys > LEASE_REVOKES_KEYS_MAX {
            return None;
        }
        self.expired.pop_front();
        self.revoking.insert(id, keys);
        Some((id, Command::LeaseRevoke(LeaseRevokeRequest { id: id.0 })))
    }

    /// Called when a revocation from `next_revocation` has completed or could not be proposed.
    pub(super) fn finish_revocation(&mut self, id: LeaseId) {
        self.revoking.remove(&id);
    }

    /// Whether an expired lease still waits for its revocation to be proposed.
    pub(super) fn has_expired(&self) -> bool {
        !self.expired.is_empty()
    }

    /// The number of keys that the revocations in flight will delete.
    pub(super) fn keys_in_flight(&self) -> usize {
        self.revoking.values().sum()
    }

    fn remove(&mut self, id: LeaseId) {
        self.deadlines.remove(id);
        for promise in self.keep_alives.remove(&id).unwrap_or_default() {
            promise.fulfil(());
        }
    }
}

/// The shard's monotonic clock minus the time that the shard was stalled, for example by a
/// paused machine. A keep-alive that sat in its socket during a stall must not count as late.
#[derive(Default)]
struct LeaseClock {
    /// At most `LEASE_TICK` ago, unless the shard was stalled.
    last_read: MonoTime,
    stalled: Duration,
    /// While it is set, all time counts as stalled.
    is_paused: bool,
}

impl LeaseClock {
    fn read(&mut self, now: MonoTime) -> MonoTime {
        let counted = if self.is_paused { Duration::ZERO } else { LEASE_CLOCK_GAP_MAX };
        self.stalled += now.since(self.last_read).saturating_sub(counted);
        self.last_read = now;
        MonoTime::default() + now.since(MonoTime::default() + self.stalled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A paused machine can stall the shard for seconds. That must not expire leases
    /// whose keep-alives arrived in time.
    #[test]
    fn stalls_do_not_count_against_leases() {
        let at = |ms: u64| MonoTime(1 << 60) + Duration::from_millis(ms);
        let mut clock = LeaseClock::default();
        let start = clock.read(at(0));
        for (ms, passed) in [(500, 500), (1000, 1000), (4000, 1750), (4500, 2250)] {
            assert_eq!(clock.read(at(ms)), start + Duration::from_millis(passed), "after {ms} ms");
        }
    }
}
