//! Answers with many key-values outside of a plain list: transactions, deletions that give back
//! what they deleted. Their encoded form is never held: it is made as flow control has room.
//!
//! ```text
//! request ── cost ──► afford ──► charged, or refused before anything happens
//! response ──► pieces: [tags, lengths, small fields] [key-values] [tags …] … ──► 64 KiB at a time
//! ```
//! Keys and values are the store's own, and count there. A client that does not read outlives them:
//! what is compacted away meanwhile counts as the answer's, or ends it where there is no room.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{self, WireType};
use ringbolt_engine::mvcc::{End, KeyRange};
use ringbolt_engine::state::{Pin, State};
use ringbolt_engine::watch::WATCH_EVENTS_FIELD;
use ringbolt_engine::{Reason, Revision};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::response_op::Response;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseOp, TxnRequest, TxnResponse,
};
use ringbolt_proto::mvccpb::{Event, KeyValue};

use super::Keyspace;
use crate::budget::{BudgetShare, Charge, Owner};
use crate::error::status_of;
use crate::grpc::Status;
use crate::limits::{
    CHUNK_SLACK_BYTES, COMPACTION_CHECK_INTERVAL, LIST_PIN_TIME_MAX, RANGE_CHUNK_BYTES,
};
use crate::rpc::Call;

/// What a key-value of an answer is charged: its own table, not the bytes it shares with the store.
pub(super) const KV_BYTES: usize = size_of::<KeyValue>();
/// The same while it is sorted.
const SORTED_KV_BYTES: usize = 2 * KV_BYTES;
/// Field number of `KeyValue.value`.
const KV_VALUE_FIELD: u32 = 5;

/// What an answer is charged until it is sent.
#[derive(Debug)]
pub(super) struct Held(Charge);

impl Held {
    pub(super) fn charge(share: &Rc<BudgetShare>, bytes: usize) -> Held {
        Held(Charge::new(share, Owner::Calls, bytes))
    }

    /// Holds so much now.
    pub(super) fn set(&mut self, bytes: usize) {
        self.0.set(bytes);
    }

    fn bytes(&self) -> usize {
        self.0.bytes()
    }

    /// Charges what an answer will hold.
    ///
    /// *Errors*: the budget has no room for it.
    pub(super) fn afford(keyspace: &Keyspace, bytes: usize) -> Result<Held, Status> {
        if !keyspace.share.has_capacity(bytes) {
            return Err(status_of(Reason::MemoryBudget));
        }
        Ok(Held::charge(&keyspace.share, bytes))
    }
}

/// What the answer of a range that is held whole costs, as far as the store knows now.
pub(super) fn range_cost(state: &State, range: &RangeRequest) -> usize {
    if range.count_only {
        return 0;
    }
    let mut found = count(state, &KeyRange::from_wire(&range.key, &range.range_end));
    if range.revision > 0 && !range.range_end.is_empty() {
        // Any key that is gone and still kept may have been there.
        let deleted = state.mvcc.indexed_keys_count() - state.mvcc.keys_count();
        found = found.saturating_add(usize::try_from(deleted).unwrap_or(usize::MAX));
    }
    let limit = usize::try_from(range.limit).ok().filter(|limit| *limit > 0);
    let sorted = range.sort_order != 0 || range.sort_target != 0;
    let kv_bytes = if sorted { SORTED_KV_BYTES } else { KV_BYTES };
    found.min(limit.unwrap_or(usize::MAX)).saturating_mul(kv_bytes)
}

/// What the answer of a deletion costs.
pub(super) fn delete_cost(state: &State, delete: &DeleteRangeRequest) -> usize {
    let range = KeyRange::from_wire(&delete.key, &delete.range_end);
    if delete.prev_kv { count(state, &range).saturating_mul(KV_BYTES) } else { 0 }
}

/// What the answer of a transaction costs: of its dearer branch.
pub(super) fn txn_cost(state: &State, txn: &TxnRequest) -> usize {
    let branch = |ops: &[RequestOp]| {
        ops.iter().fold(0usize, |cost, op| cost.saturating_add(op_cost(state, op)))
    };
    branch(&txn.success).max(branch(&txn.failure))
}

