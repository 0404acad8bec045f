//! Server configuration from flags, environment variables and a YAML file.
//!
//! ```text
//! arguments ───► args ─┐
//! environment ─► env  ─┼─► Settings ─► removed ─► validate ─► Config
//! file ────────► yaml ─┘   (table: one row per flag)
//! ```
//!
//! As in etcd, a configuration file replaces the command line and the environment entirely. The
//! caller supplies arguments, variables and file contents through [`Input`], and gets log lines and
//! exit codes back in an [`Outcome`].

pub mod cpu_list;
pub mod effect;
pub mod gates;
pub mod help;
pub mod initial_cluster;
pub mod keyspace;
pub mod limits;
pub mod log_format;
pub mod notice;
pub mod origin;
pub mod prefix_limit;
pub mod removed;
pub mod retention;
pub mod secret;
pub mod security;
pub mod table;
pub mod trace;
pub mod unix_allow;
pub mod validate;
pub mod value;

mod args;
mod build;
pub(crate) mod env;
mod restriction;
#[cfg(test)]
pub(crate) mod tests;
mod warnings;
mod yaml;

pub(crate) use build::resolve_path;
pub use ringbolt_connect::quantity::size;
pub use ringbolt_connect::{number, url};
pub use yaml::document as yaml_document;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gates::Gates;
use keyspace::Keyspace;
use log_format::LogFormat;
use notice::{Audience, Level, Notice};
use number::GoDuration;
use security::SecurityConfig;
use trace::TraceConfig;
use unix_allow::UnixRule;
use url::Url;
use value::Settings;

/// The message of the log line that ends a start with invalid settings.
pub const VERIFY_FAILED: &str = "failed to verify flags";
/// The marker file in every data directory. Its name is part of the on-disk format.
const DATA_DIR_MARKER: &str = "ringbolt";

/// The name under which the program was invoked. It selects some defaults and texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Personality {
    /// Invoked through a link or a copy named `etcd`.
    Etcd,
    /// Invoked under any other name.
    Ringbolt,
}

impl Personality {
    /// Derives the personality from `argv[0]`.
    #[must_use]
    pub fn of(program: &str) -> Personality {
        let file = Path::new(program).file_name().and_then(|name| name.to_str());
        if file == Some("etcd") { Personality::Etcd } else { Personality::Ringbolt }
    }

    /// Returns the program name for messages and the default data directory.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Personality::Etcd => "etcd",
            Personality::Ringbolt => "ringbolt",
        }
    }
}

/// The inputs of [`load`]. Tests substitute their own.
pub struct Input<'a> {
    /// The command line, program name first.
    pub arguments: &'a [String],
    /// All environment variables, as name and value.
    pub environment: &'a [(String, String)],
    /// Reads a file, or returns the errno text, such as `no such file or directory`.
    pub read_file: &'a dyn Fn(&Path) -> Result<String, String>,
    /// Returns this machine's address on the default route.
    pub default_host: &'a dyn Fn() -> Option<Ipv4Addr>,
    /// Given the data directory and a configured path, returns that path in the current layout.
    pub translate_path: fn(&Path, &Path) -> PathBuf,
}

/// The result of [`load`].
#[derive(Debug)]
pub enum Outcome {
    /// Log these notices, then start the server.
    Run(Box<Config>, Vec<Notice>),
    /// Exit without starting the server.
    Exit(Exit),
}

/// The output and exit code of a process that does not start the server.
#[derive(Debug, Default, PartialEq)]
pub struct Exit {
    /// Text for standard output.
    pub stdout: String,
    /// Text for standard error.
    pub stderr: String,
    /// The cause, if `stderr` shows it in the form of a panic of etcd.
    pub panic: Option<String>,
    /// Log lines, written after `stdout` and `stderr`.
    pub notices: Vec<Notice>,
    /// The log format that the settings choose, as far as they could be read.
    pub log_format: Option<LogFormat>,
    /// Exit code.
    pub code: u8,
}

impl Exit {
    /// The exit for an invalid setting at which etcd panics.
    fn panic(cause: String) -> Exit {
        let stderr = format!("panic: {cause}\n");
        Exit { stderr, panic: Some(cause), code: 2, ..Exit::default() }
    }
}

