//! The oracle of one keyspace. It observes every request, response, publication and recovery, and
//! reports any history that a correct store could not produce.
//!
//! Revisions give the linearization order. Every change has exactly one revision. The oracle takes
//! each revision's events as the store publishes them, checks them against the previous state, and
//! requires exactly one request or lease expiry to explain them. A response must equal the model's
//! result at the revision in its header. That revision must lie between the highest one observed
//! before the request and the store's revision at the response. Together this is strict
//! serializability.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringbolt_engine::Reason;
use ringbolt_engine::auth::Principal;
use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::{
    HashKvResponse, LeaseRevokeRequest, LeaseTimeToLiveResponse, request_op,
};
use ringbolt_proto::mvccpb::{Event, KeyValue};

use super::auth::{AuthChecker, Version};
use super::claims::Candidates;
use super::evaluate::{Effect, evaluate};
use super::hashes::hash_kv;
use super::leases::{LeaseChecker, LeaseKnowledge};
use super::model::{Model, strip};
use super::recovery::Fence;
use super::request::{Failure, Outcome, Request, Response};
use super::store::Mode;

/// A request up to this size must never be rejected as too large. It is below the configured limit,
/// which applies to the store's own encoding.
const REQUEST_BYTES_ALWAYS_ACCEPTED: usize = 55 * 1024;

/// Upper bound on the overhead that the store adds to its reported size for each version or lease.
const RECORD_OVERHEAD_BYTES_MAX: u64 = 512;

/// How long a store may take to free compacted history. A checkpoint in progress on a slow disk can
/// pin it.
pub(super) const RECLAIM_TIME_MAX: Duration = Duration::from_secs(10);

/// The result of a check. The error describes the violation.
pub type Verdict = Result<(), String>;

/// A request, with the oracle's knowledge at the time it was sent.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) principal: Principal,
    /// The highest revision that any client had observed.
    pub(super) floor: i64,
    /// The newest version of the auth store that any member had shown.
    pub(super) auth_floor: Version,
    compacted_floor: i64,
    at: MonoTime,
    lease: LeaseKnowledge,
    /// For a grant: the lease id was certainly unused.
    fresh: bool,
}

/// The store's current and compacted revision at one moment.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The current revision.
    pub revision: i64,
    /// The compacted revision, or -1 before the first compaction.
    pub compacted: i64,
    /// The machine's monotonic clock.
    pub now: MonoTime,
}

/// Checks the history of one keyspace against the model.
pub struct Oracle {
    pub(super) mode: Mode,
    pub(super) flush_bound: Duration,
    pub(super) election: Duration,
    pub(super) model: Model,
    pub(super) leases: LeaseChecker,
    pub(crate) auth: AuthChecker,
    next_call: u64,
    pub(super) pending: BTreeMap<u64, Call>,
    /// Calls with an unknown outcome. They may still take effect until the process restarts.
    pub(super) unknown: BTreeMap<u64, Call>,
    /// Published revisions that no response accounts for yet, with their publication times.
    pub(super) unclaimed: BTreeMap<i64, MonoTime>,
    /// For the revisions that no response accounts for and that have survived a loss of history (a
    /// fence): the calls that could have created them.
    pub(super) candidates: Candidates,
    /// Revisions that were attributed to a revocation, but that another request may really have
    /// created. That request's response can still account for them.
    shared: BTreeSet<i64>,
    /// When each revision was published since the last start. This tells which revisions must have
    /// been flushed before a power loss.
    pub(super) published: Vec<(MonoTime, i64)>,
    pub(super) floor: i64,
    pub(super) compacted_floor: i64,
    pub(super) compactions: BTreeSet<i64>,
    /// When each compaction of this incarnation was acknowledged. Freeing memory may lag behind.
    pub(super) compaction_times: Vec<(MonoTime, i64)>,
    /// The store has served at least once.
    pub(super) opened: bool,
    /// The highest revision of earlier processes. A revision jump after a loss (a fence) must
    /// exceed it.
    pub(super) highest: i64,
    pub(super) fence: Fence,
    /// The disk was full, slow or failing in this incarnation, which excuses `NoSpace` errors.
    pub(super) is_disk_faulty: bool,
    /// Writes or syncs were made to fail since the last start, which excuses `CannotCreateFile`
    /// errors.
    pub(super) is_disk_failing: bool,
    /// The cluster may have etcd members, so it may refuse requests that would harm them
    /// (`UnsafeForEtcd`).
    pub(crate) is_mixed: bool,
    /// When the store stopped itself in this incarnation.
    pub(super) stopped: Option<MonoTime>,
    checks: u64,
}

