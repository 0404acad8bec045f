//! All metric families of a keyspace: etcd's under their original names, and our `ringbolt_*`.
//!
//! The families of the Go runtime, bbolt's internals, the v2 store and the gRPC proxy are omitted,
//! because they have no counterpart here.

use std::sync::atomic::Ordering;

use ringbolt_engine::peer::PeerStatus;
use ringbolt_engine::replica::{Replica, Resource, Status};
use ringbolt_engine::watch::Hub;
use ringbolt_io::process::{self, ProcessStats};
use ringbolt_proto::etcdserverpb::AlarmType;

use super::counter::Histogram;
use super::text::{Exposition, Kind, float, signed};
use super::{Metrics, certificates, problems};
use crate::budget::{OWNERS, REFUSALS};
use crate::config::gates::GATES;
use crate::config::help::GO_VERSION;
use crate::config::keyspace::Fsync;
use crate::version::{RELEASE, SERVER_VERSION};

/// Renders all families in the Prometheus text format.
pub fn render(metrics: &Metrics, replica: &Replica, hub: &Hub) -> String {
    let mut out = Exposition::default();
    let status = replica.status();
    server(&mut out, metrics, replica, &status);
    members(&mut out, replica, &status);
    proposals(&mut out, metrics, &status);
    let peers = replica.peers();
    raft(&mut out, metrics, &status, &peers);
    metrics.peers.write(&mut out, status.member_id, &peers);
    store(&mut out, metrics, &status);
    compactions(&mut out, metrics, replica);
    disk(&mut out, metrics, &status);
    let ratios = Vec::from_iter(replica.fullness());
    fullness(&mut out, &ratios);
    problems::write(&mut out, replica, &status, &peers, &ratios);
    problems::write_keyspaces(&mut out, &replica.keyspaces_health().problems);
    watches(&mut out, metrics, hub);
    leases(&mut out, metrics, &status);
    health(&mut out, metrics);
    certificates::write(&mut out, &metrics.tls.certificates());
    metrics.rpcs.write(&mut out);
    process_figures(&mut out, metrics, &process::stats());
    ringbolt_families(&mut out, metrics, &status);
    if let Some(source) = &*metrics.limits_source.borrow() {
        super::prefix_limits::write(&mut out, &source());
    }
    handshakes(&mut out);
    spans(&mut out);
    super::executors::write(&mut out);
    out.text()
}

fn spans(out: &mut Exposition) {
    let counts = &crate::trace::COUNTS;
    let name = "ringbolt_trace_spans_exported_total";
    let help = "Spans of this process that the trace collector has accepted.";
    counter(out, name, help, counts.exported.load(Ordering::Relaxed));
    for (reason, count) in [("export_failed", &counts.failed), ("queue_full", &counts.overflowed)] {
        let name = "ringbolt_trace_spans_dropped_total";
        let help = "Spans of this process that were dropped.";
        let count = float(count.load(Ordering::Relaxed));
        out.value(Kind::Counter, name, help, &[("reason", reason)], count);
    }
}

fn fullness(out: &mut Exposition, ratios: &[(Resource, f64)]) {
    let help = "Used fraction of the quota, the memory or the disk. At 1, writes are refused.";
    for (resource, ratio) in ratios {
        let labels = [("resource", resource.as_str())];
        out.value(Kind::Gauge, "ringbolt_fullness_ratio", help, &labels, *ratio);
    }
}

/// The TLS handshakes of the whole process.
fn handshakes(out: &mut Exposition) {
    let name = "ringbolt_tls_handshakes_total";
    let help = "TLS handshakes of the process, by the other side's kind and by result.";
    for counts in crate::net::handshake::counts() {
        for (result, count) in [("completed", counts.completed), ("failed", counts.failed)] {
            let labels = [("kind", counts.kind), ("result", result)];
            out.value(Kind::Counter, name, help, &labels, float(count));
        }
    }
}

fn gauge(out: &mut Exposition, name: &'static str, help: &'static str, value: f64) {
    out.value(Kind::Gauge, name, help, &[], value);
}

fn counter(out: &mut Exposition, name: &'static str, help: &'static str, value: u64) {
    out.value(Kind::Counter, name, help, &[], float(value));
}

