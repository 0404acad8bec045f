//! Encodes a protobuf response incrementally, so that its encoded form is never in memory at once.
//!
//! ```text
//! response ──► parts: [tags, lengths, small fields] [key-values] [tags …] … ──► 64 KiB chunks
//! ```
//! The field numbers are those of `rpc.proto` and `kv.proto`. A test compares the output with
//! prost's.

use std::collections::VecDeque;

use prost::Message;
use prost::encoding::{self, WireType};
use ringbolt_engine::limits::DELETE_KVS_MAX;
use ringbolt_engine::mvcc::{Deferred, Deleted, KvField, Mvcc, Payload, Value, ValueRef};
use ringbolt_engine::watch::WATCH_EVENTS_FIELD;
use ringbolt_proto::etcdserverpb::response_op::Response;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse,
};
use ringbolt_proto::mvccpb::{Event, KeyValue};

use crate::limits::{CHUNK_SLACK_BYTES, RANGE_CHUNK_BYTES};

/// Field number of `DeleteRangeResponse.prev_kvs`.
const PREV_KVS_FIELD: u8 = 3;
/// Room for the tags, lengths and numbers of a key-value or a header.
const FIELDS_BYTES: usize = 48;

/// A message split into parts, in wire order. Values that were left out of the message, to be built
/// only when they are sent, come from its [`Deferred`].
#[derive(Debug, Default)]
pub struct ChunkEncoder {
    queue: VecDeque<Part>,
    size: usize,
}

#[derive(Debug)]
enum Part {
    Bytes(Vec<u8>),
    /// A value that is larger than one chunk, and how much of it has been returned.
    Value(Value, usize),
    KeyValues {
        field: u8,
        kvs: VecDeque<KeyValue>,
        /// The values that were left out of `kvs`, each with the number of key-values that follow
        /// the one it belongs to.
        deferred: VecDeque<(usize, Value)>,
    },
    /// `prev_kvs` that are still in the revision log.
    Deleted(Deleted),
}

impl ChunkEncoder {
    /// Splits a transaction response, nested transactions included.
    pub fn from_txn(response: TxnResponse, deferred: &mut Deferred) -> ChunkEncoder {
        let TxnResponse { header, succeeded, responses } = response;
        let mut encoder = ChunkEncoder::default();
        encoder.push_message(&TxnResponse { header, succeeded, responses: Vec::new() });
        for op in responses {
            encoder.push_nested(3, ChunkEncoder::from_op(op, deferred));
        }
        encoder
    }

    /// Splits a put response, whose `prev_kv` may be large.
    pub fn from_put(response: PutResponse, deferred: &mut Deferred) -> ChunkEncoder {
        let PutResponse { header, prev_kv } = response;
        let mut encoder = ChunkEncoder::default();
        encoder.push_message(&PutResponse { header, prev_kv: None });
        encoder.push_key_values(2, prev_kv.into_iter().collect(), deferred);
        encoder
    }

    /// Splits a delete response, whose `prev_kvs` may be large.
    pub fn from_delete(response: DeleteRangeResponse, deferred: &mut Deferred) -> ChunkEncoder {
        let DeleteRangeResponse { header, deleted, mut prev_kvs } = response;
        let mut encoder = ChunkEncoder::default();
        encoder.push_message(&DeleteRangeResponse { header, deleted, prev_kvs: Vec::new() });
        let rest = deferred.take_deleted(&mut prev_kvs);
        encoder.push_key_values(PREV_KVS_FIELD, prev_kvs, deferred);
        encoder.size += rest.as_ref().map_or(0, Deleted::field_bytes);
        encoder.queue.extend(rest.map(Part::Deleted));
        encoder
    }

    /// Splits a range response that contains all of its key-values.
    pub fn from_range(response: RangeResponse, deferred: &mut Deferred) -> ChunkEncoder {
        let RangeResponse { header, kvs, more, count } = response;
        let mut encoder = ChunkEncoder::default();
        encoder.push_message(&RangeResponse { header, ..RangeResponse::default() });
        encoder.push_key_values(2, kvs, deferred);
        encoder.push_message(&RangeResponse { more, count, ..RangeResponse::default() });
        encoder
    }

