//! Converts validated [`Settings`] into a typed [`Config`].

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use super::keyspace::{self, Fsync, Keyspace};
use super::log_format::LogFormat;
use super::notice::Level;
use super::number::GoDuration;
use super::retention::AutoCompaction;
use super::security::SecurityConfig;
use super::url::{BindAddress, Scheme, Url, client_listeners};
use super::value::{Settings, Source};
use super::{
    ClusterConfig, Config, Discovery, DiscoveryService, Input, KeepaliveConfig, LimitsConfig,
    LogConfig, Personality, SocketConfig, limits, table, unix_allow,
};

/// The member name used when `--name` is empty.
const DEFAULT_MEMBER_NAME: &str = "default";
/// The cost that replaces an invalid `--bcrypt-cost`, as in etcd.
const DEFAULT_BCRYPT_COST: u64 = 10;
/// The mode of socket files that only their owner and root may use.
const MODE_PRIVATE: u32 = 0o600;
/// The mode of socket files if the rules of `--unix-allow` decide who may connect.
const MODE_WITH_RULES: u32 = 0o666;

impl Config {
    /// Builds the configuration from settings that have passed `validate::verify`.
    pub(super) fn build(
        s: &Settings,
        personality: Personality,
        input: &Input<'_>,
    ) -> Result<Config, String> {
        let data_dir = data_dir(s, personality);
        let time = |flag: &str| s.duration(flag).to_std();
        let keyspaces = keyspaces(s, &data_dir, personality, input)?;
        let names = Vec::from_iter(keyspaces.iter().map(|keyspace| keyspace.name.clone()));
        Ok(Config {
            personality,
            name: s.text("name"),
            keyspaces,
            prefix_limits: super::prefix_limit::parse(&s.list("limit"), &names)?,
            file: None,
            trace: None,
            wal_dir: s.path("wal-dir").map(|wal| (input.translate_path)(&data_dir, &wal)),
            data_dir,
            data_dir_is_default: s.text("data-dir").is_empty(),
            listen_peer_urls: s.urls("listen-peer-urls"),
            listen_client_http_urls: s.urls("listen-client-http-urls"),
            listen_metrics_urls: s.urls("listen-metrics-urls"),
            cluster: cluster(s),
            limits: limits_config(s),
            keepalive: KeepaliveConfig {
                min_time: time("grpc-keepalive-min-time"),
                interval: time("grpc-keepalive-interval"),
                timeout: time("grpc-keepalive-timeout"),
            },
            sockets: sockets(s)?,
            log: log_config(s),
            security: SecurityConfig::build(s),
            cors: s.list("cors"),
            host_whitelist: s.list("host-whitelist"),
            auth_token: s.text("auth-token"),
            auth_token_ttl: token_ttl(s),
            bcrypt_cost: bcrypt_cost(s.uint("bcrypt-cost")),
            enable_grpc_gateway: s.flag("enable-grpc-gateway"),
            metrics_extensive: s.text("metrics") == "extensive",
            warning_unary_request_duration: slow_request_threshold(s),
            warning_apply_duration: time("warning-apply-duration"),
            watch_progress_notify_interval: progress_interval(s),
            feature_gates: s.gates("feature-gates"),
            flush_interval: time("flush-interval"),
            io_engine: s.text("io-engine").parse().unwrap_or_default(),
            spin: Duration::from_micros(s.uint("spin-us")),
            shards: usize::try_from(s.uint("shards")).expect("checked against SHARDS_MAX"),
            cpus: super::cpu_list::parse(&s.list("cpus").join(","))?,
            dedicated_home_shard: s
                .is_set("dedicated-home-shard")
                .then(|| s.flag("dedicated-home-shard")),
            is_home_connections_set: s.is_set("home-connections"),
            memory_budget_bytes: s.uint("memory-budget"),
            shares_values: s.flag("share-values"),
            home_connections: usize::try_from(s.uint("home-connections")).unwrap_or(usize::MAX),
            settings: s.clone(),
        })
    }

    /// Returns the URL of each listener of the process.
    pub fn listen_urls(&self) -> impl Iterator<Item = &Url> {
        let keyspaces = self.keyspaces.iter().map(|keyspace| &keyspace.listen_client_urls);
        let lists = keyspaces.chain([&self.listen_client_http_urls, &self.listen_metrics_urls]);
        lists.flat_map(|urls| client_listeners(urls)).chain(&self.listen_peer_urls)
    }

