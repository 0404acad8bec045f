//! The log lines of startup and shutdown, with etcd's messages and keys.
//!
//! Start scripts and test harnesses wait for these, so their texts and moments are an interface:
//! - `now serving peer/client/metrics`: the store is loaded, but there may be no leader yet.
//! - `enabled capabilities for version`, `published local member to cluster through raft`: there is
//!   a leader, and the cluster has recorded the member's name and URLs.
//! - `ready to serve client requests`, `serving client traffic …`: clients are served.
//!
//! They also look for lines of other modules: `established TCP streaming connection with remote
//! peer`, `the member has been permanently removed from the cluster` and `cluster ID mismatch`,
//! and for the engine's lines about elections, such as `ID became leader at term N`.
//! etcd's `ignored streaming request; ID mismatch` is never logged: Bitnami's script deletes the
//! data directory for it, although a stale DNS record can cause it.

use std::rc::Rc;

use ringbolt_engine::replica::Replica;
use ringbolt_engine::store::FORCED_FILE;
use serde_json::Value;

use super::bind::BoundListener;
use super::sockets::Endpoints;
use crate::config::Config;
use crate::config::help::{GIT_SHA, GO_VERSION, go_arch};
use crate::config::keyspace::{DEFAULT_NAME, Keyspace};
use crate::config::notice::Fields;
use crate::config::number::GoDuration;
use crate::config::url::{Url, to_strings};
use crate::log;
use crate::process::fatal;
use crate::version::SERVER_VERSION;

/// Logs the configuration, before any listener is bound.
pub fn starting(config: &Config, is_initialized: bool) {
    log::info(
        "configuring peer listeners",
        vec![urls("listen-peer-urls", &config.listen_peer_urls)],
    );
    let client = &config.default_keyspace().listen_client_urls;
    log::info("configuring client listeners", vec![urls("listen-client-urls", client)]);
    log::info("starting an etcd server", settings(config, is_initialized));
}

fn urls(key: &'static str, urls: &[Url]) -> (&'static str, Value) {
    (key, to_strings(urls).into())
}

/// A duration in Go's notation.
#[must_use]
pub fn time(duration: std::time::Duration) -> Value {
    GoDuration::from_std(duration).to_string().into()
}

fn settings(config: &Config, is_initialized: bool) -> Fields {
    let directory = config.data_dir.display().to_string();
    let member = config.default_keyspace().directory.display().to_string();
    let wal = config.wal_dir.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
    let (cluster, flags) = (&config.cluster, &config.settings);
    let mut fields: Fields = vec![
        ("etcd-version", SERVER_VERSION.into()),
        ("ringbolt-version", env!("CARGO_PKG_VERSION").into()),
        ("git-sha", GIT_SHA.into()),
        ("go-version", GO_VERSION.into()),
        ("go-os", std::env::consts::OS.into()),
        ("go-arch", go_arch().into()),
        ("max-cpu-set", ringbolt_io::process::cores().into()),
        ("max-cpu-available", ringbolt_io::process::cores().into()),
        ("member-initialized", is_initialized.into()),
        ("name", config.name.as_str().into()),
        ("data-dir", directory.into()),
        ("wal-dir", wal.as_str().into()),
        ("wal-dir-dedicated", wal.into()),
        ("member-dir", member.into()),
        ("force-new-cluster", cluster.force_new_cluster.into()),
        ("heartbeat-interval", time(cluster.heartbeat_interval)),
        ("election-timeout", time(cluster.election_timeout)),
        ("initial-election-tick-advance", flags.flag("initial-election-tick-advance").into()),
        ("snapshot-count", flags.uint("snapshot-count").into()),
        ("max-wals", flags.uint("max-wals").into()),
        ("max-snapshots", flags.uint("max-snapshots").into()),
        ("snapshot-catchup-entries", flags.uint("snapshot-catchup-entries").into()),
    ];
    fields.extend(more_settings(config));
    fields
}

