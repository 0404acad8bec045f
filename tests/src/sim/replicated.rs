//! The checks that the oracle needs only for a cluster, where a keyspace never stops as a whole.

use std::collections::BTreeSet;

use ringbolt_io::MonoTime;
use ringbolt_proto::mvccpb::KeyValue;

use super::auth::{Shown, Version};
use super::claims;
use super::model::{Model, contains};
use super::oracle::{Oracle, Verdict};
use super::request::Request;

impl Oracle {
    /// Whether a compaction at `revision` is explained: a client requested it, or it is part of a
    /// known revision jump after a loss (a fence).
    #[must_use]
    pub fn is_compaction_requested(&self, revision: i64) -> bool {
        self.compactions.contains(&revision)
    }

    /// Checks the lease table of the member that has applied the most entries.
    ///
    /// # Errors
    /// A lease is missing before its TTL has passed.
    pub fn check_leases_exist(&self, exists: impl Fn(i64) -> bool, now: MonoTime) -> Verdict {
        // The leader may have renewed a new lease whose grant no observed member has applied.
        let mut ids = self.leases.maybe_alive().filter(|id| !self.leases.is_being_granted(*id));
        match ids.find(|id| !exists(*id) && self.leases.surely_alive(*id, now)) {
            Some(id) => Err(format!("lease {id} ended within its TTL")),
            None => Ok(()),
        }
    }

    /// Restarts the model at a fence (the revision jump after a loss of history), from the
    /// surviving keys `kept`. All changes up to revision `flushed` must have survived. A request
    /// with an unknown outcome may still take effect after the fence, unless it created a revision
    /// that survived.
    ///
    /// # Errors
    /// The fence is too low, a flushed change is lost, or no request explains an earlier revision.
    pub fn restart_at_fence(
        &mut self,
        fence: i64,
        kept: Vec<KeyValue>,
        flushed: Option<i64>,
    ) -> Verdict {
        let known = self.model.revision();
        if fence <= known {
            return Err(format!("a fence to {fence}, and {known} was published"));
        }
        self.unknown.extend(self.pending.clone());
        let owners = claims::assign(self)?;
        if let Some(flushed) = flushed {
            self.check_flushed(&kept, flushed, &owners)?;
        }
        let survived = self.last_revision_in(&kept).max(flushed.unwrap_or(0));
        self.candidates.retain(|revision, _| *revision <= survived);
        self.model = Model::at(fence, kept);
        (self.floor, self.compacted_floor) = (fence, fence);
        self.compactions.insert(fence);
        self.leases.forget();
        Ok(())
    }

    /// Restarts the history of users and roles from the auth store that is `shown` after a fence.
    /// Call it after [`Oracle::restart_at_fence`], which needs the old history.
    ///
    /// # Errors
    /// A change before the revision `flushed` is lost.
    pub fn restart_auth_at_fence(&mut self, shown: &Shown, flushed: Option<i64>) -> Verdict {
        for call in self.pending.values_mut().chain(self.unknown.values_mut()) {
            call.auth_floor = Version::default();
        }
        self.auth.restart_at_fence(shown, flushed)
    }

    /// The last known revision that wrote one of the keys `kept`. A log is lost from its end, so
    /// all earlier revisions have survived too.
    fn last_revision_in(&self, kept: &[KeyValue]) -> i64 {
        let known = kept.iter().filter(|kv| self.model.get(&kv.key, kv.mod_revision) == Some(kv));
        known.map(|kv| kv.mod_revision).max().unwrap_or(0)
    }

