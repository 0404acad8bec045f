//! Watch streams of a complete member, as a client sees them.

use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::limits::{WATCH_NARROW_WATCHERS_MAX, WATCH_SHARED_VALUE_BYTES_MIN};
use ringbolt_io::sim::{SimConfig, World};
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse, request_op::Request,
    watch_request::RequestUnion,
};

use super::client::Client;
use super::golden::{SHARE_BYTES, config, member_context, settings};
use super::member::{start_member, with_client, with_member};
use crate::api::services::Settings;
use crate::codec::http2::StreamId;
use crate::codec::http2::frame::{flag, kind, put_settings, put_window_update};
use crate::limits::FAN_OUT_WRITE_BYTES;

/// The id of the watch stream. Unary calls use higher ids.
const STREAM: u32 = 1;
const LARGE_KEY_BYTES: usize = 40_000;

/// Runs `test` against a fresh member, with the watch stream already opened.
fn run(settings: Settings, test: impl AsyncFnOnce(Client) + 'static) {
    with_member((config(), settings), async |mut client| {
        client.call(STREAM, "Watch/Watch", &[]);
        test(client).await;
    });
}

fn watch(client: &mut Client, create: WatchCreateRequest) {
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    client.message(STREAM, &request.encode_to_vec(), false);
}

async fn unary_ok(client: &mut Client, stream: u32, method: &str, request: &impl Message) {
    client.call(stream, method, &[]);
    client.message(stream, &request.encode_to_vec(), true);
    assert_eq!(client.response(stream).await.status().0, "0");
}

async fn put(client: &mut Client, stream: u32, value: &[u8]) {
    let request =
        PutRequest { key: "k".into(), value: value.to_vec().into(), ..PutRequest::default() };
    unary_ok(client, stream, "KV/Put", &request).await;
}

/// Writes 128 keys below `many/` in each of `txns` transactions.
async fn put_many(client: &mut Client, txns: u32) {
    for number in 0..txns {
        let put = |index: i64| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: format!("many/{number}/{index:050}").into(),
                ..PutRequest::default()
            })),
        };
        let txn = TxnRequest { success: (0..128).map(put).collect(), ..TxnRequest::default() };
        unary_ok(client, 2 * number + 3, "KV/Txn", &txn).await;
    }
}

/// The complete responses received on the watch stream so far.
fn responses(client: &Client) -> Vec<WatchResponse> {
    responses_of(client, STREAM)
}

fn responses_of(client: &Client, stream: u32) -> Vec<WatchResponse> {
    let mut rest = client.responses.get(&stream).map_or(&[][..], |response| &response.data);
    let mut all = Vec::new();
    while let Some(([0, size @ ..], after)) = rest.split_first_chunk::<5>() {
        let size = usize::try_from(u32::from_be_bytes(*size)).expect("64 bits");
        let Some((message, later)) = after.split_at_checked(size) else { break };
        all.push(WatchResponse::decode(message).expect("a response"));
        rest = later;
    }
    all
}

/// A watch from a compacted revision is cancelled, even if those events are still buffered for
/// another watcher of the same key.
#[test]
fn a_watch_from_below_the_compacted_revision_is_refused() {
    run(settings(), async |mut client| {
        let from = |start_revision| WatchCreateRequest {
            key: "k".into(),
            start_revision,
            ..WatchCreateRequest::default()
        };
        watch(&mut client, from(0));
        client.until(|client| responses(client).len() == 1).await;
        for stream in [3, 5, 7, 9, 11] {
            put(&mut client, stream, b"v").await;
        }
        let compact = CompactionRequest { revision: 4, physical: false };
        unary_ok(&mut client, 13, "KV/Compact", &compact).await;
        client.until(|client| responses(client).iter().any(|one| ends_at(one, 6))).await;
        let before = responses(&client).len();
        watch(&mut client, from(3));
        watch(&mut client, from(4));
        client.until(|client| responses(client).len() == before + 4).await;
        let summary: Vec<_> = responses(&client)[before..]
            .iter()
            .map(|one| (one.watch_id, one.created, one.canceled, one.compact_revision))
            .collect();
        let refused = [(1, true, false, 0), (1, false, true, 4)];
        assert_eq!(summary[..2], refused);
        assert_eq!(summary[2..], [(2, true, false, 0), (2, false, false, 0)]);
    });
}