impl Oracle {
    /// Creates an oracle for a store in `mode`. `flush_bound` is the maximum age of a write that
    /// power loss may drop, and `election` is the election timeout.
    #[must_use]
    pub fn new(mode: Mode, flush_bound: Duration, election: Duration) -> Oracle {
        Oracle {
            mode,
            flush_bound,
            election,
            model: Model::new(),
            leases: LeaseChecker::default(),
            auth: AuthChecker::default(),
            next_call: 0,
            pending: BTreeMap::new(),
            unknown: BTreeMap::new(),
            unclaimed: BTreeMap::new(),
            candidates: Candidates::new(),
            shared: BTreeSet::new(),
            published: Vec::new(),
            floor: 0,
            compacted_floor: -1,
            compactions: BTreeSet::from([-1]),
            compaction_times: vec![(MonoTime(0), -1)],
            opened: false,
            highest: 0,
            fence: Fence::default(),
            is_disk_faulty: false,
            is_disk_failing: false,
            is_mixed: false,
            stopped: None,
            checks: 0,
        }
    }

    /// The number of responses checked.
    #[must_use]
    pub fn checks(&self) -> u64 {
        self.checks
    }

    /// The highest revision that any client has observed.
    #[must_use]
    pub fn floor(&self) -> i64 {
        self.floor
    }

    /// Checks that the size which the store reports under load does not exceed the data that it
    /// must keep. Recently compacted history may still be included.
    ///
    /// # Errors
    /// The store accounts for more than the bound.
    pub fn check_bytes(&self, bytes: u64, now: MonoTime) -> Verdict {
        let old = self
            .compaction_times
            .iter()
            .rfind(|(at, _)| at.0 == 0 || *at + RECLAIM_TIME_MAX <= now);
        self.check_bytes_since(bytes, old.map_or(-1, |(_, compacted)| *compacted))
    }

    /// Checks that the size which an idle store reports does not exceed the data that it must keep.
    ///
    /// # Errors
    /// The store accounts for more than the data that it must keep.
    pub fn check_bytes_idle(&self, bytes: u64) -> Verdict {
        self.check_bytes_since(bytes, self.compacted_floor)
    }

    fn check_bytes_since(&self, bytes: u64, compacted: i64) -> Verdict {
        let bound = self.bytes_bound(compacted);
        if bytes > bound {
            return Err(format!("{bytes} accounted bytes exceed the bound of {bound}"));
        }
        Ok(())
    }

    /// Upper bound on the size that the store may report: the history since `compacted`, the live
    /// keys and the leases, each with its overhead.
    fn bytes_bound(&self, compacted: i64) -> u64 {
        let cost =
            |kv: &KeyValue| (kv.key.len() + kv.value.len()) as u64 + RECORD_OVERHEAD_BYTES_MAX;
        let history = self.model.log(compacted).flat_map(|(_, events)| events);
        let history: u64 = history.filter_map(|event| event.kv.as_ref()).map(cost).sum();
        // The state at the compacted revision is still readable, so it counts too.
        let live = |at: i64| self.model.state(at).iter().map(cost).sum::<u64>();
        let live = live(compacted) + live(self.model.revision());
        let leases = self.leases.maybe_alive().count() as u64 * RECORD_OVERHEAD_BYTES_MAX;
        history + live + leases + 64 * RECORD_OVERHEAD_BYTES_MAX
    }

