//! The folder `member/` under the built binary: the migration into it, and what start scripts do to
//! it. The suite `convert` does the same with etcd's own tools.

use crate::support::refusal::{assert_refused, follow, run, succeed};
use crate::support::site::Site;
use crate::support::stores::{FLATTEN, with_data};
use crate::support::{Harness, Server, etcd};

const WAL: &str = "--wal-dir=wal";
const OWN: &str = "--keyspace=own,listen-client-urls=unix://o.sock,data-dir=own";
const SET_ASIDE: &str = "set aside the files of an earlier store";
const NOTICE: &str = "echo Ringbolt has converted this data directory. > data/member";

fn assert_serves(harness: &Harness, flags: &[&str], value: &str) -> Server {
    let server = harness.start(flags);
    assert!(server.holds("key", value), "{flags:?}");
    server
}

/// Saves a snapshot in which the key is "old", and then makes it "ruined".
fn save_and_ruin(harness: &Harness, flags: &[&str]) {
    succeed(harness, "snapshot save --data-dir data saved.db");
    harness.start(flags).put("key", "ruined");
}

fn swap_in_restored(harness: &Harness) {
    succeed(harness, "snapshot restore saved.db --data-dir spare");
    harness.shell("rm -rf before && mv data/member before && mv spare/member data && rmdir spare");
}

#[test]
fn everything_of_the_store_is_in_member() {
    let harness = Harness::new("all-in-member");
    harness.shell("touch held");
    harness.fail(&["--listen-peer-urls=unix://held"]);
    harness.shell("test ! -e data/member");
    harness.start(&[]).put("key", "old");
    harness.shell("test $(ls -A data) = member -a -f data/member/snap && rm data/member/snap");
    assert_serves(&harness, &[], "old");
    harness.shell("test -f data/member/snap && mkdir moved && mv data/member moved");
    assert_serves(&harness, &["--data-dir=moved"], "old");
    assert!(!harness.start(&[]).holds("key", "old"));
}

