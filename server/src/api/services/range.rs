//! Reads a unary range and chooses how its response is sent.

use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::Revision;
use ringbolt_engine::mvcc::Deferred;
use ringbolt_engine::state::read::{Budget, RangeCursor};
use ringbolt_engine::state::{Pin, State};
use ringbolt_io::offload;
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use ringbolt_proto::mvccpb::KeyValue;

use super::large::cost::{is_large_list, mean_key_bytes, range_cost};
use super::large::encoder::{ChunkEncoder, encode_range};
use super::large::list::{self, EncodedList};
use super::large::message::{self, MessageSource};
use super::{Keyspace, access, check_canceled, kv, large, until_client_gone};
use crate::budget::{Charge, Need};
use crate::codec::grpc::Status;
use crate::limits::{LIST_BUFFER_BYTES_MAX, LIST_PIN_TIME_MAX, RANGE_CHUNK_BYTES};
use crate::rpc::error::status_of;
use crate::rpc::{Call, DecodedResponse};

/// A range that has been read but not sent.
pub(super) struct RangeResult {
    /// The response, without the key-values that are in `list`.
    pub response: RangeResponse,
    /// The key-values of a range in key order, which are encoded during the scan.
    pub list: Option<EncodedList>,
    /// The values that were left out of `response`, to be filled in when it is sent.
    deferred: Deferred,
    charge: Charge,
    /// Keeps the versions in `response.kvs` in the store.
    pin: Option<Rc<Pin>>,
}

impl RangeResult {
    /// The number of key-values and the approximate encoded size, for the slow-request log.
    pub fn count_and_size(&self) -> (usize, usize) {
        let (count, bytes) = self.list.as_ref().map_or((0, 0), |list| (list.count, list.bytes));
        (
            self.response.kvs.len() + count,
            self.response.encoded_len() + bytes + self.deferred.bytes(),
        )
    }
}

/// Waits for the memory of a range that is not in key order, whose key-values are all collected.
pub(super) async fn reserve_sorted(
    keyspace: &Keyspace,
    call: &Call,
    range: &RangeRequest,
) -> Result<Charge, Status> {
    let cost = range_cost(&keyspace.replica.state(), range);
    let charge = until_client_gone(call, keyspace.reserve(cost)).await??;
    // The permissions may have changed meanwhile.
    access::check(keyspace, call, kv::may_read(range)).map(|_| charge)
}

/// Whether a large range in key order must first wait for memory, because the budget is under
/// pressure. Each such range holds only a few chunks, but a thousand at once would exceed a small
/// budget many times.
#[inline]
pub(super) fn needs_turn(keyspace: &Keyspace, range: &RangeRequest) -> bool {
    !range.range_end.is_empty()
        && keyspace.share.fill().must_queue_large_lists()
        && is_large_list(&keyspace.replica.state(), range)
}

/// Waits until the budget has memory for the few chunks that a large range in key order holds at a
/// time (see [`needs_turn`]). The memory is reserved until the charge is dropped.
pub(super) async fn await_turn(
    keyspace: &Keyspace,
    call: &Call,
    range: &RangeRequest,
) -> Result<Charge, Status> {
    let bytes = 2 * RANGE_CHUNK_BYTES
        + mean_key_bytes(&keyspace.replica.state()).min(LIST_BUFFER_BYTES_MAX);
    let turn = keyspace.share.reserve(&keyspace.io, Need::Result, bytes);
    let turn = until_client_gone(call, turn).await?;
    access::check(keyspace, call, kv::may_read(range)).map(|_| turn)
}

/// Reads a range in steps and yields between them, so that writes and other reads can run. Stops
/// early if the client cancels. `charge` is that of [`reserve_sorted`], or else empty.
pub(super) async fn read(
    keyspace: &Keyspace,
    range: &RangeRequest,
    charge: Charge,
    is_canceled: &dyn Fn() -> bool,
) -> Result<RangeResult, Status> {
    if let Some((response, deferred)) = read_latest_key(&keyspace.replica.state(), range) {
        return Ok(RangeResult { response, list: None, deferred, charge, pin: None });
    }
    // Boxed, so that the future of a single-key read stays small.
    Box::pin(read_with_cursor(keyspace, range.clone(), charge, is_canceled)).await
}