    /// Records that a client observed `revision`. Later requests must not see an older one.
    pub fn observe_revision(&mut self, revision: i64) {
        self.floor = self.floor.max(revision);
    }

    /// The highest compacted revision that any client has observed.
    #[must_use]
    pub fn compacted(&self) -> i64 {
        self.compacted_floor
    }

    /// Returns the `reported` compacted revision if a client requested that compaction, or else the
    /// last acknowledged one. Only a requested compaction excuses missing history.
    #[must_use]
    pub fn requested_compaction(&self, reported: i64) -> i64 {
        if self.compactions.contains(&reported) { reported } else { self.compacted_floor }
    }

    /// The model, up to the last published revision.
    #[must_use]
    pub fn model(&self) -> &Model {
        &self.model
    }

    /// Ids of the leases that may exist.
    #[must_use]
    pub fn lease_ids(&self) -> Vec<i64> {
        self.leases.maybe_alive().collect()
    }

    /// Records that a client sent a request. Returns the id to pass to [`Oracle::returned`].
    pub fn call(&mut self, principal: &Principal, request: &Request, now: MonoTime) -> u64 {
        self.next_call += 1;
        let lease = lease_of(request);
        let fresh = lease.is_none_or(|id| self.leases.is_dead(id));
        match request {
            Request::Grant(request) => self.leases.grant_called(request.id, request.ttl),
            Request::Revoke(request) => self.leases.revoke_called(request.id),
            Request::Compact(request) => {
                self.compactions.insert(request.revision);
            }
            Request::Renew(id) => self.leases.renew_called(*id),
            Request::Auth(change) => self.auth.change_called(self.next_call, principal, change),
            _ => {}
        }
        let call = Call {
            request: request.clone(),
            principal: principal.clone(),
            floor: self.floor,
            auth_floor: self.auth.version(),
            compacted_floor: self.compacted_floor,
            at: now,
            lease: lease.map(|id| self.leases.known(id, now)).unwrap_or_default(),
            fresh,
        };
        self.pending.insert(self.next_call, call);
        self.next_call
    }

    /// Records that the store has made new revisions visible. `events` holds the revisions that the
    /// model does not have yet.
    ///
    /// # Errors
    /// The events or the compacted revision are inconsistent with the model.
    pub fn published(&mut self, status: &Status, events: Vec<(i64, Vec<Event>)>) -> Verdict {
        for (revision, events) in events {
            self.model.push(revision, events)?;
            self.unclaimed.insert(revision, status.now);
        }
        let known = self.model.revision();
        if known != status.revision {
            return Err(format!("events up to {known}, but the revision is {}", status.revision));
        }
        self.published.push((status.now, status.revision));
        self.check_compaction(status.compacted)
    }

    pub(super) fn check_compaction(&mut self, compacted: i64) -> Verdict {
        if compacted < self.compacted_floor {
            let floor = self.compacted_floor;
            return Err(format!("compacted went back from {floor} to {compacted}"));
        }
        if !self.compactions.contains(&compacted) {
            return Err(format!("compacted at {compacted}, which no client requested"));
        }
        Ok(())
    }

    /// Checks the outcome that a client received for the call `id`.
    ///
    /// # Errors
    /// A correct store could not have produced this outcome.
    pub fn returned(&mut self, id: u64, outcome: &Outcome, status: &Status) -> Verdict {
        let call = self.pending.remove(&id).expect("a call returns once");
        self.checks += 1;
        let verdict = match outcome {
            Ok(Response::Auth(index)) => self.auth.check_changed(id, call.auth_floor, *index),
            Ok(response) => self.check_response(&call, response, status),
            Err(Failure::Refused(reason)) => self.check_refusal(id, &call, *reason, status),
            Err(Failure::Unknown | Failure::Stopped) => {
                self.unknown.insert(id, call.clone());
                Ok(())
            }
        };
        verdict.map_err(|violation| {
            format!(
                "{violation}\n  request: {:?}\n  floor {}: {outcome:?}",
                call.request, call.floor
            )
        })
    }

