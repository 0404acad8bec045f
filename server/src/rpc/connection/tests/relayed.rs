//! Large values and bursts of small messages across the relay, between a member and a client.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringbolt_io::sim::{SimConfig, World};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, RangeRequest, RangeResponse,
    RangeStreamResponse, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use ringbolt_proto::method::{Mode, Name};
use ringbolt_proto::mvccpb::KeyValue;

use super::client::{Client, Response};
use super::golden::{config, member_context, settings};
use super::member::{unary, with_client};
use super::{PORT, serve};
use crate::budget::{BudgetShare, Owner};
use crate::codec::grpc::Status;
use crate::codec::grpc::framing::{PREFIX_BYTES, prefix};
use crate::codec::http2::StreamId;
use crate::codec::http2::frame::{kind, put_settings, put_window_update};
use crate::limits::{
    RANGE_CHUNK_BYTES, READ_PAUSE_MAX, RELAY_MESSAGES_IN_FLIGHT_MAX, RESPONSE_EXEMPT_BYTES,
};
use crate::rpc::{Call, Service};

const KEYS: u32 = 24;
const VALUE_BYTES: usize = 10_000;

/// Similar values, so that the store keeps most as differences from another (patches). One is
/// small, and one exceeds a chunk.
fn value(index: u32) -> Bytes {
    let size = match index {
        3 => 5,
        4 => 7 * VALUE_BYTES,
        _ => VALUE_BYTES,
    };
    [&vec![7; size][..], &index.to_be_bytes()].concat().into()
}

fn all() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() }
}

fn assert_values(kvs: impl IntoIterator<Item = KeyValue>, indexes: impl Iterator<Item = u32>) {
    let found = kvs.into_iter().map(|kv| (kv.create_revision, kv.value));
    assert!(found.eq(indexes.map(|index| (i64::from(index) + 2, value(index)))));
}

fn streamed(response: &Response) -> impl Iterator<Item = KeyValue> {
    assert_eq!(response.status().0, "0");
    let messages = response.messages().into_iter().map(RangeStreamResponse::decode);
    messages.filter_map(|it| it.expect("a response").range_response).flat_map(|range| range.kvs)
}

/// Runs `test` with a relayed connection to a member, or to `mock` in its place.
fn with_service(mock: Option<Rc<Mock>>, test: impl AsyncFnOnce(Client, Rc<BudgetShare>) + 'static) {
    let mut world = World::new(3, SimConfig::default());
    let (server, share) = (world.add_machine(), Rc::new(Cell::new(None)));
    world.make_dir(server, "/data".as_ref());
    let address = world.address(server, PORT);
    let (here, charged) = (address.clone(), share.clone());
    world.start(server, |io| {
        let inner = io.clone();
        io.spawn("member", async move {
            let mut context = member_context(&inner, (config(), settings())).await;
            if let Some(mock) = mock {
                context.service = mock;
            }
            charged.set(Some(context.share.clone()));
            serve(inner, here, context, Rc::default(), true, false).await;
        });
    });
    world.run_for(Duration::from_secs(5));
    with_client(&mut world, address, async move |client| {
        test(client, share.take().expect("the member is open")).await;
    });
    world.run_for(Duration::from_secs(2));
    assert!(world.tasks_alive(server).iter().all(|(name, _)| *name != "relay stream"));
}

/// Runs `test` with a relayed connection to a member that has `KEYS` keys.
fn with_relay(test: impl AsyncFnOnce(Client, Rc<BudgetShare>) + 'static) {
    with_service(None, async move |mut client, share| {
        for index in 0..KEYS {
            let (key, value) = (format!("k{index:03}").into(), value(index));
            let put = PutRequest { key, value, ..PutRequest::default() };
            assert_eq!(unary(&mut client, 2 * index + 1, "KV/Put", &put).await.status().0, "0");
        }
        test(client, share).await;
    });
}

/// Keeps calls unanswered, but a snapshot gets a large and a small message.
#[derive(Default)]
struct Mock(RefCell<Vec<Call>>);

