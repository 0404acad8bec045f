//! Large responses and bursts of writes under a small memory budget, on a simulated replica.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::Reason;
use ringbolt_engine::limits::PROPOSALS_WAITING_MAX;
use ringbolt_engine::mvcc::Payload;
use ringbolt_engine::replica::{Mode, Replica, ReplicaConfig};
use ringbolt_engine::state::{Command, Limits};
use ringbolt_io::sim::{SimConfig, World};
use ringbolt_io::{ClientAddress, Io};
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
    LeaseLeasesResponse, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use ringbolt_proto::method::Name;

use super::encoder::ChunkEncoder;
use super::list::EncodedList;
use super::message::{self, MessageSource};
use crate::api::auth::AuthSettings;
use crate::api::metrics::KeyCounts;
use crate::api::services::range::{RangeResult, is_in_key_order, read};
use crate::api::services::{Dispatcher, Keyspace, Settings};
use crate::budget::{BudgetShare, Charge, Owner};
use crate::codec::grpc::{Code, Status};
use crate::limits::{
    COMPACTION_CHECK_INTERVAL, LIST_BUFFER_LOW_MEMORY_BYTES, LIST_PIN_TIME_MAX, RANGE_CHUNK_BYTES,
};
use crate::rpc::chunked::ChunkSource;
use crate::rpc::error::status_of;
use crate::rpc::{Caller, Metadata};

const KEYS: usize = 6000;
const VALUE_BYTES: usize = 2000;
/// The usage at which a budget of 1 MiB is under pressure.
const PRESSURE_BYTES: usize = 1 << 18;

/// Runs `test` on a keyspace with `KEYS` keys, whose values are shared, and a budget of 1 MiB.
fn with_keys(test: impl AsyncFnOnce(Rc<Keyspace>) + 'static) {
    with_store(true, test);
}

fn with_store(shares_values: bool, test: impl AsyncFnOnce(Rc<Keyspace>) + 'static) {
    let mut world = World::new(3, SimConfig::default());
    let machine = world.add_machine();
    world.make_dir(machine, "/data".as_ref());
    let done = Rc::new(Cell::new(false));
    let finished = done.clone();
    world.start(machine, |io| {
        let io = io.clone();
        io.clone().spawn("test", async move {
            test(open(io, shares_values).await).await;
            finished.set(true);
        });
    });
    assert!(world.run_until(Duration::from_secs(600), |_| done.get()), "the test ends");
}

async fn open(io: Io, shares_values: bool) -> Rc<Keyspace> {
    let mut config = ReplicaConfig::new("n1", "/data".into(), Mode::Memory);
    config.shares_values = shares_values;
    let replica = Replica::open(io.clone(), config).await.expect("an empty directory");
    for index in 0..KEYS {
        let key = format!("k/{index:06}").into();
        let put = PutRequest { key, value: vec![7; VALUE_BYTES].into(), ..Default::default() };
        replica.propose(Command::Put(put)).await.expect("the put succeeds");
    }
    let settings = Settings {
        limits: Limits { max_txn_ops: 128, max_request_bytes: 1 << 20 },
        progress_interval: Duration::from_secs(600),
        quota_bytes: -1,
        lease_ttl_min_s: 2,
        slow_read: Duration::from_secs(60),
        auth: AuthSettings::for_tests(),
        other_keyspaces: Vec::new(),
    };
    let share = BudgetShare::new(1 << 20);
    // Under memory pressure only a small part of a list is buffered.
    share.recharge(Owner::Output, 0, PRESSURE_BYTES);
    Keyspace::new(io, replica, settings, Rc::new(KeyCounts::default()), share)
}

fn all() -> RangeRequest {
    RangeRequest { key: "k/".into(), range_end: "k0".into(), ..RangeRequest::default() }
}

