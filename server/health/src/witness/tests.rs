//! What the page of `m1` is told, for the metrics of a cluster of three that `m1` leads.

use super::*;

const CLUSTER: &str = r#"etcd_server_id{server_id="1"} 1
ringbolt_keyspace_info{fsync="safe",keyspace="default"} 1
ringbolt_member_info{id="1",learner="false",name="m1"} 1
ringbolt_member_info{id="2",learner="false",name="m2"} 1
ringbolt_member_info{id="3",learner="false",name="m3"} 1
ringbolt_leader_info{id="1",name="m1"} 1
etcd_server_has_leader 1
etcd_network_active_peers{Remote="2"} 1
etcd_network_active_peers{Remote="3"} 1
etcd_debugging_mvcc_current_revision 84
etcd_debugging_mvcc_compact_revision -1
"#;
const ALARM: &str = r#"etcd_debugging_server_alarms{alarm_type="NOSPACE",server_id="1"} 1"#;
const ALONE: &str = r#"etcd_network_active_peers{Remote="2"} 0
etcd_network_active_peers{Remote="3"} 0
ringbolt_health_problem{reason="no_quorum"} 1"#;

/// `changes` take precedence over the series of the healthy cluster.
fn report(changes: &str) -> Value {
    Witness::default().report(&format!("{changes}\n{CLUSTER}"), Instant::now())
}

/// Expects the level, and each of the `parts` in the report.
#[track_caller]
fn expect(report: &Value, level: &str, parts: &[&str]) {
    let text = report.to_string().replace(['\u{2068}', '\u{2069}'], "");
    assert_eq!(report["level"], level, "{text}");
    parts.iter().for_each(|part| assert!(text.contains(part), "{part:?} is not in {text}"));
}

#[test]
fn a_healthy_member_has_no_advice_about_endpoints() {
    let parts = ["Healthy: all 3 voters run, and m1 leads.", r#""causes":[]"#];
    expect(&report(""), "healthy", &parts);
    assert_eq!(report("")["members"][1]["role"], "follower");
}

#[test]
fn missing_members_are_named_and_are_to_be_started() {
    let one = report(r#"etcd_network_active_peers{Remote="3"} 0"#);
    expect(&one, "warning", &["2 of its 3 voters", "m3 is down or cut off", "Start each missing"]);
    // The leader has not stepped down yet.
    let parts = ["No quorum: reads and writes fail at m1.", "m2 is down", "Start each missing"];
    expect(&report(ALONE), "critical", &parts);
    let added = report(r#"ringbolt_member_info{id="4",learner="true",name=""} 1"#);
    expect(&added, "warning", &["has never started", r#""state":"not started""#]);
}

#[test]
fn a_member_without_its_directory_does_not_blame_its_peers() {
    let gone = report(&format!("{ALONE}\nringbolt_health_problem{{reason=\"directory_gone\"}} 1"));
    expect(&gone, "critical", &["etcdctl snapshot save"]);
    assert_eq!(gone["causes"].as_array().unwrap().len(), 1, "{gone}");
}

#[test]
fn a_peer_that_goes_silent_is_noticed_however_often_the_page_asks() {
    for pause_ms in [1, 1000] {
        let (mut witness, start) = (Witness::default(), Instant::now());
        let mut poll = |ms: u64| {
            let received = |id, bytes: u64| {
                format!("etcd_network_peer_received_bytes_total{{From=\"{id}\"}} {bytes}\n")
            };
            let metrics = received(2, ms) + &received(3, ms.min(3000)) + CLUSTER;
            let report = witness.report(&metrics, start + Duration::from_millis(ms));
            assert!(witness.0.scrapes.len() <= 8);
            report
        };
        (0..=4000).step_by(pause_ms).for_each(|ms| expect(&poll(ms), "healthy", &[]));
        (4001..6000).step_by(pause_ms).for_each(|ms| drop(poll(ms)));
        expect(&poll(6000), "warning", &["m3 is down or cut off"]);
    }
}

#[test]
fn the_advice_under_nospace_follows_its_steps() {
    let with = |ratio: f64, compacted: i64| {
        report(&format!(
            "{ALARM}\nringbolt_fullness_ratio{{resource=\"quota\"}} {ratio}\n\
             ringbolt_fullness_ratio{{resource=\"memory\"}} 0.001\n\
             etcd_debugging_mvcc_compact_revision {compacted}"
        ))
    };
    let full = json!({"quota": {"state": "Full", "level": "critical"}});
    let compact = "`etcdctl compaction --physical 84`, and then run `etcdctl alarm disarm`";
    for (report, capacity, part) in [
        (with(0.83, -1), &full, compact),
        (with(0.6, -1), &full, compact),
        (with(0.83, 84), &full, "raise --quota-backend-bytes, or delete keys"),
        (with(0.6, 84), &json!({}), "Run `etcdctl alarm disarm`, because"),
        (with(0.01, 83), &json!({}), "only 1 % of its quota is used now"),
    ] {
        expect(&report, "critical", &["writes fail", part]);
        assert_eq!(report["capacity"], *capacity);
        assert_eq!(report["causes"].as_array().unwrap().len(), 1, "{report}");
    }
}

#[test]
fn the_commands_for_another_keyspace_cannot_reach_the_default_one() {
    let events = report(&format!(
        "{ALARM}\nringbolt_fullness_ratio{{resource=\"quota\"}} 0.9\n\
         ringbolt_keyspace_info{{fsync=\"safe\",keyspace=\"events\"}} 1"
    ));
    expect(&events, "critical", &["`ETCDCTL_ENDPOINTS=URL_OF_THE_KEYSPACE_events etcdctl compact"]);
    assert!(!events.to_string().contains("`etcdctl"), "{events}");
}

#[test]
fn full_disks_of_the_peers_make_writes_fail_here_too() {
    let full = report(r#"ringbolt_health_problem{reason="quorum_lacks_disks"} 1"#);
    expect(&full, "critical", &["but writes fail", "Too many voters have a full or hung disk"]);
}

#[test]
fn what_status_mentions_is_on_the_page_too() {
    let keyspace = r#"ringbolt_keyspace_problem{cause="it is full",keyspace="events"} 1"#;
    expect(&report(keyspace), "critical", &["Degraded", "events has a problem on m1: it is full"]);
    let disk = report(r#"ringbolt_fullness_ratio{resource="disk"} 0.999"#);
    expect(&disk, "warning", &["Healthy", "99 % of its disk", r#""state":"Nearly full""#]);
    let moving = report("ringbolt_mixed 1\nringbolt_mixed_etcd_members 2");
    expect(&moving, "warning", &["is not finished", "2 members still run etcd"]);
    let learner = report(r#"ringbolt_member_info{id="3",learner="true",name="m3"} 1"#);
    expect(&learner, "warning", &["`etcdctl member promote 3`"]);
}

#[test]
fn a_name_keeps_its_end_and_cannot_pose_as_a_command() {
    let name = format!("`rm`\\n{}-3", "W".repeat(500));
    let named =
        report(&format!(r#"ringbolt_member_info{{id="3",learner="false",name="{name}"}} 1"#));
    let (start, end) = ("W".repeat(27), "W".repeat(29));
    let expected = format!("\u{2068}\\u{{60}}rm\\u{{60}}\\n{start}…{end}-3\u{2069}");
    assert_eq!(named["members"][0]["name"], expected);
}