fn histogram(out: &mut Exposition, name: &'static str, help: &'static str, from: &Histogram) {
    let buckets = from.snapshot();
    out.histogram(name, help, &[], buckets);
}

fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

fn server(out: &mut Exposition, metrics: &Metrics, replica: &Replica, status: &Status) {
    let state = replica.state();
    let id = status.member_id.to_string();
    if let Some((version, _)) = state.cluster_version.rsplit_once('.') {
        let name = "etcd_cluster_version";
        let labels = [("cluster_version", version)];
        out.value(Kind::Gauge, name, "The cluster version, as a label.", &labels, 1.0);
    }
    let help = "The version of this server, as a label.";
    out.value(Kind::Gauge, "etcd_server_version", help, &[("server_version", SERVER_VERSION)], 1.0);
    let help = "A placeholder for the Go version, as a label.";
    let labels = [("server_go_version", GO_VERSION)];
    out.value(Kind::Gauge, "etcd_server_go_version", help, &labels, 1.0);
    let help = "The id of this member, as a label.";
    out.value(Kind::Gauge, "etcd_server_id", help, &[("server_id", &id)], 1.0);
    let is_leader = status.leader == Some(status.member_id);
    gauge(
        out,
        "etcd_server_has_leader",
        "1 when a leader is known.",
        flag(status.leader.is_some()),
    );
    gauge(out, "etcd_server_is_leader", "1 when this member is the leader.", flag(is_leader));
    let is_learner = status.is_learner;
    gauge(out, "etcd_server_is_learner", "1 when this member is a learner.", flag(is_learner));
    let help = "The revision of the users and roles.";
    gauge(out, "etcd_debugging_auth_revision", help, float(state.auth.revision()));
    for (alarm, member) in state.alarms.iter() {
        let kind = AlarmType::try_from(alarm)
            .map_or(alarm.to_string(), |kind| kind.as_str_name().to_owned());
        let member = member.to_string();
        let labels = [("alarm_type", kind.as_str()), ("server_id", member.as_str())];
        let help = "1 for each active alarm. etcd counts how often it was raised.";
        out.value(Kind::Gauge, "etcd_debugging_server_alarms", help, &labels, 1.0);
    }
    for (name, stage, _) in GATES {
        let labels = [("name", *name), ("stage", stage.label())];
        let open = flag(metrics.info.gates.is_enabled(name));
        let help = "1 for each enabled feature gate.";
        out.value(Kind::Gauge, "etcd_server_feature_enabled", help, &labels, open);
    }
    // -1 as in etcd. Alerts divide by the quota, so 0 would make the store look full.
    let quota = metrics.info.quota_bytes.map_or(-1.0, float);
    let help = "The space quota in bytes; -1 if there is none.";
    gauge(out, "etcd_server_quota_backend_bytes", help, quota);
    let help = "The interval of the progress notifications to idle watchers.";
    let interval_s = metrics.info.progress_interval.as_secs_f64();
    gauge(out, "ringbolt_watch_progress_interval_seconds", help, interval_s);
}

fn members(out: &mut Exposition, replica: &Replica, status: &Status) {
    let local = status.member_id.to_string();
    for member in replica.members().iter() {
        let (id, name) = (member.id.to_string(), member.name.as_str());
        let labels = [("Local", local.as_str()), ("Remote", id.as_str())];
        let help = "Known members, including this one.";
        out.value(Kind::Gauge, "etcd_network_known_peers", help, &labels, 1.0);
        let learner = if member.is_learner { "true" } else { "false" };
        let labels = [("id", id.as_str()), ("learner", learner), ("name", name)];
        let help = "Each member of the cluster. Its name is empty until it has started.";
        out.value(Kind::Gauge, "ringbolt_member_info", help, &labels, 1.0);
    }
    if let Some(leader) = status.leader {
        let (id, members) = (leader.to_string(), replica.members());
        let name = members.get(leader).map_or("", |member| &member.name);
        let help = "The leader. There is no series while this member knows of none.";
        out.value(Kind::Gauge, "ringbolt_leader_info", help, &[("id", &id), ("name", name)], 1.0);
    }
    let help = "Leaders that this member gave up early, because their machines stopped answering.";
    counter(out, "ringbolt_lost_machines_total", help, status.lost_machines);
    let help = "For how much longer this member gives up no leader early, after a wrong guess.";
    gauge(
        out,
        "ringbolt_lost_machine_backoff_seconds",
        help,
        status.detector_backoff.as_secs_f64(),
    );
}

