//! The checks that the oracle needs only for a cluster, where a keyspace never stops as a whole.

use ringbolt_io::MonoTime;
use ringbolt_proto::mvccpb::KeyValue;

use super::model::{Model, contains};
use super::oracle::{Oracle, Verdict};
use super::request::Request;

impl Oracle {
    /// Whether a client requested a compaction at `revision`, or a known fence made it.
    #[must_use]
    pub fn is_compaction_requested(&self, revision: i64) -> bool {
        self.compactions.contains(&revision)
    }

    /// Checks the lease table of the member that has applied the most entries.
    ///
    /// # Errors
    /// A lease is missing before its TTL has passed.
    pub fn check_leases_exist(&self, exists: impl Fn(i64) -> bool, now: MonoTime) -> Verdict {
        let mut ids = self.leases.maybe_alive();
        match ids.find(|id| !exists(*id) && self.leases.surely_alive(*id, now)) {
            Some(id) => Err(format!("lease {id} ended within its TTL")),
            None => Ok(()),
        }
    }

    /// Continues the history from the keys `kept` at a fence. Requests in flight may still take
    /// effect after it. All changes up to `flushed` must have survived.
    ///
    /// # Errors
    /// The fence is too low, a flushed change is lost, or an earlier revision has no owner.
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
        self.settle()?;
        if let Some(flushed) = flushed {
            self.check_flushed(&kept, flushed)?;
        }
        self.model = Model::at(fence, kept);
        (self.floor, self.compacted_floor) = (fence, fence);
        self.compactions.insert(fence);
        self.leases.forget();
        Ok(())
    }

    /// Each key must be as it was at `flushed`, or have a later change that can be explained. The
    /// fence has compacted the events themselves.
    fn check_flushed(&self, kept: &[KeyValue], flushed: i64) -> Verdict {
        let expected = self.model.state(flushed);
        if let Some(old) =
            kept.iter().find(|kv| kv.mod_revision <= flushed && !expected.contains(kv))
        {
            return Err(format!("{old:?} is back, although revision {flushed} was flushed"));
        }
        let may_be_deleted = |kv: &KeyValue| {
            let deletes = self.unknown.values().any(|call| match &call.request {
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