async fn read_with_cursor(
    keyspace: &Keyspace,
    range: RangeRequest,
    mut charge: Charge,
    is_canceled: &dyn Fn() -> bool,
) -> Result<RangeResult, Status> {
    let until = keyspace.io.now() + LIST_PIN_TIME_MAX;
    let opened = RangeCursor::unary(&keyspace.replica.state(), &range, until);
    let cursor = opened.map_err(status_of)?;
    if range.range_end.is_empty() || range.count_only || !is_in_key_order(&range) {
        return read_unencoded(
            keyspace,
            cursor.deferring(Deferred::all_patches()),
            charge,
            is_canceled,
        )
        .await;
    }
    let (response, list) = list::read(keyspace, range, cursor, &mut charge, is_canceled).await?;
    Ok(RangeResult { response, list: Some(list), deferred: Deferred::default(), charge, pin: None })
}

/// The fast path for the most common read: one key at the current revision, without a cursor.
/// Returns `None` for any other request.
pub(super) fn read_latest_key(
    state: &State,
    range: &RangeRequest,
) -> Option<(RangeResponse, Deferred)> {
    if !range.range_end.is_empty() || !state.is_loaded() {
        return None;
    }
    let simple = RangeRequest {
        // A limit has no effect on one key. Kubernetes sends `limit: 1` with each get.
        limit: range.limit.max(0),
        serializable: range.serializable,
        ..RangeRequest::default()
    };
    if (RangeRequest { key: Bytes::new(), range_end: Bytes::new(), ..*range }) != simple {
        return None;
    }
    let revision = state.mvcc.revision();
    let version = state.mvcc.version(&range.key, revision);
    let mut deferred = Deferred::all_patches();
    let kvs = Vec::from_iter(version.map(|version| deferred.key_value(&version)));
    let header = Some(ResponseHeader { revision: revision.0, ..ResponseHeader::default() });
    let count = i64::from(!kvs.is_empty());
    Some((RangeResponse { header, kvs, more: false, count }, deferred))
}

/// Collects all key-values in the response: for a sorted range of any size, one key, or a count.
async fn read_unencoded(
    keyspace: &Keyspace,
    mut cursor: RangeCursor,
    charge: Charge,
    is_canceled: &dyn Fn() -> bool,
) -> Result<RangeResult, Status> {
    let mut kvs: Vec<KeyValue> = Vec::new();
    loop {
        let step = cursor.step(&keyspace.replica.state(), Budget::STEP).map_err(status_of)?;
        if let Some(response) = cursor.gather(step, &mut kvs) {
            let (deferred, pin) = (cursor.take_deferred(), cursor.pin());
            return Ok(RangeResult { response, list: None, deferred, charge, pin });
        }
        keyspace.io.yield_background().await;
        check_canceled(is_canceled)?;
    }
}

/// Sends the response: in one buffer if it is small, otherwise in chunks.
pub(super) async fn respond(keyspace: &Keyspace, call: Call, result: RangeResult) {
    let RangeResult { response, list, mut deferred, charge, pin } = result;
    match list {
        Some(list) => Box::pin(list::respond(keyspace, call, response, list, charge)).await,
        None if is_large(&response, &deferred) => {
            let at = Revision(response.header.map_or(0, |header| header.revision));
            let pin = pin.unwrap_or_else(|| message::pin(keyspace, at));
            let count = response.kvs.len();
            let split = move || ChunkEncoder::from_range(response, &mut deferred);
            let encoder = offload::run_if_many(&keyspace.io, count, split).await;
            let source = MessageSource::new(keyspace, encoder, charge, pin);
            Box::pin(large::respond(keyspace, call, source)).await;
        }
        None => respond_small(call, response, deferred),
    }
}

/// Sends a response that is not [large](is_large). The connection's shard copies its large values.
#[inline]
pub(super) fn respond_small(call: Call, response: RangeResponse, mut deferred: Deferred) {
    if deferred.is_empty() && response.kvs.len() <= 1 {
        call.responder.unary_decoded(response, DecodedResponse::Range);
    } else {
        call.responder.unary_payload(encode_range(response, &mut deferred));
    }
}

/// Whether a response must be sent in chunks. Thousands of slow clients may read the same large
/// value, and chunking avoids a full copy for each of them.
pub(super) fn is_large(response: &RangeResponse, deferred: &Deferred) -> bool {
    let mut bytes = 0;
    let has_large_kvs = response.kvs.iter().any(|kv| {
        bytes += kv.key.len() + kv.value.len();
        bytes > RANGE_CHUNK_BYTES
    });
    has_large_kvs || bytes + deferred.bytes() > RANGE_CHUNK_BYTES
}

/// Whether the result is in ascending key order. etcd 3.7 sorts by a target other than the key
/// even if the sort order is `NONE`.
pub(super) fn is_in_key_order(range: &RangeRequest) -> bool {
    range.sort_target == i32::from(SortTarget::Key)
        && range.sort_order != i32::from(SortOrder::Descend)
}
