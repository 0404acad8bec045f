//! Compares `/metrics` of a new member with etcd 3.7's, and checks that activity is counted.

mod reference;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::{Mode, Replica, ReplicaConfig};
use ringbolt_engine::state::Command;
use ringbolt_engine::watch::Hub;
use ringbolt_io::Io;
use ringbolt_io::sim::{SimConfig, World};
use ringbolt_proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, PutRequest};
use ringbolt_proto::method::METHODS;

use super::rpc::InstrumentedService;
use super::*;
use crate::codec::grpc::Code;
use crate::config::{Input, Outcome, load};
use crate::limits::CLIENT_VERSION_BYTES_MAX;
use crate::process::reload::Reloader;
use crate::rpc::{CallEvent, Service};

/// The name and type of each family that a new single-member etcd 3.7 shows and that applies to
/// Ringbolt. Peer families and families that appear with their first series are not listed.
const FRESH: &[(&str, &str)] = &[
    ("etcd_cluster_version", "gauge"),
    ("etcd_debugging_lease_ttl_total", "histogram"),
    ("etcd_debugging_mvcc_db_compaction_keys_total", "counter"),
    ("etcd_debugging_mvcc_db_compaction_last", "gauge"),
    ("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", "histogram"),
    ("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", "histogram"),
    ("etcd_debugging_mvcc_events_total", "counter"),
    ("etcd_debugging_mvcc_keys_total", "gauge"),
    ("etcd_debugging_mvcc_pending_events_total", "gauge"),
    ("etcd_debugging_mvcc_slow_watcher_total", "gauge"),
    ("etcd_debugging_mvcc_total_put_size_in_bytes", "gauge"),
    ("etcd_debugging_mvcc_watch_stream_total", "gauge"),
    ("etcd_debugging_mvcc_watcher_total", "gauge"),
    ("etcd_debugging_snap_save_total_duration_seconds", "histogram"),
    ("etcd_disk_backend_commit_duration_seconds", "histogram"),
    ("etcd_disk_backend_defrag_duration_seconds", "histogram"),
    ("etcd_disk_backend_snapshot_duration_seconds", "histogram"),
    ("etcd_disk_defrag_inflight", "gauge"),
    ("etcd_disk_wal_fsync_duration_seconds", "histogram"),
    ("etcd_disk_wal_write_bytes_total", "gauge"),
    ("etcd_disk_wal_write_duration_seconds", "histogram"),
    ("etcd_mvcc_db_open_read_transactions", "gauge"),
    ("etcd_mvcc_db_total_size_in_bytes", "gauge"),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge"),
    ("etcd_mvcc_delete_total", "counter"),
    ("etcd_mvcc_hash_duration_seconds", "histogram"),
    ("etcd_mvcc_hash_rev_duration_seconds", "histogram"),
    ("etcd_mvcc_put_total", "counter"),
    ("etcd_mvcc_range_total", "counter"),
    ("etcd_mvcc_txn_total", "counter"),
    ("etcd_network_client_grpc_received_bytes_total", "counter"),
    ("etcd_network_client_grpc_sent_bytes_total", "counter"),
    ("etcd_network_known_peers", "gauge"),
    ("etcd_server_feature_enabled", "gauge"),
    ("etcd_server_go_version", "gauge"),
    ("etcd_server_has_leader", "gauge"),
    ("etcd_server_health_failures", "counter"),
    ("etcd_server_health_success", "counter"),
    ("etcd_server_heartbeat_send_failures_total", "counter"),
    ("etcd_server_id", "gauge"),
    ("etcd_server_is_leader", "gauge"),
    ("etcd_server_is_learner", "gauge"),
    ("etcd_server_leader_changes_seen_total", "counter"),
    ("etcd_server_learner_promote_successes", "counter"),
    ("etcd_server_proposals_applied_total", "gauge"),
    ("etcd_server_proposals_committed_total", "gauge"),
    ("etcd_server_proposals_failed_total", "counter"),
    ("etcd_server_proposals_pending", "gauge"),
    ("etcd_server_quota_backend_bytes", "gauge"),
    ("etcd_server_read_indexes_failed_total", "counter"),
    ("etcd_server_slow_apply_total", "counter"),
    ("etcd_server_slow_read_indexes_total", "counter"),
    ("etcd_server_snapshot_apply_in_progress_total", "gauge"),
    ("etcd_server_version", "gauge"),
    ("etcd_snap_db_fsync_duration_seconds", "histogram"),
    ("etcd_snap_db_save_total_duration_seconds", "histogram"),
    ("etcd_snap_fsync_duration_seconds", "histogram"),
    ("grpc_server_handled_total", "counter"),
    ("grpc_server_msg_received_total", "counter"),
    ("grpc_server_msg_sent_total", "counter"),
    ("grpc_server_started_total", "counter"),
    ("os_fd_limit", "gauge"),
    ("os_fd_used", "gauge"),
    ("process_cpu_seconds_total", "counter"),
    ("process_max_fds", "gauge"),
    ("process_open_fds", "gauge"),
    ("process_resident_memory_bytes", "gauge"),
    ("process_start_time_seconds", "gauge"),
    ("process_virtual_memory_bytes", "gauge"),
];

