//! Tests clusters of the built binary: each member has two keyspaces on two shards, and reaches its
//! peers over Unix sockets.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::Bytes;
use prost::Message;
use ringbolt_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AuthUserAddRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest, AuthenticateResponse, CompactionRequest, DeleteRangeRequest,
    LeaseGrantRequest, LeaseTimeToLiveRequest, MemberListRequest, MemberUpdateRequest, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, StatusResponse, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse, alarm_request::AlarmAction,
    request_op::Request, watch_request::RequestUnion,
};
use ringbolt_proto::method::Name;
use ringbolt_proto::ringboltpb::{FullRequest, FullResponse, LogRequest, LogResponse};
use ringbolt_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use rustix::process::Signal;

use crate::gone::save;
use crate::support::cluster::{flags, harnesses, leads, start, start_all, start_all_with};
use crate::support::{Call, Server};

/// A value that is written after auth was enabled.
const SECRET: &str = "only for root";

/// Both keyspaces replicate, also while one member after the other stops and returns.
#[test]
fn both_keyspaces_replicate_over_a_rolling_restart() {
    let all = &harnesses("rolling");
    let mut servers = start_all(all);
    for (index, value) in ["one", "two", "three"].into_iter().enumerate() {
        servers[index].terminate();
        assert!(servers[index].line("closed etcd server").is_some());
        let other = &mut servers[(index + 1) % 3];
        for (socket, key) in [("e.sock", "event"), ("c.sock", "key")] {
            other.select_socket(socket);
            other.put(key, value);
        }
        servers[index] = start(all, index);
        let returned = &mut servers[index];
        assert!(returned.holds("key", value));
        assert!(!returned.holds("event", value));
        returned.select_socket("e.sock");
        assert!(returned.holds("event", value));
    }
}

