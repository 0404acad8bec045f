//! The migration of directories that earlier releases wrote.
//!
//! After each kill, a start must serve what it serves without one. The suite `compat` compares that
//! with the whole record of the fixture.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use prost::Message;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{
    HashKvResponse, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use ringbolt_proto::method::Name;

use super::cuts::Recording;
use super::trace;
use crate::support::{Call, Harness, READY, Server};

/// Kills the first start on a fixture with the keyspaces `default` and `second`.
pub fn kill_migration(name: &str) {
    let fixture = format!("{}/../tests/compat/fixtures/{name}", env!("CARGO_MANIFEST_DIR"));
    let harness = Harness::new(name);
    harness.shell(&format!("tar --no-same-owner -xJf '{fixture}/root.tar.xz'"));
    let own = harness.read(&format!("{fixture}/flags"));
    let own = own.replace("{root}", &harness.path.to_string_lossy());
    let flags =
        Vec::from_iter(own.lines().chain(["--name=fixture", "--shards=1", "--io-engine=epoll"]));
    let step = || {
        let mut server = harness.spawn_with(trace::program(&harness.path), &flags).ready();
        server.terminate();
        assert!(!server.read_until("the end of the log"));
    };
    let recording = Recording::of(&harness, &step);
    let server = harness.start(&flags);
    let recorded = harness.read(&format!("{fixture}/expected/default.history"));
    assert!(recorded.contains(&format!("\"hash\":{}\n", server.history().2)));
    let (expected, steps) = (both_keyspaces(server), RefCell::new(BTreeSet::new()));
    let data = harness.path.join("data");
    let result = recording.kill_between_steps(&|_| {
        steps.borrow_mut().insert(last_step(&data));
        let mut server = harness.spawn(&flags);
        if !server.read_until(READY) {
            return Err(format!("the start is refused: {:?}", server.last_line()));
        }
        let found = both_keyspaces(server);
        if found != expected {
            return Err(format!("it serves {found:?}, not {expected:?}"));
        }
        let is_alone = data.read_dir().is_ok_and(|entries| entries.count() == 1);
        if !is_alone || !data.join("member/snap").is_file() {
            return Err("files are left beside member/, or nothing keeps etcd out".to_owned());
        }
        Ok(())
    });
    println!("{name}: {} states", result.unwrap_or_else(|failure| panic!("{name}: {failure}")));
    assert!((0..4).all(|step| steps.borrow().contains(&Some(step))), "kills only after {steps:?}");
}

/// The last of a migration's four steps that the directory shows.
fn last_step(data: &Path) -> Option<usize> {
    let has = |name| data.join(name).exists();
    let is_raised = fs::read(data.join("ringbolt")).is_ok_and(|it| it == b"ringbolt data 8\n");
    let steps = [has("member"), is_raised, has("member/keyspaces"), has("member/ringbolt")];
    steps.iter().rposition(|is_done| *is_done)
}

fn both_keyspaces(mut server: Server) -> [String; 2] {
    ["c.sock", "second.sock"].map(|socket| {
        server.select_socket(socket);
        format!("{:?} {:?} {}", server.members(), leases(&server), history(&server))
    })
}

/// Each lease, without its remaining time.
fn leases(server: &Server) -> BTreeSet<String> {
    let all: LeaseLeasesResponse = server.call(Name::LeaseLeases, &());
    BTreeSet::from_iter(all.leases.iter().map(|lease| {
        let request = LeaseTimeToLiveRequest { id: lease.id, keys: true };
        let found: LeaseTimeToLiveResponse = server.call(Name::LeaseTimeToLive, &request);
        format!("{} {} {:?}", found.id, found.granted_ttl, BTreeSet::from_iter(found.keys))
    }))
}

/// The ids, the hash, reads at four revisions, of which one is compacted, and all events.
fn history(server: &Server) -> String {
    let mut hashed: HashKvResponse = server.call(Name::HashKV, &());
    hashed.header.as_mut().expect("a header").raft_term = 0;
    let (first, last) = (hashed.compact_revision, hashed.hash_revision);
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let reads = [first - 1, first, first.midpoint(last), last].map(|revision| {
        let request = RangeRequest { revision, ..all.clone() }.encode_to_vec();
        let response = Call::start(server.connect(), Name::Range, None, &request).response();
        response.map(|it| RangeResponse { header: None, ..Message::decode(it).expect("valid") })
    });
    let (key, range_end, start_revision) = (all.key, all.range_end, first);
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut call = Call::start(server.connect(), Name::Watch, None, &watch.encode_to_vec());
    let mut events = Vec::new();
    loop {
        let response = WatchResponse::decode(call.next_response().expect("events"));
        events.extend(response.expect("valid").events);
        if events.iter().flat_map(|event| &event.kv).any(|kv| kv.mod_revision == last) {
            return format!("{hashed:?} {reads:?} {events:?}");
        }
    }
}
