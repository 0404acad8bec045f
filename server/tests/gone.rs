//! `member/` is deleted under a running server with password authentication. The server must refuse
//! writes, stay alive, let root save a snapshot, and leave the restored directory alone. If the
//! directory was only moved and comes back, the server must resume.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use prost::Message;
use ringbolt_proto::etcdserverpb::SnapshotResponse;
use ringbolt_proto::method::Name;
use rustix::process::Signal;
use serde_json::json;

use crate::access::post;
use crate::support::{Call, Harness, Server};

const GONE: &str = "the data directory was deleted or moved; this member takes no more writes";

pub(crate) fn get(server: &Server, path: &str) -> String {
    let (mut socket, mut text) = (server.connect(), String::new());
    write!(socket, "GET {path} HTTP/1.0\r\n\r\n").expect("the server reads");
    socket.read_to_string(&mut text).expect("the server responds");
    text
}

pub(crate) fn log_in(server: &Server, password: &str) -> Result<String, String> {
    let request = json!({"name": "root", "password": password});
    let response = post(server, "auth/authenticate", None, &request)?;
    Ok(response["token"].as_str().expect("a token").to_owned())
}

pub(crate) fn save(server: &Server, token: Option<&str>) -> Result<Vec<u8>, String> {
    download(server.connect(), token)
}

pub(crate) fn download(from: UnixStream, token: Option<&str>) -> Result<Vec<u8>, String> {
    let (mut call, mut file) = (Call::start(from, Name::Snapshot, token, &[]), vec![]);
    loop {
        match call.next_response() {
            Ok(message) => file.extend(SnapshotResponse::decode(message).expect("a part").blob),
            Err(status) if status.is_empty() => return Ok(file),
            Err(status) => return Err(status),
        }
    }
}

#[test]
fn a_server_without_its_directory_can_be_saved_and_changes_no_file() {
    let harness = Harness::new("gone");
    let sockets = "--listen-client-urls=unix://c.sock,unix://data/own.sock";
    harness.shell("mkdir -m 700 data");
    let mut server = harness.start(&["--bcrypt-cost=4", sockets]);
    server.put("a", "1");
    for (path, request) in [
        ("auth/user/add", json!({"name": "root", "password": "secret"})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/enable", json!({})),
    ] {
        post(&server, path, None, &request).expect(path);
    }
    harness.shell("until rm -rf data/member; do :; done");
    assert!(server.read_until(GONE), "it has ended");
    let line = server.line(GONE).expect("it was read");
    assert!(line["advice"].as_str().is_some_and(|it| it.contains("snapshot save")), "{line}");

    assert!(get(&server, "/livez").contains(" 200 "));
    let ready = get(&server, "/readyz");
    assert!(ready.contains(" 503 ") && ready.contains("deleted or moved"), "{ready}");
    assert!(server.metrics().contains("\nringbolt_directory_gone 1\n"));
    assert!(log_in(&server, "wrong").is_err() && save(&server, None).is_err());
    let token = log_in(&server, "secret").expect("a login");
    let refusal = post(&server, "kv/put", Some(&token), &json!({"key": "Yg=="})).unwrap_err();
    assert!(refusal.contains("deleted or moved"), "{refusal}");
    let snapshot = save(&server, Some(&token)).expect("a snapshot");
    std::fs::write(harness.path.join("rescue.db"), snapshot).expect("a file");

    harness.shell("ringbolt snapshot restore rescue.db --data-dir new && mv new/member data/");
    let restored = harness.tree();
    server.terminate();
    assert_eq!(harness.tree(), restored);
    let server = harness.start(&[]);
    let token = log_in(&server, "secret").expect("a login");
    let found = post(&server, "kv/range", Some(&token), &json!({"key": "YQ=="})).expect("a read");
    assert_eq!(found["kvs"][0]["value"], "MQ==");
}

/// The same process resumes, so its keyspace in `memory` mode keeps its keys.
#[test]
fn a_server_resumes_when_its_path_leads_to_the_same_files_again() {
    let harness = Harness::new("back");
    let events = "--keyspace=events,listen-client-urls=unix://e.sock,fsync=memory";
    let mut server = harness.start(&[events]);
    server.select_socket("e.sock");
    server.put("event", "kept");
    server.select_socket("c.sock");
    server.put("key", "old");
    harness.shell("mv data elsewhere");
    assert!(server.read_until(GONE), "it has ended");
    harness.shell("ln -s elsewhere data");
    assert!(server.read_until("the data directory is back; this member resumes"), "it has ended");
    assert!(server.holds("key", "old"));
    server.put("key", "new");
    assert!(server.metrics().contains("\nringbolt_directory_gone 0\n"));
    server.select_socket("e.sock");
    assert!(server.holds("event", "kept"));
    drop(server);
    assert!(harness.start(&[events]).holds("key", "new"));
}

/// A script swaps `member/` for a copy between two of the server's checks, and the server must
/// still notice. It can do so only on ext4 and xfs.
#[test]
fn a_directory_that_is_exchanged_for_one_with_the_same_names_is_gone_too() {
    let harness = Harness::new("exchanged");
    let mut server = harness.start(&[]);
    server.put("key", "old");
    server.signal(Signal::STOP);
    harness.shell("cp -a data/member copy && mv data/member before && cp -a copy data/member");
    server.signal(Signal::CONT);
    if server.line("the WAL uses O_DIRECT and RWF_DSYNC").is_none() {
        return assert!(server.line("the WAL uses write and fdatasync").is_some());
    }
    let is_noticed = |_| {
        std::thread::sleep(std::time::Duration::from_millis(100));
        server.metrics().contains("\nringbolt_directory_gone 1\n")
    };
    assert!((0..300).any(is_noticed), "it still writes into the moved directory");
    harness.shell("rm -r copy && cp -a data/member copy");
    server.terminate();
    harness.shell("diff -r copy data/member");
}