fn config(arguments: &[&str]) -> Config {
    let arguments: Vec<String> =
        ["etcd"].iter().chain(arguments).map(|word| (*word).to_owned()).collect();
    let read_file = |_: &std::path::Path| Err(String::new());
    let input = Input {
        arguments: &arguments,
        environment: &[],
        read_file: &read_file,
        default_host: &|| None,
        translate_path: |_, path| path.into(),
    };
    match load(&input) {
        Outcome::Run(config, _) => *config,
        Outcome::Exit(stop) => panic!("{stop:?}"),
    }
}

/// Scrapes a new member after running `act` on its metrics.
fn scrape(arguments: &[&str], act: impl FnOnce(&Rc<Metrics>) + 'static) -> String {
    scrape_after(arguments, None, act)
}

/// As `scrape`, on a member that has applied `command`.
fn scrape_after(
    arguments: &[&str],
    command: Option<Command>,
    act: impl FnOnce(&Rc<Metrics>) + 'static,
) -> String {
    let config = config(arguments);
    let mut world = World::new(1, SimConfig::default());
    let machine = world.add_machine();
    world.make_dir(machine, "/data".as_ref());
    let text = Rc::new(RefCell::new(String::new()));
    let filled = text.clone();
    world.start(machine, move |io: &Io| {
        let io = io.clone();
        io.clone().spawn("test", async move {
            let settings = ReplicaConfig::new("n1", "/data".into(), Mode::Memory);
            let replica = Replica::open(io.clone(), settings).await.expect("an empty directory");
            let tls = Tls::load(&config, &Reloader::new()).expect("no file is configured");
            let metrics = Metrics::new(&config, config.default_keyspace(), io.engine_name(), tls);
            metrics.observe(&replica, Duration::from_millis(100));
            if let Some(command) = command {
                replica.propose(command).await.expect("it is applied");
            }
            act(&metrics);
            let hub = Hub::new(replica.state().mvcc.revision(), 0);
            *filled.borrow_mut() = metrics.render(&replica, &hub);
        });
    });
    world.run_for(Duration::from_secs(5));
    let text = text.borrow().clone();
    assert!(!text.is_empty(), "the scrape completed");
    text
}

fn types(text: &str) -> BTreeMap<&str, &str> {
    let lines = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    lines.map(|line| line.split_once(' ').expect("a name and a type")).collect()
}

