//! Tests the calls that stay open: they must end when their user loses the permission or their
//! member falls out, and must go on otherwise.

use std::io::{Read, Write};
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use ringbolt_proto::etcdserverpb::{
    LeaseGrantRequest, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
    WatchResponse, watch_request::RequestUnion,
};
use ringbolt_proto::method::Name;
use ringbolt_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use ringbolt_proto::v3lockpb::LockRequest;
use serde_json::{Value, json};

use crate::access::post;
use crate::support::{Call, Harness, Server};

const KEY: &str = "app/password";

pub(crate) fn watch_request() -> Vec<u8> {
    let create = WatchCreateRequest { key: KEY.into(), ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }.encode_to_vec()
}

fn watch(server: &Server, token: Option<&str>) -> Call {
    let mut call = Call::start(server.connect(), Name::Watch, token, &watch_request());
    let created = WatchResponse::decode(call.next_response().expect("a response")).expect("valid");
    assert!(created.created && !created.canceled, "{created:?}");
    call
}

/// The number of events in the next response, or the text with which the stream ends.
fn next_events(call: &mut Call) -> Result<usize, String> {
    Ok(WatchResponse::decode(call.next_response()?).expect("valid").events.len())
}

fn log_in(server: &Server, name: &str) -> String {
    let request = json!({"name": name, "password": name});
    let response = post(server, "auth/authenticate", None, &request).expect("a login");
    response["token"].as_str().expect("a token").to_owned()
}

/// Makes the calls as root, who logs in for each because a change of users outdates a JWT.
fn as_root(server: &Server, calls: &[(&str, Value)]) {
    for (path, request) in calls {
        post(server, path, Some(&log_in(server, "root")), request).expect(path);
    }
}

fn put() -> (&'static str, Value) {
    ("kv/put", json!({"key": BASE64_STANDARD.encode(KEY)}))
}