    /// Checks that the changes up to revision `flushed` have survived a loss. The fence has
    /// compacted their events, so this compares keys: each must be in `kept` as it was at
    /// `flushed`, unless a later change explains the difference. The calls in `owners` already
    /// explain earlier revisions, so they cannot explain a missing key.
    fn check_flushed(&self, kept: &[KeyValue], flushed: i64, owners: &BTreeSet<u64>) -> Verdict {
        let expected = self.model.state(flushed);
        if let Some(old) =
            kept.iter().find(|kv| kv.mod_revision <= flushed && !expected.contains(kv))
        {
            return Err(format!("{old:?} is back, although revision {flushed} was flushed"));
        }
        let may_be_deleted = |kv: &KeyValue| {
            let mut free = self.unknown.iter().filter(|(id, _)| !owners.contains(id));
            let deletes = free.any(|(_, call)| match &call.request {
                Request::Delete(delete) => contains(&delete.key, &delete.range_end, &kv.key),
                Request::Put(put) => put.key == kv.key && put.lease != 0,
                request => matches!(request, Request::Txn(_)),
            });
            deletes || kv.lease != 0 || self.model.get(&kv.key, self.model.revision()) != Some(kv)
        };
        let is_missing = |kv: &&KeyValue| kept.iter().all(|other| other.key != kv.key);
        match expected.iter().filter(is_missing).find(|kv| !may_be_deleted(kv)) {
            Some(lost) => Err(format!("{lost:?} is lost, although revision {flushed} was flushed")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ringbolt_engine::auth::Principal;
    use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

    use super::*;
    use crate::sim::evaluate::evaluate;
    use crate::sim::oracle::Status;
    use crate::sim::request::Failure;
    use crate::sim::store::Mode;

    const FENCE: i64 = 100;

    fn put(key: &'static str) -> Request {
        Request::Put(PutRequest { key: key.into(), value: key.into(), ..PutRequest::default() })
    }

    fn delete(key: &'static str, range_end: &'static str) -> Request {
        let (key, range_end) = (key.into(), range_end.into());
        Request::Delete(DeleteRangeRequest { key, range_end, prev_kv: false })
    }

    /// An oracle whose clients have sent `requests` and given up on them.
    fn after_timeouts(requests: &[Request]) -> Oracle {
        let mut oracle = Oracle::new(Mode::Memory, Duration::ZERO, Duration::ZERO);
        for request in requests {
            let id = oracle.call(&Principal::Server, request, MonoTime(0));
            oracle.returned(id, &Err(Failure::Unknown), &Status::default()).expect("unknown");
        }
        oracle
    }

    fn apply(oracle: &mut Oracle, request: &Request) {
        let at = oracle.model.revision();
        let events = evaluate(&oracle.model, at, request).expect("it is valid").events;
        let status = Status { revision: at + 1, compacted: oracle.compacted(), now: MonoTime(0) };
        oracle.published(&status, vec![(at + 1, events)]).expect("it follows");
    }

    fn fence(oracle: &mut Oracle, survived: i64) {
        oracle.restart_at_fence(FENCE, oracle.model.state(survived), None).expect("a valid fence");
    }

    /// The leader applies a forwarded put and loses it. The follower proposes it again after the
    /// fence. The oracle accepts that, because the surviving history has the put only once.
    #[test]
    fn a_request_takes_effect_again_after_its_revision_was_lost() {
        let mut oracle = after_timeouts(&[put("a"), put("b")]);
        apply(&mut oracle, &put("a"));
        apply(&mut oracle, &put("b"));
        fence(&mut oracle, 2);
        apply(&mut oracle, &put("b"));
        oracle.settle().expect("the surviving history has it once");
    }

    /// A request whose revision has survived a fence must not take effect a second time, whether it
    /// had timed out before the fence or was still in flight.
    #[test]
    fn a_request_whose_revision_survived_must_not_take_effect_again() {
        for is_in_flight in [false, true] {
            let mut oracle = after_timeouts(&[]);
            let id = oracle.call(&Principal::Server, &put("a"), MonoTime(0));
            let time_out = |oracle: &mut Oracle| {
                oracle.returned(id, &Err(Failure::Unknown), &Status::default()).expect("unknown");
            };
            apply(&mut oracle, &put("a"));
            if is_in_flight {
                fence(&mut oracle, 2);
                time_out(&mut oracle);
            } else {
                time_out(&mut oracle);
                fence(&mut oracle, 2);
            }
            apply(&mut oracle, &put("a"));
            let violation = oracle.settle().expect_err("it was applied twice");
            assert!(violation.contains("once too often"), "{violation}");
        }
    }

    /// The lease has expired unseen. The leader has granted it again and renewed it, and no other
    /// member has applied that grant.
    #[test]
    fn a_renewed_lease_may_be_missing_while_its_grant_is_open() {
        let mut oracle = after_timeouts(&[]);
        let now = MonoTime(0) + Duration::from_secs(60);
        oracle.leases.grant_called(7, 5);
        oracle.leases.granted(7, MonoTime(0), MonoTime(0));
        oracle.leases.grant_called(7, 5);
        oracle.leases.renew_called(7);
        oracle.leases.renewed(7, 5, now, oracle.leases.known(7, now), now).expect("renewed");
        assert!(oracle.leases.surely_alive(7, now));
        oracle.check_leases_exist(|_| false, now).expect("the grant is on its way");
        oracle.leases.granted(7, now, now);
        oracle.check_leases_exist(|_| false, now).expect_err("the grant is acknowledged");
    }

    /// Either deletion could have created revision 3, but only the range deletion explains the
    /// revision after the fence. The oracle must then attribute revision 3 to the other deletion.
    #[test]
    fn a_revision_after_a_fence_can_change_the_owner_of_an_earlier_one() {
        let mut oracle = after_timeouts(&[put("a"), put("b"), delete("a", "c"), delete("a", "")]);
        for request in [put("a"), delete("a", ""), put("b")] {
            apply(&mut oracle, &request);
        }
        fence(&mut oracle, 4);
        apply(&mut oracle, &delete("a", "c"));
        oracle.settle().expect("each request owns one revision");
    }
}
