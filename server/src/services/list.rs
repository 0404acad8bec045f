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
use ringbolt_engine::state::read::{Budget, Encoded, RangeCursor, Step};
use ringbolt_engine::state::{Pin, State};
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use ringbolt_proto::mvccpb::KeyValue;

use super::pieces::{self, Held, Pieces, range_cost};
use super::{Keyspace, answer as answer_whole};
use crate::connection::Call;
use crate::error::status_of;
use crate::grpc::Status;
use crate::limits::{
    LIST_AHEAD_BYTES, LIST_HELD_BYTES_MAX, LIST_HELD_TIGHT_BYTES, LIST_PIN_TIME_MAX,
    LIST_REFILL_KEYS, LIST_STEPS_MAX, LIST_TIME_MAX, RANGE_CHUNK_BYTES,
};

/// What a range found.
pub(super) struct Listed {
    /// The answer, without the key-values that are encoded already.
    pub response: RangeResponse,
    list: Option<List>,
    held: Held,
    /// Keeps what an answer that is held whole shares with the store.
    pin: Option<Rc<Pin>>,
}

impl Listed {
    /// Key-values of the answer and its bytes, about.
    pub fn extent(&self) -> (usize, usize) {
        let (count, bytes) = self.list.as_ref().map_or((0, 0), |list| (list.count, list.bytes));
        (self.response.kvs.len() + count, self.response.encoded_len() + bytes)
    }
}

/// Key-values in their encoded form.
struct List {
    /// The first ones, as the pieces in which they are sent.
    pieces: VecDeque<Vec<u8>>,
    /// How many there are.
    count: usize,
    /// Bytes of all.
    bytes: usize,
    /// Those that are not held.
    rest: Option<Rest>,
}

/// The part of a list that is not held.
struct Rest {
    /// Reads it from its first key on.
    request: RangeRequest,
    /// The list's revision.
    pin: Rc<Pin>,
    /// How many key-values are left.
    count: usize,
    /// Bytes of one of them, about.
    each: usize,
}

/// Reads a range in steps; between two of them writes and other reads have their turn. Ends early
/// once nobody waits for it any more.
pub(super) async fn read(
    keyspace: &Keyspace,
    range: &RangeRequest,
    is_gone: &dyn Fn() -> bool,
) -> Result<Listed, Status> {
    if let Some(response) = newest(&keyspace.replica.state(), range) {
        let held = Held::charge(&keyspace.share, 0);
        return Ok(Listed { response, list: None, held, pin: None });
    }
    // What a long read needs is not carried by every short one.
    Box::pin(read_on(keyspace, range.clone(), is_gone)).await
}

async fn read_on(
    keyspace: &Keyspace,
    range: RangeRequest,
    is_gone: &dyn Fn() -> bool,
) -> Result<Listed, Status> {
    let until = keyspace.io.now() + LIST_PIN_TIME_MAX;
    let opened = RangeCursor::unary(&keyspace.replica.state(), &range, until);
    let cursor = opened.map_err(status_of)?;
    if range.range_end.is_empty() || range.count_only || !is_in_key_order(&range) {
        return read_whole(keyspace, &range, cursor, is_gone).await;
    }
    let pin = cursor.pin().expect("a unary range has one");
    let mut held = Held::charge(&keyspace.share, 0);
    let cursor = cursor.encoded(LIST_HELD_BYTES_MAX);
    let (response, encoded) = encode(keyspace, cursor, &mut held, is_gone).await?;
    let rest = (encoded.rest_count > 0).then(|| {
        let key = encoded.next_key.expect("what is not held begins somewhere");
        let (count, each) = (encoded.rest_count, encoded.rest_bytes / encoded.rest_count);
        Rest { request: RangeRequest { key, ..range }, pin, count, each }
    });
    let bytes = encoded.held_bytes + encoded.rest_bytes;
    let count = encoded.held_count + encoded.rest_count;
    let list = Some(List { pieces: encoded.pieces, count, bytes, rest });
    Ok(Listed { response, list, held, pin: None })
}