impl Service for Mock {
    fn call(self: Rc<Self>, mut call: Call) {
        if call.method.name != Name::Snapshot {
            return self.0.borrow_mut().push(call);
        }
        call.responder.send_part(Some(5), b"large".to_vec().into()).expect("it is open");
        call.responder.send_now("small".into()).expect("it is open");
        call.responder.finish(Status::OK);
    }
}

#[test]
fn a_small_message_does_not_overtake_a_waiting_part() {
    with_service(Some(Rc::default()), async |mut client, _| {
        let response = unary(&mut client, 1, "Maintenance/Snapshot", &()).await;
        assert_eq!(response.messages().concat(), b"largesmall");
    });
}

/// Opens a keep-alive stream, and renews the leases 1 to `count` in a single burst.
async fn send_keep_alives(client: &mut Client, count: i64, end: bool) {
    client.call(1, "Lease/LeaseKeepAlive", &[]);
    let framed = (1..=count).flat_map(|id| {
        let message = LeaseKeepAliveRequest { id }.encode_to_vec();
        [&prefix(message.len())[..], &message].concat()
    });
    client.payload(1, &Vec::from_iter(framed), end);
    client.flush().await;
}

/// The home shard gets a burst of small requests without a round trip, and they stay charged until
/// its handler takes them. Under memory pressure it gets only a few.
#[test]
fn small_requests_cross_in_batches_unless_memory_is_short() {
    for (is_short, expected) in [(false, 2000), (true, RELAY_MESSAGES_IN_FLIGHT_MAX)] {
        let mock = Rc::new(Mock::default());
        with_service(Some(mock.clone()), async move |mut client, share| {
            share.recharge(Owner::Connections, 0, usize::from(is_short) * share.bytes() / 3);
            send_keep_alives(&mut client, 2000, false).await;
            client.io.sleep(Duration::from_millis(100)).await;
            let mut call = mock.0.take().remove(0);
            let messages = Vec::from_iter(std::iter::from_fn(|| call.requests.try_next()));
            assert_eq!(messages.len(), expected);
            assert!(share.usage()[Owner::Calls as usize] > 2000 * PREFIX_BYTES);
            drop(call);
            wake_server(&mut client).await;
        });
    }
}

#[test]
fn a_burst_of_requests_is_answered_in_order_before_the_stream_ends() {
    with_service(None, async |mut client, _| {
        put_settings(&mut client.out, &[(4, 1 << 30)]);
        send_keep_alives(&mut client, 8000, true).await;
        let response = client.response(1).await;
        let responses = response.messages().into_iter().map(LeaseKeepAliveResponse::decode);
        assert!(responses.map(|it| it.expect("a response").id).eq(1..=8000));
        assert_eq!(response.status().0, "0");
    });
}

/// Once a large response has begun to leave for the client, the home shard may send a whole socket
/// write before it needs credit, but little under memory pressure.
#[test]
fn a_large_response_has_credit_for_several_chunks_once_it_has_begun_to_leave() {
    let cases = [(1 << 30, false, [1, 4]), (1 << 30, true, [1, 1]), (0, false, [1, 0])];
    for (window, is_short, expected) in cases {
        let mock = Rc::new(Mock::default());
        with_service(Some(mock.clone()), async move |mut client, share| {
            share.recharge(Owner::Connections, 0, usize::from(is_short) * share.bytes() / 3);
            put_settings(&mut client.out, &[(4, window)]);
            pipeline(&mut client, "KV/Range", &all().encode_to_vec(), 49..50).await;
            let call = mock.0.take().remove(0);
            let (mut total, mut rounds) = (Some(100 * RANGE_CHUNK_BYTES), [0; 2]);
            for chunks in &mut rounds {
                while call.responder.has_capacity() {
                    let chunk = vec![0; RANGE_CHUNK_BYTES].into();
                    call.responder.send_part(total.take(), chunk).expect("it is open");
                    *chunks += 1;
                }
                client.io.sleep(Duration::from_millis(100)).await;
            }
            assert_eq!(rounds, expected);
            drop(call);
            wake_server(&mut client).await;
        });
    }
}

