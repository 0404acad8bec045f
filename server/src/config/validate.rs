//! Validation of parsed settings, with etcd's messages and in etcd's order.

use super::log_format::LogFormat;
use super::notice::{Audience, Notice};
use super::number::GoDuration;
use super::url::{Url, to_strings};
use super::value::{Settings, Source};
use super::{Config, security};

const ELECTION_MS_MAX: u64 = 50_000;
const TLS_VERSIONS: [&str; 2] = ["TLS1.2", "TLS1.3"];
const DEFAULT_NAME_WARNING: &str = "it isn't recommended to use default name, please set a \
     value for --name. Note that etcd might run into issue when multiple members have the same \
     default name";

/// Why the settings are refused.
pub enum Invalid {
    /// etcd logs a second warning after this error.
    NoAdvertiseUrls,
    /// The cause.
    Other(String),
}

impl From<String> for Invalid {
    fn from(reason: String) -> Invalid {
        Invalid::Other(reason)
    }
}

impl Invalid {
    /// The `error` field of the "failed to verify flags" log line.
    pub fn reason(&self) -> &str {
        match self {
            Invalid::NoAdvertiseUrls => {
                "--advertise-client-urls is required when --listen-client-urls is set explicitly"
            }
            Invalid::Other(reason) => reason,
        }
    }
}

/// Runs the checks that etcd runs before it starts, then Ringbolt's own. Adds warnings to
/// `notices`.
///
/// # Errors
/// The first check that fails.
pub fn verify(settings: &Settings, notices: &mut Vec<Notice>) -> Result<(), Invalid> {
    logging(settings)?;
    addresses(settings)?;
    bootstrap_flags(settings)?;
    timing(settings)?;
    if !has_advertise_urls(settings) {
        return Err(Invalid::NoAdvertiseUrls);
    }
    features(settings)?;
    if settings.text("name") == "default" {
        let fields = vec![("name", settings.text("name").into())];
        notices.push(Notice::warn(DEFAULT_NAME_WARNING, fields).to(Audience::Programs));
    }
    tls_versions(settings)?;
    Ok(own_flags(settings)?)
}

fn logging(settings: &Settings) -> Result<(), String> {
    let logger = settings.text("logger");
    if logger != "zap" {
        return Err(format!("unknown logger option {logger:?}"));
    }
    let outputs = settings.list("log-outputs");
    if outputs.is_empty() {
        return Err("open sink \"\": open : no such file or directory".to_owned());
    }
    if outputs.len() > 1 && outputs.iter().any(|output| output == "default") {
        return Err("multi logoutput for \"default\" is not supported yet".to_owned());
    }
    let journal = |output: &String| output == "systemd/journal";
    if outputs.iter().any(journal) && !outputs.iter().all(journal) {
        let quoted: Vec<String> = outputs.iter().map(|output| format!("{output:?}")).collect();
        return Err(format!(
            "running with systemd/journal but other '--log-outputs' values ([{}]) are configured \
             with 'default'; override 'default' value with something else",
            quoted.join(" ")
        ));
    }
    // etcd counts `systemd/journal` as a file in this check.
    let words = ["default", "stderr", "stdout"];
    let is_file = |output: &String| !words.contains(&output.as_str());
    let files = outputs.iter().filter(|output| is_file(output)).count();
    if settings.flag("enable-log-rotation") && (files > 1 || (files == 0 && outputs.len() == 1)) {
        let reason = "--log-outputs requires a single file path when --log-rotate-config-json";
        return Err(format!("{reason} is defined"));
    }
    let format = settings.text("log-format");
    if LogFormat::parse(&format).is_none() {
        return Err(format!("unknown log format: {format}, supported values json, console"));
    }
    Ok(())
}

fn addresses(settings: &Settings) -> Result<(), String> {
    let bind = |name: &str| settings.urls(name).iter().try_for_each(Url::check_bind);
    bind("listen-peer-urls")?;
    bind("listen-client-urls")?;
    bind("listen-client-http-urls")?;
    bind("listen-metrics-urls")?;
    for name in ["initial-advertise-peer-urls", "advertise-client-urls"] {
        let urls = settings.urls(name);
        let form = "must be in the format \"host:port\", \"unix:/path/to/socket\" or \
             \"unixs:/path/to/socket\"";
        urls.iter().try_for_each(Url::check_host).map_err(|reason| {
            format!("--{name} {:?} {form} ({reason})", to_strings(&urls).join(","))
        })?;
    }
    Ok(())
}

fn bootstrap_flags(settings: &Settings) -> Result<(), String> {
    let discovers = !settings.list("discovery-endpoints").is_empty();
    let by_srv = !settings.text("discovery-srv").is_empty();
    // Only an explicit `--initial-cluster` conflicts with discovery.
    let by_list =
        settings.is_set("initial-cluster") && !settings.text("initial-cluster").is_empty();
    if [discovers, by_srv, by_list].into_iter().filter(|given| *given).count() > 1 {
        return Err("multiple discovery or bootstrap flags are set. Choose one of \
             \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\""
            .to_owned());
    }
    if discovers == settings.text("discovery-token").is_empty() {
        return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
    }
    Ok(())
}