fn proposals(out: &mut Exposition, metrics: &Metrics, status: &Status) {
    let name = "etcd_server_proposals_applied_total";
    let help = "The last index applied. Unlike in etcd, a read of users or roles takes no index, \
                nor does a write that is refused before it is proposed.";
    gauge(out, name, help, float(status.applied));
    let name = "etcd_server_proposals_committed_total";
    gauge(out, name, "The last index committed.", float(status.commit));
    let waiting = float(u64::try_from(status.proposals_waiting).unwrap_or(0));
    gauge(out, "etcd_server_proposals_pending", "Proposals that wait for their result.", waiting);
    let help = "Proposals that timed out.";
    counter(out, "etcd_server_proposals_failed_total", help, status.proposals_failed);
    for ((op, success), times) in metrics.stages.entries.borrow().iter() {
        let buckets = times.snapshot();
        let success = if *success { "true" } else { "false" };
        let labels = [("version", "v3"), ("op", *op), ("success", success)];
        let name = "etcd_server_apply_duration_seconds";
        let help = "Time to apply one entry, by operation. Unlike in etcd, there is no `unknown`.";
        out.histogram(name, help, &labels, buckets);
    }
    let slow = metrics.stages.slow_applies.get() + metrics.keys.slow_reads.get();
    counter(out, "etcd_server_slow_apply_total", "Slow reads and slow apply batches.", slow);
}

fn raft(out: &mut Exposition, metrics: &Metrics, status: &Status, peers: &[PeerStatus]) {
    let name = "etcd_server_leader_changes_seen_total";
    let help = "Elections seen, also if the same member has won. etcd also counts a lost contact \
                with the leader that returns without an election.";
    counter(out, name, help, status.leader_changes);
    let name = "etcd_server_heartbeat_send_failures_total";
    counter(out, name, "Heartbeats that this leader sent late.", status.late_heartbeats);
    let name = "etcd_server_learner_promote_successes";
    counter(out, name, "Learners this leader promoted.", status.learners_promoted);
    for (reason, count) in metrics.refused_promotions.borrow().iter() {
        let (name, help) =
            ("etcd_server_learner_promote_failures", "Refused promotions of a learner.");
        out.value(Kind::Counter, name, help, &[("Reason", reason)], float(*count));
    }
    let name = "etcd_server_read_indexes_failed_total";
    let help = "Reads whose ReadIndex timed out. etcd counts those only as slow.";
    counter(out, name, help, status.read_index_failures);
    let name = "etcd_server_slow_read_indexes_total";
    counter(out, name, "Reads whose ReadIndex timed out.", status.read_index_failures);
    let name = "etcd_server_snapshot_apply_in_progress_total";
    let is_receiving = peers.iter().any(|peer| peer.is_receiving_snapshot);
    gauge(out, name, "1 while a leader's snapshot is received.", flag(is_receiving));
    let name = "ringbolt_snapshots_installed_total";
    let help = "Received snapshots that replaced this member's state.";
    counter(out, name, help, status.snapshots_installed);
    let help = "1 while this member may have lost entries and does not vote.";
    gauge(out, "ringbolt_member_recovering", help, flag(status.is_recovering));
    history(out, status);
}