/// The calls that add the user `name`, who may read [`KEY`] through a role of the same name.
fn add_reader(name: &str) -> [(&'static str, Value); 4] {
    [
        ("auth/user/add", json!({"name": name, "password": name})),
        ("auth/role/add", json!({"name": name})),
        ("auth/role/grant", json!({"name": name, "perm": {"key": put().1["key"]}})),
        ("auth/user/grant", json!({"user": name, "role": name})),
    ]
}

fn enable_auth(server: &Server) {
    for (path, request) in [
        ("auth/user/add", json!({"name": "root", "password": "root"})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/enable", json!({})),
    ] {
        post(server, path, None, &request).expect(path);
    }
}

#[test]
fn a_watch_gets_no_event_after_its_user_has_lost_access() {
    let harness = Harness::new("revoked");
    let server = harness.start(&["--bcrypt-cost=4"]);
    let mut anonymous = watch(&server, None);
    enable_auth(&server);
    as_root(&server, &[put()]);
    assert_eq!(next_events(&mut anonymous), Err("etcdserver: user name is empty".to_owned()));

    let (denied, invalid) = ("etcdserver: permission denied", "etcdserver: invalid auth token");
    let delete = |name| ("auth/user/delete", json!({"name": name}));
    let [add, _, _, grant] = add_reader("f");
    for (name, changes, error) in [
        ("a", vec![("auth/role/revoke", json!({"role": "a", "key": put().1["key"]}))], denied),
        ("b", vec![("auth/user/revoke", json!({"name": "b", "role": "b"}))], denied),
        ("c", vec![("auth/role/delete", json!({"role": "c"}))], denied),
        ("d", vec![delete("d")], invalid),
        ("e", vec![("auth/user/changepw", json!({"name": "e", "password": "new"}))], invalid),
        ("f", vec![delete("f"), add, grant], invalid),
    ] {
        as_root(&server, &add_reader(name));
        let mut call = watch(&server, Some(&log_in(&server, name)));
        as_root(&server, &[put()]);
        assert_eq!(next_events(&mut call), Ok(1));
        as_root(&server, &changes);
        as_root(&server, &[put()]);
        assert_eq!(next_events(&mut call), Err(error.to_owned()), "{changes:?}");
    }
}

/// Any change of users outdates a JWT, so this watch has no valid token left.
#[test]
fn a_watch_outlives_its_token_and_changes_to_other_users() {
    let harness = Harness::new("outlived");
    harness.shell("echo a secret of at least thirty-two bytes >key");
    let server =
        harness.start(&["--bcrypt-cost=4", "--auth-token=jwt,sign-method=HS256,priv-key=key"]);
    enable_auth(&server);
    as_root(&server, &add_reader("app"));
    let token = log_in(&server, "app");
    let mut call = watch(&server, Some(&token));
    for other in ["one", "two"] {
        as_root(&server, &add_reader(other));
        as_root(&server, &[put()]);
        assert!(post(&server, "kv/range", Some(&token), &put().1).is_err());
        assert_eq!(next_events(&mut call), Ok(1));
    }
}

/// A deleted directory is the one way to fall out that needs no root. The engine's tests and the
/// suite `cluster` cover full and hung disks.
#[test]
fn a_member_that_has_fallen_out_ends_and_refuses_the_calls_that_wait() {
    let harness = Harness::new("fallen-out");
    let server = harness.start(&["--shards=2", "--home-connections=0"]);
    let campaign = |lease| CampaignRequest { name: "n".into(), lease, ..Default::default() };
    (1..=3).for_each(|id| server.call(Name::LeaseGrant, &LeaseGrantRequest { ttl: 600, id }));
    server.call::<()>(Name::ElectionCampaign, &campaign(1));
    let requests = [
        (Name::Watch, watch_request()),
        (Name::ElectionObserve, LeaderRequest { name: "n".into() }.encode_to_vec()),
        (Name::Lock, LockRequest { name: "n".into(), lease: 2 }.encode_to_vec()),
        (Name::ElectionCampaign, campaign(3).encode_to_vec()),
    ];
    let start =
        |(name, request): &(Name, Vec<u8>)| Call::start(server.connect(), *name, None, request);
    let mut open = requests.each_ref().map(start);
    open[..2].iter_mut().for_each(|call| drop(call.next_response().expect("a first response")));
    let queue = RangeRequest { key: "n/".into(), range_end: "n0".into(), ..Default::default() };
    while server.call::<RangeResponse>(Name::Range, &queue).count < 3 {
        thread::sleep(Duration::from_millis(10));
    }
    harness.shell("until rm -rf data/member; do :; done");
    let is_sent_away = |call: Call| call.response().is_err_and(|it| it.contains("another member"));
    assert_eq!(open.map(is_sent_away), [true; 4]);
    assert_eq!(requests.each_ref().map(start).map(is_sent_away), [true; 4]);
}

/// A script that follows a stream of the gateway can tell a stop from a broken network.
#[test]
fn a_stop_ends_the_streams_of_the_gateway_with_an_error() {
    const ERROR: &str = r#"{"error":{"code":14,"message":"etcdserver: server stopped"}}"#;
    const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;
    let harness = Harness::new("gateway-stop");
    let mut server = harness.start(&[]);
    post(&server, "lease/grant", None, &json!({"ID": 1, "TTL": 60})).expect("a lease");
    post(&server, "election/campaign", None, &json!({"name": "YQ==", "lease": 1})).expect("won");
    let open = |request: &[u8]| {
        let (mut socket, mut received) = (server.connect(), Vec::new());
        socket.write_all(request).expect("the server reads");
        while !received.ends_with(b"result") {
            let mut byte = [0];
            socket.read_exact(&mut byte).expect("a first message");
            received.extend(byte);
        }
        socket
    };
    // The request's last chunk is left out, so that the stream stays open in both directions.
    let chunked = |path: &str, body: &str| {
        let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked");
        let request = format!("{head}\r\n\r\n{:x}\r\n{body}\r\n", body.len());
        (open(request.as_bytes()), format!("{ERROR}\n\r\n0\r\n\r\n").into_bytes())
    };
    let upgrade = "GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\n\
        Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
        Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
    let frame_head = [0x81, 0x80 | u8::try_from(WATCH.len()).unwrap(), 0, 0, 0, 0];
    let websocket = open(&[upgrade.as_bytes(), &frame_head, WATCH.as_bytes()].concat());
    let going_away = [0x88, 2, 0x03, 0xe9];
    let streams = [
        chunked("watch", WATCH),
        chunked("lease/keepalive", r#"{"ID":1}"#),
        chunked("election/observe", r#"{"name":"YQ=="}"#),
        (websocket, [ERROR.as_bytes(), &going_away].concat()),
    ];
    server.terminate();
    for (mut socket, end) in streams {
        let mut rest = Vec::new();
        socket.read_to_end(&mut rest).expect("the connection is closed in order");
        assert!(rest.ends_with(&end), "{}", rest.escape_ascii());
    }
}
