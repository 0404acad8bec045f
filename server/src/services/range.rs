//! The answer of a unary range, which may be larger than what may be held for one client.
//!
//! ```text
//! read:   walk to the end, encode ──► all of it, or LIST_HELD_BYTES_MAX and the size of the rest
//! answer: what is held ──► the rest, walked again at the same revision as flow control has room
//! ```
//! The revision stays pinned for `LIST_PIN_TIME_MAX`, but not while memory is tight. When a
//! compaction passes it after that, before a slow client has read all, the call ends as
//! `compacted`.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::Revision;
use ringbolt_engine::state::read::{Budget, EncodedKvs, RangeCursor, Step};
use ringbolt_engine::state::{Pin, State};
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use ringbolt_proto::mvccpb::KeyValue;

use super::encoder::{self, ChunkEncoder, Held, range_cost};
use super::{Keyspace, respond as answer_whole};
use crate::error::status_of;
use crate::grpc::Status;
use crate::limits::{
    LIST_BUFFER_BYTES_MAX, LIST_BUFFER_LOW_MEMORY_BYTES, LIST_PIN_TIME_MAX, LIST_QUEUE_BYTES,
    LIST_REFILL_KEYS, LIST_STEPS_MAX, LIST_TIME_MAX, RANGE_CHUNK_BYTES,
};
use crate::rpc::Call;

/// What a range found.
pub(super) struct RangeResult {
    /// The answer, without the key-values that are encoded already.
    pub response: RangeResponse,
    list: Option<EncodedList>,
    charge: Held,
    /// Keeps what an answer that is held whole shares with the store.
    pin: Option<Rc<Pin>>,
}

impl RangeResult {
    /// Key-values of the answer and its bytes, about.
    pub fn count_and_size(&self) -> (usize, usize) {
        let (count, bytes) = self.list.as_ref().map_or((0, 0), |list| (list.count, list.bytes));
        (self.response.kvs.len() + count, self.response.encoded_len() + bytes)
    }
}

/// Key-values in their encoded form.
struct EncodedList {
    /// The first ones, as the pieces in which they are sent.
    chunks: VecDeque<Vec<u8>>,
    /// How many there are.
    count: usize,
    /// Bytes of all.
    bytes: usize,
    /// Those that are not held.
    remainder: Option<Remainder>,
}

/// The part of a list that is not held.
struct Remainder {
    /// Reads it from its first key on.
    request: RangeRequest,
    /// The list's revision.
    pin: Rc<Pin>,
    /// How many key-values are left.
    count: usize,
    /// Bytes of one of them, about.
    kv_bytes_avg: usize,
}

/// Reads a range in steps; between two of them writes and other reads have their turn. Ends early
/// once nobody waits for it any more.
pub(super) async fn read(
    keyspace: &Keyspace,
    range: &RangeRequest,
    is_gone: &dyn Fn() -> bool,
) -> Result<RangeResult, Status> {
    if let Some(response) = read_latest_key(&keyspace.replica.state(), range) {
        let charge = Held::charge(&keyspace.share, 0);
        return Ok(RangeResult { response, list: None, charge, pin: None });
    }
    // What a long read needs is not carried by every short one.
    Box::pin(read_with_cursor(keyspace, range.clone(), is_gone)).await
}

async fn read_with_cursor(
    keyspace: &Keyspace,
    range: RangeRequest,
    is_gone: &dyn Fn() -> bool,
) -> Result<RangeResult, Status> {
    let until = keyspace.io.now() + LIST_PIN_TIME_MAX;
    let opened = RangeCursor::unary(&keyspace.replica.state(), &range, until);
    let cursor = opened.map_err(status_of)?;
    if range.range_end.is_empty() || range.count_only || !is_in_key_order(&range) {
        return read_unencoded(keyspace, &range, cursor, is_gone).await;
    }
    let pin = cursor.pin().expect("a unary range has one");
    let mut charge = Held::charge(&keyspace.share, 0);
    let cursor = cursor.encoded(LIST_BUFFER_BYTES_MAX);
    let (response, encoded) = encode(keyspace, cursor, &mut charge, is_gone).await?;
    let remainder = (encoded.remaining_count > 0).then(|| {
        let key = encoded.next_key.expect("what is not held begins somewhere");
        let (count, kv_bytes_avg) =
            (encoded.remaining_count, encoded.remaining_bytes / encoded.remaining_count);
        Remainder { request: RangeRequest { key, ..range }, pin, count, kv_bytes_avg }
    });
    let bytes = encoded.buffered_bytes + encoded.remaining_bytes;
    let count = encoded.buffered_count + encoded.remaining_count;
    let list = Some(EncodedList { chunks: encoded.chunks, count, bytes, remainder });
    Ok(RangeResult { response, list, charge, pin: None })
}

