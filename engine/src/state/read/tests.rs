//! Tests that a read in steps returns the same result as a read in one call, despite concurrent
//! writes and compactions. Also tests etcd's rules for `RangeStream`.

use proptest::prelude::*;
use prost::Message;
use ringbolt_io::time::MonoTime;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use std::time::Duration;

use super::*;
use crate::lease::Deadlines;
use crate::limits::{RANGE_COUNT_BACK_MAX, RANGE_STEP_KEYS_MAX};
use crate::state::tests::golden::Store;
use crate::state::tests::script;
use crate::state::{Command, RemovalStatus};
use crate::types::LeaseId;

const NOW: MonoTime = MonoTime(0);
const UNTIL: MonoTime = MonoTime(1_000);

fn parse(text: &str) -> RangeRequest {
    let Request::RequestRange(request) = script::request(text) else { panic!("{text}") };
    request
}

/// A store with 40 keys, of which ten are overwritten and ten deleted, at revisions 2 to 61.
fn store() -> Store {
    let mut store = Store::new();
    for index in 0..40 {
        store.play(&format!("put k{index:02} {}", index * 7 % 5));
    }
    for index in (0..40).step_by(4) {
        store.play(&format!("put k{index:02} again"));
        store.play(&format!("del k{:02}", index + 1));
    }
    store
}

/// Puts `count` keys in one revision.
fn put_many(store: &mut Store, prefix: &str, count: usize) {
    let put = |index| {
        let key = format!("{prefix}{index}").into();
        let request = Request::RequestPut(PutRequest { key, ..PutRequest::default() });
        RequestOp { request: Some(request) }
    };
    let success = (0..count).map(put).collect();
    let txn = Command::Txn(TxnRequest { success, ..TxnRequest::default() });
    store.apply(&txn).expect("puts without a condition");
}

/// Writes so many other keys that a range at an earlier revision must be counted by scanning.
fn put_elsewhere(store: &mut Store) {
    put_many(store, "a", RANGE_COUNT_BACK_MAX + 1);
}

fn run(cursor: &mut RangeCursor, state: &State, budget: Budget) -> (RangeResponse, usize) {
    let mut kvs = Vec::new();
    for steps in 1.. {
        match cursor.step(state, budget).expect("nothing is compacted") {
            Step::More(more) => {
                assert!(more.len() <= budget.keys);
                kvs.extend(more);
            }
            Step::Last(mut last) => {
                kvs.append(&mut last.kvs);
                last.kvs = kvs;
                return (last, steps);
            }
        }
    }
    unreachable!("a cursor ends")
}

fn any_range() -> impl Strategy<Value = RangeRequest> {
    let bounds = || prop_oneof![3 => Just(0_i64), 1 => -1_i64..65];
    let flags = (any::<bool>(), prop::bool::weighted(0.1));
    let range = (0_usize..45, prop_oneof![Just(99_usize), 0_usize..45], -1_i64..20, -1_i64..62);
    let filters = (bounds(), bounds(), bounds(), bounds());
    (range, 0_i32..3, 0_i32..5, flags, filters).prop_map(
        |((start, end, limit, revision), sort_order, sort_target, flags, filters)| RangeRequest {
            key: format!("k{start:02}").into(),
            range_end: format!("k{end:02}").into(),
            limit,
            revision,
            sort_order,
            sort_target,
            serializable: false,
            keys_only: flags.0,
            count_only: flags.1,
            min_mod_revision: filters.0,
            max_mod_revision: filters.1,
            min_create_revision: filters.2,
            max_create_revision: filters.3,
        },
    )
}

