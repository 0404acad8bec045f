//! Directories that are swapped, copied, in use or named wrongly.

use std::fs::File;

use ringbolt_proto::etcdserverpb::{StatusRequest, StatusResponse};
use ringbolt_proto::method::Name;

use super::reference::assert_refused;
use super::{WAL, assert_serves, move_away, with_data, with_etcd};
use crate::support::refusal::{after, follow, run, succeed};
use crate::support::site::DEFAULT;
use crate::support::{Harness, Server, etcd};

const OWN: &str = "--keyspace=own,listen-client-urls=unix://o.sock,data-dir=own";
const COPY_BOTH: &str = "copy both directories while their server is stopped";

fn assert_starts_empty(harness: &Harness, flags: &[&str]) {
    assert!(!harness.start(flags).holds("key", "old"), "{flags:?}");
}

fn start_own(harness: &Harness, flags: &[&str]) -> Server {
    let mut server = harness.start(flags);
    server.select_socket("o.sock");
    server
}

#[test]
fn a_copy_is_never_sent_to_the_wal_of_its_original() {
    let harness = with_data("copy", &[WAL]);
    harness.shell("cp -a wal early");
    assert_serves(&harness, &[WAL]);
    harness.shell("cp -a data copy");
    assert_serves(&harness, &[WAL]);
    let wals = ["", "empty", "early", "wal", "wal/default"].map(|it| format!("--wal-dir={it}"));
    for flag in wals.iter().map(String::as_str).chain(["--fsync=memory"]) {
        let error = assert_refused(&harness, &["--data-dir=copy", flag], COPY_BOTH);
        assert!(!error.contains("start with") && !error.contains("with: "), "{error}");
    }
    harness.shell("mkdir both && cp -a data wal both");
    let both = ["--data-dir=both/data", "--wal-dir=both/wal"];
    assert_serves(&harness, &both);
    harness.start(&both).put("key", "only in the copy");
    let error = assert_refused(&harness, &[both[0], WAL], "belongs to another store");
    let flags = [both[0], after(&error, "start with")];
    assert!(harness.start(&flags).holds("key", "only in the copy"));
    assert_serves(&harness, &[WAL]);

    // The copy is meant to replace the original.
    harness.shell("cp -a data successor");
    let flags = ["--data-dir=successor"];
    move_away(&harness, after(&assert_refused(&harness, &flags, COPY_BOTH), "given up, move"));
    let error = assert_refused(&harness, &flags, "no WAL directory is set");
    assert_serves(&harness, &[flags[0], after(&error, "start with")]);
}

/// The operator looks into the store from before a restore, with the flags of the restored one.
#[test]
fn a_second_store_is_not_told_to_take_the_directories_of_the_first() {
    let harness = with_data("second", &[WAL, OWN]);
    succeed(&harness, "snapshot save --data-dir data saved.db");
    harness.shell("mv data before");
    succeed(&harness, "snapshot restore saved.db --data-dir data");
    start_own(&harness, &[WAL, OWN]).put("key", "own");
    let error = assert_refused(&harness, &["--data-dir=before", WAL], COPY_BOTH);
    assert!(!error.contains("with: "), "{error}");
    let error = assert_refused(&harness, &["--data-dir=new", WAL], "a WAL directory of its own");
    assert!(!error.contains("move"), "{error}");
    assert_starts_empty(&harness, &["--data-dir=new", "--wal-dir=new-wal"]);
    assert!(start_own(&harness, &[WAL, OWN]).holds("key", "own"));

    let harness = Harness::new("second-keyspace");
    start_own(&harness, &[OWN]).put("key", "own");
    let error = assert_refused(&harness, &["--data-dir=new", OWN], "a copy of that one");
    harness.shell(&format!("cp -a own own2 && rm own2/{}", after(&error, "without the file")));
    assert!(start_own(&harness, &["--data-dir=new", &format!("{OWN}2")]).holds("key", "own"));
    assert!(start_own(&harness, &[OWN]).holds("key", "own"));
}

