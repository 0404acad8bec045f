//! A black-box load generator: it uses only the wire protocol and does not link the engine.
//!
//! - `compare` starts etcd and Ringbolt, measures both in interleaved rounds along with raw disk
//!   and socket probes, and prints the ratios and their spread. With `--members 3` it measures
//!   clusters instead: failover, throughput and a joining member. With `--tls` or `--auth` it
//!   measures updates with mutual TLS, and the cost of auth. The measures in `on_request` run only
//!   if `--only` names them.
//! - `snapshot` measures saving a snapshot beside etcd, and converting the directory of etcd.
//! - `soak` puts Ringbolt under load for hours and checks that it stays stable.
//! - `load` sends load to a server that is already running.

mod auth;
mod bulk;
mod client;
mod cluster;
mod compare;
mod events;
mod fanout;
mod flow_control;
mod idle_connections;
mod interference;
mod kubernetes;
mod limits;
mod load;
mod measures;
mod on_request;
mod probe;
mod report;
mod restart;
mod rows;
mod security;
mod server;
mod slow_lists;
mod snapshot;
mod soak;
mod targets;
mod tls;
mod workload;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;

use client::Endpoint;
use kubernetes::Background;
use load::{Load, Shape};
use workload::Workload;

/// The client shares cores with the measured server, so its allocator must be cheap too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(
    name = "ringbolt-bench",
    version,
    about = "Load generator and benchmark for etcd v3 servers"
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Starts etcd and Ringbolt and measures both in interleaved rounds.
    Compare(CompareArguments),
    /// Measures the time, memory and put latency of saving a snapshot, beside etcd, and the time to
    /// convert etcd's data directory.
    Snapshot(snapshot::Arguments),
    /// Runs Ringbolt at a steady request rate and checks errors, throughput, memory and disk use.
    Soak(soak::Arguments),
    /// Sends load to a running server and prints throughput and latency.
    Load(LoadArguments),
    /// Prints the completion script for a shell.
    Completion {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Prints the man page in roff format.
    Man,
}

/// The options of `load`.
#[derive(clap::Args)]
struct LoadArguments {
    /// Server address: host:port, or unix:///path for a Unix socket.
    #[arg(long, default_value = "127.0.0.1:2379")]
    endpoint: String,
    /// Type of request. The get and list workloads read the keys that put writes.
    #[arg(long, value_enum, default_value = "put")]
    workload: Workload,
    /// Number of connections.
    #[arg(long, default_value_t = 1)]
    connections: usize,
    /// Concurrent requests per connection.
    #[arg(long, default_value_t = 1)]
    streams: usize,
    /// Duration of the run, in seconds.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Size of each written value, in bytes.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Sends this many calls per second instead of as many as possible. Latency then counts from
    /// the time that a call was due.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Number of watchers with prev_kv on the written prefix, each on its own connection. The run
    /// fails if one misses an event.
    #[arg(long, default_value_t = 0)]
    watchers: usize,
    /// Compacts at this interval, to the revision of one interval ago. This removes the history of
    /// all keys of the server.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    compact_every: Option<u64>,
}

/// The options of `compare`.
#[derive(clap::Args)]
pub struct CompareArguments {
    /// Path of the etcd binary.
    #[arg(long)]
    etcd: PathBuf,
    /// Path of the Ringbolt binary.
    #[arg(long, default_value = "target/server/ringbolt")]
    ours: PathBuf,
    /// Directory on the disk to measure. The servers' data directories are created in it.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Members per cluster. With 3, the measures are "failover" (leader "killed", stopped by
    /// "SIGTERM" or "frozen"), loads "at the leader", "a member joins" and, if --only selects it,
    /// "Kubernetes".
    #[arg(long, value_enum, default_value = "1")]
    members: Members,
    /// Measures only Kubernetes-style updates ("100 × 1", "3 × 100", "10 KB"), with mutual TLS to
    /// clients and between members.
    #[arg(long)]
    tls: bool,
    /// Measures only the updates of --tls, each without auth and as a user with a simple token and
    /// a permission for a prefix. The connections are plaintext unless --tls is given too.
    #[arg(long)]
    auth: bool,
    /// With --members 3: number of trials of each failover; 0 skips those measures.
    #[arg(long, default_value_t = 10)]
    trials: usize,
    /// With --members 3: size of the store that a member joins, in MB; 0 skips that measure.
    #[arg(long, default_value_t = 2000)]
    join_megabytes: u32,
    /// Number of rounds. Each round runs every measure once on each server.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Duration of each measure in each round, in seconds.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Number of keys for the large store, restart and slow lists measures; 0 skips them.
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Number of leases that expire together; 0 skips that measure.
    #[arg(long, default_value_t = 100_000)]
    leases: u64,
    /// Number of revisions to compact; 0 skips that measure.
    #[arg(long, default_value_t = 1_000_000)]
    revisions: u64,
    /// Number of connections, each with one watcher, for "idle connections" and "connection storm";
    /// 0 skips them.
    #[arg(long, default_value_t = 19_000)]
    connections: usize,
    /// Duration of each "Kubernetes" load in each round, in seconds.
    #[arg(long, default_value_t = 25)]
    kubernetes_seconds: u64,
    /// Size of the values of the "big store", in MB; 0 skips that measure. It has a single round.
    #[arg(long, default_value_t = 6000)]
    store_megabytes: u32,
    /// Duration of the updates of the "big store", in seconds. Ringbolt's go on until it has
    /// completed a checkpoint.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(4..))]
    store_seconds: u64,
    /// Runs only the measures whose name contains this text; can be repeated. Examples: "put, 1
    /// client", "event", "large store", "idle", "connections", "leases", "compaction". These run
    /// only when selected here: "Kubernetes", "big store", "device bytes", "stalled watchers",
    /// "connection storm", "home shard" and "slow lists" (15 minutes).
    #[arg(long)]
    only: Vec<String>,
    /// Exits with an error if a target is missed or could not be measured.
    #[arg(long)]
    strict: bool,
    /// Client port of etcd. Ringbolt uses this port + 100. Each also uses the next port for peers.
    /// With --members 3, each uses eight consecutive ports.
    #[arg(long, default_value_t = 26790, value_parser = clap::value_parser!(u16).range(1..65_000))]
    port: u16,
    /// Writes an SVG bar chart of the ratios to etcd to this file.
    #[arg(long)]
    plot: Option<PathBuf>,
}

