//! Tests `ringbolt dev --from` and `ringbolt dev reset`.

use std::sync::atomic::{AtomicBool, Ordering};

use flate2::{Compression, write::GzEncoder};
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, AuthEnableResponse, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse, CompactionRequest,
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
    WatchResponse, alarm_request::AlarmAction,
};

use super::*;

const LEASE: i64 = 7;
/// The keys of the snapshot, with their values and leases.
const SEEDED: [&str; 4] = ["changed=1 0", "deleted=2 0", "leased=3 7", "same=4 0"];

impl Dev {
    fn try_call<R: Message + Default>(&self, name: Name, it: &impl Message) -> Result<R, String> {
        let socket = UnixStream::connect(self.socket()).expect("the store listens");
        let response = Call::start(socket, name, None, &it.encode_to_vec()).response()?;
        Ok(R::decode(response).expect("a response"))
    }

    fn call<R: Message + Default>(&self, name: Name, request: &impl Message) -> R {
        self.try_call(name, request).unwrap_or_else(|error| panic!("{name:?}: {error}"))
    }

    fn set(&self, key: &str, value: &str, lease: i64) {
        self.call::<()>(Name::Put, &put(key, value, lease));
    }

    fn delete(&self, key: &'static str) {
        let request = DeleteRangeRequest { key: key.into(), ..Default::default() };
        self.call::<()>(Name::DeleteRange, &request);
    }

    fn grant(&self, id: i64) {
        self.call::<()>(Name::LeaseGrant, &LeaseGrantRequest { id, ttl: 600 });
    }

    fn ttl(&self, id: i64) -> i64 {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        self.call::<LeaseTimeToLiveResponse>(Name::LeaseTimeToLive, &request).granted_ttl
    }

    fn range(&self) -> RangeResponse {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        self.call(Name::Range, &all)
    }

    fn revision(&self) -> i64 {
        self.range().header.expect("a header").revision
    }

    fn contents(&self) -> Vec<String> {
        let kvs = self.range().kvs.into_iter();
        kvs.map(|kv| format!("{}={} {}", text(&kv.key), text(&kv.value), kv.lease)).collect()
    }

    fn compact(&self) {
        let request = CompactionRequest { revision: self.revision(), physical: true };
        self.call::<()>(Name::Compact, &request);
    }

    fn save(&self, dir: &Harness) {
        let socket = UnixStream::connect(self.socket()).expect("the store listens");
        let file = crate::gone::download(socket, None).expect("a snapshot");
        fs::write(dir.path.join("seed"), file).expect("the disk has room");
    }

    fn reset(&self, dir: &Harness) -> i64 {
        let output = run(dir, &["reset", &self.endpoint]);
        text(&output.stdout).trim().parse().unwrap_or_else(|_| panic!("{output:?}"))
    }
}

fn put(key: &str, value: &str, lease: i64) -> PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    PutRequest { key, value, lease, ..Default::default() }
}

/// Writes the snapshot `seed` at revision 5, and returns the store that it was taken from.
fn seed(dir: &Harness) -> Dev {
    let source = Dev::start(dir, &[]);
    source.grant(LEASE);
    for (key, value, lease) in
        [("deleted", "2", 0), ("changed", "1", 0), ("leased", "3", LEASE), ("same", "4", 0)]
    {
        source.set(key, value, lease);
    }
    source.save(dir);
    source
}

/// A file and a compressed pipe both give the keys with their revisions. Leases never expire.
#[test]
fn it_starts_from_a_snapshot() {
    let dir = Harness::new("dev-from");
    let (source, file) = (seed(&dir), fs::read(dir.path.join("seed")).unwrap());
    let mut piped = Dev::spawn(command(&dir, &["--from", "-"]));
    let mut input = GzEncoder::new(piped.child.stdin.take().unwrap(), Compression::fast());
    input.write_all(&file).unwrap();
    drop(input.finish().unwrap());
    for dev in [piped.ready(), Dev::start(&dir, &["--from=seed"])] {
        assert_eq!(dev.range().kvs, source.range().kvs);
        assert_eq!((dev.ttl(LEASE), dev.put()), (9_000_000_000, 6));
    }
    assert_eq!(fs::read(dir.path.join("seed")).unwrap(), file);
}