/// The validated server configuration.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "fields are named as the flags that `table` describes")]
pub struct Config {
    pub personality: Personality,
    pub name: String,
    pub data_dir: PathBuf,
    /// `--data-dir` was not set.
    pub data_dir_is_default: bool,
    /// `--wal-dir`: holds one WAL folder per keyspace. `None` if the flag is empty.
    pub wal_dir: Option<PathBuf>,
    /// `default` first, then those of `--keyspace`.
    pub keyspaces: Vec<Keyspace>,
    pub listen_peer_urls: Vec<Url>,
    pub listen_client_http_urls: Vec<Url>,
    pub listen_metrics_urls: Vec<Url>,
    pub cluster: ClusterConfig,
    pub limits: LimitsConfig,
    pub keepalive: KeepaliveConfig,
    pub sockets: SocketConfig,
    pub log: LogConfig,
    /// `None` if tracing is off.
    pub trace: Option<TraceConfig>,
    pub security: SecurityConfig,
    pub cors: Vec<String>,
    pub host_whitelist: Vec<String>,
    pub auth_token: String,
    pub auth_token_ttl: Duration,
    pub bcrypt_cost: u64,
    pub enable_grpc_gateway: bool,
    pub metrics_extensive: bool,
    pub warning_unary_request_duration: Duration,
    pub warning_apply_duration: Duration,
    pub watch_progress_notify_interval: Duration,
    pub feature_gates: Gates,
    pub flush_interval: Duration,
    pub io_engine: ringbolt_io::Engine,
    pub spin: Duration,
    /// Zero derives the number from `cpus` or the core count.
    pub shards: usize,
    /// The CPUs to which the shards are pinned, in their order. Empty if they are not pinned.
    pub cpus: Vec<usize>,
    /// Zero derives the budget from the available memory.
    pub memory_budget_bytes: u64,
    /// Whether similar values are stored and logged as patches.
    pub shares_values: bool,
    /// The number of a keyspace's connections that stay on its home shard before further ones are
    /// spread across shards.
    pub home_connections: usize,
    /// Whether `home_connections` was set explicitly. It then applies to TCP connections however
    /// many shards there are.
    pub is_home_connections_set: bool,
    /// Whether the home shard gets none of the connections beyond `home_connections`. `None` if the
    /// flag was not set.
    pub dedicated_home_shard: Option<bool>,
    /// `--limit`, as it was at the start.
    pub prefix_limits: Vec<prefix_limit::PrefixLimit>,
    /// The file that the settings are from.
    pub file: Option<PathBuf>,
    /// Every flag as it was given, with its source.
    pub settings: Settings,
}

/// Bootstrap, Raft and snapshot settings.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "fields are named as the flags that `table` describes")]
pub struct ClusterConfig {
    pub initial_advertise_peer_urls: Vec<Url>,
    pub initial_cluster: String,
    pub initial_cluster_state: String,
    /// The token from which ids are derived. As in etcd, `--discovery-token` takes its place.
    pub initial_cluster_token: String,
    /// The source of the initial members, if it is not `--initial-cluster`.
    pub discovery: Option<Discovery>,
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub pre_vote: bool,
    pub strict_reconfig_check: bool,
    pub force_new_cluster: bool,
    pub max_learners: usize,
    pub auto_promote_learners: bool,
}

impl ClusterConfig {
    /// Returns true for `--initial-cluster-state=existing`.
    #[must_use]
    pub fn is_joining(&self) -> bool {
        self.initial_cluster_state == "existing"
    }
}

/// A way to find the initial members.
#[derive(Clone, Debug)]
pub enum Discovery {
    /// `--discovery-endpoints`: the members register in another cluster.
    Service(DiscoveryService),
    /// `--discovery-srv`: DNS SRV records list the members.
    Srv {
        /// The domain of the records.
        domain: String,
        /// `--discovery-srv-name`, which may be empty.
        service_suffix: String,
    },
}

/// The `--discovery-*` flags of v3 discovery. A zero duration disables the timer.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "fields are named as the flags that `table` describes")]
pub struct DiscoveryService {
    pub endpoints: Vec<String>,
    pub token: String,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub user: String,
    pub password: String,
    pub insecure_transport: bool,
    pub insecure_skip_tls_verify: bool,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
}