/// A member without a quorum answers liveness probes, names foreign callers once, and stops on
/// SIGTERM.
#[test]
fn a_member_without_a_quorum_is_live_and_stops_cleanly() {
    let all = harnesses("alone");
    let mut flags = flags(&all, 0);
    flags.push("--listen-metrics-urls=unix://m.sock".to_owned());
    let mut server = all[0].spawn(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(server.read_until("serving peer traffic"));
    let exchange = |socket: &str, request: &str| {
        let mut stream = UnixStream::connect(all[0].path.join(socket)).expect("it listens");
        stream.write_all(request.as_bytes()).expect("it reads");
        let mut response = String::new();
        let _reset_if_rejected = stream.read_to_string(&mut response);
        response
    };
    let get = |socket, path| exchange(socket, &format!("GET {path} HTTP/1.0\r\n\r\n"));
    assert!(get("m.sock", "/livez").contains(" 200 "));
    let _idle: Vec<_> = (0..100).map(|_| UnixStream::connect(all[0].path.join("p.sock"))).collect();
    assert!(get("p.sock", "/version").contains("etcdserver"));
    for _ in 0..3 {
        assert!(get("p.sock", "/raft/stream/message/1").starts_with("HTTP/1.1 412 "));
        assert_eq!(exchange("p.sock", "hello\n"), "");
    }
    server.terminate();
    for (message, count) in [
        ("rejected an etcd peer", 1),
        ("rejected an unknown protocol on the peer port", 1),
        ("ready to serve client requests", 0),
        ("closed etcd server", 1),
    ] {
        assert_eq!(server.count(message), count, "{message}");
    }
}

/// Start scripts run a member once, and wait for one of etcd's lines that tell whether it still
/// belongs to its cluster: here for a member in good standing, and for one whose peers have founded
/// another cluster.
#[test]
fn a_restarted_member_logs_whether_its_peers_admit_it() {
    const ADMITTED: &str = "established TCP streaming connection with remote peer";
    const FOREIGN: &str = "request sent was ignored by remote peer due to cluster ID mismatch";
    let all = &harnesses("admitted");
    let spawn = |index: usize, more: &[&str]| {
        let flags = flags(all, index);
        all[index].spawn(&[&flags.iter().map(String::as_str).collect::<Vec<_>>(), more].concat())
    };
    let [mut first, others @ ..] = start_all(all);
    first.terminate();
    let mut first = start(all, 0);
    first.terminate();
    let line = first.line(ADMITTED).expect("the line is logged");
    let own = first.line("starting local member").expect("the line is logged");
    assert_eq!(line["local-member-id"], own["local-member-id"]);
    assert_eq!(first.count(FOREIGN), 0);

    drop(others);
    let mut strangers = [1, 2].map(|index| {
        all[index].shell("rm -r data");
        spawn(index, &["--initial-cluster-token=another"])
    });
    assert!(strangers.iter_mut().all(|it| it.read_until("ready to serve client requests")));
    let mut first = spawn(0, &[]);
    assert!(first.read_until(FOREIGN));
    assert_eq!(first.line(FOREIGN).expect("it was read")["error"], "cluster ID mismatch");
    assert_eq!(first.count(ADMITTED), 0);
}

/// Grants `lease` and returns the request that locks with it.
fn lock_request(server: &Server, lease: i64) -> LockRequest {
    server.call::<()>(Name::LeaseGrant, &LeaseGrantRequest { ttl: 600, id: lease });
    LockRequest { name: "lock".into(), lease }
}

/// The number of keys in the lock's queue.
fn queued(server: &Server) -> i64 {
    let queue =
        RangeRequest { key: "lock/".into(), range_end: "lock0".into(), ..Default::default() };
    server.call::<RangeResponse>(Name::Range, &queue).count
}

/// Clients of all three members compete for one lock, and no two ever hold it together.
#[test]
fn a_lock_excludes_the_clients_of_all_members() {
    let all = harnesses("contention");
    let (servers, is_held) = (start_all(&all), &AtomicBool::new(false));
    thread::scope(|scope| {
        for (lease, server) in (1..=9).zip(servers.iter().cycle()) {
            scope.spawn(move || {
                let request = lock_request(server, lease);
                for _ in 0..10 {
                    let LockResponse { key, .. } = server.call(Name::Lock, &request);
                    assert!(!is_held.swap(true, Ordering::SeqCst), "two clients hold the lock");
                    server.put("guarded", "by the lock");
                    is_held.store(false, Ordering::SeqCst);
                    server.call::<()>(Name::Unlock, &UnlockRequest { key });
                }
            });
        }
    });
    assert_eq!(queued(&servers[0]), 0);
}

/// When the leader stops, its waiters get an error and leave the queue. Those of the other members
/// keep their places. Each member has a waiter on each of its shards.
#[test]
fn lock_waiters_outlast_a_leader_that_stops() {
    let all = harnesses("waiters");
    let mut servers = start_all(&all);
    let holder: LockResponse = servers[0].call(Name::Lock, &lock_request(&servers[0], 1));
    let requests: Vec<_> = (2..8).map(|lease| lock_request(&servers[0], lease)).collect();
    let mut waiters = Vec::new();
    for (index, requests) in requests.chunks(2).enumerate() {
        // Consecutive connections go to different shards.
        let sockets = [servers[index].connect(), servers[index].connect()];
        for (socket, request) in sockets.into_iter().zip(requests) {
            waiters.push((index, Call::start(socket, Name::Lock, None, &request.encode_to_vec())));
            assert!((0..10_000).any(|_| queued(&servers[index]) == request.lease), "not queued");
        }
    }
    let leader = servers.iter().position(leads).expect("a leader");
    servers[leader].terminate();
    let survivor = &servers[(leader + 1) % 3];
    assert_eq!(queued(survivor), 5);
    let mut key = holder.key;
    for (index, waiter) in waiters {
        if index == leader {
            assert_eq!(waiter.response(), Err("etcdserver: server stopped".to_owned()));
        } else {
            survivor.call::<()>(Name::Unlock, &UnlockRequest { key });
            key = LockResponse::decode(waiter.response().expect("the lock")).expect("a key").key;
        }
    }
    assert_eq!(queued(survivor), 1);
}

fn enable_auth(server: &Server) {
    let root = || "root".to_owned();
    let user = AuthUserAddRequest { name: root(), password: root(), ..Default::default() };
    server.call::<()>(Name::UserAdd, &user);
    server
        .call::<()>(Name::UserGrantRole, &AuthUserGrantRoleRequest { user: root(), role: root() });
    server.call::<()>(Name::AuthEnable, &());
}

fn log_in(server: &Server) -> String {
    let login = AuthenticateRequest { name: "root".into(), password: "root".into() };
    server.call::<AuthenticateResponse>(Name::Authenticate, &login).token
}

/// Every message of a call, and the text of its status, which is empty for `OK`.
fn read_to_end(mut call: Call) -> (Vec<Bytes>, String) {
    let mut messages = Vec::new();
    loop {
        match call.next_response() {
            Ok(message) => messages.push(message),
            Err(status) => return (messages, status),
        }
    }
}

/// True if a backup call has given up waiting for a quorum, as it does on a busy machine. It then
/// refuses, or answers from a state that is marked as stale and must precede `revision`.
fn is_stale_backup(method: Name, messages: &[Bytes], status: &str, revision: i64) -> bool {
    let decode = |message: &Bytes| match method {
        Name::BackupFull => FullResponse::decode(&message[..]).map(|it| (it.source, it.position)),
        _ => LogResponse::decode(&message[..]).map(|it| (it.source, it.position)),
    };
    if !matches!(method, Name::BackupFull | Name::BackupLog) {
        return false;
    }
    let decoded = Vec::from_iter(messages.iter().map(|it| decode(it).expect("a response")));
    let Some((source, _)) = decoded.first() else { return status.contains("is behind its leader") };
    source.is_some_and(|it| !it.is_current)
        && decoded.iter().filter_map(|(_, position)| *position).all(|it| it.revision < revision)
        && !has_secret(messages)
}

fn has_secret(messages: &[Bytes]) -> bool {
    messages.iter().any(|it| it.windows(SECRET.len()).any(|part| part == SECRET.as_bytes()))
}

/// A follower is paused while auth is enabled, and receives calls before it hears of that. A caller
/// without a token gets no data from the calls that wait for the follower to catch up, and no watch
/// event. Root's watch is served.
#[test]
fn a_member_that_lags_behind_auth_enable_serves_no_stranger() {
    const NO_USER: &str = "etcdserver: user name is empty";
    let all = harnesses("enable");
    let servers = start_all(&all);
    let leader = servers.iter().position(leads).expect("a leader");
    let (current, lagging) = (&servers[leader], &servers[(leader + 1) % 3]);
    let create = WatchCreateRequest { key: "k".into(), start_revision: 1, ..Default::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let update = vec!["unix://moved.sock".to_owned()];
    let full = FullRequest { reader: 0, takes_patches: true };
    let after = lagging.call::<FullResponse>(Name::BackupFull, &full).position;
    let log = LogRequest { after, ..Default::default() }.encode_to_vec();
    let requests = [
        (Name::BackupFull, full.encode_to_vec()),
        (Name::BackupLog, log.clone()),
        (Name::MemberUpdate, MemberUpdateRequest { id: 7, peer_ur_ls: update }.encode_to_vec()),
        (Name::MemberList, MemberListRequest { linearizable: true }.encode_to_vec()),
        (Name::LeaseTimeToLive, LeaseTimeToLiveRequest { id: 1, keys: false }.encode_to_vec()),
    ];
    lagging.signal(Signal::STOP);
    // These writes fill the socket to the paused follower, so later entries stay with the leader.
    let filler =
        PutRequest { key: "f".into(), value: vec![0; 16_000].into(), ..Default::default() };
    (0..100).for_each(|_| current.call::<()>(Name::Put, &filler));
    enable_auth(current);
    let token = log_in(current);
    let put =
        PutRequest { key: "k".into(), value: SECRET.into(), ..Default::default() }.encode_to_vec();
    let put = Call::start(current.connect(), Name::Put, Some(&token), &put).response();
    let protected = PutResponse::decode(put.expect("a write")).unwrap().header.unwrap().revision;
    let start =
        |method, token, request: &[u8]| Call::start(lagging.connect(), method, token, request);
    let others = [current, &servers[(leader + 2) % 3]];
    others.iter().for_each(|other| other.signal(Signal::STOP));
    lagging.signal(Signal::CONT);
    let calls = requests.map(|(method, request)| (method, start(method, None, &request)));
    let mut watches =
        [None, Some(&*token)].map(|it| start(Name::Watch, it, &watch.encode_to_vec()));
    for call in &mut watches {
        let created = WatchResponse::decode(call.next_response().expect("a response")).unwrap();
        assert!(created.created && !created.canceled, "the member is not behind: {created:?}");
    }
    others.iter().for_each(|other| other.signal(Signal::CONT));
    let served = calls.into_iter().filter_map(|(method, call)| {
        let (messages, status) = read_to_end(call);
        let is_refused = messages.is_empty() && status == NO_USER;
        let is_stale = is_stale_backup(method, &messages, &status, protected);
        (!is_refused && !is_stale).then_some((method, messages.len(), status))
    });
    let served: Vec<_> = served.collect();
    let events =
        watches.map(|call| Ok(WatchResponse::decode(call.response()?).unwrap().events.len()));
    assert_eq!((served, events), (Vec::new(), [Err(NO_USER.to_owned()), Ok(1)]));
    let (messages, status) = read_to_end(start(Name::BackupLog, Some(&token), &log));
    assert!(has_secret(&messages), "root does not get the write from this request: {status}");
}

/// A follower that was paused during a login catches up instead of denying the new token. It still
/// denies a caller without one.
#[test]
fn a_token_works_on_a_member_that_lags() {
    let all = harnesses("token");
    let servers = start_all(&all);
    let followers: Vec<&Server> = servers.iter().filter(|server| !leads(server)).collect();
    let (current, lagging) = (followers[0], followers[1]);
    enable_auth(lagging);
    let put = PutRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
    let get = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    for (method, request) in [(Name::Put, put), (Name::Range, get.encode_to_vec())] {
        let sockets = [lagging.connect(), lagging.connect()];
        lagging.signal(Signal::STOP);
        let token = log_in(current);
        let calls = sockets.into_iter().zip([Some(&*token), None]);
        let calls: Vec<_> =
            calls.map(|(to, token)| Call::start(to, method, token, &request)).collect();
        lagging.signal(Signal::CONT);
        let errors: Vec<_> = calls.into_iter().map(|call| call.response().err()).collect();
        assert_eq!(errors, [None, Some("etcdserver: user name is empty".to_owned())], "{method:?}");
    }
}

/// A follower is paused while a full store is compacted and its alarm disarmed, and takes a put
/// before it hears of that. It must neither refuse the put nor raise the alarm again.
#[test]
fn a_disarmed_alarm_refuses_no_write_on_a_member_that_lags() {
    let all = harnesses("disarmed");
    let servers =
        start_all_with(&all, &["--election-timeout=5000", "--quota-backend-bytes=5000000"]);
    let leader = servers.iter().position(leads).expect("a leader");
    let (current, lagging) = (&servers[leader], &servers[(leader + 1) % 3]);
    let others = [current, &servers[(leader + 2) % 3]];
    // The compaction scans these live keys first, so it takes a while to free space.
    for batch in 0..200 {
        let put = |it| PutRequest { key: format!("{batch}/{it}").into(), ..Default::default() };
        let op = |it| RequestOp { request: Some(Request::RequestPut(put(it))) };
        let txn = TxnRequest { success: (0..100).map(op).collect(), ..Default::default() };
        current.call::<()>(Name::Txn, &txn);
    }
    let put = PutRequest { key: "k".into(), value: vec![1; 50_000].into(), ..Default::default() };
    let start_put = || Call::start(lagging.connect(), Name::Put, None, &put.encode_to_vec());
    let alarms = || lagging.call::<AlarmResponse>(Name::Alarm, &AlarmRequest::default()).alarms;
    let refusal = (0..100).find_map(|_| start_put().response().err());
    assert_eq!(refusal.as_deref(), Some("etcdserver: mvcc: database space exceeded"));
    let [AlarmMember { member_id, alarm }] = alarms()[..] else { panic!("not one alarm") };
    lagging.signal(Signal::STOP);
    // These writes fill the socket to the paused follower, so later entries stay with the leader.
    let filler = DeleteRangeRequest { key: vec![1; 16_000].into(), ..Default::default() };
    (0..100).for_each(|_| current.call::<()>(Name::DeleteRange, &filler));
    let revision = current.call::<StatusResponse>(Name::Status, &()).header.expect("set").revision;
    current.call::<()>(Name::Compact, &CompactionRequest { revision, physical: true });
    let action = AlarmAction::Deactivate.into();
    current.call::<()>(Name::Alarm, &AlarmRequest { action, member_id, alarm });
    others.iter().for_each(|other| other.signal(Signal::STOP));
    lagging.signal(Signal::CONT);
    let call = start_put();
    let StatusResponse { errors, .. } = lagging.call(Name::Status, &());
    assert!(errors.iter().any(|it| it.contains("NOSPACE")), "the member is not behind: {errors:?}");
    others.iter().for_each(|other| other.signal(Signal::CONT));
    assert_eq!(call.response().err(), None);
    assert_eq!(alarms(), []);
}

/// A denied write waits until the member has caught up, and must stay encoded meanwhile. Decoded,
/// these transactions of a client without a login would take nine times their size.
#[test]
fn denied_writes_wait_encoded() {
    let all = harnesses("denied");
    let servers = start_all(&all);
    let leader = servers.iter().position(leads).expect("a leader");
    let follower = &servers[(leader + 1) % 3];
    enable_auth(follower);
    let repeat = |request| {
        let success = vec![RequestOp { request: Some(request) }; 9];
        TxnRequest { success, ..Default::default() }
    };
    let get = Request::RequestRange(RangeRequest { key: "k".into(), ..Default::default() });
    let mut txn = (0..3).fold(repeat(get), |inner, _| repeat(Request::RequestTxn(inner)));
    let put = Request::RequestPut(PutRequest { key: "k".into(), ..Default::default() });
    txn.success.push(RequestOp { request: Some(put) });
    let (txn, before) = (txn.encode_to_vec(), follower.peak_bytes());
    // Without its leader the follower waits for an election timeout.
    servers[leader].signal(Signal::STOP);
    let start = |_| Call::start(follower.connect(), Name::Txn, None, &txn);
    for call in (0..200).map(start).collect::<Vec<_>>() {
        assert_eq!(call.response().err().as_deref(), Some("etcdserver: user name is empty"));
    }
    let (growth, sent) = (follower.peak_bytes() - before, 200 * txn.len());
    assert!(growth < 6 * sent as u64, "{growth} bytes for requests of {sent}");
}

/// A member applies its last entries again when it restarts. The token of a login among them stays
/// invalid, while one that was issued during the downtime works.
#[test]
fn a_restart_brings_back_no_token() {
    let all = harnesses("revival");
    let mut servers = start_all(&all);
    let leader = servers.iter().position(leads).expect("a leader");
    let follower = (leader + 1) % 3;
    let error = |server: &Server, token: &str| {
        let get = RangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
        Call::start(server.connect(), Name::Range, Some(token), &get).response().err()
    };
    enable_auth(&servers[leader]);
    let before = log_in(&servers[follower]);
    assert_eq!(error(&servers[follower], &before), None);
    servers[follower].terminate();
    let during = log_in(&servers[leader]);
    servers[follower] = start(&all, follower);
    let errors = [before, during].map(|token| error(&servers[follower], &token));
    assert_eq!(errors, [Some("etcdserver: invalid auth token".to_owned()), None]);
}

/// Both followers freeze, so a put stays in the leader's log. The leader cannot know whether a
/// follower has acknowledged it. Its snapshot lacks the put, and the advice in its log recovers it.
#[test]
fn a_snapshot_without_a_quorum_says_how_to_get_the_unapplied_writes() {
    const WARNING: &str =
        "no quorum has confirmed this snapshot, so it may lack the last acknowledged writes";
    let all = &harnesses("last-copy");
    let mut servers = start_all_with(all, &["--election-timeout=2000"]);
    servers.iter_mut().for_each(|server| server.select_socket("e.sock"));
    servers[0].put("key", "old");
    let leader = servers.iter().position(leads).expect("a leader");
    save(&servers[leader], None).expect("a snapshot with a quorum");
    (1..3).for_each(|offset| servers[(leader + offset) % 3].signal(Signal::STOP));
    let (server, harness) = (&mut servers[leader], &all[leader]);
    let put = PutRequest { key: "key".into(), value: "new".into(), ..PutRequest::default() };
    let _pending = Call::start(server.connect(), Name::Put, None, &put.encode_to_vec());
    save(server, None).expect("a snapshot without a quorum");
    server.terminate();
    assert_eq!(server.count(WARNING), 1);

    let warning = server.line(WARNING).expect("it was counted");
    let advice = warning["advice"].as_str().expect("a text");
    let (_, command) = advice.split_once("stop this member and run: ").expect(advice);
    harness.shell(&command.replace(" FILE ", " all.db ").replace(" DIR ", " data "));
    harness.shell("mv data old && ringbolt snapshot restore all.db --data-dir data");
    assert!(harness.start(&[]).holds("key", "new"));
}
