//! A wrong path founds no empty store beside the one that was meant, and a right path is not
//! refused. Each test takes the steps in the refusals, on the built binary.

use crate::support::refusal::{after, assert_refused, follow, run, succeed};
use crate::support::stores::FLATTEN;
use crate::support::{Harness, Server, cluster, etcd, server_path};

const BESIDE: &str = "has no store, but there is one in";
const INSIDE: &str = "not a data directory";
const OWN: &str = "--keyspace=own,listen-client-urls=unix://o.sock";

fn ours(harness: &Harness) {
    harness.start(&[]).put("key", "old");
}

fn layout_5(harness: &Harness) {
    ours(harness);
    harness.shell(FLATTEN);
}

fn start_own(harness: &Harness, setting: &str) -> Server {
    let mut server = harness.start(&[&format!("{OWN},{setting}")]);
    server.select_socket("o.sock");
    server
}

#[test]
fn the_default_directory_of_the_other_program_is_not_passed_over() {
    let harness = Harness::new("other-default");
    etcd::single(&harness);
    harness.shell("mv data one.example.etcd");
    let flags = ["--name=one.example", "--data-dir="];
    let error = assert_refused(&harness, &flags, BESIDE);
    let (code, text) = run(&harness, "config check --name=one.example");
    assert!(code == 1 && text.contains(BESIDE), "{text}");
    assert!(harness.start(&[flags[0], after(&error, "start with")]).holds("key", "old"));
    follow(&harness, &assert_refused(&harness, &flags, BESIDE));
    harness.start(&flags).put("key", "new");
    assert!(harness.start(&flags).holds("key", "new"));

    harness.shell(&format!("rm -r *.etcd && ln -s '{}' etcd", server_path()));
    let mut link = std::process::Command::new(harness.path.join("etcd"));
    link.current_dir(&harness.path).env_clear();
    let mut server = harness.spawn_with(link, &flags);
    assert!(!server.read_until("successfully notified init daemon"));
    let line = server.line("cannot use data directory").unwrap();
    let flag = after(line["error"].as_str().unwrap(), "start with");
    assert_eq!(flag, "--data-dir=one.example.ringbolt");
}

#[test]
fn a_store_one_level_up_or_down_is_named() {
    for make in [etcd::single, ours, layout_5] {
        let harness = Harness::new("levels");
        make(&harness);
        harness.shell("mkdir volume && mv data volume");
        let wrong = ["--data-dir=volume", "--data-dir=volume/data/below"];
        for (error, flag) in wrong.map(|flag| (assert_refused(&harness, &[flag], BESIDE), flag)) {
            follow(&harness, &error);
            assert!(!harness.start(&[flag]).holds("key", "old"));
            assert!(harness.start(&[after(&error, "start with")]).holds("key", "old"));
        }
    }
}

#[test]
fn a_part_of_a_store_is_not_taken_for_a_data_directory() {
    let etcds = (etcd::single as fn(&Harness), ["", "snap", "wal"]);
    for (make, parts) in [etcds, (ours, ["", "keyspaces", "keyspaces/default"])] {
        let harness = Harness::new("parts");
        make(&harness);
        harness.shell("cp -a data/member volume && mkdir volume/lost+found");
        let flags = parts.map(|part| format!("--data-dir=data/member/{part}"));
        for error in flags.map(|flag| assert_refused(&harness, &[&flag], INSIDE)) {
            assert!(harness.start(&[after(&error, "start with")]).holds("key", "old"));
        }
        let error = assert_refused(&harness, &["--data-dir=volume"], INSIDE);
        follow(&harness, &error);
        assert!(harness.start(&[after(&error, "start with")]).holds("key", "old"));
    }
}

#[test]
fn a_keyspace_one_level_up_or_down_is_named() {
    let harness = Harness::new("keyspace-levels");
    ours(&harness);
    start_own(&harness, "data-dir=volume/own").put("key", "own");
    succeed(&harness, "snapshot save --data-dir data saved.db");
    succeed(&harness, "snapshot restore saved.db --data-dir restored");
    for (wrong, value) in [("volume", "own"), ("volume/own/below", "own"), ("restored", "old")] {
        let error = assert_refused(&harness, &[&format!("{OWN},data-dir={wrong}")], BESIDE);
        assert!(start_own(&harness, after(&error, "start with")).holds("key", value));
    }
    follow(&harness, &assert_refused(&harness, &[&format!("{OWN},data-dir=volume")], BESIDE));
    assert!(!start_own(&harness, "data-dir=volume").holds("key", "own"));
    let new = ["--keyspace=new,listen-client-urls=unix://n.sock,data-dir=volume/own/new"];
    follow(&harness, &assert_refused(&harness, &new, BESIDE));
    harness.start(&new);
    harness.shell("test -z \"$(find volume -name accept-loss)\"");
    for mistake in [
        "mv default x && mkdir default && mv x default/default",
        "mkdir keyspaces && mv default keyspaces",
        "mv default/* .",
    ] {
        harness.shell(&format!("cd data/member/keyspaces && {mistake}"));
        follow(&harness, &assert_refused(&harness, &[], BESIDE));
        assert!(harness.start(&[]).holds("key", "old"), "{mistake}");
    }
}

#[test]
fn siblings_and_stores_that_were_moved_aside_stop_no_start() {
    let harness = Harness::new("legitimate");
    ours(&harness);
    for aside in [
        "mv data data.saved",
        "mv data member",
        "mv data default.etcd",
        "mv data/member data/member.bak",
        "mkdir data/set-aside-1 && mv data/member data/set-aside-1",
        "cd data/member/keyspaces && mv default default.old && rm ../started",
    ] {
        harness.shell(aside);
        let server = harness.start(&[]);
        assert!(!server.holds("key", "old"), "{aside}");
        server.put("key", "old");
    }
    harness.start(&["--data-dir=data/memory", "--fsync=memory"]).put("key", "new");
}

/// A member joins a cluster although an old store is in a subfolder of its data directory. The
/// operator has moved it there because the data directory is a mount point.
#[test]
fn a_member_joins_beside_a_store() {
    let all = cluster::harnesses("joins-beside");
    ours(&all[2]);
    all[2].shell("mkdir data/saved && mv data/member data/saved");
    let spawn = |index: usize, state: &str| {
        let flags = cluster::flags(&all, index);
        all[index].spawn(&[&flags[0], &flags[1], &flags[2], state])
    };
    let ready = "successfully notified init daemon";
    let mut founders = [0, 1].map(|index| spawn(index, "--initial-cluster-state=new"));
    assert!(founders.iter_mut().all(|server| server.read_until(ready)));
    founders[0].put("key", "the cluster's");
    let mut joiner = spawn(2, "--initial-cluster-state=existing");
    assert!(joiner.read_until(ready));
    assert!(joiner.holds("key", "the cluster's"));
}
