//! Tracks when leases expire, and answers the requests to renew a lease or to read its TTL.
//!
//! The leases are replicated state, but their deadlines exist only in the leader's memory, so a
//! renewal needs no log entry. In return, a new leader has to restart every TTL, and a leader has
//! to confirm that it still leads before it answers. The lessor reads the clock and the state's
//! leases, and changes only its own fields.
//!
//! ```text
//! become leader ─► every lease gets its full TTL plus one election timeout
//! apply grant ─► deadline ─► expired ─► revocation proposed ─► apply revoke ─► removed
//!                 ▲    │
//!                 └────┘ renew
//!
//! leader:   accept ─► ReadIndex, if must_confirm ─► the log, if must_await_log ─► answer
//! follower: expect_response ─► the leader does the above ─► take_asker
//! ```
//!
//! Invariants:
//! - LE1 This member has deadlines only while it is the leader.
//! - LE2 A request is answered only in the term in which it was accepted, and after a quorum has
//!   confirmed that term. Any later leader is then elected after the request arrived, and gives the
//!   lease a full TTL from that time.
//! - LE3 A lease has at most one revocation in flight. A second revocation could hit a new lease
//!   that has the same id.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ringbolt_io::local::{Promise, Receipt, receipt};
use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{Io, MonoTime, offload};
use ringbolt_proto::etcdserverpb::LeaseRevokeRequest;

use super::add_waiter;
use super::turn::View;
use crate::lease::{Deadlines, Renewal};
use crate::limits::{
    LEASE_CLOCK_GAP_MAX, LEASE_REQUESTS_MAX, LEASE_REVOKES_IN_FLIGHT_MAX, LEASE_REVOKES_KEYS_MAX,
    LEASE_TICK, LEASE_TICK_MIN, LEASES_DUE_PER_TURN_MAX, LEASES_PER_SLICE,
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
    /// While a new leader is still giving its leases their deadlines: the first lease that may lack
    /// one, and the time from which the TTLs count.
    promotion: Option<(LeaseId, MonoTime)>,
    /// The revocations that this member has put into the log and not applied, by index.
    proposed_revokes: VecDeque<(u64, LeaseId)>,
    /// Wall time minus lease time when the term began. Used only by a planted bug.
    wall_offset: u64,
    /// Expired leases whose revocation is not proposed yet, oldest first.
    expired: VecDeque<LeaseId>,
    /// Revocations in flight, with the key count of each lease.
    revoking: BTreeMap<LeaseId, usize>,
    /// Keep-alives that have arrived for expired leases. They complete when the revocation is
    /// applied.
    keep_alives: BTreeMap<LeaseId, Vec<Promise<()>>>,
    /// On a follower, who waits for the leader's response, by request id.
    askers: BTreeMap<u64, Promise<Option<i64>>>,
    /// The number of renewals, in all terms.
    pub(super) renewed: u64,
}

/// A request to renew a lease or to read its TTL.
#[derive(Clone, Copy)]
pub(super) struct Question {
    pub(super) id: LeaseId,
    pub(super) renews: bool,
    /// The term of the follower that asks, if that follower and the leader are a quorum. The
    /// request itself then confirms the leadership.
    pub(super) confirmed: Option<u64>,
}

impl Question {
    pub(super) fn new(id: LeaseId, renews: bool) -> Question {
        Question { id, renews, confirmed: None }
    }
}

/// A request that the leader has accepted.
#[derive(Clone, Copy)]
pub(super) struct Request {
    id: LeaseId,
    renews: bool,
    term: u64,
    /// Whether a `ReadIndex` must precede the answer (LE2).
    pub(super) must_confirm: bool,
}

