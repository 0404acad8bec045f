//! The responses of a complete member, as a client sees them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use ringbolt_engine::replica::ReplicaConfig;
use ringbolt_io::Address;
use ringbolt_io::sim::{MachineId, SimConfig, World};
use ringbolt_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AuthStatusResponse, AuthenticateRequest, CompactionRequest,
    DefragmentRequest, HashKvRequest, LeaseGrantRequest, MemberAddRequest, MemberAddResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, request_op::Request,
};

use super::PORT;
use super::client::{Client, Response};
use super::golden::{config, member, settings};
use crate::api::services::Settings;
use crate::codec::http2::StreamId;
use crate::codec::http2::frame::{kind, put_window_update};
use crate::limits::{CONCURRENT_HASHES_MAX, LIST_BUFFER_BYTES_MAX};

const WINDOW: u32 = 1 << 30;

/// Runs `test` with a client of a fresh member.
pub(super) fn with_member(
    setup: (ReplicaConfig, Settings),
    test: impl AsyncFnOnce(Client) + 'static,
) {
    let (mut world, _, address) = start_member(SimConfig::default(), setup);
    with_client(&mut world, address, test);
}

/// Starts a fresh member in a new simulated world and waits until it serves.
pub(super) fn start_member(
    config: SimConfig,
    setup: (ReplicaConfig, Settings),
) -> (World, MachineId, Address) {
    let mut world = World::new(3, config);
    let server = world.add_machine();
    world.make_dir(server, "/data".as_ref());
    let address = world.address(server, PORT);
    let here = address.clone();
    world.start(server, |io| {
        io.spawn("member", member(io.clone(), here, setup));
    });
    world.run_for(Duration::from_secs(5));
    (world, server, address)
}

/// Runs `test` to completion with a client on a new machine.
pub(super) fn with_client(
    world: &mut World,
    address: Address,
    test: impl AsyncFnOnce(Client) + 'static,
) {
    let client = world.add_machine();
    let done = Rc::new(Cell::new(false));
    let finished = done.clone();
    world.start(client, |io| {
        let inner = io.clone();
        io.spawn("client", async move {
            let stream = inner.connect(&address).await.expect("a server");
            let mut client = Client::new(inner, stream).handshake();
            put_window_update(&mut client.out, StreamId(0), WINDOW);
            test(client).await;
            finished.set(true);
        });
    });
    assert!(world.run_until(Duration::from_secs(600), |_| done.get()), "the test did not finish");
}

pub(super) async fn unary(
    client: &mut Client,
    stream: u32,
    method: &str,
    request: &impl Message,
) -> Response {
    client.call(stream, method, &[]);
    client.message(stream, &request.encode_to_vec(), true);
    client.response(stream).await
}

/// A client configured with a password calls Authenticate first. It continues without a token only
/// if it gets exactly this error.
#[test]
fn authenticate_reports_that_auth_is_disabled() {
    with_member((config(), settings()), async |mut client| {
        let user = AuthenticateRequest { name: "root".into(), password: "secret".into() };
        let response = unary(&mut client, 1, "Auth/Authenticate", &user).await;
        assert_eq!(response.status(), ("9", "etcdserver: authentication is not enabled"));
        let response = unary(&mut client, 3, "Auth/AuthStatus", &()).await;
        let status = AuthStatusResponse::decode(response.messages()[0]).expect("a response");
        assert_eq!((status.enabled, status.auth_revision), (false, 1));
        assert_eq!(status.header.expect("a header").revision, 1);
    });
}