/// Each start begins a new term. A start after an undo or after the loss of etcd's WAL converts
/// again, and must still get a higher term than before.
#[test]
fn no_move_lowers_the_term_of_a_single_member() {
    let harness = Harness::new("undo-term");
    let term = |flags: &[&str]| {
        harness.start(flags).call::<StatusResponse>(Name::Status, &StatusRequest {}).raft_term
    };
    let early = [(); 3].map(|()| term(&[]))[2];
    etcd::single(&harness);
    harness.shell("cp -a data bare && rm -r bare/member/wal && touch bare/member/accept-loss");
    assert!(term(&["--data-dir=bare", "--force-new-cluster"]) > early);
    let [converted, restarted] = [(); 2].map(|()| term(&[]));
    assert!(converted > early);
    succeed(&harness, "convert --undo --data-dir=data");
    assert!(term(&[]) > restarted);
}

#[test]
fn an_undo_of_a_copy_leaves_the_originals_wal_directory_alone() {
    let harness = Harness::new("undo-copy");
    etcd::with_learner(&harness);
    harness.shell("mv data/member/wal wal");
    assert_serves(&harness, &[WAL]);
    harness.shell("cp -a data copy && cp -a wal copy-wal");
    let undo = "convert --undo --accept-loss --data-dir=copy";
    let (code, text) = run(&harness, undo);
    assert!(code == 1 && text.contains(COPY_BOTH), "{text}");
    harness.shell("diff -r wal copy-wal");
    succeed(&harness, &format!("{undo} --wal-dir=copy-wal"));
    assert_serves(&harness, &[WAL]);
}

#[test]
fn an_undo_does_not_look_for_new_writes_in_an_outdated_wal() {
    let harness = Harness::new("undo-outdated");
    etcd::with_learner(&harness);
    harness.shell("mv data/member/wal wal");
    assert_serves(&harness, &[WAL]);
    harness.shell("cp -a wal early");
    harness.start(&[WAL]).put("late", "second value");
    harness.shell("mv wal current && mv early wal");
    let (code, text) = run(&harness, "convert --undo --data-dir=data --wal-dir=wal");
    assert!(code == 1 && text.contains("is an outdated copy"), "{text}");
    harness.shell("rm -r wal && mv current wal");
    assert!(harness.start(&[WAL]).holds("late", "second value"));
}

#[test]
fn an_undo_keeps_the_store_of_a_separate_wal() {
    let harness = Harness::new("undo-keeps");
    etcd::with_learner(&harness);
    harness.shell("mv data/member/wal wal");
    assert_serves(&harness, &[WAL]);
    harness.shell("cp -a wal early");
    harness.start(&[WAL]).put("late", "second value");
    harness.shell("mv wal current && mv early wal");
    let (code, text) = run(&harness, "convert --undo --accept-loss --data-dir=data --wal-dir=wal");
    assert!(code == 0 && text.contains("rm -r data/member/set-aside-1 wal/set-aside-1"), "{text}");
    harness.shell("test -e wal/set-aside-1/mark && mkdir old");
    harness.shell("cp -a data/member/set-aside-1 old/member");
    succeed(&harness, "snapshot save old.db --data-dir=old --wal-dir=current");
    succeed(&harness, "snapshot restore old.db --data-dir=saved");
    assert!(harness.start(&["--data-dir=saved"]).holds("late", "second value"));
}