/// The oldest revision that a transaction asks for by its number.
pub(super) fn oldest_revision(txn: &TxnRequest) -> Option<Revision> {
    let ops = txn.success.iter().chain(&txn.failure);
    let revisions = ops.filter_map(|op| match &op.request {
        Some(Request::RequestRange(range)) if range.revision > 0 => Some(Revision(range.revision)),
        Some(Request::RequestTxn(txn)) => oldest_revision(txn),
        _ => None,
    });
    revisions.min()
}

fn op_cost(state: &State, op: &RequestOp) -> usize {
    match &op.request {
        Some(Request::RequestRange(range)) => range_cost(state, range),
        Some(Request::RequestDeleteRange(delete)) => delete_cost(state, delete),
        Some(Request::RequestTxn(txn)) => txn_cost(state, txn),
        Some(Request::RequestPut(_)) | None => KV_BYTES,
    }
}

fn count(state: &State, range: &KeyRange) -> usize {
    if range.end == End::Single {
        return 1;
    }
    usize::try_from(state.mvcc.count(range, state.mvcc.revision())).unwrap_or(usize::MAX)
}

/// A message taken apart, in the order of its bytes.
#[derive(Debug, Default)]
pub(super) struct ChunkEncoder {
    queue: VecDeque<Part>,
    size: usize,
}

#[derive(Debug)]
enum Part {
    Bytes(Vec<u8>),
    /// A large value.
    Value(Bytes),
    KeyValues {
        field: u32,
        kvs: VecDeque<KeyValue>,
    },
}

impl ChunkEncoder {
    /// A transaction's answer.
    pub(super) fn from_txn(response: TxnResponse) -> ChunkEncoder {
        let TxnResponse { header, succeeded, responses } = response;
        let mut encoder = ChunkEncoder::default();
        encoder.push_message(&TxnResponse { header, succeeded, responses: Vec::new() });
        for op in responses {
            encoder.push_nested(3, ChunkEncoder::from_op(op));
        }
        encoder
    }

    /// A put's answer.
    pub(super) fn from_put(response: PutResponse) -> ChunkEncoder {
        let PutResponse { header, prev_kv } = response;
        let mut encoder = ChunkEncoder::default();
        encoder.push_message(&PutResponse { header, prev_kv: None });
        encoder.push_key_values(2, prev_kv.into_iter().collect());
        encoder
    }

    /// A deletion's answer.
    pub(super) fn from_delete(response: DeleteRangeResponse) -> ChunkEncoder {
        let DeleteRangeResponse { header, deleted, prev_kvs } = response;
        let mut encoder = ChunkEncoder::default();
        encoder.push_message(&DeleteRangeResponse { header, deleted, prev_kvs: Vec::new() });
        encoder.push_key_values(3, prev_kvs);
        encoder
    }

    /// The answer of a range that is held whole.
    pub(super) fn from_range(response: RangeResponse) -> ChunkEncoder {
        let RangeResponse { header, kvs, more, count } = response;
        let mut encoder = ChunkEncoder::default();
        encoder.push_message(&RangeResponse { header, ..RangeResponse::default() });
        encoder.push_key_values(2, kvs);
        encoder.push_message(&RangeResponse { more, count, ..RangeResponse::default() });
        encoder
    }

    fn from_op(op: ResponseOp) -> ChunkEncoder {
        let mut encoder = ChunkEncoder::default();
        match op.response {
            Some(Response::ResponseRange(range)) => {
                encoder.push_nested(1, ChunkEncoder::from_range(range))
            }
            Some(Response::ResponsePut(put)) => encoder.push_nested(2, ChunkEncoder::from_put(put)),
            Some(Response::ResponseDeleteRange(delete)) => {
                encoder.push_nested(3, ChunkEncoder::from_delete(delete));
            }
            Some(Response::ResponseTxn(txn)) => encoder.push_nested(4, ChunkEncoder::from_txn(txn)),
            response => encoder.push_message(&ResponseOp { response }),
        }
        encoder
    }

