//! Tests clusters of the built binary: each member has two keyspaces on two shards, and reaches its
//! peers over Unix sockets.

#[allow(dead_code, reason = "the other test binaries use the rest")]
mod support;

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::thread;

use support::{Harness, Server};

const EVENTS: &str = "--keyspace=events,listen-client-urls=unix://e.sock";

fn harnesses(test: &str) -> [Harness; 3] {
    [0, 1, 2].map(|index| Harness::new(&format!("{test}-{index}")))
}

fn flags(all: &[Harness; 3], index: usize) -> Vec<String> {
    let url = |index: usize| format!("unix://{}/p.sock", all[index].path.display());
    let members = [0, 1, 2].map(|index| format!("m{index}={}", url(index)));
    vec![
        format!("--name=m{index}"),
        format!("--initial-advertise-peer-urls={}", url(index)),
        format!("--initial-cluster={}", members.join(",")),
        "--shards=2".to_owned(),
        EVENTS.to_owned(),
    ]
}

fn start(all: &[Harness; 3], index: usize) -> Server {
    all[index].start(&flags(all, index).iter().map(String::as_str).collect::<Vec<_>>())
}

/// Both keyspaces replicate, also while one member after the other stops and returns.
#[test]
fn both_keyspaces_replicate_over_a_rolling_restart() {
    let all = &harnesses("rolling");
    let mut servers = thread::scope(|scope| {
        let starting = [0, 1, 2].map(|index| scope.spawn(move || start(all, index)));
        starting.map(|thread| thread.join().expect("the member starts"))
    });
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
        assert!(get("p.sock", "/raft/probing").starts_with("HTTP/"));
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