/// The cluster sizes that `compare` has measures for.
#[derive(Clone, Copy, clap::ValueEnum)]
enum Members {
    #[value(name = "1")]
    One,
    #[value(name = "3")]
    Three,
}

impl Members {
    fn count(self) -> u16 {
        match self {
            Members::One => 1,
            Members::Three => 3,
        }
    }
}

impl CompareArguments {
    /// Returns true if `--only` is absent or matches the measure's name.
    fn is_selected(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| name.contains(part.as_str()))
    }

    /// Returns true only if `--only` names the measure.
    fn is_selected_explicitly(&self, name: &str) -> bool {
        !self.only.is_empty() && self.is_selected(name)
    }
}

fn main() -> ExitCode {
    let result = match Arguments::parse().command {
        Command::Compare(arguments) if arguments.tls || arguments.auth => security::run(&arguments),
        Command::Compare(arguments) => match arguments.members {
            Members::One => compare::run(&arguments),
            Members::Three => cluster::run(&arguments),
        },
        Command::Snapshot(arguments) => snapshot::run(&arguments),
        Command::Soak(arguments) => soak::run(&arguments),
        Command::Completion { shell } => print_completion(shell),
        Command::Man => print_man_page(),
        Command::Load(arguments) => send_load(&arguments)
            .map_err(|error| std::io::Error::other(format!("{}: {error}", arguments.endpoint))),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ringbolt-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn send_load(arguments: &LoadArguments) -> std::io::Result<()> {
    let LoadArguments { workload, connections, streams, value_bytes, watchers, .. } = *arguments;
    let shape = Shape { connections, streams, value_bytes };
    let mut load = Load { per_second: arguments.rate, ..Load::new(workload, shape) };
    let compact_every = arguments.compact_every.map(Duration::from_secs);
    let background = Background { watchers, compact_every };
    let endpoint = Endpoint::parse(&arguments.endpoint);
    let time = Duration::from_secs(arguments.seconds);
    let report = kubernetes::run(&endpoint, &mut load, background, |ran| ran < time)?;
    println!("{}", report.text(background));
    report.failure().map_or(Ok(()), |reason| Err(std::io::Error::other(reason)))
}

fn print_completion(shell: Shell) -> std::io::Result<()> {
    // The generator panics on a write error, so it writes to a buffer.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), env!("CARGO_PKG_NAME"), &mut script);
    // In the bash script, clap_complete 4.6 spells a hyphenated program name inconsistently, which
    // breaks the completion of subcommand options.
    let script = String::from_utf8_lossy(&script).replace("ringbolt__subcmd__", "ringbolt__");
    std::io::stdout().write_all(script.as_bytes())
}

/// Prints a single man page with a section for each subcommand.
fn print_man_page() -> std::io::Result<()> {
    let out = &mut std::io::stdout();
    let page = Man::new(Arguments::command());
    page.render_title(out)?;
    page.render_name_section(out)?;
    page.render_synopsis_section(out)?;
    for command in Arguments::command().get_subcommands() {
        let (part, mut roff) = (Man::new(command.clone().disable_help_flag(true)), Vec::new());
        part.render_description_section(&mut roff)?;
        part.render_options_section(&mut roff)?;
        let heading = format!(".SH COMMAND {}", command.get_name());
        let roff = String::from_utf8_lossy(&roff).replace(".SH DESCRIPTION", &heading);
        out.write_all(roff.replace(".SH OPTIONS\n", "").as_bytes())?;
    }
    out.write_all(b".SH SEE ALSO\n.BR ringbolt (1)\n")
}
