//! Estimates how many keys a transaction will scan when it is applied.
//!
//! Later writes wait for it, and every restart repeats it until a checkpoint covers the entry. A
//! transaction that would take minutes is therefore rejected before it is proposed. As with the
//! quota, apply never depends on the estimate.

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::compare::TargetUnion;
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};

use super::read::has_filters;
use crate::limits::TXN_SCAN_KEY_VALUE_BYTES;
use crate::mvcc::{KeyRange, Mvcc, ScanAction, Values};
use crate::types::Revision;

/// The most keys and versions that the estimator itself scans for one transaction.
const ESTIMATE_SCAN_KEYS_MAX: usize = 50_000;

/// Returns an upper bound on the keys and versions that the compares and ranges will scan. The keys
/// of deletes are not counted, because a key can be deleted only once.
#[must_use]
pub fn estimate_txn(mvcc: &Mvcc, txn: &TxnRequest) -> u64 {
    Estimator { mvcc, scan_budget: ESTIMATE_SCAN_KEYS_MAX }.txn(txn)
}

struct Estimator<'a> {
    mvcc: &'a Mvcc,
    /// The estimator's remaining scan budget. Once it is spent, the worst case is assumed.
    scan_budget: usize,
}

impl Estimator<'_> {
    fn txn(&mut self, txn: &TxnRequest) -> u64 {
        let compares = txn.compare.iter().map(|one| self.compare(one));
        let compares = compares.fold(0, u64::saturating_add);
        let branches = [&txn.success, &txn.failure].map(|ops| self.ops(ops));
        compares.saturating_add(branches[0].max(branches[1]))
    }

    /// The cost of a transaction's compare. A long value costs more, because a stored value that
    /// equals it is compared to its last byte.
    fn compare(&self, compare: &Compare) -> u64 {
        let each = match &compare.target_union {
            Some(TargetUnion::Value(value)) => 1 + value.len() / TXN_SCAN_KEY_VALUE_BYTES,
            _ => 1,
        };
        self.count(&compare.key, &compare.range_end).saturating_mul(each as u64)
    }

    fn ops(&mut self, ops: &[RequestOp]) -> u64 {
        let cost = ops.iter().map(|op| match &op.request {
            Some(Request::RequestRange(range)) => self.range(range),
            Some(Request::RequestTxn(nested)) => self.txn(nested),
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => 1,
        });
        cost.fold(0, u64::saturating_add)
    }

    fn range(&mut self, request: &RangeRequest) -> u64 {
        if request.revision > 0 {
            return self.historical_range(request);
        }
        let count = self.count(&request.key, &request.range_end);
        let is_in_key_order = request.sort_target == SortTarget::Key as i32
            && request.sort_order != SortOrder::Descend as i32
            && !has_filters(request);
        match u64::try_from(request.limit) {
            _ if request.count_only => 1,
            Ok(limit @ 1..) if is_in_key_order => count.min(limit.saturating_add(1)),
            _ => count,
        }
    }

    /// The cost of a range at an explicit revision, which also scans deleted keys and newer
    /// versions. Any explicit revision may be historical by apply time: the transaction's own puts
    /// supersede the current revision, and earlier proposals can supersede a future one.
    fn historical_range(&mut self, request: &RangeRequest) -> u64 {
        if Revision(request.revision) < self.mvcc.compacted() {
            return 1; // It is refused.
        }
        let newest = self.mvcc.revision();
        let at = Revision(request.revision.min(newest.0 - 1));
        if self.scan_budget > 0 {
            let range = KeyRange::from_wire(&request.key, &request.range_end).into();
            let (before, cost) = (self.scan_budget, &mut self.scan_budget);
            let rest = self
                .mvcc
                .scan_step(range, at, Values::KeysOnly, cost, &mut |_| ScanAction::Continue);
            if rest.is_none() {
                return (before - self.scan_budget) as u64 + 1;
            }
        }
        let dead = match request.range_end.is_empty() {
            true => 0,
            false => self.mvcc.indexed_keys_count().saturating_sub(self.mvcc.keys_count()),
        };
        let count = self.count(&request.key, &request.range_end);
        count + dead + self.mvcc.changes_since(at) as u64
    }

    /// The number of live keys in a range. A single key, the common case, needs no index lookup.
    fn count(&self, key: &Bytes, range_end: &Bytes) -> u64 {
        if range_end.is_empty() {
            return 1;
        }
        // Count at the next revision, to include an entry that is partly applied. The transaction
        // will run after it.
        self.mvcc.count(&KeyRange::from_wire(key, range_end), self.mvcc.revision().next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaseId;

    fn range(revision: i64, limit: i64, count_only: bool) -> RequestOp {
        let all = Bytes::from_static(b"\0");
        let range = RangeRequest {
            key: all.clone(),
            range_end: all,
            revision,
            limit,
            count_only,
            ..RangeRequest::default()
        };
        RequestOp { request: Some(Request::RequestRange(range)) }
    }

    fn nested(ops: Vec<RequestOp>) -> RequestOp {
        let txn = TxnRequest { success: ops, ..TxnRequest::default() };
        RequestOp { request: Some(Request::RequestTxn(txn)) }
    }

    fn hundred_keys() -> Mvcc {
        let mut mvcc = Mvcc::new();
        for number in 0..100_u8 {
            let mut write = mvcc.begin();
            write.put(&[b'k', number], b"", LeaseId(0));
            write.finish();
        }
        mvcc
    }

    /// Nesting multiplies the cost, so a small request can demand more than an hour of work.
    #[test]
    fn ranges_in_nested_transactions_add_up() {
        let mvcc = hundred_keys();
        let cost = |ops| estimate_txn(&mvcc, &TxnRequest { success: ops, ..TxnRequest::default() });
        assert_eq!(cost(vec![range(0, 0, true), range(0, 10, false), range(0, 0, false)]), 112);
        assert!(cost(vec![range(2, 0, true)]) >= 199);
        let one = Bytes::from(vec![b'k', 7]);
        let old = RangeRequest { key: one, revision: 50, ..RangeRequest::default() };
        let old = RequestOp { request: Some(Request::RequestRange(old)) };
        assert_eq!(cost(vec![old.clone(), old]), 4, "changes to other keys do not count");
        let level = |op: &RequestOp| nested(vec![op.clone(); 50]);
        let deep = level(&level(&level(&range(0, 0, false))));
        assert_eq!(cost(vec![deep]), 50 * 50 * 50 * 100);
    }

    /// Comparing long, equal values can take minutes even for few keys, so their size must count.
    #[test]
    fn long_values_cost_more() {
        let all = Bytes::from_static(b"\0");
        let compare = |value: usize| Compare {
            key: all.clone(),
            range_end: all.clone(),
            target_union: Some(TargetUnion::Value(vec![0; value].into())),
            ..Compare::default()
        };
        let cost = |value| {
            estimate_txn(
                &hundred_keys(),
                &TxnRequest { compare: vec![compare(value)], ..TxnRequest::default() },
            )
        };
        assert_eq!((cost(100), cost(10 * TXN_SCAN_KEY_VALUE_BYTES)), (100, 1100));
    }

    /// A put in the same transaction makes the current revision historical. A range at that
    /// revision then scans all tombstones that compaction has not removed.
    #[test]
    fn tombstones_count_at_an_explicit_revision() {
        let mut mvcc = hundred_keys();
        for number in 0..100_u8 {
            let mut write = mvcc.begin();
            write.delete(&[b'k', number]);
            write.finish();
        }
        // Earlier proposals can make a future revision current, so the same holds for those.
        for ahead in 0..3 {
            let ops = vec![range(mvcc.revision().0 + ahead, 0, false)];
            let txn = TxnRequest { success: ops, ..TxnRequest::default() };
            assert!(estimate_txn(&mvcc, &txn) >= 100, "{ahead} ahead");
        }
    }
}
