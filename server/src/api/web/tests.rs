//! The HTTP endpoints respond as etcd's do. The tests send raw requests over a simulated socket.

mod memory;
mod origins;
mod status_page;
mod timeouts;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use ringbolt_engine::state::Member;
use ringbolt_engine::types::MemberId;
use ringbolt_io::net::ListenOptions;
use ringbolt_io::sim::{SimConfig, World};
use ringbolt_io::{Io, Listener};

use super::status::{Alarm, CollectFuture, RaftStatus, ReadFuture, Versions};
use super::*;
use crate::budget::BudgetShare;
use crate::rpc::{Call, ClientInfo, HttpClient, HttpService, Service};

/// A status source whose state each test chooses.
#[derive(Default)]
struct FakeStatus {
    alarms: Vec<Alarm>,
    no_leader: bool,
    learner: bool,
    failing: bool,
    silent: bool,
    keyspaces: Option<Result<(), String>>,
    counted: RefCell<Vec<String>>,
    scrapes: Cell<u32>,
}

impl StatusSource for FakeStatus {
    fn alarms(&self) -> Vec<Alarm> {
        self.alarms.clone()
    }
    fn has_leader(&self) -> bool {
        !self.no_leader
    }
    fn is_learner(&self) -> bool {
        self.learner
    }
    fn read_serializable(&self) -> Result<(), String> {
        if self.failing { Err("etcdserver: \"x\"".to_owned()) } else { Ok(()) }
    }
    fn keyspaces_ready(&self) -> Option<Result<(), String>> {
        self.keyspaces.clone()
    }
    fn read_linearizable(&self) -> ReadFuture {
        if self.silent {
            return Box::pin(std::future::pending());
        }
        let outcome = self.read_serializable();
        Box::pin(std::future::ready(outcome))
    }
    fn versions(&self) -> Versions {
        let cluster = (!self.no_leader).then(|| "3.7.0".to_owned());
        Versions {
            server: "3.7.3".to_owned(),
            cluster,
            storage: "3.7.0".to_owned(),
            is_downgrading: false,
        }
    }
    fn collect_counts(&self) -> CollectFuture {
        Box::pin(std::future::ready(()))
    }
    fn metrics(&self) -> String {
        self.scrapes.set(self.scrapes.get() + 1);
        "a_metric 1\n".repeat(10)
    }
    fn raft(&self) -> RaftStatus {
        RaftStatus {
            id: 0x10,
            term: 2,
            vote: 0x10,
            commit: 4,
            leader: 0x10,
            applied: 4,
            matched: vec![(0x10, 4), (0x11, 3)],
        }
    }
    fn cluster_id(&self) -> u64 {
        0x0abc
    }
    fn members(&self) -> Vec<Member> {
        let one = |text: &str| vec![text.to_owned()];
        vec![Member {
            name: "n1".to_owned(),
            client_urls: one("http://127.0.0.1:2"),
            ..Member::new(MemberId(16), one("http://127.0.0.1:1"))
        }]
    }
    fn count_health(&self, healthy: bool) {
        self.counted.borrow_mut().push(format!("health {healthy}"));
    }
    fn count_check(&self, kind: &'static str, name: &'static str, passed: bool) {
        self.counted.borrow_mut().push(format!("{kind} {name} {passed}"));
    }
}

fn policy() -> Policy {
    Policy { cors: vec!["*".to_owned()], host_whitelist: vec!["*".to_owned()], gateway: true }
}

/// Responds to every call with an empty message.
struct EmptyService;

impl Service for EmptyService {
    fn call(self: Rc<Self>, call: Call) {
        call.responder.unary(Ok(Bytes::new()));
    }
}

fn server_of(io: &Io, port: Port, fake: FakeStatus, policy: Policy) -> Rc<HttpServer<Router>> {
    let settings =
        Settings { read_time_max: Duration::from_secs(7), command_line: vec!["etcd".to_owned()] };
    let router = Router::new(io, port, Rc::new(fake), Rc::new(settings));
    match port {
        Port::Client => HttpServer::for_clients(io, router, policy, None),
        Port::Metrics | Port::Peer => HttpServer::new(io, router),
    }
}

