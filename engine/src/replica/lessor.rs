//! The leader's clocks of leases, and what clients ask of them.
//!
//! ```text
//! lead: every lease gets its full time plus one election timeout
//! apply grant ─► deadline; renew ─► later deadline; due ─► revoke proposed ─► apply ─► forgotten
//! ```

use std::cell::Ref;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ringbolt_io::MonoTime;
use ringbolt_io::local::{Promise, Receipt, receipt};
use ringbolt_io::planted::{self, Planted};
use ringbolt_proto::etcdserverpb::LeaseRevokeRequest;

use super::Replica;
use crate::error::{Error, Reason};
use crate::lease::{Deadlines, Renewal};
use crate::limits::{
    LEASE_CLOCK_GAP_MAX, LEASE_REVOKES_IN_FLIGHT_MAX, LEASE_REVOKES_KEYS_MAX,
    LEASES_DUE_PER_TURN_MAX,
};
use crate::state::{Command, Reply};
use crate::types::LeaseId;

/// The shard's clock without the time for which the shard stood still, deleting millions of keys
/// for example: a keep-alive that waited in its socket meanwhile was in time.
#[derive(Default)]
struct LeaseClock {
    /// When it was read last; `LEASE_TICK` ago at most, unless the shard stood still.
    last_read: MonoTime,
    stalled: Duration,
}

impl LeaseClock {
    fn read(&mut self, now: MonoTime) -> MonoTime {
        self.stalled += now.since(self.last_read).saturating_sub(LEASE_CLOCK_GAP_MAX);
        self.last_read = now;
        MonoTime::default() + now.since(MonoTime::default() + self.stalled)
    }
}

/// Leases as this member's clock sees them.
pub(super) struct Lessor {
    clock: LeaseClock,
    deadlines: Deadlines,
    /// The term in which this member leads and its deadlines hold.
    term: Option<u64>,
    /// Wall time minus the shard's clock when it began to lead.
    wall_offset: u64,
    /// Came due, not proposed yet: the oldest ends first.
    due: VecDeque<LeaseId>,
    /// Proposed to be revoked and not answered yet, with the keys of each: never proposed twice, so
    /// that a lease granted again under the same id is safe from an old revocation.
    pub(super) revoking: BTreeMap<LeaseId, usize>,
    /// Keep-alives of leases that ended; answered when the revocation is applied.
    ended: BTreeMap<LeaseId, Vec<Promise<()>>>,
}

impl Lessor {
    pub(super) fn new(retry: Duration) -> Lessor {
        Lessor {
            clock: LeaseClock::default(),
            deadlines: Deadlines::new(retry),
            term: None,
            wall_offset: 0,
            due: VecDeque::new(),
            revoking: BTreeMap::new(),
            ended: BTreeMap::new(),
        }
    }

    fn forget(&mut self, id: LeaseId) {
        self.deadlines.remove(id);
        for promise in self.ended.remove(&id).unwrap_or_default() {
            promise.fulfil(());
        }
    }
}

impl Replica {
    /// Starts or ends this member's part as keeper of leases. Called at the end of each turn.
    pub(super) fn lead_leases(&self) {
        let view = self.view.get();
        let leads = view.is_leader && view.commit_in_term && view.applied_term == view.term;
        let term = leads.then_some(view.term);
        let mut leases = self.leases.borrow_mut();
        if leases.term == term {
            return;
        }
        leases.term = term;
        let now = leases.clock.read(self.io.now());
        if planted::is(Planted::LeaseEndsWithWallClock) {
            leases.wall_offset = self.io.wall().0.saturating_sub(now.0);
        }
        leases.due.clear();
        leases.deadlines.clear();
        for promise in std::mem::take(&mut leases.ended).into_values().flatten() {
            promise.fulfil(());
        }
        if leads {
            let state = self.state.borrow();
            let granted = state.leases.iter().map(|(id, lease)| (id, state.effective_ttl_s(lease)));
            leases.deadlines.promote(granted, now, self.config.election_timeout());
        }
    }

    /// A command of the lease kind was applied.
    pub(super) fn note_lease(&self, command: &Command, reply: &Reply) {
        let mut leases = self.leases.borrow_mut();
        if leases.term.is_none() {
            return;
        }
        match (command, reply) {
            (Command::LeaseGrant(_), Reply::LeaseGrant(granted)) => {
                let now = leases.clock.read(self.io.now());
                leases.deadlines.grant(LeaseId(granted.id), granted.ttl, now);
            }
            (Command::LeaseRevoke(request), _) => leases.forget(LeaseId(request.id)),
            _ => {}
        }
    }

