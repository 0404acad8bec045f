//! With auth enabled, no method and no gateway route serves a caller without the right to it.
//!
//! Each method is called with a request that a user without roles must be refused, if it has such a
//! request. [`case`] lists who may call what independently of the server's method table, so a wrong
//! row in that table fails too.

use std::io::{Read, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::DynamicMessage;
use ringbolt_proto::etcdserverpb::WatchResponse;
use ringbolt_proto::method::{METHODS, Name};
use ringbolt_server::api::gateway::routes::ROUTES;
use ringbolt_server::limits::LEASE_ENTRIES_INLINE_MAX;
use serde_json::{Value, json};

use crate::support::{Call, Harness, Server, etcd, server_path};

const NO_USER: &str = "etcdserver: user name is empty";
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
const DENIED: &str = "etcdserver: permission denied";

/// The lowest kind of caller for whom a request is allowed.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Rank {
    Anyone,
    User,
    Root,
}

/// Who may make the request, and the request as JSON. A new method needs an arm here.
fn case(method: Name) -> (Rank, Value) {
    use Name as N;
    let encode = |text: &str| BASE64_STANDARD.encode(text);
    let (name, key) = (encode("guarded"), encode("guarded/1"));
    let leader = json!({"name": name, "key": key, "rev": 2, "lease": 1});
    let request = match method {
        N::HealthCheck | N::HealthWatch | N::HealthList | N::AuthStatus => {
            return (Rank::Anyone, json!({}));
        }
        N::Authenticate => return (Rank::Anyone, json!({"name": "root", "password": "wrong"})),
        N::MemberList | N::Status => return (Rank::User, json!({})),
        // This lease exists already, so the grant changes nothing even for a caller who is allowed
        // to make it.
        N::LeaseGrant => return (Rank::User, json!({"ID": 1, "TTL": 600})),
        N::Range | N::RangeStream | N::Put | N::DeleteRange | N::Unlock => json!({"key": key}),
        N::Txn => {
            json!({"success": [{"request_txn": {"failure": [{"request_put": {"key": key}}]}}]})
        }
        N::Compact => json!({"revision": 2}),
        N::Watch => json!({"create_request": {"key": key, "start_revision": 2}}),
        N::LeaseRevoke | N::LeaseKeepAlive => json!({"ID": 1}),
        N::LeaseTimeToLive => json!({"ID": 1, "keys": true}),
        N::MemberAdd => json!({"peerURLs": ["unix://new.sock"], "isLearner": true}),
        N::MemberRemove | N::MemberPromote => json!({"ID": 7}),
        N::MemberUpdate => json!({"ID": 7, "peerURLs": ["unix://moved.sock"]}),
        N::Alarm => json!({"action": "ACTIVATE", "memberID": 7, "alarm": "NOSPACE"}),
        N::MoveLeader => json!({"targetID": 7}),
        N::Downgrade => json!({"action": "VALIDATE", "version": "3.6"}),
        N::LeaseLeases | N::Defragment | N::Hash | N::HashKV | N::Snapshot => json!({}),
        N::BackupFull => json!({"takes_patches": true}),
        N::BackupLog | N::MixedFinish => json!({}),
        N::ActivityTop => json!({"interval_ms": 100, "depth": 2}),
        N::AuthEnable | N::AuthDisable | N::UserList | N::RoleList => json!({}),
        N::UserAdd => json!({"name": "new", "password": "new"}),
        N::UserGet | N::UserDelete => json!({"name": "other"}),
        N::UserChangePassword => json!({"name": "other", "password": "new"}),
        N::UserGrantRole => json!({"user": "user", "role": "root"}),
        N::UserRevokeRole => json!({"name": "other", "role": "role"}),
        N::RoleAdd => json!({"name": "new"}),
        N::RoleGet | N::RoleDelete => json!({"role": "role"}),
        N::RoleGrantPermission => json!({"name": "role", "perm": {"key": name}}),
        N::RoleRevokePermission => json!({"role": "role", "key": key}),
        N::Lock | N::ElectionCampaign => json!({"name": name, "lease": 2}),
        N::ElectionLeader | N::ElectionObserve => json!({"name": name}),
        N::ElectionProclaim => json!({"leader": leader, "value": name}),
        N::ElectionResign => json!({"leader": leader}),
    };
    (Rank::Root, request)
}

