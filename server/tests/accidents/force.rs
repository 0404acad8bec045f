//! `--force-new-cluster` acts once, and never on data that a running peer has overtaken.

use crate::support::refusal::after;
use crate::support::site::{DEFAULT, FORCE, Site, listing, url};
use crate::support::tls::Ca;

const IGNORED: &str = "--force-new-cluster is ignored, as an earlier start had it too";

fn delete_named_file(site: &Site, host: usize, message: &str) {
    site.hosts[host].shell(&format!("rm {}", after(message, "delete the file ")));
}

#[test]
fn a_flag_that_was_used_is_ignored_until_its_file_is_deleted() {
    let (site, servers) = Site::with_cluster("used");
    drop(servers);
    let [a] = site.start([0], &[FORCE]);
    site.join(1, &a, 0).write("new");
    drop(a);

    let mut a = site.spawn(0, &[FORCE]);
    let advice = a.said(IGNORED, "advice");
    let file = after(&advice, "delete the file ");
    a.await_mention(&format!("acts only once. To force again, delete the file {file} "));
    let [b] = site.start([1], &[]);
    assert_eq!(a.ready().members().len(), 2);
    drop(b);

    delete_named_file(&site, 0, &advice);
    site.spawn(0, &[FORCE]).ready().assert_keys(&["new", "old"]);
}

#[test]
fn a_flag_that_all_members_have_from_their_first_start_is_ignored() {
    let site = Site::new("everywhere");
    let mut servers = site.start([0, 1, 2], &[FORCE]);
    servers[0].await_mention("--force-new-cluster is ignored, as this member has no data");
    servers[0].write("old");
    servers.iter_mut().for_each(|server| server.terminate());
    let mut a = site.spawn(0, &[FORCE]);
    a.said(IGNORED, "advice");
    let [_b, mut c] = site.start([1, 2], &[FORCE]);
    assert_eq!(a.ready().names(), ["m0", "m1", "m2"]);
    c.assert_keys(&["old"]);
}

/// `--force-new-cluster` is refused while the peers run. A supervisor then starts the member again
/// with the flag when they happen to be down, and it must be ignored.
#[test]
fn a_flag_that_was_refused_counts_again_only_after_a_start_without_it() {
    let (site, [a, mut b, c]) = Site::with_cluster("refused");
    drop(a);
    site.refusal(0, &[FORCE], &["a quorum of it is running", "remove the flag"]);
    b.write("new");
    drop((b, c));
    let mut a = site.spawn(0, &[FORCE]);
    a.said(IGNORED, "advice");
    let others = site.start([1, 2], &[]);
    a.ready().assert_keys(&["new", "old"]);

    site.spawn(0, &[]).ready().assert_keys(&["new", "old"]);
    drop(others);
    assert_eq!(site.spawn(0, &[FORCE]).ready().members().len(), 1);
}

#[test]
fn a_member_without_its_member_list_asks_the_peers_that_its_wal_names() {
    let (site, [a, mut b, _c]) = Site::with_cluster("no-list");
    drop(a);
    b.write("new");
    site.hosts[0].shell(&format!("rm {DEFAULT}/members"));
    site.refusal(0, &[FORCE], &["a quorum of it is running"]);
    site.spawn(0, &[FORCE]).ready().assert_keys(&["new", "old"]);
}

/// A forced start fails because its volume is missing, so it cannot record that the flag was used,
/// and warns instead. When the flag later forces the member by mistake, the other two can go on
/// without it.
#[test]
fn a_flag_that_outlasts_a_failed_start_is_named_and_its_force_is_taken_back() {
    let (site, [a, mut b, c]) = Site::with_cluster("outlasts");
    drop(a);
    b.write("new");
    site.hosts[0].shell("mv data volume");
    let line = site.spawn(0, &[FORCE]).failure().unwrap();
    assert!(line["warning"].as_str().is_some_and(|it| it.contains("remove it first")), "{line}");
    drop((b, c));

    site.hosts[0].shell("rm -rf data && mv volume data");
    let forced = site.start([0], &[FORCE]);
    let removed = "the member has been permanently removed from the cluster";
    assert!(site.spawn(1, &[]).said(removed, "error").contains("by mistake, stop that one"));
    drop(forced);
    site.start([1, 2], &[])[0].assert_keys(&["new", "old"]);
}

#[test]
fn the_member_that_has_committed_more_is_the_one_to_force() {
    let (site, [a, mut b, c]) = Site::with_cluster("behind");
    let ahead = format!("member {} has committed more", b.id_at(1));
    drop(a);
    b.write("new");
    drop(c);
    delete_named_file(&site, 0, &site.refusal(0, &[FORCE], &[&ahead, "in the keyspace events"]));
    site.hosts[0].shell("mv data/member/keyspaces/events .");
    delete_named_file(&site, 0, &site.refusal(0, &[FORCE], &[&ahead, "in the keyspace events"]));
    site.hosts[0].shell("mv -T events data/member/keyspaces/events");
    let only_default = site.hosts[0].fail(&[FORCE]).to_string();
    assert!(
        only_default.contains(&format!("{ahead}, so it is the one to force")),
        "{only_default}"
    );
    drop(b);
    let mut behind = site.spawn(0, &[]);
    // This line shows that `default` has started, because no keyspace dials before that.
    assert!(behind.read_until("cannot reach peer"));
    let [mut b] = site.start([1], &[FORCE]);
    b.assert_keys(&["new", "old"]);
    drop(behind);

    let refusal = site.refusal(2, &[FORCE], &["was forced already", "stop them"]);
    drop(b);
    delete_named_file(&site, 2, &refusal);
    site.spawn(2, &[FORCE]).ready().assert_keys(&["new", "old"]);
}

#[test]
fn a_server_that_cannot_be_asked_delays_a_force_once() {
    let site = Site::new("by-hand");
    Ca::new(&site.hosts[0], "ca").issue("peer");
    site.hosts[1].shell(&format!("cp '{0}'/*.crt '{0}'/*.key .", site.hosts[0].path.display()));
    let tls = [
        "--peer-cert-file=peer.crt",
        "--peer-key-file=peer.key",
        "--peer-trusted-ca-file=ca.crt",
        "--peer-client-cert-auth",
    ];
    // The certificate's name, with a port for each host.
    let secure = |flag: &str| flag.replace("unix://h", "unixs://localhost:1").replace(".sock", "");
    site.hosts[..2]
        .iter()
        .for_each(|it| it.shell("for n in 0 1; do ln -s h$n.sock localhost:1$n; done"));
    let spawn = |host| {
        let advertised = secure(&format!("--initial-advertise-peer-urls={}", url(host)));
        let urls = [&secure(&listing(&[0, 1])), &advertised, "--listen-peer-urls=unixs://p.sock"];
        site.spawn(host, &[&urls[..], &tls].concat())
    };
    let (a, _b) = (spawn(0), spawn(1));
    a.ready().write("old");
    // This member rejects the peer's certificate, and then the peer rejects this member.
    for flags in [&[FORCE][..], &[FORCE, "--peer-trusted-ca-file=ca.crt"]] {
        site.refusal(0, flags, &["cannot be asked", "remove the flag"]);
        spawn(0).ready().assert_keys(&["old"]);
    }
    let refusal = site.refusal(0, &[FORCE], &["cannot be asked", "the next force"]);
    let mut restarted = site.spawn(0, &[FORCE]);
    assert!(restarted.read_until(IGNORED) && restarted.read_until("cannot reach peer"));
    drop(restarted);
    delete_named_file(&site, 0, &refusal);
    site.spawn(0, &[FORCE]).ready().assert_keys(&["old"]);
}
