//! Large numbers of clients neither get a member killed in a real control group of 128 MiB, nor
//! raise NOSPACE. The suite `memory` runs these tests, as root and with the server in `OURS`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use prost::Message;
use ringbolt_proto::etcdserverpb::RangeRequest;
use ringbolt_proto::method::Name;
use rustix::net::sockopt::set_socket_recv_buffer_size;
use rustix::process::Signal;

use crate::group::Group;
use crate::load::{Load, key};
use crate::support::{Call, Harness, Server, raise_file_limit};

const LIMIT_BYTES: u64 = 128 << 20;
/// Just above a size class of the allocator, so the store takes all the memory that it counts.
const VALUE_BYTES: usize = 16_400;
/// With this many values of [`VALUE_BYTES`], the store is about 3 % below the NOSPACE threshold.
const FULL_KEYS: usize = 3100;
const SETTLE_TIME: Duration = Duration::from_secs(2);

struct Member {
    server: Server,
    group: Group,
    port: u16,
    _harness: Harness,
}

impl Member {
    fn start(name: &str) -> Member {
        raise_file_limit();
        let (harness, group) = (Harness::new(name), Group::new(name, LIMIT_BYTES));
        let free = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr());
        let port = free.expect("a port").port();
        let mut command = group.command(&std::env::var("OURS").expect("OURS names a server"));
        command.current_dir(&harness.path);
        let urls = format!("--listen-client-urls=unix://c.sock,http://127.0.0.1:{port}");
        let mut server = harness.spawn_with(command, &[&urls, "--share-values=false"]);
        assert_eq!(server.failure(), None);
        Member { server, group, port, _harness: harness }
    }

    /// Connects `count` clients that send `request` and read nothing.
    fn crowd(&self, count: usize, request: &[u8]) -> Vec<TcpStream> {
        let connect = |_| {
            let mut socket = TcpStream::connect(("127.0.0.1", self.port)).expect("it listens");
            socket.set_nonblocking(true).expect("a socket");
            let _may_be_refused = socket.write_all(request);
            socket
        };
        let crowd = (0..count).map(connect).collect();
        // The server accepts the probe after all connections of the crowd.
        let mut probe = TcpStream::connect(("127.0.0.1", self.port)).expect("it listens");
        probe.write_all(b"GET /livez HTTP/1.0\r\n\r\n").expect("it reads");
        assert!(std::io::read_to_string(probe).expect("a response").contains(" 200 OK"));
        std::thread::sleep(SETTLE_TIME);
        crowd
    }

    /// Version 1 of control groups does not count the data in sockets, so it is added here.
    fn assert_within_limit(&self, what: &str) {
        assert_eq!(self.group.kills(), 0, "{what}");
        let sockets = procfs::net::tcp().expect("Linux");
        let own = sockets.iter().filter(|socket| socket.local_address.port() == self.port);
        let queued: u64 = own.map(|it| u64::from(it.rx_queue) + u64::from(it.tx_queue)).sum();
        let resident = self.server.status_bytes("RssAnon:");
        println!("{what}: {} MiB, and {} MiB in sockets", resident >> 20, queued >> 20);
        assert!(resident + queued < LIMIT_BYTES, "{what}");
        self.server.call::<()>(Name::HealthCheck, &());
    }
}