/// Clients also cancel a watcher that a compaction ended, and they wait for the confirmation.
#[test]
fn the_id_of_a_compacted_watcher_is_taken_until_it_is_cancelled() {
    run(settings(), async |mut client| {
        for stream in [3, 5, 7] {
            put(&mut client, stream, b"v").await;
        }
        unary_ok(&mut client, 9, "KV/Compact", &CompactionRequest { revision: 4, physical: false })
            .await;
        let create = |start_revision| WatchCreateRequest {
            key: "k".into(),
            watch_id: 7,
            start_revision,
            ..WatchCreateRequest::default()
        };
        watch(&mut client, create(2));
        watch(&mut client, create(0));
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 7 });
        let cancel = WatchRequest { request_union: Some(cancel) }.encode_to_vec();
        client.message(STREAM, &cancel, false);
        client.message(STREAM, &cancel, false);
        watch(&mut client, create(0));
        client.until(|client| responses(client).len() == 5).await;
        let summary = responses(&client).into_iter();
        let summary: Vec<_> =
            summary.map(|one| (one.watch_id, one.created, one.canceled)).collect();
        let ended = [(7, true, false), (7, false, true), (-1, true, true), (7, false, true)];
        assert_eq!(summary[..4], ended);
        assert_eq!(summary[4], (7, true, false));
    });
}

/// After a half-close, the stream stays open and its watchers still get events and progress
/// notifications.
#[test]
fn a_half_closed_stream_still_gets_its_events() {
    let settings = Settings { progress_interval: Duration::from_millis(200), ..settings() };
    run(settings, async |mut client| {
        let create =
            WatchCreateRequest { key: "k".into(), progress_notify: true, ..Default::default() };
        watch(&mut client, create);
        client.until(|client| responses(client).len() == 1).await;
        client.frame(kind::DATA, flag::END_STREAM, STREAM, &[]);
        client.flush().await;
        for (stream, revision) in [(3, 2), (5, 3)] {
            client.io.sleep(Duration::from_secs(1)).await;
            put(&mut client, stream, b"v").await;
            client.until(|client| responses(client).iter().any(|one| ends_at(one, revision))).await;
        }
        let progress = |one: &WatchResponse| !one.created && one.events.is_empty();
        assert!(responses(&client).iter().any(progress), "progress comes too");
        let response = &client.responses[&STREAM];
        assert!(!response.ended && response.reset.is_none(), "{response:?}");
    });
}

/// A client may half-close with its last request or after it. Either way, each of its watchers gets
/// every event exactly once.
#[test]
fn half_close_at_any_point_loses_no_events() {
    const WATCHERS_MAX: u32 = 6;
    let ends = (1..=WATCHERS_MAX).flat_map(|last| [(last, true), (last, false)]);
    for (last, with_request) in ends {
        run(settings(), async move |mut client| {
            let create = RequestUnion::CreateRequest(WatchCreateRequest {
                key: "k".into(),
                start_revision: 2,
                ..WatchCreateRequest::default()
            });
            let create = WatchRequest { request_union: Some(create) }.encode_to_vec();
            for number in 1..=WATCHERS_MAX {
                if number <= last {
                    client.message(STREAM, &create, with_request && number == last);
                }
                if !with_request && number == last {
                    client.frame(kind::DATA, flag::END_STREAM, STREAM, &[]);
                }
                put(&mut client, 1 + 2 * number, b"v").await;
            }
            let events = |client: &Client| -> usize {
                responses(client).iter().map(|one| one.events.len()).sum()
            };
            let due = (last * WATCHERS_MAX) as usize;
            client.until(|client| events(client) >= due).await;
            client.io.sleep(Duration::from_secs(1)).await;
            assert_eq!(events(&client), due, "{last} watchers");
            assert!(!client.responses[&STREAM].ended, "{last} watchers are still there");
        });
    }
}