#[test]
fn a_reset_that_was_written_for_etcd_gets_a_warning_that_says_what_to_delete() {
    let harness = Harness::new("reset");
    etcd::single(&harness);
    harness.shell("mv data/member/wal wal");
    let folders = "data/member own wal/default wal/own wal/*-*.wal";
    let warning = |flags: &[&str], words: &str| {
        let server = assert_serves(&harness, &[flags, &[OWN]].concat(), "old");
        server.mentions(words).then(|| {
            assert!(server.mentions(&format!("move away all of {folders};")));
        })
    };
    assert_eq!(warning(&[WAL], "--initial-cluster is ignored"), None);
    harness.shell("rm -rf data/member/snap data/member/wal && mkdir data/member/snap");
    assert_eq!(warning(&[WAL], "as if to reset this member"), Some(()));
    assert_eq!(warning(&[WAL], "as if to reset this member"), None);
    let three = "--initial-cluster=default=http://localhost:2380,b=unix://b.sock,c=unix://c.sock";
    assert_eq!(warning(&[WAL, three], r#""unknown-members":["b","c"]"#), Some(()));
    harness.shell(&format!("rm -r {folders}"));
    assert!(!harness.start(&[WAL, OWN]).holds("key", "old"));
}

/// A removed member must not create files in its emptied data directory. `kubeadm reset` empties it
/// while the member still saves its member list, and `kubeadm join` refuses one that is not empty.
#[test]
fn a_removed_member_leaves_its_emptied_directory_empty() {
    let (site, [a, _b, mut c]) = Site::with_cluster("emptied");
    site.hosts[2].shell("mv data/member deleted");
    a.remove(&a.id_at(2));
    assert_eq!(c.exit_code(), Some(0));
    site.hosts[2].shell("rmdir data");
}

/// `--data-dir=data/member` is refused. Taken for an old layout, it would be migrated one level
/// down, and a start with the right path would then find no store.
#[test]
fn member_is_not_taken_for_a_data_directory() {
    let harness = with_data("member-as-data-dir", &[]);
    assert_refused(&harness, &["--data-dir=data/member"], "not a data directory");
    let before = harness.tree();
    for command in ["config check", "convert --undo", "convert --to-etcd"] {
        assert_eq!(run(&harness, &format!("{command} --data-dir=data/member")).0, 1, "{command}");
    }
    assert_eq!(harness.tree(), before);
    assert_serves(&harness, &[], "old");
    harness.shell(&format!("{FLATTEN} && echo a saved snapshot > data/snap"));
    assert_serves(&harness, &[], "old");
}

#[test]
fn a_store_that_is_one_level_too_deep_is_not_replaced_by_an_empty_one() {
    for has_outer_store in [false, true] {
        let harness = with_data("nested", &[]);
        harness.shell("mkdir away && mv data/member away && mkdir data/member");
        if has_outer_store {
            harness.start(&[]);
        }
        harness.shell("mv away/member data/member");
        let (code, text) = run(&harness, "convert --undo --data-dir=data");
        assert!(code == 1 && text.contains("one level too deep"), "{text}");
        follow(&harness, &assert_refused(&harness, &[], "one level too deep"));
        assert_serves(&harness, &[], "old");
    }
}

/// Other commands and a start that cannot bind do not migrate the directory, so an earlier release
/// can still open it until this one is about to write to it.
#[test]
fn a_start_that_has_bound_its_ports_migrates() {
    for (flags, layout) in [(&[][..], 1), (&[WAL], 2), (&["--wal-dir=data/member/wal"], 5)] {
        let harness = with_data("migrate", flags);
        harness.shell(&format!("{FLATTEN} && echo ringbolt data {layout} > data/ringbolt"));
        harness.shell("touch held && cd data/keyspaces/default && mkdir set-aside-1");
        harness.shell("echo kept > data/keyspaces/default/set-aside-1/file");
        succeed(&harness, &[&["config check --data-dir=data"], flags].concat().join(" "));
        succeed(&harness, "snapshot save --data-dir data saved.db");
        harness.fail(&[flags, &["--listen-peer-urls=unix://held"]].concat());
        assert_eq!(harness.read("data/ringbolt"), format!("ringbolt data {layout}\n"));
        harness.shell("test -d data/keyspaces/default -a ! -e data/member/snap");
        drop(assert_serves(&harness, flags, "old"));
        harness.shell("test $(ls -A data) = member");
        assert_eq!(harness.read("data/member/ringbolt"), "ringbolt data 8\n");
        assert_eq!(harness.read("data/member/keyspaces/default/set-aside-1/file"), "kept\n");
    }
}

/// Takes the steps of a migration by hand, which gives the states that a kill can leave.
#[test]
fn an_interrupted_migration_is_continued() {
    let steps = [
        NOTICE,
        "mkdir data/.touch",
        "rm data/member",
        "mkdir data/member",
        "touch data/member/snap",
        "rmdir data/.touch",
        "echo ringbolt data 8 > data/ringbolt",
        "mv data/keyspaces data/member",
    ];
    for count in 1..=steps.len() {
        let harness = with_data("continue", &[WAL]);
        harness.shell(&format!("{FLATTEN} && mkdir data/member.etcd"));
        steps[..count].iter().for_each(|step| harness.shell(step));
        succeed(&harness, "snapshot save --data-dir data saved.db");
        let server = assert_serves(&harness, &[WAL], "old");
        assert_eq!(server.line("found invalid file under data directory"), None);
        harness.shell("test $(ls -A data) = member -a -f data/member/snap");
        harness.shell("test -d data/member/member.etcd");
    }
}

#[test]
fn paths_of_earlier_layouts_still_resolve() {
    let events = "--keyspace=events,listen-client-urls=unix://e.sock,data-dir=data/keyspaces/e";
    let harness = Harness::new("old-paths");
    let mut server = harness.start(&[events]);
    server.put("key", "old");
    server.select_socket("e.sock");
    server.put("key", "event");
    drop(server);
    harness.shell(FLATTEN);
    let assert_keyspace_holds = |flag, value| {
        let mut server = harness.start(&[flag]);
        server.select_socket("e.sock");
        assert!(server.holds("key", value), "{flag}");
    };
    assert_keyspace_holds(events, "event");
    harness.shell("test $(ls -A data) = member");
    succeed(&harness, "recover --dry-run --directory=data/keyspaces/default");
    succeed(&harness, "snapshot save --data-dir data saved.db");
    succeed(&harness, "snapshot restore saved.db --data-dir spare");
    let restored = "--keyspace=r,listen-client-urls=unix://e.sock,data-dir=spare/keyspaces/default";
    assert_keyspace_holds(restored, "old");
}

/// The operator has swapped a restored `member/` into a directory that still has its store in the
/// old layout. The start must refuse instead of ignoring the restore.
#[test]
fn a_second_store_beside_an_earlier_layout_is_not_ignored() {
    let harness = with_data("two-stores", &[]);
    save_and_ruin(&harness, &[]);
    harness.shell(&format!("{FLATTEN} && mkdir -p data/member/snap"));
    harness.shell("touch -d tomorrow data/member/snap/db");
    assert_refused(&harness, &[], "holds two stores");
    succeed(&harness, "snapshot restore saved.db --data-dir spare");
    harness.shell("rm -r data/member && mv spare/member data");
    follow(&harness, &assert_refused(&harness, &[], "holds two stores"));
    assert_serves(&harness, &[], "old");
    harness.shell("grep -rq ruined data/member/set-aside-1/keyspaces");
}

/// An earlier release has served its store beside etcd's old `member/`. The migration sets that
/// folder aside, and serves the store.
#[test]
fn an_outdated_folder_of_etcd_is_set_aside() {
    let harness = with_data("outdated-etcd", &[]);
    harness.shell(&format!("{FLATTEN} && mkdir -p data/member/snap"));
    harness.shell("echo etcd > data/member/snap/db && touch data/keyspaces/default/mark");
    assert_serves(&harness, &[], "old");
    assert_eq!(harness.read("data/member/set-aside-1/snap/db"), "etcd\n");
}

#[test]
fn a_relative_link_is_not_moved() {
    let harness = with_data("link", &[]);
    harness.shell(&format!("{FLATTEN} && mv data/keyspaces real && ln -s ../real data/keyspaces"));
    follow(&harness, &assert_refused(&harness, &[], "a relative link"));
    drop(assert_serves(&harness, &[], "old"));
    assert_serves(&harness, &[], "old");
}

#[test]
fn a_swapped_member_is_served_and_the_files_outside_are_set_aside() {
    let flags = [WAL, OWN];
    let harness = with_data("swap", &flags);
    let own = |mut server: Server| {
        server.select_socket("o.sock");
        server
    };
    own(harness.start(&flags)).put("key", "of the first store");
    save_and_ruin(&harness, &flags);
    harness.shell("mkdir -p data/member.etcd wal/default/set-aside-1");
    swap_in_restored(&harness);
    let server = assert_serves(&harness, &flags, "old");
    assert_eq!(server.count(SET_ASIDE), 3);
    server.put("later", "second store");
    assert!(!own(server).holds("key", "of the first store"));
    harness.shell("grep -rq ruined wal/default/unpaired-1 && cd wal/default && test -s mark");
    harness.shell("test -d wal/default/unpaired-1/set-aside-1 -a ! -e wal/default/set-aside-1");
    harness.shell("! grep -rq 'second store' data");
    assert_eq!(assert_serves(&harness, &flags, "old").count(SET_ASIDE), 0);

    // The operator takes the restore back.
    harness.shell("rm -r data/member && mv before data/member");
    for _ in 0..3 {
        follow(&harness, &assert_refused(&harness, &flags, "belongs to another store"));
    }
    assert!(own(assert_serves(&harness, &flags, "ruined")).holds("key", "of the first store"));
}

/// Takes the steps of a first start after a swap by hand.
#[test]
fn an_interrupted_swap_is_continued() {
    let steps = [
        "cd wal/default && mkdir unpaired.partial && mv data-dir unpaired.partial",
        "cd wal/default && mv mark *.wal unpaired.partial",
        "cd wal/default && mv unpaired.partial unpaired-1",
        "record $PWD/wal/default > $K/wal-dir.pending && record $PWD/$K > wal/default/data-dir",
        "head -c 100 $K/mark > wal/default/mark",
        "cp $K/mark $K/*.wal wal/default && mv $K/wal-dir.pending $K/wal-dir",
        "rm $K/*.wal",
    ];
    let define = r#"K=data/member/keyspaces/default
        record() { printf '{"generation":0,"id":"7","path":"%s"}' "$1"; }"#;
    for count in 1..=steps.len() {
        let harness = with_data("continue-swap", &[WAL]);
        save_and_ruin(&harness, &[WAL]);
        swap_in_restored(&harness);
        steps[..count].iter().for_each(|step| harness.shell(&format!("{define}; {step}")));
        assert_serves(&harness, &[WAL], "old");
        harness.shell("grep -rq ruined wal/default/unpaired-1");
    }
}

/// A start does not set a separate WAL or keyspace directory aside unless its store was clearly
/// replaced. An empty data directory may be a disk that is not mounted, and a WAL may be another
/// server's.
#[test]
fn files_outside_stay_in_place_without_proof_that_they_are_replaced() {
    let harness = with_data("no-proof", &[WAL, OWN]);
    save_and_ruin(&harness, &[WAL, OWN]);
    succeed(&harness, "snapshot restore saved.db --data-dir other");
    assert_refused(&harness, &[WAL, "--data-dir=other"], "belongs to another store");
    harness.shell("rm -r other");
    let joiner = ["--data-dir=other", "--initial-cluster-state=existing"];
    assert_refused(&harness, &[&joiner[..], &[WAL]].concat(), "belongs to another store");
    harness.shell("mv data/member away");
    assert_refused(&harness, &[WAL], "is missing or empty");
    harness.shell("mv away data/member");
    assert_serves(&harness, &[WAL, OWN], "ruined");

    let harness = with_data("no-proof-own", &[OWN]);
    assert_refused(&harness, &[&joiner[..], &[OWN]].concat(), "belongs to another store");
    harness.shell("rm -r data/member");
    assert_refused(&harness, &[OWN], "belongs to another store");
}

/// An earlier copy of `member/` is put back, and is refused. It has no WAL of its own, and serving
/// it with the newer separate WAL would silently undo the restore.
#[test]
fn an_earlier_copy_of_member_does_not_get_the_newer_wal() {
    let harness = with_data("earlier-copy", &[WAL]);
    harness.shell("cp -a data/member copy");
    harness.start(&[WAL]).put("key", "ruined");
    harness.shell("mv data/member newer && mv copy data/member");
    assert_refused(&harness, &[WAL], "is an earlier copy");
    harness.shell("rm -r data/member && mv newer data/member");
    assert_serves(&harness, &[WAL], "ruined");
}

#[test]
fn a_restore_may_replace_a_deleted_member() {
    let harness = with_data("restore-in-place", &[]);
    save_and_ruin(&harness, &[]);
    let restore = "snapshot restore saved.db --data-dir data";
    assert!(run(&harness, restore).1.contains("not empty"));
    harness.shell("rm -r data/member && mkdir -p data/member/snap data/member.etcd data/fixtures");
    succeed(&harness, restore);
    drop(assert_serves(&harness, &[], "old"));
    // A restore to layout 5 was killed.
    harness.shell(&format!("rmdir data/member/member.etcd && {FLATTEN}"));
    harness.shell("echo ringbolt unfinished > data/ringbolt");
    assert_refused(&harness, &[], "did not finish");
    succeed(&harness, restore);
    assert_serves(&harness, &[], "old");
}

/// A restore is repeated after it was killed. It must not take the previous store's WAL for its own
/// leftover, and delete it.
#[test]
fn a_repeated_restore_keeps_the_wal_of_a_store_that_was_moved_away() {
    let harness = with_data("repeated-restore", &[WAL]);
    save_and_ruin(&harness, &[WAL]);
    harness.shell("mv data/member before && mkdir data/member");
    harness.shell("echo ringbolt unfinished > data/member/ringbolt");
    let (code, text) = run(&harness, "snapshot restore saved.db --data-dir data --wal-dir wal");
    assert!(code == 1 && text.contains("is not empty"), "{text}");
    harness.shell("rm -r data/member && mv before data/member");
    assert_serves(&harness, &[WAL], "ruined");
}

/// A joining member was started without its data volume, which set its WAL and keyspace directory
/// aside. When the volume returns, the refusal says how to bring them back.
#[test]
fn a_failed_join_leaves_a_way_back_to_the_files_outside() {
    let harness = with_data("failed-join", &[WAL, OWN]);
    for (directory, cause) in [("wal/default", "lacks the WAL"), ("own", "lacks the keyspace")] {
        harness.shell(&format!("cd {directory} && mkdir ../x && mv * ../x && mv ../x unpaired-1"));
        harness.shell(&format!("cd {directory} && rm -f unpaired-1/lock"));
        follow(&harness, &assert_refused(&harness, &[WAL, OWN], cause));
    }
    assert_serves(&harness, &[WAL, OWN], "old");
}

#[test]
fn a_database_without_a_wal_needs_force_new_cluster() {
    let harness = with_data("database", &[WAL]);
    save_and_ruin(&harness, &[WAL]);
    for kept in ["member.etcd", "member.etcd.2"] {
        harness.shell("mv data/member/member.etcd data; rm -r data/member *.sock");
        harness.shell("mkdir -p data/member/snap");
        harness.shell("sed s/old/odd/ saved.db > data/member/snap/db");
        assert_refused(&harness, &[WAL], "--force-new-cluster");
        assert_refused(&harness, &[WAL, "--force-new-cluster"], "expected sha256");
        harness.shell("cp saved.db data/member/snap/db");
        assert_serves(&harness, &[WAL, "--force-new-cluster"], "old").put("key", "ruined");
        harness.shell(&format!("cmp saved.db data/member/{kept}/snap/db"));
        let (code, text) = run(&harness, "convert --undo --accept-loss --data-dir data");
        assert!(code == 1 && text.contains(&format!("{kept} has only a database")), "{text}");
    }
}

#[test]
fn save_refuses_a_running_server_and_a_file_of_the_store() {
    let harness = Harness::new("save");
    let mut server = harness.start(&[WAL, OWN]);
    server.select_socket("o.sock");
    server.put("key", "own");
    let assert_fails = |arguments: &str, cause: &str| {
        let (code, text) = run(&harness, &format!("snapshot save {arguments}"));
        assert!(code == 1 && text.contains(cause), "{arguments}: {text}");
    };
    assert_fails("--data-dir data saved.db", "a server is running");
    drop(server);
    assert_fails("--data-dir nowhere saved.db", "holds no Ringbolt store");
    assert_fails("--data-dir data --keyspace other saved.db", "holds no keyspace");
    assert_fails("--data-dir data data/member/ringbolt", "inside a store");
    assert_fails("--data-dir data wal/default/mark", "inside a store");
    assert_fails("--data-dir data wal", "not a regular file");
    harness.shell("mv wal moved && test ! -e saved.db");
    succeed(&harness, "snapshot save --data-dir data --wal-dir moved saved.db");
    harness.shell("mv moved wal");
    succeed(&harness, "snapshot save --data-dir data --keyspace ./own saved.db");
    swap_in_restored(&harness);
    assert_serves(&harness, &[], "own");
}