/// A naive model of etcd's `Range`: reads all keys, then filters, sorts and applies the limit.
fn model(state: &State, request: &RangeRequest) -> RangeResponse {
    use crate::mvcc::{KeyRange, Values};
    let at = state.mvcc.check_revision(request.revision).expect("the revision exists");
    let range = KeyRange::from_wire(&request.key, &request.range_end);
    let all = state.mvcc.range(&range, at, 0, Values::Full);
    let mut response = RangeResponse {
        header: Some(ringbolt_proto::etcdserverpb::ResponseHeader {
            revision: state.mvcc.revision().0,
            ..Default::default()
        }),
        count: i64::try_from(all.len()).expect("few keys"),
        ..RangeResponse::default()
    };
    if request.count_only {
        return response;
    }
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    let within =
        |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    let mut kvs = all;
    if let Some(limit) = limit
        && request.sort_order == 0
        && filters == [0; 4]
    {
        kvs.truncate(limit + 1);
    }
    kvs.retain(|kv| {
        within(kv.mod_revision, filters[0], filters[1])
            && within(kv.create_revision, filters[2], filters[3])
    });
    match request.sort_target {
        1 => kvs.sort_by_key(|kv| kv.version),
        2 => kvs.sort_by_key(|kv| kv.create_revision),
        3 => kvs.sort_by_key(|kv| kv.mod_revision),
        4 => kvs.sort_by_key(|kv| kv.value.clone()),
        _ => (),
    }
    if request.sort_order == 2 {
        // Sort in descending order. The sort is stable, so ties stay in key order.
        kvs.sort_by(|one, two| match request.sort_target {
            1 => two.version.cmp(&one.version),
            2 => two.create_revision.cmp(&one.create_revision),
            3 => two.mod_revision.cmp(&one.mod_revision),
            4 => two.value.cmp(&one.value),
            _ => two.key.cmp(&one.key),
        });
    }
    if let Some(limit) = limit
        && kvs.len() > limit
    {
        kvs.truncate(limit);
        response.more = true;
    }
    if request.keys_only {
        for kv in &mut kvs {
            kv.value = bytes::Bytes::new();
        }
    }
    response.kvs = kvs;
    response
}

proptest! {
    /// Any request gives the model's response, whether read in one call or in steps of any size.
    #[test]
    fn stepped_range_matches_the_model(
        request in any_range(),
        keys in 1_usize..50,
        bytes in 1_usize..200,
        is_long_ago in any::<bool>(),
    ) {
        let mut store = store();
        if is_long_ago {
            put_elsewhere(&mut store);
        }
        let expected = model(&store.state, &request);
        let at_once = range(&store.state, &request).expect("the revision exists");
        prop_assert_eq!(&at_once, &expected);
        let opened = RangeCursor::unary(&store.state, &request, UNTIL);
        let mut cursor = opened.expect("the revision exists");
        let (stepped, _) = run(&mut cursor, &store.state, Budget { keys, bytes });
        prop_assert_eq!(&stepped, &expected);
    }
}

/// A limited range in descending key order reads only its last keys, whatever is deleted around
/// them. At an old revision it gives the same response as the model too.
#[test]
fn a_descending_range_skips_to_its_last_keys() {
    let store = store();
    for (end, limit, revision) in
        (0..45).flat_map(|end| [(end, 1, 0), (end, 7, 0), (end, 30, 61), (end, 3, 50)])
    {
        let request = parse(&format!("get k03 k{end:02} limit={limit}"));
        let request = RangeRequest { sort_order: 2, revision, ..request };
        let mut cursor = RangeCursor::unary(&store.state, &request, UNTIL).expect("not compacted");
        let (response, _) = run(&mut cursor, &store.state, Budget::STEP);
        assert_eq!(response, model(&store.state, &request));
        assert!(revision == 50 || cursor.scanned_keys() <= limit + 1, "up to {end}");
    }
}

/// Runs an encoding cursor to completion with the given budget per step.
fn encode(mut cursor: RangeCursor, state: &State, budget: Budget) -> (RangeResponse, EncodedKvs) {
    let (last, _) = run(&mut cursor, state, budget);
    assert_eq!(last.kvs, []);
    (last, cursor.into_encoded())
}

