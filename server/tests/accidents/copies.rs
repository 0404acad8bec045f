//! A process is refused as a member only if another one answers at the recorded peer URL.

use crate::support::Server;
use crate::support::refusal::after;
use crate::support::site::{FORCE, Site, listing, url};

const IS_COPY: &str = "this data directory is a copy";
const IS_ELSEWHERE: &str = "this process does not answer at its peer URL";
const PEER_IS_ELSEWHERE: &str = "a connected peer does not answer at its peer URL";
const LINKED: &str = "peer became active";

/// A cluster with the keys `new` and `old`, and on hosts 3 to 5 its copies with only `old`.
fn with_copies(test: &str) -> (Site, [Server; 3]) {
    let (site, servers) = Site::with_cluster(test);
    drop(servers);
    (0..3).for_each(|host| site.copy(host, host + 3));
    let mut servers = site.start([0, 1, 2], &[]);
    servers[0].write("new");
    (site, servers)
}

fn assert_never_linked(mut copy: Server) {
    copy.terminate();
    assert_eq!(copy.count(LINKED), 0);
}

/// The cluster has its members and keys, and has heard nothing of a forced copy.
fn assert_undisturbed<const N: usize>(mut servers: [Server; N]) {
    servers.iter_mut().for_each(|server| server.assert_keys(&["new", "old"]));
    assert_eq!(servers[0].members().len(), 3);
    for mut server in servers {
        server.terminate();
        // A peer that is stopped may break a handshake off.
        let mut rejected = server.lines("rejected a peer connection").map(|it| it.to_string());
        assert_eq!(rejected.find(|it| it.contains("histor") || it.contains("removed")), None);
    }
}

#[test]
fn a_drill_on_copies_becomes_a_cluster_of_its_own() {
    let (site, [a, b, c]) = with_copies("drill");
    for mut copy in [3, 4, 5].map(|host| site.spawn(host, &[])) {
        assert!(copy.said(IS_COPY, "advice").contains(FORCE));
        assert_never_linked(copy);
    }
    drop(a);
    let mut restarted = site.spawn(3, &[]);
    restarted.said(IS_COPY, "advice");
    assert_never_linked(restarted);

    let [mut forced] = site.start([3], &[FORCE]);
    let [a] = site.start([0], &[]);
    forced.write("drill");
    assert_eq!(forced.members()[0].peer_ur_ls, [url(3)]);
    site.join(4, &forced, 3).assert_keys(&["drill", "old"]);
    assert_undisturbed([a, b, c]);
}

#[test]
fn a_forced_copy_of_a_single_member_grows_by_itself() {
    let site = Site::new("single");
    site.spawn(0, &[&listing(&[0])]).ready().write("old");
    site.copy(0, 3);
    let [mut original] = site.start([0], &[]);
    let [mut forced] = site.start([3], &[FORCE]);
    assert_eq!(forced.members()[0].peer_ur_ls, [url(3)]);
    site.join(4, &forced, 3).write("drill");
    original.assert_keys(&["old"]);
    forced.terminate();
    assert_eq!(forced.count(IS_COPY), 0);
}

/// A member whose directory has moved to a new address serves there before `member update`, so the
/// update can be made through that member itself.
#[test]
fn a_member_serves_at_a_new_address_before_member_update() {
    let (site, [a, mut b, _c]) = Site::with_cluster("moved");
    drop(a);
    site.copy(0, 3);
    let [mut moved] = site.start([3], &[]);
    moved.write("new");
    let advice = moved.said(IS_ELSEWHERE, "advice");
    assert_eq!(b.said(PEER_IS_ELSEWHERE, "advice"), advice);
    moved.update(after(&advice, "etcdctl member update "), 3);
    b.assert_keys(&["new", "old"]);
    assert_eq!(b.id_at(3), after(&advice, "etcdctl member update "));
}

/// Two members move, and each one's old URL now leads to the other, so they cannot dial each other.
/// The cluster still takes writes.
#[test]
fn two_new_addresses_do_not_cost_the_quorum() {
    let (site, [a, b, mut c]) = Site::with_cluster("two-moved");
    let ids = [0, 1].map(|host| c.id_at(host));
    drop((a, b));
    (0..2).for_each(|host| site.copy(host, host + 3));
    (2..5).for_each(|from| (0..2).for_each(|of| site.route(from, of, Some(4 - of))));
    let moved = [3, 4].map(|host| site.spawn(host, &[]));
    c.write("new");
    (0..2).for_each(|host| c.update(&ids[host], host + 3));
    moved.map(Server::ready).iter_mut().for_each(|it| it.assert_keys(&["new", "old"]));
}