fn history(out: &mut Exposition, status: &Status) {
    if let Some(history) = status.history {
        let id = history.id.to_string();
        let help = "The id and origin of this member's history: the line of committed entries \
                    since the cluster was founded, restored, forced or otherwise begun anew.";
        let labels = [("id", id.as_str()), ("origin", history.origin.name())];
        out.value(Kind::Gauge, "ringbolt_history_info", help, &labels, 1.0);
    }
    let help = "Peers heard in the last ten seconds whose log belongs to another history than this \
                member's, such as after a forced new cluster.";
    gauge(out, "ringbolt_history_conflicts", help, float(status.conflicts as u64));
    let help = "Size of the old data files that this member has moved aside, not deleted.";
    gauge(out, "ringbolt_set_aside_bytes", help, float(status.set_aside_bytes));
    let mixed = status.mixed.unwrap_or_default();
    let help = "1 during a move from etcd, while the cluster may have etcd members.";
    gauge(out, "ringbolt_mixed", help, float(status.mixed.is_some().into()));
    let help = "Members that ran etcd when they were last heard.";
    gauge(out, "ringbolt_mixed_etcd_members", help, float(mixed.etcd_members as u64));
    let help = "Members whose keys differed from this member's when they were last compared.";
    gauge(out, "ringbolt_mixed_differing_members", help, float(mixed.differing_members as u64));
    let help = "The last revision at which this member's hash matched an etcd member's.";
    gauge(out, "ringbolt_mixed_equal_revision", help, float(mixed.equal_revision.0.unsigned_abs()));
}

fn store(out: &mut Exposition, metrics: &Metrics, status: &Status) {
    let keys = &metrics.keys;
    let help = "Puts applied. Every member counts them.";
    counter(out, "etcd_mvcc_put_total", help, keys.puts.get());
    let help = "Size of the keys and values of the puts applied.";
    gauge(out, "etcd_debugging_mvcc_total_put_size_in_bytes", help, float(keys.put_bytes.get()));
    let help = "Deletes applied, and the keys of revoked leases. Every member counts them.";
    counter(out, "etcd_mvcc_delete_total", help, keys.deletes.get());
    let help = "Ranges, compares and reads of a previous value. etcd skips the compares after one \
                that fails. It also counts failed requests, and its own reads for health checks, \
                watchers and compactions.";
    counter(out, "etcd_mvcc_range_total", help, keys.ranges.get());
    let help = "Requests with more than one range, put or delete. As in etcd, the compares of a \
                write count as a request of their own.";
    counter(out, "etcd_mvcc_txn_total", help, keys.txns.get());
    let size = float(status.db_size_bytes);
    let help = "What keys, values, history and leases count against the quota.";
    gauge(out, "etcd_mvcc_db_total_size_in_bytes", help, size);
    gauge(out, "etcd_mvcc_db_total_size_in_use_in_bytes", help, size);
    let help = "Size of the store with every value in full, as the quota counts it.";
    gauge(out, "ringbolt_store_logical_bytes", help, size);
    let help = "Size of the store in memory, with similar values as patches.";
    gauge(out, "ringbolt_store_stored_bytes", help, float(status.stored_bytes));
    let help = "Base values, against which similar values are stored as patches.";
    gauge(out, "ringbolt_store_bases", help, float(status.bases_count));
    let help = "Applied entries whose value was logged as a patch against a similar value.";
    counter(out, "ringbolt_patched_entries_total", help, status.patched_entries);
    let help = "Always 0, because a read opens no transaction.";
    gauge(out, "etcd_mvcc_db_open_read_transactions", help, 0.0);
    let revision = signed(status.revision.0);
    gauge(out, "etcd_debugging_mvcc_current_revision", "The store's revision.", revision);
    let compacted = signed(status.compacted.0);
    gauge(out, "etcd_debugging_mvcc_compact_revision", "The compacted revision.", compacted);
    let live = float(status.keys_count);
    gauge(out, "etcd_debugging_mvcc_keys_total", "Keys that exist.", live);
}

fn compactions(out: &mut Exposition, metrics: &Metrics, replica: &Replica) {
    let stages = &metrics.stages;
    let name = "etcd_debugging_mvcc_db_compaction_keys_total";
    let help = "Versions removed by compaction. Unlike in etcd, a start may repeat a compaction.";
    counter(out, name, help, replica.state().mvcc.removed_count());
    let name = "etcd_debugging_mvcc_db_compaction_last";
    let help = "The Unix time at which the last compaction ended; 0 until one has.";
    gauge(out, name, help, float(stages.compacted_at_s.get()));
    let name = "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds";
    let help = "Time for which one time slice of a compaction has kept requests waiting.";
    histogram(out, name, help, &stages.compaction_slice_ms);
    let name = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds";
    let help = "Time of a whole compaction. Unlike in etcd, a busy member spreads it over up to \
                half of the time between two compactions.";
    histogram(out, name, help, &stages.compaction_ms);
}