#[test]
fn a_bad_snapshot_runs_no_command_and_leaves_nothing() {
    let dir = Harness::new("dev-from-bad");
    let mut source = seed(&dir);
    source.signal(Signal::TERM);
    source.end();
    let mut file = fs::read(dir.path.join("seed")).unwrap();
    *file.last_mut().unwrap() ^= 1;
    fs::write(dir.path.join("damaged"), &file).unwrap();
    fs::write(dir.path.join("cut"), &file[..file.len() / 2]).unwrap();
    for (name, cause) in [("missing", "no such file"), ("damaged", "corrupt"), ("cut", "truncated")]
    {
        let output = run(&dir, &["--from", name, "--", "touch", "ran"]);
        let error = text(&output.stderr);
        assert!(error.starts_with(&format!("ringbolt dev: {name}: ")), "{error}");
        assert!(error.contains(cause) && output.status.code() == Some(1), "{output:?}");
        assert!(stores_in(&dir).is_empty() && !dir.path.join("ran").exists());
    }
}

/// The store waits for a pipe that stays open, and must still notice that its supervisor is gone.
#[test]
fn it_can_be_killed_while_it_reads_the_snapshot() {
    let dir = Harness::new("dev-from-killed");
    dir.shell("mkfifo pipe");
    let mut dev = Dev::spawn(command(&dir, &["--from", "pipe"]));
    let _is_being_read = fs::File::create(dir.path.join("pipe")).unwrap();
    dev.signal(Signal::KILL);
    assert_eq!((&*dev.end().1, stores_in(&dir)), ("", vec![]));
}

/// A watcher sees one revision for each key that differs: deletes from the newest key on, and then
/// puts from the oldest key on.
#[test]
fn a_reset_writes_the_difference() {
    let dir = Harness::new("dev-reset");
    seed(&dir);
    let dev = Dev::start(&dir, &["--from=seed"]);
    dev.grant(8);
    for (key, value, lease) in [("new", "", 0), ("newer", "", 8), ("changed", "x", 0)] {
        dev.set(key, value, lease);
    }
    dev.set("same", "4", 0);
    dev.set("leased", "3", 8);
    dev.delete("deleted");
    let all = WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(all)) };
    let socket = UnixStream::connect(dev.socket()).unwrap();
    let mut watch = Call::start(socket, Name::Watch, None, &request.encode_to_vec());
    let mut next = || WatchResponse::decode(watch.next_response().unwrap()).unwrap();
    assert!(next().created);
    assert_eq!((dev.reset(&dir), dev.contents()), (16, SEEDED.map(String::from).into()));
    let events = std::iter::repeat_with(|| next().events).flatten().take(5);
    let seen =
        events.flat_map(|it| it.kv).map(|kv| format!("{} {}", kv.mod_revision, text(&kv.key)));
    assert_eq!(
        Vec::from_iter(seen),
        ["12 newer", "13 new", "14 deleted", "15 changed", "16 leased"]
    );
    assert_eq!((dev.ttl(8), dev.reset(&dir)), (600, 16));
}

/// Neither the history nor the snapshot's lease is left, and no one request could hold the writes.
#[test]
fn a_reset_needs_no_history_no_lease_and_no_large_request() {
    let dir = Harness::new("dev-reset-compacted");
    seed(&dir);
    let dev = Dev::start(&dir, &["--from=seed", "--max-txn-ops=1", "--max-request-bytes=200"]);
    (0..300).for_each(|n| dev.set(&format!("new/{n}"), "", 0));
    dev.call::<()>(Name::LeaseRevoke, &LeaseRevokeRequest { id: LEASE });
    dev.set("compact_rev_key", "5", 0);
    dev.compact();
    dev.set("changed", "x", 0);
    let revision = dev.reset(&dir);
    let expected = ["changed=1 0", "compact_rev_key=5 0", "deleted=2 0", "leased=3 0", "same=4 0"];
    assert_eq!(dev.contents(), expected);
    dev.compact();
    assert_eq!(dev.reset(&dir), revision);
}