/// Limits on requests and streams.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "fields are named as the flags that `table` describes")]
pub struct LimitsConfig {
    pub max_txn_ops: u64,
    pub max_request_bytes: u64,
    pub max_concurrent_streams: u32,
}

/// gRPC keepalive settings.
#[derive(Clone, Debug)]
pub struct KeepaliveConfig {
    /// Minimum interval between client pings.
    pub min_time: Duration,
    /// Idle time after which the server sends a ping. Zero disables pings.
    pub interval: Duration,
    /// Time to wait for a response to that ping. Zero means no timeout.
    pub timeout: Duration,
}

/// Options of listening sockets.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "fields are named as the flags that `table` describes")]
pub struct SocketConfig {
    pub reuse_port: bool,
    pub reuse_address: bool,
    pub unix_mode: u32,
    /// The uid and gid of Unix socket files. `None` leaves that id unchanged.
    pub unix_owner: Option<(Option<u32>, Option<u32>)>,
    /// Who may connect to the clients' Unix sockets. Without a rule, only the file's mode decides.
    pub unix_allow: Vec<UnixRule>,
    /// The mode of the peers' socket files, which belong to the server's user.
    pub peer_unix_mode: u32,
    /// Who may connect to the peers' Unix sockets, beside the server's user and root.
    pub peer_unix_allow: Vec<UnixRule>,
}

/// Log level, format and outputs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named as the flags that `table` describes")]
pub struct LogConfig {
    pub level: Level,
    /// `None` if the settings choose none. The log is then JSON, unless `main` fills this in.
    pub format: Option<LogFormat>,
    pub outputs: Vec<String>,
    /// The value of `--log-rotation-config-json`, if rotation is enabled.
    pub rotation: Option<String>,
    /// Whether the warnings for `Audience::Programs`, which the human format omits, are omitted
    /// from etcd's formats too.
    pub hides_routine_warnings: bool,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig {
            level: Level::Info,
            format: None,
            outputs: vec!["default".to_owned()],
            rotation: None,
            hides_routine_warnings: false,
        }
    }
}

/// Parses and validates the whole configuration.
#[must_use]
pub fn load(input: &Input<'_>) -> Outcome {
    let mut log_format = None;
    match load_noting_format(input, &mut log_format) {
        Outcome::Exit(exit) => Outcome::Exit(Exit { log_format, ..exit }),
        run => run,
    }
}

/// Keeps `log_format` up to date with the sources read so far, so that an error can use it.
fn load_noting_format(input: &Input<'_>, log_format: &mut Option<LogFormat>) -> Outcome {
    let program = input.arguments.first().map_or("ringbolt", String::as_str);
    let personality = Personality::of(program);
    let mut notices = Vec::new();
    let parsed = args::parse(input.arguments.get(1..).unwrap_or_default(), &mut notices);
    let (settings, leftover) = match parsed {
        args::Parsed::Settings(settings, leftover) => (*settings, leftover),
        args::Parsed::Help => {
            let (stdout, stderr) = (help::help(personality), help::usage(personality));
            return Outcome::Exit(Exit { stdout, stderr, ..Exit::default() });
        }
        args::Parsed::Invalid(line, unknown) => return usage_error(personality, line, unknown),
    };
    let by_variable = |name| LogFormat::parse(&env::value(input.environment, name)?.1);
    *log_format = LogFormat::chosen_in(&settings)
        .or_else(|| ["ETCD_LOG_FORMAT", "RINGBOLT_LOG_FORMAT"].into_iter().find_map(by_variable));
    if let Some(word) = leftover.as_deref().map(secret::of_argument) {
        let hint = if personality == Personality::Etcd { "" } else { help::hint_for_word(&word) };
        return verify_failed(input, notices, format!("{word:?} is not a valid flag{hint}"));
    }
    if settings.flag("version") {
        let stdout = help::version(personality);
        return Outcome::Exit(Exit { stdout, ..Exit::default() });
    }
    let file = file_path(&settings, input).ok().flatten();
    let mut settings = match merge_sources(settings, personality, input, &mut notices) {
        Ok(settings) => settings,
        Err(LoadError::Verify(reason)) => return verify_failed(input, notices, reason),
        Err(LoadError::Exit(mut exit)) => {
            notices.append(&mut exit.notices);
            return Outcome::Exit(Exit { notices, ..exit });
        }
    };
    *log_format = LogFormat::chosen_in(&settings);
    if let Err(reason) = removed::resolve(&mut settings, &mut notices) {
        return verify_failed(input, notices, reason);
    }
    let level = settings.text("log-level");
    if Level::parse(&level).is_none() {
        return Outcome::Exit(Exit::panic(format!("unrecognized level: {level:?}")));
    }
    advertise_default_host(&mut settings, input, &mut notices);
    let checked = validate::verify(&settings, &mut notices)
        .and_then(|()| Ok(Config::build(&settings, personality, input)?));
    match checked {
        Ok(mut config) => {
            config.trace = TraceConfig::build(&settings, input.environment, &mut notices);
            notices.extend(warnings::all(&config));
            notices.push(running_notice(input));
            Outcome::Run(Box::new(Config { file: file.map(PathBuf::from), ..config }), notices)
        }
        Err(reason) => verify_failed(input, notices, reason),
    }
}

