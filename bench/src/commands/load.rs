//! The `load` command: sends one kind of request to a running server, and prints one line.

use std::io;
use std::time::Duration;

use crate::client::{Target, TargetOptions};
use crate::driver::quota;
use crate::flags;
use crate::limits::RESPONSE_S_MAX;
use crate::load::kubernetes::{self, Background};
use crate::load::workload::Workload;
use crate::load::{Load, Shape};
use crate::values::Kind;

/// The options of `load`.
#[derive(clap::Args)]
pub struct Arguments {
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
    #[arg(long, default_value_t = 5, value_parser = flags::time_in(1, ..))]
    seconds: u64,
    /// Size of each written value, in bytes.
    #[arg(long, default_value_t = 256, value_parser = flags::bytes)]
    value_bytes: usize,
    /// What the values have in common.
    #[arg(long, value_enum, default_value_t = Kind::Random)]
    values: Kind,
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
    #[arg(long, value_name = "SECONDS", value_parser = flags::time_in(1, 1..))]
    compact_every: Option<u64>,
    #[command(flatten)]
    target: TargetOptions,
}

/// Fails, after it has printed the results, if a call has failed or an event is missing.
pub fn run(arguments: &Arguments) -> io::Result<()> {
    let compacts = arguments.compact_every.is_some();
    let target = arguments.target.target(Duration::from_secs(RESPONSE_S_MAX), compacts)?;
    let endpoint = target.endpoint(0);
    if target.endpoints.len() > 1 {
        eprintln!("warning: load uses only the first endpoint, {endpoint}");
    }
    if arguments.workload.is_write() {
        quota::guard(&target);
    }
    send(arguments, &target).map_err(|error| io::Error::other(format!("{endpoint}: {error}")))
}

fn send(arguments: &Arguments, target: &Target) -> io::Result<()> {
    let Arguments { workload, connections, streams, value_bytes, watchers, .. } = *arguments;
    let shape = Shape { connections, streams, value_bytes };
    let mut load = Load { per_second: arguments.rate, ..Load::new(workload, shape) };
    (load.values, load.timeout) = (arguments.values, target.timeout);
    let compact_every = arguments.compact_every.map(Duration::from_secs);
    let background = Background { watchers, compact_every };
    let (endpoint, connect) = (target.endpoint(0), || target.connect(0));
    let time = Duration::from_secs(arguments.seconds);
    let report = kubernetes::run_on(endpoint, connect, &mut load, background, |ran| ran < time)?;
    println!("{}", report.text(&load, background));
    report.failure().map_or(Ok(()), |reason| Err(io::Error::other(reason)))
}