fn more_settings(config: &Config) -> Fields {
    let (cluster, flags) = (&config.cluster, &config.settings);
    let default = config.default_keyspace();
    let compaction = &default.auto_compaction;
    let retention = compaction.parse().map_or("0s".into(), |retention| retention.to_string());
    let names: Vec<&str> = config.keyspaces.iter().map(|keyspace| keyspace.name.as_str()).collect();
    vec![
        urls("initial-advertise-peer-urls", &cluster.initial_advertise_peer_urls),
        urls("listen-peer-urls", &config.listen_peer_urls),
        urls("advertise-client-urls", &default.advertise_client_urls),
        urls("listen-client-urls", &default.listen_client_urls),
        urls("listen-metrics-urls", &config.listen_metrics_urls),
        ("cors", config.cors.as_slice().into()),
        ("host-whitelist", config.host_whitelist.as_slice().into()),
        ("initial-cluster", cluster.initial_cluster.as_str().into()),
        ("initial-cluster-state", cluster.initial_cluster_state.as_str().into()),
        ("initial-cluster-token", cluster.initial_cluster_token.as_str().into()),
        ("quota-backend-bytes", default.quota_bytes.map_or((-1).into(), Value::from)),
        ("max-request-bytes", config.limits.max_request_bytes.into()),
        ("max-concurrent-streams", config.limits.max_concurrent_streams.into()),
        ("pre-vote", cluster.pre_vote.into()),
        ("feature-gates", config.feature_gates.to_string().into()),
        ("initial-corrupt-check", config.feature_gates.is_enabled("InitialCorruptCheck").into()),
        ("corrupt-check-time-interval", flags.duration("corrupt-check-time").to_string().into()),
        (
            "compact-check-time-interval",
            flags.duration("compact-hash-check-time").to_string().into(),
        ),
        ("auto-compaction-mode", compaction.mode.as_str().into()),
        ("auto-compaction-retention", retention.as_str().into()),
        ("auto-compaction-interval", retention.as_str().into()),
        ("downgrade-check-interval", flags.duration("downgrade-check-time").to_string().into()),
        ("max-learners", cluster.max_learners.into()),
        ("fsync", default.fsync.as_str().into()),
        ("flush-interval", time(config.flush_interval)),
        ("shards", crate::process::pinning::shard_count(config).into()),
        ("keyspaces", names.into()),
    ]
}

/// `fields`, preceded by the member's id and followed by the keyspace unless it is the default one.
#[must_use]
pub fn member_fields(keyspace: &str, replica: &Replica, fields: Fields) -> Fields {
    let mut all = vec![("local-member-id", replica.status().member_id.to_string().into())];
    all.extend(fields);
    if keyspace != DEFAULT_NAME {
        all.push(("keyspace", keyspace.into()));
    }
    all
}

/// The cluster version without its patch level, or etcd's placeholder before the first leader.
fn cluster_version(replica: &Replica) -> Value {
    let state = replica.state();
    state.cluster_version.rsplit_once('.').map_or("to_be_decided", |(short, _)| short).into()
}

/// Logs that a keyspace's replica has started. It may not have a leader yet.
pub fn started(config: &Config, keyspace: &Keyspace, replica: &Replica, endpoints: &Endpoints) {
    let status = replica.status();
    let cluster = status.cluster_id.to_string();
    let with_member = |fields| member_fields(&keyspace.name, replica, fields);
    log::info("starting local member", with_member(vec![("cluster-id", cluster.as_str().into())]));
    let revision = ("current-rev", status.revision.0.into());
    log::info("kvstore restored", with_member(vec![revision]));
    let version = ("cluster-version", cluster_version(replica));
    let local = ("local-server-version", SERVER_VERSION.into());
    log::info("starting etcd server", with_member(vec![local, version]));
    let mut addresses = vec![
        urls("initial-advertise-peer-urls", &config.cluster.initial_advertise_peer_urls),
        urls("listen-peer-urls", &config.listen_peer_urls),
        urls("advertise-client-urls", &keyspace.advertise_client_urls),
        urls("listen-client-urls", &keyspace.listen_client_urls),
    ];
    addresses.push(urls("listen-metrics-urls", &config.listen_metrics_urls));
    log::info("now serving peer/client/metrics", with_member(addresses));
    for url in &endpoints.metrics {
        log::info("serving metrics", vec![("address", url.to_string().into())]);
    }
    for url in &endpoints.peer {
        log::info("serving peer traffic", vec![("address", url.address().into())]);
    }
}