#[test]
fn the_original_displaces_a_copy_that_got_in_while_it_was_down() {
    let (site, [a, _b, c]) = Site::with_cluster("displaced");
    drop(a);
    site.copy(0, 3);
    let [mut copy] = site.start([3], &[]);
    drop(c);
    copy.write("new");
    let _c = site.start([2], &[]);
    let mut a = site.spawn(0, &[]);
    let advice = copy.said(IS_COPY, "advice");
    a.await_amnesia();
    a.ready().assert_keys(&["new", "old"]);

    drop(copy);
    site.hosts[3].shell(&format!("rm {}", after(&advice, "delete the file ")));
    site.spawn(3, &[]).ready().assert_keys(&["new", "old"]);
}

#[test]
fn a_copy_that_cannot_reach_its_original_is_forced_as_the_refusal_says() {
    let (site, servers) = with_copies("declared");
    site.route(3, 0, None);
    let refusal = site.refusal(3, &[FORCE], &["a quorum of it is running", "to members.copy"]);
    let file = after(&refusal, "rename the file ");
    site.hosts[3].shell(&format!("mv {file} $(dirname {file})/members.copy"));
    site.spawn(3, &[FORCE]).ready().assert_keys(&["old"]);
    assert_undisturbed(servers);
}

/// Copies are refused while the originals run. Then the originals are lost and their URLs lead to
/// the copies, as to pods with new addresses, and the copies become the members.
#[test]
fn copies_are_members_once_they_answer_at_the_urls() {
    let (site, originals) = with_copies("renamed");
    let mut copies = [3, 4, 5].map(|host| site.spawn(host, &[]));
    copies.iter_mut().for_each(|copy| drop(copy.said(IS_COPY, "advice")));
    drop(originals);
    (3..6).for_each(|from| (0..3).for_each(|of| site.route(from, of, Some(of + 3))));
    copies.map(Server::ready).iter_mut().for_each(|copy| copy.assert_keys(&["old"]));
}

/// A cloned machine resolves the member's name to itself, so it does not notice that it is a copy.
/// The peers still keep their connections to the original.
#[test]
fn a_clone_that_reaches_itself_displaces_no_link() {
    let (site, [mut a, b, c]) = with_copies("clone");
    // With only two members running, both keyspaces are linked for certain.
    drop(c);
    a.assert_keys(&["new", "old"]);
    site.route(3, 0, Some(3));
    let (clone, mut b) = (site.spawn(3, &[]), b);
    b.await_mention("two processes have run as member");
    a.write("with");
    b.assert_keys(&["new", "old", "with"]);
    assert_never_linked(clone);
}

/// The third member lacks a write, and is not yet connected to the real member when the clone dials
/// it. It must not accept the clone, because the two would be a quorum without that write.
#[test]
fn a_clone_wins_no_link_of_a_peer_that_starts() {
    let (site, [mut a, b, c]) = with_copies("race");
    drop(c);
    a.write("with");
    drop(b);
    site.route(3, 0, Some(3));
    let mut clone = site.spawn(3, &[]);
    assert!(clone.read_until("cannot reach peer"));
    site.route(0, 2, None);
    let [mut c] = site.start([2], &[]);
    c.assert_keys(&["new", "old", "with"]);
    clone.said(IS_COPY, "advice");
    assert_never_linked(clone);
}

#[test]
fn members_link_if_either_can_dial() {
    let (site, servers) = Site::with_cluster("one-way");
    drop(servers);
    // No peer reaches member 0; member 0 reaches no URL; no member reaches its own URL.
    for cuts in [&[(1, 0), (2, 0)][..], &[(0, 0), (0, 1), (0, 2)], &[(0, 0), (1, 1), (2, 2)]] {
        cuts.iter().for_each(|(from, of)| site.route(*from, *of, None));
        site.start([0, 1, 2], &[])[0].assert_keys(&["old"]);
        cuts.iter().for_each(|(from, of)| site.route(*from, *of, Some(*of)));
    }
}

