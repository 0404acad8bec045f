//! The stages of a request in `/metrics` and in the slow-request line, on the built binary. A test
//! causes a delay and expects at least that much in one stage, which holds on a busy machine too.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use prost::Message;
use ringbolt_proto::etcdserverpb::{
    LeaseGrantRequest, MemberListRequest, PutRequest, RangeRequest,
};
use ringbolt_proto::method::Name;
use ringbolt_server::config::number::GoDuration;
use ringbolt_server::rpc::timing::{READ_STAGES, WRITE_STAGES};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::cluster::{harnesses, leads, start_all, start_all_with};
use crate::support::{Call, Harness, Server};

const FAMILY: &str = "ringbolt_request_stage_duration_seconds";
const PENDING: &str = "etcd_server_proposals_pending";
/// Just above the default of `--warning-unary-request-duration`.
const DELAY: Duration = Duration::from_millis(310);
/// Consecutive connections go to different shards.
const TWO_SHARDS: [&str; 2] = ["--shards=2", "--home-connections=0"];

/// The value of the first series that starts with `series`.
fn value(metrics: &str, series: &str) -> f64 {
    let line = metrics.lines().find(|line| line.starts_with(series)).expect(series);
    line.rsplit(' ').next().and_then(|number| number.parse().ok()).expect("a number")
}

/// Scrapes until `is_met`, and returns that scrape.
fn wait_until(server: &Server, what: &str, is_met: impl Fn(&str) -> bool) -> String {
    for _ in 0..3000 {
        let metrics = server.metrics();
        if is_met(&metrics) {
            return metrics;
        }
        sleep(Duration::from_millis(10));
    }
    panic!("never {what}");
}

/// Scrapes until each series has its value, and returns that scrape.
fn wait_for(server: &Server, expected: &[(&str, u32)]) -> String {
    wait_until(server, &format!("{expected:?}"), |metrics| {
        expected.iter().all(|(series, it)| value(metrics, series) == f64::from(*it))
    })
}

fn series(suffix: &str, kind: &str, stage: &str) -> String {
    format!("{FAMILY}_{suffix}{{kind=\"{kind}\",stage=\"{stage}\"}}")
}

/// Waits until `count` requests are counted, checks that the stages add up, and returns their sums.
fn sums<const N: usize>(server: &Server, kind: &str, stages: [&str; N], count: u32) -> [f64; N] {
    let metrics = wait_for(server, &[(&series("count", kind, "total"), count)]);
    let sums = stages.map(|stage| {
        assert_eq!(value(&metrics, &series("count", kind, stage)), f64::from(count), "{stage}");
        value(&metrics, &series("sum", kind, stage))
    });
    let total = value(&metrics, &series("sum", kind, "total"));
    assert!(total > 0.0 && (sums.iter().sum::<f64>() - total).abs() < 1e-9, "{sums:?}, {total}");
    sums
}

/// The duration in the field `name` of a slow-request line.
fn time(line: &Value, name: &str) -> Option<Duration> {
    line[name].as_str().map(|text| GoDuration::parse(text).expect("a duration").to_std())
}

/// Stops the server, and returns its lines in which `stage` took at least `DELAY`. Checks that
/// their `stages` add up.
fn slow_lines(server: &mut Server, stages: &[&str], stage: &str) -> Vec<Value> {
    server.terminate();
    let lines = server.lines("request stats");
    let lines = lines.filter(|line| time(line, stages[1]).is_some());
    let lines: Vec<Value> =
        lines.filter(|line| time(line, stage) >= Some(DELAY)).cloned().collect();
    for line in &lines {
        let sum: Option<Duration> = stages.iter().map(|stage| time(line, stage)).sum();
        assert_eq!(sum, time(line, "total"), "{line}");
    }
    lines
}

#[test]
fn one_member_counts_each_request_on_both_shards_and_has_no_replication() {
    for mode in ["safe", "unsafe-no-fsync", "memory"] {
        let harness = Harness::new(&format!("stages-{mode}"));
        let server = harness.start(&[TWO_SHARDS[0], TWO_SHARDS[1], &format!("--fsync={mode}")]);
        (0..4).for_each(|_| server.put("key", "value"));
        assert!((0..6).all(|_| server.holds("key", "value")));
        let [queue, wal, replication, apply, send] = sums(&server, "write", WRITE_STAGES, 4);
        assert!(queue > 0.0 && apply > 0.0 && send > 0.0, "{mode}");
        assert!(wal > 0.0 || mode == "memory", "{mode}");
        assert_eq!(replication, 0.0, "{mode}");
        sums(&server, "read", READ_STAGES, 6);
    }
}

