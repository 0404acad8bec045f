//! Tests the metrics behind the status page: the leader, each peer's lag and a member's problems.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_health::Witness;
use ringbolt_proto::etcdserverpb::{PutRequest, StatusResponse};
use ringbolt_proto::method::Name;
use rustix::process::Signal;

use crate::support::cluster::{harnesses, leads, start, start_all};
use crate::support::{Call, Harness, PATIENCE, Server};

fn wait_for<T: PartialEq<E> + Debug, E: Debug>(expected: &E, read: impl Fn() -> T) {
    let deadline = Instant::now() + PATIENCE;
    while read() != *expected {
        assert!(Instant::now() < deadline, "expected {expected:?}, but got {:?}", read());
        thread::sleep(Duration::from_millis(20));
    }
}

/// The reasons whose series is 1.
fn problems(server: &Server) -> Vec<String> {
    let reason = |line: &str| {
        let labels = line.strip_prefix("ringbolt_health_problem{reason=\"")?.strip_suffix(" 1")?;
        Some(labels.split('"').next()?.to_owned())
    };
    server.metrics().lines().filter_map(reason).collect()
}

fn value(server: &Server, series: &str) -> Option<u64> {
    server.metrics().lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}

fn id(server: &Server) -> String {
    let status: StatusResponse = server.call(Name::Status, &());
    format!("{:x}", status.header.expect("a header").member_id)
}

#[test]
fn every_member_names_the_leader_and_knows_the_lag_of_its_peers() {
    let all = harnesses("lag");
    let mut servers = start_all(&all);
    let ids = servers.each_ref().map(id);
    let leader = servers.iter().position(leads).expect("a leader");
    let (follower, stopped) = ((leader + 1) % 3, (leader + 2) % 3);
    for server in &servers {
        for (index, id) in ids.iter().enumerate() {
            let labels = format!(r#"{{id="{id}",learner="false",name="m{index}"}}"#);
            wait_for(&Some(1), || value(server, &format!("ringbolt_member_info{labels}")));
        }
        let labels = format!(r#"{{id="{}",name="m{leader}"}}"#, ids[leader]);
        wait_for(&Some(1), || value(server, &format!("ringbolt_leader_info{labels}")));
    }
    let lag = |viewer: usize| {
        format!(r#"ringbolt_peer_lag_entries{{Local="{}",Remote="{}"}}"#, ids[viewer], ids[stopped])
    };
    let wait_for_lag = |servers: &[Server; 3], entries: u64| {
        for viewer in [leader, follower] {
            wait_for(&Some(entries), || value(&servers[viewer], &lag(viewer)));
        }
    };
    let committed = |server: &Server| value(server, "etcd_server_proposals_committed_total");
    wait_for_lag(&servers, 0);
    let before = committed(&servers[leader]).unwrap();
    servers[stopped].terminate();
    (0..20).for_each(|_| servers[leader].put("k", "v"));
    let missed = committed(&servers[leader]).unwrap() - before;
    assert!(missed >= 20, "{missed}");
    for viewer in [leader, follower] {
        // The member's last status may be a few entries older than its stop.
        let is_counted = |entries: u64| (missed..=missed + before).contains(&entries);
        wait_for(&true, || value(&servers[viewer], &lag(viewer)).is_some_and(is_counted));
    }
    servers[stopped] = start(&all, stopped);
    wait_for_lag(&servers, 0);
}

#[test]
fn the_problems_follow_the_loss_of_a_member_and_of_the_quorum() {
    let all = harnesses("problems");
    let servers = start_all(&all);
    wait_for(&[""; 0], || problems(&servers[0]));
    servers[1].signal(Signal::KILL);
    wait_for(&["peer_unreachable"], || problems(&servers[0]));
    servers[2].signal(Signal::KILL);
    wait_for(&["no_quorum", "no_leader", "peer_unreachable"], || problems(&servers[0]));
    assert!(!servers[0].metrics().contains("ringbolt_leader_info"));
}

/// The server and the verdict name the reasons separately, so a new one could be overlooked.
#[test]
fn the_verdict_explains_every_problem_that_a_member_can_report() {
    let harness = Harness::new("problems-explained");
    let metrics = harness.start(&[]).metrics();
    // The verdict finds these in other metrics, which etcd has too.
    let derived = ["_alarm", "no_leader", "peer_unreachable", "nearly_full"];
    let series = metrics.lines().filter(|line| line.starts_with("ringbolt_health_problem{"));
    let series = Vec::from_iter(series.filter(|line| !derived.iter().any(|it| line.contains(it))));
    assert!(series.len() > 10, "{series:?}");
    for line in series {
        let changed = metrics.replace(line, &line.replace("} 0", "} 1"));
        let report = Witness::default().report(&changed, Instant::now());
        assert!(
            report["level"] != "healthy" && report["causes"][0].is_object(),
            "{line}: {report}"
        );
    }
}

#[test]
fn a_store_that_fills_its_quota_warns_before_its_alarm() {
    let harness = Harness::new("problems-quota");
    let server = harness.start(&["--quota-backend-bytes=4000000"]);
    let mut seen = vec![problems(&server)];
    for key in 0..200 {
        let (key, value) = (key.to_string().into(), vec![b'v'; 40_000].into());
        let put = PutRequest { key, value, ..Default::default() }.encode_to_vec();
        if Call::start(server.connect(), Name::Put, None, &put).response().is_err() {
            break;
        }
        seen.push(problems(&server));
    }
    seen.dedup();
    assert_eq!(seen[..2], [vec![], vec!["nearly_full"]]);
    wait_for(&["nospace_alarm", "nearly_full"], || problems(&server));
}
