//! The lease checker: tracks how long each lease must live and when it must be gone.
//!
//! An id may be granted again after its lease is gone, always with the same TTL. A lease's
//! generation increases whenever the id may start to refer to a different lease. A request that is
//! sent in one generation and completes in another proves nothing.
//!
//! Times come from the machine's monotonic clock, which restarts at each boot, so times from an
//! earlier boot are useless. Instead, opening the store gives every lease its full TTL plus one
//! election timeout. A lease, or a key attached to it, that is visible for longer than that plus
//! `LATE_MAX` has expired too late.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringbolt_io::MonoTime;

/// How late a lease may expire without any fault. The store checks for expiry twice a second, and
/// the revocation is an ordinary write to a possibly slow disk.
const LATE_MAX: Duration = Duration::from_secs(2);

/// The checker's knowledge of one lease.
#[derive(Clone, Debug, Default)]
struct Lease {
    ttl_s: i64,
    /// A grant was acknowledged, or the store listed the lease after a restart.
    certain: bool,
    /// The lease existed when this incarnation began.
    recovered: bool,
    /// A renewal was sent since the last start. It may have removed the extra election timeout that
    /// a restart gives each lease.
    renew_called: bool,
    /// The number of revocations with an unknown outcome. If above 0, the lease may disappear at
    /// any time.
    revokes_open: u64,
    /// The number of grants with an unknown outcome. If above 0, the lease may appear at any time.
    grants_open: u64,
    /// The lease was revoked while a grant was in flight, so their order is unknown.
    unclear: bool,
    /// The lease is gone, and no grant was sent since.
    dead: bool,
    generation: u64,
    /// The grants and renewals acknowledged in this boot, in order. Each entry is (when the
    /// response arrived, the latest time at which this or any earlier entry was sent).
    renewals: Vec<(MonoTime, MonoTime)>,
    /// When the responses to the grants in `renewals` arrived.
    grants: BTreeSet<MonoTime>,
    /// The latest time at which the TTL may have started, if known.
    began: Option<MonoTime>,
    /// Renewals with an unknown outcome.
    renews_open: u64,
}

impl Lease {
    /// Records that the TTL may have started as late as `now`.
    fn began_by(&mut self, now: MonoTime) {
        self.began = Some(self.began.unwrap_or(now).max(now));
    }

    /// Records an acknowledged renewal. Return times must not decrease.
    fn renew(&mut self, called: MonoTime, returned: MonoTime) {
        let (before, latest) = self.renewals.last().copied().unwrap_or_default();
        assert!(returned >= before, "a clock never runs backwards");
        self.renewals.push((returned, latest.max(called)));
    }

    /// When the most recent of the renewals that were acknowledged by `now` was sent. The TTL runs
    /// at least from then.
    fn renewed(&self, now: MonoTime) -> Option<MonoTime> {
        let count = self.renewals.partition_point(|(returned, _)| *returned <= now);
        self.renewals[..count].last().map(|(_, latest)| *latest)
    }
}

/// The certain facts about a lease at the time a request for it was sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseKnowledge {
    generation: u64,
    sure: bool,
    dead: bool,
}

/// Checks the leases of one keyspace.
#[derive(Clone, Debug, Default)]
pub struct LeaseChecker {
    leases: BTreeMap<i64, Lease>,
    /// Leases that may exist.
    alive: BTreeSet<i64>,
    opened: Option<MonoTime>,
    pub(super) election: Duration,
    /// How much faster than the checker's clock a leader's may have run, in parts per million.
    pub(super) fast_ppm: u32,
    /// Time in this incarnation during which no lease could expire, because the process was paused,
    /// the clock jumped or the disk was unwritable.
    stalled: Duration,
}

impl LeaseChecker {
    /// Captures the certain facts about lease `id` at `now`.
    #[must_use]
    pub fn known(&self, id: i64, now: MonoTime) -> LeaseKnowledge {
        let generation = self.leases.get(&id).map_or(0, |lease| lease.generation);
        LeaseKnowledge { generation, sure: self.surely_alive(id, now), dead: self.is_dead(id) }
    }