proptest! {
    /// For any buffer size, the bytes encoded during the scan, plus those from rescanning the
    /// unbuffered remainder, decode to the expected response.
    #[test]
    fn encoded_range_matches_prost(
        request in any_range(),
        keys in 1_usize..50,
        buffer_bytes_max in 0_usize..600,
        again in 1_i64..9,
    ) {
        let request = RangeRequest { sort_order: 0, sort_target: 0, count_only: false, ..request };
        let store = store();
        let expected = range(&store.state, &request).expect("the revision exists");
        let opened = RangeCursor::unary(&store.state, &request, UNTIL);
        let cursor = opened.expect("the revision exists");
        let pin = cursor.pin().expect("it has one");
        let budget = Budget { keys, bytes: 9999 };
        let (last, mut encoded) = encode(cursor.encoded(buffer_bytes_max), &store.state, budget);
        let mut chunks = Vec::from(std::mem::take(&mut encoded.chunks));
        let bytes = encoded.buffered_bytes + encoded.remaining_bytes;
        let (mut left, mut next) = (encoded.remaining_count, encoded.next_key);
        while left > 0 {
            let limit = again.min(i64::try_from(left).expect("few"));
            let key = next.expect("there is more");
            let rest = RangeRequest { key, limit, ..request.clone() };
            let cursor = RangeCursor::continued(&store.state, &rest, pin.clone());
            let cursor = cursor.expect("it is pinned").encoded(usize::MAX);
            let (_, more) = encode(cursor, &store.state, budget);
            chunks.extend(more.chunks);
            (left, next) = (left - more.buffered_count, more.next_key);
        }
        let chunks = Vec::from_iter(chunks.into_iter().map(crate::mvcc::Payload::expand));
        prop_assert_eq!(chunks.concat().len(), bytes);
        let kvs = RangeResponse::decode(&chunks.concat()[..]).expect("a message").kvs;
        prop_assert_eq!(RangeResponse { kvs, ..last }, expected);
    }
}

/// A unary range does not see writes between its steps, and its pin blocks compaction from removing
/// its versions.
#[test]
fn a_unary_range_reads_one_revision() {
    let mut store = store();
    let request = parse("get k \\0 limit=35");
    let expected = range(&store.state, &request).expect("the newest revision");
    let mut cursor =
        RangeCursor::unary(&store.state, &request, UNTIL).expect("the newest revision");
    let Ok(Step::More(first)) = cursor.step(&store.state, Budget { keys: 10, bytes: 9999 }) else {
        panic!("thirty keys need more than one step")
    };
    store.play("put k05 other");
    store.play("del k \\0");
    let revision = store.state.mvcc.revision().0;
    store.apply(&compact(revision)).expect("the revision exists");
    assert_eq!(store.state.compact_slice(1000, NOW), RemovalStatus::Blocked);
    let (mut rest, _) = run(&mut cursor, &store.state, Budget { keys: 10, bytes: 9999 });
    rest.kvs.splice(0..0, first);
    assert_eq!(rest, expected);
    drop(cursor);
    while store.state.compact_slice(1000, NOW) == RemovalStatus::More {}
    store.state.check();
}

/// A read-only transaction in steps sees only the revision at which it was opened.
#[test]
fn a_read_only_transaction_reads_one_revision() {
    let mut store = store();
    let revision = store.state.mvcc.revision().0;
    let ranges = [
        parse("get k \\0"),
        parse("get k05"),
        RangeRequest { revision: revision - 3, ..parse("get k \\0 limit=7") },
        RangeRequest { sort_target: 3, sort_order: 2, ..parse("get k \\0") },
        parse("get none"),
    ];
    let op =
        |range: &RangeRequest| RequestOp { request: Some(Request::RequestRange(range.clone())) };
    let request = TxnRequest { success: ranges.iter().map(op).collect(), ..TxnRequest::default() };
    let expected = txn(&store.state, &request).expect("the revisions exist");
    for keys in [1, 3, 10, 1000] {
        let budget = Budget { keys, bytes: usize::MAX };
        let mut cursor = TxnCursor::open(&store.state, &request, UNTIL);
        let mut response = cursor.step(&store.state, budget).expect("pinned");
        store.play("put k05 other");
        store.play("del k \\0");
        while response.is_none() {
            response = cursor.step(&store.state, budget).expect("pinned");
        }
        assert_eq!(response.as_ref(), Some(&expected), "{keys} keys in a step");
        store = self::store();
    }
}