pub(super) enum Answer {
    /// For a renewal: the TTL, or 0 for an unknown lease. Otherwise: the time left, or -1 for an
    /// unknown lease.
    Seconds(i64),
    /// The lease has expired. The caller responds with 0 after `revoked`, if it `still_leads`.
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
            askers: BTreeMap::new(),
            renewed: 0,
        }
    }

    /// Called after each turn. Resets the deadlines if this member has gained or lost leadership,
    /// and gives the next slice of leases their deadlines. Returns whether that needs another turn.
    #[inline]
    pub(super) fn end_turn(&mut self, view: View, state: &State) -> bool {
        // A new leader knows all leases only after it has applied an entry of its own term.
        let is_ready = view.is_leader && view.commit_in_term && view.applied_term == view.term;
        let term = is_ready.then_some(view.term);
        while self.proposed_revokes.pop_front_if(|(index, _)| *index <= state.applied().0).is_some()
        {
        }
        if self.term != term && (term.is_some() || !planted::is(Planted::DeposedLeaderRevokes)) {
            assert!(self.term.is_some() || self.deadlines.is_empty(), "LE1: it did not lead");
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

    pub(super) fn on_revoke_proposed(&mut self, id: LeaseId, index: u64) {
        self.proposed_revokes.push_back((index, id));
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
            (&Command::LeaseRevoke(LeaseRevokeRequest { id }), _) => {
                self.deadlines.remove(LeaseId(id));
                for promise in self.keep_alives.remove(&LeaseId(id)).unwrap_or_default() {
                    promise.fulfil(());
                }
            }
            _ => {}
        }
    }

    /// Accepts a request to renew a lease or to read its TTL; `None` unless this member leads.
    #[inline]
    pub(super) fn accept(
        &mut self,
        question: Question,
        view: View,
        state: &State,
    ) -> Option<Request> {
        let (Question { id, renews, confirmed }, term) = (question, self.term?);
        let is_confirmed = confirmed == Some(term) && self.is_settled(id, state);
        let request = Request { id, renews, term, must_confirm: !view.sole_voter && !is_confirmed };
        // A new leader may not have given this lease its deadline yet.
        if let Some((_, since)) = self.promotion
            && let Some(lease) = state.leases.get(id)
        {
            self.deadlines.adopt(id, state.effective_ttl_s(lease), since);
        }
        if renews && request.must_confirm {
            // Renew at once as well, so that the lease does not expire during the confirmation. The
            // request arrived in time.
            self.answer(request);
        }
        Some(request)
    }

    /// Whether a confirmed request must also wait until the committed entries are applied. A
    /// follower may be ahead, and have acknowledged the lease's grant or revocation.
    pub(super) fn must_await_log(&self, request: Request, view: View, state: &State) -> bool {
        view.applied < view.commit && !(request.renews && self.is_settled(request.id, state))
    }

    /// Whether the lease exists, and will still exist after all entries of the log, committed or
    /// not.
    fn is_settled(&self, id: LeaseId, state: &State) -> bool {
        state.leases.contains(id) && !self.proposed_revokes.iter().any(|(_, it)| *it == id)
    }

    pub(super) fn still_leads(&self, request: Request) -> bool {
        self.term == Some(request.term)
    }

    /// Answers a request: reads the time left, or renews the lease unless it has expired. `None` if
    /// the request's term has ended (LE2).
    pub(super) fn answer(&mut self, request: Request) -> Option<Answer> {
        let (id, now) = (request.id, self.still_leads(request).then(|| self.now())?);
        if !request.renews {
            let seconds = |left: Duration| i64::try_from(left.as_secs()).unwrap_or(i64::MAX);
            return Some(Answer::Seconds(self.deadlines.remaining(id, now).map_or(-1, seconds)));
        }
        Some(match self.deadlines.renew(id, now) {
            Renewal::Renewed { ttl_s } => {
                self.renewed += 1;
                Answer::Seconds(ttl_s)
            }
            Renewal::Unknown => Answer::Seconds(0),
            Renewal::Expired => {
                Answer::Expired { revoked: add_waiter(self.keep_alives.entry(id).or_default()) }
            }
        })
    }

    /// The receipt for the leader's response to `request`; `None` if too many wait.
    pub(super) fn expect_response(&mut self, request: u64) -> Option<Receipt<Option<i64>>> {
        while let Some(oldest) = self.askers.first_entry().filter(|it| !it.get().is_awaited()) {
            oldest.remove();
        }
        let (promise, response) = (self.askers.len() < LEASE_REQUESTS_MAX).then(receipt)?;
        self.askers.insert(request, promise);
        Some(response)
    }

    pub(super) fn take_asker(&mut self, request: u64) -> Option<Promise<Option<i64>>> {
        self.askers.remove(&request)
    }

    /// Drops the requests that wait for the leader's response. The leader or the link to it is new,
    /// so their callers must ask again.
    pub(super) fn drop_askers(&mut self) {
        self.askers.clear();
    }

    /// The deadlines, which are empty if this member is not the leader.
    pub(super) fn deadlines(&self) -> &Deadlines {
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

    /// How long the caller waits before it calls `collect_expired` again: until the next deadline,
    /// within limits. It must not wait longer than `LEASE_TICK`, because leases come meanwhile.
    pub(super) fn time_to_next_check(&mut self) -> Duration {
        let left = self.deadlines.next().map_or(LEASE_TICK, |next| next.since(self.now()));
        left.clamp(LEASE_TICK_MIN, LEASE_TICK)
    }

    /// Queues up to `LEASES_DUE_PER_TURN_MAX` expired leases for revocation. Returns whether any
    /// had expired. The caller first empties the queue with `next_revocation` (LE3).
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
        assert!(self.revoking.insert(id, keys).is_none(), "LE3: {id:?} is being revoked");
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
}

/// The shard's monotonic clock minus the time that the shard was stalled, for example by a
/// paused machine. A keep-alive that sat in its socket during a stall must not count as late.
#[derive(Default)]
struct LeaseClock {
    /// When the clock was last read: at most `LEASE_TICK` ago, unless the shard was stalled.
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
    use crate::replica::Mode;
    use crate::replica::tests::harness::{Harness, config};
    use crate::state::StateConfig;

    /// A lease request is answered only in its term, and waits for unapplied entries only if they
    /// may affect it. Leases 1 and 2 exist, and a committed entry that is not applied yet revokes
    /// 2.
    #[test]
    fn a_request_is_answered_in_its_term_and_waits_for_entries_that_concern_it() {
        Harness::new(1).run(|io| async move {
            let mut state = State::new(StateConfig::default());
            (1..=2).for_each(|id| state.leases.grant(LeaseId(id), 60).unwrap());
            let follower = View { term: 2, applied_term: 2, commit: 1, ..View::default() };
            let leader = View { is_leader: true, commit_in_term: true, ..follower };
            for (id, renews, awaits_log, seconds) in [
                (1, true, false, 60..=60),
                (2, true, true, 60..=60),
                (3, true, true, 0..=0),
                (1, false, true, 60..=61),
                (3, false, true, -1..=-1),
            ] {
                let (id, mut lessor) = (LeaseId(id), Lessor::new(io.clone(), &config(Mode::Safe)));
                for view in [follower, View { applied_term: 1, ..leader }] {
                    lessor.end_turn(view, &state);
                    assert!(lessor.accept(Question::new(id, renews), view, &state).is_none());
                }
                lessor.end_turn(leader, &state);
                lessor.on_revoke_proposed(LeaseId(2), 1);
                let request = lessor.accept(Question::new(id, renews), leader, &state).unwrap();
                assert!(request.must_confirm);
                for term in [1, 2] {
                    let question = Question { id, renews, confirmed: Some(term) };
                    let request = lessor.accept(question, leader, &state).unwrap();
                    assert_eq!(request.must_confirm, (id.0, term) != (1, 2));
                }
                assert_eq!(lessor.must_await_log(request, leader, &state), awaits_log, "{id:?}");
                assert!(!lessor.must_await_log(request, View { applied: 1, ..leader }, &state));
                let answer = lessor.answer(request);
                assert!(matches!(answer, Some(Answer::Seconds(it)) if seconds.contains(&it)));
                lessor.end_turn(View { term: 4, applied_term: 4, ..leader }, &state);
                assert!(lessor.answer(request).is_none(), "LE2");
            }
        });
    }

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