/// The buffered chunks and the refills add up to the exact response at the revision of the list,
/// regardless of later writes.
#[test]
fn the_remainder_of_a_long_list_is_read_at_its_revision() {
    with_keys(async |keyspace| {
        let RangeResult { response, list, .. } =
            read(&keyspace, &all(), keyspace.charge(0), &|| false).await.expect("a range");
        let EncodedList { mut chunks, bytes, remainder, .. } = list.expect("a range in key order");
        let mut remainder = remainder.expect("the list exceeds the buffer");
        assert!(remainder.count > KEYS / 2, "{}", remainder.count);
        for index in [KEYS - 1, KEYS] {
            let key = format!("k/{index:06}").into();
            let put = PutRequest { key, value: "later".into(), ..PutRequest::default() };
            keyspace.replica.propose(Command::Put(put)).await.expect("the put succeeds");
        }
        let mut charge = keyspace.charge(0);
        while remainder.count > 0 {
            let more = remainder.refill(&keyspace, &mut charge).await.expect("not compacted");
            let size: usize = more.iter().map(Payload::size).sum();
            assert!(size < RANGE_CHUNK_BYTES + 2 * VALUE_BYTES, "{size}");
            chunks.extend(more);
        }
        let all = Vec::from_iter(chunks.drain(..).map(Payload::expand)).concat();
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

/// Runs the stall checks of a response whose client never reads, until one fails.
async fn stall(io: &Io, mut source: MessageSource<'_>, unsent_bytes: usize) -> Status {
    loop {
        io.sleep(COMPACTION_CHECK_INTERVAL).await;
        if let Err(status) = source.on_stall(unsent_bytes) {
            return status;
        }
    }
}

/// An unread response keeps compacted values alive. Without a charge, a few requests could hold
/// gigabytes outside the memory budget.
#[test]
fn an_unread_response_is_charged_for_compacted_values() {
    with_keys(async |keyspace| {
        let at = keyspace.revision();
        let wait = Duration::from_secs(5);
        let put = PutRequest { key: "x".into(), ..PutRequest::default() };
        keyspace.replica.propose(Command::Put(put)).await.expect("the put succeeds");
        let charge = || keyspace.share.usage()[Owner::Calls as usize];
        for (left, fits) in [(1 << 18, true), (1 << 19, false)] {
            let (encoder, pin) = (ChunkEncoder::default(), message::pin(&keyspace, at));
            let source = MessageSource::new(&keyspace, encoder, keyspace.charge(100), pin);
            let mut stalled = std::pin::pin!(stall(&keyspace.io, source, left));
            if fits {
                assert!(keyspace.io.timeout(wait, stalled.as_mut()).await.is_none());
                assert_eq!(charge(), 100, "no value is compacted yet");
                let revision = keyspace.revision().0;
                let compact = CompactionRequest { revision, physical: true };
                let compacted = keyspace.replica.propose(Command::Compact(compact)).await;
                compacted.expect("the compaction succeeds");
            }
            let status = keyspace.io.timeout(wait, stalled.as_mut()).await;
            assert_eq!(status.is_none(), fits);
            assert_eq!(charge(), if fits { left } else { 0 });
        }
    });
}

fn mod_revisions(chunks: &mut VecDeque<Payload>) -> Vec<i64> {
    let decoded =
        RangeResponse::decode(&Vec::from_iter(chunks.drain(..).map(Payload::expand)).concat()[..]);
    decoded.expect("a message").kvs.iter().map(|kv| kv.mod_revision).collect()
}

/// The pin protects a list from compaction for `LIST_PIN_TIME_MAX`, even if the budget is short.
/// The request's `limit` applies to the buffered part and the remainder together.
#[test]
fn a_pinned_list_survives_compaction_for_a_limited_time() {
    with_keys(async |keyspace| {
        let limit = i64::try_from(KEYS - 10).expect("small");
        let result =
            read(&keyspace, &RangeRequest { limit, ..all() }, keyspace.charge(0), &|| false)
                .await
                .expect("a range");
        let EncodedList { mut chunks, remainder, .. } = result.list.expect("a range in key order");
        let mut remainder = remainder.expect("the list exceeds the buffer");
        let buffered = mod_revisions(&mut chunks).len();
        assert_eq!(buffered + remainder.count, KEYS - 10);
        assert!(result.response.more);
        let put = PutRequest { key: "x".into(), ..PutRequest::default() };
        keyspace.replica.propose(Command::Put(put)).await.expect("the put succeeds");
        let revision = keyspace.revision().0;
        let compaction = CompactionRequest { revision, physical: false };
        keyspace.replica.propose(Command::Compact(compaction)).await.expect("a revision");
        keyspace.io.sleep(LIST_PIN_TIME_MAX - Duration::from_secs(5)).await;
        let mut charge = keyspace.charge(0);
        let more = remainder.refill(&keyspace, &mut charge).await;
        let mut more = more.expect("its revision is pinned");
        let buffered = i64::try_from(buffered).expect("few");
        assert_eq!(mod_revisions(&mut more)[0], 2 + buffered);
        keyspace.io.sleep(Duration::from_secs(6)).await;
        let refilled = remainder.refill(&keyspace, &mut charge).await;
        let status = refilled.expect_err("the revision is compacted");
        assert_eq!(&status.message[..], "etcdserver: mvcc: required revision has been compacted");
    });
}

/// Each list is charged during its scan, so concurrent lists see the pressure that they cause.
/// Dropping a result releases its charge.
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
                let result =
                    read(&keyspace, &all(), keyspace.charge(0), &|| false).await.expect("a range");
                found.borrow_mut().push(result);
            });
        }
        while found.borrow().len() < LISTS {
            keyspace.io.sleep(Duration::from_millis(1)).await;
        }
        let charge = |result: &RangeResult| {
            let list = result.list.as_ref().expect("a range in key order");
            list.chunks.iter().map(Payload::size).sum::<usize>()
        };
        let sum: usize = found.borrow().iter().map(charge).sum();
        assert_eq!(keyspace.share.usage()[Owner::Calls as usize], sum);
        // One scan step of the first list, plus the low-memory buffer of each list.
        let bytes_max = (1 << 20) + LISTS * (LIST_BUFFER_LOW_MEMORY_BYTES + 2 * VALUE_BYTES);
        assert!(sum < bytes_max, "{sum} of {bytes_max}");
        found.borrow_mut().clear();
        assert_eq!(keyspace.share.usage()[Owner::Calls as usize], 0);
    });
}