/// In a wide fan-out, each watcher gets each event once and in order, with its large values intact.
/// A progress notification follows them.
#[test]
fn a_wide_fan_out_delivers_everything_in_order() {
    run(settings(), async |mut client| {
        let watchers = WATCH_NARROW_WATCHERS_MAX + 1;
        put_settings(&mut client.out, &[(4, 1 << 30)]);
        let create = WatchCreateRequest { key: "k".into(), prev_kv: true, ..Default::default() };
        (0..watchers).for_each(|_| watch(&mut client, create.clone()));
        client.until(|client| responses(client).len() == watchers).await;
        let values = [vec![1; WATCH_SHARED_VALUE_BYTES_MIN], vec![2; 5], vec![3; 9000]];
        for (stream, value) in [3, 5, 7].into_iter().zip(&values) {
            put(&mut client, stream, value).await;
        }
        let progress = Some(RequestUnion::ProgressRequest(Default::default()));
        client.message(STREAM, &WatchRequest { request_union: progress }.encode_to_vec(), false);
        client.until(|client| responses(client).last().is_some_and(|last| last.watch_id < 0)).await;
        let all = responses(&client);
        let expected = [(&values[0], None), (&values[1], Some(0)), (&values[2], Some(1))];
        for id in (0..).take(watchers) {
            let own = all.iter().filter(|one| one.watch_id == id);
            let events: Vec<_> = own.flat_map(|one| &one.events).collect();
            assert_eq!(events.len(), expected.len());
            for (event, (value, before)) in events.iter().zip(expected) {
                assert_eq!(&event.kv.as_ref().expect("a key").value, value);
                let previous = event.prev_kv.as_ref().map(|kv| &kv.value[..]);
                assert_eq!(previous, before.map(|index: usize| &values[index][..]));
            }
        }
    });
}

/// Whether the last event of `response` has this revision.
fn ends_at(response: &WatchResponse, revision: i64) -> bool {
    let last = response.events.last().and_then(|event| event.kv.as_ref());
    last.is_some_and(|kv| kv.mod_revision == revision)
}