/// Without `--from`, the store becomes empty. No write that races with a reset escapes the next.
#[test]
fn resets_end_beside_a_writer() {
    let dir = Harness::new("dev-reset-race");
    let (dev, is_done) = (Dev::start(&dir, &[]), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let numbers = (0..5000).take_while(|_| !is_done.load(Ordering::Relaxed));
        scope.spawn(|| numbers.for_each(|n| dev.set(&n.to_string(), "", 0)));
        for _ in 0..10 {
            let before = dev.put();
            dev.reset(&dir);
            assert!(dev.range().kvs.iter().all(|kv| kv.mod_revision > before));
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert_eq!((dev.reset(&dir), dev.contents()), (dev.revision(), vec![]));
}

/// The snapshot's alarm is dropped. The store's own one stops a reset, whose advice then works.
#[test]
fn a_full_store_says_how_to_reset_it() {
    let dir = Harness::new("dev-reset-full");
    let alarm = |action: AlarmAction, member_id| AlarmRequest {
        action: action.into(),
        member_id,
        alarm: AlarmType::Nospace.into(),
    };
    let source = seed(&dir);
    source.call::<AlarmResponse>(Name::Alarm, &alarm(AlarmAction::Activate, 1));
    source.save(&dir);
    let dev = Dev::start(&dir, &["--from=seed", "--quota-backend-bytes=100000"]);
    dev.set("changed", "x", 0);
    let large = |n: u32| put(&format!("large/{n}"), &"x".repeat(30_000), 0);
    assert!((0..5).any(|n| dev.try_call::<()>(Name::Put, &large(n)).is_err()));
    let error = String::from_utf8(run(&dir, &["reset", &dev.endpoint]).stderr).unwrap();
    assert!(error.contains(&format!("compact --physical {}`", dev.revision())), "{error}");
    let etcdctl = format!("`ETCDCTL_ENDPOINTS={} etcdctl ", dev.endpoint);
    assert_eq!(error.matches(&etcdctl).count(), 2, "{error}");
    dev.compact();
    let member = dev.range().header.unwrap().member_id;
    dev.call::<AlarmResponse>(Name::Alarm, &alarm(AlarmAction::Deactivate, member));
    dev.reset(&dir);
    assert_eq!(dev.contents(), SEEDED);
    // This reset has nothing to put, and must not leave the next test a store that refuses writes.
    dev.call::<AlarmResponse>(Name::Alarm, &alarm(AlarmAction::Activate, member));
    assert!(!run(&dir, &["reset", &dev.endpoint]).status.success());
}

/// The snapshot's users protect its data, and a reset needs no password.
#[test]
fn authentication_stays_enabled() {
    let dir = Harness::new("dev-from-auth");
    let server = dir.start(&["--bcrypt-cost=4"]);
    let (name, password) = ("root".to_owned(), "secret".to_owned());
    let grant = AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
    server.call::<()>(Name::UserAdd, &AuthUserAddRequest { name, password, ..Default::default() });
    server.call::<()>(Name::UserGrantRole, &grant);
    server.call::<AuthEnableResponse>(Name::AuthEnable, &());
    let token = crate::gone::log_in(&server, "secret").unwrap();
    fs::write(dir.path.join("seed"), crate::gone::save(&server, Some(&token)).unwrap()).unwrap();
    let dev = Dev::start(&dir, &["--from=seed"]);
    assert!(dev.try_call::<()>(Name::Put, &put("a", "", 0)).unwrap_err().contains("user name"));
    let login = AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let token = dev.call::<AuthenticateResponse>(Name::Authenticate, &login).token;
    let (socket, request) = (UnixStream::connect(dev.socket()).unwrap(), put("a", "", 0));
    Call::start(socket, Name::Put, Some(&token), &request.encode_to_vec()).response().unwrap();
    assert_eq!(dev.reset(&dir), 3);
}

/// The other stores are listeners of this test, which must not even get a connection.
#[test]
fn a_reset_reaches_only_a_throw_away_store() {
    let dir = Harness::new("dev-reset-other");
    fs::create_dir(dir.path.join("ringbolt-0")).unwrap();
    let path = dir.path.join("ringbolt-0/etcd.sock");
    let socket = std::os::unix::net::UnixListener::bind(&path).unwrap();
    let port = TcpListener::bind("127.0.0.1:0").unwrap();
    for other in
        [format!("unix://{}", path.display()), format!("http://{}", port.local_addr().unwrap())]
    {
        let output = command(&dir, &["reset"]).env("ETCDCTL_ENDPOINTS", other).output().unwrap();
        assert!(text(&output.stderr).contains("is not a running store of ringbolt dev"));
        assert_eq!(output.status.code(), Some(1));
    }
    socket.set_nonblocking(true).and(port.set_nonblocking(true)).unwrap();
    assert!(socket.accept().is_err() && port.accept().is_err());
    let through_port = run(&dir, &["--port=0", "--", server_path(), "dev", "reset"]);
    assert_eq!(text(&through_port.stdout), "1\n", "{through_port:?}");
}
