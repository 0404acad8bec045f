//! Tests that each condition gives its finding, and that a healthy member gives none.

use ringbolt_health::Presence;
use ringbolt_proto::etcdserverpb::ResponseHeader;

use super::*;
use crate::plan::{COMPACTION_INTERVAL, Cluster, calculate};

const HEALTHY: &str = r#"ringbolt_keyspace_info{fsync="safe",keyspace="default"} 1
etcd_server_quota_backend_bytes 2e+09
etcd_debugging_mvcc_compact_revision 90000
process_start_time_seconds 0
process_resident_memory_bytes 1e+08
process_max_fds 1000
etcd_server_leader_changes_seen_total 1
"#;

/// A single member that has run for a day. `metrics` take precedence over the healthy ones.
fn member(metrics: &str) -> Member {
    let header = ResponseHeader { member_id: 1, revision: 100_000, ..ResponseHeader::default() };
    let status = StatusResponse { header: Some(header), leader: 1, ..StatusResponse::default() };
    Member {
        id: 1,
        presence: Presence::Answers,
        status: Some(status),
        metrics: Metrics::parse(&format!("{metrics}\n{HEALTHY}")).into(),
        serves_reads: Some(true),
        ..Member::default()
    }
}

fn observe(member: &Member) -> Observation<'_> {
    Observation { time_s: DAY_S, ..Observation::of(member).unwrap() }
}

fn complaints<const N: usize>(members: [Member; N], advice: &Advice) -> Vec<(Level, &'static str)> {
    let view = View { members: members.into(), ..View::default() };
    let observations = Vec::from_iter(view.members.iter().map(observe));
    let all = judge(&view, &observations, &Verdict::of(&view), advice);
    let all = all.into_iter().filter(|it| it.level != Level::Ok);
    all.inspect(|it| assert!(it.next_step.is_some())).map(|it| (it.level, it.check)).collect()
}

#[test]
fn each_metric_gives_its_warning() {
    assert_eq!(complaints([member("")], &Advice::default()), []);
    let slow = "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.016\"} 900\n\
        etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 1000";
    for (metrics, check) in [
        (slow, "wal"),
        (r#"ringbolt_keyspace_info{fsync="memory"} 1"#, "fsync"),
        ("etcd_debugging_mvcc_compact_revision -1", "compaction"),
        ("etcd_server_leader_changes_seen_total 9", "elections"),
        ("ringbolt_memory_fullest_ratio 0.6", "budget"),
        ("process_open_fds 900", "files"),
        (r#"ringbolt_certificate_expiry_timestamp_seconds{flag="cert-file"} 100000"#, "tls"),
    ] {
        assert_eq!(complaints([member(metrics)], &Advice::default()), [(Level::Warning, check)]);
    }
}

#[test]
fn kubernetes_needs_frequent_progress_notifications() {
    let level = |metrics| progress_interval(&observe(&member(metrics))).map(|it| it.level);
    assert_eq!(level("ringbolt_watch_progress_interval_seconds 600"), Some(Level::Warning));
    assert_eq!(level("ringbolt_watch_progress_interval_seconds 5"), Some(Level::Ok));
    assert_eq!(level(""), None);
}

#[test]
fn a_mode_that_loses_more_than_the_profile_is_a_problem() {
    let with = |name| Advice { profile: Some(Profile::load(name).unwrap()), plan: None };
    let volatile = || [member(r#"ringbolt_keyspace_info{fsync="memory"} 1"#)];
    assert_eq!(complaints(volatile(), &with("sd-card")), [(Level::Problem, "fsync")]);
    assert_eq!(complaints(volatile(), &with("ci-memory")), []);
    assert_eq!(complaints([member("")], &with("sd-card")), [(Level::Warning, "fsync")]);
}

#[test]
fn a_cluster_is_held_against_the_plan() {
    let plan = calculate(Cluster::new(5000, 150_000, None, COMPACTION_INTERVAL), 1, None);
    let advice = Advice { profile: None, plan: Some(plan) };
    let expected = [(Level::Warning, "members"), (Level::Problem, "quota")];
    assert_eq!(complaints([member("")], &advice), expected);
}

#[test]
fn memory_is_held_against_the_plan_for_what_the_member_shares() {
    let plan = calculate(Cluster::new(5000, 150_000, None, COMPACTION_INTERVAL), 1, None);
    let advice = Advice { profile: None, plan: Some(plan) };
    let level = |stored: &str| {
        let text = "ringbolt_keyspace_info{fsync=\"safe\"} 1\nprocess_resident_memory_bytes 4e9\n";
        let mut member =
            Member { metrics: Metrics::parse(&format!("{text}{stored}")).into(), ..member("") };
        member.status.as_mut().unwrap().db_size = 3_500_000_000;
        memory(&observe(&member), &advice).map(|finding| finding.level)
    };
    assert_eq!(level("ringbolt_store_stored_bytes 6e8"), Some(Level::Warning));
    assert_eq!(level("ringbolt_store_stored_bytes 3.4e9"), Some(Level::Ok));
    assert_eq!(level(""), Some(Level::Ok));
}

#[test]
fn members_of_two_releases_get_a_warning() {
    let upgraded = member(r#"ringbolt_build_info{version="9.0.0"} 1"#);
    assert!(observe(&upgraded).server().starts_with("Ringbolt 9.0.0, API"));
    let mut older = member("");
    older.status.as_mut().unwrap().version = "3.6.0".into();
    for other in [upgraded, older] {
        let found = complaints([member(""), member(""), other], &Advice::default());
        assert_eq!(found, [(Level::Warning, "versions")]);
    }
}

#[test]
fn a_lack_of_room_is_left_to_the_verdict() {
    let series = |name, ratio| format!("ringbolt_fullness_ratio{{resource=\"{name}\"}} {ratio}\n");
    for (memory, text) in [
        (0.2, "disk is fullest, at 79 %"),
        (0.81, "has used 81 % of its memory"),
        (1.0, "has used 100 % of its memory"),
    ] {
        let metrics = series("quota", 0.07) + &series("memory", memory) + &series("disk", 0.79);
        let view = View { members: vec![member(&metrics)], ..View::default() };
        let verdict = Verdict::of(&view);
        let findings = judge(&view, &[observe(&view.members[0])], &verdict, &Advice::default());
        let own = findings.iter().filter(|it| it.check == "fullness").map(|it| &it.cause);
        let all = Vec::from_iter(own.chain(verdict.causes.iter().map(|it| &it.cause)));
        assert!(all.len() == 1 && all[0].contains(text), "{all:?}");
    }
}
