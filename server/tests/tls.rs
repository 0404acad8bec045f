//! TLS connections of the built binary: their identity on any shard, and their rejection.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use prost::Message;
use ringbolt_client::{Connection, tls_error};
use ringbolt_connect::endpoint::Endpoint;
use ringbolt_connect::file::read_file;
use ringbolt_connect::tls::{ServerCheck, Source, TlsFlags, error_text};
use ringbolt_proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, PutRequest,
};
use ringbolt_proto::method::Name;
use ringbolt_test_support::skip;
use rustls::{ClientConnection, StreamOwned};

use crate::support::tls::{Ca, SERVER_FLAGS, connect};
use crate::support::{Call, Harness, Server, raise_file_limit};

const REJECTED: &str = "rejected connection on client endpoint";

/// Starts a server whose TLS clients need a certificate of the returned CA.
fn start(harness: &Harness, flags: &[&str]) -> (Server, Ca) {
    let ca = Ca::new(harness, "ca");
    ca.issue("server");
    (harness.start(&[&SERVER_FLAGS, flags].concat()), ca)
}

/// The whole response. With TLS, it must end with close_notify.
fn get(mut socket: impl Read + Write, path: &str) -> std::io::Result<String> {
    socket.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    socket.read_to_string(&mut response).map(|_| response)
}

fn call(tls: StreamOwned<ClientConnection, UnixStream>, name: Name, message: &[u8]) -> Call {
    let connection = Connection::over(tls.sock.into(), Some(tls.conn), "x");
    Call::on(connection.expect("a handshake"), name, message)
}

fn put() -> Vec<u8> {
    PutRequest { key: "k".into(), ..Default::default() }.encode_to_vec()
}

fn enable_auth(server: &Server) {
    for name in ["root", "guest"] {
        let user =
            AuthUserAddRequest { name: name.into(), password: "p".into(), ..Default::default() };
        server.call::<()>(Name::UserAdd, &user);
    }
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    server.call::<()>(Name::UserGrantRole, &grant);
    let enable = AuthEnableRequest {};
    server.call::<()>(Name::AuthEnable, &enable);
}

/// With two spare shards, TLS connections leave the home shard unless a flag keeps them. The plain
/// Unix connection of the scrape stays.
#[test]
fn spare_shards_take_the_tls_connections() {
    let cases: [(&[&str], usize); 3] =
        [(&["--shards=2"], 0), (&["--shards=3"], 3), (&["--shards=3", "--home-connections=8"], 0)];
    for (index, (flags, relayed)) in cases.into_iter().enumerate() {
        let harness = Harness::new(&format!("placement-{index}"));
        let common = ["--listen-client-urls=unix://c.sock,unixs://t.sock", "--fsync=memory"];
        let (server, ca) = start(&harness, &[&common, flags].concat());
        let _open = [&ca.issue("client"); 3].map(|config| {
            let mut call = call(connect(&harness, "t.sock", config), Name::Put, &put());
            call.next_response().expect("the put succeeds");
            call
        });
        let gauge = format!("ringbolt_connections{{place=\"other shards\"}} {relayed}\n");
        assert!(server.metrics().contains(&gauge), "{flags:?}");
    }
}

/// Connections alternate between the two shards, and on both the CN decides the very first call.
#[test]
fn the_common_name_is_the_user_on_every_shard() {
    let harness = Harness::new("common-name");
    let urls = "--listen-client-urls=unix://c.sock,unixs://t.sock";
    let flags = [urls, "--shards=2", "--home-connections=0", "--bcrypt-cost=4"];
    let (mut server, ca) = start(&harness, &flags);
    enable_auth(&server);

    let (root, guest) = (ca.issue("root"), ca.issue("guest"));
    let open = [&root, &root, &guest, &guest].map(|config| {
        let mut call = call(connect(&harness, "t.sock", config), Name::Put, &put());
        (call.next_response().map(drop), call.connection.into_parts())
    });
    for (index, (outcome, _)) in open.iter().enumerate() {
        match outcome {
            Ok(()) => assert!(index < 2, "the guest may write"),
            Err(error) => assert!(index >= 2 && error.contains("permission denied"), "{error}"),
        }
    }
    let plain = Call::start(server.connect(), Name::Put, None, &put()).response();
    assert!(plain.is_err_and(|error| error.contains("user name is empty")));

    // A graceful stop ends each connection with close_notify.
    server.terminate();
    for (_, (fd, session)) in open {
        let mut socket = StreamOwned::new(session.expect("TLS"), UnixStream::from(fd));
        socket.read_to_end(&mut Vec::new()).expect("close_notify");
    }
}

/// As in etcd, a certificate without a CN authenticates a gRPC client that has no permissions.
#[test]
fn a_certificate_without_a_common_name_has_no_permissions() {
    const NO_USER: &str = "etcdserver: user name is empty";
    let harness = Harness::new("no-common-name");
    let flags = ["--listen-client-urls=unix://c.sock,unixs://t.sock", "--bcrypt-cost=4"];
    let (server, ca) = start(&harness, &flags);
    enable_auth(&server);
    let config = ca.issue("");
    let socket = || connect(&harness, "t.sock", &config);
    // A `RangeRequest` has its key in the same field.
    let key = put();
    for (method, request, error) in [
        (Name::Status, &[][..], None),
        (Name::MemberList, &[], None),
        (Name::Alarm, &[], None),
        (Name::LeaseGrant, &[], None),
        (Name::Range, &key, Some("etcdserver: permission denied")),
        (Name::Put, &key, Some("etcdserver: permission denied")),
        (Name::UserList, &[], Some(NO_USER)),
        (Name::AuthDisable, &[], Some(NO_USER)),
    ] {
        let response = call(socket(), method, request).response();
        assert_eq!(response.err().as_deref(), error, "{method:?}");
    }
    let mut gateway = socket();
    let request = b"POST /v3/maintenance/status HTTP/1.0\r\nContent-Length: 2\r\n\r\n{}";
    gateway.write_all(request).expect("a request");
    let response = std::io::read_to_string(gateway).expect("a response");
    assert!(response.contains(NO_USER), "{response}");
}