    /// Whether the lease certainly existed from the capture of `known` until `now`.
    #[must_use]
    pub fn was_alive(&self, id: i64, known: LeaseKnowledge, now: MonoTime) -> bool {
        known.sure && self.is_same(id, known) && self.surely_alive(id, now)
    }

    /// Whether the lease was certainly absent from the capture of `known` until now.
    #[must_use]
    pub fn was_dead(&self, id: i64, known: LeaseKnowledge) -> bool {
        known.dead && self.is_same(id, known) && self.is_dead(id)
    }

    fn is_same(&self, id: i64, known: LeaseKnowledge) -> bool {
        self.leases.get(&id).map_or(0, |lease| lease.generation) == known.generation
    }

    /// Records that a grant was sent. From now on the lease may exist.
    pub fn grant_called(&mut self, id: i64, ttl_s: i64) {
        let fresh = Lease { ttl_s, dead: true, ..Lease::default() };
        let lease = self.leases.entry(id).or_insert(fresh);
        assert_eq!(lease.ttl_s, ttl_s, "an id always has the same TTL");
        lease.grants_open += 1;
        if lease.dead {
            lease.dead = false;
            lease.certain = false;
            lease.generation += 1;
        }
        self.alive.insert(id);
    }

    /// Records that a grant sent at `called` was acknowledged.
    pub fn granted(&mut self, id: i64, called: MonoTime, now: MonoTime) {
        let lease = self.leases.entry(id).or_default();
        lease.grants_open = lease.grants_open.saturating_sub(1);
        lease.generation += 1;
        (lease.certain, lease.recovered, lease.dead) = (!lease.unclear, false, false);
        lease.unclear &= lease.grants_open > 0;
        lease.renew(called, now);
        lease.grants.insert(now);
        lease.began_by(now);
        self.alive.insert(id);
    }

    /// Whether no other grant of this id can have overlapped the grant that was sent when `known`
    /// was captured.
    #[must_use]
    pub fn is_only_grant(&self, id: i64, known: LeaseKnowledge) -> bool {
        let alone = self.leases.get(&id).is_some_and(|lease| lease.grants_open == 1);
        alone && self.is_same(id, known)
    }

    /// Whether a grant may have taken effect since `known` was captured.
    #[must_use]
    pub fn may_be_granted_again(&self, id: i64, known: LeaseKnowledge) -> bool {
        !self.is_same(id, known) || self.is_being_granted(id)
    }