/// A synced watcher gets its progress notifications while another watcher on the same stream is
/// still catching up.
#[test]
fn progress_does_not_wait_for_a_watcher_that_is_behind() {
    // These puts add up to twice what the stream may queue.
    const PUTS: u32 = 200;
    let settings = Settings { progress_interval: Duration::from_millis(200), ..settings() };
    run(settings, async |mut client| {
        for index in 0..PUTS {
            put(&mut client, 3 + 2 * index, &[7; 10_000]).await;
        }
        let quiet = WatchCreateRequest {
            key: "quiet".into(),
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let behind = WatchCreateRequest {
            key: "k".into(),
            start_revision: 2,
            ..WatchCreateRequest::default()
        };
        watch(&mut client, quiet);
        watch(&mut client, behind);
        let size = |client: &Client| client.responses.get(&STREAM).map_or(0, |one| one.data.len());
        let last = 1 + i64::from(PUTS);
        while !responses(&client).iter().any(|one| ends_at(one, last)) {
            let before = size(&client);
            client.until(|client| size(client) > before).await;
            client.io.sleep(Duration::from_millis(50)).await;
            for stream in [0, STREAM] {
                put_window_update(&mut client.out, StreamId(stream), 50_000);
            }
        }
        let all = responses(&client);
        let progress = all.iter().position(|one| !one.created && one.events.is_empty());
        let caught_up = all.iter().position(|one| ends_at(one, last));
        assert!(progress.is_some_and(|at| Some(at) < caught_up), "{progress:?} {caught_up:?}");
    });
}

/// Events are still delivered when a client needs longer than the progress interval to read the
/// progress notifications of its many idle watchers.
#[test]
fn progress_does_not_hold_up_events() {
    const QUIET: usize = 2000;
    const PUTS: u32 = 60;
    let settings = Settings { progress_interval: Duration::from_millis(100), ..settings() };
    run(settings, async |mut client| {
        for index in 0..PUTS {
            put(&mut client, 3 + 2 * index, &[7; 10_000]).await;
        }
        let create = |key: &'static str, start_revision| WatchCreateRequest {
            key: key.into(),
            start_revision,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        for _ in 0..QUIET {
            watch(&mut client, create("quiet", 0));
        }
        watch(&mut client, create("k", 2));
        let last = 1 + i64::from(PUTS);
        let give_up = client.io.now() + Duration::from_secs(10);
        while !responses(&client).iter().any(|one| ends_at(one, last)) {
            assert!(client.io.now() < give_up, "no events come");
            for _ in 0..20 {
                let size =
                    |client: &Client| client.responses.get(&STREAM).map_or(0, |one| one.data.len());
                let before = size(&client);
                put_window_update(&mut client.out, StreamId(STREAM), 5_000);
                client.until(|client| size(client) > before).await;
                client.io.sleep(Duration::from_millis(10)).await;
            }
        }
    });
}

/// An event shared by a thousand blocked streams is not charged a thousand times, which would
/// reject all other calls. It arrives complete once the clients read.
#[test]
fn a_large_event_for_many_streams_rejects_no_calls() {
    const STREAMS: u32 = 1000;
    with_member((config(), settings()), async |mut client| {
        put_settings(&mut client.out, &[(4, 0)]);
        let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let streams = (0..STREAMS).map(|index| 2 * index + 1);
        for stream in streams.clone() {
            client.call(stream, "Watch/Watch", &[]);
            client.message(stream, &request.encode_to_vec(), false);
        }
        client.until(|client| client.responses.len() > STREAMS as usize).await;
        let value = vec![7; 90_000];
        for stream in [2 * STREAMS + 1, 2 * STREAMS + 3] {
            let put =
                PutRequest { key: "k".into(), value: value.clone().into(), ..Default::default() };
            client.call(stream, "KV/Put", &[]);
            put_window_update(&mut client.out, StreamId(stream), 10_000);
            client.message(stream, &put.encode_to_vec(), true);
            assert_eq!(client.response(stream).await.status(), ("0", ""));
            client.io.sleep(Duration::from_secs(1)).await;
        }
        for stream in streams {
            put_window_update(&mut client.out, StreamId(stream), 300_000);
            let came = |client: &Client| client.responses[&stream].data.len();
            client.until(|client| came(client) > 2 * value.len()).await;
            client.io.sleep(Duration::from_millis(10)).await;
            let response = client.responses.remove(&stream).expect("it came");
            let events = response
                .messages()
                .into_iter()
                .flat_map(|message| WatchResponse::decode(message).expect("a response").events);
            let values = events.map(|event| event.kv.expect("a key").value.len());
            assert_eq!(values.collect::<Vec<_>>(), [value.len(); 2]);
        }
    });
}

/// A watcher that starts later gets all events of a revision that is too large for one scan step.
#[test]
fn a_large_deletion_is_replayed_from_history() {
    const TXNS: u32 = 20;
    run(settings(), async |mut client| {
        put_settings(&mut client.out, &[(4, 1 << 20)]);
        put_many(&mut client, TXNS).await;
        let (key, range_end) = (Bytes::from("many/"), Bytes::from("many0"));
        let (from, to) = (key.clone(), range_end.clone());
        let delete = DeleteRangeRequest { key: from, range_end: to, prev_kv: false };
        unary_ok(&mut client, 2 * TXNS + 3, "KV/DeleteRange", &delete).await;
        let start_revision = i64::from(TXNS) + 2;
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        watch(&mut client, create);
        client.until(|client| responses(client).len() == 2).await;
        assert_eq!(responses(&client)[1].events.len(), 128 * TXNS as usize);
    });
}

/// Some clients half-close with their last cancel request and then abandon the stream. The server
/// must end it, or thousands of such streams would exhaust the memory budget.
#[test]
fn a_half_closed_stream_ends_with_its_last_watcher() {
    run(settings(), async |mut client| {
        watch(&mut client, WatchCreateRequest { key: "k".into(), ..Default::default() });
        client.until(|client| responses(client).len() == 1).await;
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 });
        let request = WatchRequest { request_union: Some(cancel) };
        client.message(STREAM, &request.encode_to_vec(), true);
        let response = client.response(STREAM).await;
        assert_eq!(response.status(), ("1", "etcdserver: watch canceled"));
        let last = WatchResponse::decode(response.messages()[1]).expect("a response");
        assert!(last.canceled);
    });
}