/// Serves the first connection of `listener` until it ends, and returns how long that took.
async fn serve_one(
    server: Rc<HttpServer<Router>>,
    listener: Listener,
    share: Rc<BudgetShare>,
) -> Duration {
    let (stream, address) = listener.accept().await.expect("a client comes");
    let (io, start) = (server.io.clone(), server.io.now());
    let client = HttpClient {
        info: Rc::new(ClientInfo::from(address)),
        service: Rc::new(EmptyService),
        share,
        message_bytes_max: 100_000,
        drain: Rc::default(),
    };
    server.http1(stream.clone().into(), Vec::new(), client).await;
    stream.shutdown();
    io.now().since(start)
}

/// Sends `bytes` to a new server and returns what it responds within 20 simulated seconds.
fn exchange(port: Port, fake: FakeStatus, policy: Policy, bytes: &str) -> String {
    let mut world = World::new(1, SimConfig::default());
    let (server, client) = (world.add_machine(), world.add_machine());
    let address = world.address(server, 2379);
    let here = address.clone();
    world.start(server, move |io: &Io| {
        let http_server = server_of(io, port, fake, policy);
        let listener = io.listen(&here, &ListenOptions::default()).expect("the port is free");
        io.spawn("server", async move {
            serve_one(http_server, listener, BudgetShare::new(1 << 20)).await;
        });
    });
    let response = Rc::new(RefCell::new(Vec::new()));
    let taken = response.clone();
    let bytes = Bytes::copy_from_slice(bytes.as_bytes());
    world.start(client, move |io: &Io| {
        let io = io.clone();
        io.clone().spawn("client", async move {
            let stream = io.connect(&address).await.expect("the server listens");
            stream.write(vec![bytes]).await.expect("the server reads");
            loop {
                let (outcome, buffer) = stream.read(Vec::new()).await;
                taken.borrow_mut().extend_from_slice(&buffer);
                if !matches!(outcome, Ok(size) if size > 0) {
                    return;
                }
            }
        });
    });
    world.run_for(Duration::from_secs(20));
    let response = response.borrow().clone();
    String::from_utf8_lossy(&response).into_owned()
}

fn get(port: Port, fake: FakeStatus, path: &str) -> String {
    send_request(port, fake, "GET", path)
}

fn send_request(port: Port, fake: FakeStatus, method: &str, path: &str) -> String {
    let request = format!("{method} {path} HTTP/1.1\r\nHost: h:1\r\nConnection: close\r\n\r\n");
    exchange(port, fake, policy(), &request)
}

fn status_and_body(response: &str) -> (u16, &str) {
    let (head, body) = response.split_once("\r\n\r\n").expect("a response has a head");
    let status = head.split(' ').nth(1).expect("a status").parse().expect("a number");
    (status, body)
}

/// Each kind of port serves its own routes, and only the client port sends CORS fields.
#[test]
fn ports() {
    let rows = [
        ("/health", [200, 200, 404]),
        ("/livez", [200, 200, 404]),
        ("/livez/serializable_read", [200, 200, 404]),
        ("/livez/linearizable_read", [404, 404, 404]),
        ("/livezz", [404, 404, 404]),
        ("/readyz/non_learner", [200, 200, 404]),
        ("/metrics", [200, 200, 404]),
        ("/ui", [200, 200, 404]),
        ("/ui/", [200, 200, 404]),
        ("/ui?from=bookmark", [200, 200, 404]),
        ("/ui/page.js", [404, 404, 404]),
        ("/version", [200, 404, 200]),
        ("/debug/vars", [200, 404, 404]),
        ("/debug/pprof/", [404, 404, 404]),
        ("/v3/kv/range", [501, 404, 404]),
        ("/v3beta/kv/range", [501, 404, 404]),
        ("/v3/nope", [404, 404, 404]),
        ("/members", [404, 404, 200]),
        ("/raft/probing", [404, 404, 200]),
        ("/", [404, 404, 404]),
        ("/health/", [404, 404, 404]),
        ("/v2/keys", [404, 404, 404]),
    ];
    for (path, expected) in rows {
        for (port, status) in [Port::Client, Port::Metrics, Port::Peer].into_iter().zip(expected) {
            let response = get(port, FakeStatus::default(), path);
            assert_eq!(status_and_body(&response).0, status, "{port:?} {path}");
            let has_cors = response.contains("Access-Control-Allow-Origin: *\r\n");
            assert_eq!(has_cors, port == Port::Client, "{path}");
        }
    }
}