/// Each start waits ten seconds or more for the lock, so they run at once.
#[test]
fn a_directory_in_use() {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let harness = with_data("in-use", &[]);
            let other = harness.start(&[]);
            let error = harness.fail(&[]).to_string();
            assert!(error.contains("another process; stop that"), "{error}");
            assert!(error.contains(&format!("locked by process {} (", other.pid())), "{error}");
            drop(other);
            assert_serves(&harness, &[]);
        });
        // A successor, as in a rolling update, has ports of its own. So it keeps waiting for the
        // lock, whereas a second start with the same ports gives up.
        scope.spawn(|| {
            let harness = with_data("successor", &[]);
            let mut old = harness.start(&[]);
            let own = ["--listen-peer-urls=unix://q.sock", "--listen-client-urls=unix://d.sock"];
            let mut new = harness.spawn(&own);
            let waiting = "the directory is in use by another process; waiting for it to exit";
            assert!(new.said(waiting, "held-by").starts_with(&format!("process {} (", old.pid())));
            new.said("still waiting for the data directory", "next-step");
            old.put("late", "by the old process");
            old.terminate();
            new.select_socket("d.sock");
            assert!(new.ready().holds("late", "by the old process"));
        });
        scope.spawn(|| {
            let (original, copy) = (Harness::new("own-in-use"), Harness::new("own-in-use-copy"));
            start_own(&original, &[OWN]).put("key", "own");
            let path = original.path.display();
            copy.shell(&format!("cp -a {path}/data {path}/own ."));
            let running = start_own(&original, &[OWN]);
            let line = copy.fail(&[&OWN.replace("dir=own", &format!("dir={path}/own"))]);
            assert!(line.to_string().contains("needs a copy of this directory"), "{line}");
            assert!(start_own(&copy, &[OWN]).holds("key", "own") && running.holds("key", "own"));
        });
        let (original, copy) = (with_data("wal-in-use", &[WAL]), Harness::new("wal-in-use-copy"));
        let path = original.path.display();
        copy.shell(&format!("cp -a {path}/data ."));
        let lock = File::open(original.path.join("wal/default/lock")).unwrap();
        lock.lock().unwrap();
        let line = copy.fail(&[&format!("--wal-dir={path}/wal")]);
        assert!(line.to_string().contains("needs a copy of its WAL"), "{line}");
        copy.shell(&format!("cp -a {path}/wal ."));
        assert_serves(&copy, &[WAL]);
    });
}

#[test]
fn a_wrong_wal_setting() {
    let harness = with_data("settings", &[WAL]);
    harness.shell("cp -a wal early");
    for (flag, cause, words) in [
        ("--wal-dir=", "no WAL directory is set", "start with"),
        ("--wal-dir=new", "is missing or empty", "start with"),
        ("--wal-dir=early", "is an outdated copy", "start with"),
        ("--fsync=memory", "would abandon", "another --fsync and"),
    ] {
        assert_serves(&harness, &[after(&assert_refused(&harness, &[flag], cause), words)]);
    }
    assert_refused(&harness, &["--wal-dir=wal/default"], "name its parent");
    let own = |wal: &str| format!("{OWN},wal-dir={wal}");
    assert_refused(&harness, &[WAL, &own("wal/default")], "choose another directory");
    harness.shell(&format!("cp -a {DEFAULT} keyspace"));
    assert_refused(&harness, &[WAL, &own("keyspace")], "choose another WAL directory");
    start_own(&harness, &[WAL, &own("fast")]).put("key", "own");
    let error = assert_refused(&harness, &[WAL, OWN], "in its --keyspace");
    let flag = format!("{OWN},{}", after(&error, "start with"));
    let swapped = own("fast").replace("data-dir=own", "data-dir=fast");
    assert_refused(&harness, &[WAL, &swapped], "name the keyspace's own directory");
    assert!(start_own(&harness, &[WAL, &flag]).holds("key", "own"));

    let error = assert_refused(&harness, &["--fsync=memory"], "away first");
    move_away(&harness, after(&error, "or move"));
    move_away(&harness, after(&error, &format!("{DEFAULT} and")));
    assert_starts_empty(&harness, &["--fsync=memory"]);
}