/// Unread requests on a few blocked streams must not use up the connection's window, or no other
/// call on the connection could send.
#[test]
fn unread_requests_leave_other_streams_their_window() {
    const STREAMS: u32 = 20;
    with_member((config(), settings()), async |mut client| {
        put_settings(&mut client.out, &[(4, 0)]);
        let create = |key: Vec<u8>| {
            let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        let streams = (0..STREAMS).map(|index| 2 * index + 1);
        for stream in streams.clone() {
            client.call(stream, "Watch/Watch", &[]);
            client.message(stream, &create(b"k".to_vec()).encode_to_vec(), false);
        }
        let last = 2 * STREAMS + 1;
        let put = |value| PutRequest { key: "k".into(), value, ..PutRequest::default() };
        client.call(last, "KV/Put", &[]);
        put_window_update(&mut client.out, StreamId(last), 10_000);
        client.message(last, &put(vec![7; 90_000].into()).encode_to_vec(), true);
        assert_eq!(client.response(last).await.status(), ("0", ""));
        // Each stream is now blocked on sending the event, so the following requests stay unread.
        let credit = |client: &Client| {
            client.responses.get(&0).map_or(0, |response| response.window_increment)
        };
        let before = credit(&client);
        for stream in streams {
            // Complete requests are queued ahead of the large one, so its credit is withheld too.
            let (small, large) = (create(b"k".to_vec()), create(vec![b'w'; 40_000]));
            for request in [&small, &small, &large] {
                client.message(stream, &request.encode_to_vec(), false);
            }
        }
        client.until(|client| credit(client) - before >= 500_000).await;
        client.call(last + 2, "KV/Put", &[]);
        put_window_update(&mut client.out, StreamId(last + 2), 10_000);
        client.message(last + 2, &put("v".into()).encode_to_vec(), true);
        assert_eq!(client.response(last + 2).await.status(), ("0", ""));
    });
}

/// Creates a watcher of the large key `number`. Returns false if it is refused.
async fn watch_large_key(client: &mut Client, number: usize) -> bool {
    let key = [&number.to_be_bytes()[..], &[7; LARGE_KEY_BYTES]].concat();
    client.responses.remove(&STREAM);
    watch(client, WatchCreateRequest { key: key.into(), ..Default::default() });
    client.until(|client| responses(client).len() == 1).await;
    !responses(client)[0].canceled
}

/// A range is charged once, however many watchers it has. At the limit on watch memory, calls and
/// new clients are still served. The client with the most watchers is first refused further ones,
/// and then loses its stream, after a client without any watcher has lost its own.
#[test]
fn the_largest_holder_of_watchers_is_refused_and_shed_first() {
    let (mut world, _, address) = start_member(SimConfig::default(), (config(), settings()));
    with_client(&mut world, address.clone(), async move |mut largest| {
        largest.call(STREAM, "Watch/Watch", &[]);
        for _ in 0..100 {
            assert!(watch_large_key(&mut largest, 0).await);
        }
        let mut ranges = 1;
        while watch_large_key(&mut largest, ranges).await {
            ranges += 1;
        }
        let limit = SHARE_BYTES / 8 * 5 / LARGE_KEY_BYTES;
        assert!((limit - 20..=limit + 1).contains(&ranges), "refused after {ranges}");
        put(&mut largest, 3, b"v").await;
        let stream = largest.io.connect(&address).await.expect("a server");
        let mut without_watcher = Client::new(largest.io.clone(), stream).handshake();
        without_watcher.call(STREAM, "Watch/Watch", &[]);
        without_watcher.flush().await;
        let mut newcomers = Vec::new();
        while ranges * LARGE_KEY_BYTES < SHARE_BYTES / 4 * 3 + 10 * LARGE_KEY_BYTES {
            let stream = largest.io.connect(&address).await.expect("a server");
            let mut client = Client::new(largest.io.clone(), stream).handshake();
            client.call(STREAM, "Watch/Watch", &[]);
            for _ in 0..3 {
                assert!(watch_large_key(&mut client, ranges).await, "refused at {ranges}");
                ranges += 1;
            }
            newcomers.push(client);
        }
        for mut client in [without_watcher, largest] {
            let response = client.response(STREAM).await;
            assert_eq!(response.status(), ("14", "etcdserver: too many requests"));
        }
    });
}

/// A compaction, a new watcher and a progress request all arrive while a delete is being published.
/// Each behaves as if it had been published at once.
#[test]
fn requests_do_not_overtake_a_revision_that_is_published_in_steps() {
    const TXNS: u32 = 40;
    run(settings(), async |mut client| {
        put_settings(&mut client.out, &[(4, 1 << 30)]);
        put_many(&mut client, TXNS).await;
        let prefix = |prefix: &str| WatchCreateRequest {
            key: format!("{prefix}/").into(),
            range_end: format!("{prefix}0").into(),
            prev_kv: true,
            ..Default::default()
        };
        watch(&mut client, prefix("many"));
        // Each distinct length of a watched prefix makes a step of publishing cover fewer keys, so
        // the delete takes many steps.
        (1..200).for_each(|length| watch(&mut client, prefix(&format!("{:length$}", 0))));
        client.until(|client| responses(client).len() == 200).await;
        let delete =
            DeleteRangeRequest { key: "many/".into(), range_end: "many0".into(), prev_kv: false };
        unary_ok(&mut client, 2 * TXNS + 3, "KV/DeleteRange", &delete).await;
        watch(&mut client, prefix("many"));
        let progress = Some(RequestUnion::ProgressRequest(Default::default()));
        client.message(STREAM, &WatchRequest { request_union: progress }.encode_to_vec(), false);
        let revision = i64::from(TXNS) + 2;
        let compact = CompactionRequest { revision, physical: true };
        unary_ok(&mut client, 2 * TXNS + 5, "KV/Compact", &compact).await;
        client.until(|client| responses(client).last().is_some_and(|last| last.watch_id < 0)).await;
        let all = responses(&client).split_off(200);
        let summary = Vec::from_iter(all.iter().map(|one| (one.watch_id, one.events.len())));
        assert_eq!(summary, [(200, 0), (0, 128 * TXNS as usize), (-1, 0)]);
        assert!(all.iter().all(|one| one.header.is_some_and(|it| it.revision == revision)));
        assert!(all[1].events.iter().all(|event| event.prev_kv.is_some()));
    });
}

/// A client that stops reading its socket, or returning credit, during a fan-out to many streams
/// makes the server hold only a few socket writes of data, not a queue per stream. Later it gets
/// every event, even though some of the waiting streams were reset.
#[test]
fn a_stalled_fan_out_queues_little_and_loses_nothing() {
    const STREAMS: u32 = 100;
    const PUTS: u32 = 30;
    for (window, is_relayed) in [(1, false), (1 << 29, false), (1, true), (1 << 29, true)] {
        let mut world = World::new(3, SimConfig::default());
        let server = world.add_machine();
        world.make_dir(server, "/data".as_ref());
        let (address, share) = (world.address(server, 2379), Rc::new(OnceCell::new()));
        let (here, filled) = (address.clone(), share.clone());
        world.start(server, |io| {
            let inner = io.clone();
            io.spawn("member", async move {
                let context = member_context(&inner, (config(), settings())).await;
                filled.get_or_init(|| context.share.clone());
                super::serve(inner, here, context, Rc::default(), is_relayed, false).await;
            });
        });
        world.run_for(Duration::from_secs(5));
        with_client(&mut world, address.clone(), async move |mut writer| {
            let socket = writer.io.connect(&address).await.expect("a server");
            let mut client = Client::new(writer.io.clone(), socket).handshake();
            put_window_update(&mut client.out, StreamId(0), window);
            let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let streams = (0..STREAMS).map(|index| 2 * index + 1);
            for stream in streams.clone() {
                client.call(stream, "Watch/Watch", &[]);
                client.message(stream, &request.encode_to_vec(), false);
            }
            client.until(|client| client.responses.len() > STREAMS as usize).await;
            let used = || share.get().expect("the member runs").fill().used_and_room().0;
            let before = used();
            for index in 0..PUTS {
                put(&mut writer, 2 * index + 1, &[7; 1000]).await;
            }
            let held = used() - before;
            // A relayed connection may hold less: the home shard still counts the bytes that the
            // client's initial window let through.
            let least = FAN_OUT_WRITE_BYTES - if is_relayed { 65_536 } else { 0 };
            assert!((least..3 * FAN_OUT_WRITE_BYTES).contains(&held), "{held}");
            for stream in streams.clone().step_by(2) {
                client.frame(kind::RST_STREAM, 0, stream, &8_u32.to_be_bytes());
            }
            put_window_update(&mut client.out, StreamId(0), 1 << 29);
            let events = |all: Vec<WatchResponse>| all.into_iter().flat_map(|one| one.events);
            for stream in streams.skip(1).step_by(2) {
                client.until(|it| events(responses_of(it, stream)).count() == PUTS as usize).await;
            }
        });
    }
}

/// The watch of an apiserver's cache.
fn cache_watch(directory: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: format!("{directory}/").into(),
        range_end: format!("{directory}0").into(),
        start_revision,
        progress_notify: true,
        ..WatchCreateRequest::default()
    }
}