/// `/health` reports alarms, a missing leader and failed reads.
#[test]
fn health_table() {
    let no_space = || FakeStatus { alarms: vec![Alarm::NoSpace], ..FakeStatus::default() };
    let ok = (200, "{\"health\":\"true\",\"reason\":\"\"}");
    let sick = |reason: &str| (503, format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n"));
    let healthy = |fake: FakeStatus, path: &str| {
        let response = get(Port::Metrics, fake, path);
        assert_eq!(status_and_body(&response), ok);
        assert!(!response.contains("nosniff"));
    };
    let ill = |fake: FakeStatus, path: &str, reason: &str| {
        let response = get(Port::Metrics, fake, path);
        let (status, body) = status_and_body(&response);
        assert_eq!((status, body.to_owned()), sick(reason));
        assert!(response.contains("X-Content-Type-Options: nosniff"));
    };
    healthy(FakeStatus::default(), "/health");
    healthy(FakeStatus { learner: true, ..FakeStatus::default() }, "/health");
    ill(no_space(), "/health", "ALARM NOSPACE");
    healthy(no_space(), "/health?exclude=NOSPACE&exclude=nothing");
    let both = FakeStatus { alarms: vec![Alarm::NoSpace, Alarm::Corrupt], ..FakeStatus::default() };
    ill(both, "/health?exclude=NOSPACE", "ALARM CORRUPT");
    let headless = || FakeStatus { no_leader: true, ..FakeStatus::default() };
    ill(headless(), "/health", "RAFT NO LEADER");
    ill(headless(), "/health?serializable=1", "RAFT NO LEADER");
    healthy(headless(), "/health?serializable=true");
    let failing = FakeStatus { failing: true, ..FakeStatus::default() };
    ill(failing, "/health", "RANGE ERROR:etcdserver: \\\"x\\\"");
    let silent = FakeStatus { silent: true, ..FakeStatus::default() };
    ill(silent, "/health", "RANGE ERROR:etcdserver: request timed out");
}

/// `/livez` and `/readyz` report each failed check and honour `verbose` and `exclude`.
#[test]
fn check_table() {
    let response = get(Port::Client, FakeStatus::default(), "/readyz?verbose");
    let all = "[+]data_corruption ok\n[+]serializable_read ok\n\
         [+]linearizable_read ok\n[+]non_learner ok\nok\n";
    assert_eq!(status_and_body(&response), (200, all));
    assert!(response.contains("X-Content-Type-Options: nosniff"));
    assert_eq!(
        status_and_body(&get(Port::Client, FakeStatus::default(), "/readyz")),
        (200, "ok\n")
    );
    let corrupt = || FakeStatus { alarms: vec![Alarm::Corrupt], ..FakeStatus::default() };
    let failed = "[-]data_corruption failed: alarm activated: CORRUPT\n\n";
    let response = get(Port::Client, corrupt(), "/readyz/data_corruption");
    assert_eq!(status_and_body(&response), (503, failed));
    assert_eq!(status_and_body(&get(Port::Client, corrupt(), "/livez")), (200, "ok\n"));
    let response = get(Port::Client, corrupt(), "/readyz?exclude=data_corruption");
    assert_eq!(status_and_body(&response), (200, "ok\n"));
    let learner = FakeStatus { learner: true, ..FakeStatus::default() };
    let response = get(Port::Client, learner, "/readyz/non_learner");
    assert_eq!(
        status_and_body(&response),
        (503, "[-]non_learner failed: not supported for learner\n\n")
    );
    let silent = FakeStatus { silent: true, ..FakeStatus::default() };
    let response = get(Port::Client, silent, "/readyz/linearizable_read?allowlist=x");
    let failed = "[-]linearizable_read failed: etcdserver: request timed out\n\n";
    assert_eq!(status_and_body(&response), (503, failed));
    let no_space = FakeStatus { alarms: vec![Alarm::NoSpace], ..FakeStatus::default() };
    assert_eq!(status_and_body(&get(Port::Client, no_space, "/readyz")), (200, "ok\n"));
}

/// Another keyspace of the process fails `/readyz` and nothing else.
#[test]
fn readyz_covers_the_other_keyspaces() {
    let behind = || FakeStatus { keyspaces: Some(Err("behind".into())), ..FakeStatus::default() };
    let response = get(Port::Metrics, behind(), "/readyz");
    let (status, body) = status_and_body(&response);
    assert!(status == 503 && body.ends_with("ok\n[-]keyspaces failed: behind\n\n"), "{response}");
    for path in ["/readyz?exclude=keyspaces", "/livez", "/health"] {
        assert_eq!(status_and_body(&get(Port::Metrics, behind(), path)).0, 200, "{path}");
    }
    let response = get(Port::Client, FakeStatus::default(), "/readyz/keyspaces");
    assert_eq!(status_and_body(&response).0, 404);
}

/// A wrong method gets 405 with `Allow`, `HEAD` gets no body, and the client port accepts
/// `OPTIONS`.
#[test]
fn methods() {
    for path in ["/health", "/livez", "/version", "/debug/vars"] {
        let response = send_request(Port::Client, FakeStatus::default(), "POST", path);
        assert_eq!(status_and_body(&response), (405, "Method Not Allowed\n"), "{path}");
        assert!(response.contains("Allow: GET\r\n"));
        let response = send_request(Port::Client, FakeStatus::default(), "HEAD", path);
        assert_eq!(status_and_body(&response), (405, ""));
        assert!(response.contains("Content-Length: 19\r\n"));
    }
    let response = send_request(Port::Client, FakeStatus::default(), "OPTIONS", "/health");
    assert_eq!(status_and_body(&response), (200, ""));
    assert_eq!(
        status_and_body(&send_request(Port::Client, FakeStatus::default(), "PUT", "/metrics")).0,
        200
    );
    let gateway = send_request(Port::Client, FakeStatus::default(), "POST", "/v3/kv/put");
    assert_eq!(status_and_body(&gateway), (200, "{}"));
    let response = get(Port::Client, FakeStatus::default(), "/v3/kv/put");
    assert_eq!(status_and_body(&response).1, "{\"code\":12, \"message\":\"Method Not Allowed\"}");
}

/// `/version`, `/members` and `/debug/vars` have etcd's formats.
#[test]
fn bodies() {
    let version = "{\"etcdserver\":\"3.7.3\",\"etcdcluster\":\"3.7.0\",\"storage\":\"3.7.0\"}";
    assert_eq!(status_and_body(&get(Port::Client, FakeStatus::default(), "/version")).1, version);
    let early = FakeStatus { no_leader: true, ..FakeStatus::default() };
    let version =
        "{\"etcdserver\":\"3.7.3\",\"etcdcluster\":\"not_decided\",\"storage\":\"3.5.0\"}";
    assert_eq!(status_and_body(&get(Port::Peer, early, "/version")).1, version);
    let response = get(Port::Peer, FakeStatus::default(), "/members");
    let members = "[{\"id\":16,\"peerURLs\":[\"http://127.0.0.1:1\"],\"name\":\"n1\",\
         \"clientURLs\":[\"http://127.0.0.1:2\"]}]\n";
    assert_eq!(status_and_body(&response).1, members);
    assert!(response.contains("X-Etcd-Cluster-Id: abc\r\n"));
    let response = get(Port::Client, FakeStatus::default(), "/debug/vars");
    assert!(response.contains("{\n\"cmdline\": [\"etcd\"],\n\"file_descriptor_limit\": "));
    assert!(response.contains("\"raftState\":\"StateLeader\""));
    assert!(response.contains(r#""progress":{"10":{"match":4},"11":{"match":3}}"#));
}

/// `/metrics` is chunked, and compressed if the client accepts gzip.
#[test]
fn metrics_encoding() {
    let response = get(Port::Metrics, FakeStatus::default(), "/metrics");
    assert!(response.contains("Transfer-Encoding: chunked\r\n"));
    assert!(response.contains(&format!("Content-Type: {}\r\n", routes::METRICS_TYPE)));
    assert!(response.ends_with("\r\n0\r\n\r\n"));
    let fields = "Host: h\r\nConnection: close\r\nAccept-Encoding: br, gzip;q=0.5\r\n";
    let request = format!("GET /metrics HTTP/1.1\r\n{fields}\r\n");
    let response = exchange(Port::Metrics, FakeStatus::default(), policy(), &request);
    assert!(response.contains("Content-Encoding: gzip\r\n"));
    assert!(!response.contains("a_metric"));
}

/// An unlisted host gets 421, and an unlisted origin gets no CORS fields.
#[test]
fn hosts_and_origins() {
    let strict = || Policy {
        cors: vec!["http://a.b:80".to_owned()],
        host_whitelist: vec!["good".to_owned()],
        ..policy()
    };
    let call = |host: &str, origin: &str| {
        let fields = format!("Host: {host}\r\nOrigin: {origin}\r\nConnection: close\r\n");
        let request = format!("GET /health HTTP/1.1\r\n{fields}\r\n");
        exchange(Port::Client, FakeStatus::default(), strict(), &request)
    };
    let response = call("good:2379", "http://a.b:80");
    assert_eq!(status_and_body(&response).0, 200);
    assert!(response.contains("Access-Control-Allow-Origin: http://a.b:80\r\n"));
    let response = call("good", "http://x");
    assert!(status_and_body(&response).0 == 200 && !response.contains("Access-Control"));
    let response = call("127.0.0.1:1", "http://a.b:80");
    assert!(status_and_body(&response).0 == 421 && !response.contains("Access-Control"));
}

/// The gateway obeys the host whitelist, which does not apply with TLS, and can be turned off.
#[test]
fn gateway_policy() {
    let post = "POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n";
    let response = |policy| exchange(Port::Client, FakeStatus::default(), policy, post);
    let strict = Policy { host_whitelist: vec!["good".to_owned()], ..policy() };
    assert_eq!(status_and_body(&response(strict.clone())).0, 421);
    let (request, _) = crate::codec::http1::parse::take_head(&mut post.into()).unwrap().unwrap();
    assert!(matches!(strict.decide(&request, true), super::policy::Decision::Gateway(_)));
    let off = response(Policy { gateway: false, ..policy() });
    assert_eq!(status_and_body(&off), (404, "404 page not found\n"));
}

/// A non-canonical path is redirected, and escapes are decoded before routing.
#[test]
fn canonical_paths() {
    let get = |path: &str| get(Port::Client, FakeStatus::default(), path);
    assert_eq!(status_and_body(&get("/%68ealth")).0, 200);
    for path in ["//health?a=b", "/./health?a=b", "/x/../health?a=b"] {
        let response = get(path);
        assert!(response.contains("\r\nLocation: /health?a=b\r\n"), "{path}: {response}");
        let page = "<a href=\"/health?a=b\">Temporary Redirect</a>.\n\n";
        assert_eq!(status_and_body(&response), (307, page), "{path}");
    }
    assert!(get("//a%20b").contains("\r\nLocation: /a%20b\r\n"));
    assert_eq!(status_and_body(&get("/x/%2e%2e/health")).0, 404);
    let posted = send_request(Port::Client, FakeStatus::default(), "POST", "//health");
    assert!(status_and_body(&posted) == (307, "") && !posted.contains("Content-Type"));
    let about_the_server = send_request(Port::Client, FakeStatus::default(), "OPTIONS", "*");
    assert!(
        status_and_body(&about_the_server) == (200, "")
            && !about_the_server.contains("Access-Control")
    );
}

/// Pipelined requests get their responses in order, and a malformed request closes the connection.
#[test]
fn pipelining() {
    let one = "GET /version HTTP/1.1\r\nHost: h\r\n\r\n";
    let last = "GET /nope HTTP/1.0\r\n\r\n";
    let bytes = format!("{one}{one}{last}{one}");
    let response = exchange(Port::Client, FakeStatus::default(), policy(), &bytes);
    let statuses: Vec<&str> =
        response.match_indices("HTTP/1.").map(|(at, _)| &response[at..at + 12]).collect();
    assert_eq!(statuses, ["HTTP/1.1 200", "HTTP/1.1 200", "HTTP/1.0 404"]);
    let response = exchange(Port::Client, FakeStatus::default(), policy(), "FOO\r\n\r\n");
    let expected = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n\
         Connection: close\r\n\r\n400 Bad Request";
    assert_eq!(response, expected);
    let expects_continue = "POST /nope HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\
         Expect: 100-continue\r\n\r\n";
    let response = exchange(Port::Client, FakeStatus::default(), policy(), expects_continue);
    assert_eq!(response, "HTTP/1.1 100 Continue\r\n\r\n");
}
