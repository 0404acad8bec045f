//! Which settings have no effect, and why. Each of them gets one warning unless it has its default.

use super::Config;
use super::gates::Gates;
use super::keyspace::Fsync;
use super::notice::Notice;
use super::retention::Retention;
use super::table::flags;
use super::url::{BindAddress, Url};
use super::value::Settings;

/// Flags that never have an effect, each with the reason.
pub const NO_EFFECT: &[(&str, &str)] = &[
    ("discovery-keepalive-time", "each request to the discovery service has its own connection"),
    ("discovery-keepalive-timeout", "each request to the discovery service has its own connection"),
    ("client-cert-file", "the JSON gateway does not connect to the client listeners"),
    ("client-key-file", "the JSON gateway does not connect to the client listeners"),
    ("enable-pprof", "there are no Go profiles; /debug/pprof/ returns 404"),
    ("memory-mlock", "there is no mapped database file to lock"),
    ("bootstrap-defrag-threshold-megabytes", "the store never needs defragmentation"),
    ("max-wals", "WAL segments are recycled automatically"),
    ("max-snapshots", "only the latest checkpoint is kept"),
    ("backend-bbolt-freelist-type", "there is no bbolt file"),
    ("backend-batch-interval", "there is no bbolt backend"),
    ("backend-batch-limit", "there is no bbolt backend"),
    ("corrupt-check-time", "members compare their hashes all the time"),
    ("compact-hash-check-time", "members compare their hashes all the time"),
    ("snapshot-count", "checkpoints are triggered by WAL size, not by entry count"),
    ("snapshot-catchup-entries", "the log that is kept for slow followers has fixed limits"),
    ("initial-election-tick-advance", "the delay of the first election is not configurable"),
    ("compaction-batch-limit", "compaction runs in time slices"),
    ("compaction-sleep-interval", "compaction runs in time slices"),
    ("raft-read-timeout", "the timeouts of peer connections are not configurable"),
    ("raft-write-timeout", "the timeouts of peer connections are not configurable"),
    ("downgrade-check-time", "the interval of the version check is not configurable"),
];

const GATES_REASON: &str =
    "only the gates FollowerCommit and LostMachineDetection change this server's behaviour";

/// What changes for a cluster that has enabled etcd's lease checkpoints.
pub(super) const NO_LEASE_CHECKPOINTS: &str = "the gate LeaseCheckpoint is not supported, so \
    leases can expire later than in etcd: each election renews them to their full TTL";

/// Returns the warning for a flag that has no effect.
pub(super) fn warning(name: &str, reason: &str) -> Notice {
    let fields = vec![("flag", format!("--{name}").into()), ("reason", reason.into())];
    Notice::warn("flag has no effect in this server", fields)
}

/// Returns a warning for each flag that differs from its default but has no effect.
pub(super) fn warnings(config: &Config) -> Vec<Notice> {
    // A flag that got its value from a removed flag needs no second warning: the one about the
    // removed flag already includes the `early_reason`.
    let is_told = |name: &str| {
        config.settings.is_inherited(name) && early_reason(name, &config.settings).is_some()
    };
    let changed = flags().filter(|flag| !config.settings.is_default(flag) && !is_told(flag.name));
    let warn = |name| match name {
        "feature-gates" => gates_warning(&config.feature_gates),
        _ => Some(warning(name, reason(name, config)?)),
    };
    changed.filter_map(|flag| warn(flag.name)).chain(lease_warning(config)).collect()
}

/// The warning for `LeaseCheckpoint`, unless that about a removed flag for it has said the same.
fn lease_warning(config: &Config) -> Option<Notice> {
    let removed =
        ["experimental-enable-lease-checkpoint", "experimental-enable-lease-checkpoint-persist"];
    let is_told = removed.iter().any(|it| config.settings.is_set(it) && config.settings.flag(it));
    let warning = Notice::warn(NO_LEASE_CHECKPOINTS, vec![("flag", "--feature-gates".into())]);
    (config.feature_gates.asks_for_lease_checkpoints() && !is_told).then_some(warning)
}

/// The warning for `--feature-gates`. It names the gates that have no effect, because another gate
/// in the same flag may have one.
fn gates_warning(gates: &Gates) -> Option<Notice> {
    let mut fields = vec![("flag", "--feature-gates".into())];
    for (field, names) in [("gates", gates.idle()), ("unknown-gates", gates.unknown())] {
        fields.extend((!names.is_empty()).then(|| (field, names.join(",").into())));
    }
    fields.push(("reason", GATES_REASON.into()));
    let text = "these feature gates have no effect in this server";
    gates.has_idle_change().then(|| Notice::warn(text, fields))
}

/// Returns why the flag `name` has no effect in `config`, or `None` if it has one.
#[must_use]
pub fn reason(name: &str, config: &Config) -> Option<&'static str> {
    let gates = &config.feature_gates;
    if name == "feature-gates" && (gates.has_effect() || gates.are_default()) {
        return None;
    }
    if let Some(reason) = early_reason(name, &config.settings) {
        return Some(reason);
    }
    let (has_effect, reason) = condition(name, config).or_else(|| tls_condition(name, config))?;
    (!has_effect).then_some(reason)
}

