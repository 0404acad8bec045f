//! Tests what clients see on a follower between the leader's death and the next election.

use std::thread;
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::{
    LeaseKeepAliveRequest, PutRequest, StatusResponse, WatchCreateRequest, WatchRequest,
    WatchResponse, watch_request::RequestUnion,
};
use ringbolt_proto::method::Name;
use rustix::process::Signal;

use crate::support::cluster::{harnesses, leads, start_all, start_all_with};
use crate::support::{Call, Harness, PATIENCE, Server};

const POLL: Duration = Duration::from_millis(5);

fn require_leader(server: &Server, name: Name, request: &impl Message) -> Call {
    let metadata = Some(("hasleader", "true"));
    Call::with_metadata(server.connect(), name, metadata, &request.encode_to_vec())
}

/// Returns a watch that requires a leader once it is created, or the refusal.
fn watch(server: &Server) -> Result<Call, String> {
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut call = require_leader(server, Name::Watch, &request);
    call.next_response().map(|_| call)
}

/// Kills the leader and pauses a follower. Returns that one, and the other once it has no leader.
fn lose_leader(servers: &[Server; 3]) -> (&Server, &Server) {
    let leader = servers.iter().position(leads).expect("a leader");
    let (paused, follower) = (&servers[(leader + 1) % 3], &servers[(leader + 2) % 3]);
    paused.signal(Signal::STOP);
    servers[leader].signal(Signal::KILL);
    let start = Instant::now();
    while follower.call::<StatusResponse>(Name::Status, &()).leader != 0 {
        assert!(start.elapsed() < PATIENCE, "the follower keeps its dead leader");
        thread::sleep(POLL);
    }
    (paused, follower)
}

/// etcd's followers believe in a dead leader for an election timeout, so clients can resume their
/// streams on them. Ours notice the death sooner, and must still accept calls that require a
/// leader.
#[test]
fn calls_that_require_a_leader_outlast_a_failover() {
    let all = harnesses("failover");
    let servers = start_all_with(&all, &["--election-timeout=5000"]);
    let (paused, follower) = lose_leader(&servers);
    let watch = watch(follower).expect("the watch is created");
    let renewal = require_leader(follower, Name::LeaseKeepAlive, &LeaseKeepAliveRequest { id: 1 });
    let put = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    let put = require_leader(follower, Name::Put, &put);
    paused.signal(Signal::CONT);
    assert_eq!([put, renewal].map(|call| call.response().err()), [None, None]);
    let events = WatchResponse::decode(watch.response().expect("an event")).unwrap().events;
    assert_eq!(events[0].kv.as_ref().expect("a key").value, "v");
}

/// If no new leader can be elected, calls that require one are refused in the end. Clients rely on
/// that to leave a member that is cut off from the quorum.
#[test]
fn a_failover_without_a_quorum_ends_in_refusals() {
    let all = harnesses("no-successor");
    let servers = start_all(&all);
    let (_, follower) = lose_leader(&servers);
    let refusal = (0..4000).find_map(|_| {
        thread::sleep(POLL);
        watch(follower).err()
    });
    assert_eq!(refusal.as_deref(), Some("etcdserver: no leader"));
}

/// Runbooks count etcd's line for a new leader, so each election must write it exactly once.
#[test]
fn elections_and_removals_are_logged_in_etcds_words() {
    let all = harnesses("election-lines");
    let mut servers = start_all_with(&all, &["--strict-reconfig-check=false"]);
    let old = servers.iter().position(leads).expect("a leader");
    let id_and_term = |server: &Server| {
        let status = server.call::<StatusResponse>(Name::Status, &());
        (status.header.expect("a header").member_id, status.raft_term)
    };
    let (old_id, _) = id_and_term(&servers[old]);
    servers[old].terminate();
    servers.rotate_left(old);
    let [_, others @ ..] = &mut servers;
    others[0].remove(&format!("{old_id:x}"));
    let new = others.iter_mut().find(|it| leads(it)).expect("a new leader");
    assert!(new.read_until("removed member"));
    let (id, term) = id_and_term(new);
    assert_eq!(new.count(&format!("{id:x} became leader at term {term}")), 1);
    assert_eq!(new.said("removed member", "removed-remote-peer-id"), format!("{old_id:x}"));

    let alone = Harness::new("election-line");
    let alone = alone.start(&[]);
    let (id, term) = id_and_term(&alone);
    assert_eq!(alone.count(&format!("{id:x} became leader at term {term}")), 1);
    assert_eq!(alone.count(&format!("raft.node: {id:x} elected leader {id:x} at term {term}")), 1);
}