/// One key as it is now: most reads are that, and need no cursor.
pub(super) fn newest(state: &State, range: &RangeRequest) -> Option<RangeResponse> {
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
async fn read_whole(
    keyspace: &Keyspace,
    range: &RangeRequest,
    mut cursor: RangeCursor,
    is_gone: &dyn Fn() -> bool,
) -> Result<Listed, Status> {
    let is_small = is_in_key_order(range);
    let cost = if is_small { 0 } else { range_cost(&keyspace.replica.state(), range) };
    let held = Held::afford(keyspace, cost)?;
    let mut kvs: Vec<KeyValue> = Vec::new();
    loop {
        let step = cursor.step(&keyspace.replica.state(), Budget::STEP).map_err(status_of)?;
        match step {
            Step::Last(mut response) => {
                if !kvs.is_empty() {
                    kvs.append(&mut response.kvs);
                    response.kvs = kvs;
                }
                return Ok(Listed { response, list: None, held, pin: cursor.pin() });
            }
            Step::More(more) => kvs.extend(more),
        }
        keyspace.io.yield_now().await;
        check_gone(is_gone)?;
    }
}

/// Walks an encoding cursor to its end. What it holds is charged as it grows, and grows no further
/// once memory is tight. Others have their turn after some steps.
async fn encode(
    keyspace: &Keyspace,
    mut cursor: RangeCursor,
    held: &mut Held,
    is_gone: &dyn Fn() -> bool,
) -> Result<(RangeResponse, Encoded), Status> {
    let (mut begun, mut steps) = (keyspace.io.now(), 0);
    loop {
        if keyspace.is_tight() {
            cursor.encoding().hold_at_most(LIST_HELD_TIGHT_BYTES);
        }
        let step = cursor.step(&keyspace.replica.state(), Budget::STEP).map_err(status_of)?;
        held.set(cursor.encoding().held_bytes);
        if let Step::Last(last) = step {
            return Ok((last, cursor.into_encoded()));
        }
        steps += 1;
        if steps == LIST_STEPS_MAX || keyspace.io.now().since(begun) > LIST_TIME_MAX {
            keyspace.io.yield_now().await;
            check_gone(is_gone)?;
            (begun, steps) = (keyspace.io.now(), 0);
        }
    }
}

/// A client that gives up asks again: the work for it must not go on beside that.
pub(super) fn check_gone(is_gone: &dyn Fn() -> bool) -> Result<(), Status> {
    if is_gone() { Err(Status::canceled()) } else { Ok(()) }
}

/// Sends what a range found: at once where it is small, else piece by piece as flow control has
/// room.
pub(super) async fn answer(keyspace: &Keyspace, call: Call, listed: Listed) {
    let Listed { response, list, held, pin } = listed;
    match (list, pin) {
        (Some(list), _) => Box::pin(answer_list(keyspace, call, response, list, held)).await,
        (None, pin) if is_large(&response) => {
            let at = Revision(response.header.map_or(0, |header| header.revision));
            let pin = pin.unwrap_or_else(|| pieces::pin(keyspace, at));
            Box::pin(pieces::send(keyspace, call, Pieces::of_range(response), held, pin)).await;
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

async fn answer_list(
    keyspace: &Keyspace,
    call: Call,
    response: RangeResponse,
    list: List,
    mut held: Held,
) {
    let RangeResponse { header, more, count, .. } = response;
    let mut head = RangeResponse { header, ..RangeResponse::default() }.encode_to_vec();
    let tail = RangeResponse { more, count, ..RangeResponse::default() }.encode_to_vec();
    let size = head.len() + list.bytes + tail.len();
    let List { mut pieces, mut rest, .. } = list;
    if size <= RANGE_CHUNK_BYTES && rest.is_none() {
        pieces.iter().for_each(|piece| head.extend_from_slice(piece));
        head.extend_from_slice(&tail);
        return call.responder.unary(Ok(Bytes::from(head)));
    }
    let mut head = Some(head);
    let mut tail = Some(tail);
    let next = async || {
        if let Some(head) = head.take() {
            return Ok(Some(Bytes::from(head)));
        }
        if pieces.is_empty() {
            match &mut rest {
                Some(rest) if rest.count > 0 => {
                    pieces = rest.refill(keyspace, &mut held).await?;
                }
                _ => return Ok(tail.take().map(Bytes::from)),
            }
        }
        let piece = pieces.pop_front();
        held.set(pieces.iter().map(Vec::len).sum());
        Ok(piece.map(Bytes::from))
    };
    // It is there, and charged, whether it waits here or in the stream's queue.
    call.responder.run_ahead(LIST_AHEAD_BYTES);
    // A client that goes away needs no answer.
    let _ = call.responder.unary_chunks(size, next, std::future::pending()).await;
}

impl Rest {
    /// The next pieces; at least one, and hardly more than one.
    async fn refill(
        &mut self,
        keyspace: &Keyspace,
        held: &mut Held,
    ) -> Result<VecDeque<Vec<u8>>, Status> {
        let left = i64::try_from(self.count).unwrap_or(i64::MAX);
        // What is beyond one piece is only measured, and walked over again for the next.
        let fit = i64::try_from(RANGE_CHUNK_BYTES / self.each.max(1) + 1).unwrap_or(i64::MAX);
        self.request.limit = left.min(LIST_REFILL_KEYS).min(fit);
        if keyspace.is_tight() {
            self.pin.release();
        }
        let pin = self.pin.clone();
        let opened = RangeCursor::continued(&keyspace.replica.state(), &self.request, pin);
        let cursor = opened.map_err(status_of)?.encoded(RANGE_CHUNK_BYTES);
        // Short enough to be done for nobody.
        let (_, encoded) = encode(keyspace, cursor, held, &|| false).await?;
        self.count -= encoded.held_count;
        match encoded.next_key {
            Some(next) => self.request.key = next,
            None => assert_eq!(self.count, 0, "a revision that is readable never changes"),
        }
        Ok(encoded.pieces)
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
    use crate::budget::{Owner, Share};
    use crate::metrics::KeyCounts;
    use crate::services::Settings;

    const KEYS: usize = 6000;
    const VALUE_BYTES: usize = 2000;
    /// What makes memory tight in a budget of 1 MiB.
    const TIGHT_BYTES: usize = 1 << 18;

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
        let share = Share::new(1 << 20);
        // Memory is tight: little of a list is held.
        share.recharge(Owner::Output, 0, TIGHT_BYTES);
        Keyspace::new(io, replica, settings, Rc::new(KeyCounts::default()), share)
    }

    fn all() -> RangeRequest {
        RangeRequest { key: "k/".into(), range_end: "k0".into(), ..RangeRequest::default() }
    }

    /// A long list is held in part; what is read again completes it to the byte, at the list's own
    /// revision, whatever is written meanwhile.
    #[test]
    fn a_long_list_is_read_again() {
        with_keys(async |keyspace| {
            let Listed { response, list, .. } =
                read(&keyspace, &all(), &|| false).await.expect("a range");
            let List { mut pieces, bytes, rest, .. } = list.expect("it is long");
            let mut rest = rest.expect("more than is held");
            assert!(rest.count > KEYS / 2, "{}", rest.count);
            for index in [KEYS - 1, KEYS] {
                let key = format!("k/{index:06}").into();
                let put = PutRequest { key, value: "later".into(), ..PutRequest::default() };
                keyspace.replica.propose(Command::Put(put)).await.expect("room for it");
            }
            let mut held = Held::charge(&keyspace.share, 0);
            while rest.count > 0 {
                let more = rest.refill(&keyspace, &mut held).await.expect("not compacted");
                let size: usize = more.iter().map(Vec::len).sum();
                assert!(size < RANGE_CHUNK_BYTES + 2 * VALUE_BYTES, "{size}");
                pieces.extend(more);
            }
            let all = pieces.make_contiguous().concat();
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
    fn an_unread_answer_counts_what_the_store_let_go() {
        with_keys(async |keyspace| {
            let at = keyspace.revision();
            let wait = Duration::from_secs(5);
            let put = PutRequest { key: "x".into(), ..PutRequest::default() };
            keyspace.replica.propose(Command::Put(put)).await.expect("room for it");
            let held = || keyspace.share.held()[Owner::Calls as usize];
            for (left, has_room) in [(1 << 18, true), (1 << 19, false)] {
                let (left, pin) = (Cell::new(left), pieces::pin(&keyspace, at));
                let charged = Held::charge(&keyspace.share, 100);
                let mut outgrown = pin!(pieces::outgrown(&keyspace, charged, &pin, &left));
                if has_room {
                    assert!(keyspace.io.timeout(wait, outgrown.as_mut()).await.is_none());
                    assert_eq!(held(), 100, "the store has it all");
                    let revision = keyspace.revision().0;
                    let compact = CompactionRequest { revision, physical: true };
                    let compacted = keyspace.replica.propose(Command::Compact(compact)).await;
                    compacted.expect("nothing holds it up");
                }
                let status = keyspace.io.timeout(wait, outgrown.as_mut()).await;
                assert_eq!(status.is_none(), has_room);
                assert_eq!(held(), if has_room { left.get() } else { 0 });
            }
        });
    }

    fn mod_revisions(pieces: &mut VecDeque<Vec<u8>>) -> Vec<i64> {
        let decoded = RangeResponse::decode(&pieces.make_contiguous().concat()[..]);
        decoded.expect("a message").kvs.iter().map(|kv| kv.mod_revision).collect()
    }

    /// A compaction does not end a list that is being read, but gives its revision up once memory
    /// is tight; limits hold across the parts.
    #[test]
    fn a_long_list_that_was_compacted_away() {
        with_keys(async |keyspace| {
            let limit = i64::try_from(KEYS - 10).expect("small");
            let listed = read(&keyspace, &RangeRequest { limit, ..all() }, &|| false)
                .await
                .expect("a range");
            let List { mut pieces, rest, .. } = listed.list.expect("it is long");
            let mut rest = rest.expect("more than is held");
            let behind = mod_revisions(&mut pieces).len();
            assert_eq!(behind + rest.count, KEYS - 10);
            assert!(listed.response.more);
            let put = PutRequest { key: "x".into(), ..PutRequest::default() };
            keyspace.replica.propose(Command::Put(put)).await.expect("room for it");
            let revision = keyspace.revision().0;
            let compaction = CompactionRequest { revision, physical: false };
            keyspace.replica.propose(Command::Compact(compaction)).await.expect("a revision");
            keyspace.share.recharge(Owner::Output, TIGHT_BYTES, 0);
            keyspace.io.sleep(LIST_PIN_TIME_MAX - Duration::from_secs(5)).await;
            let mut held = Held::charge(&keyspace.share, 0);
            let more = rest.refill(&keyspace, &mut held).await;
            let mut more = more.expect("its revision is pinned");
            let behind = i64::try_from(behind).expect("few");
            assert_eq!(mod_revisions(&mut more)[0], 2 + behind);
            // What a pin keeps is given back where memory is needed.
            keyspace.share.recharge(Owner::Output, 0, TIGHT_BYTES);
            let gone = rest.refill(&keyspace, &mut held).await;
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
    fn lists_that_begin_together_share_the_budget() {
        const LISTS: usize = 20;
        with_keys(async |keyspace| {
            keyspace.share.recharge(Owner::Output, TIGHT_BYTES, 0);
            let found = Rc::new(RefCell::new(Vec::new()));
            for _ in 0..LISTS {
                let (keyspace, found) = (keyspace.clone(), found.clone());
                let io = keyspace.io.clone();
                io.spawn("list", async move {
                    let listed = read(&keyspace, &all(), &|| false).await.expect("a range");
                    found.borrow_mut().push(listed);
                });
            }
            while found.borrow().len() < LISTS {
                keyspace.io.sleep(Duration::from_millis(1)).await;
            }
            let held = |listed: &Listed| {
                let list = listed.list.as_ref().expect("it is long");
                list.pieces.iter().map(Vec::len).sum::<usize>()
            };
            let sum: usize = found.borrow().iter().map(held).sum();
            assert_eq!(keyspace.share.held()[Owner::Calls as usize], sum);
            // One step of the first, and of each what is held at the tightest.
            let most = (1 << 20) + LISTS * (LIST_HELD_TIGHT_BYTES + 2 * VALUE_BYTES);
            assert!(sum < most, "{sum} of {most}");
            found.borrow_mut().clear();
            assert_eq!(keyspace.share.held()[Owner::Calls as usize], 0);
        });
    }

    /// An order other than that of keys is never read again in parts.
    #[test]
    fn other_orders_are_held_whole() {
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