    /// Gives a lease its full time again; `Ok` is the answer's TTL in seconds, 0 for a lease that
    /// is unknown or has ended. A lease whose time has passed is never renewed: the call waits
    /// until it is revoked.
    ///
    /// Source: etcd `LeaseKeepAlive`, semantics 8.7, 8.8.
    ///
    /// # Errors
    /// `Retry(NoLeader)` when this member does not lead.
    pub async fn lease_renew(&self, id: LeaseId) -> Result<i64, Error> {
        match self.renew(id)? {
            Ok(ttl_s) => Ok(ttl_s),
            Err(ended) => {
                ended.await;
                Ok(0)
            }
        }
    }

    fn renew(&self, id: LeaseId) -> Result<Result<i64, Receipt<()>>, Error> {
        self.lifecycle.check()?;
        let mut leases = self.leases.borrow_mut();
        if leases.term.is_none() {
            return Err(Reason::NoLeader.into());
        }
        let now = leases.clock.read(self.io.now());
        match leases.deadlines.renew(id, now) {
            Renewal::Renewed { ttl_s } => Ok(Ok(ttl_s)),
            Renewal::Unknown => Ok(Ok(0)),
            Renewal::Expired => {
                let (promise, receipt) = receipt();
                let waiting = leases.ended.entry(id).or_default();
                if waiting.len() == waiting.capacity() {
                    // A lease that cannot be revoked is asked for again and again.
                    waiting.retain(Promise::is_awaited);
                }
                waiting.push(promise);
                Ok(Err(receipt))
            }
        }
    }

    /// The leader's clocks, to answer what is left of a lease. The borrow must not live over an
    /// await.
    ///
    /// # Errors
    /// `Retry(NoLeader)` when this member does not lead.
    pub fn deadlines(&self) -> Result<Ref<'_, Deadlines>, Error> {
        self.lifecycle.check()?;
        let leases = self.leases.borrow();
        if leases.term.is_none() {
            return Err(Reason::NoLeader.into());
        }
        Ok(Ref::map(leases, |leases| &leases.deadlines))
    }

    /// What time it is for [`Replica::deadlines`].
    pub fn lease_now(&self) -> MonoTime {
        self.leases.borrow_mut().clock.read(self.io.now())
    }

    /// Takes some of what came due; whether there was any.
    pub(super) fn leases_due(&self) -> bool {
        let mut leases = self.leases.borrow_mut();
        if leases.term.is_none() {
            return false;
        }
        let mut now = leases.clock.read(self.io.now());
        if planted::is(Planted::LeaseEndsWithWallClock) {
            now = MonoTime(self.io.wall().0.saturating_sub(leases.wall_offset));
        }
        let due = leases.deadlines.due(now, LEASES_DUE_PER_TURN_MAX);
        let any = !due.is_empty();
        let due =
            due.into_iter().filter(|id| !leases.revoking.contains_key(id)).collect::<Vec<_>>();
        leases.due.extend(due);
        any
    }

    /// The next lease to revoke, when one more revocation may be in flight. Whoever writes behind
    /// them waits for the deletion of all their keys. One that is granted `again` is let be: a
    /// client revoked it, and the end of the old one would be that of the new one.
    pub(super) fn next_revocation(&self, again: &BTreeSet<LeaseId>) -> Option<(LeaseId, Command)> {
        let mut leases = self.leases.borrow_mut();
        if leases.revoking.len() >= LEASE_REVOKES_IN_FLIGHT_MAX {
            return None;
        }
        // One that a client revoked, and maybe granted again, while it waited is let be.
        let id = loop {
            let id = *leases.due.front()?;
            if leases.deadlines.is_revoking(id) && !again.contains(&id) {
                break id;
            }
            leases.due.pop_front();
        };
        let keys = self.state.borrow().leases.get(id).map_or(0, |lease| lease.keys().len());
        let in_flight: usize = leases.revoking.values().sum();
        if in_flight > 0 && in_flight + keys > LEASE_REVOKES_KEYS_MAX {
            return None;
        }
        leases.due.pop_front();
        leases.revoking.insert(id, keys);
        Some((id, Command::LeaseRevoke(LeaseRevokeRequest { id: id.0 })))
    }

    /// Whether a lease that came due waits for its revocation to be proposed.
    pub(super) fn revocations_wait(&self) -> bool {
        !self.leases.borrow().due.is_empty()
    }

    /// A revocation was answered, or could not be proposed.
    pub(super) fn revoked(&self, id: LeaseId) {
        self.leases.borrow_mut().revoking.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A deletion of millions of keys kept the shard busy for seconds, and leases ended whose
    /// keep-alives had come in time.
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