    fn check_response(&mut self, call: &Call, response: &Response, status: &Status) -> Verdict {
        if let (Request::Renew(id), Response::Renew(ttl)) = (&call.request, response) {
            return self.leases.renewed(*id, *ttl, call.at, call.lease, status.now);
        }
        let revision = response.revision().ok_or("a response without a revision")?;
        if revision < call.floor || revision > status.revision {
            let (low, high) = (call.floor, status.revision);
            return Err(format!("revision {revision} is not in {low}..={high}"));
        }
        match response {
            Response::TimeToLive(response) => {
                return self.check_time_to_live(call, response, status);
            }
            Response::HashKv(response) => return self.check_hash(call, response, status),
            _ => {}
        }
        let request = &call.request;
        let changing = self.change_at(call, revision);
        let mut before = revision;
        let expected = match &changing {
            Some(effect) if same_response(request, &effect.response, response) => {
                self.claim(revision)?;
                before -= 1;
                if matches!(request, Request::Revoke(_)) {
                    // The response does not show whether the lease still had keys. Another client
                    // may have deleted the last key at this revision and get its response later, so
                    // let that response account for the revision too.
                    self.shared.insert(revision);
                }
                true
            }
            _ => match evaluate(&self.model, revision, request) {
                Ok(still) => {
                    still.events.is_empty() && same_response(request, &still.response, response)
                }
                Err(_) => false,
            },
        };
        if !expected {
            let still = evaluate(&self.model, revision, request);
            return Err(format!("expected {changing:?} or unchanged {still:?}"));
        }
        if call.principal != Principal::Server && !self.may_revoke_no_keys(call, revision) {
            self.auth.check_allowed(call, &self.model, before, revision)?;
        }
        self.floor = self.floor.max(revision);
        self.check_leased_keys(call, response)?;
        self.check_side_effects(call, response, status)
    }

    /// Whether `call` is a revocation that may have found its lease without keys, because
    /// something else deleted them at `revision`. It then needs no permission for those keys.
    fn may_revoke_no_keys(&self, call: &Call, revision: i64) -> bool {
        let Request::Revoke(LeaseRevokeRequest { id }) = call.request else { return false };
        let mut others = self.pending.values().chain(self.unknown.values());
        let has_other_cause = self.leases.may_be_granted_again(id, call.lease)
            || others.any(|other| self.may_own(other, revision));
        has_other_cause && self.auth.permits(call, &self.model, revision, revision)
    }

    /// Checks that the keys in a current read do not belong to leases that should have expired.
    fn check_leased_keys(&self, call: &Call, response: &Response) -> Verdict {
        match (&call.request, response) {
            (Request::Range(requested), Response::Range(shown)) if requested.revision == 0 => {
                let held = shown.kvs.iter().filter(|kv| kv.lease != 0);
                held.map(|kv| kv.lease).try_for_each(|id| self.leases.check_seen(id, call.at))
            }
            _ => Ok(()),
        }
    }

    /// The request's effect if it created `revision`; `None` if it cannot have.
    fn change_at(&self, call: &Call, revision: i64) -> Option<Effect> {
        if revision <= call.floor || matches!(call.request, Request::Range(_)) {
            return None;
        }
        let effect = evaluate(&self.model, revision - 1, &call.request).ok()?;
        let made = !effect.events.is_empty() && effect.events == self.model.events(revision);
        let free = self.unclaimed.contains_key(&revision) || self.shared.contains(&revision);
        (made && free).then_some(effect)
    }

    fn claim(&mut self, revision: i64) -> Verdict {
        match self.unclaimed.remove(&revision) {
            Some(_) => Ok(()),
            None if self.shared.remove(&revision) => Ok(()),
            None => Err(format!("revision {revision} has two owners")),
        }
    }