/// If the server listens on `0.0.0.0` and advertises the default `localhost` URL, advertises the
/// default route's address instead. Source: etcd `UpdateDefaultClusterFromName`.
fn advertise_default_host(settings: &mut Settings, input: &Input<'_>, notices: &mut Vec<Notice>) {
    let mut found = None;
    for (listen, advertise, default_url) in [
        ("listen-peer-urls", "initial-advertise-peer-urls", "http://localhost:2380"),
        ("listen-client-urls", "advertise-client-urls", "http://localhost:2379"),
    ] {
        let listens = settings.urls(listen);
        let port = listens.first().and_then(|url| url.host.strip_prefix("0.0.0.0:"));
        let (Some(port), [advertised]) = (port, &settings.urls(advertise)[..]) else { continue };
        if advertised.to_string() != default_url {
            continue;
        }
        let Some(host) = found.or_else(input.default_host) else { return };
        found = Some(host);
        settings.replace_urls(
            advertise,
            vec![Url { host: format!("{host}:{port}"), ..advertised.clone() }],
        );
    }
    if let Some(host) = found {
        let fields = vec![("host", host.to_string().into())];
        notices.push(Notice::info("detected default host for advertise", fields));
    }
}

enum LoadError {
    Verify(String),
    Exit(Exit),
}

/// The configuration file that the command line or the environment names.
fn file_path(settings: &Settings, input: &Input<'_>) -> Result<Option<String>, LoadError> {
    let given = settings.text("config-file");
    let by_variable = env::config_file(input.environment).map_err(env_error)?;
    Ok(if given.is_empty() { by_variable } else { Some(given) }.filter(|path| !path.is_empty()))
}

/// Returns the settings of the configuration file if there is one. Otherwise adds the environment
/// to the command line.
fn merge_sources(
    mut settings: Settings,
    personality: Personality,
    input: &Input<'_>,
    notices: &mut Vec<Notice>,
) -> Result<Settings, LoadError> {
    if let Some(path) = file_path(&settings, input)? {
        notices.extend(overridden_by_file(&settings, input.environment)?);
        let in_effect = from_file(&path, personality, input, notices)?;
        let guard = restriction::Guard::new(&in_effect);
        for flag in table::flags().filter(|flag| settings.is_set(flag.name)) {
            let (name, value) = (format!("--{}", flag.name), settings.value(flag.name).to_string());
            guard.check(&name, &value, true).map_err(LoadError::Verify)?;
        }
        env::check_ignored(&in_effect, input.environment, true).map_err(LoadError::Verify)?;
        return Ok(in_effect);
    }
    if let Some((key, text)) = env::value(input.environment, "ETCD_VERSION") {
        let fields = vec![("key", key.into()), ("value", text.into())];
        notices.push(Notice::warn("cannot set special environment variable", fields));
    }
    env::apply(&mut settings, input.environment, notices).map_err(env_error)?;
    env::check_ignored(&settings, input.environment, false).map_err(LoadError::Verify)?;
    for name in ["raft-read-timeout", "raft-write-timeout"] {
        if settings.duration(name) < GoDuration(5_000_000_000) {
            let text = format!("{name} increased to minimum value: 5s");
            notices.push(Notice::info(&text, vec![]));
        }
    }
    Ok(settings)
}

