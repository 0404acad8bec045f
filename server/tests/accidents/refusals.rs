//! The step that a refused start prints works in the state in which it is printed.

use crate::support::Server;
use crate::support::refusal::after;
use crate::support::site::{DEFAULT, EXISTING, FORCE, Site, listing, url};

const REMOVE: &str = "etcdctl member remove ";
const ADD: &str = "etcdctl member add";

/// Checks that the members write the last of `keys`, and then agree on them and on `names`.
fn assert_unharmed(servers: &mut [&mut Server], keys: &[&'static str], names: &[&str]) {
    servers[0].write(keys[keys.len() - 1]);
    servers.iter_mut().for_each(|server| server.assert_keys(keys));
    for server in &*servers {
        assert_eq!(server.history(), servers[0].history());
        assert_eq!(server.names(), names);
    }
}

/// A member that has lost its data may have voted and acknowledged writes, so it cannot return
/// under its old id, with either `--initial-cluster-state`. The advised steps work under
/// `--strict-reconfig-check`.
#[test]
fn an_emptied_member_gets_its_volume_or_is_replaced() {
    let site = Site::new("emptied");
    let [mut a, mut b, mut c] = site.start([0, 1, 2], &["--strict-reconfig-check=true"]);
    c.write("old");
    drop(c);
    site.hosts[2].shell("mv data volume");
    site.refusal(2, &[], &["its data is gone", "mount it", REMOVE]);
    site.hosts[2].shell("rm -rf data && mv volume data");
    site.spawn(2, &[]).ready().assert_keys(&["old"]);

    site.hosts[2].shell("rm -r data");
    let refusal = site.refusal(2, &[EXISTING], &[ADD]);
    assert_unharmed(&mut [&mut a, &mut b], &["old", "refused"], &["m0", "m1", "m2"]);
    a.remove(after(&refusal, REMOVE));
    site.refusal(2, &[], &["was removed", ADD, EXISTING]);
    site.hosts[2].shell("rm -rf data");
    let mut c = site.join_as_learner(2, &a, &[0, 1, 2]);
    let keys = ["old", "refused", "replaced"];
    assert_unharmed(&mut [&mut a, &mut b, &mut c], &keys, &["m0", "m1", "m2"]);
}

#[test]
fn a_replaced_member_joins_beside_its_old_wal() {
    let (site, wal) = (Site::new("old-wal"), "--wal-dir=wal");
    let [mut a, _b, c] = site.start([0, 1, 2], &[wal]);
    a.write("old");
    let id = c.id_at(2);
    drop(c);
    site.hosts[2].shell("rm -r data");
    let refusal = site.refusal(2, &[wal], &["holds a WAL"]);
    let flags = [wal, after(&refusal, "To join a running cluster, give")];
    assert_eq!(after(&site.refusal(2, &flags, &[ADD]), REMOVE), id);
    site.hosts[2].shell("mv data away");
    a.remove(&id);
    a.add(&url(2));
    site.spawn(2, &flags).ready().assert_keys(&["old"]);
    site.hosts[2].shell("test -f wal/default/unpaired-1/mark -a -f wal/events/unpaired-1/mark");
}

#[test]
fn an_emptied_quorum_is_replaced_after_a_force() {
    let (site, [a, b, c]) = Site::with_cluster("no-quorum");
    drop((b, c));
    for host in [1, 2] {
        site.hosts[host].shell("rm -r data");
        site.refusal(host, &[EXISTING], &["its data is gone", FORCE, ADD]);
    }
    drop(a);
    let [a] = site.start([0], &[FORCE]);
    let _b = site.join(1, &a, 0);
    site.join(2, &a, 0).assert_keys(&["old"]);
}

#[test]
fn an_empty_start_with_the_flags_of_a_running_member_is_not_told_to_remove_it() {
    let (site, mut servers) = Site::with_cluster("taken");
    let taken = [&listing(&[0, 1, 2]), &format!("--initial-advertise-peer-urls={}", url(0))[..]];
    assert!(!site.refusal(3, &taken, &["runs at", "its own addresses"]).contains(REMOVE));
    site.spawn(3, &[&listing(&[3])]).ready().assert_keys(&[]);
    servers[0].assert_keys(&["old"]);
}

#[test]
fn a_removed_member_joins_again() {
    let (site, [a, _b, c]) = Site::with_cluster("removed");
    drop(c);
    a.remove(&a.id_at(2));
    let message = "the member has been permanently removed from the cluster";
    assert!(site.spawn(2, &[]).said(message, "error").contains(ADD));
    site.join(2, &a, 0).assert_keys(&["old"]);
}

#[test]
fn a_new_member_is_led_into_its_cluster() {
    let (site, both) = (Site::new("joiner"), listing(&[0, 1]));
    site.spawn(0, &[&listing(&[0])]).ready().write("old");
    site.refusal(1, &[&both, EXISTING], &["start a member that --initial-cluster names"]);
    let [mut a] = site.start([0], &[]);
    a.add(after(&site.refusal(1, &[&both, EXISTING], &[ADD]), "--peer-urls="));
    assert!(a.read_until("cannot reach peer"));
    let refusal = site.refusal(1, &[&both], &["cluster ID mismatch"]);
    let flags: Vec<_> = refusal.split_once("start with ").expect("flags").1.split(' ').collect();
    site.spawn(1, &flags).ready().assert_keys(&["old"]);
}

/// A new member does not name itself, was not added, or claims to found the cluster: it is refused.
/// One that only leaves out a peer is told the right list, and joins.
#[test]
fn a_wrong_initial_cluster_harms_no_member() {
    let (site, [mut a, mut b, mut c]) = Site::with_cluster("wrong-list");
    let (name, with_own) = ("--name=new", |hosts| format!("{},new={}", listing(hosts), url(3)));
    let refuse = |flags: &[&str], phrases: &[&str]| {
        site.hosts[3].shell("rm -rf data");
        site.refusal(3, flags, phrases);
    };
    refuse(&[name, &listing(&[0, 1, 2])], &["find local name", "--initial-cluster"]);
    refuse(&[name, &with_own(&[0, 1, 2]), EXISTING], &[ADD]);
    a.add_learner(3);
    refuse(&[name, &with_own(&[0, 1, 2])], &["cluster ID mismatch", EXISTING]);
    let mut new = site.spawn(3, &[name, &with_own(&[0, 1]), EXISTING]).ready();
    let expected = new.said("--initial-cluster differs from the cluster's members", "expected");
    assert!(expected.contains(&format!("m2={}", url(2))), "{expected}");
    assert_unharmed(&mut [&mut a, &mut b, &mut c], &["old", "then"], &["m0", "m1", "m2", "new?"]);
}

/// kubeadm's first member names only itself, so on an empty directory it founds a cluster with the
/// ids of the old one.
#[test]
fn the_emptied_founder_of_a_grown_cluster_gets_its_volume() {
    const COUNTED: &str = "counts it as a member";
    let (site, alone) = (Site::new("grown"), listing(&[0]));
    let [mut a] = site.start([0], &[&alone]);
    let mut b = site.join_as_learner(1, &a, &[0, 1]);
    let mut c = site.join_as_learner(2, &a, &[0, 1, 2]);
    a.write("old");
    [&mut b, &mut c].into_iter().for_each(|server| server.assert_keys(&["old"]));
    drop(a);
    b.write("new");
    site.hosts[0].shell("mv data volume");
    let mut founder = site.spawn(0, &[&alone]);
    assert_eq!(founder.exit_code(), Some(1));
    assert!(founder.mentions(COUNTED) && founder.mentions(REMOVE));
    [b, c].iter_mut().for_each(Server::terminate);
    site.refusal(0, &[&alone], &[COUNTED]);

    let _others = site.start([1, 2], &[]);
    // A founder whose peer port other hosts can reach is refused before it serves any request.
    site.hosts[0].shell("rm -r data");
    let mut founder = site.spawn(0, &[&alone, "--listen-peer-urls=unix://p.sock,http://0.0.0.0:0"]);
    assert_eq!(founder.exit_code(), Some(1));
    assert!(founder.mentions(COUNTED) && !founder.mentions("ready to serve client requests"));
    site.hosts[0].shell("rm -r data && mv volume data");
    site.spawn(0, &[&alone]).ready().assert_keys(&["new", "old"]);
}

/// An emptied member whose `--initial-cluster` names only itself founds a new store, but is refused
/// because the old cluster still counts it as a member. It can be forced or replaced.
#[test]
fn a_founder_that_a_cluster_counts_keeps_its_store_or_is_replaced() {
    let (site, [a, mut b, _c]) = Site::with_cluster("counted");
    drop(a);
    b.assert_keys(&["old"]);
    site.hosts[0].shell("rm -r data");
    let mut founder = site.spawn(0, &[&listing(&[0])]);
    assert_eq!(founder.exit_code(), Some(1));
    site.refusal(0, &[&listing(&[0])], &["counts it as a member", REMOVE, ADD, FORCE]);
    b.remove(&b.id_at(0));
    site.spawn(0, &[&listing(&[0]), FORCE]).ready().assert_keys(&[]);
    site.join(0, &b, 1).assert_keys(&["old"]);
}

/// An emptied member with another cluster token starts a separate cluster, although members of the
/// old one still dial its address under the same member name.
#[test]
fn another_token_makes_another_cluster() {
    let (site, [a, mut b, _c]) = Site::with_cluster("token");
    let token = "--initial-cluster-token=another";
    drop(a);
    b.assert_keys(&["old"]);
    site.hosts[0].shell("rm -r data");
    let [mut alone] = site.start([0], &[&listing(&[0]), token]);
    alone.await_mention("cluster ID mismatch");
    alone.assert_keys(&[]);

    drop((alone, b));
    site.hosts[..2].iter().for_each(|host| host.shell("rm -r data"));
    let mut founders = [0, 1].map(|host| site.spawn(host, &[token]));
    founders.iter_mut().for_each(|founder| assert!(founder.read_until("elected leader")));
}

#[test]
fn a_member_without_a_readable_member_list_is_replaced() {
    let (site, [a, _b, c]) = Site::with_cluster("unreadable");
    drop(c);
    site.hosts[2].shell(&format!("rm {DEFAULT}/* && echo damaged > {DEFAULT}/members"));
    site.refusal(2, &[], &["cannot be read", REMOVE, ADD]);
    a.remove(&a.id_at(2));
    site.join(2, &a, 0).assert_keys(&["old"]);
}

/// Damages the founder's file `members` and its WAL's record of the first peer. What is left looks
/// like the store of a member that has always been alone.
#[test]
fn a_founder_whose_files_have_forgotten_its_peers_is_not_repaired_into_a_store_of_its_own() {
    let (site, alone) = (Site::new("forgotten"), listing(&[0]));
    let [mut a] = site.start([0], &[&alone]);
    a.write("early");
    let b = site.join_as_learner(1, &a, &[0, 1]);
    let _c = site.join_as_learner(2, &a, &[0, 1, 2]);
    a.write("late");
    drop(a);
    let (host, peer) = (&site.hosts[0], url(1));
    host.shell(&format!(
        "cd {DEFAULT} && echo damaged > members && file=$(grep -lF {peer} *.wal | head -1) && \
         at=$(grep -Fabo {peer} $file | head -1 | cut -d: -f1) && \
         printf damaged | dd of=$file bs=1 seek=$at conv=notrunc"
    ));
    host.shell("cp -a data before");
    for (flag, expected) in [("--accept-loss", 1), ("--dry-run", 0)] {
        let (code, text) = host.recover_with(flag, DEFAULT);
        assert!(code == expected && text.contains(REMOVE), "{text}");
        assert!(text.contains(&format!("move {DEFAULT}/members away")), "{text}");
        host.shell("diff -r data before");
    }

    // The step for a member without peers.
    host.shell(&format!("mv {DEFAULT}/members ."));
    let (code, text) = host.recover(DEFAULT);
    assert!(code == 0 && text.contains("(1 keys)"), "{text}");
    assert!(text.lines().last().is_some_and(|it| it.contains("do not start this one")), "{text}");

    b.remove(&b.id_at(0));
    host.shell("mv data away");
    site.join_as_learner(0, &b, &[0, 1, 2]).assert_keys(&["early", "late"]);
}

/// In the mode `memory`, no other file names the peers.
#[test]
fn a_member_in_memory_whose_member_list_is_deleted_does_not_start_alone() {
    let (site, memory) = (Site::new("deleted-list"), ["--fsync=memory"]);
    let mut servers = site.start([0, 1, 2], &memory);
    servers[0].write("old");
    servers.iter_mut().for_each(|server| server.assert_keys(&["old"]));
    drop(servers);
    for (index, host) in site.hosts[..3].iter().enumerate() {
        host.shell(&format!("rm {DEFAULT}/members"));
        let refusal = site.refusal(index, &memory, &["members is missing", REMOVE]);
        host.shell(&format!("mv {} away", after(&refusal, "move only ")));
    }
    let [mut a, mut b, mut c] = site.start([0, 1, 2], &memory);
    assert_unharmed(&mut [&mut a, &mut b, &mut c], &["new"], &["m0", "m1", "m2"]);
}

#[test]
fn a_sole_member_without_its_member_list_and_its_manifest_keeps_its_data() {
    let (site, alone) = (Site::new("sole-list"), listing(&[0]));
    site.spawn(0, &[&alone]).ready().write("old");
    site.hosts[0].shell(&format!("cd {DEFAULT} && rm mark && echo damaged > members"));
    site.refusal(0, &[&alone], &["cannot be read", "ringbolt recover --dry-run"]);
    let (_, text) = site.hosts[0].recover_with("--dry-run", DEFAULT);
    site.hosts[0].shell(&format!("mv {} .", after(&text, "has the data, move ")));
    assert_eq!(site.hosts[0].recover(DEFAULT).0, 0);
    site.spawn(0, &[&alone]).ready().assert_keys(&["old"]);
}

#[test]
fn the_member_list_of_a_keyspace_in_memory_does_not_cost_the_other_keyspaces() {
    let site = Site::new("cache-list");
    let memory = ["--keyspace=cache,fsync=memory,listen-client-urls=unix://cache.sock"];
    let mut servers = site.start([0, 1, 2], &memory);
    servers[0].write("old");
    servers.iter_mut().for_each(|server| server.assert_keys(&["old"]));
    drop(servers);
    for (index, host) in site.hosts[..3].iter().enumerate() {
        host.shell("echo damaged > data/member/keyspaces/cache/members");
        let refusal = site.refusal(index, &memory, &["cache away, and start again"]);
        host.shell(&format!("mv {} away", after(&refusal, "Move ")));
    }
    let [mut a, mut b, mut c] = site.start([0, 1, 2], &memory);
    assert_unharmed(&mut [&mut a, &mut b, &mut c], &["old", "then"], &["m0", "m1", "m2"]);
}

#[test]
fn the_files_of_two_stores_are_restored_from_one_copy() {
    let (site, alone) = (Site::new("two-stores"), listing(&[0]));
    site.spawn(0, &[&alone]).ready().write("old");
    site.hosts[0].shell("mv data copy");
    site.spawn(0, &[&alone]).ready().write("other");
    site.hosts[0].shell(&format!("cp copy/member/keyspaces/default/members {DEFAULT}"));
    site.refusal(0, &[&alone], &["two stores", "restore all of them from one copy"]);
    site.hosts[0].shell("rm -r data && mv copy data");
    site.spawn(0, &[&alone]).ready().assert_keys(&["old"]);
}

#[test]
fn a_keyspace_without_files_gets_its_volume_or_accepts_the_loss() {
    let (site, alone) = (Site::new("keyspace"), listing(&[0]));
    let events = "data/member/keyspaces/events";
    site.spawn(0, &[&alone]).ready().write("old");
    site.hosts[0].shell(&format!("mv {events} volume"));
    site.refusal(0, &[&alone], &["has been served", "mount its volume"]);
    site.hosts[0].shell(&format!("rm -rf {events} && mv volume {events}"));
    site.spawn(0, &[&alone]).ready().assert_keys(&["old"]);

    site.hosts[0].shell(&format!("rm -r {events}"));
    let refusal = site.refusal(0, &[&alone], &[]);
    site.hosts[0].shell(refusal.split_once("that lacks it: ").expect("a command").1);
    let [mut server] = site.start([0], &[&alone]);
    assert!(server.holds("old", ""));
    server.select_socket("e.sock");
    assert!(!server.holds("old", ""));
}
