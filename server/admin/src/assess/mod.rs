//! `ringbolt-admin assess`: whether an etcd cluster can move to Ringbolt, what it needs there, and
//! what changes.
//!
//! ```text
//! live or snapshot ─► Store ─────┐
//!                                ├─► report ─► text, or JSON
//! start_line ─► server's review ─┘
//! ```
//!
//! Invariants:
//! - AS1 Nothing is changed, and no stored key or value is printed or written to a disk.
//! - AS2 A running etcd gets a fixed number of calls, none of which costs more in a larger store.
//! - AS3 The figures come from the server's own `Needs`, and the findings about the settings from
//!   its own configuration code.

mod limits;
mod live;
mod report;
mod snapshot;
mod start_line;
mod text;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueHint;
use ringbolt_connect::flags::ConnectionOptions;
use ringbolt_server::config::secret;
use ringbolt_server::disk::Needs;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use serde::Serialize;

use self::live::Answer;
use self::report::Report;
use self::start_line::StartLine;
use crate::cli::print;
use crate::text::printable;

/// The flags of `assess`.
#[derive(clap::Args)]
pub struct Options {
    /// A snapshot of etcd, which may be compressed, or - for standard input. Without it, the
    /// running etcd is asked, and the figures are upper bounds
    #[arg(value_name = "SNAPSHOT", value_hint = ValueHint::FilePath, conflicts_with = "endpoints")]
    snapshot: Option<PathBuf>,
    /// etcd's pod manifest, systemd unit, environment file or configuration file. Repeat the flag
    /// for the files that one of them names, if they are not at their paths on this machine
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    settings: Vec<PathBuf>,
    /// Print the assessment as one line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionOptions,
}

/// What a running etcd or a snapshot has told.
#[derive(Serialize)]
struct Store {
    /// The endpoint or the file.
    source: String,
    /// Whether the source is a running etcd, so that the needs are upper bounds.
    is_live: bool,
    /// The cluster's version, such as `3.7`. A snapshot may lack it.
    etcd_version: Option<String>,
    members: usize,
    voters: usize,
    revision: i64,
    keys: Option<u64>,
    /// The size of etcd's database, with its free pages.
    database_bytes: u64,
    #[serde(skip)]
    needs: Needs,
    #[serde(skip)]
    alarms: Alarms,
    #[serde(skip)]
    obstacles: Vec<String>,
    #[serde(skip)]
    warnings: Vec<String>,
    /// For a running etcd, the commands that assess a snapshot of it.
    #[serde(skip)]
    snapshot_commands: Vec<String>,
}

/// The alarms that are active in the cluster.
#[derive(Default)]
struct Alarms {
    no_space: bool,
    corrupt: bool,
}

/// Runs the command, and returns the exit status of the verdict.
///
/// # Errors
/// A file cannot be read, or etcd cannot be asked.
pub fn run(options: Options) -> Result<ExitCode, String> {
    // A core dump would put the store's values on the disk (AS1).
    let _not_permitted = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    let is_json = options.json;
    let report = assess(options).map_err(|error| printable(&error))?;
    if is_json {
        let json = serde_json::to_value(&report).map_err(|error| error.to_string())?;
        print(format!("{}\n", secret::of_json(&json)))?;
    } else {
        print(text::render(&report))?;
    }
    Ok(ExitCode::from(report.verdict.exit_code()))
}

fn assess(options: Options) -> Result<Report, String> {
    let line = (!options.settings.is_empty()).then(|| StartLine::read(&options.settings));
    let settings = line.transpose()?.map(|line| line.review().map(|it| (it, line))).transpose()?;
    let config = settings.as_ref().and_then(|(review, _)| review.config.as_ref());
    let budget = config.map_or(0, |config| config.memory_budget_bytes);
    let store = match &options.snapshot {
        Some(path) => snapshot::read(path, budget)?,
        None => match live::ask(options.connection, budget)? {
            Answer::Etcd(store) => *store,
            Answer::Ringbolt { next } => return Ok(Report::of_ringbolt(next)),
        },
    };
    Ok(Report::new(store, settings))
}

/// The major and the minor number of a version such as `3.7.5`. A cluster has the version 3.0 until
/// all its members have told theirs, so that counts as unknown.
fn release(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    numbers.next().flatten().zip(numbers.next().flatten()).filter(|release| *release != (3, 0))
}