    /// Its encoded size.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// An event, as a field of a watch response.
    pub(super) fn push_event(&mut self, event: Event) {
        let Event { r#type, kv, prev_kv } = event;
        let mut encoder = ChunkEncoder::default();
        encoder.push_message(&Event { r#type, kv: None, prev_kv: None });
        encoder.push_key_values(2, kv.into_iter().collect());
        encoder.push_key_values(3, prev_kv.into_iter().collect());
        self.push_nested(WATCH_EVENTS_FIELD, encoder);
    }

    fn push_message(&mut self, message: &impl Message) {
        self.push_bytes(message.encode_to_vec());
    }

    pub(super) fn push_bytes(&mut self, bytes: Vec<u8>) {
        self.size += bytes.len();
        match self.queue.back_mut() {
            Some(Part::Bytes(before)) => before.extend(bytes),
            _ => self.queue.push_back(Part::Bytes(bytes)),
        }
    }

    fn push_key_values(&mut self, field: u32, kvs: Vec<KeyValue>) {
        let size = |kv| encoding::message::encoded_len(field, kv);
        self.size += kvs.iter().map(size).sum::<usize>();
        self.queue.push_back(Part::KeyValues { field, kvs: kvs.into() });
    }

    fn push_nested(&mut self, field: u32, inner: ChunkEncoder) {
        let mut prefix = Vec::new();
        encoding::encode_key(field, WireType::LengthDelimited, &mut prefix);
        encoding::encode_varint(u64::try_from(inner.size).unwrap_or(u64::MAX), &mut prefix);
        self.push_bytes(prefix);
        self.size += inner.size;
        self.queue.extend(inner.queue);
    }

    /// The next bytes; none at the end.
    pub(super) fn next_chunk(&mut self) -> Option<Bytes> {
        self.next_chunk_of(RANGE_CHUNK_BYTES)
    }

    /// As `next`, about so many of them.
    pub(super) fn next_chunk_of(&mut self, bytes_max: usize) -> Option<Bytes> {
        let mut chunk = Vec::with_capacity(bytes_max + CHUNK_SLACK_BYTES);
        while chunk.len() < bytes_max {
            match self.queue.front_mut() {
                None => break,
                Some(Part::Bytes(bytes)) => {
                    chunk.append(bytes);
                    self.queue.pop_front();
                }
                Some(Part::Value(value)) => {
                    // Copied: a part of it would keep all of it for a client that reads no more.
                    let part = value.len().min(bytes_max - chunk.len());
                    chunk.extend_from_slice(&value.split_to(part));
                    if value.is_empty() {
                        self.queue.pop_front();
                    }
                }
                Some(Part::KeyValues { field, kvs }) => match kvs.pop_front() {
                    Some(kv) if kv.value.len() > bytes_max => {
                        let [prefix, value, suffix] = split_at_value(*field, kv);
                        chunk.extend_from_slice(&prefix);
                        self.queue.push_front(Part::Bytes(suffix.into()));
                        self.queue.push_front(Part::Value(value));
                    }
                    Some(kv) => encoding::message::encode(*field, &kv, &mut chunk),
                    None => drop(self.queue.pop_front()),
                },
            }
        }
        (!chunk.is_empty()).then(|| chunk.into())
    }
}

/// A key-value with a large value: what comes before the value, the value, and what is behind it.
fn split_at_value(field: u32, kv: KeyValue) -> [Bytes; 3] {
    let mut prefix = Vec::new();
    encoding::encode_key(field, WireType::LengthDelimited, &mut prefix);
    encoding::encode_varint(kv.encoded_len() as u64, &mut prefix);
    let KeyValue { value, lease, .. } = kv;
    KeyValue { value: Bytes::new(), lease: 0, ..kv }.encode_raw(&mut prefix);
    encoding::encode_key(KV_VALUE_FIELD, WireType::LengthDelimited, &mut prefix);
    encoding::encode_varint(value.len() as u64, &mut prefix);
    let suffix = KeyValue { lease, ..KeyValue::default() }.encode_to_vec();
    [prefix.into(), value, suffix.into()]
}

/// Answers piece by piece; `held` is given back at the end. `pin` is of the versions it has.
pub(super) async fn send(
    keyspace: &Keyspace,
    call: Call,
    mut encoder: ChunkEncoder,
    held: Held,
    pin: Rc<Pin>,
) {
    let size = encoder.size();
    let left = Cell::new(size);
    let next = async || {
        let chunk = encoder.next_chunk();
        left.set(left.get() - chunk.as_ref().map_or(0, Bytes::len));
        Ok(chunk)
    };
    let too_late = outgrown(keyspace, held, &pin, &left);
    // A client that goes away needs no answer.
    let _ = call.responder.unary_chunked(size, next, too_late).await;
}

/// Ends when the store has let go of what an answer has `left`, and there is no room for that.
pub(super) async fn outgrown(
    keyspace: &Keyspace,
    mut held: Held,
    pin: &Pin,
    left: &Cell<usize>,
) -> Status {
    let least = held.bytes();
    loop {
        keyspace.io.sleep(COMPACTION_CHECK_INTERVAL).await;
        if keyspace.is_under_pressure() {
            pin.release();
        }
        if pin.is_live() || keyspace.replica.state().mvcc.compacted() <= pin.at() {
            continue;
        }
        let bytes = left.get().max(least);
        if bytes > held.bytes() && !keyspace.share.has_capacity(bytes - held.bytes()) {
            return status_of(Reason::MemoryBudget);
        }
        held.set(bytes);
    }
}

/// Keeps the versions of `at` in the store, and in its accounts, for as long as a list's; unless
/// they may have left it already.
pub(super) fn pin(keyspace: &Keyspace, at: Revision) -> Rc<Pin> {
    let (state, until) = (keyspace.replica.state(), keyspace.io.now() + LIST_PIN_TIME_MAX);
    let pin = state.pin(at, until);
    if at < state.mvcc.compacted() {
        pin.release();
    }
    Rc::new(pin)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringbolt_engine::LeaseId;
    use ringbolt_engine::state::StateConfig;
    use ringbolt_proto::etcdserverpb::{PutResponse, ResponseHeader};

    fn kvs(count: usize) -> Vec<KeyValue> {
        let kv = |index: usize| KeyValue {
            key: format!("k{index}").into(),
            value: vec![b'v'; index % 700].into(),
            mod_revision: 7,
            ..KeyValue::default()
        };
        (0..count).map(kv).collect()
    }

    fn op(response: Response) -> ResponseOp {
        ResponseOp { response: Some(response) }
    }

    fn txn(responses: Vec<ResponseOp>) -> TxnResponse {
        let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
        TxnResponse { header, succeeded: true, responses }
    }

    /// In pieces or whole, the bytes are the same, and their number is known before.
    #[test]
    fn chunks_add_up_to_the_encoded_message() {
        let range = |count| {
            let kvs = kvs(count);
            op(Response::ResponseRange(RangeResponse { kvs, more: true, count: 3, header: None }))
        };
        let deleted = DeleteRangeResponse { header: None, deleted: 5, prev_kvs: kvs(5) };
        let put = PutResponse { header: None, prev_kv: kvs(1).pop() };
        let value = Bytes::from(vec![b'x'; 3 * RANGE_CHUNK_BYTES + 7]);
        let large = KeyValue { value, lease: 5, ..kvs(1).remove(0) };
        let large = PutResponse { header: None, prev_kv: Some(large) };
        let inner = txn(vec![range(3), op(Response::ResponsePut(put)), range(0)]);
        let messages = [
            txn(vec![]),
            txn(vec![range(1000), op(Response::ResponseTxn(inner)), ResponseOp::default()]),
            txn(vec![op(Response::ResponseDeleteRange(deleted.clone())), range(900)]),
            txn(vec![range(1), op(Response::ResponsePut(large.clone())), range(1)]),
        ];
        for message in messages {
            let mut encoder = ChunkEncoder::from_txn(message.clone());
            assert_eq!(encoder.size(), message.encoded_len());
            let mut bytes = Vec::new();
            while let Some(chunk) = encoder.next_chunk() {
                assert!(chunk.len() < RANGE_CHUNK_BYTES + CHUNK_SLACK_BYTES);
                bytes.extend_from_slice(&chunk);
            }
            assert_eq!(bytes, message.encode_to_vec());
        }
        assert_eq!(ChunkEncoder::from_put(large.clone()).size(), large.encoded_len());
        let mut encoder = ChunkEncoder::from_delete(deleted.clone());
        assert_eq!(encoder.next_chunk().expect("bytes")[..], deleted.encode_to_vec()[..]);
        assert!(encoder.next_chunk().is_none());
    }

    /// A sorted list of keys that were deleted since was charged as nothing, however many.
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
