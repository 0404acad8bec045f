//! A command that only reads a stopped member changes nothing in its directories, and no command
//! removes a file that is not its own.

use std::fs;

use ringbolt_engine::wal::BLOCK_BYTES;
use ringbolt_test_support::skip;
use rustix::process::geteuid;

use crate::support::site::DEFAULT;
use crate::support::stores::{FLATTEN, with_data};
use crate::support::{Harness, etcd, server_path};

const WAL: &str = "--wal-dir=wal";
const SAVE: &str = "ringbolt snapshot save s.db --data-dir=data";

/// Runs `command`, and checks that it leaves the names, times and bytes in `folders` as they were.
fn assert_only_reads(harness: &Harness, folders: &str, command: &str) {
    let digest = format!("find {folders} -printf '%p %i %C@\\n' -type f -exec cksum {{}} + | sort");
    harness.shell(&format!("{digest} >before && {{ {command}; }} && {digest} | diff before -"));
}

fn assert_saved(harness: &Harness) {
    harness.shell("rm -rf saved && ringbolt snapshot restore s.db --data-dir=saved");
    assert!(harness.start(&["--data-dir=saved"]).holds("key", "old"));
}

/// Leaves the beginning of a batch after the last one, as an interrupted write does.
fn tear_tail(harness: &Harness) {
    let path = harness.path.join("wal/default/00000001.wal");
    let mut bytes = fs::read(&path).expect("a segment");
    let unused = bytes.chunks_mut(BLOCK_BYTES).find(|block| block.iter().all(|byte| *byte == 0));
    unused.expect("an unused block")[..8].copy_from_slice(b"RBWBtorn");
    fs::write(&path, bytes).expect("a segment");
}

#[test]
fn reading_changes_no_file_after_a_stop_a_kill_or_a_torn_write() {
    let stop = |harness: &Harness| harness.start(&[WAL]).terminate();
    let flatten = |harness: &Harness| harness.shell(FLATTEN);
    let endings: [fn(&Harness); 4] = [stop, |_| (), tear_tail, flatten];
    for ending in endings {
        let harness = with_data("only-reads", &[WAL]);
        ending(&harness);
        let is_flat = !harness.path.join(DEFAULT).exists();
        let keyspace = if is_flat { "data/keyspaces/default" } else { DEFAULT };
        for command in [
            format!("{SAVE} --accept-loss"),
            format!("ringbolt recover --dry-run --directory={keyspace}"),
            format!("ringbolt recover --accept-loss --directory={keyspace}"),
            format!("ringbolt config check --data-dir=data {WAL}"),
            "! ringbolt convert --dry-run --data-dir=data".to_owned(),
            "! ringbolt convert --undo --data-dir=data".to_owned(),
            "! ringbolt convert --to-etcd --data-dir=data".to_owned(),
            SAVE.to_owned(),
        ] {
            assert_only_reads(&harness, "data wal", &command);
        }
        assert_saved(&harness);
    }
}

#[test]
fn every_command_reports_a_damaged_last_write() {
    let harness = with_data("doubted-write", &[WAL]);
    let preview = format!("ringbolt recover --dry-run --directory={DEFAULT}");
    harness.shell(&format!("{preview} | grep 'nothing is damaged'"));
    tear_tail(&harness);
    harness.shell(&format!("{SAVE} 2>&1 | grep 'may have lost its last writes'"));
    for command in [format!("{SAVE} --accept-loss"), preview] {
        harness.shell(&format!("{command} 2>&1 | grep 'last write in the WAL is torn or damaged'"));
    }
}

#[test]
fn a_member_starts_on_a_copy_of_its_wal_that_was_saved_from() {
    let harness = with_data("saved-copy", &[WAL]);
    harness.shell(&format!("cp -a wal copy && {SAVE} --wal-dir=copy"));
    assert!(harness.start(&["--wal-dir=copy"]).holds("key", "old"));
}

#[test]
fn a_preview_of_a_conversion_and_a_refused_undo_change_no_file() {
    let harness = Harness::new("refused-undo");
    etcd::single(&harness);
    assert_only_reads(&harness, "data", "ringbolt convert --dry-run --data-dir=data");
    assert_only_reads(&harness, "data", "ringbolt config check --data-dir=data");
    harness.start(&[]).put("key", "new");
    let undo = "ringbolt convert --undo --data-dir=data 2>&1 | grep 'has taken writes'";
    assert_only_reads(&harness, "data", undo);
}

#[test]
fn an_undo_keeps_a_file_that_is_not_the_stores() {
    let harness = Harness::new("undo-foreign");
    etcd::single(&harness);
    harness.start(&[]).terminate();
    harness.shell(&format!("echo mine >{DEFAULT}/members.bak"));
    harness.shell("ringbolt convert --undo --data-dir=data");
    assert_eq!(harness.read("data/member/set-aside-1/keyspaces/default/members.bak"), "mine\n");
    harness.shell("test $(find data/member/set-aside-1 -type f | wc -l) = 1");
}

#[test]
fn a_read_only_mount_is_saved_unless_its_server_runs() {
    let unshare = if geteuid().is_root() { "unshare -m" } else { "unshare -rm" };
    if skip::cannot_run(&format!("{unshare} mount -t tmpfs tmpfs /tmp")) {
        return;
    }
    let script = "mount -o bind,ro data data && \"$0\" snapshot save s.db --data-dir=data";
    let save = format!("{unshare} sh -c '{script}' '{}'", server_path());
    let harness = with_data("read-only", &[]);
    let server = harness.start(&[]);
    harness.shell(&format!("{save} 2>&1 | grep 'a server is running'"));
    drop(server);
    harness.shell(&save);
    assert_saved(&harness);
}

#[test]
fn a_snapshot_replaces_any_file_except_one_of_a_store() {
    let harness = Harness::new("replaces");
    etcd::single(&harness);
    harness.shell("mv data etcd");
    harness.start(&[]).put("key", "old");
    harness.shell(&format!("cp -a data other && {FLATTEN}"));
    for file in ["data/ringbolt", "other/member/ringbolt", "etcd/member/snap/db"] {
        let save = format!("ringbolt snapshot save {file} --data-dir=data 2>&1");
        assert_only_reads(&harness, "data other etcd", &format!("{save} | grep 'inside a store'"));
    }
    harness.shell("mkdir -p backup/member/snap && echo text >s.db");
    for file in ["s.db", "other/s.db", "backup/member/snap/db"] {
        let save = format!("ringbolt snapshot save {file} --data-dir=data");
        harness.shell(&format!("{save} && {save}"));
    }
    assert_saved(&harness);
}