/// Only a range in key order can be resumed from a key, so any other order is read at once.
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

/// A client whose own memory is not charged to the keyspace's budget.
fn client(keyspace: &Rc<Keyspace>) -> Caller {
    let address = ClientAddress { name: String::new(), credentials: None, groups: Vec::new() };
    Caller {
        io: keyspace.io.clone(),
        service: Dispatcher::new(keyspace.clone()),
        client: Rc::new(address.into()),
        metadata: Metadata::forwarded(Vec::new()),
        deadline: None,
        share: BudgetShare::new(1 << 30),
        message_bytes_max: 1 << 20,
    }
}

/// Results that each take most of the budget are served one after another, and a client that does
/// not read its result loses its call to the next. Only a result above the whole budget is refused.
#[test]
fn large_results_wait_for_memory() {
    with_store(false, async |keyspace| {
        let client = client(&keyspace);
        let sorted = |limit| {
            let sort_order = SortOrder::Descend.into();
            RangeRequest { limit, sort_order, ..all() }.encode_to_vec().into()
        };
        let never = client.unary(Name::Range, sorted(0)).await.expect_err("it cannot fit");
        assert!(never.code == Code::ResourceExhausted && never.message.contains("--memory-budget"));
        let (_, mut unread) = client.open(Name::Range, Some(sorted(4000)));
        let list = client.unary(Name::Range, sorted(4000)).await.expect("it has waited");
        assert_eq!(RangeResponse::decode(list).expect("a response").kvs.len(), 4000);
        let shed = unread.next().await.expect("a status").expect_err("it was shed");
        assert_eq!(&shed.message[..], "etcdserver: too many requests");

        let RangeRequest { key, range_end, .. } = all();
        let delete = DeleteRangeRequest { key, range_end, prev_kv: true };
        let deleted = client.unary(Name::DeleteRange, delete.encode_to_vec().into()).await;
        let deleted = DeleteRangeResponse::decode(deleted.expect("it has waited"));
        assert_eq!(deleted.expect("a response").prev_kvs.len(), KEYS);
    });
}