/// Above the quota, a write fails with the quota error even if it is also invalid, and raises the
/// alarm. A request that needs no space gets its validation error.
#[test]
fn the_quota_is_checked_before_validation() {
    const NO_SPACE: (&str, &str) = ("8", "etcdserver: mvcc: database space exceeded");
    const NO_KEY: (&str, &str) = ("3", "etcdserver: key is not provided");
    let txn = |request| {
        let op = RequestOp { request: Some(request) };
        TxnRequest { success: vec![op], ..TxnRequest::default() }
    };
    let put = txn(Request::RequestPut(PutRequest::default()));
    let get = txn(Request::RequestRange(RangeRequest::default()));
    let grant = LeaseGrantRequest { ttl: i64::MAX, id: 0 };
    let put_again = put.clone();
    let config_of_one_byte = ReplicaConfig { quota_bytes: 1, ..config() };
    with_member((config_of_one_byte, settings()), async move |mut client| {
        let client = &mut client;
        assert_eq!(unary(client, 1, "KV/Txn", &get).await.status(), NO_KEY);
        let alarms = async |client: &mut Client, stream| {
            let response =
                unary(client, stream, "Maintenance/Alarm", &AlarmRequest::default()).await;
            AlarmResponse::decode(response.messages()[0]).expect("a response").alarms.len()
        };
        assert_eq!(alarms(client, 3).await, 0);
        assert_eq!(unary(client, 5, "KV/Put", &PutRequest::default()).await.status(), NO_SPACE);
        assert_eq!(alarms(client, 7).await, 1);
        assert_eq!(unary(client, 9, "KV/Txn", &put).await.status(), NO_SPACE);
        assert_eq!(unary(client, 11, "Lease/LeaseGrant", &grant).await.status(), NO_SPACE);
        assert_eq!(unary(client, 13, "KV/Txn", &get).await.status(), NO_KEY);
    });
    with_member((config(), settings()), async move |mut client| {
        let client = &mut client;
        assert_eq!(unary(client, 1, "KV/Put", &PutRequest::default()).await.status(), NO_KEY);
        assert_eq!(unary(client, 3, "KV/Txn", &put_again).await.status(), NO_KEY);
        let response = unary(client, 5, "Lease/LeaseGrant", &grant).await;
        assert_eq!(response.status(), ("11", "etcdserver: too large lease TTL"));
    });
}

/// Writes `count` keys with the prefix `k` and values of 30 kB.
async fn fill(client: &mut Client, count: u32) {
    for index in 0..count {
        let key = format!("k{index:03}").into();
        let put = PutRequest { key, value: vec![7; 30_000].into(), ..PutRequest::default() };
        assert_eq!(unary(client, 2 * index + 1, "KV/Put", &put).await.status().0, "0");
    }
}

/// Compacts while an unread Range on stream 1001 pins the old history. Returns the compacted
/// revision.
async fn hold_history(client: &mut Client) -> i64 {
    let count = u32::try_from(LIST_BUFFER_BYTES_MAX / 30_000 + 30).expect("some hundred");
    fill(client, count).await;
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    client.call(1001, "KV/Range", &[]);
    client.message(1001, &all.encode_to_vec(), true);
    // A large response that the client stops reading pins the versions that it has yet to send.
    client
        .until(|client| client.responses.get(&1001).is_some_and(|a| a.data.len() == 65_535))
        .await;
    let put = PutRequest { key: "k160".into(), ..PutRequest::default() };
    assert_eq!(unary(client, 1003, "KV/Put", &put).await.status().0, "0");
    let compaction = CompactionRequest { revision: 2 + i64::from(count), physical: false };
    assert_eq!(unary(client, 1005, "KV/Compact", &compaction).await.status().0, "0");
    compaction.revision
}

