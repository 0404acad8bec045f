//! The folders that a conversion keeps are stored inside `member/`, so that moving that folder away
//! leaves the empty data directory that `etcdutl` demands. `power_cut` interrupts these steps.

use crate::support::refusal::{run, succeed};
use crate::support::{Harness, etcd};

const STAYS: &str = "a kept folder stays beside member/";
const UNDO: &str = "convert --undo --accept-loss --data-dir=data";

fn assert_only_member(harness: &Harness) {
    harness.shell("test \"$(ls -A data)\" = member");
}

fn assert_serves(harness: &Harness, flags: &[&str]) {
    assert!(harness.start(flags).holds("key", "old"), "{flags:?}");
}

fn converted(name: &str) -> Harness {
    let harness = Harness::new(name);
    etcd::with_learner(&harness);
    harness.shell("cp data/member/snap/db first.db");
    assert_serves(&harness, &[]);
    harness
}

#[test]
fn nothing_stays_beside_member_however_often_it_changes_hands() {
    let harness = converted("hands");
    for _ in 0..2 {
        assert_only_member(&harness);
        succeed(&harness, "convert --to-etcd --data-dir=data");
        assert_only_member(&harness);
        assert_serves(&harness, &[]);
    }
    let kept = "member.etcd member.etcd.2 member.etcd.3 set-aside-1 set-aside-2";
    harness.shell(&format!("cd data/member && test \"$(ls -d mem* set* | xargs)\" = '{kept}'"));
    succeed(&harness, UNDO);
    assert_only_member(&harness);
    harness.shell("cmp first.db data/member/member.etcd/snap/db && test -f data/member/snap/db");
}

/// Release 0.4.0 has left its kept folders beside `member/`, and a store with a `member.etcd` of
/// its own was then swapped in. A start moves them in, and renames the one whose name is taken.
#[test]
fn the_folders_of_an_earlier_release_move_in_without_replacing_any() {
    let harness = converted("earlier");
    harness.shell(
        "cd data && for name in member.etcd member.etcd.2 set-aside-1; do \
                   mkdir $name && echo $name > $name/file; done",
    );
    assert_serves(&harness, &[]);
    assert_only_member(&harness);
    for (name, before) in [
        ("member.etcd.2", "member.etcd.2\n"),
        ("member.etcd.3", "member.etcd\n"),
        ("set-aside-1", "set-aside-1\n"),
    ] {
        assert_eq!(harness.read(&format!("data/member/{name}/file")), before);
    }
    succeed(&harness, "convert --undo --data-dir=data");
    harness.shell("cmp first.db data/member/snap/db");
}

#[test]
fn an_undo_finds_etcds_folder_beside_member_too() {
    let harness = converted("beside");
    harness.shell("mv data/member/member.etcd data");
    succeed(&harness, "convert --undo --data-dir=data");
    assert_only_member(&harness);
    harness.shell("cmp first.db data/member/snap/db");
}

/// A start founds an empty store by accident. It must not move the set-aside folder into it,
/// because the operator is about to delete that store and put the right one back.
#[test]
fn a_store_that_is_founded_by_accident_takes_no_folder_in() {
    let harness = converted("founded");
    harness.shell("mv data/member data/set-aside-1");
    assert!(!harness.start(&[]).holds("key", "old"));
    harness.shell("rm -r data/member && mv data/set-aside-1 data/member");
    assert_serves(&harness, &[]);
}

#[test]
fn a_refused_undo_moves_nothing() {
    let harness = converted("refused");
    harness.start(&[]).put("key", "new");
    assert_eq!(run(&harness, "convert --undo --data-dir=data").0, 1);
    assert_only_member(&harness);
}

#[test]
fn a_folder_that_would_break_stays_and_stops_no_start() {
    let harness = Harness::new("stays");
    etcd::single(&harness);
    harness.shell("mv data/member/wal wal && ln -s ../../wal data/member/wal");
    let server = harness.start(&[]);
    assert!(server.holds("key", "old"));
    assert!(server.line(STAYS).unwrap()["warning"].as_str().unwrap().contains("relative"));
    drop(server);
    harness.shell("cp -a data/member data/set-aside-1");
    let rescued = "--keyspace=r,listen-client-urls=unix://r.sock,\
                   data-dir=data/set-aside-1/keyspaces/default";
    let mut server = harness.start(&[rescued]);
    server.select_socket("r.sock");
    assert!(server.holds("key", "old") && server.count(STAYS) == 2);
    drop(server);
    succeed(&harness, UNDO);
    assert_serves(&harness, &[]);
}

/// etcd's segments remain in `--wal-dir` after a restore. They must not keep a new keyspace from
/// starting there, although the restored store no longer shows that it came from etcd.
#[test]
fn a_restored_store_can_add_a_keyspace_beside_etcds_segments() {
    let (harness, wal) = (Harness::new("segments"), "--wal-dir=wal");
    etcd::single(&harness);
    harness.shell("mv data/member/wal wal");
    assert_serves(&harness, &[wal]);
    succeed(&harness, "snapshot save saved.db --data-dir=data");
    harness.shell("mv data/member before");
    succeed(&harness, "snapshot restore saved.db --data-dir=data");
    assert_serves(&harness, &[wal, "--keyspace=events,listen-client-urls=unix://e.sock"]);
}