fn disk(out: &mut Exposition, metrics: &Metrics, status: &Status) {
    let stages = &metrics.stages;
    let name = "etcd_disk_wal_fsync_duration_seconds";
    let help = "Time from submitting a WAL write until it is durable in the fsync mode.";
    histogram(out, name, help, &stages.wal_write);
    // One durable write replaces etcd's write and fsync, so both families show the same data.
    let name = "etcd_disk_wal_write_duration_seconds";
    histogram(out, name, help, &stages.wal_write);
    let written = status.wal.written_bytes.saturating_sub(metrics.wal_bytes_at_open.get());
    let written = float(written);
    gauge(out, "etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.", written);
    let name = "etcd_disk_backend_commit_duration_seconds";
    histogram(out, name, "Time to apply one batch of entries.", &stages.turn_apply);
    let name = "etcd_disk_backend_snapshot_duration_seconds";
    histogram(out, name, "Time to write a checkpoint or send a backup.", &stages.checkpoint);
    let help = "Always 0, because a defragmentation does not block the member.";
    gauge(out, "etcd_disk_defrag_inflight", help, 0.0);
    let name = "etcd_snap_db_fsync_duration_seconds";
    histogram(out, name, "Time to sync a received snapshot.", &stages.snapshot_sync);
    let name = "etcd_snap_db_save_total_duration_seconds";
    histogram(out, name, "Time to receive and store a snapshot.", &stages.snapshot_save);
    let name = "etcd_debugging_snap_save_total_duration_seconds";
    let help = "Time to write a checkpoint. It holds the whole store, so it takes much longer than \
                etcd's snapshot, but requests do not wait for it.";
    histogram(out, name, help, &stages.checkpoint_save);
    let name = "etcd_snap_fsync_duration_seconds";
    histogram(out, name, "Time to sync a checkpoint.", &stages.checkpoint_sync);
    let bytes = stages.checkpoint_bytes.get();
    counter(out, "ringbolt_checkpoint_bytes_total", "Bytes of checkpoints written.", bytes);
    let help = "1 while the disk lacks space for the spare WAL segments or the next checkpoint.";
    gauge(out, "ringbolt_disk_full", help, flag(status.is_disk_full));
    let help = "1 once the data or WAL directory was deleted or moved under the running member.";
    gauge(out, "ringbolt_directory_gone", help, flag(status.is_directory_gone));
    let help = "For how long work has waited for the disk without any progress.";
    gauge(out, "ringbolt_disk_stall_seconds", help, status.disk_stall.as_secs_f64());
    let help = "Leadership transfers that this member began because its disk hung or was full.";
    counter(out, "ringbolt_disk_hand_overs_total", help, status.disk_hand_overs);
    wal(out, status);
}

fn wal(out: &mut Exposition, status: &Status) {
    let count = |number: usize| float(u64::try_from(number).unwrap_or(0));
    let log = &status.wal;
    let rows = [
        (
            "ringbolt_log_writes_in_flight",
            "WAL writes that are not durable yet.",
            count(status.writes_in_flight),
        ),
        (
            "ringbolt_log_durable_lag_entries",
            "Raft entries appended but not committed.",
            float(status.last.saturating_sub(status.commit)),
        ),
        (
            "ringbolt_log_durable_lag_appends",
            "Appends that the WAL has not yet acknowledged.",
            float(log.durable_lag),
        ),
        (
            "ringbolt_log_batches_in_flight",
            "WAL batches being written.",
            count(log.batches_in_flight),
        ),
        (
            "ringbolt_log_waiting_bytes",
            "Bytes waiting for the next group commit.",
            count(log.waiting_bytes),
        ),
        ("ringbolt_log_segments", "WAL segments that hold entries.", count(log.segments)),
        (
            "ringbolt_log_segments_free",
            "Preallocated WAL segments that are free.",
            count(log.segments_free),
        ),
        (
            "ringbolt_log_oldest_index",
            "Index of the oldest entry in the WAL; 0 if there is none.",
            float(log.oldest_index.0),
        ),
        (
            "ringbolt_log_bytes_since_checkpoint",
            "WAL bytes used since the newest checkpoint.",
            float(log.bytes_since_checkpoint),
        ),
        ("ringbolt_log_bytes", "Total WAL bytes used.", float(log.bytes)),
    ];
    for (name, help, value) in rows {
        gauge(out, name, help, value);
    }
}