/// Compact, Defragment and HashKV handlers stop when their client cancels. Otherwise thousands of
/// abandoned calls could take all of the shard's time.
#[test]
fn a_long_call_ends_with_its_client() {
    // With 10 ms per executor turn, hashing the history takes 150 ms.
    let slow = SimConfig { turn_ns: (10_000_000, 10_000_000), ..SimConfig::default() };
    let (mut world, server, address) = start_member(slow, (config(), settings()));
    with_client(&mut world, address, async |mut client| {
        let revision = hold_history(&mut client).await;
        for stream in (1101..1301).step_by(2) {
            let value = vec![7; 90_000].into();
            let put = PutRequest { value, ..put_one() };
            assert_eq!(unary(&mut client, stream, "KV/Put", &put).await.status().0, "0");
        }
        let calls = [
            ("KV/Compact", CompactionRequest { revision, physical: true }.encode_to_vec()),
            ("Maintenance/Defragment", DefragmentRequest::default().encode_to_vec()),
            ("Maintenance/HashKV", HashKvRequest::default().encode_to_vec()),
        ];
        for (stream, (method, request)) in (1301..).step_by(2).zip(calls) {
            client.call(stream, method, &[]);
            client.message(stream, &request, true);
        }
        client.flush().await;
        client.io.clone().spawn("resets", async move {
            client.io.sleep(Duration::from_millis(20)).await;
            for stream in [1301, 1303, 1305] {
                client.frame(kind::RST_STREAM, 0, stream, &[0, 0, 0, 8]);
            }
            client.flush().await;
            // Keep the connection open, and with it the Range that pins the history.
            std::future::pending::<()>().await;
        });
    });
    let alive = |world: &World| {
        let tasks = world.tasks_alive(server);
        let is_alive = |name: &str| tasks.iter().any(|(task, _)| *task == name);
        ["range", "compact", "defragment", "hash-kv"].map(is_alive)
    };
    let begun = world.run_until(Duration::from_secs(1), |world| alive(world) == [true; 4]);
    assert!(begun, "{:?}", alive(&world));
    world.run_for(Duration::from_millis(80));
    assert_eq!(alive(&world), [true, false, false, false]);
}

/// HashKV calls above the limit are rejected, so that one client cannot monopolize the shard.
#[test]
fn concurrent_hashes_are_limited() {
    with_member((config(), settings()), async |mut client| {
        let client = &mut client;
        for stream in (1..101).step_by(2) {
            let put = PutRequest { value: vec![7; 90_000].into(), ..put_one() };
            assert_eq!(unary(client, stream, "KV/Put", &put).await.status().0, "0");
        }
        let streams = || (1001..).step_by(2).take(2 * CONCURRENT_HASHES_MAX);
        for stream in streams() {
            client.call(stream, "Maintenance/HashKV", &[]);
            client.message(stream, &HashKvRequest::default().encode_to_vec(), true);
        }
        let mut done = 0;
        for stream in streams() {
            let response = client.response(stream).await;
            let status = response.status();
            let is_refused = status.1 == "etcdserver: too many requests";
            assert!(is_refused || status.0 == "0", "{status:?}");
            done += usize::from(!is_refused);
        }
        assert_eq!(done, CONCURRENT_HASHES_MAX);
        let hash = HashKvRequest::default();
        assert_eq!(unary(client, 2001, "Maintenance/HashKV", &hash).await.status().0, "0");
    });
}

/// Defragment responds only after the compacted history is freed. Operators clear the alarm and
/// write next, and an early response would let that write raise the alarm again.
#[test]
fn a_defragmentation_waits_for_the_removal_of_history() {
    with_member((config(), settings()), async |mut client| {
        let client = &mut client;
        hold_history(client).await;
        client.call(1007, "Maintenance/Defragment", &[]);
        client.message(1007, &DefragmentRequest::default().encode_to_vec(), true);
        client.flush().await;
        client.io.sleep(Duration::from_secs(1)).await;
        assert_eq!(unary(client, 1009, "KV/Put", &put_one()).await.status().0, "0");
        assert!(!client.responses.get(&1007).is_some_and(|response| response.ended), "too early");
        client.frame(kind::RST_STREAM, 0, 1001, &[0, 0, 0, 8]);
        assert_eq!(client.response(1007).await.status().0, "0");
    });
}

/// A RangeStream that is blocked on its client buffers no further messages. If its revision is
/// compacted meanwhile, the client gets only the messages already started, and then an error.
#[test]
fn a_blocked_stream_does_not_read_ahead() {
    with_member((config(), settings()), async |mut client| {
        let client = &mut client;
        fill(client, 30).await;
        let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        client.call(101, "KV/RangeStream", &[]);
        client.message(101, &all.encode_to_vec(), true);
        // The stream's window is exhausted long before all keys are sent.
        client
            .until(|client| client.responses.get(&101).is_some_and(|a| a.data.len() == 65_535))
            .await;
        assert_eq!(unary(client, 103, "KV/Put", &put_one()).await.status().0, "0");
        let compaction = CompactionRequest { revision: 32, physical: false };
        assert_eq!(unary(client, 105, "KV/Compact", &compaction).await.status().0, "0");
        put_window_update(&mut client.out, StreamId(101), WINDOW);
        let response = client.response(101).await;
        // One message in the window, one in the send queue, and one already started.
        assert_eq!(response.messages().len(), 3);
        assert_eq!(response.status().0, "11");
    });
}

