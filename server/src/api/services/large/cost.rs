//! Estimates the memory that a response will need, so that it can be charged before the request
//! runs. A request waits until that memory is free.

use ringbolt_engine::limits::DELETE_KVS_MAX;
use ringbolt_engine::mvcc::{Deferred, End, KeyRange, count_max};
use ringbolt_engine::state::State;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest,
};
use ringbolt_proto::mvccpb::KeyValue;

use crate::budget::Charge;
use crate::limits::RESPONSE_EXEMPT_BYTES;

/// The charge for one key-value: only the struct, because the store owns the key and value bytes.
pub const KV_BYTES: usize = size_of::<KeyValue>();
/// The charge for one key-value of a range that has to be sorted.
const SORTED_KV_BYTES: usize = 2 * KV_BYTES;

/// The extra charge for each key-value if the store has patches (values stored as differences from
/// another value). Such a value is built only when it is sent, and until then needs an entry in
/// `Deferred` and another in the encoder.
fn patch_bytes(state: &State) -> usize {
    if state.mvcc.bases_count() > 0 { 2 * Deferred::VALUE_BYTES } else { 0 }
}

/// The cost in bytes of a range whose key-values are all in memory at once, at the current state.
pub fn range_cost(state: &State, range: &RangeRequest) -> usize {
    if range.count_only {
        return 0;
    }
    let mut found = count(state, &KeyRange::from_wire(&range.key, &range.range_end));
    if range.revision > 0 && !range.range_end.is_empty() {
        // Any deleted key that is still in the index may have existed at that revision.
        let deleted = state.mvcc.indexed_keys_count() - state.mvcc.keys_count();
        found = found.saturating_add(usize::try_from(deleted).unwrap_or(usize::MAX));
    }
    let limit = usize::try_from(range.limit).ok().filter(|limit| *limit > 0);
    let sorted = range.sort_order != 0 || range.sort_target != 0;
    let kv_bytes = if sorted { SORTED_KV_BYTES } else { KV_BYTES };
    found.min(limit.unwrap_or(usize::MAX)).saturating_mul(kv_bytes + patch_bytes(state))
}

/// The most key-values that a response with this charge can have.
pub fn kvs_of(charge: &Charge) -> usize {
    charge.bytes() / KV_BYTES
}

/// The size of the store per key, with its history.
pub fn mean_key_bytes(state: &State) -> usize {
    usize::try_from(state.size_bytes() / state.mvcc.keys_count().max(1)).unwrap_or(usize::MAX)
}

/// Whether a range in key order probably returns more than `RESPONSE_EXEMPT_BYTES`, the size up to
/// which a response never waits for memory.
pub fn is_large_list(state: &State, range: &RangeRequest) -> bool {
    let limit = usize::try_from(range.limit).ok().filter(|limit| *limit > 0);
    let found = count(state, &KeyRange::from_wire(&range.key, &range.range_end));
    let found = found.min(limit.unwrap_or(usize::MAX));
    let key_bytes = if range.keys_only { KV_BYTES } else { mean_key_bytes(state) };
    !range.count_only && found > 1 && found.saturating_mul(key_bytes) > RESPONSE_EXEMPT_BYTES
}

/// The cost in bytes of the response to a delete, which is zero without `prev_kv`.
pub fn delete_cost(state: &State, delete: &DeleteRangeRequest) -> usize {
    let range = KeyRange::from_wire(&delete.key, &delete.range_end);
    let kv_bytes = KV_BYTES + patch_bytes(state);
    if delete.prev_kv { count(state, &range).min(DELETE_KVS_MAX) * kv_bytes } else { 0 }
}

/// The cost in bytes of the response to a transaction, for its more expensive branch, and of the
/// decoded transaction itself.
pub fn txn_cost(state: &State, txn: &TxnRequest) -> usize {
    response_cost(state, txn).saturating_add(decoded_cost(txn))
}

/// The decoded size of the nested transactions in both branches. `--max-txn-ops` limits only each
/// level, and an operation of two bytes decodes to more than a hundred.
fn nested_cost(txn: &TxnRequest) -> usize {
    let ops = txn.success.iter().chain(&txn.failure);
    let costs = ops.filter_map(|op| match &op.request {
        Some(Request::RequestTxn(nested)) => Some(decoded_cost(nested)),
        _ => None,
    });
    costs.sum()
}

/// The decoded size of a transaction and of those nested in it, without keys and values.
pub fn decoded_cost(txn: &TxnRequest) -> usize {
    txn.compare.capacity() * size_of::<Compare>()
        + (txn.success.capacity() + txn.failure.capacity()) * size_of::<RequestOp>()
        + nested_cost(txn)
}

fn response_cost(state: &State, txn: &TxnRequest) -> usize {
    let branch = |ops: &[RequestOp]| {
        ops.iter().fold(0usize, |cost, op| cost.saturating_add(op_cost(state, op)))
    };
    branch(&txn.success).max(branch(&txn.failure))
}

fn op_cost(state: &State, op: &RequestOp) -> usize {
    match &op.request {
        Some(Request::RequestRange(range)) => range_cost(state, range),
        Some(Request::RequestDeleteRange(delete)) => delete_cost(state, delete),
        Some(Request::RequestTxn(txn)) => size_of::<ResponseOp>() + response_cost(state, txn),
        Some(Request::RequestPut(_)) | None => KV_BYTES,
    }
}

fn count(state: &State, range: &KeyRange) -> usize {
    if range.end == End::Single {
        return 1;
    }
    usize::try_from(count_max(&state.mvcc, range)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ringbolt_engine::LeaseId;
    use ringbolt_engine::state::StateConfig;

    use super::*;

    /// Empty nested transactions need no permission and return nothing, but they fill memory, also
    /// in the branch that does not run.
    #[test]
    fn nested_transactions_are_charged() {
        let state = State::new(StateConfig::default());
        let ten = |txn| vec![RequestOp { request: Some(Request::RequestTxn(txn)) }; 10];
        let inner = TxnRequest { success: ten(TxnRequest::default()), ..TxnRequest::default() };
        let outer =
            TxnRequest { success: ten(inner.clone()), failure: ten(inner), compare: vec![] };
        let expected = 220 * size_of::<RequestOp>() + 110 * size_of::<ResponseOp>();
        assert_eq!(txn_cost(&state, &outer), expected);
    }

    /// A range at an old revision may return keys that have been deleted since.
    #[test]
    fn a_historical_range_is_charged_for_deleted_keys() {
        let mut state = State::new(StateConfig::default());
        for is_put in [true, false] {
            let mut write = state.mvcc.begin();
            for key in [b"a", b"b", b"c"] {
                if is_put {
                    write.put(key, b"", LeaseId(0));
                } else {
                    write.delete(key);
                }
            }
            write.finish();
        }
        let all = Bytes::from_static(b"\0");
        let past = RangeRequest {
            key: all.clone(),
            range_end: all,
            revision: 2,
            sort_order: 1,
            ..RangeRequest::default()
        };
        assert_eq!(range_cost(&state, &past), 3 * SORTED_KV_BYTES);
        assert_eq!(range_cost(&state, &RangeRequest { revision: 0, ..past }), 0);
    }
}