    /// Checks and records the implications of a response for leases and compaction.
    fn check_side_effects(&mut self, call: &Call, response: &Response, status: &Status) -> Verdict {
        match (&call.request, response) {
            (Request::Grant(request), _) => {
                if self.leases.was_alive(request.id, call.lease, status.now) {
                    return Err(format!("lease {} was granted while it exists", request.id));
                }
                self.leases.granted(request.id, call.at, status.now);
            }
            (Request::Revoke(request), _) => {
                if self.leases.was_dead(request.id, call.lease) {
                    return Err(format!("lease {} was revoked twice", request.id));
                }
                self.leases.revoked(request.id, call.lease);
            }
            (Request::Compact(request), _) => {
                if request.revision <= call.compacted_floor || status.compacted < request.revision {
                    return Err("an acknowledged compaction was stale or had no effect".to_owned());
                }
                self.compacted_floor = self.compacted_floor.max(request.revision);
                self.compaction_times.push((status.now, self.compacted_floor));
            }
            (Request::Range(request), _)
                if request.revision > 0 && request.revision < call.compacted_floor =>
            {
                return Err("a read below the compacted revision".to_owned());
            }
            (Request::Put(request), _)
                if request.lease != 0 && self.leases.was_dead(request.lease, call.lease) =>
            {
                return Err(format!("a key was put under the dead lease {}", request.lease));
            }
            _ => {}
        }
        Ok(())
    }

    fn check_refusal(&mut self, id: u64, call: &Call, reason: Reason, status: &Status) -> Verdict {
        let is_by_auth = match call.request {
            Request::Auth(_) => self.auth.check_unchanged(id, call.auth_floor, reason)?,
            _ if call.principal == Principal::Server => false,
            _ => self.auth.check_refused(call, reason, &self.model)?,
        };
        let possible = match (reason, &call.request) {
            _ if is_by_auth => true,
            (Reason::Compacted, Request::Range(request)) => {
                request.revision > 0 && request.revision < status.compacted
            }
            (Reason::Compacted, Request::Compact(request)) => request.revision <= status.compacted,
            (Reason::Compacted, Request::HashKv(revision)) => *revision < status.compacted,
            (Reason::FutureRevision, Request::HashKv(revision)) => *revision > call.floor,
            (Reason::FutureRevision, Request::Range(request)) => request.revision > call.floor,
            (Reason::FutureRevision, Request::Compact(request)) => request.revision > call.floor,
            (Reason::LeaseNotFound, request) => {
                let id = lease_of(request);
                id.is_some_and(|id| !self.leases.was_alive(id, call.lease, status.now))
            }
            (Reason::LeaseExists, Request::Grant(request)) => {
                !(call.fresh && self.leases.is_only_grant(request.id, call.lease))
            }
            (Reason::KeyNotFound, request) => (call.floor..=status.revision)
                .any(|at| evaluate(&self.model, at, request).err() == Some(reason)),
            (Reason::RequestTooLarge, request) => {
                request.encoded_len() > REQUEST_BYTES_ALWAYS_ACCEPTED
            }
            (Reason::UnsafeForEtcd, Request::Txn(_) | Request::Delete(_)) => self.is_mixed,
            (
                Reason::NoSpace | Reason::CannotCreateFile,
                Request::Range(_) | Request::Renew(_) | Request::HashKv(_),
            ) => false,
            // With a full WAL, even requests that free space are rejected without effect.
            (Reason::NoSpace, _) => self.is_disk_faulty,
            (Reason::CannotCreateFile, _) => self.is_disk_failing,
            _ => false,
        };
        match &call.request {
            Request::Grant(request) => self.leases.grant_refused(request.id),
            Request::Revoke(request) => self.leases.revoke_refused(request.id),
            Request::Renew(id) => self.leases.renew_finished(*id, None),
            _ => {}
        }
        if let (Reason::LeaseExists, Request::Grant(request)) = (reason, &call.request) {
            self.leases.check_seen(request.id, call.at)?;
        }
        if possible { Ok(()) } else { Err(format!("no reason for {reason:?}")) }
    }