fn put_one() -> PutRequest {
    PutRequest { key: "z".into(), ..PutRequest::default() }
}

/// Without a quorum a linearizable read waits for seconds. A cancelled one is charged to no
/// connection, so it must end at once, or retrying clients would fill the memory.
#[test]
fn cancelled_reads_do_not_wait_for_a_quorum() {
    check_cancelled_reads("l", "range");
    check_cancelled_reads("", "gets");
}

fn check_cancelled_reads(end: &'static str, task_name: &str) {
    let (mut world, server, address) = start_member(SimConfig::default(), (config(), settings()));
    with_client(&mut world, address, async move |mut client| {
        let add = MemberAddRequest { peer_ur_ls: vec!["http://b:1".into()], is_learner: false };
        assert_eq!(unary(&mut client, 1, "Cluster/MemberAdd", &add).await.status().0, "0");
        let range =
            RangeRequest { key: "k".into(), range_end: end.into(), ..RangeRequest::default() }
                .encode_to_vec();
        for stream in (3..43).step_by(2) {
            client.call(stream, "KV/Range", &[]);
            client.message(stream, &range, true);
            // Gets that arrive together would share a task.
            client.flush().await;
            client.io.sleep(Duration::from_millis(20)).await;
        }
        client.io.clone().spawn("resets", async move {
            client.io.sleep(Duration::from_millis(200)).await;
            (5..43).step_by(2).for_each(|id| client.frame(kind::RST_STREAM, 0, id, &[0, 0, 0, 8]));
            client.flush().await;
            std::future::pending::<()>().await;
        });
    });
    let mut reads_after = |ms| {
        world.run_for(Duration::from_millis(ms));
        let tasks = world.tasks_alive(server).into_iter();
        tasks.filter(|(task, _)| *task == task_name).map(|(_, count)| count).sum::<usize>()
    };
    assert_eq!([100, 200].map(&mut reads_after), [20, 1]);
}

/// A sole member changes its peer URL, and adds and removes a learner that never starts.
#[test]
fn the_cluster_service_changes_members() {
    const INVALID: (&str, &str) = ("3", "etcdserver: given member URLs are invalid");
    with_member((config(), settings()), async |mut client| {
        let client = &mut client;
        let urls = ["http://c:1", "http://b:1"].map(String::from).to_vec();
        let add = MemberAddRequest { peer_ur_ls: urls, is_learner: true };
        let response = unary(client, 1, "Cluster/MemberAdd", &add).await;
        let added = MemberAddResponse::decode(response.messages()[0]).expect("a response");
        let (header, learner) = (added.header.expect("a header"), added.member.expect("a member"));
        assert_eq!((header.revision, added.members.len(), learner.is_learner), (0, 2, true));
        assert_eq!(learner.peer_ur_ls, ["http://b:1", "http://c:1"]);
        let update =
            |url: &str| MemberUpdateRequest { id: header.member_id, peer_ur_ls: vec![url.into()] };
        assert_eq!(unary(client, 3, "Cluster/MemberUpdate", &update("x")).await.status(), INVALID);
        let response = unary(client, 5, "Cluster/MemberUpdate", &update("http://a:1")).await;
        assert_eq!(response.status().0, "0");
        let remove = MemberRemoveRequest { id: learner.id };
        let response = unary(client, 7, "Cluster/MemberRemove", &remove).await;
        let left = MemberRemoveResponse::decode(response.messages()[0]).expect("a response");
        let urls: Vec<_> = left.members.iter().flat_map(|member| &member.peer_ur_ls).collect();
        assert_eq!(urls, ["http://a:1"]);
    });
}