/// What each kind of client sends, and how many of them come.
fn crowds() -> [(&'static str, usize, Vec<u8>); 6] {
    let grpc = |name, message: &[u8]| {
        let (client, mut server) = UnixStream::pair().expect("two sockets");
        drop(Call::start(client, name, None, message));
        let mut bytes = Vec::new();
        server.read_to_end(&mut bytes).expect("the request");
        bytes
    };
    let json = |path, length: usize, body: &str| {
        let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n");
        format!("{head}\r\n{body}").into_bytes()
    };
    let all = RangeRequest { key: key(0), range_end: key(FULL_KEYS), ..Default::default() };
    let watch = r#"{"create_request":{"key":"AA==","range_end":"AA==","start_revision":1}}"#;
    let value = format!("{{\"value\":\"{}", "A".repeat(100_000));
    [
        ("idle", 9000, grpc(Name::Status, &[])),
        ("idle streams", 9000, grpc(Name::HealthWatch, &[])),
        ("lists", 1000, grpc(Name::Range, &all.encode_to_vec())),
        ("uploads", 2000, grpc(Name::Put, &vec![0; 1_000_000])[..60_000].to_vec()),
        ("JSON watches", 1000, json("watch", watch.len(), watch)),
        ("JSON uploads", 2000, json("kv/put", 1_000_000, &value)),
    ]
}

#[test]
fn clients_come_to_a_full_store() {
    let member = Member::start("full-store");
    let keys = Load::new(0, VALUE_BYTES).write(&member.server, 0..2 * FULL_KEYS);
    assert!((FULL_KEYS..2 * FULL_KEYS).contains(&keys), "{keys}");
    for (what, count, request) in crowds() {
        let _crowd = member.crowd(count, &request);
        member.assert_within_limit(what);
    }
}

#[test]
fn a_thousand_readers_of_a_full_store_take_turns() {
    let member = Member::start("readers");
    assert_eq!(Load::new(0, VALUE_BYTES).write(&member.server, 0..FULL_KEYS), FULL_KEYS);
    let page =
        RangeRequest { key: key(0), range_end: key(60), ..Default::default() }.encode_to_vec();
    let together = std::sync::Barrier::new(1000);
    std::thread::scope(|scope| {
        for _ in 0..1000 {
            scope.spawn(|| {
                let socket = TcpStream::connect(("127.0.0.1", member.port));
                together.wait();
                let call = Call::start(socket.expect("it listens"), Name::Range, None, &page);
                assert!(call.response().expect("a page").len() > 60 * VALUE_BYTES);
            });
        }
    });
    member.assert_within_limit("readers");
}

/// Thousands of failing transactions arrive at once through the gateway, each on its own
/// connection. Their large responses are known only once they are applied, and must stay within the
/// memory limit.
#[test]
fn conflicts_through_the_gateway_wait_for_memory() {
    let member = Member::start("gateway-conflicts");
    assert_eq!(Load::new(0, VALUE_BYTES).write(&member.server, 0..1800), 1800);
    member.server.put("big", "x".repeat(60_000).leak());
    let body = r#"{"compare":[{"key":"Ymln","target":"MOD","mod_revision":1}],
        "success":[{"request_put":{"key":"Ymln"}}],"failure":[{"request_range":{"key":"Ymln"}}]}"#;
    let head = format!("POST /v3/kv/txn HTTP/1.1\r\nHost: h\r\nContent-Length: {}", body.len());
    let request = format!("{head}\r\n\r\n{body}");
    for _ in 0..3 {
        let mut crowd = member.crowd(3000, &[]);
        // Pause the server so that it finds all requests at once, and let the clients receive only
        // little.
        member.server.signal(Signal::STOP);
        for socket in &mut crowd {
            set_socket_recv_buffer_size(&*socket, 4096).expect("a socket");
            let _may_be_closed = socket.write_all(request.as_bytes());
        }
        member.server.signal(Signal::CONT);
        std::thread::sleep(SETTLE_TIME);
        // While the crowd is being evicted, the check's own connection may be closed too.
        drop(crowd);
        std::thread::sleep(SETTLE_TIME);
        member.assert_within_limit("JSON conflicts");
    }
}

/// Idle connections that the server has admitted are not evicted later. An evicted client
/// reconnects at once, so that would never end.
#[test]
fn idle_clients_that_were_admitted_are_not_evicted() {
    let member = Member::start("admitted");
    assert_eq!(Load::new(0, VALUE_BYTES).write(&member.server, 0..FULL_KEYS), FULL_KEYS);
    let [(_, count, request), ..] = crowds();
    let _crowd = member.crowd(count, &request);
    assert!(member.server.metrics().contains("ringbolt_refusals_total{kind=\"evicted\"} 0\n"));
}

#[test]
fn the_store_grows_after_the_clients_came() {
    let load = Load::new(0, VALUE_BYTES);
    for (what, count, request) in crowds() {
        let member = Member::start("growing-store");
        assert_eq!(load.write(&member.server, 0..300), 300);
        let _crowd = member.crowd(count, &request);
        member.assert_within_limit(what);
        assert_eq!(load.write(&member.server, 300..FULL_KEYS), FULL_KEYS, "{what}");
        member.assert_within_limit(what);
    }
}
