//! Merges what all members apply into one history, and checks requests and watchers against it.
//!
//! The first member to publish a revision adds it to the oracle's model, and every other member
//! must publish the same events. After a possible loss of writes, the cluster jumps its revision
//! ahead (a *fence*), and the model restarts from the state at that revision. A member that is
//! still below the last fence is not checked, because the history there may have been replaced.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use ringbolt_engine::Revision;
use ringbolt_engine::auth::Principal;
use ringbolt_engine::mvcc::{KeyRange, Values};
use ringbolt_engine::state::State;
use ringbolt_io::MonoTime;

use crate::sim::auth::Shown;
use crate::sim::oracle::{Oracle, Status, Verdict};
use crate::sim::recovery::difference;
use crate::sim::replica::{events, keys};
use crate::sim::request::{Failure, Outcome, Request};
use crate::sim::store::{Message, Setup};
use crate::sim::watches::WatchChecker;

/// In effect, no limit on how late a lease may expire. Elections restart the TTLs, so there is no
/// bound on a lease's life while faults occur.
const LEASE_LATENESS_MAX: Duration = Duration::from_secs(1 << 30);

/// A request in flight.
#[derive(Clone, Copy)]
pub(super) struct CallId {
    id: u64,
    /// The revision of the last fence (a jump after lost writes) when the request was sent.
    fence: i64,
}

/// The history of the cluster's keyspace.
pub(super) struct ObservedChanges {
    pub(super) oracle: Oracle,
    /// The highest compacted revision of any member.
    compacted: i64,
    /// The revision of the last fence (a jump after lost writes), or 0.
    pub(super) fence: i64,
    /// The rolling hash at each index that was observed since the last fence.
    hashes: BTreeMap<u64, u64>,
    /// Whether enough members have lost data that acknowledged writes may be gone.
    pub(super) may_lose: bool,
    /// Whether enough members may doubt their logs to cause a fence. That alone excuses no loss.
    pub(super) may_fence: bool,
    /// A revision that must survive even if `may_lose` is set, because it is flushed on a quorum or
    /// on a voter in safe mode.
    flushed: i64,
    /// A violation that was found while writes may have been lost. It is excused if the cluster
    /// then jumps its revision (a fence), and reported otherwise.
    suspicion: Option<String>,
}

impl ObservedChanges {
    pub(super) fn new(setup: &Setup) -> ObservedChanges {
        let mut oracle = Oracle::new(setup.mode, Duration::ZERO, setup.election_timeout);
        oracle.unwritable(LEASE_LATENESS_MAX);
        oracle.allow_elections();
        oracle.auth.is_cluster = true;
        ObservedChanges {
            oracle,
            compacted: -1,
            fence: 0,
            hashes: BTreeMap::new(),
            may_lose: false,
            may_fence: false,
            flushed: 0,
            suspicion: None,
        }
    }

    /// Checks the state of a member that was last checked at revision `seen`.
    pub(super) fn observe(&mut self, state: &State, seen: i64, now: MonoTime) -> Verdict {
        if state.alarms.corrupt() {
            return Err("alarm: CORRUPT is raised".to_owned());
        }
        if state.mvcc.revision().0 < self.fence {
            return Ok(());
        }
        let compacted = state.mvcc.compacted().0;
        if compacted > self.fence && !self.oracle.is_compaction_requested(compacted) {
            self.check_fence(state).map_err(|violation| format!("durability: {violation}"))?;
        }
        if self.suspicion.is_some() {
            return Ok(());
        }
        match self.merge(state, seen, now) {
            Err(violation) if self.may_lose => {
                self.suspicion = Some(violation);
                Ok(())
            }
            verdict => verdict,
        }
    }

    fn check_fence(&mut self, state: &State) -> Verdict {
        let fence = state.mvcc.compacted().0;
        if !self.may_lose {
            if !self.may_fence {
                return Err(format!("a fence to {fence}, although a quorum has lost nothing"));
            }
            self.note_flushed(i64::MAX);
        }
        let kept = state.mvcc.range(&KeyRange::everything(), Revision(fence), 0, Values::Full);
        let flushed = Some(self.flushed).filter(|flushed| *flushed >= self.fence.max(1));
        self.oracle.restart_at_fence(fence, kept, flushed)?;
        self.oracle.restart_auth_at_fence(&Shown::of(state), flushed)?;
        (self.fence, self.compacted, self.suspicion) = (fence, fence, None);
        self.hashes.clear();
        Ok(())
    }