/// One key as it is now: most reads are that, and need no cursor.
pub(super) fn read_latest_key(state: &State, range: &RangeRequest) -> Option<RangeResponse> {
    if !range.range_end.is_empty() {
        return None;
    }
    let plain = RangeRequest {
        // Of one key it changes nothing; Kubernetes asks for each with a limit of one.
        limit: range.limit.max(0),
        serializable: range.serializable,
        ..RangeRequest::default()
    };
    if (RangeRequest { key: Bytes::new(), range_end: Bytes::new(), ..*range }) != plain {
        return None;
    }
    let revision = state.mvcc.revision();
    let kvs = Vec::from_iter(state.mvcc.get(&range.key, revision));
    let header = Some(ResponseHeader { revision: revision.0, ..ResponseHeader::default() });
    let count = i64::from(!kvs.is_empty());
    Some(RangeResponse { header, kvs, more: false, count })
}

/// What is sorted is held whole, whatever its size; so is what is one key-value at most.
async fn read_unencoded(
    keyspace: &Keyspace,
    range: &RangeRequest,
    mut cursor: RangeCursor,
    is_gone: &dyn Fn() -> bool,
) -> Result<RangeResult, Status> {
    let is_small = is_in_key_order(range);
    let cost = if is_small { 0 } else { range_cost(&keyspace.replica.state(), range) };
    let charge = Held::afford(keyspace, cost)?;
    let mut kvs: Vec<KeyValue> = Vec::new();
    loop {
        let step = cursor.step(&keyspace.replica.state(), Budget::STEP).map_err(status_of)?;
        match step {
            Step::Last(mut response) => {
                if !kvs.is_empty() {
                    kvs.append(&mut response.kvs);
                    response.kvs = kvs;
                }
                return Ok(RangeResult { response, list: None, charge, pin: cursor.pin() });
            }
            Step::More(more) => kvs.extend(more),
        }
        keyspace.io.yield_background().await;
        check_gone(is_gone)?;
    }
}

/// Walks an encoding cursor to its end. What it holds is charged as it grows, and grows no further
/// once memory is tight. Others have their turn after some steps.
async fn encode(
    keyspace: &Keyspace,
    mut cursor: RangeCursor,
    charge: &mut Held,
    is_gone: &dyn Fn() -> bool,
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
            check_gone(is_gone)?;
            (slice_start, steps) = (keyspace.io.now(), 0);
        }
    }
}

/// A client that gives up asks again: the work for it must not go on beside that.
pub(super) fn check_gone(is_gone: &dyn Fn() -> bool) -> Result<(), Status> {
    if is_gone() { Err(Status::canceled()) } else { Ok(()) }
}

/// Sends what a range found: at once where it is small, else piece by piece as flow control has
/// room.
pub(super) async fn respond(keyspace: &Keyspace, call: Call, result: RangeResult) {
    let RangeResult { response, list, charge, pin } = result;
    match (list, pin) {
        (Some(list), _) => Box::pin(respond_list(keyspace, call, response, list, charge)).await,
        (None, pin) if is_large(&response) => {
            let at = Revision(response.header.map_or(0, |header| header.revision));
            let pin = pin.unwrap_or_else(|| encoder::pin(keyspace, at));
            Box::pin(encoder::send(
                keyspace,
                call,
                ChunkEncoder::from_range(response),
                charge,
                pin,
            ))
            .await;
        }
        _ => answer_whole(call, Ok(response)),
    }
}

/// Whether an answer leaves in pieces: thousands of clients may ask for the same large value and
/// read slowly, and the store has it once.
pub(super) fn is_large(response: &RangeResponse) -> bool {
    let mut bytes = 0;
    response.kvs.iter().any(|kv| {
        bytes += kv.key.len() + kv.value.len();
        bytes > RANGE_CHUNK_BYTES
    })
}