    /// Whether a grant has an unknown outcome.
    #[must_use]
    pub fn is_being_granted(&self, id: i64) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.grants_open > 0)
    }

    /// Records that a grant was rejected.
    pub fn grant_refused(&mut self, id: i64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.grants_open = lease.grants_open.saturating_sub(1);
        }
    }

    /// Records that a renewal was sent.
    pub fn renew_called(&mut self, id: i64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.renew_called = true;
            lease.renews_open += 1;
        }
    }

    /// Records that a renewal completed. If it succeeded, `now` is given, and is the latest time at
    /// which the TTL can have restarted.
    pub fn renew_finished(&mut self, id: i64, now: Option<MonoTime>) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.renews_open = lease.renews_open.saturating_sub(1);
            if let Some(now) = now {
                lease.began_by(now);
            }
        }
    }

    /// Records that no lease could expire for `span`.
    pub fn stalled(&mut self, span: Duration) {
        self.stalled += span;
    }

    /// Checks a request, sent at `called`, whose response showed that the lease exists.
    ///
    /// # Errors
    /// The lease should have expired before the request was sent.
    pub fn check_seen(&self, id: i64, called: MonoTime) -> Result<(), String> {
        let Some(lease) = self.leases.get(&id) else { return Ok(()) };
        let Some(began) = lease.began.filter(|_| lease.grants_open + lease.renews_open == 0) else {
            return Ok(());
        };
        let ttl = Duration::from_secs(u64::try_from(lease.ttl_s).unwrap_or(0));
        let end = began + ttl + if lease.recovered { self.election } else { Duration::ZERO };
        if called > end + self.stalled + LATE_MAX {
            let late = called.since(end);
            return Err(format!(
                "lease {id} of {} s was there {late:?} after its end",
                lease.ttl_s
            ));
        }
        Ok(())
    }

    /// Records that the reopened store serves. Every recovered lease's TTL has restarted by `now`.
    pub fn serving_started(&mut self, now: MonoTime) {
        self.stalled = Duration::ZERO;
        self.leases
            .values_mut()
            .filter(|lease| lease.recovered)
            .for_each(|lease| lease.began_by(now));
    }

    /// Checks a renewal that was sent at `called` and returned `ttl_s`, which is 0 for a missing
    /// lease.
    ///
    /// # Errors
    /// The response contradicts the lease's known state.
    pub fn renewed(
        &mut self,
        id: i64,
        ttl_s: i64,
        called: MonoTime,
        known: LeaseKnowledge,
        now: MonoTime,
    ) -> Result<(), String> {
        self.renew_finished(id, (ttl_s > 0).then_some(now));
        if ttl_s == 0 {
            if self.was_alive(id, known, now) {
                return Err(format!("lease {id} was reported missing within its TTL"));
            }
            return Ok(());
        }
        if self.was_dead(id, known) {
            return Err(format!("lease {id} was resurrected"));
        }
        let same = self.is_same(id, known);
        let Some(lease) = self.leases.get_mut(&id) else {
            return Err(format!("lease {id} was renewed and never granted"));
        };
        if lease.ttl_s != ttl_s {
            return Err(format!("lease {id} of {} s was renewed to {ttl_s} s", lease.ttl_s));
        }
        if same && !lease.dead {
            lease.renew(called, now);
        }
        Ok(())
    }

    /// Checks a `LeaseTimeToLive` response. It need not show a renewal that was concurrent.
    ///
    /// # Errors
    /// The response contradicts the lease's known state.
    pub fn check_time_to_live(
        &self,
        response: &ringbolt_proto::etcdserverpb::LeaseTimeToLiveResponse,
        known: LeaseKnowledge,
        called: MonoTime,
        now: MonoTime,
    ) -> Result<(), String> {
        let (id, left_s, granted_s) = (response.id, response.ttl, response.granted_ttl);
        let Some(lease) = self.leases.get(&id) else {
            return Err(format!("lease {id} has {left_s} s left and was never granted"));
        };
        if self.was_dead(id, known) {
            return Err(format!("lease {id} is gone and has {left_s} s left"));
        }
        let most = lease.ttl_s + i64::try_from(self.election.as_secs()).unwrap_or(0) + 1;
        let until = self.guaranteed(lease, called);
        let due = if self.was_alive(id, known, now) { until.since(now).as_secs() } else { 0 };
        let least = i64::try_from(due).unwrap_or(0);
        if granted_s != lease.ttl_s || left_s > most || left_s < least {
            return Err(format!(
                "lease {id} of {} s has {left_s} s of {granted_s} left, not {least}..={most}",
                lease.ttl_s
            ));
        }
        Ok(())
    }

    /// Records that a revocation was sent.
    pub fn revoke_called(&mut self, id: i64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.revokes_open += 1;
        }
    }

    /// Records that a revocation was rejected.
    pub fn revoke_refused(&mut self, id: i64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.revokes_open = lease.revokes_open.saturating_sub(1);
        }
    }

    /// Records that a revocation, sent when `known` was captured, was acknowledged.
    pub fn revoked(&mut self, id: i64, known: LeaseKnowledge) {
        let same = self.is_same(id, known);
        let Some(lease) = self.leases.get_mut(&id) else { return };
        lease.revokes_open = lease.revokes_open.saturating_sub(1);
        lease.certain = false;
        lease.unclear |= lease.grants_open > 0;
        // If the id was granted again, or a grant is in flight, a newer lease may still exist.
        if same && lease.grants_open == 0 {
            lease.dead = true;
            self.alive.remove(&id);
        }
    }

    /// Whether the lease is certainly absent.
    #[must_use]
    pub fn is_dead(&self, id: i64) -> bool {
        self.leases.get(&id).is_none_or(|lease| lease.dead)
    }

    /// Whether the lease must have existed from its last renewal until `now`.
    #[must_use]
    pub fn surely_alive(&self, id: i64, now: MonoTime) -> bool {
        let Some(lease) = self.leases.get(&id) else { return false };
        let revoked = lease.revokes_open > 0 || lease.dead;
        lease.certain && !revoked && now < self.guaranteed(lease, now)
    }

    /// The earliest allowed expiry, given the requests acknowledged by `now`.
    fn guaranteed(&self, lease: &Lease, now: MonoTime) -> MonoTime {
        let ttl = Duration::from_secs(u64::try_from(lease.ttl_s).unwrap_or(0));
        let ttl = ttl * 1_000_000 / (1_000_000 + self.fast_ppm);
        let renewed = lease.renewed(now).map(|called| called + ttl).unwrap_or_default();
        let opened = self.opened.filter(|_| lease.recovered).map(|opened| opened + ttl);
        let extra = if lease.renew_called { Duration::ZERO } else { self.election };
        renewed.max(opened.map(|until| until + extra).unwrap_or_default())
    }

    /// Checks an expiry that was observed at `now`.
    ///
    /// # Errors
    /// The lease expired too early or was never granted.
    pub fn expired(&self, id: i64, now: MonoTime) -> Result<(), String> {
        let Some(lease) = self.leases.get(&id) else {
            return Err(format!("lease {id} ended and never began"));
        };
        // The expiry and a new grant of the same id can be applied at the same instant. The lease
        // that expired is then the earlier one, so ignore that grant.
        let known_by = if lease.grants.contains(&now) { MonoTime(now.0 - 1) } else { now };
        let until = self.guaranteed(lease, known_by);
        if now < until && lease.certain && lease.revokes_open == 0 {
            let early = until.since(now);
            return Err(format!("lease {id} of {} s ended {early:?} too early", lease.ttl_s));
        }
        Ok(())
    }

    /// Checks the leases of a store that began to open at `now`. With `lossless`, no acknowledged
    /// change may be missing.
    ///
    /// # Errors
    /// A lease is missing, was resurrected or has a different TTL.
    pub fn recovered(
        &mut self,
        shown: &[(i64, i64)],
        now: MonoTime,
        lossless: bool,
        election: Duration,
    ) -> Result<(), String> {
        let shown: BTreeMap<i64, i64> = shown.iter().copied().collect();
        for (id, ttl_s) in &shown {
            let Some(lease) = self.leases.get(id) else {
                return Err(format!("lease {id} exists but was never granted"));
            };
            if lease.ttl_s != *ttl_s {
                return Err(format!("lease {id} of {} s came back with {ttl_s} s", lease.ttl_s));
            }
            if lossless && lease.dead {
                return Err(format!("lease {id} was revoked and came back"));
            }
        }
        for (id, lease) in &mut self.leases {
            let there = shown.contains_key(id);
            // `crashed` leaves `renewals` non-empty only for leases that cannot have expired before
            // the crash. Only those must still exist.
            let sure = lease.certain && lease.revokes_open == 0 && !lease.dead;
            if lossless && sure && !there && !lease.renewals.is_empty() {
                return Err(format!("lease {id} is lost"));
            }
            match there {
                true => self.alive.insert(*id),
                false => self.alive.remove(id),
            };
            // All pending requests died with the process.
            let generation = lease.generation + 1;
            let (certain, recovered, dead) = (there, there, !there);
            let ttl_s = lease.ttl_s;
            *lease = Lease { ttl_s, certain, recovered, dead, generation, ..Lease::default() };
        }
        self.opened = Some(now);
        self.election = election;
        Ok(())
    }

    /// Records a crash at `now`. Leases that may already have expired need not survive it.
    pub fn crashed(&mut self, now: MonoTime) {
        let ids: Vec<i64> = self.leases.keys().copied().collect();
        for id in ids {
            let alive = self.surely_alive(id, now);
            let lease = self.leases.get_mut(&id).expect("it is a key");
            lease.renewals.clear();
            lease.grants.clear();
            if alive {
                lease.renew(now, now);
            }
        }
    }

    /// Forgets which leases exist, because any grant or revocation may have been lost. Requests in
    /// flight are still counted as pending.
    pub fn forget(&mut self) {
        for (id, lease) in &mut self.leases {
            (lease.certain, lease.dead, lease.began) = (false, false, None);
            lease.generation += 1;
            lease.renewals.clear();
            lease.grants.clear();
            self.alive.insert(*id);
        }
    }

    /// Ids of the leases that may exist.
    pub fn maybe_alive(&self) -> impl Iterator<Item = i64> {
        self.alive.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Lease 7 with a TTL of 5 s, acknowledged at second 1.
    fn checker() -> LeaseChecker {
        let mut checker = LeaseChecker::default();
        checker.grant_called(7, 5);
        checker.granted(7, MonoTime(0), MonoTime(0) + SECOND);
        checker
    }

    /// A lease may be visible until its TTL plus `LATE_MAX`, and no longer.
    #[test]
    fn a_lease_seen_after_its_bound() {
        let end = MonoTime(0) + 6 * SECOND + LATE_MAX;
        let mut checker = checker();
        checker.check_seen(7, end).expect("within the bound");
        let violation = checker.check_seen(7, end + SECOND).expect_err("too late");
        assert!(violation.starts_with("lease 7 of 5 s was there"), "{violation}");
        checker.stalled(SECOND);
        checker.check_seen(7, end + SECOND).expect("for a second nothing could end it");
    }

    /// If a lease expires at the instant at which its id is granted again, the expiry belongs to
    /// the earlier lease, which must have lived for its whole TTL. So must the new lease.
    #[test]
    fn an_expiry_in_the_instant_of_a_new_grant_is_that_of_the_earlier_lease() {
        for (seconds, is_due) in [(4, false), (6, true)] {
            let (mut checker, at) = (checker(), MonoTime(0) + seconds * SECOND);
            checker.grant_called(7, 5);
            checker.granted(7, at, at);
            assert_eq!(checker.expired(7, at).is_ok(), is_due, "after {seconds} s");
            checker.expired(7, at + SECOND).expect_err("the new lease has 4 s left");
        }
    }

    /// A renewal extends the time for which a lease may be visible. While a renewal is pending,
    /// there is no limit.
    #[test]
    fn a_renewed_lease_seen_after_its_bound() {
        let (mut checker, at) = (checker(), MonoTime(0) + 4 * SECOND);
        checker.renew_called(7);
        checker.check_seen(7, at + 100 * SECOND).expect("it may be renewed right now");
        checker.renewed(7, 5, at, checker.known(7, at), at).expect("renewed");
        checker.check_seen(7, at + 5 * SECOND + LATE_MAX).expect("within the bound");
        checker.check_seen(7, at + 6 * SECOND + LATE_MAX).expect_err("too late");
    }

    /// A restart gives a lease its full TTL plus one election timeout, and no more.
    #[test]
    fn a_recovered_lease_seen_after_its_bound() {
        let (mut checker, at) = (checker(), MonoTime(0) + SECOND);
        checker.recovered(&[(7, 5)], MonoTime(0), true, SECOND).expect("it is there");
        checker.serving_started(at);
        checker.check_seen(7, at + 6 * SECOND + LATE_MAX).expect("within the bound");
        checker.check_seen(7, at + 7 * SECOND + LATE_MAX).expect_err("too late");
    }
}