    fn check_time_to_live(
        &self,
        call: &Call,
        response: &LeaseTimeToLiveResponse,
        status: &Status,
    ) -> Verdict {
        let id = response.id;
        if response.ttl < 0 {
            return match self.leases.was_alive(id, call.lease, status.now) {
                true => Err(format!("lease {id} was reported missing within its TTL")),
                false => Ok(()),
            };
        }
        self.leases.check_seen(id, call.at)?;
        let mut keys = response.keys.clone();
        keys.sort();
        let at = response.header.as_ref().map_or(0, |header| header.revision);
        let mut due = self.model.state(at);
        due.retain(|kv| kv.lease == id);
        if !due.iter().map(|kv| &kv.key).eq(keys.iter()) {
            return Err(format!("lease {id} has the keys {due:?}"));
        }
        self.leases.check_time_to_live(response, call.lease, call.at, status.now)
    }

    fn check_hash(&self, call: &Call, response: &HashKvResponse, status: &Status) -> Verdict {
        let requested = match call.request {
            Request::HashKv(requested) if requested != 0 => requested,
            _ => response.header.as_ref().map_or(0, |header| header.revision),
        };
        let compacted = response.compact_revision;
        let now = (call.compacted_floor..=status.compacted).contains(&compacted);
        let remembered = !now && compacted < requested && self.compactions.contains(&requested);
        if response.hash_revision != requested || !(now || remembered) {
            return Err(format!("a hash of {requested} compacted at up to {}", status.compacted));
        }
        // A compaction stores the hash that it computed, and the response may hold either hash.
        let expected = hash_kv(&self.model, requested, compacted, remembered);
        if response.hash == expected
            || response.hash == hash_kv(&self.model, requested, compacted, true)
        {
            return Ok(());
        }
        Err(format!("the hash is {expected}"))
    }

    /// Records that the clock advanced by `span` while the store could not run, due to a clock jump
    /// or a pause. That time does not count towards any deadline.
    pub fn skipped(&mut self, span: Duration) {
        let known = self.published.iter_mut().filter(|(at, _)| at.0 > 0);
        known.for_each(|(at, _)| *at = *at + span);
        let times = self.compaction_times.iter_mut().filter(|(at, _)| at.0 > 0);
        times.for_each(|(at, _)| *at = *at + span);
        self.leases.stalled(span);
    }

    /// Records that the disk is unwritable for `span`, during which no lease can expire.
    pub fn unwritable(&mut self, span: Duration) {
        self.leases.stalled(span);
    }

    /// Tells the lease checker that the leader may change at any time, which adds an election
    /// timeout to the remaining time of every lease.
    pub fn allow_elections(&mut self) {
        self.leases.election = self.election;
    }

    /// Allows leases to end as early as on a clock that runs fast by `ppm` parts per million.
    pub fn allow_fast_clock(&mut self, ppm: i64) {
        self.leases.fast_ppm = self.leases.fast_ppm.max(u32::try_from(ppm).unwrap_or(0));
    }

    /// Allows `NoSpace` errors for the rest of this incarnation.
    pub fn set_disk_faulty(&mut self) {
        self.is_disk_faulty = true;
    }

    /// Records that the store stopped at `now` and flushes nothing from then on.
    pub fn stopped(&mut self, now: MonoTime) {
        self.stopped.get_or_insert(now);
    }

    /// Records that the process died at `now` on its own clock.
    pub fn crashed(&mut self, now: MonoTime) {
        self.unknown.append(&mut self.pending);
        self.is_disk_faulty = false;
        self.is_disk_failing = false;
        self.leases.crashed(now);
        self.highest = self.highest.max(self.model.revision());
    }

    /// Checks that every revision was created by some request or lease expiry. Call it only when no
    /// request is pending.
    ///
    /// # Errors
    /// Nothing explains a revision, or a lease expired too early.
    pub fn settle(&mut self) -> Verdict {
        super::claims::settle(self)
    }

    /// The calls with an unknown outcome that could have created `revision`.
    pub(super) fn owners(&self, revision: i64) -> Vec<u64> {
        let calls = self.unknown.iter().filter(|(_, call)| self.may_own(call, revision));
        calls.map(|(id, _)| *id).collect()
    }