async fn respond_list(
    keyspace: &Keyspace,
    call: Call,
    response: RangeResponse,
    list: EncodedList,
    mut charge: Held,
) {
    let RangeResponse { header, more, count, .. } = response;
    let mut head = RangeResponse { header, ..RangeResponse::default() }.encode_to_vec();
    let tail = RangeResponse { more, count, ..RangeResponse::default() }.encode_to_vec();
    let size = head.len() + list.bytes + tail.len();
    let EncodedList { mut chunks, mut remainder, .. } = list;
    if size <= RANGE_CHUNK_BYTES && remainder.is_none() {
        chunks.iter().for_each(|chunk| head.extend_from_slice(chunk));
        head.extend_from_slice(&tail);
        return call.responder.unary(Ok(Bytes::from(head)));
    }
    let mut head = Some(head);
    let mut tail = Some(tail);
    let next = async || {
        if let Some(head) = head.take() {
            return Ok(Some(Bytes::from(head)));
        }
        if chunks.is_empty() {
            match &mut remainder {
                Some(remainder) if remainder.count > 0 => {
                    chunks = remainder.refill(keyspace, &mut charge).await?;
                }
                _ => return Ok(tail.take().map(Bytes::from)),
            }
        }
        let chunk = chunks.pop_front();
        charge.set(chunks.iter().map(Vec::len).sum());
        Ok(chunk.map(Bytes::from))
    };
    // It is there, and charged, whether it waits here or in the stream's queue.
    call.responder.set_queue_limit(LIST_QUEUE_BYTES);
    // A client that goes away needs no answer.
    let _ = call.responder.unary_chunked(size, next, std::future::pending()).await;
}

impl Remainder {
    /// The next pieces; at least one, and hardly more than one.
    async fn refill(
        &mut self,
        keyspace: &Keyspace,
        charge: &mut Held,
    ) -> Result<VecDeque<Vec<u8>>, Status> {
        let left = i64::try_from(self.count).unwrap_or(i64::MAX);
        // What is beyond one piece is only measured, and walked over again for the next.
        let fit =
            i64::try_from(RANGE_CHUNK_BYTES / self.kv_bytes_avg.max(1) + 1).unwrap_or(i64::MAX);
        self.request.limit = left.min(LIST_REFILL_KEYS).min(fit);
        if keyspace.is_under_pressure() {
            self.pin.release();
        }
        let pin = self.pin.clone();
        let opened = RangeCursor::continued(&keyspace.replica.state(), &self.request, pin);
        let cursor = opened.map_err(status_of)?.encoded(RANGE_CHUNK_BYTES);
        // Short enough to be done for nobody.
        let (_, encoded) = encode(keyspace, cursor, charge, &|| false).await?;
        self.count -= encoded.buffered_count;
        match encoded.next_key {
            Some(next) => self.request.key = next,
            None => assert_eq!(self.count, 0, "a revision that is readable never changes"),
        }
        Ok(encoded.chunks)
    }
}