#[test]
fn a_wal_that_was_moved_by_hand() {
    let harness = with_data("by-hand", &[WAL]);
    let error = assert_refused(&harness, &["--wal-dir=new"], "is missing or empty");
    harness.shell(&format!("mkdir new && mv {} new", after(&error, "or move")));
    assert_serves(&harness, &["--wal-dir=new"]);
    harness.shell("mv new/default/* wal");
    assert_refused(&harness, &[], "the path that the WAL has now");
    let error = assert_refused(&harness, &[WAL], "is such a folder itself");
    harness.shell(&format!("mv wal x && mkdir wal && mv x {}", after(&error, "its files to")));
    assert_serves(&harness, &[WAL]);

    let move_in = format!("mv wal/default/mark wal/default/*.wal {DEFAULT}");
    harness.shell(&move_in);
    let error = assert_refused(&harness, &[WAL], "recorded as separate");
    harness.shell(&format!("mv {DEFAULT}/mark {DEFAULT}/*.wal {}", after(&error, "move them to")));
    assert_serves(&harness, &[WAL]);
    harness.shell(&format!("cp -a wal stale && {move_in}"));
    follow(&harness, &assert_refused(&harness, &[], "finish that"));
    assert_refused(&harness, &["--wal-dir=stale"], "hold a WAL; start without the WAL directory");
    assert_serves(&harness, &[]);

    follow(&harness, &assert_refused(&harness, &[WAL], "move the WAL while no server runs"));
    assert_refused(&harness, &["--wal-dir=new"], "name the directory that holds its WAL");
    let error = assert_refused(&harness, &[], "is being moved");
    harness.shell(&format!("{move_in} && rm {}", after(&error, "files back and remove")));
    assert_serves(&harness, &[]);
}

/// After a move, the WAL's record has neither the path nor the id of the keyspace's directory.
#[test]
fn a_lost_record_of_a_directory_that_has_moved() {
    for (damage, cause) in [("rm", "has no record of"), ("echo rot >", "is damaged")] {
        let harness = with_data("lost-record", &[WAL]);
        harness.shell(&format!("{damage} {DEFAULT}/wal-dir && mv data moved"));
        let flags = ["--data-dir=moved", WAL];
        if cause == "is damaged" {
            assert_refused(&harness, &flags[..1], "start with the --wal-dir that holds it");
        }
        follow(&harness, &assert_refused(&harness, &flags, cause));
        assert_serves(&harness, &flags);
    }
}

#[test]
fn an_earlier_copy_of_the_data_directory_adopts_its_wal() {
    let harness = with_data("earlier", &[WAL]);
    harness.shell(&format!("cp {DEFAULT}/wal-dir ."));
    harness.start(&[WAL]).put("key", "later");
    // Simulate an earlier copy by putting back only the old record, because a start may have
    // written a checkpoint.
    harness.shell(&format!("mv wal-dir {DEFAULT}"));
    follow(&harness, &assert_refused(&harness, &[WAL], "is an earlier copy"));
    assert!(harness.start(&[WAL]).holds("key", "later"));
}

#[test]
fn directories_whose_store_is_gone() {
    let harness = with_data("gone-wal", &[WAL]);
    harness.shell("rm -r data");
    let error = assert_refused(&harness, &[WAL], "is missing or empty");
    move_away(&harness, after(&error, "an empty store, move"));
    assert_starts_empty(&harness, &[WAL]);

    let harness = Harness::new("gone-keyspace");
    start_own(&harness, &[OWN]).put("key", "own");
    harness.shell("rm -r data");
    follow(&harness, &assert_refused(&harness, &[OWN], "belongs to another store"));
    assert!(start_own(&harness, &[OWN]).holds("key", "own"));
    harness.shell("rm -r data");
    assert_refused(&harness, &[OWN], "To start the keyspace empty, move the directory away");
    move_away(&harness, "own");
    assert!(!start_own(&harness, &[OWN]).holds("key", "own"));
}

#[test]
fn a_copy_that_was_laid_over_an_interrupted_swap() {
    let harness = with_data("twice", &[WAL]);
    harness.shell("cd wal/default && mkdir unpaired.partial && cp mark unpaired.partial");
    let line = harness.fail(&[WAL]);
    move_away(&harness, after(line["error"].as_str().unwrap(), "exists twice; move"));
    assert_serves(&harness, &[WAL]);
}

#[test]
fn a_marker_that_does_not_fit() {
    let harness = with_data("marker", &[]);
    harness.shell("echo ringbolt data 99 > data/member/ringbolt");
    follow(&harness, &assert_refused(&harness, &[], "a later release"));
    assert_serves(&harness, &[]);
    harness.shell("mv data/member saved && echo ringbolt data 2 > data/ringbolt");
    assert_refused(&harness, &[], "keyspaces/ is missing. Restore it from a copy");
    harness.shell("cp -a saved/keyspaces data");
    assert_serves(&harness, &[]);
}