/// The responses exceed the socket's buffer. On each shard one client reads late, and one never.
#[test]
fn a_client_that_does_not_read_shows_in_send() {
    let harness = Harness::new("stages-send");
    let mut server = harness.start(&[TWO_SHARDS[0], TWO_SHARDS[1], "--fsync=memory"]);
    for key in 0..100 {
        let (key, value) = (vec![b'k', key].into(), vec![0; 15_000].into());
        server.call::<()>(Name::Put, &PutRequest { key, value, ..Default::default() });
    }
    let list = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let [first, second, third, fourth] = [(); 4]
        .map(|()| server.connect())
        .map(|socket| Call::start(socket, Name::Range, None, &list.encode_to_vec()));
    wait_for(&server, &[("grpc_server_msg_sent_total{grpc_method=\"Range\"", 4)]);
    sleep(DELAY);
    drop((third, fourth));
    assert!(first.response().is_ok() && second.response().is_ok());
    let [.., send] = sums(&server, "read", READ_STAGES, 4);
    assert!(send >= 4.0 * DELAY.as_secs_f64(), "{send}");
    let lines = slow_lines(&mut server, &READ_STAGES, "send");
    let abandoned = lines.iter().filter(|line| line["abandoned"] == true).count();
    assert_eq!((lines.len(), abandoned), (4, 2), "{lines:?}");
}

/// Pauses the peers at a moment when `server` has caught up with a leader, and has no proposal of
/// its own, such as those of its start.
fn pause_when_idle(server: &Server, peers: [&Server; 2]) {
    for _ in 0..100 {
        assert!(!server.holds("absent", ""));
        wait_for(server, &[(PENDING, 0)]);
        peers.iter().for_each(|peer| peer.signal(Signal::STOP));
        let metrics = server.metrics();
        if value(&metrics, PENDING) == 0.0 && value(&metrics, "etcd_server_has_leader") == 1.0 {
            return;
        }
        peers.iter().for_each(|peer| peer.signal(Signal::CONT));
    }
    panic!("the member is never idle");
}

/// Waits until a write has left the queue and, at a leader, is durable.
fn wait_until_proposed(server: &Server) {
    // This gauge also counts a proposal that is still queued, for which no WAL write has begun.
    wait_until(server, PENDING, |metrics| value(metrics, PENDING) > 0.0);
    // No metric shows that a follower has forwarded the write, but these calls give its replica
    // time to do so.
    if leads(server) {
        let uncommitted = "ringbolt_log_durable_lag_entries";
        wait_until(server, uncommitted, |metrics| value(metrics, uncommitted) > 0.0);
    }
    wait_for(server, &[("ringbolt_log_writes_in_flight", 0)]);
}

/// A write waits once at the leader for both followers, and once at a follower for the leader.
#[test]
fn paused_peers_show_in_replication() {
    let all = harnesses("stages");
    let mut servers = start_all(&all);
    servers.sort_by_key(|server| !leads(server));
    let put = PutRequest { key: "key".into(), ..Default::default() }.encode_to_vec();
    for (called, paused) in [(0, [1, 2]), (1, [0, 2])] {
        // With both peers paused, the write waits whichever member leads by now.
        let (called, paused) = (&servers[called], paused.map(|index| &servers[index]));
        pause_when_idle(called, paused);
        let call = Call::start(called.connect(), Name::Put, None, &put);
        wait_for(called, &[("grpc_server_msg_received_total{grpc_method=\"Put\"", 1)]);
        wait_until_proposed(called);
        sleep(DELAY);
        paused.iter().for_each(|server| server.signal(Signal::CONT));
        assert!(call.response().is_ok());
        let all @ [_, wal, replication, ..] = sums(called, "write", WRITE_STAGES, 1);
        assert!(wal > 0.0 && replication >= DELAY.as_secs_f64(), "{WRITE_STAGES:?}: {all:?}");
    }
    for server in &mut servers[..2] {
        assert_eq!(slow_lines(server, &WRITE_STAGES, "replication").len(), 1);
    }
}

