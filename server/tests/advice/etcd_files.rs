//! Directories of etcd that are damaged or too new, or whose peers cannot be mixed with.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};

use super::reference::{assert_refused, refusal};
use super::{SEGMENT, WAL, assert_serves, move_away, with_etcd};
use crate::support::refusal::follow;
use crate::support::site::FORCE;
use crate::support::{Harness, etcd};

const DB: &str = "data/member/snap/db";

#[test]
fn a_damaged_single_member_is_restored() {
    let harness = with_etcd("damaged-etcd", "cp -a data copy");
    let overwrite = |file, at| format!("echo rot | dd of={file} bs=1 seek={at} conv=notrunc");
    let restore = "restore a single member from a copy or a snapshot";
    let third = "data/member/wal/0000000000000002-0000000000000009.wal";
    for (damage, advice) in [
        (overwrite(SEGMENT, 40), restore),
        (format!("cp {SEGMENT} {third}"), restore),
        (format!("truncate -s 10 {DB}"), "use a complete copy"),
        (format!("truncate -s 12288 {DB}"), "use a complete copy"),
        (format!("{} && {}", overwrite(DB, 40), overwrite(DB, 4136)), "use another copy"),
        (format!("rm {DB}"), "restore the directory from a copy"),
        (format!("seq 9000 > {DB}"), "or etcd's member/snap/db"),
    ] {
        harness.shell(&damage);
        assert!(assert_refused(&harness, &[], advice).contains("member remove"), "{damage}");
        harness.shell("rm -r data && cp -a copy data");
    }
    assert_serves(&harness, &[]);
    move_away(&harness, "data");
    harness
        .shell("ringbolt snapshot restore --skip-hash-check --data-dir data copy/member/snap/db");
    assert_serves(&harness, &[]);
}

#[test]
fn a_leftover_force_does_not_give_up_a_wal_that_may_return() {
    for is_lost in [false, true] {
        let harness = with_etcd("forced", "mv data/member/wal disk && mkdir wal");
        assert_refused(&harness, &[FORCE], "give etcd's --wal-dir");
        let error = assert_refused(&harness, &[WAL, FORCE], "mount its disk");
        match is_lost {
            true => follow(&harness, &error),
            false => harness.shell("mv -T disk wal"),
        }
        assert_serves(&harness, &[WAL, FORCE]);
    }
}

/// No later etcd is at hand, so the test changes the version as a downgrade would.
#[test]
fn a_database_of_a_later_etcd() {
    let harness = with_etcd("later-etcd", &format!("sed -i 's/3[.]7[.]0/3.9.0/g' {DB}"));
    assert_refused(&harness, &[], "downgrade the etcd cluster to 3.7 first");
    harness.shell(&format!("sed -i 's/3[.]9[.]0/3.7.0/g' {DB}"));
    assert_serves(&harness, &[]);
}

/// Gives each request `response`, until a connection has none.
fn respond(listener: &UnixListener, response: &str) {
    for socket in listener.incoming().flatten() {
        let lines = BufReader::new(&socket).lines().map_while(Result::ok);
        if lines.take_while(|line| !line.is_empty()).count() == 0 {
            return;
        }
        (&socket).write_all(response.as_bytes()).expect("the server waits for it");
    }
}

#[test]
fn a_peer_that_must_be_stopped_first() {
    for (response, advice) in [
        ("HTTP/1.1 405 \r\n\r\n{\"etcdserver\":\"3.5.0\"}", "stop etcd on every member"),
        ("HTTP/1.1 200 OK\r\n\r\n", "stop the process that listens there"),
    ] {
        let harness = Harness::new("running-peer");
        etcd::with_learner(&harness);
        let path = harness.path.join("learner.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let peer = std::thread::spawn(move || respond(&listener, response));
        refusal(&harness, &[], advice);
        UnixStream::connect(path).unwrap().write_all(b"\r\n").unwrap();
        peer.join().unwrap();
        assert_serves(&harness, &[]);
    }
}