/// Returns the warning about the flags and variables that a configuration file replaces. It is an
/// error if one of them is a Ringbolt flag that restricts access.
fn overridden_by_file(
    settings: &Settings,
    environment: &[(String, String)],
) -> Result<Option<Notice>, LoadError> {
    let mut names = Vec::new();
    let flags = table::flags().chain(removed::flags());
    for flag in flags.filter(|flag| !["config-file", "version"].contains(&flag.name)) {
        let argument = settings.is_set(flag.name).then(|| format!("--{}", flag.name));
        for name in argument.into_iter().chain(env::variables(environment, &flag).map(|v| v.0)) {
            if table::OWN_RESTRICTIONS.contains(&flag.name) {
                return Err(LoadError::Verify(format!(
                    "{name} restricts access, but a configuration file replaces all flags and \
                     variables; move it into the file, as {}",
                    flag.yaml
                )));
            }
            names.push(name);
        }
    }
    let text = "flags and variables have no effect beside a configuration file; move them into it";
    Ok((!names.is_empty()).then(|| Notice::warn(text, vec![("ignored", names.into())])))
}

/// Converts an environment error, using etcd's log line where etcd has the same error.
fn env_error(error: env::EnvError) -> LoadError {
    let notice = match error {
        env::EnvError::Invalid(reason) => return LoadError::Verify(reason),
        env::EnvError::Conflict(key) => {
            let text = "conflicting environment variable is shadowed by corresponding command-line \
                 flag (either unset environment variable or disable flag))";
            Notice::fatal(text, vec![("environment-variable", key.into())])
        }
        env::EnvError::BothPrefixes(reason) => {
            Notice::fatal("conflicting environment variables", vec![("error", reason.into())])
        }
    };
    LoadError::Exit(Exit { notices: vec![notice], code: 1, ..Exit::default() })
}

fn from_file(
    path: &str,
    personality: Personality,
    input: &Input<'_>,
    notices: &mut Vec<Notice>,
) -> Result<Settings, LoadError> {
    let text = (input.read_file)(Path::new(path))
        .map_err(|reason| LoadError::Verify(format!("open {path}: {reason}")))?;
    let holds_store = |settings: &Settings| {
        (input.read_file)(&build::data_dir(settings, personality).join(DATA_DIR_MARKER)).is_ok()
    };
    let settings = yaml::parse(&text, &holds_store, notices).map_err(|error| match error {
        yaml::FileError::Verify(reason) => LoadError::Verify(reason),
        yaml::FileError::Plain(line) => {
            LoadError::Exit(Exit { stderr: format!("{line}\n"), code: 1, ..Exit::default() })
        }
        yaml::FileError::Panic(reason) => LoadError::Exit(Exit::panic(reason)),
    })?;
    let text = "loaded server configuration, other configuration command line flags and \
         environment variables will be ignored if provided";
    notices.push(Notice::info(text, vec![("path", path.into())]));
    Ok(settings)
}

fn usage_error(personality: Personality, line: String, unknown: Option<String>) -> Outcome {
    let hint = match unknown {
        Some(name) => match help::nearest(&name) {
            Some(nearest) => format!("did you mean --{nearest}?\n"),
            None => format!("all flags are listed by: {} --help\n", personality.name()),
        },
        None => String::new(),
    };
    let stderr = format!("{line}\n{hint}{}", help::usage(personality));
    Outcome::Exit(Exit { stderr, code: 2, ..Exit::default() })
}

fn running_notice(input: &Input<'_>) -> Notice {
    Notice::info("Running: ", vec![("args", secret::of_arguments(input.arguments).into())])
}

fn verify_failed(
    input: &Input<'_>,
    mut notices: Vec<Notice>,
    error: impl Into<validate::Invalid>,
) -> Outcome {
    let error = error.into();
    notices.push(running_notice(input));
    let fields = || vec![("error", error.reason().into())];
    notices.push(Notice::warn(VERIFY_FAILED, fields()));
    if matches!(error, validate::Invalid::NoAdvertiseUrls) {
        let repeated = Notice::warn("advertise client URLs are not set", fields());
        notices.push(repeated.to(Audience::Programs));
    }
    Outcome::Exit(Exit { notices, code: 1, ..Exit::default() })
}