/// Logs that a keyspace has a leader and has published this member's attributes.
pub fn published(config: &Config, keyspace: &Keyspace, replica: &Replica) {
    let cluster = replica.status().cluster_id.to_string();
    let with_member = |fields| member_fields(&keyspace.name, replica, fields);
    for message in ["enabled capabilities for version", "cluster version is updated"] {
        log::info(message, vec![("cluster-version", cluster_version(replica))]);
    }
    let advertised = to_strings(&keyspace.advertise_client_urls).join(" ");
    let attributes = format!("{{Name:{} ClientURLs:[{advertised}]}}", config.name);
    let published = vec![
        ("local-member-attributes", attributes.into()),
        ("cluster-id", cluster.as_str().into()),
        ("publish-timeout", time(replica.config().request_timeout())),
    ];
    log::info("published local member to cluster through raft", with_member(published));
}

/// Logs that the client listeners are accepting connections.
pub fn ready(clients: &[Rc<BoundListener>], http: &[BoundListener], config: &Config) {
    for _ in clients {
        log::info("ready to serve client requests", vec![]);
    }
    let fields = vec![("service", "".into()), ("status", "SERVING".into())];
    log::info("grpc service status changed", fields);
    let traffic = if config.listen_client_http_urls.is_empty() { "grpc+http" } else { "grpc" };
    // Only the log can tell which port the kernel has chosen for an HTTP listener.
    let http = http.iter().filter(|bound| bound.has_chosen_port).map(|bound| (bound, "http"));
    for (bound, traffic) in clients.iter().map(|bound| (&**bound, traffic)).chain(http) {
        let fields = vec![("traffic", traffic.into()), ("address", bound.url.address().into())];
        let text = match bound.url.is_tls() {
            true => "serving client traffic securely",
            false => "serving client traffic insecurely; this is strongly discouraged!",
        };
        log::info(text, fields);
    }
}

/// A warning for the last log line of a failed start, if `--force-new-cluster` is set but not yet
/// recorded as used, and so may still act at the next start.
pub fn unspent_force(config: &Config) -> Fields {
    let record = config.default_keyspace().directory.join(FORCED_FILE);
    let text = "--force-new-cluster may act at the next start; unless this member is to be forced, \
                remove it first";
    let is_unspent = config.cluster.force_new_cluster && !record.exists();
    Vec::from_iter(is_unspent.then(|| ("warning", text.into())))
}

/// Logs that this member was removed from its cluster.
pub fn removed(config: &Config) {
    let error = format!(
        "if another member was started with --force-new-cluster by mistake, stop that one and \
         start this one again. Otherwise, to rejoin, move {} away, run `etcdctl member add` on a \
         remaining member, and start with the flags that it prints",
        fatal::quoted(&config.data_dir)
    );
    let message = "the member has been permanently removed from the cluster";
    log::warn(message, vec![("error", error.into())]);
}

/// The fields of "closing etcd server" and "closed etcd server".
#[must_use]
pub fn closing(config: &Config) -> Fields {
    vec![
        ("name", config.name.as_str().into()),
        ("data-dir", config.data_dir.display().to_string().into()),
        urls("advertise-peer-urls", &config.cluster.initial_advertise_peer_urls),
        urls("advertise-client-urls", &config.default_keyspace().advertise_client_urls),
    ]
}