/// The compares of a read-only transaction also run in steps, bounded by keys and by value bytes,
/// and see the revision at which the transaction was opened.
#[test]
fn read_only_compares_run_in_steps() {
    let text = [
        "txn",
        "  if version k..\\0 > 0",
        "  if value k..\\0 != x",
        "  if mod k..\\0 > 1",
        "  then get k05",
    ];
    let text = text.join("\n");
    for (budget, steps_min) in [
        (Budget { keys: 10, bytes: usize::MAX }, 9),
        (Budget { keys: 1000, bytes: 1 }, 30),
        (Budget::UNLIMITED, 1),
    ] {
        let mut store = store();
        let Request::RequestTxn(request) = script::request(&text) else { panic!("{text}") };
        let expected = txn(&store.state, &request).expect("the newest revision");
        assert!(expected.succeeded);
        let mut cursor = TxnCursor::open(&store.state, &request, UNTIL);
        store.play("put k05 x");
        store.play("del k \\0");
        let mut steps = 1;
        let response = loop {
            match cursor.step(&store.state, budget).expect("pinned") {
                Some(response) => break response,
                None => steps += 1,
            }
        };
        assert_eq!(response, expected);
        assert!(steps >= steps_min, "{budget:?}: {steps} steps");
    }
}

/// Counting at the revision before a large delete must not undo all its changes in one step.
#[test]
fn a_count_before_a_large_change_runs_in_steps() {
    let mut store = Store::new();
    put_many(&mut store, "k", 4 * RANGE_STEP_KEYS_MAX);
    store.play("del k \\0");
    let opened = RangeCursor::unary(&store.state, &parse("get k \\0 rev=2 limit=1"), UNTIL);
    let mut cursor = opened.expect("the revision exists");
    let (response, steps) = run(&mut cursor, &store.state, Budget::STEP);
    assert_eq!(response.count, 2000);
    assert_eq!((response.kvs.len(), response.more), (1, true));
    assert!(steps >= 4, "{steps} steps");
}

/// Removal waits for reads that started before the compaction, not for later ones, and only until
/// their pins expire. Such a read then fails with `Compacted`.
#[test]
fn an_expired_pin_unblocks_removal() {
    let mut store = store();
    let request = parse("get k \\0");
    let mut early = RangeCursor::unary(&store.state, &request, UNTIL).expect("the newest revision");
    store.play("put k05 other");
    let revision = store.state.mvcc.revision().0;
    store.apply(&compact(revision)).expect("the revision exists");
    let late = RangeCursor::unary(&store.state, &request, UNTIL).expect("the newest revision");
    assert_eq!(store.state.compact_slice(1000, NOW), RemovalStatus::Blocked);
    let again = RangeCursor::pinned(&store.state, &request, early.pin().expect("unary"));
    let (whole, _) = run(&mut again.expect("pinned"), &store.state, Budget::UNLIMITED);
    assert_eq!(whole.kvs[5].version, 1, "before the last put");
    while store.state.compact_slice(1000, UNTIL) == RemovalStatus::More {}
    assert!(
        !store.state.mvcc.has_pending_removal(),
        "the later read needs nothing that was removed"
    );
    assert_eq!(early.step(&store.state, Budget::STEP), Err(Reason::Compacted));
    let again = RangeCursor::pinned(&store.state, &request, early.pin().expect("unary"));
    assert_eq!(again.err(), Some(Reason::Compacted));
    drop(late);
    store.state.check();
}