fn watches(out: &mut Exposition, metrics: &Metrics, hub: &Hub) {
    let count = |number: usize| float(u64::try_from(number).unwrap_or(0));
    let streams = float(metrics.rpcs.open("etcdserverpb.Watch", "Watch"));
    gauge(out, "etcd_debugging_mvcc_watch_stream_total", "Watch streams that are open.", streams);
    let watchers = count(hub.watchers_count());
    gauge(out, "etcd_debugging_mvcc_watcher_total", "Watchers that exist.", watchers);
    let behind = count(hub.dirty_count());
    let help = "Watchers with undelivered events.";
    gauge(out, "etcd_debugging_mvcc_slow_watcher_total", help, behind);
    let help = "Always 0, because watchers read their events from the history.";
    gauge(out, "etcd_debugging_mvcc_pending_events_total", help, 0.0);
    let help = "Events sent to watchers.";
    counter(out, "etcd_debugging_mvcc_events_total", help, hub.events_sent());
}

fn leases(out: &mut Exposition, metrics: &Metrics, status: &Status) {
    let entries = metrics.stages.entries.borrow();
    let applied = |name| entries.get(&(name, true)).map_or(0, Histogram::count);
    let help = "Leases granted. Every member counts them.";
    counter(out, "etcd_debugging_lease_granted_total", help, applied("LeaseGrant"));
    let help = "The TTLs of the leases granted, in seconds.";
    histogram(out, "etcd_debugging_lease_ttl_total", help, &metrics.lease_ttls_s);
    let help = "Leases revoked by a client or on expiry. Every member counts them.";
    counter(out, "etcd_debugging_lease_revoked_total", help, applied("LeaseRevoke"));
    let help = "Leases renewed. Only the leader counts them.";
    counter(out, "etcd_debugging_lease_renewed_total", help, status.leases_renewed);
    let name = "etcd_debugging_server_lease_expired_total";
    counter(out, name, "Leases that expired on this leader.", metrics.expired_leases.get());
}

fn health(out: &mut Exposition, metrics: &Metrics) {
    let [failed, passed] = &metrics.health;
    counter(out, "etcd_server_health_failures", "Failed /health checks.", failed.get());
    counter(out, "etcd_server_health_success", "Passed /health checks.", passed.get());
    for ((kind, name), (failed, passed, last)) in metrics.checks.borrow().iter() {
        let help = "The last outcome of a /livez or /readyz check.";
        let labels = [("name", *name), ("type", *kind)];
        out.value(Kind::Gauge, "etcd_server_healthcheck", help, &labels, flag(*last));
        for (status, count) in [("error", *failed), ("success", *passed)] {
            if count > 0 {
                let labels = [("name", *name), ("status", status), ("type", *kind)];
                let help = "Outcomes of /livez and /readyz checks.";
                let family = "etcd_server_healthchecks_total";
                out.value(Kind::Counter, family, help, &labels, float(count));
            }
        }
    }
}