/// Sends an HTTP request, and reads until `parse` accepts the response or the server closes.
fn http<T>(server: &Server, request: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
    let (mut socket, mut response) = (server.connect(), String::new());
    socket.write_all(request.as_bytes()).expect("the server reads");
    loop {
        let mut buffer = [0; 4096];
        let size = socket.read(&mut buffer).expect("a response");
        response.push_str(std::str::from_utf8(&buffer[..size]).expect("ASCII"));
        match parse(&response) {
            None if size > 0 => {}
            parsed => return parsed,
        }
    }
}

/// The first message of a gateway call, or else the text of its error, which is empty if it ended
/// without either.
pub fn post(
    server: &Server,
    path: &str,
    token: Option<&str>,
    body: &Value,
) -> Result<Value, String> {
    let token = token.map_or(String::new(), |token| format!("Authorization: {token}\r\n"));
    let body = body.to_string();
    let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{token}");
    let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    let first_value = |response: &str| {
        let json = serde_json::Deserializer::from_str(&response[response.find('{')?..]);
        json.into_iter::<Value>().next()?.ok()
    };
    let value = http(server, &request, first_value).ok_or_else(String::new)?;
    let errors = ["/message", "/error/message", "/result/cancel_reason"];
    match errors.into_iter().find_map(|pointer| value.pointer(pointer)?.as_str()) {
        Some(text) => Err(text.to_owned()),
        None => Ok(value),
    }
}

/// Makes the method's request over gRPC. Errors are as those of [`post`].
fn call(server: &Server, method: Name, token: Option<&str>) -> Result<(), String> {
    let with_same_request = if method == Name::RangeStream { Name::Range } else { method };
    let message = match ROUTES.iter().find(|route| route.method().name == with_same_request) {
        Some(route) => DynamicMessage::deserialize(route.request(), case(method).1)
            .expect("a valid request")
            .encode_to_vec(),
        None => Vec::new(),
    };
    let response = Call::start(server.connect(), method, token, &message).response()?;
    match WatchResponse::decode(response) {
        Ok(watch) if method == Name::Watch && watch.canceled => Err(watch.cancel_reason),
        _ => Ok(()),
    }
}

/// The outcomes of the method's request over gRPC and over each of its routes. Each is made twice,
/// because consecutive connections go to different shards.
fn attempts(server: &Server, method: Name, token: Option<&str>) -> Vec<Result<(), String>> {
    let mut outcomes = vec![call(server, method, token), call(server, method, token)];
    for route in ROUTES.iter().filter(|route| route.method().name == method) {
        outcomes.extend([0, 1].map(|_| post(server, route.path, token, &case(method).1).map(drop)));
    }
    outcomes
}