    fn merge(&mut self, state: &State, seen: i64, now: MonoTime) -> Verdict {
        let (revision, compacted) = (state.mvcc.revision().0, state.mvcc.compacted().0);
        let (index, hash) = (state.applied().0, hash_of(state));
        self.oracle.auth.observe(&Shown::of(state)).map_err(|found| format!("auth: {found}"))?;
        let known = self.oracle.model().revision();
        let mut shown = events(state, seen.max(compacted) + 1);
        let new = shown.split_off(shown.partition_point(|(at, _)| *at <= known));
        for (at, events) in &shown {
            let expected = self.oracle.model().events(*at);
            if expected != events {
                return Err(format!("agreement: revision {at} is {events:?}, not {expected:?}"));
            }
        }
        let other = *self.hashes.entry(index).or_insert(hash);
        if other != hash {
            return Err(format!("agreement: index {index} has the hashes {hash:x} and {other:x}"));
        }
        self.compacted = self.compacted.max(compacted);
        if revision > known {
            let status = Status { revision, compacted: self.compacted, now };
            self.oracle.published(&status, new).map_err(|found| format!("oracle: {found}"))?;
        }
        // After a restart or a snapshot, the events that this member was not checked for may
        // already be compacted, so compare the keys instead.
        if seen < compacted {
            let (expected, actual) = (self.oracle.model().state(revision), keys(state));
            if expected != actual {
                return Err(format!(
                    "agreement: at {revision}, {}",
                    difference(&expected, &actual)
                ));
            }
        }
        if self.hashes.last_key_value().is_some_and(|(last, _)| *last == index) {
            let exists = |id| state.leases.get(ringbolt_engine::LeaseId(id)).is_some();
            self.oracle
                .check_leases_exist(exists, now)
                .map_err(|found| format!("leases: {found}"))?;
        }
        Ok(())
    }

    /// Records that `revision` and all earlier ones are durable, so that they must survive any
    /// loss.
    pub(super) fn note_flushed(&mut self, revision: i64) {
        if self.suspicion.is_none() {
            self.flushed = self.flushed.max(revision.min(self.oracle.model().revision()));
        }
    }

    /// Records that every member has recovered, so that no further revision jump (fence) is
    /// justified. Fails if a violation is still waiting for a fence to excuse it.
    pub(super) fn all_recovered(&mut self) -> Verdict {
        self.may_lose = false;
        self.suspicion.take().map_or(Ok(()), |found| Err(format!("{found}, and no fence followed")))
    }

    pub(super) fn call(
        &mut self,
        principal: &Principal,
        request: &Request,
        now: MonoTime,
    ) -> CallId {
        CallId { id: self.oracle.call(principal, request, now), fence: self.fence }
    }

    /// Checks the outcome of a request. If the revision jumped after lost writes (a fence) while it
    /// was in flight, its outcome counts as unknown.
    pub(super) fn returned(&mut self, call: CallId, outcome: &Outcome, now: MonoTime) -> Verdict {
        let is_comparable = call.fence == self.fence && self.suspicion.is_none();
        let outcome = if is_comparable { outcome } else { &Err(Failure::Unknown) };
        let revision = self.oracle.model().revision();
        let status = Status { revision, compacted: self.compacted, now };
        self.oracle.returned(call.id, outcome, &status).map_err(|found| format!("oracle: {found}"))
    }

    /// Checks a message to a watcher. No watcher may continue past a revision jump after lost
    /// writes (a fence); it must be cancelled.
    pub(super) fn received(&mut self, checker: &mut WatchChecker, message: &Message) -> Verdict {
        let is_cancelled = matches!(message, Message::Compacted(_));
        if message.revision() < self.fence || self.suspicion.is_some() {
            checker.next = checker.next.filter(|_| !is_cancelled);
            return Ok(());
        }
        if let Some(next) = checker.next.filter(|next| *next < self.fence && !is_cancelled) {
            return Err(format!("{message:?} at {next}, across the fence to {}", self.fence));
        }
        self.oracle.observe_revision(message.revision());
        checker.received(message, self.oracle.model(), self.compacted)
    }
}

/// The hash by which members are compared: the state's rolling hash. A state has none while the log
/// is in etcd's format, so hash the revisions, leases and members, which events do not show.
fn hash_of(state: &State) -> u64 {
    if !state.is_mixed() {
        return state.rolling_hash().value();
    }
    let mut hasher = DefaultHasher::new();
    (state.mvcc.revision().0, state.mvcc.compacted().0, state.members.version).hash(&mut hasher);
    let leases: BTreeMap<_, _> = state.leases.iter().map(|(id, it)| (id.0, it.ttl_s())).collect();
    let members = state.members.iter().map(|it| (it.id.0, it.is_learner, &it.name, &it.peer_urls));
    (leases, members.collect::<Vec<_>>()).hash(&mut hasher);
    hasher.finish()
}
