//! etcdctl's connection flags, which every tool takes. Each falls back to its `ETCDCTL_` variable.
//!
//! Unlike in etcdctl, a flag and its variable may both be set, in which case the flag wins, and an
//! empty value counts as unset. clap never sees the variables, so no help text or usage error can
//! reveal their values.

mod order;
mod settings;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};

use crate::number::parse_bool;
use crate::quantity;
pub use order::subcommands_first;
pub use settings::{Login, Settings, SettingsError, Tool};

/// Where a tool connects without `--endpoints`.
pub const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";
/// etcdctl's default of `--command-timeout`.
pub const COMMAND_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// How to reach the members. It has no `Debug`, because it holds a password.
#[derive(clap::Args, Clone, Default)]
#[group(skip)]
#[command(next_help_heading = "Connection (as in etcdctl; --NAME falls back to ETCDCTL_NAME)")]
#[command(args_override_self = true)]
pub struct ConnectionOptions {
    /// Members, separated by commas: host:port, or http, https, unix or unixs URLs
    /// [default: 127.0.0.1:2379]
    #[arg(long, value_name = "URLS", visible_alias = "endpoint")]
    pub endpoints: Vec<String>,
    /// The domain whose SRV records list the members, in place of --endpoints
    #[arg(long, short = 'd', value_name = "DOMAIN")]
    discovery_srv: Option<String>,
    /// The suffix of the SRV service names that --discovery-srv looks up
    #[arg(long, value_name = "NAME")]
    discovery_srv_name: Option<String>,
    /// With false, --discovery-srv uses only members with TLS and a certificate for its domain
    /// [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean_or::<true>)]
    insecure_discovery: Option<bool>,
    /// The CAs that may sign a member's certificate [default: those of the system]
    #[arg(long, value_name = "FILE", value_parser = any_path())]
    cacert: Option<PathBuf>,
    /// The client certificate
    #[arg(long, value_name = "FILE", value_parser = any_path())]
    pub cert: Option<PathBuf>,
    /// The key of the client certificate
    #[arg(long, value_name = "FILE", value_parser = any_path())]
    pub key: Option<PathBuf>,
    /// Accept any certificate of a member
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean_or::<false>)]
    insecure_skip_tls_verify: Option<bool>,
    /// With false, host:port uses TLS even without another TLS flag [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean_or::<true>)]
    insecure_transport: Option<bool>,
    /// The user to log in as. If no password is given, it is read from standard input
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// The user's password. Prefer ETCDCTL_PASSWORD, which other users cannot see
    #[arg(long)]
    password: Option<String>,
    /// A JWT to send instead of logging in. It is not renewed
    #[arg(long, value_name = "TOKEN")]
    auth_jwt_token: Option<String>,
    /// The time limit for connecting [default: 2s; 3s for benchmarks, --command-timeout for the
    /// health checks of status, top and check]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    dial_timeout: Option<Duration>,
    /// How long to wait for a response [default: 5s; 10s for benchmarks, 30s for load]
    #[arg(long, value_name = "DURATION", value_parser = positive_duration)]
    command_timeout: Option<Duration>,
    /// The idle time after which the backup commands ping a member; at least 10s [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    keepalive_time: Option<Duration>,
    /// How long the backup commands wait for the answer to a keepalive ping [default: 6s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    keepalive_timeout: Option<Duration>,
    /// Has no effect
    #[arg(long, value_name = "BYTES")]
    max_request_bytes: Option<String>,
    /// Has no effect
    #[arg(long, value_name = "BYTES")]
    max_recv_bytes: Option<String>,
    /// Has no effect
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    debug: Option<String>,
}

/// A parser for paths that also accepts the empty one, which scripts pass for a file that they do
/// not have.
fn any_path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

fn boolean(text: &str) -> Result<bool, String> {
    parse_bool(text).ok_or_else(|| "give true or false".to_owned())
}

/// Parses a boolean as Go does. An empty value gives `DEFAULT`.
fn boolean_or<const DEFAULT: bool>(text: &str) -> Result<bool, String> {
    if text.is_empty() { Ok(DEFAULT) } else { boolean(text) }
}

/// An empty text is zero, which stands for the default.
fn duration(text: &str) -> Result<Duration, String> {
    if text.is_empty() { Ok(Duration::ZERO) } else { quantity::duration_or_seconds(text) }
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    if text.is_empty() { Ok(Duration::ZERO) } else { quantity::positive(duration(text)?) }
}