    fn may_own(&self, call: &Call, revision: i64) -> bool {
        call.floor < revision
            && evaluate(&self.model, revision - 1, &call.request)
                .is_ok_and(|effect| effect.events == self.model.events(revision))
            && self.auth.permits(call, &self.model, revision - 1, revision)
    }

    /// If the events of `revision` are those of a lease's expiry, checks that the lease was allowed
    /// to expire at `at`. Returns `None` if they are not.
    pub(super) fn lease_end(&self, revision: i64, at: MonoTime) -> Option<Verdict> {
        let events = self.model.events(revision);
        let key = &events.first()?.kv.as_ref()?.key;
        let id = self.model.get(key, revision - 1)?.lease;
        let revoke = Request::Revoke(LeaseRevokeRequest { id });
        let effect = evaluate(&self.model, revision - 1, &revoke).ok()?;
        (id != 0 && effect.events == events).then(|| self.leases.expired(id, at))
    }

    /// Checks that no lease remains after the clients have been idle for longer than any TTL.
    ///
    /// # Errors
    /// A lease or a leased key remains.
    pub fn check_leases_expired(&self, left: &[(i64, i64)]) -> Verdict {
        let keys = self.model.state(self.model.revision());
        match keys.iter().find(|kv| kv.lease != 0) {
            Some(kv) => Err(format!("{kv:?} outlived its lease")),
            None if left.is_empty() => Ok(()),
            None => Err(format!("leases {left:?} never ended")),
        }
    }
}

/// The lease that a request refers to, if any.
pub(super) fn lease_of(request: &Request) -> Option<i64> {
    match request {
        Request::Put(request) if request.lease != 0 => Some(request.lease),
        Request::Txn(request) => {
            let ops = request.success.iter().chain(&request.failure);
            let leases = ops.filter_map(|op| match &op.request {
                Some(request_op::Request::RequestPut(put)) => Some(put.lease),
                _ => None,
            });
            leases.filter(|lease| *lease != 0).max()
        }
        Request::Grant(request) => Some(request.id),
        Request::Revoke(request) => Some(request.id),
        Request::Renew(id) | Request::TimeToLive(id) => Some(*id),
        _ => None,
    }
}

fn same_response(request: &Request, expected: &Response, given: &Response) -> bool {
    match (request, expected, given) {
        (Request::Range(request), Response::Range(expected), Response::Range(given))
            if request.keys_only =>
        {
            let mut given = given.clone();
            given.kvs.iter_mut().for_each(strip);
            *expected == given
        }
        _ => expected == given,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ringbolt_proto::mvccpb::event::EventType;

    use super::*;

    /// Under load, a store may hold recently compacted history, but not history compacted long ago.
    #[test]
    fn detects_memory_not_reclaimed_after_compaction() {
        let mut oracle = Oracle::new(Mode::Safe, Duration::ZERO, Duration::ZERO);
        let put = |revision: i64| {
            let kv = KeyValue {
                key: Bytes::from_static(b"a"),
                value: Bytes::from(vec![b'.'; 10_000]),
                create_revision: 2,
                mod_revision: revision,
                version: revision - 1,
                ..KeyValue::default()
            };
            (revision, vec![Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv: None }])
        };
        let status = Status { revision: 101, compacted: -1, ..Status::default() };
        oracle.published(&status, (2..=101).map(put).collect()).expect("they follow");
        let at = MonoTime(0) + Duration::from_secs(1);
        oracle.compaction_times.push((at, 101));
        oracle.check_bytes(1_000_000, at).expect("it was compacted just now");
        oracle.check_bytes(30_000, at + RECLAIM_TIME_MAX).expect("history is forgotten");
        oracle.check_bytes(1_000_000, at + RECLAIM_TIME_MAX).expect_err("it is held");
        oracle.skipped(RECLAIM_TIME_MAX);
        oracle.check_bytes(1_000_000, at + RECLAIM_TIME_MAX).expect("the store stood still");
    }
}
