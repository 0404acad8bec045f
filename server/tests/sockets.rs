//! `--unix-allow`, shared addresses and socket activation, on the built binary.

use std::fs::{self, Permissions};
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::{SocketAddr, UnixDatagram, UnixListener, UnixStream};
use std::process::Command;

use prost::Message;
use ringbolt_io::{Engine, make_driver};
use ringbolt_proto::etcdserverpb::{AuthUserAddRequest, AuthUserGrantRoleRequest, PutRequest};
use ringbolt_proto::method::Name;
use ringbolt_test_support::skip;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

use crate::support::{Call, Harness, READY, Server, server_path};

const ADVERTISE: &str = "--advertise-client-urls=unix://c.sock";
const REJECTED: &str = "rejected a connection on a Unix socket";

/// A uid, a gid and supplementary groups.
type Caller = (u32, u32, &'static [u32]);

/// Whether the server answers an HTTP request on `socket`, whatever the status.
fn answers(mut socket: impl Read + Write) -> bool {
    let mut start = [0; 5];
    socket.write_all(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n").is_ok()
        && socket.read_exact(&mut start).is_ok()
        && start == *b"HTTP/"
}

/// Connects from a thread with other credentials, which needs root.
fn connect_as((uid, gid, groups): Caller, address: &SocketAddr) -> UnixStream {
    let connect = || {
        let groups: Vec<Gid> = groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
        set_thread_groups(&groups).expect("root may");
        set_thread_gid(Gid::from_raw(gid)).expect("root may");
        set_thread_uid(Uid::from_raw(uid)).expect("root may");
        UnixStream::connect_addr(address).expect("the file's mode admits every user")
    };
    std::thread::scope(|scope| scope.spawn(connect).join().expect("it connects"))
}

fn is_root() -> bool {
    if !geteuid().is_root() {
        skip::report_needs_root("a caller with another uid");
    }
    geteuid().is_root()
}

fn file(harness: &Harness, name: &str) -> SocketAddr {
    fs::set_permissions(&harness.path, Permissions::from_mode(0o755)).expect("it is ours");
    SocketAddr::from_pathname(harness.path.join(name)).expect("a short path")
}

/// Starts a server as systemd does, with the two sockets as descriptors 3 and 4.
fn activate(harness: &Harness, [first, second]: [OwnedFd; 2], flags: &[&str]) -> Server {
    let script = r#"LISTEN_PID=$$ LISTEN_FDS=2 exec "$0" "$@" 3<&0 4<&1 </dev/null >/dev/null"#;
    let mut launcher = Command::new("/bin/sh");
    launcher.args(["-c", script, server_path()]);
    launcher.current_dir(&harness.path).env_clear().stdin(first).stdout(second);
    harness.spawn_with(launcher, flags)
}

/// The listeners that systemd would hold: one on TCP, and `c.sock`.
fn listeners(harness: &Harness) -> (TcpListener, UnixListener) {
    let unix = UnixListener::bind_addr(&file(harness, "c.sock")).expect("a new file");
    fs::set_permissions(harness.path.join("c.sock"), Permissions::from_mode(0o666))
        .expect("it is ours");
    (TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port"), unix)
}

fn duplicates(tcp: &TcpListener, unix: &UnixListener) -> [OwnedFd; 2] {
    [tcp.as_fd(), unix.as_fd()].map(|socket| socket.try_clone_to_owned().expect("a descriptor"))
}

/// Every kind of Unix socket admits those named and root, and logs one line for the others.
#[test]
fn every_unix_socket_admits_only_those_named() {
    let harness = Harness::new("allow");
    let name = format!("ringbolt-allow-{}", std::process::id());
    let mut server = harness.start(&[
        "--unix-allow=uid=7001:reader,gid=7100",
        "--peer-unix-allow=uid=7001,gid=7100",
        "--listen-client-http-urls=unix://h.sock,unixs://t.sock",
        "--auto-tls",
        &format!("--listen-metrics-urls=unix://m.sock,unix://@{name}"),
        "--keyspace=k,listen-client-urls=unix://k.sock,fsync=memory",
    ]);
    server.put("own", "user");
    assert_eq!(harness.path.join("c.sock").metadata().unwrap().mode() & 0o777, 0o666);
    if !is_root() {
        return;
    }
    let mut http = ["h.sock", "m.sock", "p.sock"].map(|name| file(&harness, name)).to_vec();
    http.push(SocketAddr::from_abstract_name(&name).unwrap());
    let grpc = ["c.sock", "k.sock"].map(|name| file(&harness, name));
    let speaks_http2 = |mut socket: UnixStream| {
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").is_ok()
            && socket.read_exact(&mut [0; 9]).is_ok()
    };
    let callers: [(Caller, bool); 6] = [
        ((7001, 1, &[]), true),
        ((7002, 7100, &[]), true),
        ((7002, 1, &[5, 7100]), true),
        ((0, 1, &[]), true),
        ((7002, 1, &[5]), false),
        ((7100, 7001, &[]), false),
    ];
    for (caller, is_admitted) in callers {
        for address in &http {
            assert_eq!(answers(connect_as(caller, address)), is_admitted, "{caller:?} {address:?}");
        }
        for address in &grpc {
            let is_served = speaks_http2(connect_as(caller, address));
            assert_eq!(is_served, is_admitted, "{caller:?} {address:?}");
        }
    }
    // The server ends this one without waiting for a handshake.
    let mut tls = connect_as((7002, 1, &[]), &file(&harness, "t.sock"));
    assert_eq!(tls.read(&mut [0]).unwrap(), 0);
    server.terminate();
    assert_eq!(server.count(REJECTED), http.len() + grpc.len() + 1);
    assert!(server.line(REJECTED).unwrap()["remote-addr"].as_str().unwrap().contains("uid 7002"));
}

/// Users and roles do not apply to peers, so no setting for clients opens their sockets.
#[test]
fn nothing_that_admits_a_client_opens_a_peer_socket() {
    let harness = Harness::new("peers");
    let name = format!("ringbolt-peers-{}", std::process::id());
    let urls = format!("--listen-peer-urls=unix://p.sock,unix://@{name}");
    let hidden = SocketAddr::from_abstract_name(&name).unwrap();
    for flag in ["--unix-allow=uid=7001:reader", "--unix-socket-mode=0666"] {
        let mut server = harness.start(&[&urls, flag, "--fsync=memory"]);
        assert_eq!(harness.path.join("p.sock").metadata().unwrap().mode() & 0o777, 0o600, "{flag}");
        assert!(answers(UnixStream::connect_addr(&hidden).unwrap()));
        if is_root() {
            let is_served = |address: &SocketAddr| answers(connect_as((7001, 1, &[]), address));
            assert!(is_served(&file(&harness, "c.sock")) && !is_served(&hidden), "{flag}");
            server.terminate();
            let error = server.line(REJECTED).unwrap()["error"].to_string();
            assert!(error.contains("add one to --peer-unix-allow"), "{error}");
        }
    }
}

/// A caller without a token acts as the etcd user of its rule, also on another shard. Being
/// admitted to the socket gives no right by itself.
#[test]
fn a_rule_names_the_etcd_user() {
    let harness = Harness::new("mapped");
    let start = |mapping: &str| {
        let rule = format!("--unix-allow=uid={}{mapping}", geteuid().as_raw());
        harness.start(&[&rule, "--shards=2", "--home-connections=0", "--bcrypt-cost=4"])
    };
    let server = start(":root");
    let add =
        AuthUserAddRequest { name: "root".into(), password: "p".into(), ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    server.call::<()>(Name::UserAdd, &add);
    server.call::<()>(Name::UserGrantRole, &grant);
    server.call::<()>(Name::AuthEnable, &());
    // Successive connections go to the shards in turn.
    for key in ["a", "b", "c", "d"] {
        server.put(key, "as root");
    }
    drop(server);
    for (mapping, error) in [("", "user name is empty"), (":stranger", "permission denied")] {
        let put = PutRequest { key: "a".into(), ..Default::default() };
        let server = start(mapping);
        let result =
            Call::start(server.connect(), Name::Put, None, &put.encode_to_vec()).response();
        assert!(result.as_ref().is_err_and(|text| text.contains(error)), "{result:?}");
    }
}

/// Only an abstract socket without a rule is open to every local user.
#[test]
fn an_abstract_socket_without_a_rule_warns() {
    let harness = Harness::new("abstract");
    let url = format!("--listen-metrics-urls=unix://@ringbolt-open-{}", std::process::id());
    let warning = "every local user can reach an abstract socket; name those who may with \
         --unix-allow";
    for (rule, count) in [("--unix-allow=", 1), ("--unix-allow=uid=7001", 0)] {
        assert_eq!(harness.start(&[&url, rule, "--fsync=memory"]).count(warning), count);
    }
}

/// An address that is listed with and without TLS serves both. Listed with TLS alone, it does not.
#[test]
fn one_address_serves_tls_and_plaintext() {
    let harness = Harness::new("dual");
    let urls = "--listen-client-urls=unix://c.sock,unixs://c.sock,unixs://t.sock";
    let server = harness.start(&[urls, "--auto-tls"]);
    server.put("in", "plaintext");
    let connect = |name| UnixStream::connect(harness.path.join(name)).unwrap();
    assert!(answers(connect("c.sock")) && !answers(connect("t.sock")));
    // A handshake record with an empty ClientHello gets an alert record.
    let (mut socket, mut record_type) = (connect("c.sock"), [0]);
    socket.write_all(&[22, 3, 1, 0, 4, 1, 0, 0, 0]).unwrap();
    socket.read_exact(&mut record_type).unwrap();
    assert_eq!(record_type, [21]);
    let checked =
        harness.program().args(["config", "check", "--auto-tls", urls]).arg(ADVERTISE).output();
    assert!(checked.as_ref().is_ok_and(|output| output.status.success()), "{checked:?}");
}

/// Clients that connect while no server runs are served by the next one, on each engine. The
/// socket file outlives the servers, and the rules apply to it.
#[test]
fn inherited_sockets_are_served_and_kept() {
    let harness = Harness::new("activated");
    let (tcp, unix) = listeners(&harness);
    let address = tcp.local_addr().unwrap();
    let urls = format!("--listen-client-urls=unix://c.sock,http://{address}");
    let has_uring = make_driver(Engine::Uring, 0).map_err(skip::report).is_ok();
    // Switch from epoll to io_uring and back, because the two engines need the inherited socket in
    // different blocking modes.
    for engine in ["epoll", "uring", "epoll"].into_iter().filter(|e| has_uring || *e == "epoll") {
        let early = TcpStream::connect(address).unwrap();
        let flags = [&urls, &format!("--io-engine={engine}"), "--unix-allow=uid=7001"];
        let mut server = activate(&harness, duplicates(&tcp, &unix), &flags);
        assert!(server.read_until(READY), "{engine}");
        assert_eq!(server.count("using an inherited socket"), 2);
        assert!(answers(early) && answers(TcpStream::connect(address).unwrap()), "{engine}");
        server.put("engine", engine);
        if is_root() {
            let is_served = |uid| answers(connect_as((uid, 1, &[]), &file(&harness, "c.sock")));
            assert_eq!([is_served(7001), is_served(7002)], [true, false]);
        }
        server.terminate();
        assert!(harness.path.join("c.sock").exists() && !harness.path.join("p.sock").exists());
    }
}

/// A socket that would not be served, or not as the settings say, stops the start.
#[test]
fn unusable_inherited_sockets_are_refused() {
    let harness = Harness::new("unmatched");
    let (tcp, unix) = listeners(&harness);
    let metrics = format!("--listen-metrics-urls=http://{}", tcp.local_addr().unwrap());
    let datagram = [UnixDatagram::unbound().unwrap().into(), unix.try_clone().unwrap().into()];
    let both = || duplicates(&tcp, &unix);
    for (sockets, flags, text) in [
        (both(), &[][..], "no listen URL is left for 127.0.0.1:"),
        (datagram, &[], "descriptor 3: not a listening stream socket"),
        (both(), &[&metrics, "--unix-socket-mode=0600"], "set SocketMode=0600 in the socket unit"),
        (both(), &[&metrics, "--unix-socket-owner=:7100"], "set SocketUser= and SocketGroup="),
    ] {
        let mut server = activate(&harness, sockets, flags);
        assert!(!server.read_until(READY), "{text}");
        let error = server.line("failed to listen").unwrap()["error"].to_string();
        assert!(error.contains(text), "{error}");
    }
}

/// With spare shards, a new connection stays on the home shard if the one there is idle, but not if
/// it is in use.
#[test]
fn only_a_lone_unix_client_stays_on_a_home_shard_with_spare_shards() {
    let harness = Harness::new("lone-client");
    let server = harness.start(&["--shards=3", "--fsync=memory"]);
    let mut idle = Call::start(server.connect(), Name::Status, None, &[]);
    idle.next_response().expect("a status");
    let _pool = [(); 3].map(|()| server.connect());
    // Two of the pool, and the scrape.
    assert!(server.metrics().contains("ringbolt_connections{place=\"other shards\"} 3\n"));
}

/// A test fixture kills a server, waits for it, and takes an open port for the next server.
#[test]
fn the_ports_of_a_killed_server_are_closed_when_it_has_ended() {
    let harness = Harness::new("killed-ports");
    let mut server = harness.start(&["--listen-metrics-urls=http://127.0.0.1:0"]);
    let url = server.said("serving metrics", "address");
    let address = url.trim_start_matches("http://");
    assert!(answers(TcpStream::connect(address).expect("it listens")) && answers(server.connect()));
    drop(server);
    let errors =
        ["c.sock", "p.sock"].map(|name| UnixStream::connect(harness.path.join(name)).err());
    for error in errors.into_iter().chain([TcpStream::connect(address).err()]) {
        assert_eq!(error.map(|it| it.kind()), Some(ErrorKind::ConnectionRefused));
    }
}

/// Only `member update` can have made a founder with a wildcard URL a member of a cluster.
#[test]
fn a_founder_with_a_wildcard_url_waits_less_for_a_cluster() {
    for (host, wait) in [("0.0.0.0", "750ms"), ("[::]", "750ms"), ("192.0.2.1", "2s")] {
        let harness = Harness::new("wildcard");
        let mut server = harness.spawn(&[
            "--listen-peer-urls=http://0.0.0.0:0",
            &format!("--initial-advertise-peer-urls=http://{host}:2399"),
            &format!("--initial-cluster=default=http://{host}:2399"),
        ]);
        assert_eq!(server.said("founding a store, unless a cluster objects", "wait"), wait);
    }
}