/// A probe is not logged, a repeated cause is logged once, and every failure is counted.
#[test]
fn rejections_are_logged_and_counted() {
    let harness = Harness::new("rejections");
    let (mut server, ca) = start(&harness, &["--listen-client-urls=unixs://t.sock"]);
    server.select_socket("t.sock");
    drop(server.connect());
    for _ in 0..3 {
        assert_eq!(get(server.connect(), "/version").expect("a close"), "");
    }
    let metrics = get(connect(&harness, "t.sock", &ca.issue("a")), "/metrics").expect("metrics");
    for (result, count) in [("completed", 1), ("failed", 3)] {
        let line = format!(
            "ringbolt_tls_handshakes_total{{kind=\"client\",result=\"{result}\"}} {count}\n"
        );
        assert!(metrics.contains(&line), "{line}");
    }
    server.terminate();
    assert_eq!(server.count(REJECTED), 1);
    let line = server.line(REJECTED).expect("counted above");
    assert!(line["error"].to_string().contains("does not look like a TLS handshake"), "{line}");
}

/// Idle clients exhaust the budget, or the open files. Probes still get their answers, over HTTP
/// and gRPC, with and without TLS. The closed connections are counted, and logged far less often.
#[test]
fn probes_pass_idle_clients() {
    if raise_file_limit() < 4000 {
        return skip::report("the hard limit on open files is below 4000");
    }
    for (kind, files, clients, message) in [
        ("connection", 4000, 2220, "closing a new connection"),
        ("open-files", 250, 300, "connection limit reached"),
    ] {
        let mut harness = Harness::new(kind);
        let script = format!("ulimit -n {files} && exec \"$@\"");
        harness.wrapper = ["sh", "-c", &script, "sh"].map(String::from).into();
        let urls = "--listen-client-urls=unix://c.sock,unixs://t.sock";
        let budget = "--memory-budget=16MiB";
        let (mut server, ca) =
            start(&harness, &[urls, budget, "--shards=2", "--log-outputs=stderr,log"]);
        let idle: Vec<_> = (0..clients).map(|_| server.connect()).collect();
        let client = ca.issue("probe");
        let tls = || connect(&harness, "t.sock", &client);
        for path in ["/livez", "/readyz", "/health"] {
            for response in [get(server.connect(), path), get(tls(), path)] {
                assert!(response.unwrap().contains(" 200 OK\r\n"), "{kind} {path}");
            }
        }
        assert_eq!(call(tls(), Name::HealthCheck, &[]).response().unwrap(), [8, 1][..]);
        call(tls(), Name::Put, &put()).response().unwrap();
        Call::start(idle[0].try_clone().unwrap(), Name::Put, None, &put()).response().unwrap();
        let (metrics, name) =
            (server.metrics(), format!("ringbolt_refusals_total{{kind=\"{kind}\"}} "));
        let count = metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
        assert!(matches!(count, Some(50..=200)), "{kind}: {count:?}");
        drop(idle);
        server.terminate();
        assert!((1..10).contains(&harness.read("log").matches(message).count()), "{kind}");
    }
}

/// A tool checks the chain and the name as its flags ask. The server's certificate has only the
/// name `localhost`.
#[test]
fn a_tool_checks_what_its_flags_ask_for() {
    use ServerCheck::{Chain, ChainAndName, Nothing};
    let harness = Harness::new("tool");
    let (server, _) = start(&harness, &["--listen-client-urls=unixs://c.sock"]);
    Ca::new(&harness, "foreign");
    for (check, ca, host, domain, error) in [
        (ChainAndName, "ca.crt", "localhost", None, None),
        (ChainAndName, "ca.crt", "other", None, Some("not valid for other;")),
        (ChainAndName, "ca.crt", "other", Some("localhost"), None),
        (ChainAndName, "ca.crt", "localhost", Some("other"), Some("not valid for other;")),
        (ChainAndName, "foreign.crt", "other", Some("localhost"), Some("unknown authority")),
        (Chain, "ca.crt", "other", Some("other"), None),
        (Chain, "foreign.crt", "localhost", None, Some("unknown authority")),
        (Nothing, "foreign.crt", "other", Some("other"), None),
    ] {
        let ca = Some(Source { flag: "cacert", path: harness.path.join(ca) });
        let flags = TlsFlags { ca, own: None, check, domain: domain.map(str::to_owned) };
        let url = Endpoint::parse(&format!("https://{host}:1"), true).unwrap().url;
        let config = flags.load(read_file).unwrap().grpc_config(&url);
        let mut session = ClientConnection::new(config, host.try_into().unwrap()).unwrap();
        let found = session.complete_io(&mut server.connect()).err();
        let found = found.map(|error| error_text(tls_error(&error).unwrap()));
        let has_text = found.as_deref().unwrap_or("").contains(error.unwrap_or(""));
        assert!(has_text && found.is_some() == error.is_some(), "{check:?} {host}: {found:?}");
    }
}
