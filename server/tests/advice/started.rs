//! Stores that have started, and have since lost some of their files.

use super::reference::assert_refused;
use super::{WAL, assert_serves, move_away, with_data, with_etcd};
use crate::support::Harness;
use crate::support::refusal::{after, follow, run, succeed};
use crate::support::site::{DEFAULT, Site, listing};

const MISSING: &str = "files of its default keyspace are missing";
const RESET: &str = "as if to reset this member";
const PAIR: &str = "--initial-cluster=default=http://localhost:2380,other=unix://other.sock";
const OWN: &str = "--keyspace=own,listen-client-urls=unix://o.sock,data-dir=own";
const EMPTY_BOTH: &str = "rm -rf data/member/snap/* data/member/wal/*";

#[test]
fn a_missing_default_keyspace_is_not_founded_again_until_its_loss_is_accepted() {
    for flags in [&[][..], &[WAL], &[OWN]] {
        let harness = with_data("missing", flags);
        harness.shell(&format!("mv {DEFAULT} volume"));
        assert_refused(&harness, flags, MISSING);
        harness.shell(&format!("mkdir {DEFAULT}"));
        assert_refused(&harness, flags, MISSING);
        harness.shell(&format!("mv -T volume {DEFAULT}"));
        assert_serves(&harness, flags);
        // The operator's consent counts once.
        for _ in 0..2 {
            harness.shell(&format!("find {DEFAULT} -type f ! -name accept-loss -delete"));
            follow(&harness, &assert_refused(&harness, flags, MISSING));
            assert!(!harness.start(flags).holds("key", "old"), "{flags:?}");
        }
    }
}

#[test]
fn a_missing_default_keyspace_is_restored_from_a_backup() {
    let harness = with_data("missing-restored", &[]);
    succeed(&harness, "snapshot save --data-dir data saved.db");
    harness.shell("rm -r data/member/keyspaces");
    assert!(run(&harness, "config check --data-dir=data").1.contains(MISSING));
    move_away(&harness, after(&assert_refused(&harness, &[], MISSING), "the service and move"));
    succeed(&harness, "snapshot restore saved.db --data-dir data");
    harness.shell(&format!("mv {DEFAULT} unstarted"));
    assert_refused(&harness, &[], MISSING);
    harness.shell(&format!("mv unstarted {DEFAULT}"));
    assert_serves(&harness, &[]);
}

/// Its flags would found an empty cluster if the peers lacked their data too.
#[test]
fn a_member_of_a_cluster_without_its_default_keyspace_is_replaced() {
    let (site, [a, _b, c]) = Site::with_cluster("missing-member");
    drop(c);
    site.hosts[2].shell(&format!("rm -r {DEFAULT}"));
    site.refusal(2, &[], &[MISSING, "etcdctl member remove"]);
    a.remove(&a.id_at(2));
    site.join(2, &a, 0).assert_keys(&["old"]);
}

#[test]
fn a_store_that_had_nothing_to_lose_is_founded_again() {
    let harness = Harness::new("nothing-lost");
    // A first start that was killed after it had written the marker.
    harness.shell("mkdir -p data/member && touch data/member/snap");
    harness.shell("echo ringbolt data 8 > data/member/ringbolt");
    drop(harness.start(&["--fsync=memory"]));
    harness.shell(&format!("rm -r {DEFAULT}"));
    harness.start(&["--fsync=memory"]).put("key", "new");
}

#[test]
fn single_members_that_were_reset_form_one_cluster_once_their_stores_are_gone() {
    let site = Site::new("reset-three");
    for host in 0..3 {
        drop(site.spawn(host, &[&listing(&[host])]).ready());
        site.hosts[host].shell(EMPTY_BOTH);
        // A supervisor's second attempt fares no better.
        site.refusal(host, &[], &[RESET]);
        let error = site.refusal(host, &[], &[RESET]);
        move_away(&site.hosts[host], after(&error, "move away all of"));
    }
    let mut servers = site.start([0, 1, 2], &[]);
    servers[0].write("shared");
    servers.iter_mut().for_each(|server| server.assert_keys(&["shared"]));
}

#[test]
fn each_kind_of_reset_is_refused_and_the_old_store_can_be_kept() {
    let harness = with_etcd("reset-kinds", "true");
    assert_serves(&harness, &[]);
    for (reset, flag) in [
        (EMPTY_BOTH, PAIR),
        ("rm -r data/member/wal", PAIR),
        ("rm data/member/snap && mkdir data/member/snap", PAIR),
        (EMPTY_BOTH, "--discovery-srv=cluster.invalid"),
    ] {
        harness.shell(reset);
        follow(&harness, &assert_refused(&harness, &[flag], RESET));
        assert_serves(&harness, &[flag]);
    }
}

#[test]
fn one_sign_of_a_reset_refuses_no_start() {
    let harness = with_data("one-sign", &[]);
    assert_serves(&harness, &[PAIR]);
    // As release 0.5.0 leaves a store, in folders that an installer has made.
    harness.shell("rm data/member/started data/member/wal/*");
    assert_serves(&harness, &[PAIR]);
    harness.shell(EMPTY_BOTH);
    assert!(harness.start(&[]).mentions(RESET));
    assert!(!harness.start(&[PAIR]).mentions(RESET));
}

/// k3s would take that folder for its own etcd, and ignore its endpoint.
#[test]
fn a_store_in_the_directory_of_k3s_has_no_folder_wal() {
    let (harness, flag) = (Harness::new("k3s"), "--data-dir=server/db/etcd");
    harness.start(&[flag]).put("key", "old");
    harness.shell("test ! -e server/db/etcd/member/wal");
    assert_serves(&harness, &[flag, PAIR]);
}