/// Each of etcd's families is present with its type, and no other family uses etcd's prefixes.
#[test]
fn names_and_types() {
    let text = scrape(&[], |_| {});
    let found = types(&text);
    for (name, kind) in FRESH {
        assert_eq!(found.get(name), Some(kind), "{name}");
    }
    let optional = |name: &str| {
        ["etcd_debugging_", "process_", "promhttp_", "ringbolt_"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
    };
    for name in found.keys().filter(|name| !optional(name)) {
        assert!(FRESH.iter().any(|(known, _)| known == name), "{name} is not a family of etcd");
    }
    let names: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
    assert!(names.is_sorted());
}

/// The bytes of puts, the TTLs of leases and the times of compactions come from applied entries.
#[test]
fn applied_entries_are_measured() {
    let value = |command, name: &str| {
        let text = scrape_after(&[], Some(command), |_| {});
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.expect(name).parse::<f64>().expect("a number").to_string()
    };
    let put = PutRequest { key: "key".into(), value: "value".into(), ..Default::default() };
    assert_eq!(value(Command::Put(put), "etcd_debugging_mvcc_total_put_size_in_bytes"), "8");
    let grant = Command::LeaseGrant(LeaseGrantRequest { ttl: 60, id: 1 });
    assert_eq!(value(grant, "etcd_debugging_lease_ttl_total_sum"), "60");
    let compacted = |name| {
        let compact = Command::Compact(CompactionRequest { revision: 1, physical: true });
        value(compact, &format!("etcd_debugging_mvcc_db_compaction_{name}"))
    };
    assert_eq!(compacted("total_duration_milliseconds_count"), "1");
    assert_eq!(compacted("pause_duration_milliseconds_count"), "1");
    assert_ne!(compacted("last"), "0");
}

/// A new member shows the expected labels, values and buckets.
#[test]
fn fresh_values() {
    let text = scrape(&[], |_| {});
    let expected = [
        "etcd_cluster_version{cluster_version=\"3.7\"} 1",
        "etcd_server_version{server_version=\"3.7.3\"} 1",
        "etcd_server_has_leader 1",
        "etcd_server_is_leader 1",
        "etcd_server_is_learner 0",
        "etcd_server_quota_backend_bytes 2.147483648e+09",
        "etcd_server_feature_enabled{name=\"AllAlpha\",stage=\"ALPHA\"} 0",
        "etcd_server_feature_enabled{name=\"FastLeaseKeepAlive\",stage=\"BETA\"} 1",
        "etcd_debugging_auth_revision 1",
        "etcd_debugging_mvcc_current_revision 1",
        "etcd_debugging_mvcc_compact_revision -1",
        "etcd_debugging_mvcc_db_compaction_last 0",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"}",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"8.192\"}",
        "etcd_disk_backend_commit_duration_seconds_bucket{le=\"+Inf\"}",
        "promhttp_metric_handler_requests_total{code=\"503\"} 0",
        "ringbolt_keyspace_info{fsync=\"safe\",keyspace=\"default\"} 1",
        "ringbolt_io_engine{engine=\"sim\"} 1",
    ];
    for line in expected {
        assert!(text.lines().any(|found| found.starts_with(line)), "{line}");
    }
    let gates = text.lines().filter(|line| line.starts_with("etcd_server_feature_enabled{"));
    assert_eq!(gates.count(), 13);
    let handled = text.lines().filter(|line| line.starts_with("grpc_server_handled_total{"));
    assert_eq!(handled.count(), 47 * 17);
    let started = "grpc_server_started_total{grpc_method=\"Watch\",\
         grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 0";
    assert!(text.lines().any(|line| line == started));
}

/// Alerts divide the size by the quota, so "no quota" must be -1 as in etcd, not 0.
#[test]
fn a_store_without_quota_does_not_look_full() {
    let quota = |argument: &str| {
        let text = scrape(&[argument], |_| {});
        let name = "etcd_server_quota_backend_bytes ";
        let value = text.lines().find_map(|line| line.strip_prefix(name));
        value.expect("the quota gauge exists").to_owned()
    };
    assert_eq!(quota("--quota-backend-bytes=-1"), "-1");
    assert_eq!(quota("--quota-backend-bytes=0"), "2.147483648e+09");
}

/// A client can send any text as its version. Used as labels, 64 texts of 60 kB would add 4 MB to
/// every scrape until the next restart.
#[test]
fn a_long_client_version_is_no_label() {
    let text = scrape(&[], |metrics| {
        let method = METHODS.iter().find(|method| method.method == "Put").expect("a method");
        for size in [CLIENT_VERSION_BYTES_MAX, CLIENT_VERSION_BYTES_MAX + 1, 60_000] {
            let version = vec![b'3'; size];
            let client_version = Some(&version[..]);
            metrics.rpcs.observe(&CallEvent::Started { method, client_version });
        }
    });
    let name = "etcd_server_client_requests_total{client_api_version=";
    let lines: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix(name)).collect();
    let longest = "3".repeat(CLIENT_VERSION_BYTES_MAX);
    let first = format!("\"{longest}\",type=\"unary\"}} 1");
    assert!(lines.contains(&&first[..]), "{lines:?}");
    assert!(lines.contains(&"\"unknown\",type=\"unary\"} 2"), "{lines:?}");
}