/// As `reason`, but only those reasons that follow from the raw settings. So it can be used while
/// the removed flags are being resolved, before there is a `Config`.
pub(super) fn early_reason(name: &str, settings: &Settings) -> Option<&'static str> {
    let switches = ["enable-distributed-tracing", "experimental-enable-distributed-tracing"];
    let switch = switches.into_iter().find(|switch| settings.is_set(switch));
    if name.starts_with("distributed-tracing-") && !switch.is_some_and(|it| settings.flag(it)) {
        return Some("it applies only to --enable-distributed-tracing");
    }
    if name == "feature-gates" {
        return Some(GATES_REASON);
    }
    NO_EFFECT.iter().find(|(flag, _)| *flag == name).map(|(_, reason)| *reason)
}

/// For a flag that depends on other settings: whether they allow its effect, and the reason if not.
fn condition(name: &str, config: &Config) -> Option<(bool, &'static str)> {
    let is_given = |flag: &str| !config.settings.text(flag).is_empty();
    // Validation allows the token only together with the endpoints.
    let discovers = is_given("discovery-token");
    let is_file = |url: &Url| matches!(url.bind_address(), BindAddress::Unix(_));
    Some(match name {
        "discovery-srv" | "discovery-endpoints" | "discovery-token" => return None,
        "discovery-srv-name" => (is_given("discovery-srv"), "it applies only to --discovery-srv"),
        _ if name.starts_with("discovery-") => {
            (discovers, "it applies only to --discovery-endpoints")
        }
        "initial-cluster-token" => (!discovers, "--discovery-token takes its place"),
        "auth-token-ttl" => (
            config.auth_token.split(',').next() == Some("simple"),
            "it applies only to --auth-token=simple",
        ),
        "auto-compaction-mode" => (
            config
                .keyspaces
                .iter()
                .any(|it| it.auto_compaction.parse().map(Retention::amount) != Ok(0)),
            "--auto-compaction-retention is 0",
        ),
        "log-rotation-config-json" => {
            (config.log.rotation.is_some(), "it applies only to --enable-log-rotation")
        }
        "flush-interval" => (
            config.keyspaces.iter().any(|keyspace| keyspace.fsync == Fsync::NoFsync),
            "it applies only to fsync=unsafe-no-fsync",
        ),
        "dedicated-home-shard" => {
            let is_alone = matches!((config.shards, config.cpus.len()), (1, _) | (0, 1));
            (!is_alone, "there is only one shard")
        }
        "socket-reuse-port" | "socket-reuse-address" => {
            (!config.listen_urls().all(Url::is_unix), "no listen URL is a TCP address")
        }
        "unix-socket-mode" | "unix-socket-owner" => {
            (config.client_side_urls().any(is_file), "no listen URL for clients is a socket file")
        }
        "unix-allow" => (
            config.client_side_urls().any(Url::is_unix),
            "no listen URL for clients is a Unix socket",
        ),
        "peer-unix-allow" => {
            (config.listen_peer_urls.iter().any(Url::is_unix), "no peer URL is a Unix socket")
        }
        _ => return None,
    })
}

/// As `condition`, for the TLS flags. Those that are missing here get etcd's own warnings in the
/// module `warnings`.
fn tls_condition(name: &str, config: &Config) -> Option<(bool, &'static str)> {
    let security = &config.security;
    let serves_clients = config.client_side_urls().any(Url::is_tls);
    let serves_peers = config.listen_peer_urls.iter().any(Url::is_tls);
    let listed = config.cluster.initial_cluster.split(['=', ',']).flat_map(Url::parse);
    let advertised = config.cluster.initial_advertise_peer_urls.iter().cloned();
    // Discovery may find members with TLS.
    let dials = config.cluster.discovery.is_some() || listed.chain(advertised).any(|u| u.is_tls());
    Some(match name {
        "trusted-ca-file"
        | "client-crl-file"
        | "client-cert-allowed-cn"
        | "client-cert-allowed-hostname"
        | "auto-tls" => (serves_clients, "no client or metrics listen URL is https or unixs"),
        "peer-crl-file"
        | "peer-cert-allowed-cn"
        | "peer-cert-allowed-hostname"
        | "peer-trusted-ca-file"
        | "peer-client-cert-file"
        | "peer-client-key-file"
        | "peer-auto-tls" => (serves_peers || dials, "no peer URL is https or unixs"),
        "peer-skip-client-san-verification" => {
            (serves_peers, "no peer listen URL is https or unixs")
        }
        "cipher-suites" | "tls-min-version" | "tls-max-version" => {
            (serves_clients || serves_peers || dials, "no URL is https or unixs")
        }
        "self-signed-cert-validity" => (
            [&security.client, &security.peer].iter().any(|s| s.auto_tls && !s.has_files()),
            "no certificate is generated",
        ),
        _ => return None,
    })
}