/// A long list rereads its unbuffered keys a few at a time, with writes in between. Each reread
/// must scan only those keys, instead of counting the whole remainder.
#[test]
fn a_continued_range_does_not_count() {
    let mut store = Store::new();
    for index in 0..4 * RANGE_STEP_KEYS_MAX {
        store.play(&format!("put k{index:05} old"));
    }
    let request = parse("get k00007 \\0 limit=10");
    let early = RangeCursor::unary(&store.state, &request, UNTIL).expect("the newest revision");
    store.play("del k \\0");
    let pin = || early.pin().expect("unary");
    let counts = RangeCursor::pinned(&store.state, &request, pin()).expect("pinned");
    let continued = RangeCursor::continued(&store.state, &request, pin()).expect("pinned");
    let [counted, fast] =
        [counts, continued].map(|mut cursor| run(&mut cursor, &store.state, Budget::STEP));
    assert_eq!(counted.0.kvs, fast.0.kvs);
    assert_eq!((fast.0.kvs.len(), fast.0.count, fast.1), (10, 0, 1));
    assert!(counted.1 > 3, "the other has looked at all: {} steps", counted.1);
}

/// Later pages of a list are read at the first page's revision, with writes in between. Each takes
/// its count from the previous page, and scans only the keys that it returns.
#[test]
fn a_page_is_not_counted_again() {
    let mut store = Store::new();
    for index in 0..4 * RANGE_STEP_KEYS_MAX {
        store.play(&format!("put k{index:05} old"));
    }
    store.play("del k00020");
    let mut request = parse("get k \\0 limit=10");
    let mut left = 4 * RANGE_STEP_KEYS_MAX - 1;
    for page in 0..5 {
        let cursor = RangeCursor::unary(&store.state, &request, UNTIL);
        let (got, steps) =
            run(&mut cursor.expect("the revision exists"), &store.state, Budget::STEP);
        assert_eq!((got.count, steps), (i64::try_from(left).expect("few"), 1), "page {page}");
        if page == 0 {
            request.revision = store.state.mvcc.revision().0;
            put_elsewhere(&mut store);
            put_many(&mut store, "k000", 40);
        }
        left -= 10;
        request.key = [&got.kvs[9].key[..], b"\0"].concat().into();
    }
    // A range that does not continue a page has no cached count.
    request.key = "k00100".into();
    let cursor = RangeCursor::unary(&store.state, &request, UNTIL);
    let (got, steps) = run(&mut cursor.expect("the revision exists"), &store.state, Budget::STEP);
    assert_eq!(got.count, i64::try_from(4 * RANGE_STEP_KEYS_MAX - 100).expect("few"));
    assert!(steps > 1);
}

fn compact(revision: i64) -> Command {
    let request = ringbolt_proto::etcdserverpb::CompactionRequest { revision, physical: false };
    Command::Compact(request)
}

fn chunks(stream: &mut RangeStream, state: &State) -> Vec<RangeResponse> {
    let mut chunks = Vec::new();
    loop {
        match stream.step(state).expect("nothing is compacted") {
            StreamStep::Working => (),
            StreamStep::Chunk(mut chunk, mut deferred) => {
                deferred.complete(&mut chunk.kvs);
                chunks.push(chunk);
            }
            StreamStep::Last(mut last, mut deferred) => {
                deferred.complete(&mut last.kvs);
                chunks.push(last);
                return chunks;
            }
        }
    }
}

