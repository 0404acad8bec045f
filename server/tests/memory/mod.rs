//! The memory of the built binary follows the size of its store and of its results.

mod charged;
mod load;

use std::io::Read;
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::response_op::Response;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest,
    RangeResponse, RequestOp, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use ringbolt_proto::method::Name;
use ringbolt_proto::mvccpb::KeyValue;

use self::load::Load;
use crate::support::{Call, Harness, PATIENCE};

/// One key is overwritten with 40 MB in total. The history stays small, and so does the memory of a
/// start that replays all those writes, after a kill and after a clean stop.
#[test]
fn neither_the_history_nor_a_start_grows_with_the_wal() {
    let flags = [
        "--unsafe-no-fsync",
        "--auto-compaction-mode=size",
        "--auto-compaction-retention=2MiB",
        "--share-values=false",
    ];
    let value = "x".repeat(16_000).leak();
    let harness = Harness::new("start-memory");
    let server = harness.start(&flags);
    let empty_bytes = server.peak_bytes();
    (0..2500).for_each(|_| server.put("key", value));
    let status: StatusResponse = server.call(Name::Status, &StatusRequest {});
    assert!(status.db_size < 20_000_000, "{status:?}");
    drop(server);
    for _ in 0..2 {
        let mut server = harness.start(&flags);
        assert!(server.holds("key", value));
        let more = server.peak_bytes().saturating_sub(empty_bytes);
        assert!(more < 32_000_000, "{more} bytes more than for an empty store");
        server.terminate();
    }
}

/// Sorting 100 000 keys is charged 19 MB, which is above the budget and below a quarter of the RAM.
#[test]
fn a_sorted_list_may_exceed_an_explicit_budget() {
    let harness = Harness::new("sorted-list");
    let server =
        harness.start(&["--fsync=memory", "--memory-budget=16777216", "--max-txn-ops=1000"]);
    for first in (0..100_000).step_by(1000) {
        let put = |n| PutRequest { key: format!("k{n:05}").into(), ..PutRequest::default() };
        let op = |n| RequestOp { request: Some(Request::RequestPut(put(n))) };
        let success = (first..first + 1000).map(op).collect();
        server.call::<()>(Name::Txn, &TxnRequest { success, ..TxnRequest::default() });
    }
    let request = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Mod.into(),
        ..RangeRequest::default()
    };
    let RangeResponse { kvs, .. } = server.call(Name::Range, &request);
    assert_eq!((kvs.len(), kvs[0].mod_revision), (100_000, 101));
    assert!(kvs.is_sorted_by_key(|kv| -kv.mod_revision));
}

/// 60 MB of similar values, some larger than a chunk, are stored in a fraction of that. Every kind
/// of large response returns them exactly, without the memory for building them all at once.
#[test]
fn shared_values_are_built_only_as_they_are_sent() {
    const KEYS: u32 = 1500;
    let common: Vec<u8> =
        (0..40_000u32).flat_map(|n| n.wrapping_mul(0x9e37_79b9).to_le_bytes()).collect();
    let value = |n: u32| {
        let size = if n < 20 { common.len() } else { 38_000 };
        [&common[..1000], &n.to_be_bytes(), &common[1000..size]].concat()
    };
    let expect_all = |kvs: Vec<KeyValue>| {
        assert_eq!(kvs.len(), KEYS as usize);
        for (n, kv) in (0..).zip(kvs) {
            assert!(kv.value == value(n) && kv.create_revision == i64::from(n) + 2, "key {n}");
        }
    };
    let harness = Harness::new("shared-values");
    let server = harness.start(&["--fsync=memory"]);
    for n in 0..KEYS {
        let put = PutRequest {
            key: format!("k{n:04}").into(),
            value: value(n).into(),
            ..Default::default()
        };
        server.call::<()>(Name::Put, &put);
    }
    let status: StatusResponse = server.call(Name::Status, &StatusRequest {});
    let metrics = server.metrics();
    let stored = metrics.lines().find_map(|line| line.strip_prefix("ringbolt_store_stored_bytes "));
    let stored: f64 = stored.expect("the metric").parse().expect("a number");
    assert!(status.db_size > 59_000_000 && stored < 1e6, "{stored} of {}", status.db_size);

    let before = server.peak_bytes();
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
    let sorted = RangeRequest { sort_target: SortTarget::Value.into(), ..all.clone() };
    for request in [&all, &sorted] {
        expect_all(server.call::<RangeResponse>(Name::Range, request).kvs);
    }
    let one = RangeRequest { key: "k0007".into(), ..RangeRequest::default() };
    assert!(server.call::<RangeResponse>(Name::Range, &one).kvs[0].value == value(7));
    let success = vec![RequestOp { request: Some(Request::RequestRange(all.clone())) }];
    let mut txn: TxnResponse =
        server.call(Name::Txn, &TxnRequest { success, ..Default::default() });
    let Some(Response::ResponseRange(range)) = txn.responses.remove(0).response else { panic!() };
    expect_all(range.kvs);
    let RangeRequest { key, range_end, .. } = all;
    let delete =
        DeleteRangeRequest { key: key.clone(), range_end: range_end.clone(), prev_kv: true };
    expect_all(server.call::<DeleteRangeResponse>(Name::DeleteRange, &delete).prev_kvs);
    let start_revision = i64::from(KEYS) + 2;
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut call = Call::start(server.connect(), Name::Watch, None, &watch.encode_to_vec());
    let mut next =
        || WatchResponse::decode(call.next_response().expect("a response")).expect("valid");
    assert!(next().created);
    expect_all(next().events.into_iter().filter_map(|event| event.prev_kv).collect());
    let more = server.peak_bytes() - before;
    assert!(more < 25_000_000, "{more} bytes more for the responses");
}