/// A member restarts and serves although no member reaches its peer URL, not even itself, as behind
/// a proxy that has died.
#[test]
fn a_member_restarts_while_the_way_to_it_is_cut() {
    let (site, [a, _b, _c]) = Site::with_cluster("cut");
    drop(a);
    (0..3).for_each(|from| site.route(from, 0, None));
    site.spawn(0, &[]).ready().assert_keys(&["old"]);
}

/// Member 0 has moved to another machine behind the same URL, and taken a write that the third
/// member lacks. Its old directory was marked as a copy, and must not form a quorum with the third
/// member while the others are down.
#[test]
fn a_marked_directory_forms_no_quorum_while_the_member_is_down() {
    let (site, servers) = Site::with_cluster("left");
    drop(servers);
    site.copy(0, 3);
    (1..4).for_each(|from| site.route(from, 0, Some(3)));
    let mut running = site.start([3, 1], &[]);
    running[0].write("new");
    site.spawn(0, &[]).said(IS_COPY, "advice");
    drop(running);
    let (left, mut c) = (site.spawn(0, &[]), site.spawn(2, &[]));
    c.await_mention("no leader is elected");
    assert_never_linked(left);
    let _b = site.spawn(1, &[]);
    c.ready().assert_keys(&["new", "old"]);
}

/// The third member has missed a `member update`, so it dials the old machine, which thereby loses
/// its mark as a copy. The two must not form a quorum without the last write, and keep the real
/// member out.
#[test]
fn an_outdated_member_list_brings_no_old_machine_back() {
    let (site, [a, b, c]) = Site::with_cluster("outdated");
    drop((a, c));
    site.copy(0, 3);
    let [mut moved] = site.start([3], &[]);
    b.update(&b.id_at(0), 3);
    moved.write("new");
    let mut old = site.spawn(0, &[]);
    old.said(IS_COPY, "advice");
    drop(b);
    site.route(3, 2, None);
    let mut c = site.spawn(2, &[]);
    c.await_mention("no leader is elected");
    site.route(3, 2, Some(2));
    c.ready().assert_keys(&["new", "old"]);
}

/// Host 3 acts as member 0, and takes a write with member 1 while member 2 is down.
fn moved_without_update(test: &str) -> (Site, [Server; 2]) {
    let (site, [a, b, c]) = Site::with_cluster(test);
    drop((a, c));
    site.copy(0, 3);
    let [mut moved] = site.start([3], &[]);
    moved.write("new");
    (site, [moved, b])
}

#[test]
fn an_original_that_cannot_recover_yet_stops_no_quorum() {
    let (site, [moved, mut b]) = moved_without_update("deferred");
    let mut a = site.spawn(0, &[]);
    a.await_amnesia();
    b.write("with");
    drop((moved, b));
    let [mut moved, _b] = site.start([3, 1], &[]);
    let _c = site.spawn(2, &[]);
    moved.said(IS_COPY, "advice");
    a.ready().assert_keys(&["new", "old", "with"]);
}

/// The original member 0 and member 2 lack a write that only the moved member 0, whose connection
/// they refuse, can tell them of. The original must then not vote. They are slow to campaign here,
/// so that the moved member dials them first.
#[test]
fn an_original_that_lacks_what_a_refused_run_holds_does_not_vote() {
    let (site, [_moved, b]) = moved_without_update("outrun");
    drop(b);
    let [mut a, c] = [0, 2].map(|host| site.spawn(host, &["--election-timeout=50000"]));
    a.await_amnesia();
    drop(c);
    site.start([1, 2], &[])[1].assert_keys(&["new", "old"]);
}

/// All members move to new addresses, one by one. All peer URLs are updated first, so a moved
/// member cannot dial any member that has not moved yet.
#[test]
fn all_members_change_their_addresses() {
    let (site, servers) = Site::with_cluster("addresses");
    (0..3).for_each(|host| servers[0].update(&servers[0].id_at(host), host + 3));
    let mut moved = Vec::new();
    for (host, mut server) in servers.into_iter().enumerate() {
        server.terminate();
        site.copy(host, host + 3);
        moved.push(site.spawn(host + 3, &[]).ready());
    }
    moved.iter_mut().for_each(|server| server.assert_keys(&["old"]));
}