    /// Returns the listen URLs that use the client side's TLS settings: all but the peers'.
    pub fn client_side_urls(&self) -> impl Iterator<Item = &Url> {
        let keyspaces = self.keyspaces.iter().flat_map(|keyspace| &keyspace.listen_client_urls);
        keyspaces.chain(&self.listen_client_http_urls).chain(&self.listen_metrics_urls)
    }

    /// Returns the keyspace that is configured by etcd's flags rather than by `--keyspace`.
    #[must_use]
    pub fn default_keyspace(&self) -> &Keyspace {
        self.keyspaces.first().expect("the default keyspace always exists")
    }
}

fn cluster(s: &Settings) -> ClusterConfig {
    let discovery = discovery(s);
    ClusterConfig {
        initial_advertise_peer_urls: s.urls("initial-advertise-peer-urls"),
        initial_cluster: initial_cluster(s),
        initial_cluster_state: s.text("initial-cluster-state"),
        initial_cluster_token: match &discovery {
            Some(Discovery::Service(service)) => service.token.clone(),
            _ => s.text("initial-cluster-token"),
        },
        discovery,
        heartbeat_interval: Duration::from_millis(s.uint("heartbeat-interval")),
        election_timeout: Duration::from_millis(s.uint("election-timeout")),
        pre_vote: s.flag("pre-vote"),
        strict_reconfig_check: s.flag("strict-reconfig-check"),
        force_new_cluster: s.flag("force-new-cluster"),
        max_learners: usize::try_from(s.int("max-learners")).unwrap_or(0),
        auto_promote_learners: s.flag("auto-promote-learners"),
    }
}

fn discovery(s: &Settings) -> Option<Discovery> {
    let (endpoints, domain) = (s.list("discovery-endpoints"), s.text("discovery-srv"));
    if endpoints.is_empty() {
        let service_suffix = s.text("discovery-srv-name");
        return (!domain.is_empty()).then_some(Discovery::Srv { domain, service_suffix });
    }
    let time = |flag: &str| s.duration(flag).to_std();
    Some(Discovery::Service(DiscoveryService {
        endpoints,
        token: s.text("discovery-token"),
        dial_timeout: time("discovery-dial-timeout"),
        request_timeout: time("discovery-request-timeout"),
        user: s.text("discovery-user"),
        password: s.text("discovery-password"),
        insecure_transport: s.flag("discovery-insecure-transport"),
        insecure_skip_tls_verify: s.flag("discovery-insecure-skip-tls-verify"),
        cert_file: s.path("discovery-cert"),
        key_file: s.path("discovery-key"),
        ca_file: s.path("discovery-cacert"),
    }))
}

fn limits_config(s: &Settings) -> LimitsConfig {
    LimitsConfig {
        max_txn_ops: s.uint("max-txn-ops"),
        max_request_bytes: s.uint("max-request-bytes").min(limits::REQUEST_BYTES_MAX),
        max_concurrent_streams: u32::try_from(s.uint("max-concurrent-streams"))
            .expect("the flag is a Uint32"),
    }
}

fn sockets(s: &Settings) -> Result<SocketConfig, String> {
    let unix_allow = unix_allow::parse(&s.list("unix-allow"))?;
    let follows_rules = !unix_allow.is_empty() && !s.is_set("unix-socket-mode");
    let mode = parse_mode(&s.text("unix-socket-mode"))?;
    let peer_unix_allow = unix_allow::parse_for_peers(&s.list("peer-unix-allow"))?;
    Ok(SocketConfig {
        reuse_port: s.flag("socket-reuse-port"),
        reuse_address: s.flag("socket-reuse-address"),
        unix_mode: if follows_rules { MODE_WITH_RULES } else { mode },
        unix_owner: parse_owner(&s.text("unix-socket-owner"))?,
        unix_allow,
        peer_unix_mode: if peer_unix_allow.is_empty() { MODE_PRIVATE } else { MODE_WITH_RULES },
        peer_unix_allow,
    })
}

