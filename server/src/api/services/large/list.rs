//! Reads and sends a range in key order, which may be too large to buffer for one client.
//!
//! ```text
//! read: scan to the end ──► up to LIST_BUFFER_BYTES_MAX encoded, and the size of the remainder
//! send: buffered chunks ──► the remainder, scanned again at the same revision, chunk by chunk
//! ```
//! A pin keeps the revision readable despite compaction, but only for a limited time. If it expires
//! and the revision is compacted before a slow client has read the remainder, the call fails with
//! etcd's `ErrCompacted`.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use ringbolt_engine::Reason;
use ringbolt_engine::mvcc::Payload;
use ringbolt_engine::state::Pin;
use ringbolt_engine::state::read::{Budget, EncodedKvs, RangeCursor, Step};
use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::api::services::{Keyspace, check_canceled};
use crate::budget::{Charge, Pace};
use crate::codec::grpc::Status;
use crate::limits::{
    LIST_BUFFER_BYTES_MAX, LIST_BUFFER_LOW_MEMORY_BYTES, LIST_QUEUE_BYTES, LIST_REFILL_KEYS,
    LIST_STEPS_MAX, LIST_TIME_MAX, PACE_INTERVAL, RANGE_CHUNK_BYTES,
};
use crate::rpc::Call;
use crate::rpc::chunked::ChunkSource;
use crate::rpc::error::status_of;

/// The key-values of a range, encoded as `RangeResponse.kvs`.
pub struct EncodedList {
    /// The number of key-values, including the remainder.
    pub count: usize,
    /// The encoded size of all key-values, including those in `remainder`.
    pub bytes: usize,
    /// The first key-values, in the chunks in which they are sent.
    pub(super) chunks: VecDeque<Payload>,
    pub(super) remainder: Option<Remainder>,
}

/// The key-values that were measured but not buffered.
pub(super) struct Remainder {
    /// The original request, with the next unread key as its start.
    request: RangeRequest,
    pin: Rc<Pin>,
    pub(super) count: usize,
    kv_bytes_avg: usize,
}

struct ListSource<'a> {
    keyspace: &'a Keyspace,
    size: usize,
    /// The encoded `header` field, until it is sent.
    prefix: Option<Vec<u8>>,
    list: EncodedList,
    /// The encoded `more` and `count` fields, until they are sent.
    suffix: Option<Vec<u8>>,
    /// Covers the buffered chunks.
    charge: Charge,
    pace: Pace,
}

/// Scans `cursor`, which was opened for `range`, to its end. The response has no `kvs`: they are in
/// the list. `charge` is set to the buffered bytes.
pub async fn read(
    keyspace: &Keyspace,
    range: RangeRequest,
    cursor: RangeCursor,
    charge: &mut Charge,
    is_canceled: &dyn Fn() -> bool,
) -> Result<(RangeResponse, EncodedList), Status> {
    let pin = cursor.pin().expect("a unary range pins its revision");
    let cursor = cursor.encoded(LIST_BUFFER_BYTES_MAX);
    let (response, encoded) = encode(keyspace, cursor, charge, is_canceled).await?;
    let remainder = (encoded.remaining_count > 0).then(|| {
        let key = encoded.next_key.expect("a remainder has a first key");
        let count = encoded.remaining_count;
        let kv_bytes_avg = encoded.remaining_bytes / count;
        Remainder { request: RangeRequest { key, ..range }, pin, count, kv_bytes_avg }
    });
    let bytes = encoded.buffered_bytes + encoded.remaining_bytes;
    let count = encoded.buffered_count + encoded.remaining_count;
    Ok((response, EncodedList { chunks: encoded.chunks, count, bytes, remainder }))
}

/// Sends the result of [`read`]: in one buffer if it fits in a chunk, otherwise chunk by chunk.
pub async fn respond(
    keyspace: &Keyspace,
    call: Call,
    response: RangeResponse,
    list: EncodedList,
    charge: Charge,
) {
    let RangeResponse { header, more, count, .. } = response;
    let prefix = RangeResponse { header, ..RangeResponse::default() }.encode_to_vec();
    let suffix = RangeResponse { more, count, ..RangeResponse::default() }.encode_to_vec();
    let size = prefix.len() + list.bytes + suffix.len();
    if size <= RANGE_CHUNK_BYTES && list.remainder.is_none() {
        let mut message = Payload::from(prefix);
        let copied: usize = list.chunks.iter().map(|chunk| chunk.literal.len()).sum();
        message.literal.reserve_exact(copied + suffix.len());
        list.chunks.into_iter().chain([suffix.into()]).for_each(|chunk| message.append(chunk));
        return call.responder.unary_payload(message);
    }
    // A longer send queue costs no extra memory: a buffered chunk is charged either here or in the
    // stream's queue.
    call.responder.set_queue_limit(LIST_QUEUE_BYTES);
    let (prefix, suffix) = (Some(prefix), Some(suffix));
    let pace = Pace::new(keyspace.io.now(), size);
    let source = ListSource { keyspace, size, prefix, list, suffix, charge, pace };
    super::respond(keyspace, call, source).await;
}