/// A large delete with `prev_kv` takes little more memory than its tombstones of 56 bytes each;
/// holding the key-values would take 96 more. Its response is complete even if a compaction comes
/// before the client reads it.
#[test]
fn a_delete_holds_nothing_for_its_keys() {
    const KEYS: usize = 100_000;
    let (harness, load) = (Harness::new("large-delete"), Load::new(0, 20));
    let server = harness.start(&[load::MANY_OPS]);
    assert_eq!(load.write(&server, 0..KEYS), KEYS);
    let before = server.peak_bytes();
    let parts = [0..100, 100..612, 612..612, 612..KEYS];
    let success = parts.iter().map(|it| load::op(Request::RequestDeleteRange(load::delete(it))));
    let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
    let events = load::watch(&server, &parts[0], 0);
    let unread = Call::start(server.connect(), Name::Txn, None, &txn.encode_to_vec());
    let revision = events()[0].kv.as_ref().expect("a key").mod_revision;
    server.call::<()>(Name::Compact, &CompactionRequest { revision, physical: false });
    let TxnResponse { responses, .. } =
        Message::decode(unread.response().expect("whole")).expect("valid");
    assert_eq!(responses.len(), parts.len());
    for (op, keys) in responses.into_iter().zip(parts) {
        let Some(Response::ResponseDeleteRange(deleted)) = op.response else { panic!() };
        assert_eq!(usize::try_from(deleted.deleted), Ok(keys.len()));
        load.assert_values(deleted.prev_kvs, keys);
    }
    let more = server.peak_bytes() - before;
    assert!(more < 120 * KEYS as u64, "{more} bytes more for the delete");
}

/// Of 100 MB, all but every 16th value are deleted, which leaves one or more on each page of the
/// allocator. Most of the memory must still be returned.
#[test]
fn few_survivors_do_not_keep_the_memory_of_the_others() {
    const KEYS: usize = 8000;
    let (harness, load) = (Harness::new("few-survivors"), Load::new(0, 12_500));
    let server = harness.start(&[load::MANY_OPS, "--unsafe-no-fsync"]);
    assert_eq!(load.write(&server, 0..KEYS), KEYS);
    let full_bytes = server.status_bytes("RssAnon:");
    let success = (0..KEYS).step_by(16).map(|kept| {
        let delete = DeleteRangeRequest { prev_kv: false, ..load::delete(&(kept + 1..kept + 16)) };
        load::op(Request::RequestDeleteRange(delete))
    });
    let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
    let revision = server.call::<TxnResponse>(Name::Txn, &txn).header.expect("a header").revision;
    server.call::<()>(Name::Compact, &CompactionRequest { revision, physical: true });
    let start = Instant::now();
    while server.status_bytes("RssAnon:") > full_bytes - 80_000_000 {
        assert!(start.elapsed() < PATIENCE, "the memory is not returned");
        std::thread::sleep(Duration::from_millis(50));
    }
    let one = RangeRequest { key: load::key(160), ..RangeRequest::default() };
    load.assert_values(server.call::<RangeResponse>(Name::Range, &one).kvs, 160..161);
}

/// The log says once why writes are refused, and what to do.
#[test]
fn a_full_quota_is_logged() {
    const RAISING: &str = "the store has filled its quota; raising the NOSPACE alarm";
    let harness = Harness::new("full-quota");
    let mut server = harness.start(&["--fsync=memory", "--quota-backend-bytes=50000"]);
    let put = PutRequest { key: "k".into(), value: vec![1; 60_000].into(), ..Default::default() };
    for _ in 0..3 {
        let call = Call::start(server.connect(), Name::Put, None, &put.encode_to_vec());
        assert_eq!(call.response(), Err("etcdserver: mvcc: database space exceeded".into()));
    }
    server.terminate();
    assert_eq!(server.count(RAISING), 1);
}

/// A store of 4 MB is rewritten under a quota of 7 MB, while a client that has stopped reading
/// holds on to the old versions. Its read is ended and logged, and no write fails.
#[test]
fn a_stalled_reader_is_ended_and_named_before_the_quota_is_full() {
    const ENDING: &str = "ending a read that keeps compacted history, because writes need the room";
    let sort_order = SortOrder::Descend.into();
    let all =
        RangeRequest { key: "0".into(), range_end: "a".into(), sort_order, ..Default::default() };
    for (method, request) in [(Name::Snapshot, Vec::new()), (Name::Range, all.encode_to_vec())] {
        let harness = Harness::new("stalled-reader");
        let mut server = harness.start(&["--fsync=memory", "--quota-backend-bytes=7000000"]);
        let value = "x".repeat(50_000).leak();
        (0..80).for_each(|key| server.put(key.to_string().leak(), value));
        let socket = server.connect();
        let _stalled = Call::start(socket.try_clone().unwrap(), method, None, &request);
        (&socket).read_exact(&mut [0; 1000]).expect("the response begins");
        for key in 0..80 {
            server.put(key.to_string().leak(), value);
            server.call::<()>(
                Name::Compact,
                &CompactionRequest { revision: 82 + key, physical: false },
            );
        }
        assert!(server.read_until(ENDING));
        let line = server.line(ENDING).expect("it was read");
        assert!(line["resource"] == "quota" && line["client"] != "this member", "{line}");
    }
}