/// Source: etcd 3.7: another target than the key is sorted by even without an order.
pub(super) fn is_in_key_order(range: &RangeRequest) -> bool {
    range.sort_target == i32::from(SortTarget::Key)
        && range.sort_order != i32::from(SortOrder::Descend)
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::pin::pin;
    use std::time::Duration;

    use ringbolt_engine::replica::{Mode, Replica, ReplicaConfig};
    use ringbolt_engine::state::{Command, Limits};
    use ringbolt_io::Io;
    use ringbolt_io::sim::{SimConfig, World};
    use ringbolt_proto::etcdserverpb::{CompactionRequest, PutRequest};

    use super::*;
    use crate::budget::{BudgetShare, Owner};
    use crate::metrics::KeyCounts;
    use crate::services::Settings;

    const KEYS: usize = 6000;
    const VALUE_BYTES: usize = 2000;
    /// What makes memory tight in a budget of 1 MiB.
    const PRESSURE_BYTES: usize = 1 << 18;

    /// Runs `test` on a keyspace of `KEYS` keys, under a budget.
    fn with_keys(test: impl AsyncFnOnce(Rc<Keyspace>) + 'static) {
        let mut world = World::new(3, SimConfig::default());
        let machine = world.add_machine();
        world.make_dir(machine, "/data".as_ref());
        let done = Rc::new(Cell::new(false));
        let finished = done.clone();
        world.start(machine, |io| {
            let io = io.clone();
            io.clone().spawn("test", async move {
                test(open(io).await).await;
                finished.set(true);
            });
        });
        assert!(world.run_until(Duration::from_secs(600), |_| done.get()), "the test ends");
    }

    async fn open(io: Io) -> Rc<Keyspace> {
        let config = ReplicaConfig::new("n1", "/data".into(), Mode::Memory);
        let replica = Replica::open(io.clone(), config).await.expect("an empty directory");
        for index in 0..KEYS {
            let key = format!("k/{index:06}").into();
            let put = PutRequest { key, value: vec![7; VALUE_BYTES].into(), ..Default::default() };
            replica.propose(Command::Put(put)).await.expect("room for it");
        }
        let settings = Settings {
            limits: Limits { max_txn_ops: 128, max_request_bytes: 1 << 20 },
            progress_interval: Duration::from_secs(600),
            quota_bytes: -1,
            lease_ttl_min_s: 2,
            slow_read: Duration::from_secs(60),
        };
        let share = BudgetShare::new(1 << 20);
        // Memory is tight: little of a list is held.
        share.recharge(Owner::Output, 0, PRESSURE_BYTES);
        Keyspace::new(io, replica, settings, Rc::new(KeyCounts::default()), share)
    }

    fn all() -> RangeRequest {
        RangeRequest { key: "k/".into(), range_end: "k0".into(), ..RangeRequest::default() }
    }

    /// A long list is held in part; what is read again completes it to the byte, at the list's own
    /// revision, whatever is written meanwhile.
    #[test]
    fn the_remainder_of_a_long_list_is_read_at_its_revision() {
        with_keys(async |keyspace| {
            let RangeResult { response, list, .. } =
                read(&keyspace, &all(), &|| false).await.expect("a range");
            let EncodedList { mut chunks, bytes, remainder, .. } = list.expect("it is long");
            let mut remainder = remainder.expect("more than is held");
            assert!(remainder.count > KEYS / 2, "{}", remainder.count);
            for index in [KEYS - 1, KEYS] {
                let key = format!("k/{index:06}").into();
                let put = PutRequest { key, value: "later".into(), ..PutRequest::default() };
                keyspace.replica.propose(Command::Put(put)).await.expect("room for it");
            }
            let mut charge = Held::charge(&keyspace.share, 0);
            while remainder.count > 0 {
                let more = remainder.refill(&keyspace, &mut charge).await.expect("not compacted");
                let size: usize = more.iter().map(Vec::len).sum();
                assert!(size < RANGE_CHUNK_BYTES + 2 * VALUE_BYTES, "{size}");
                chunks.extend(more);
            }
            let all = chunks.make_contiguous().concat();
            assert_eq!(all.len(), bytes);
            assert_eq!(response.count, i64::try_from(KEYS).expect("small"));
            let whole = RangeResponse::decode(&all[..]).expect("a message");
            assert_eq!(whole.kvs.len(), KEYS);
            for (index, kv) in whole.kvs.iter().enumerate() {
                assert_eq!(&kv.key[..], format!("k/{index:06}").as_bytes());
                assert_eq!(kv.value.len(), VALUE_BYTES);
            }
        });
    }

    /// Answers that nobody read kept what was deleted and compacted in memory, and no account knew:
    /// gigabytes for a few requests.
    #[test]
    fn an_unread_response_is_charged_for_compacted_values() {
        with_keys(async |keyspace| {
            let at = keyspace.revision();
            let wait = Duration::from_secs(5);
            let put = PutRequest { key: "x".into(), ..PutRequest::default() };
            keyspace.replica.propose(Command::Put(put)).await.expect("room for it");
            let charge = || keyspace.share.usage()[Owner::Calls as usize];
            for (left, fits) in [(1 << 18, true), (1 << 19, false)] {
                let (left, pin) = (Cell::new(left), encoder::pin(&keyspace, at));
                let charged = Held::charge(&keyspace.share, 100);
                let mut outgrown = pin!(encoder::outgrown(&keyspace, charged, &pin, &left));
                if fits {
                    assert!(keyspace.io.timeout(wait, outgrown.as_mut()).await.is_none());
                    assert_eq!(charge(), 100, "the store has it all");
                    let revision = keyspace.revision().0;
                    let compact = CompactionRequest { revision, physical: true };
                    let compacted = keyspace.replica.propose(Command::Compact(compact)).await;
                    compacted.expect("nothing holds it up");
                }
                let status = keyspace.io.timeout(wait, outgrown.as_mut()).await;
                assert_eq!(status.is_none(), fits);
                assert_eq!(charge(), if fits { left.get() } else { 0 });
            }
        });
    }

    fn mod_revisions(chunks: &mut VecDeque<Vec<u8>>) -> Vec<i64> {
        let decoded = RangeResponse::decode(&chunks.make_contiguous().concat()[..]);
        decoded.expect("a message").kvs.iter().map(|kv| kv.mod_revision).collect()
    }

    /// A compaction does not end a list that is being read, but gives its revision up once memory
    /// is tight; limits hold across the parts.
    #[test]
    fn a_pinned_list_survives_compaction_until_memory_pressure() {
        with_keys(async |keyspace| {
            let limit = i64::try_from(KEYS - 10).expect("small");
            let result = read(&keyspace, &RangeRequest { limit, ..all() }, &|| false)
                .await
                .expect("a range");
            let EncodedList { mut chunks, remainder, .. } = result.list.expect("it is long");
            let mut remainder = remainder.expect("more than is held");
            let buffered = mod_revisions(&mut chunks).len();
            assert_eq!(buffered + remainder.count, KEYS - 10);
            assert!(result.response.more);
            let put = PutRequest { key: "x".into(), ..PutRequest::default() };
            keyspace.replica.propose(Command::Put(put)).await.expect("room for it");
            let revision = keyspace.revision().0;
            let compaction = CompactionRequest { revision, physical: false };
            keyspace.replica.propose(Command::Compact(compaction)).await.expect("a revision");
            keyspace.share.recharge(Owner::Output, PRESSURE_BYTES, 0);
            keyspace.io.sleep(LIST_PIN_TIME_MAX - Duration::from_secs(5)).await;
            let mut charge = Held::charge(&keyspace.share, 0);
            let more = remainder.refill(&keyspace, &mut charge).await;
            let mut more = more.expect("its revision is pinned");
            let buffered = i64::try_from(buffered).expect("few");
            assert_eq!(mod_revisions(&mut more)[0], 2 + buffered);
            // What a pin keeps is given back where memory is needed.
            keyspace.share.recharge(Owner::Output, 0, PRESSURE_BYTES);
            let gone = remainder.refill(&keyspace, &mut charge).await;
            let status = gone.expect_err("it is gone");
            assert_eq!(
                &status.message[..],
                "etcdserver: mvcc: required revision has been compacted"
            );
        });
    }

    /// Lists that begin together see what the others hold while they are walked, and give back what
    /// has left.
    #[test]
    fn concurrent_lists_share_the_budget() {
        const LISTS: usize = 20;
        with_keys(async |keyspace| {
            keyspace.share.recharge(Owner::Output, PRESSURE_BYTES, 0);
            let found = Rc::new(RefCell::new(Vec::new()));
            for _ in 0..LISTS {
                let (keyspace, found) = (keyspace.clone(), found.clone());
                let io = keyspace.io.clone();
                io.spawn("list", async move {
                    let result = read(&keyspace, &all(), &|| false).await.expect("a range");
                    found.borrow_mut().push(result);
                });
            }
            while found.borrow().len() < LISTS {
                keyspace.io.sleep(Duration::from_millis(1)).await;
            }
            let charge = |result: &RangeResult| {
                let list = result.list.as_ref().expect("it is long");
                list.chunks.iter().map(Vec::len).sum::<usize>()
            };
            let sum: usize = found.borrow().iter().map(charge).sum();
            assert_eq!(keyspace.share.usage()[Owner::Calls as usize], sum);
            // One step of the first, and of each what is held at the tightest.
            let bytes_max = (1 << 20) + LISTS * (LIST_BUFFER_LOW_MEMORY_BYTES + 2 * VALUE_BYTES);
            assert!(sum < bytes_max, "{sum} of {bytes_max}");
            found.borrow_mut().clear();
            assert_eq!(keyspace.share.usage()[Owner::Calls as usize], 0);
        });
    }

    /// An order other than that of keys is never read again in parts.
    #[test]
    fn only_key_order_is_read_in_parts() {
        let sorted = |order: SortOrder, target: SortTarget| RangeRequest {
            sort_order: order.into(),
            sort_target: target.into(),
            ..all()
        };
        assert!(is_in_key_order(&sorted(SortOrder::None, SortTarget::Key)));
        assert!(is_in_key_order(&sorted(SortOrder::Ascend, SortTarget::Key)));
        assert!(!is_in_key_order(&sorted(SortOrder::Descend, SortTarget::Key)));
        assert!(!is_in_key_order(&sorted(SortOrder::None, SortTarget::Mod)));
    }
}