#[test]
fn two_stores_in_one_directory() {
    let harness = with_etcd("two", "mv data etcd");
    harness.start(&[]).put("key", "ours");
    let assert_ours = || assert!(harness.start(&[]).holds("key", "ours"));
    harness.shell("cp -a etcd/member data/member");
    let error = assert_refused(&harness, &[], "move that folder away");
    move_away(&harness, after(&error, "too deep, in"));
    assert_ours();
    harness.shell("cd data && cp -a member/keyspaces . && echo ringbolt data 5 > ringbolt");
    move_away(&harness, after(&assert_refused(&harness, &[], "two stores"), "the second, move"));
    assert_ours();
    let overlay = "rm data/member/snap && cp -a etcd/member data";
    harness.shell(overlay);
    move_away(&harness, after(&assert_refused(&harness, &[], "of both"), "store, move"));
    assert_ours();
    harness.shell(overlay);
    assert_refused(&harness, &[], "to convert etcd's, move ringbolt and keyspaces/ out of it");
    move_away(&harness, "data/member/ringbolt data/member/keyspaces");
    assert_serves(&harness, &[]);
}

#[test]
fn a_converted_store_of_layout_5_that_is_gone() {
    let notice = "echo Ringbolt has converted this data directory. > data/member";
    let harness = with_etcd("notice", &format!("mv data/member data/member.etcd && {notice}"));
    let error = assert_refused(&harness, &[], "Ringbolt's files are missing");
    harness.shell(&format!("cp -a data other && rm other/{}", after(&error, "remove the file")));
    assert_starts_empty(&harness, &["--data-dir=other"]);
    follow(&harness, &error);
    assert_serves(&harness, &[]);
}

#[test]
fn a_conversion_with_wrong_settings_or_a_missing_file() {
    let harness = with_etcd("convert", "cp -a data inner && mv data/member/wal wal");
    assert_refused(&harness, &["--data-dir=inner", "--wal-dir=new"], "leave out --wal-dir");
    assert_serves(&harness, &["--data-dir=inner"]);
    let error = assert_refused(&harness, &[], "give the --wal-dir that etcd had");
    follow(&harness, &error);
    assert_serves(&harness, &["--data-dir=NEW"]);
    assert_refused(&harness, &["--wal-dir=new"], "correct --wal-dir");
    assert_refused(&harness, &[WAL, "--fsync=memory"], "start with another --fsync");
    assert_refused(&harness, &[WAL, "--data-dir=new"], "give etcd's --data-dir and --wal-dir");
    harness.shell("mv data/member/snap/db .");
    assert_refused(&harness, &[WAL], "restore the directory from a copy");
    harness.shell("mv db data/member/snap");
    let running = File::open(harness.path.join("data/member/snap/db")).unwrap();
    running.lock().unwrap();
    assert_refused(&harness, &[WAL], "still running here; stop it first");
    running.unlock().unwrap();
    assert_serves(&harness, &[WAL]);
}

#[test]
fn two_wals_of_etcd() {
    for surplus in ["wal/*.wal", "data/member/wal/*.wal"] {
        let harness = with_etcd("two-wals", "cp -a data saved && mv data/member/wal wal");
        harness.start(&[WAL]).put("key", "ruined");
        harness.shell("rm -r data && mv saved data && touch -d tomorrow wal/*.wal");
        assert_refused(&harness, &[WAL], "move away the segments that do not belong");
        move_away(&harness, surplus);
        assert_serves(&harness, &[WAL]);
    }
}

#[test]
fn a_file_in_the_way() {
    let harness = with_etcd("in-the-way", "cd data && mv member member.etcd && touch member");
    harness.shell("mkdir data/member.partial data/.touch");
    let line = harness.fail(&[]);
    let path = line["error"].as_str().unwrap().strip_suffix(" is in the way; move it away");
    move_away(&harness, path.unwrap_or_else(|| panic!("{line}")));
    assert_serves(&harness, &[]);
}