fn timing(settings: &Settings) -> Result<(), String> {
    let heartbeat = settings.uint("heartbeat-interval");
    let election = settings.uint("election-timeout");
    if heartbeat == 0 {
        return Err("--heartbeat-interval must be >0 (set to 0ms)".to_owned());
    }
    if election == 0 {
        return Err("--election-timeout must be >0 (set to 0ms)".to_owned());
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > ELECTION_MS_MAX {
        return Err(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than \
             {ELECTION_MS_MAX}ms"
        ));
    }
    Ok(())
}

/// Setting `--listen-client-urls` requires `--advertise-client-urls`, except in a configuration
/// file.
fn has_advertise_urls(settings: &Settings) -> bool {
    let listens = settings.source("listen-client-urls");
    matches!(listens, Source::Default | Source::File) || settings.is_set("advertise-client-urls")
}

fn features(settings: &Settings) -> Result<(), String> {
    super::retention::check_mode(&settings.text("auto-compaction-mode"))?;
    let gates = settings.gates("feature-gates");
    let lacks_gate =
        gates.is_enabled("LeaseCheckpointPersist") && !gates.is_enabled("LeaseCheckpoint");
    // The next two checks, of the lease checkpoint gates and of `--compact-hash-check-time`, are
    // skipped for values that come from removed flags: neither setting has an effect, and etcd 3.7
    // ignores the removed variables and keys.
    if lacks_gate && !settings.is_inherited("feature-gates") {
        return Err("enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
             LeaseCheckpoint"
            .to_owned());
    }
    let hash_check = settings.duration("compact-hash-check-time");
    if hash_check <= GoDuration(0) && !settings.is_inherited("compact-hash-check-time") {
        return Err(format!("--compact-hash-check-time must be >0 (set to {hash_check})"));
    }
    Ok(())
}

fn tls_versions(settings: &Settings) -> Result<(), String> {
    let position = |version: &str| TLS_VERSIONS.iter().position(|known| *known == version);
    let unknown = |version: &str| {
        format!("unexpected TLS version {version:?} (must be one of: TLS1.2, TLS1.3)")
    };
    let (lowest, highest) = (settings.text("tls-min-version"), settings.text("tls-max-version"));
    let from = if lowest.is_empty() { Some(0) } else { position(&lowest) };
    let from = from.ok_or_else(|| unknown(&lowest))?;
    let to = if highest.is_empty() { Some(1) } else { position(&highest) };
    let to = to.ok_or_else(|| unknown(&highest))?;
    if from > to {
        return Err(format!("min version ({lowest}) is greater than max version ({highest})"));
    }
    if from == 1 && !settings.list("cipher-suites").is_empty() {
        return Err("cipher suites cannot be configured when only TLS1.3 is enabled".to_owned());
    }
    Ok(())
}

/// Checks the ranges of Ringbolt's flags, and their conflicts with etcd's flags.
fn own_flags(settings: &Settings) -> Result<(), String> {
    let mode = settings.text("fsync");
    let requested = settings.is_set("fsync");
    if settings.flag("unsafe-no-fsync") && requested && mode != "unsafe-no-fsync" {
        return Err(format!("--unsafe-no-fsync contradicts --fsync={mode}: choose one"));
    }
    if settings.duration("flush-interval") <= GoDuration(0) {
        let interval = settings.duration("flush-interval");
        return Err(format!("--flush-interval must be >0 (set to {interval})"));
    }
    let (budget, min) = (settings.uint("memory-budget"), super::limits::MEMORY_BUDGET_MIN);
    if budget > 0 && budget < min {
        return Err(format!("--memory-budget must be 0 or at least {min} (set to {budget})"));
    }
    let shards = settings.uint("shards");
    let max = super::limits::SHARDS_MAX;
    if shards > max {
        return Err(format!("--shards must not be above {max} (set to {shards})"));
    }
    Ok(())
}

/// The cipher suite names that etcd accepts, including those that Go considers insecure.
const CIPHER_SUITES: &[&str] = &[
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
];

/// Runs the checks that etcd runs at every startup, with or without existing data.
///
/// # Errors
/// The `error` field of the "discovery failed" log line.
pub fn start(config: &Config) -> Result<(), String> {
    let suite =
        config.security.cipher_suites.iter().find(|name| !CIPHER_SUITES.contains(&name.as_str()));
    if let Some(unknown) = suite {
        return Err(format!(
            "unexpected TLS cipher suite {unknown:?}; correct or remove --cipher-suites"
        ));
    }
    security::check(config)?;
    let parsed = config.default_keyspace().auto_compaction.parse().map(drop);
    parsed.map_err(|error| format!("{error}; give --auto-compaction-retention as 30m, 1h or 5"))
}
