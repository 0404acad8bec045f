//! All members lose power, and only one comes back. An administrator must be able to save its store
//! through the API, and it must serve as usual when the others return after all.

use std::thread;
use std::time::Duration;

use prost::Message;
use ringbolt_proto::etcdserverpb::AuthenticateRequest;
use ringbolt_proto::method::Name;
use serde_json::json;

use crate::access::post;
use crate::gone::{get, log_in, save};
use crate::streams::watch_request;
use crate::support::cluster::{flags, harnesses, start_all_with, start_with};
use crate::support::{Call, Harness, READY};

const RESCUE: &str = "no leader since the start; serving only snapshots, status and logins";
const REFUSED: &str = "there is no connection available";

#[test]
fn a_restarted_survivor_serves_its_snapshot_to_root_and_later_rejoins() {
    let jwt = "--auth-token=jwt,sign-method=HS256,priv-key=secret";
    let all = &harnesses("survivor");
    all.iter().for_each(|harness| harness.shell("echo a shared secret >secret"));
    let servers = start_all_with(all, &[jwt]);
    servers[0].put("key", "kept");
    for (path, request) in [
        ("auth/user/add", json!({"name": "root", "password": "secret"})),
        ("auth/user/add", json!({"name": "app", "password": "other"})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/enable", json!({})),
    ] {
        post(&servers[0], path, None, &request).expect(path);
    }
    // No later entry records that auth is enabled, so the idle member must do that by itself.
    thread::sleep(Duration::from_secs(3));
    drop(servers);

    let flags = flags(all, 0);
    let flags = Vec::from_iter(flags.iter().map(String::as_str).chain([jwt]));
    let mut server = all[0].spawn(&flags);
    assert!(server.read_while(RESCUE, |it| it.count(RESCUE) < 2), "one line for each keyspace");
    assert!(get(&server, "/livez").contains(" 200 ") && get(&server, "/readyz").contains(" 503 "));

    let refusal = |token| save(&server, token).err().unwrap_or_default();
    assert_eq!(refusal(None), "etcdserver: user name is empty");
    // The cluster may be healthy, so no login may fail in a way that makes its client give up.
    assert!(log_in(&server, "wrong").unwrap_err().contains("use another member"));
    let login = AuthenticateRequest { name: "newer".into(), password: "secret".into() };
    let unknown = Call::start(server.connect(), Name::Authenticate, None, &login.encode_to_vec());
    assert_eq!(unknown.response().unwrap_err(), REFUSED);
    let login = AuthenticateRequest { name: "root".into(), ..login };
    let (login, leader) = (login.encode_to_vec(), Some(("hasleader", "true")));
    let for_watch = Call::with_metadata(server.connect(), Name::Authenticate, leader, &login);
    assert_eq!(for_watch.response().unwrap_err(), REFUSED);
    let app = json!({"name": "app", "password": "other"});
    let app = post(&server, "auth/authenticate", None, &app).expect("a login");
    assert_eq!(refusal(app["token"].as_str()), "etcdserver: permission denied");
    let token = log_in(&server, "secret").expect("a login");
    let snapshot = save(&server, Some(&token)).expect("a snapshot");
    let status = post(&server, "maintenance/status", Some(&token), &json!({})).expect("a status");
    assert_eq!(status["errors"], json!(["etcdserver: no leader"]));
    let read = json!({"key": "a2V5", "serializable": true});
    assert_eq!(post(&server, "kv/range", Some(&token), &read).unwrap_err(), REFUSED);
    let others = [Name::Put, Name::Watch, Name::MemberList, Name::UserList, Name::BackupFull];
    for call in others.map(|name| Call::start(server.connect(), name, Some(&token), &[])) {
        assert_eq!(call.response().unwrap_err(), REFUSED);
    }

    let restored = Harness::new("rescued");
    std::fs::write(restored.path.join("rescue.db"), snapshot).expect("a file");
    restored.shell("ringbolt snapshot restore rescue.db --data-dir data");
    let restored = restored.start(&[]);
    let other = start_with(all, 1, &[jwt]);
    assert!(server.read_until(READY));
    for server in [&restored, &server, &other] {
        assert!(post(server, "kv/range", Some(&token), &read).is_err(), "the token was local");
        let watch = Call::start(server.connect(), Name::Watch, Some(&token), &watch_request());
        assert!(watch.response().is_err(), "the stream ends, so that its client logs in again");
        let token = log_in(server, "secret").expect("a login");
        let found = post(server, "kv/range", Some(&token), &read).expect("a read");
        assert_eq!(found["kvs"][0]["value"], "a2VwdA==");
        post(server, "kv/put", Some(&token), &json!({"key": "Yg=="})).expect("a write");
    }
}