/// Creates what the requests refer to, and returns the tokens of `root` and of `user`.
fn prepare(server: &Server) -> [String; 2] {
    let key = &case(Name::Put).1["key"];
    for (path, request) in [
        ("lease/grant", json!({"ID": 1, "TTL": 600})),
        ("lease/grant", json!({"ID": 2, "TTL": 600})),
        ("kv/put", json!({"key": key, "lease": 1})),
        ("auth/user/add", json!({"name": "root", "password": "root"})),
        ("auth/user/add", json!({"name": "user", "password": "user"})),
        ("auth/user/add", json!({"name": "other", "password": "other"})),
        ("auth/role/add", json!({"name": "role"})),
        ("auth/role/grant", json!({"name": "role", "perm": {"key": key}})),
        ("auth/user/grant", json!({"user": "other", "role": "role"})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/enable", json!({})),
    ] {
        post(server, path, None, &request).expect(path);
    }
    ["root", "user"].map(|name| log_in(server, name, name).expect("a login"))
}

/// What root sees of the key history, the leases, the members, the alarms and the auth store.
fn contents(server: &Server, root: &str) -> [Value; 5] {
    [
        "maintenance/hashkv",
        "lease/leases",
        "cluster/member/list",
        "maintenance/alarm",
        "auth/status",
    ]
    .map(|path| post(server, path, Some(root), &json!({})).expect(path))
}

fn raft_index(server: &Server, root: &str) -> Value {
    let status = post(server, "maintenance/status", Some(root), &json!({})).expect("a status");
    status.get("raftIndex").expect("an index").clone()
}

/// Asserts that a caller of `rank` gets `refusal` for exactly the requests above that rank.
fn walk(server: &Server, token: Option<&str>, rank: Rank, refusal: &str) {
    for method in METHODS.iter().map(|method| method.name) {
        for outcome in attempts(server, method, token) {
            let is_refused = outcome.as_ref().is_err_and(|text| {
                // As in etcd, a refused `Observe` ends without a message and without an error.
                text.ends_with(refusal) || (method == Name::ElectionObserve && text.is_empty())
            });
            // Even `AuthStatus`, which needs no token, reports an invalid one.
            let is_reported = method == Name::AuthStatus && refusal == INVALID_TOKEN;
            let must_be_refused = case(method).0 > rank || is_reported;
            assert_eq!(is_refused, must_be_refused, "{method:?}, {refusal:?}: {outcome:?}");
        }
    }
}

fn check_access(server: &Server) {
    let [root, user] = prepare(server);
    let (before, index) = (contents(server, &root), raft_index(server, &root));
    // One character differs from root's token, in the secret or in the signature.
    let at = root.len() - root.len() / 4;
    let other = if root.as_bytes()[at] == b'a' { "b" } else { "a" };
    let forged = [&root[..at], other, &root[at + 1..]].concat();
    walk(server, None, Rank::Anyone, NO_USER);
    walk(server, Some(&forged), Rank::Anyone, INVALID_TOKEN);
    assert_eq!(raft_index(server, &root), index, "a stranger has written to the log");
    walk(server, Some(&user), Rank::User, DENIED);
    assert_eq!(contents(server, &root), before);

    // The same requests pass for root, so they were refused only because of the caller. Observe
    // goes first and AuthDisable last, so that Observe does not wait for a leader, Lock does not
    // wait for the holder, and auth stays enabled.
    let mut methods: Vec<Name> = METHODS.iter().map(|method| method.name).collect();
    methods.sort_by_key(|name| (*name != Name::ElectionObserve, *name == Name::AuthDisable));
    for method in methods {
        let token = log_in(server, "root", "root").expect("a login");
        if let Err(text) = call(server, method, Some(&token)) {
            let refusals = [NO_USER, INVALID_TOKEN, DENIED];
            assert!(!text.is_empty() && !refusals.contains(&&*text), "{method:?}: {text}");
        }
    }
}

/// All connections are on the keyspace's home shard. The tokens are simple ones.
#[test]
fn access_is_denied_on_the_home_shard() {
    let harness = Harness::new("access-home");
    check_access(&harness.start(&["--shards=1", "--bcrypt-cost=4"]));
}

/// Every second connection is on another shard, which relays its calls. The tokens are JWTs.
#[test]
fn access_is_denied_through_the_relay() {
    let harness = Harness::new("access-relay");
    harness.shell("head -c 32 /dev/urandom | od -An -tx1 > secret");
    let jwt = "--auth-token=jwt,sign-method=HS256,priv-key=secret";
    let server = harness.start(&["--shards=2", "--home-connections=0", "--bcrypt-cost=4", jwt]);
    let _idle = [server.connect(), server.connect()];
    let relayed = |metrics: &str| {
        let (_, rest) = metrics.split_once("ringbolt_connections{place=\"other shards\"} ")?;
        rest.split_once('\n')?.0.parse::<u32>().ok()
    };
    assert!(http(&server, "GET /metrics HTTP/1.0\r\n\r\n", relayed) > Some(0));
    check_access(&server);
}

/// Listing the leases is denied if any has a key that the user may not read. The only such key is
/// on the lease that expires last, which is checked only in the second time slice.
#[test]
fn a_long_list_of_leases_is_checked_to_its_end() {
    let harness = Harness::new("access-leases");
    let server = harness.start(&["--bcrypt-cost=4", "--unsafe-no-fsync"]);
    for _ in 0..LEASE_ENTRIES_INLINE_MAX {
        post(&server, "lease/grant", None, &json!({"TTL": 500})).expect("granted");
    }
    let [root, user] = prepare(&server);
    let list = || post(&server, "lease/leases", Some(&user), &json!({}));
    assert_eq!(list(), Err(DENIED.to_owned()));
    post(&server, "lease/revoke", Some(&root), &json!({"ID": 1})).expect("revoked");
    let count = list().expect("permitted")["leases"].as_array().map(Vec::len);
    assert_eq!(count, Some(LEASE_ENTRIES_INLINE_MAX + 1));
}

fn log_in(server: &Server, name: &str, password: &str) -> Result<String, String> {
    let login = json!({"name": name, "password": password});
    let response = post(server, "auth/authenticate", None, &login)?;
    Ok(response["token"].as_str().expect("a token").to_owned())
}

/// A JWT outlives a restart. One that has become invalid stays so when its user is added again, and
/// when a restore takes the auth revision back to the one in the token.
#[test]
fn an_invalid_jwt_does_not_come_back() {
    let harness = Harness::new("access-jwt");
    harness.shell("head -c 32 /dev/urandom | od -An -tx1 > secret");
    let flags = ["--bcrypt-cost=4", "--auth-token=jwt,sign-method=HS256,priv-key=secret"];
    let ringbolt = |line: &str| harness.shell(&format!("{} {line}", server_path()));
    let mut server = harness.start(&flags);
    let [root, user] = prepare(&server);
    server.terminate();
    ringbolt("snapshot save --data-dir data saved.db");
    server = harness.start(&flags);
    assert_eq!(call(&server, Name::Range, Some(&root)), Ok(()));
    for (path, request) in [
        ("auth/user/delete", json!({"name": "user"})),
        ("auth/user/add", json!({"name": "user", "password": "another"})),
        ("auth/user/grant", json!({"user": "user", "role": "root"})),
    ] {
        post(&server, path, Some(&root), &request).expect(path);
    }
    let of_namesake = call(&server, Name::UserList, Some(&user));
    server.terminate();
    harness.shell("rm -r data");
    ringbolt("snapshot restore saved.db --data-dir data");
    server = harness.start(&flags);
    let after_restore = call(&server, Name::Range, Some(&root));
    let expected = ["etcdserver: revision of auth store is old", INVALID_TOKEN];
    assert_eq!([of_namesake, after_restore], expected.map(|text| Err(text.to_owned())));
    assert_eq!(call(&server, Name::Range, Some(&log_in(&server, "root", "root").unwrap())), Ok(()));
}

/// Each kind of failed login is logged, without the password, and without the name unless it is
/// that of a user.
#[test]
fn every_failed_login_is_logged() {
    let harness = Harness::new("access-logins");
    let mut server = harness.start(&["--bcrypt-cost=4", "--fsync=memory"]);
    let app = json!({"name": "app", "options": {"no_password": true}});
    post(&server, "auth/user/add", None, &app).expect("a user");
    prepare(&server);
    for name in ["root", "app", "hunter2"] {
        log_in(&server, name, "hunter2").expect_err(name);
    }
    server.terminate();
    let lines: Vec<&Value> = server.lines("authentication failed").collect();
    let names: Vec<_> = lines.iter().map(|line| line["user-name"].as_str()).collect();
    assert_eq!(names, [Some("root"), Some("app"), None]);
    assert!(lines.iter().all(|line| !line.to_string().contains("hunter2")), "{lines:?}");
}

/// A store in memory mode loses its users at a restart. Every start logs that until auth is enabled
/// again. A store whose auth was off logs nothing.
#[test]
fn a_memory_store_reports_that_it_has_lost_its_users() {
    const LOST: &str = "authentication is disabled and every client has full access: this store \
                        has lost its users and roles, because it runs with --fsync=memory";
    let harness = Harness::new("access-memory");
    let start = |is_reported: bool| {
        let server = harness.start(&["--bcrypt-cost=4", "--fsync=memory"]);
        let level = server.line(LOST).map(|line| line["level"].clone());
        assert_eq!(level, is_reported.then(|| json!("error")));
        server
    };
    drop(start(false));
    prepare(&start(false));
    drop(start(true));
    let server = start(true);
    let [root, _] = prepare(&server);
    post(&server, "auth/disable", Some(&root), &json!({})).expect("root may");
    drop(server);
    start(false);
}

/// The learner never starts, so a promotion that is allowed fails with 412.
#[test]
fn the_peer_port_of_a_mixed_leader_promotes_only_for_root() {
    let harness = Harness::new("peer-promotion");
    etcd::with_learner(&harness);
    let mut server = harness.start(&["--bcrypt-cost=4"]);
    let list = post(&server, "cluster/member/list", None, &json!({})).unwrap();
    let learner = list["members"].as_array().unwrap().iter().find(|it| it["isLearner"] == true);
    let id = learner.unwrap()["ID"].as_str().unwrap();
    let [root, user] = prepare(&server);
    server.select_socket("p.sock");
    for (token, status) in [("", "500"), ("wrong.1", "500"), (&user, "500"), (&root, "412")] {
        let request =
            format!("POST /members/promote/{id} HTTP/1.1\r\nAuthorization: {token}\r\n\r\n");
        let found = http(&server, &request, |response| response.get(9..12).map(str::to_owned));
        assert_eq!(found.as_deref(), Some(status), "{token}");
    }
}
