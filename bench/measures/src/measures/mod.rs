//! The functions of the measures, each from a cluster to figures, and what they have in common.

mod checkpoint;
pub mod device;
pub mod failover;
pub mod features;
pub mod four_shards;
pub mod idle_connections;
pub mod interference;
pub mod large_store;
pub mod loads;
pub mod slow_disk;
pub mod snapshot;
pub mod start;

use std::io;
use std::path::Path;
use std::time::Duration;

use hdrhistogram::Histogram;
use ringbolt_bench::{
    Cluster, Figure, Leader, QuietClient, Run, SERVER_CPU, Server, Stalls, Target, Workload,
    failure, float,
};

use crate::fill::POD_BYTES;
use crate::options::Options;
use crate::targets::{Quantity, cost, gain};

/// The throughput of a measure.
pub const RATE: Quantity = gain("", "calls/s");
/// The time that a measure's job takes.
pub const DURATION: Quantity = cost("", "s");
pub const P50: Quantity = cost("p50", "µs");
pub const P99: Quantity = cost("p99", "µs");
pub const P999: Quantity = cost("p99.9", "µs");
pub const CPU: Quantity = cost(SERVER_CPU, "µs/call");
pub const RESIDENT: Quantity = cost("resident", "MB");
/// Errors and refusals. They are in no rate and no latency.
pub const FAILED: Quantity = cost("failed calls", "");
pub const MEDIAN_SLOWDOWN: Quantity = cost("put p50 ÷ quiet", "");
pub const SLOWDOWN: Quantity = cost("put p99 ÷ quiet", "");

/// A fresh cluster with a leader, and the circumstances of its measurement.
pub struct Subject<'a> {
    pub options: &'a Options,
    /// A measure marks its windows here, if `--repeat-stalled` is to apply to it.
    pub stalls: &'a Stalls,
    /// The directory that holds those of the members.
    pub directory: &'a Path,
    /// The counters of that directory's device, from before the members were started.
    pub device_at_start: Option<device::Counters>,
    pub cluster: Cluster,
    pub leader: Leader,
}

impl Subject<'_> {
    /// Returns the leader.
    fn server(&self) -> &Server {
        &self.cluster.members[self.leader.index]
    }

    fn server_mut(&mut self) -> &mut Server {
        &mut self.cluster.members[self.leader.index]
    }

    /// Returns the number of pods in `--store-megabytes`.
    fn pods(&self) -> u64 {
        u64::from(self.options.store_megabytes) * 1_000_000 / POD_BYTES as u64
    }

    /// Runs `job` beside the quiet client, and returns the latencies of that client's puts.
    fn puts_beside(&self, job: impl FnOnce() -> io::Result<()> + Send) -> io::Result<Latencies> {
        quiet_puts(self.server(), QuietClient::CALLS_PER_S, job)
    }

    /// Returns the latencies of the quiet client's puts during `--seconds` without a job.
    fn puts_alone(&self) -> io::Result<Latencies> {
        self.puts_beside(sleep(self.options.time()))
    }
}

/// In microseconds.
type Latencies = Histogram<u64>;

/// Like [`Subject::puts_beside`], at any rate. A failure of the job or of a call is an error.
fn quiet_puts(
    server: &Server,
    calls_per_s: u32,
    job: impl FnOnce() -> io::Result<()> + Send,
) -> io::Result<Latencies> {
    let target = &Target::plain(vec![server.unix()]);
    let run = QuietClient { target, prefix: "/", calls_per_s }.beside(Duration::ZERO, job)?;
    Ok(succeeded(run)?.operations.swap_remove(0).latency_us)
}

/// Returns a job that only waits.
fn sleep(time: Duration) -> impl FnOnce() -> io::Result<()> + Send {
    move || {
        std::thread::sleep(time);
        Ok(())
    }
}

/// Returns the figures that compare the quiet client's puts `during` a job with those without one.
fn disturbance(quiet: &Latencies, during: &Latencies) -> Vec<Figure> {
    vec![
        MEDIAN_SLOWDOWN.of(at(during, 0.5) / at(quiet, 0.5)),
        SLOWDOWN.of(at(during, 0.99) / at(quiet, 0.99)),
        cost("quiet put p99", "µs").of(at(quiet, 0.99)),
        cost("put p99", "µs").of(at(during, 0.99)),
        cost("slowest put", "µs").of(at(during, 1.0)),
    ]
}

/// Runs a workload of `ringbolt-bench`, of which no call may fail.
fn run_workload(line: &str, target: &Target) -> io::Result<Run> {
    let run = succeeded(Workload::parse(line)?.run(target));
    run.map_err(|error| io::Error::other(format!("{line}: {error}")))
}

fn succeeded(run: Run) -> io::Result<Run> {
    failure(&run).map_or(Ok(run), |reason| Err(io::Error::other(reason)))
}

/// Returns a quantile in microseconds, or NaN if no call succeeded.
fn at(latencies: &Latencies, quantile: f64) -> f64 {
    if latencies.is_empty() { f64::NAN } else { float(latencies.value_at_quantile(quantile)) }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn megabytes(bytes: u64) -> f64 {
    float(bytes) / 1e6
}

fn mebibytes(bytes: u64) -> f64 {
    float(bytes) / float(1 << 20)
}