/// As in etcd, the first chunk has ten keys and the next twenty. Only the last message has a
/// header, `count` and `more`, and all messages together equal the unary response.
///
/// The last message has key-values unless the stream has none, because a client may stop reading
/// once it has reached its limit. This also holds if the remaining keys are counted in steps.
#[test]
fn stream_chunks_add_up_to_the_unary_range() {
    let mut store = store();
    check_streams(&store.state);
    let mut stream = RangeStream::open(&store.state, &parse("get k \\0")).expect("newest");
    let sizes: Vec<_> = chunks(&mut stream, &store.state).iter().map(|c| c.kvs.len()).collect();
    assert_eq!(sizes, [10, 20]);
    // The `kx` keys sort after the others, and do not exist at the older revisions.
    put_many(&mut store, "kx", 4 * RANGE_STEP_KEYS_MAX);
    check_streams(&store.state);
}

fn check_streams(state: &State) {
    for text in [
        "get k \\0",
        "get k \\0 limit=25",
        "get k \\0 limit=5",
        "get k \\0 limit=10",
        "get k \\0 limit=11",
        "get k \\0 limit=1 rev=41",
        "get k \\0 limit=10 rev=61",
        "get k \\0 limit=-1",
        "get k \\0 limit=30",
        "get k \\0 keys",
        "get k \\0 count",
        "get k \\0 rev=41",
        "get k \\0 rev=41 limit=12",
        "get k10 k20",
        "get x",
        "get k20 k10",
        "get k02",
    ]
    .into_iter()
    .flat_map(|text| {
        ["key", "version", "create", "mod", "value"].map(|target| format!("{text} sort={target}"))
    }) {
        let request = parse(&text);
        let mut stream = RangeStream::open(state, &request).expect("the revision exists");
        let chunks = chunks(&mut stream, state);
        let (last, others) = chunks.split_last().expect("a stream has a last message");
        assert!(!last.kvs.is_empty() || (others.is_empty() && !last.more), "{text}");
        for chunk in others {
            assert!(!chunk.kvs.is_empty(), "{text}");
            let alone = RangeResponse { kvs: chunk.kvs.clone(), ..RangeResponse::default() };
            assert_eq!(chunk, &alone, "{text}");
        }
        let mut sum = last.clone();
        sum.kvs = chunks.iter().flat_map(|chunk| chunk.kvs.clone()).collect();
        assert_eq!(sum, range(state, &request).expect("the revision exists"), "{text}");
    }
}

/// A sort target without a sort order sorts ascending across all chunks, not within each.
#[test]
fn a_stream_is_sorted_across_its_chunks() {
    let mut store = Store::new();
    store.state.config.max_request_bytes = 10_000;
    for index in 0..20 {
        store.play(&format!("put k{index:02} {:02}{}", 19 - index, "v".repeat(6000)));
    }
    let request = parse("get k \\0 sort=value");
    let mut stream = RangeStream::open(&store.state, &request).expect("the newest revision");
    let chunks = chunks(&mut stream, &store.state);
    assert!(chunks.iter().all(|chunk| chunk.kvs.len() <= 2), "chunks keep to their size");
    let keys: Vec<_> = chunks.iter().flat_map(|chunk| &chunk.kvs).map(|kv| &kv.key).collect();
    let expected: Vec<_> = (0..20).rev().map(|index| format!("k{index:02}")).collect();
    assert_eq!(keys, expected.iter().collect::<Vec<_>>());
}

/// A keys-only stream has no values, even if it is sorted by value.
#[test]
fn a_stream_of_keys_has_no_values() {
    let store = store();
    let request = parse("get k \\0 keys sort=value");
    let mut stream = RangeStream::open(&store.state, &request).expect("the newest revision");
    let chunks = chunks(&mut stream, &store.state);
    let mut kvs = chunks.iter().flat_map(|chunk| &chunk.kvs);
    assert!(kvs.all(|kv| kv.value.is_empty()));
}