/// The three kinds of read, with a request for each.
fn reads() -> [(&'static str, Vec<u8>); 3] {
    let success = vec![RequestOp { request: Some(Request::RequestRange(all())) }];
    let txn = TxnRequest { success, ..TxnRequest::default() }.encode_to_vec();
    [
        ("KV/Range", all().encode_to_vec()),
        ("KV/RangeStream", all().encode_to_vec()),
        ("KV/Txn", txn),
    ]
}

/// Starts the calls with these indexes, fifty every 10 ms.
async fn pipeline(client: &mut Client, method: &str, request: &[u8], indexes: Range<u32>) {
    for index in indexes {
        client.call(2 * index + 1, method, &[]);
        client.message(2 * index + 1, request, true);
        if index % 50 == 49 {
            client.flush().await;
            client.io.sleep(Duration::from_millis(10)).await;
        }
    }
}

/// A client pipelines large reads, and the home shard has not answered yet, so no output applies
/// backpressure. The connection must still stop admitting reads before they could exceed the
/// budget. If no answer ever comes, it pauses only once.
#[test]
fn unanswered_reads_cannot_exceed_the_budget() {
    for (method, request) in reads() {
        let mock = Rc::new(Mock::default());
        with_service(Some(mock.clone()), async move |mut client, share| {
            pipeline(&mut client, method, &request, 0..600).await;
            let admitted_bytes = mock.0.borrow().len() * RESPONSE_EXEMPT_BYTES;
            assert!((share.bytes() / 4..share.bytes() / 3).contains(&admitted_bytes), "{method}");
            client.io.sleep(READ_PAUSE_MAX).await;
            pipeline(&mut client, method, &request, 600..700).await;
            assert_eq!(mock.0.take().len(), 700, "{method}");
            wake_server(&mut client).await;
        });
    }
}

#[test]
fn the_unanswered_reads_of_other_connections_count_too() {
    let mock = Rc::new(Mock::default());
    with_service(Some(mock.clone()), async move |mut client, share| {
        share.unanswered_reads.set(share.bytes() / RESPONSE_EXEMPT_BYTES);
        pipeline(&mut client, "KV/Range", &all().encode_to_vec(), 0..50).await;
        assert!((9..=16).contains(&mock.0.take().len()));
    });
}

/// Lets the server's executor see what the test has done to its calls.
async fn wake_server(client: &mut Client) {
    client.frame(kind::PING, 0, 0, &[0; 8]);
    client.flush().await;
}

/// If the budget is exhausted when a relayed response arrives, a read is refused. A write has taken
/// effect by then, so its response is sent.
#[test]
fn only_a_read_is_refused_when_its_response_finds_the_budget_exhausted() {
    let put = PutRequest { key: "k".into(), prev_kv: true, ..PutRequest::default() };
    for (method, request) in reads().into_iter().chain([("KV/Put", put.encode_to_vec())]) {
        let mock = Rc::new(Mock::default());
        with_service(Some(mock.clone()), async move |mut client, share| {
            pipeline(&mut client, method, &request, 30..50).await;
            share.recharge(Owner::Connections, 0, share.bytes());
            for Call { method, responder, .. } in mock.0.take() {
                let payload = vec![0; 60_000].into();
                if method.mode == Mode::Unary {
                    responder.unary_payload(payload);
                } else {
                    responder.send_part(Some(60_000), payload).expect("it is open");
                    responder.finish(Status::OK);
                }
            }
            wake_server(&mut client).await;
            let mut answered = 0;
            for stream in (61..100).step_by(2) {
                match client.response(stream).await.status() {
                    ("0", _) => answered += 1,
                    status => assert_eq!(status, ("2", "etcdserver: too many requests")),
                }
            }
            // A connection that holds little is spared.
            let expected = if method == "KV/Put" { 20..=20 } else { 2..=3 };
            assert!(expected.contains(&answered), "{method}: {answered}");
        });
    }
}

#[test]
fn every_kind_of_read_has_its_values() {
    with_relay(async |mut client, _| {
        put_settings(&mut client.out, &[(4, 1 << 30)]);
        let get = |key: &'static str| RangeRequest { key: key.into(), ..RangeRequest::default() };
        let reads = [
            (all(), Vec::from_iter(0..KEYS)),
            (RangeRequest { limit: 4, ..all() }, vec![0, 1, 2, 3]),
            (RangeRequest { sort_order: 2, ..all() }, (0..KEYS).rev().collect()),
            (RangeRequest { sort_order: 2, limit: 2, ..all() }, vec![KEYS - 1, KEYS - 2]),
            (RangeRequest { revision: 20, ..get("k009") }, vec![9]),
            (get("k009"), vec![9]),
            (get("k004"), vec![4]),
        ];
        for (stream, (request, indexes)) in (101..).step_by(2).zip(reads) {
            let response = unary(&mut client, stream, "KV/Range", &request).await;
            let kvs = RangeResponse::decode(response.messages()[0]).expect("a response").kvs;
            assert_values(kvs, indexes.into_iter());
        }
        let response = unary(&mut client, 201, "KV/RangeStream", &all()).await;
        assert_values(streamed(&response), 0..KEYS);

        let RangeRequest { key, range_end, .. } = all();
        let create = WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        client.call(203, "Watch/Watch", &[]);
        client.message(203, &request.encode_to_vec(), false);
        let last = value(KEYS - 1);
        client.until(|it| it.responses.get(&203).is_some_and(|it| it.data.ends_with(&last))).await;
        let responses = client.responses[&203].messages().into_iter().map(WatchResponse::decode);
        let events = responses.flat_map(|it| it.expect("a response").events);
        assert_values(events.filter_map(|event| event.kv), 0..KEYS);
    });
}

/// The parts of a large response that wait for a stalled client are charged. They are sent before
/// the call's status, and are freed if the client cancels the call.
#[test]
fn waiting_parts_are_charged_until_they_are_sent_or_cancelled() {
    with_relay(async |mut client, share| {
        put_settings(&mut client.out, &[(4, 0)]);
        let output = || share.usage()[Owner::Output as usize];
        for (stream, is_cancelled) in [(101, true), (105, false)] {
            client.call(stream, "KV/RangeStream", &[]);
            let range = RangeRequest { key: "k005".into(), ..all() };
            client.message(stream, &range.encode_to_vec(), true);
            client.flush().await;
            client.io.sleep(Duration::from_millis(100)).await;
            assert!(output() > 19 * VALUE_BYTES, "{}", output());
            if is_cancelled {
                client.frame(kind::RST_STREAM, 0, stream, &[0, 0, 0, 8]);
                client.flush().await;
            } else {
                put_window_update(&mut client.out, StreamId(stream), 1 << 30);
                let response = client.response(stream).await;
                assert_values(streamed(&response), 5..KEYS);
            }
            client.io.sleep(Duration::from_millis(100)).await;
            assert!(output() < VALUE_BYTES, "{}", output());
        }
    });
}

/// A stalled client loses its call because of the parts that wait in the relay. The little that is
/// queued in the connection itself would not be enough for that.
#[test]
fn a_stalled_client_is_shed_for_its_waiting_parts() {
    let mock = Rc::new(Mock::default());
    with_service(Some(mock.clone()), async move |mut client, share| {
        put_settings(&mut client.out, &[(4, 0)]);
        pipeline(&mut client, "KV/RangeStream", &all().encode_to_vec(), 49..50).await;
        share.recharge(Owner::Connections, 0, share.bytes() / 10 * 9);
        let call = mock.0.take().remove(0);
        for _ in 0..4 {
            call.responder.send_part(Some(60_000), vec![0; 60_000].into()).expect("it is open");
        }
        wake_server(&mut client).await;
        client.io.sleep(Duration::from_secs(3)).await;
        assert!(call.responder.is_closed());
        assert!(share.usage()[Owner::Output as usize] < 60_000);
    });
}