/// Zero selects the default of 300 ms, as in etcd.
fn slow_request_threshold(s: &Settings) -> Duration {
    let given = s.duration("warning-unary-request-duration");
    if given == GoDuration(0) { Duration::from_millis(300) } else { given.to_std() }
}

/// Zero selects the default of five minutes, as in etcd.
fn token_ttl(s: &Settings) -> Duration {
    let given = s.uint("auth-token-ttl");
    Duration::from_secs(if given == 0 { 300 } else { given })
}

/// Zero selects ten minutes. The minimum is 100 ms.
fn progress_interval(s: &Settings) -> Duration {
    let given = s.duration("watch-progress-notify-interval").to_std();
    let interval = if given.is_zero() { Duration::from_secs(600) } else { given };
    interval.max(Duration::from_millis(100))
}

fn bcrypt_cost(given: u64) -> u64 {
    if limits::BCRYPT_COSTS.contains(&given) { given } else { DEFAULT_BCRYPT_COST }
}

/// Returns `--data-dir`, or by default `<name>.etcd` or `<name>.ringbolt`.
pub(super) fn data_dir(settings: &Settings, personality: Personality) -> PathBuf {
    let given = settings.text("data-dir");
    if given.is_empty() {
        PathBuf::from(format!("{}.{}", settings.text("name"), personality.name()))
    } else {
        PathBuf::from(given)
    }
}

/// Returns `--initial-cluster`. If it is unset, or equals its default while the member has another
/// name, it is derived from `--name` and the advertised peer URLs. An empty name counts as
/// `default`.
fn initial_cluster(settings: &Settings) -> String {
    let name = settings.text("name");
    let flag = table::find("initial-cluster").expect("it is in the table");
    let is_set = settings.is_set(flag.name);
    if is_set && (name == DEFAULT_MEMBER_NAME || !settings.is_default(&flag)) {
        return settings.text(flag.name);
    }
    let name = if name.is_empty() { DEFAULT_MEMBER_NAME } else { &name };
    let urls = settings.urls("initial-advertise-peer-urls");
    let pairs: Vec<String> = urls.iter().map(|url| format!("{name}={url}")).collect();
    pairs.join(",")
}

fn keyspaces(
    settings: &Settings,
    data_dir: &Path,
    personality: Personality,
    input: &Input<'_>,
) -> Result<Vec<Keyspace>, String> {
    let mut listen_client_urls = settings.urls("listen-client-urls");
    let is_default = settings.source("listen-client-urls") == Source::Default;
    let optional_url = (is_default && personality == Personality::Ringbolt)
        .then(|| data_dir.join("client.sock").to_string_lossy().into_owned())
        .filter(|path| path.len() <= limits::SOCKET_PATH_BYTES_MAX)
        .map(|path| Url { scheme: Scheme::Unix, host: String::new(), path });
    listen_client_urls.extend(optional_url.clone());
    let fsync = if settings.flag("unsafe-no-fsync") {
        Fsync::NoFsync
    } else {
        Fsync::parse(&settings.text("fsync")).expect("the flag table allows only known modes")
    };
    let mut all = vec![Keyspace {
        name: keyspace::DEFAULT_NAME.to_owned(),
        directory: keyspace::directory(data_dir, keyspace::DEFAULT_NAME),
        wal_dir: None,
        listen_client_urls,
        optional_url,
        advertise_client_urls: settings.urls("advertise-client-urls"),
        fsync,
        quota_bytes: keyspace::quota(settings.int("quota-backend-bytes")),
        auto_compaction: AutoCompaction {
            mode: settings.text("auto-compaction-mode"),
            retention: settings.text("auto-compaction-retention"),
        },
    }];
    for text in settings.list("keyspace") {
        let keyspace = keyspace::parse(&text, data_dir, &all[0], input)?;
        check_conflicts(&keyspace, &all)?;
        check_ports(&keyspace, settings)?;
        all.push(keyspace);
    }
    if all.len() > limits::KEYSPACES_MAX {
        return Err(format!("--keyspace: at most {} keyspaces", limits::KEYSPACES_MAX));
    }
    Ok(all)
}