/// A stream does not see later writes. A compaction above its revision ends it with `Compacted`; a
/// compaction at its revision does not.
#[test]
fn a_stream_is_pinned_to_its_revision() {
    let mut store = store();
    let request = parse("get k \\0");
    let expected = range(&store.state, &request).expect("the newest revision");
    let revision = store.state.mvcc.revision().0;
    let mut stream = RangeStream::open(&store.state, &request).expect("the newest revision");
    let Ok(StreamStep::Chunk(first, _)) = stream.step(&store.state) else { panic!("ten keys") };
    store.play("put k05 other");
    store.play("put z 1");
    store.apply(&compact(revision)).expect("the revision exists");
    while store.state.compact_slice(1000, NOW) == RemovalStatus::More {}
    let rest = chunks(&mut stream, &store.state);
    let all: Vec<_> =
        first.kvs.into_iter().chain(rest.iter().flat_map(|c| c.kvs.clone())).collect();
    assert_eq!(all, expected.kvs);
    assert_eq!(rest.last().expect("the last").header, expected.header);

    let mut stream = RangeStream::open(&store.state, &request).expect("the newest revision");
    stream.step(&store.state).expect("ten keys");
    store.play("put z 2");
    assert!(!stream.is_compacted(&store.state));
    store.apply(&compact(revision + 3)).expect("the revision exists");
    assert!(stream.is_compacted(&store.state));
    assert_eq!(stream.step(&store.state), Err(Reason::Compacted));
    let old = parse("get k \\0 rev=5");
    assert_eq!(RangeStream::open(&store.state, &old).err(), Some(Reason::Compacted));
    let future = parse("get k \\0 rev=999");
    assert_eq!(RangeStream::open(&store.state, &future).err(), Some(Reason::FutureRevision));
}

/// With large values, a chunk stays close to the maximum request size.
#[test]
fn a_stream_of_large_values_has_small_chunks() {
    let mut store = Store::new();
    store.state.config.max_request_bytes = 10_000;
    for index in 0..20 {
        store.play(&format!("put k{index:02} {}", "v".repeat(6000)));
    }
    let mut stream = RangeStream::open(&store.state, &parse("get k \\0")).expect("newest");
    let sizes: Vec<_> = chunks(&mut stream, &store.state).iter().map(|c| c.kvs.len()).collect();
    assert_eq!(sizes.iter().sum::<usize>(), 20);
    assert!(sizes.iter().all(|size| *size <= 2), "{sizes:?}");
}

/// `LeaseTimeToLive` for live, expired and unknown leases, and the order of `LeaseLeases`.
#[test]
fn lease_time_to_live_and_lease_list() {
    let mut store = Store::new();
    let mut deadlines = Deadlines::new(Duration::from_secs(7));
    let start = MonoTime(0);
    for (id, ttl) in [(7, 100), (8, 10), (9, 50)] {
        store.play(&format!("grant {id} {ttl}"));
        deadlines.grant(LeaseId(id), ttl, start);
    }
    store.play("put b 1 lease=7");
    store.play("put a 1 lease=7");
    let now = start + Duration::from_millis(20_500);
    let query = |id, keys| {
        let request = LeaseTimeToLiveRequest { id, keys };
        let response = lease_time_to_live(&store.state, &deadlines, &request, now);
        assert_eq!(response.header.expect("set").revision, 3);
        assert_eq!(response.id, id);
        (response.ttl, response.granted_ttl, response.keys)
    };
    let keys = vec![bytes::Bytes::from("a"), bytes::Bytes::from("b")];
    assert_eq!(query(7, true), (79, 100, keys));
    assert_eq!(query(7, false), (79, 100, vec![]));
    assert_eq!(query(8, true), (0, 10, vec![]));
    assert_eq!(query(5, true), (-1, 0, vec![]));
    let listed = lease_leases(&store.state, &deadlines);
    assert_eq!(listed.map(|id| id.0).collect::<Vec<_>>(), [8, 9, 7]);
    drop(deadlines.take());
    let listed = lease_leases(&store.state, &deadlines);
    assert_eq!(listed.map(|id| id.0).collect::<Vec<_>>(), [7, 8, 9]);
}