/// Reads the store's revision as an apiserver does.
async fn read_revision(client: &mut Client, stream: u32, key: &'static str) {
    let read = RangeRequest { key: key.into(), limit: 1, ..RangeRequest::default() };
    unary_ok(client, stream, "KV/Range", &read).await;
}

/// The watch id, the revision and the number of events of each response, except those that confirm
/// a create or a cancel. It first waits for the answer to a progress request, which follows all
/// earlier responses.
async fn deliveries(client: &mut Client) -> Vec<(i64, i64, usize)> {
    let answers = |client: &Client| responses(client).iter().filter(|it| it.watch_id < 0).count();
    let before = answers(client);
    let progress = Some(RequestUnion::ProgressRequest(Default::default()));
    client.message(STREAM, &WatchRequest { request_union: progress }.encode_to_vec(), false);
    client.until(|client| answers(client) > before).await;
    let is_delivery = |one: &WatchResponse| one.watch_id >= 0 && !one.created && !one.canceled;
    let all = responses(client).into_iter().filter(is_delivery);
    all.map(|one| (one.watch_id, one.header.expect("it is set").revision, one.events.len()))
        .collect()
}

/// A watch cache gets one notification for each new revision that its connection reads, without a
/// progress request, on the home shard and through another. No other read or watcher causes one.
#[test]
fn a_read_of_the_revision_brings_the_watch_cache_up_to_date() {
    for is_relayed in [false, true] {
        let mut world = World::new(3, SimConfig::default());
        let server = world.add_machine();
        world.make_dir(server, "/data".as_ref());
        let address = world.address(server, 2379);
        let here = address.clone();
        world.start(server, |io| {
            let inner = io.clone();
            io.spawn("member", async move {
                let context = member_context(&inner, (config(), settings())).await;
                super::serve(inner, here, context, Rc::default(), is_relayed, false).await;
            });
        });
        world.run_for(Duration::from_secs(5));
        with_client(&mut world, address.clone(), async move |mut other| {
            let socket = other.io.connect(&address).await.expect("a server");
            let mut client = Client::new(other.io.clone(), socket).handshake();
            client.call(STREAM, "Watch/Watch", &[]);
            watch(&mut client, cache_watch("pods", 2));
            let silent = WatchCreateRequest { progress_notify: false, ..cache_watch("nodes", 0) };
            watch(&mut client, silent);
            client.until(|client| responses(client).len() == 2).await;
            read_revision(&mut client, 3, "pods").await;
            put(&mut other, 1, b"v").await;
            read_revision(&mut other, 3, "pods").await;
            for (stream, key) in [(5, "nodes"), (7, "pod"), (9, "pods/missing")] {
                read_revision(&mut client, stream, key).await;
            }
            assert_eq!(deliveries(&mut client).await, []);

            read_revision(&mut client, 11, "pods").await;
            read_revision(&mut client, 13, "pods").await;
            put(&mut other, 5, b"v").await;
            read_revision(&mut client, 15, "pods/").await;
            client.until(|client| responses(client).len() == 5).await;
            assert_eq!(deliveries(&mut client).await, [(0, 2, 0), (0, 3, 0)]);

            // The next watcher takes the canceled watcher's place in the hub.
            let cancel = Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }));
            client.message(STREAM, &WatchRequest { request_union: cancel }.encode_to_vec(), false);
            watch(&mut client, WatchCreateRequest { key: "other".into(), ..Default::default() });
            put(&mut other, 7, b"v").await;
            client.until(|client| responses(client).len() == 8).await;
            read_revision(&mut client, 17, "pods").await;
            assert_eq!(deliveries(&mut client).await.len(), 2);
        });
    }
}