impl ChunkSource for ListSource<'_> {
    const STALL_CHECK_INTERVAL: Option<Duration> = Some(PACE_INTERVAL);

    fn size(&self) -> usize {
        self.size
    }

    async fn next_chunk(&mut self) -> Result<Option<Payload>, Status> {
        if let Some(prefix) = self.prefix.take() {
            return Ok(Some(Payload::from(prefix)));
        }
        let EncodedList { chunks, remainder, .. } = &mut self.list;
        if chunks.is_empty() {
            match remainder {
                Some(remainder) if remainder.count > 0 => {
                    *chunks = remainder.refill(self.keyspace, &mut self.charge).await?;
                }
                _ => return Ok(self.suffix.take().map(Payload::from)),
            }
        }
        let chunk = chunks.pop_front();
        self.charge.set(chunks.iter().map(Payload::size).sum());
        Ok(chunk)
    }

    fn on_progress(&self, client: &str, now: MonoTime) {
        self.list.remainder.iter().for_each(|it| it.pin.note_progress(client, now));
    }

    fn on_stall(&mut self, unsent_bytes: usize) -> Result<(), Status> {
        let now = self.keyspace.io.now();
        if self.pace.is_too_slow(now, unsent_bytes) && self.keyspace.share.is_starved(now) {
            return Err(status_of(Reason::TooManyRequests));
        }
        Ok(())
    }
}

impl Remainder {
    /// Reads the next key-values from the store: enough to fill the stream's queue.
    pub(super) async fn refill(
        &mut self,
        keyspace: &Keyspace,
        charge: &mut Charge,
    ) -> Result<VecDeque<Payload>, Status> {
        let remaining = i64::try_from(self.count).unwrap_or(i64::MAX);
        let bytes = if keyspace.is_under_pressure() { RANGE_CHUNK_BYTES } else { LIST_QUEUE_BYTES };
        // Keys beyond these bytes would only be measured, then scanned again by the next refill.
        let fitting = bytes / self.kv_bytes_avg.max(1) + 1;
        let fitting = i64::try_from(fitting).unwrap_or(i64::MAX);
        self.request.limit = remaining.min(LIST_REFILL_KEYS).min(fitting);
        let pin = self.pin.clone();
        let opened = RangeCursor::continued(&keyspace.replica.state(), &self.request, pin);
        let cursor = opened.map_err(status_of)?.encoded(bytes);
        // The scan is too short to need a check for cancellation.
        let (_, encoded) = encode(keyspace, cursor, charge, &|| false).await?;
        self.count -= encoded.buffered_count;
        match encoded.next_key {
            Some(next) => self.request.key = next,
            None => assert_eq!(self.count, 0, "a revision that is readable never changes"),
        }
        Ok(encoded.chunks)
    }
}

/// Runs an encoding cursor to its end, and yields after each time slice. The buffer is charged as
/// it grows, and its limit is lowered under memory pressure.
async fn encode(
    keyspace: &Keyspace,
    mut cursor: RangeCursor,
    charge: &mut Charge,
    is_canceled: &dyn Fn() -> bool,
) -> Result<(RangeResponse, EncodedKvs), Status> {
    let (mut slice_start, mut steps) = (keyspace.io.now(), 0);
    loop {
        if keyspace.is_under_pressure() {
            cursor.encoding().limit_buffer(LIST_BUFFER_LOW_MEMORY_BYTES);
        }
        let step = cursor.step(&keyspace.replica.state(), Budget::STEP).map_err(status_of)?;
        charge.set(cursor.encoding().buffered_bytes);
        if let Step::Last(last) = step {
            return Ok((last, cursor.into_encoded()));
        }
        steps += 1;
        if steps == LIST_STEPS_MAX || keyspace.io.now().since(slice_start) > LIST_TIME_MAX {
            keyspace.io.yield_background().await;
            check_canceled(is_canceled)?;
            (slice_start, steps) = (keyspace.io.now(), 0);
        }
    }
}
