//! Translates the configuration for the engine.

use ringbolt_engine::replica::{Bootstrap, ClusterConfig, Mode, ReplicaConfig};
use ringbolt_engine::state::Limits;

use crate::config::Config;
use crate::config::gates::{FOLLOWER_COMMIT, LOST_MACHINE_DETECTION};
use crate::config::keyspace::{DEFAULT_NAME, Fsync, Keyspace};
use crate::config::url::Url;
use crate::disk::data_dir::wal_dir;
use crate::version::CLUSTER_VERSION;

/// The settings of a keyspace's replica. `bootstrap` is that of the default keyspace.
pub fn replica_config(
    config: &Config,
    keyspace: &Keyspace,
    bootstrap: &Bootstrap,
) -> ReplicaConfig {
    let mode = match keyspace.fsync {
        Fsync::Safe => Mode::Safe,
        Fsync::NoFsync => Mode::NoFsync,
        Fsync::Memory => Mode::Memory,
    };
    let cluster = &config.cluster;
    let to_strings = crate::config::url::to_strings;
    let token = &cluster.initial_cluster_token;
    let limits = request_limits(config);
    let ticks = cluster.election_timeout.as_millis() / cluster.heartbeat_interval.as_millis();
    ReplicaConfig {
        peer_urls: to_strings(&cluster.initial_advertise_peer_urls),
        client_urls: to_strings(&keyspace.advertise_client_urls),
        // Each keyspace is a separate Raft cluster and needs its own cluster id.
        cluster_token: match keyspace.name.as_str() {
            DEFAULT_NAME => token.clone(),
            name => format!("{token}/{name}"),
        },
        version: CLUSTER_VERSION.to_owned(),
        heartbeat_interval: cluster.heartbeat_interval,
        election_ticks: usize::try_from(ticks).unwrap_or(usize::MAX),
        flush_interval: config.flush_interval,
        max_request_bytes: limits.max_request_bytes,
        max_txn_ops: limits.max_txn_ops,
        token_ttl: config.auth_token_ttl,
        quota_bytes: quota(keyspace),
        shares_values: config.shares_values,
        on_directory_gone: ringbolt_io::process::keep_files,
        wal_directory: wal_dir::path(config, keyspace)
            .map(|path| wal_dir::describe(&keyspace.directory, path)),
        cluster: ClusterConfig {
            keyspace: keyspace.name.clone(),
            bootstrap: match keyspace.name.as_str() {
                DEFAULT_NAME => bootstrap.clone(),
                _ => Bootstrap::Follow,
            },
            force_new_cluster: cluster.force_new_cluster,
            strict_reconfig_check: cluster.strict_reconfig_check,
            max_learners: cluster.max_learners,
            auto_promote_learners: cluster.auto_promote_learners,
            pre_vote: cluster.pre_vote,
            has_shortcuts: config.feature_gates.is_enabled(FOLLOWER_COMMIT),
            detects_lost_machines: config.feature_gates.is_enabled(LOST_MACHINE_DETECTION),
            is_reachable: !config.listen_peer_urls.iter().all(Url::is_local),
            listen_peer_urls: to_strings(&config.listen_peer_urls),
        },
        ..ReplicaConfig::new(&config.name, keyspace.directory.clone(), mode)
    }
}

/// The limits on requests, which are the same for all keyspaces.
#[must_use]
pub fn request_limits(config: &Config) -> Limits {
    let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    let limits = &config.limits;
    Limits {
        max_txn_ops: size(limits.max_txn_ops),
        max_request_bytes: size(limits.max_request_bytes),
    }
}

/// The quota in the form of `--quota-backend-bytes`: negative if there is none.
#[must_use]
pub fn quota(keyspace: &Keyspace) -> i64 {
    keyspace.quota_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX))
}