    fn from_op(op: ResponseOp, deferred: &mut Deferred) -> ChunkEncoder {
        let mut encoder = ChunkEncoder::default();
        match op.response {
            Some(Response::ResponseRange(range)) => {
                encoder.push_nested(1, ChunkEncoder::from_range(range, deferred))
            }
            Some(Response::ResponsePut(put)) => {
                encoder.push_nested(2, ChunkEncoder::from_put(put, deferred))
            }
            Some(Response::ResponseDeleteRange(delete)) => {
                encoder.push_nested(3, ChunkEncoder::from_delete(delete, deferred));
            }
            Some(Response::ResponseTxn(txn)) => {
                encoder.push_nested(4, ChunkEncoder::from_txn(txn, deferred))
            }
            response => encoder.push_message(&ResponseOp { response }),
        }
        encoder
    }

    /// The encoded size of all parts pushed so far, including those already returned as chunks.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Appends an element of `WatchResponse.events`.
    pub fn push_event(&mut self, event: Event, deferred: &mut Deferred) {
        let Event { r#type, kv, prev_kv } = event;
        let mut encoder = ChunkEncoder::default();
        encoder.push_message(&Event { r#type, kv: None, prev_kv: None });
        encoder.push_key_values(2, kv.into_iter().collect(), deferred);
        encoder.push_key_values(3, prev_kv.into_iter().collect(), deferred);
        self.push_nested(WATCH_EVENTS_FIELD, encoder);
    }

    fn push_message(&mut self, message: &impl Message) {
        self.push_bytes(message.encode_to_vec());
    }

    /// Appends bytes that are already encoded.
    pub fn push_bytes(&mut self, bytes: Vec<u8>) {
        self.size += bytes.len();
        match self.queue.back_mut() {
            Some(Part::Bytes(before)) => before.extend(bytes),
            _ => self.queue.push_back(Part::Bytes(bytes)),
        }
    }

    fn push_key_values(&mut self, field: u8, mut kvs: Vec<KeyValue>, values: &mut Deferred) {
        let (count, mut deferred) = (kvs.len(), VecDeque::new());
        for (index, kv) in kvs.iter_mut().enumerate() {
            let value = values.take(kv);
            let own = value.as_ref().map_or((&kv.value).into(), Value::get);
            self.size += KvField::with_value(kv, own).size();
            deferred.extend(value.map(|value| (count - 1 - index, value)));
        }
        self.queue.push_back(Part::KeyValues { field, kvs: kvs.into(), deferred });
    }

    fn push_nested(&mut self, field: u32, inner: ChunkEncoder) {
        let mut prefix = Vec::new();
        encoding::encode_key(field, WireType::LengthDelimited, &mut prefix);
        encoding::encode_varint(u64::try_from(inner.size).unwrap_or(u64::MAX), &mut prefix);
        self.push_bytes(prefix);
        self.size += inner.size;
        self.queue.extend(inner.queue);
    }

    /// The `prev_kvs` that are still in the revision log.
    pub fn unread(&self) -> impl Iterator<Item = &Deleted> {
        self.queue.iter().filter_map(|part| match part {
            Part::Deleted(deleted) => Some(deleted),
            _ => None,
        })
    }

    /// If the next part is `prev_kvs` that are still in the revision log, reads about one chunk of
    /// them from the store.
    pub fn read_deleted(&mut self, mvcc: &Mvcc) {
        let Some(Part::Deleted(deleted)) = self.queue.front_mut() else { return };
        let (mut deferred, mut kvs, mut bytes) = (Deferred::default(), Vec::new(), 0);
        for version in deleted.read(mvcc).take(DELETE_KVS_MAX) {
            kvs.push(deferred.key_value(&version));
            bytes += version.field_bytes();
            if bytes >= RANGE_CHUNK_BYTES {
                break;
            }
        }
        if deleted.field_bytes() == 0 {
            self.queue.pop_front();
        }
        self.size -= bytes;
        self.push_key_values(PREV_KVS_FIELD, kvs, &mut deferred);
        self.queue.rotate_right(1);
    }

    /// The next chunk of about `RANGE_CHUNK_BYTES`. Returns `None` at the end, and also when
    /// [`ChunkEncoder::read_deleted`] has to be called first.
    pub fn next_chunk(&mut self) -> Option<Payload> {
        self.next_chunk_of(RANGE_CHUNK_BYTES)
    }

    /// The next chunk of about `bytes_max`. Its last key-value may exceed that size.
    pub fn next_chunk_of(&mut self, bytes_max: usize) -> Option<Payload> {
        let mut chunk = Payload::from(Vec::with_capacity(bytes_max + CHUNK_SLACK_BYTES));
        while chunk.size() < bytes_max {
            match self.queue.front_mut() {
                None | Some(Part::Deleted(_)) => break,
                Some(Part::Bytes(bytes)) => {
                    chunk.literal.append(bytes);
                    self.queue.pop_front();
                }
                Some(Part::Value(value, done)) => {
                    // Copy: a queued slice would keep the whole value alive for a stalled client.
                    let end = value.get().len().min(*done + bytes_max - chunk.size());
                    value.get().append_part(std::mem::replace(done, end)..end, &mut chunk.literal);
                    if end == value.get().len() {
                        self.queue.pop_front();
                    }
                }
                Some(Part::KeyValues { field, kvs, deferred }) => {
                    let Some(mut kv) = kvs.pop_front() else {
                        self.queue.pop_front();
                        continue;
                    };
                    let value = match deferred.pop_front_if(|(after, _)| *after == kvs.len()) {
                        Some((_, value)) => value,
                        None => std::mem::take(&mut kv.value).into(),
                    };
                    let (kv, mut suffix) = (KvField::with_value(&kv, value.get()), Vec::new());
                    if value.get().len() <= bytes_max {
                        kv.append_to(*field, &mut chunk);
                        continue;
                    }
                    kv.append_before_value(*field, &mut chunk.literal);
                    kv.append_after_value(&mut suffix);
                    self.queue.push_front(Part::Bytes(suffix));
                    self.queue.push_front(Part::Value(value, 0));
                }
            }
        }
        (chunk.size() > 0).then_some(chunk)
    }
}

/// Encodes a range response of about one chunk or less.
pub fn encode_range(response: RangeResponse, deferred: &mut Deferred) -> Payload {
    let RangeResponse { header, kvs, more, count } = response;
    let copied = |kv: &KeyValue| {
        let value = ValueRef::from(&kv.value);
        FIELDS_BYTES + kv.key.len() + if value.is_worth_a_reference() { 0 } else { value.len() }
    };
    let capacity = FIELDS_BYTES + kvs.iter().map(copied).sum::<usize>();
    let mut payload = Payload::from(Vec::with_capacity(capacity));
    RangeResponse { header, ..RangeResponse::default() }.encode_raw(&mut payload.literal);
    for mut kv in kvs {
        let value = deferred.take_any(&mut kv);
        KvField::with_value(&kv, value.get()).append_to(2, &mut payload);
    }
    RangeResponse { more, count, ..RangeResponse::default() }.encode_raw(&mut payload.literal);
    payload
}

/// Encodes `response` as [`encode_range`] does, and wraps it in a `RangeStreamResponse`.
pub fn encode_streamed_range(response: RangeResponse, deferred: &mut Deferred) -> Payload {
    let (mut message, range) = (Payload::default(), encode_range(response, deferred));
    encoding::encode_key(1, WireType::LengthDelimited, &mut message.literal);
    encoding::encode_varint(range.size() as u64, &mut message.literal);
    message.append(range);
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use ringbolt_proto::etcdserverpb::ResponseHeader;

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

    /// The chunks equal the output of prost, and the size is known before the first chunk.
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
            let mut encoder = ChunkEncoder::from_txn(message.clone(), &mut Deferred::default());
            assert_eq!(encoder.size(), message.encoded_len());
            let mut bytes = Vec::new();
            while let Some(chunk) = encoder.next_chunk().map(Payload::expand) {
                assert!(chunk.len() < RANGE_CHUNK_BYTES + CHUNK_SLACK_BYTES);
                bytes.extend_from_slice(&chunk);
            }
            assert_eq!(bytes, message.encode_to_vec());
        }
        assert_eq!(
            ChunkEncoder::from_put(large.clone(), &mut Deferred::default()).size(),
            large.encoded_len()
        );
        let mut encoder = ChunkEncoder::from_delete(deleted.clone(), &mut Deferred::default());
        assert_eq!(encoder.next_chunk().expect("bytes").expand()[..], deleted.encode_to_vec()[..]);
        assert!(encoder.next_chunk().is_none());
    }
}
