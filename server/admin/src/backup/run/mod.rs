//! `backup run`: takes full backups, and ships the log between them.
//!
//! | file | job |
//! |---|---|
//! | `runner` | the loop: polls, retries, the start of full backups, the stop |
//! | `chain` | what the store holds of the cluster's history, and its extension by the log |
//! | `audit` | checks beside the polls that the store still has the chain |
//! | `full` | copies one full backup from a member to the store; pruning |
//! | `read_back` | checks that a stored backup can be read again |
//! | `sources` | which member to read from; keeps the log retained on all of them |
//! | `schedule` | when a full backup or a retry is due |
//! | `warnings` | log lines about conditions that last |
//! | `metrics`, `web` | `/metrics` and `/healthz` |

mod audit;
mod chain;
mod full;
mod limits;
mod metrics;
mod read_back;
mod runner;
mod schedule;
mod sources;
mod warnings;
mod web;

use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_connect::flags::ConnectionOptions;
use ringbolt_connect::quantity;
use ringbolt_server::config::LogConfig;
use ringbolt_server::config::log_format::LogFormat;
use ringbolt_server::config::notice::Level;
use ringbolt_server::log;
use tokio::signal::unix::{SignalKind, signal};

use super::archive::{Archive, Encryption, Location, Retention, StoreOptions};
use crate::client::Member;
use chain::Target;
use limits::MAX_LAG_MIN;
use metrics::Metrics;
use runner::Runner;
use schedule::Schedule;
use sources::Sources;

/// The flags of `backup run`.
#[derive(clap::Args)]
pub struct Options {
    /// Where to store the backups: a directory, file:///PATH or s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION")]
    to: String,
    /// The time within which a write to the cluster should reach the backup location
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = positive_duration)]
    max_lag: Duration,
    /// The time between two full backups
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = positive_duration)]
    full_interval: Duration,
    /// When to take full backups, as a cron expression in local time, such as "30 2 * * *"
    #[arg(long, value_name = "CRON", conflicts_with = "full_interval")]
    schedule: Option<String>,
    /// Back up the log of writes, take one full backup, and exit
    #[arg(long, conflicts_with_all = ["schedule", "full_interval", "max_lag"])]
    once: bool,
    /// Serve /metrics and /healthz over HTTP, without authentication
    #[arg(long, value_name = "HOST:PORT")]
    listen_metrics: Option<String>,
    /// The format of log lines [default: console on a terminal, otherwise json]
    #[arg(long, value_parser = ["json", "console"])]
    log_format: Option<String>,
    /// The lowest level that is logged; debug adds a line for each log segment
    #[arg(long, default_value = "info", value_parser = ["debug", "info", "warn", "error"])]
    log_level: String,
    #[command(flatten)]
    encryption: Encryption,
    #[command(flatten)]
    retention: Retention,
    #[command(flatten)]
    store: StoreOptions,
    #[command(flatten)]
    connection: ConnectionOptions,
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    quantity::positive(quantity::duration(text)?)
}

/// Runs until SIGTERM or SIGINT, or with `--once` for one backup.
///
/// # Errors
/// An option is invalid, every endpoint refuses at the start, the backup of `--once` failed, or the
/// rest of the log could not be shipped at the stop.
pub fn run(options: Options) -> Result<(), String> {
    let is_terminal = std::io::stderr().is_terminal();
    let is_console = options.log_format.as_ref().map_or(is_terminal, |format| format == "console");
    log::open(&LogConfig {
        level: Level::parse(&options.log_level).unwrap_or(Level::Info),
        format: is_console.then_some(LogFormat::Console),
        outputs: vec!["stderr".into()],
        ..LogConfig::default()
    })?;
    let runtime = crate::runtime()?;
    let result = runtime.block_on(start(options));
    // A write to a hung file system must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_secs(1));
    log::flush();
    result
}

async fn start(options: Options) -> Result<(), String> {
    if options.max_lag < MAX_LAG_MIN {
        return Err(format!("--max-lag must be at least {MAX_LAG_MIN:?}"));
    }
    let schedule = match &options.schedule {
        Some(expression) => Schedule::cron(expression)?,
        None => Schedule::Every(options.full_interval),
    };
    // Half of the lag is left for reading and storing the log.
    let poll_interval = options.max_lag / 2;
    let metrics = Arc::new(Metrics::new(options.max_lag));
    let target = Target {
        archive: Archive::open(&Location { url: options.to, options: options.store })?,
        recipients: options.encryption.recipients()?,
        retention: options.retention,
        metrics: metrics.clone(),
        read_back: Arc::default(),
    };
    let sources = Sources::start(Member::list(options.connection)?, poll_interval)?;
    let stop = stop_signal()?;
    if let Some(address) = &options.listen_metrics {
        web::listen(address, metrics).await?;
    }
    target.archive.prepare().await?;
    if !options.once {
        tokio::spawn(read_back::check_forever(target.clone()));
        return Runner::new(sources, target, Some(schedule)).run_until(poll_interval, stop).await;
    }
    tokio::select! {
        result = Runner::new(sources, target, None).run_once() => result,
        () = stop => Err("the backup was interrupted by a signal".into()),
    }
}

fn stop_signal() -> Result<impl Future<Output = ()>, String> {
    let listen = |kind| signal(kind).map_err(|error| format!("cannot handle signals: {error}"));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}