/// Starts a call on each shard. The server ends them after `DELAY` and some more.
fn start_with_deadline(server: &Server, name: Name, request: &impl Message) -> [Call; 2] {
    let (timeout, request) = (Some(("grpc-timeout", "600m")), request.encode_to_vec());
    [(); 2].map(|()| Call::with_metadata(server.connect(), name, timeout, &request))
}

/// The method and the longest stage of each slow call that has failed, in sorted order.
fn longest_stages(server: &Server) -> Vec<(&str, &'static str)> {
    let failed = server.lines("request stats").filter(|line| line["code"] != "OK");
    let mut all = Vec::from_iter(failed.map(|line| {
        let stages = WRITE_STAGES.into_iter().chain(READ_STAGES);
        let path = line["response type"].as_str().expect("a path");
        let method = path.rsplit('/').next().expect("a method");
        (method, stages.max_by_key(|stage| time(line, stage)).expect("a stage"))
    }));
    all.sort_unstable();
    all
}

/// The calls reach their deadline while the member still has its leader, long before their handlers
/// end. Their wait must still be attributed to the right stage.
#[test]
fn calls_that_time_out_without_a_quorum_show_where_they_have_waited() {
    let all = harnesses("stages-timeout");
    let [mut called, second, third] = start_all_with(&all, &["--election-timeout=3000"]);
    pause_when_idle(&called, [&second, &third]);
    let put = PutRequest { key: "key".into(), ..Default::default() };
    let range = RangeRequest { key: "key".into(), ..Default::default() };
    let calls = [
        start_with_deadline(&called, Name::Put, &put),
        start_with_deadline(&called, Name::Range, &range),
        start_with_deadline(&called, Name::MemberList, &MemberListRequest { linearizable: true }),
    ];
    assert!(calls.into_iter().flatten().all(|call| call.response().is_err()));
    let [_, _, replication, apply, _] = sums(&called, "write", WRITE_STAGES, 2);
    assert!(replication >= DELAY.as_secs_f64() && apply == 0.0, "{replication}, {apply}");
    [second, third].iter().for_each(|peer| peer.signal(Signal::CONT));
    called.terminate();
    let expected = [("MemberList", "read_index"), ("Put", "replication"), ("Range", "read_index")];
    assert_eq!(longest_stages(&called), expected.map(|line| [line; 2]).concat());
}

/// Without a leader, writes wait in the queue until they fail. The server's log only counts most of
/// the failed writes instead of printing each, and names the cause.
#[test]
fn an_outage_does_not_flood_the_log() {
    let all = harnesses("stages-flood");
    let [mut called, mut second, mut third] = start_all(&all);
    for peer in [&mut second, &mut third] {
        peer.signal(Signal::KILL);
        peer.exit_code();
    }
    wait_for(&called, &[("etcd_server_has_leader", 0)]);
    let put = PutRequest { key: "key".into(), ..Default::default() };
    let puts = [(); 20].map(|()| start_with_deadline(&called, Name::Put, &put));
    assert!(puts.into_iter().flatten().all(|call| call.response().is_err()));
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let grants = start_with_deadline(&called, Name::LeaseGrant, &grant);
    assert!(grants.into_iter().all(|call| call.response().is_err()));
    assert!(called.read_until("similar lines were left out"), "the end of the flood is reported");
    called.terminate();

    let expected = [vec![("LeaseGrant", "queue"); 2], vec![("Put", "queue"); 10]].concat();
    assert_eq!(longest_stages(&called), expected);
    let mut failed = called.lines("request stats").filter(|line| line["code"] != "OK");
    assert!(failed.all(|line| line["wal"].is_null()), "a stage that was not reached is left out");
    let count = called.line("similar lines were left out").unwrap();
    assert_eq!((&count["like"], &count["lines"]), (&"request stats: Put".into(), &30.into()));
    let lost = called.lines("peer became inactive").filter_map(|line| line["peer-name"].as_str());
    assert_eq!(BTreeSet::from_iter(lost), BTreeSet::from(["m1", "m2"]));
}