/// The list is complete although it is larger than the whole budget.
#[test]
fn a_list_of_leases_is_never_too_long() {
    const LEASES: i64 = 100_000;
    with_store(false, async |keyspace| {
        for id in (0..LEASES).map(|number| i64::MAX - number) {
            let grant = Command::LeaseGrant(LeaseGrantRequest { id, ttl: 86_400 });
            keyspace.replica.propose(grant).await.expect("the grant succeeds");
        }
        let list = client(&keyspace).unary(Name::LeaseLeases, Bytes::new()).await.expect("a list");
        assert!(list.len() > keyspace.share.result_bytes_max());
        let leases = LeaseLeasesResponse::decode(list).expect("a response").leases;
        let mut ids: Vec<i64> = leases.iter().map(|lease| i64::MAX - lease.id).collect();
        ids.sort_unstable();
        assert!(ids.into_iter().eq(0..LEASES));
    });
}

/// While unsent responses fill the budget, the responses to one client's burst of writes wait, and
/// the response to another client overtakes them. They are all sent once there is room. If no room
/// appears, they fail with a timeout, as writes that may have happened.
#[test]
fn responses_to_writes_wait_while_output_fills_the_budget() {
    with_keys(async |keyspace| {
        let op = |request| RequestOp { request: Some(request) };
        let put = op(Request::RequestPut(PutRequest { key: "x".into(), ..Default::default() }));
        let success = vec![put, op(Request::RequestRange(RangeRequest { limit: 10, ..all() }))];
        let txn = Bytes::from(TxnRequest { success, ..TxnRequest::default() }.encode_to_vec());
        let (busy, quiet) = (client(&keyspace), client(&keyspace));
        for gets_room in [true, false] {
            let mut output = Some(Charge::new(&keyspace.share, Owner::Output, 1 << 20));
            let open = |_| busy.open(Name::Txn, Some(txn.clone())).1;
            let mut calls: Vec<_> = (0..100).map(open).collect();
            quiet.unary(Name::Txn, txn.clone()).await.expect("it passes");
            let last = calls.last_mut().expect("a call");
            assert!(keyspace.io.timeout(Duration::from_secs(1), last.next()).await.is_none());
            output.take_if(|_| gets_room);
            match last.next().await.expect("a result") {
                Ok(response) => assert!(gets_room && response.len() > 10 * VALUE_BYTES),
                Err(status) => assert!(!gets_room && status == status_of(Reason::Timeout)),
            }
        }
    });
}

/// More writes than the proposal queue takes are all applied, except one that is cancelled while it
/// waits. A compaction overtakes them.
#[test]
fn a_burst_of_writes_waits_for_the_proposal_queue() {
    with_keys(async |keyspace| {
        let (client, before) = (client(&keyspace), keyspace.revision().0);
        let put = PutRequest { key: "x".into(), ..PutRequest::default() }.encode_to_vec();
        let open = |_| client.open(Name::Put, Some(put.clone().into())).1;
        let mut calls: Vec<_> = (0..PROPOSALS_WAITING_MAX + 2).map(open).collect();
        calls.pop();
        let compaction = CompactionRequest { revision: before, physical: false }.encode_to_vec();
        let compacted = client.unary(Name::Compact, compaction.into()).await.expect("a revision");
        let header = RangeResponse::decode(compacted).expect("it starts with a header").header;
        let all = before + i64::try_from(calls.len()).expect("few");
        assert!(header.expect("a header").revision < all);
        for mut call in calls {
            call.next().await.expect("a response").expect("the put succeeds");
        }
        assert_eq!(keyspace.revision().0, all);
    });
}

/// Two large writes fill the window of `large_writes`. Further ones wait and keep their order, and
/// a small write of another client overtakes them.
#[test]
fn a_small_write_passes_the_large_ones_in_the_backlog() {
    with_store(false, async |keyspace| {
        let (clients, before) = ([client(&keyspace), client(&keyspace)], keyspace.revision().0);
        let calls = [0, 1, 1, 1, 1, 0].map(|from| {
            let value = vec![7; from * 600_000].into();
            let put = PutRequest { key: "x".into(), value, ..PutRequest::default() };
            clients[from].open(Name::Put, Some(put.encode_to_vec().into())).1
        });
        for (mut call, position) in calls.into_iter().zip([1, 2, 3, 5, 6, 4]) {
            let response = call.next().await.expect("a response").expect("the put succeeds");
            let header = RangeResponse::decode(response).expect("it starts with a header").header;
            assert_eq!(header.expect("a header").revision, before + position);
        }
    });
}
