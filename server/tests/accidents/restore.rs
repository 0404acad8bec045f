//! What clients see after `ringbolt snapshot restore`, and what its first start refuses.

use prost::Message;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
};
use ringbolt_proto::method::Name;

use crate::support::refusal::{after, run, succeed};
use crate::support::site::{FORCE, Site, listing};
use crate::support::{Call, Harness, Server};

const APART: &str = "would serve as separate stores";
const RESTORE: &str = "snapshot restore saved.db --data-dir data";

fn header(server: &Server) -> ResponseHeader {
    let request = RangeRequest { key: "key".into(), ..Default::default() };
    server.call::<RangeResponse>(Name::Range, &request).header.expect("a header")
}

/// The first response after `created` to a watch of `key` from `start_revision`.
fn watch_from(server: &Server, start_revision: i64) -> WatchResponse {
    let create = WatchCreateRequest { key: "key".into(), start_revision, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut call = Call::start(server.connect(), Name::Watch, None, &request.encode_to_vec());
    let mut next =
        || WatchResponse::decode(call.next_response().expect("a response")).expect("valid");
    assert!(next().created);
    next()
}

/// A stopped store, and its snapshot, in which `key` was put at the revisions 2 and 3.
fn with_snapshot(test: &str) -> Harness {
    let harness = Harness::new(test);
    let mut server = harness.start(&[]);
    server.put("key", "first");
    server.put("key", "saved");
    server.terminate();
    succeed(&harness, "snapshot save --data-dir data saved.db");
    harness
}

#[test]
fn no_restore_takes_the_revision_or_the_term_back() {
    let harness = with_snapshot("restore-ahead");
    for round in 0..4 {
        // Clients go on using the store after the snapshot, through another election.
        drop(harness.start(&[]));
        let mut server = harness.start(&[]);
        server.put("key", "later");
        let seen = header(&server);
        server.terminate();
        harness.shell("rm -r data");
        let (_, report) = run(&harness, RESTORE);
        assert!(report.contains("history was dropped") && report.contains("--bump-revision=0"));

        let mut server = harness.start(&[]);
        let now = header(&server);
        assert!(now.revision > seen.revision && now.raft_term > seen.raft_term, "{round}: {now:?}");
        assert!(now.revision < 10_i64.pow(14) && now.cluster_id == seen.cluster_id);
        assert_eq!(watch_from(&server, seen.revision + 1).compact_revision, now.revision);
        let request = RangeRequest { key: "key".into(), ..Default::default() };
        let found = &server.call::<RangeResponse>(Name::Range, &request).kvs[0];
        assert_eq!((&found.value[..], found.mod_revision), (&b"saved"[..], 3));
        server.terminate();
        // A restart does not jump again.
        assert_eq!(header(&harness.start(&[])).revision, now.revision);
        if round == 1 {
            // The remaining rounds restore a snapshot of a store that has been restored.
            succeed(&harness, "snapshot save --data-dir data saved.db");
        }
    }
}

#[test]
fn an_explicit_bump_gives_exactly_that_revision() {
    let harness = with_snapshot("restore-bump");
    for (flags, revision) in [("--bump-revision=0", 3), ("--bump-revision=9 --mark-compacted", 12)]
    {
        let seen = header(&harness.start(&[]));
        harness.shell("rm -r data");
        let (code, report) = run(&harness, &format!("{RESTORE} {flags}"));
        assert!(code == 0 && report.contains(&format!("begins at revision {revision}, and")));
        let server = harness.start(&[]);
        assert_eq!(header(&server).revision, revision);
        assert!(header(&server).raft_term > seen.raft_term);
        assert_eq!(watch_from(&server, 2).events.len(), if revision == 3 { 2 } else { 0 });
    }
}

#[test]
fn a_store_that_is_ahead_of_the_clock_still_jumps_and_says_what_is_left() {
    let (harness, ahead) = (with_snapshot("restore-clock"), 95 * 10_i64.pow(12));
    harness.shell(&format!(
        "rm -r data && ringbolt {RESTORE} --bump-revision={ahead} --mark-compacted && \
         ringbolt snapshot save --data-dir data saved.db && rm -r data"
    ));
    assert!(run(&harness, RESTORE).1.contains("is ahead of this machine's clock"));
    let jump = header(&harness.start(&[])).revision - ahead;
    assert!((10_i64.pow(11)..3 * 10_i64.pow(11)).contains(&jump), "{jump}");
}

/// A cluster's hosts without data, each with a snapshot that holds the key `old`.
fn with_snapshots(test: &str) -> Site {
    let (site, servers) = Site::with_cluster(test);
    servers.into_iter().for_each(|mut server| server.terminate());
    succeed(&site.hosts[0], "snapshot save --data-dir data saved.db");
    for host in &site.hosts[1..3] {
        host.shell(&format!("cp '{}/saved.db' .", site.hosts[0].path.display()));
    }
    site
}

/// The flags for a restore that a refusal gives.
fn advised_flags(error: &str) -> String {
    let flags = error.split_once("which here are: ").expect("flags").1;
    flags.split(". ").next().expect("a sentence").to_owned()
}

#[test]
fn members_that_were_restored_without_their_flags_do_not_serve_apart() {
    let site = with_snapshots("restore-apart");
    for (number, host) in site.hosts[..3].iter().enumerate() {
        host.shell(&format!("mv data old && ringbolt {RESTORE}"));
        // A supervisor's second attempt fares no better.
        site.refusal(number, &[], &[APART]);
        let error = site.refusal(number, &[], &[APART]);
        let (folder, flags) = (after(&error, "that cluster, move"), advised_flags(&error));
        host.shell(&format!("mv {folder} away && ringbolt {RESTORE} {flags}"));
    }
    let servers = site.start([0, 1, 2], &[]);
    servers[0].put("key", "shared");
    assert!(servers.iter().all(|server| server.holds("key", "shared")));
    assert!(servers.iter().all(|it| header(it).revision == header(&servers[0]).revision));
}

#[test]
fn a_store_that_was_restored_alone_can_be_served_alone() {
    let (site, alone) = (with_snapshots("restore-alone"), listing(&[0]));
    for flag in [&alone[..], FORCE] {
        site.hosts[0].shell(&format!("rm -r data && ringbolt {RESTORE}"));
        let server = site.spawn(0, &[flag]).ready();
        assert!(server.holds("old", "") && header(&server).revision > 10_i64.pow(12) + 1);
    }
    // Once it has served, outdated flags are no reason to refuse it.
    assert!(site.spawn(0, &[]).ready().holds("old", ""));
}

#[test]
fn a_further_keyspace_that_was_restored_without_the_flags_does_not_serve_apart() {
    let site = with_snapshots("restore-keyspace");
    let restore = "rm -rf new data/member/keyspaces/events && ringbolt snapshot restore saved.db \
                   --data-dir new";
    let place = "mv new/member/keyspaces/default data/member/keyspaces/events";
    for (number, host) in site.hosts[..3].iter().enumerate() {
        host.shell(&format!("{restore} && {place}"));
        let flags = advised_flags(&site.refusal(number, &[], &["the keyspace events", APART]));
        host.shell(&format!("{restore} {flags} && {place}"));
    }
    let mut servers = site.start([0, 1, 2], &[]);
    servers[0].write("shared");
    servers.iter_mut().for_each(|server| server.assert_keys(&["old", "shared"]));
}