fn process_figures(out: &mut Exposition, metrics: &Metrics, figures: &ProcessStats) {
    let used = float(figures.open_files);
    let limit = float(figures.open_files_limit);
    gauge(out, "os_fd_limit", "Limit of open files.", limit);
    gauge(out, "os_fd_used", "Open files.", used);
    gauge(out, "process_max_fds", "Limit of open files.", limit);
    gauge(out, "process_open_fds", "Open files.", used);
    let name = "process_cpu_seconds_total";
    let help = "User and system time of the process.";
    out.value(Kind::Counter, name, help, &[], figures.cpu_seconds);
    let resident = float(figures.resident_bytes);
    gauge(out, "process_resident_memory_bytes", "Resident memory.", resident);
    let help = "Start of the process since the Unix epoch.";
    gauge(out, "process_start_time_seconds", help, figures.start_seconds);
    let memory = float(figures.virtual_bytes);
    gauge(out, "process_virtual_memory_bytes", "Virtual memory.", memory);
    let name = "process_virtual_memory_max_bytes";
    gauge(out, name, "Limit of virtual memory.", float(figures.virtual_limit_bytes));
    let name = "process_network_receive_bytes_total";
    counter(out, name, "Bytes received by the network namespace.", figures.network_received_bytes);
    let name = "process_network_transmit_bytes_total";
    counter(out, name, "Bytes sent by the network namespace.", figures.network_sent_bytes);
    let name = "promhttp_metric_handler_requests_in_flight";
    gauge(out, name, "Always 1, for the scrape that reads it.", 1.0);
    for (code, count) in [("200", metrics.scrapes.get()), ("500", 0), ("503", 0)] {
        let name = "promhttp_metric_handler_requests_total";
        out.value(Kind::Counter, name, "Scrapes by status.", &[("code", code)], float(count));
    }
}

/// Families that etcd does not have: the stage latencies of a write, and the process's settings.
fn ringbolt_families(out: &mut Exposition, metrics: &Metrics, status: &Status) {
    let stages = &metrics.stages;
    let rows =
        [("queued", &stages.queued), ("durable", &stages.durable), ("applied", &stages.applied)];
    for (stage, histogram) in rows {
        let buckets = histogram.snapshot();
        let help = "Time of a write in each stage: queued, until durable, until applied.";
        let name = "ringbolt_stage_duration_seconds";
        out.histogram(name, help, &[("stage", stage)], buckets);
    }
    let info = &metrics.info;
    let labels = [("fsync", info.fsync.as_str()), ("keyspace", info.keyspace.as_str())];
    let help = "The name and fsync mode of the keyspace, as labels.";
    out.value(Kind::Gauge, "ringbolt_keyspace_info", help, &labels, 1.0);
    let help = "The release of Ringbolt, as a label.";
    out.value(Kind::Gauge, "ringbolt_build_info", help, &[("version", RELEASE)], 1.0);
    let help = "1 for the io engine in use.";
    let labels = [("engine", info.io_engine)];
    out.value(Kind::Gauge, "ringbolt_io_engine", help, &labels, 1.0);
    client_usage(out, metrics);
    let help = "1 when acknowledged writes survive loss of power.";
    let safe = flag(info.fsync == Fsync::Safe);
    gauge(out, "ringbolt_writes_are_durable", help, safe);
    let failed = flag(status.failure.is_some());
    gauge(out, "ringbolt_log_failed", "1 once a WAL write has failed.", failed);
}

/// The connections and memory budget usage of the keyspace.
fn client_usage(out: &mut Exposition, metrics: &Metrics) {
    let usage = metrics.usage_source.borrow().as_ref().map(|source| source()).unwrap_or_default();
    let size = |number: usize| float(u64::try_from(number).unwrap_or(u64::MAX));
    let rows = [("home", usage.connections_home), ("other shards", usage.connections_remote)];
    for (place, number) in rows {
        let help = "Connections, on the thread that owns the keyspace (home) and on other threads.";
        let labels = [("place", place)];
        out.value(Kind::Gauge, "ringbolt_connections", help, &labels, size(number));
    }
    let help = "The memory budget of the process, which all keyspaces share.";
    gauge(out, "ringbolt_memory_budget_bytes", help, size(usage.budget_bytes));
    let help = "Fraction of the memory budget that is used by calls or by watchers, whichever is \
                higher. At 0.5 and above, large calls wait.";
    gauge(out, "ringbolt_memory_fullest_ratio", help, usage.fill_ratio);
    for (refusal, name) in REFUSALS {
        let help = "Times that the process refused a client to protect itself, by kind.";
        let count = float(refusal.count());
        out.value(Kind::Counter, "ringbolt_refusals_total", help, &[("kind", name)], count);
    }
    for (owner, name) in OWNERS {
        let help = "Memory held for clients, excluding the store, by owner.";
        let used = size(usage.used[owner as usize]);
        out.value(Kind::Gauge, "ringbolt_memory_held_bytes", help, &[("owner", name)], used);
    }
}