/// Calls, transactions and health checks show up in their families.
#[test]
fn calls_and_checks_are_counted() {
    struct Nothing;
    impl Service for Nothing {
        fn call(self: Rc<Self>, _: crate::rpc::Call) {}
    }
    let text = scrape(&["--metrics=extensive"], |metrics| {
        let counted = InstrumentedService::new(
            Rc::new(Nothing),
            metrics.clone(),
            Duration::from_secs(1),
            None,
        );
        let method = |name: &str| {
            METHODS.iter().find(|method| method.method == name).expect("a method of the table")
        };
        for (name, code) in [("Put", Code::Ok), ("Range", Code::NotFound), ("Lock", Code::Ok)] {
            let method = method(name);
            counted.observe(&CallEvent::Started { method, client_version: Some(b"3.7") });
            counted.observe(&CallEvent::Received { method, bytes: 10 });
            counted.observe(&CallEvent::Sent { method, messages: 1, bytes: 5 });
            let took = Duration::from_millis(3);
            counted.observe(&CallEvent::Ended { method, code, took });
        }
        let watch = METHODS.iter().find(|row| row.service == "etcdserverpb.Watch");
        let method = watch.expect("a method of the table");
        counted.observe(&CallEvent::Started { method, client_version: None });
        metrics.count_check("readyz", "non_learner", true);
        metrics.count_check("readyz", "non_learner", false);
        metrics.count_health(true);
        metrics.keys.add(Operations { puts: 2, txns: 1, ..Operations::default() });
    });
    let put = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
    let expected = [
        format!("grpc_server_started_total{{{put}}} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"OK\",{put}}} 1"),
        format!("grpc_server_handling_seconds_bucket{{{put},le=\"0.005\"}} 1"),
        "etcd_server_client_requests_total{client_api_version=\"3.7\",type=\"unary\"} 3".into(),
        "etcd_server_client_requests_total{client_api_version=\"unknown\",type=\"stream\"} 1"
            .into(),
        "etcd_network_client_grpc_received_bytes_total 30".into(),
        "etcd_network_client_grpc_sent_bytes_total 15".into(),
        "etcd_server_request_duration_seconds_count{success=\"true\",type=\"Put\"} 1".into(),
        "etcd_server_range_duration_seconds_count{success=\"false\"} 1".into(),
        "etcd_debugging_mvcc_watch_stream_total 1".into(),
        "etcd_server_healthcheck{name=\"non_learner\",type=\"readyz\"} 0".into(),
        "etcd_server_health_success 1".into(),
        "etcd_mvcc_put_total 2".into(),
        "etcd_mvcc_txn_total 1".into(),
    ];
    for line in expected {
        assert!(text.lines().any(|found| found == line), "{line}");
    }
    let lock = text.lines().filter(|line| line.contains("grpc_service=\"v3lockpb.Lock\""));
    assert!(lock.count() > 0);
}