/// The revision is read while a large delete is still being published. The notification waits for
/// the delete's events, and it also comes if the delete has no event for the watch cache.
#[test]
fn the_notification_for_a_watch_cache_follows_all_events() {
    const TXNS: u32 = 40;
    for directory in ["many", "idle"] {
        run(settings(), async move |mut client| {
            put_settings(&mut client.out, &[(4, 1 << 30)]);
            put_many(&mut client, TXNS).await;
            // Each distinct length of a watched prefix makes a step of publishing cover fewer keys,
            // so the delete takes many steps.
            (1..200).for_each(|length| watch(&mut client, cache_watch(&"0".repeat(length), 0)));
            watch(&mut client, cache_watch(directory, 0));
            client.until(|client| responses(client).len() == 200).await;
            let (key, range_end) = ("many/".into(), "many0".into());
            let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
            unary_ok(&mut client, 2 * TXNS + 3, "KV/DeleteRange", &delete).await;
            read_revision(&mut client, 2 * TXNS + 5, directory).await;
            assert_eq!(responses(&client).len(), 200, "the delete was published too early");
            let revision = i64::from(TXNS) + 2;
            let events = (directory == "many").then_some((199, revision, 128 * TXNS as usize));
            let expected = Vec::from_iter(events.into_iter().chain([(199, revision, 0)]));
            client.until(|client| responses(client).len() == 200 + expected.len()).await;
            assert_eq!(deliveries(&mut client).await, expected);
        });
    }
}