/// Checks a keyspace's listen URLs, and that it shares no name, directory or listener with
/// `others`.
fn check_conflicts(keyspace: &Keyspace, others: &[Keyspace]) -> Result<(), String> {
    let name = &keyspace.name;
    keyspace.listen_client_urls.iter().try_for_each(Url::check_bind)?;
    for other in others {
        if other.name == *name {
            return Err(format!("--keyspace {name}: the name is used twice"));
        }
        let (ours, theirs) = (resolve_path(&keyspace.directory), resolve_path(&other.directory));
        if ours.starts_with(&theirs) || theirs.starts_with(&ours) {
            let directory = keyspace.directory.display();
            return Err(format!("--keyspace {name}: {directory} belongs to {}", other.name));
        }
        if let Some(url) = shared_url(&keyspace.listen_client_urls, &other.listen_client_urls) {
            return Err(format!("--keyspace {name}: {url} is used by {}", other.name));
        }
    }
    Ok(())
}

/// Rejects a keyspace that listens on a peer, HTTP or metrics address. With `--socket-reuse-port`
/// both binds would succeed, and the kernel would split the connections between the two listeners.
fn check_ports(keyspace: &Keyspace, settings: &Settings) -> Result<(), String> {
    for flag in ["listen-peer-urls", "listen-client-http-urls", "listen-metrics-urls"] {
        if let Some(url) = shared_url(&keyspace.listen_client_urls, &settings.urls(flag)) {
            return Err(format!("--keyspace {}: {url} is used by --{flag}", keyspace.name));
        }
    }
    Ok(())
}

/// Returns the first of `ours` whose address overlaps one of `theirs`, however they are spelled.
fn shared_url<'a>(ours: &'a [Url], theirs: &[Url]) -> Option<&'a Url> {
    ours.iter().find(|url| {
        theirs.iter().any(|other| match (url.bind_address(), other.bind_address()) {
            (BindAddress::Unix(ours), BindAddress::Unix(theirs)) => {
                resolve_path(&ours) == resolve_path(&theirs)
            }
            (ours, theirs) => ours.overlaps(&theirs),
        })
    })
}

/// Makes a path absolute and resolves `..` and symlinks, even if it does not exist yet. This keeps
/// two keyspaces from using one directory under different names.
pub fn resolve_path(path: &Path) -> PathBuf {
    let whole = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut resolved = PathBuf::new();
    for part in whole.components() {
        if part == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(part);
        }
        if let Ok(real) = std::fs::canonicalize(&resolved) {
            resolved = real;
        }
    }
    resolved
}

fn log_config(settings: &Settings) -> LogConfig {
    let rotates = settings.flag("enable-log-rotation");
    LogConfig {
        level: Level::parse(&settings.text("log-level")).expect("checked by load"),
        format: LogFormat::chosen_in(settings),
        outputs: settings.list("log-outputs"),
        rotation: rotates.then(|| settings.text("log-rotation-config-json")),
        hides_routine_warnings: false,
    }
}

/// `660`, `0660` and `0o660` are the same octal mode.
fn parse_mode(text: &str) -> Result<u32, String> {
    let digits = text.strip_prefix("0o").or_else(|| text.strip_prefix("0O")).unwrap_or(text);
    let advice = "write 0600 for the owner alone, or 0660 to include the group";
    let Some(mode) = u32::from_str_radix(digits, 8).ok().filter(|mode| *mode <= 0o777) else {
        return Err(format!("--unix-socket-mode: {text:?} is no octal mode up to 0777; {advice}"));
    };
    // A mode that grants the group or others more than the owner is a mistake, typically a decimal
    // number: a tool may write 0660 as 432.
    for (who, bits) in [("others", mode & 0o7), ("the group", mode >> 3 & 0o7)] {
        if bits & !(mode >> 6) != 0 {
            return Err(format!(
                "--unix-socket-mode: {text:?} is read as octal {mode:04o}, which gives {who} a \
                 permission that the owner lacks; {advice}"
            ));
        }
    }
    Ok(mode)
}

type Owner = Option<(Option<u32>, Option<u32>)>;

fn parse_owner(text: &str) -> Result<Owner, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let id = |part: &str| match part {
        "" => Ok(None),
        part => part.parse::<u32>().map(Some).map_err(|_| {
            format!("--unix-socket-owner: {text:?} is not uid, uid:gid or :gid in numbers")
        }),
    };
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    Ok(Some((id(user)?, id(group)?)))
}
