//! What a benchmark has measured. Every table, file and plot is made from a [`Report`].

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::gate::Rule;

/// The figure of the cores that the members of a cluster used.
pub const SERVER_CPU: &str = "server CPU";
/// The figure of the thread that used the most CPU time, in any member.
pub const BUSIEST: &str = "busiest thread";
/// The figure of the cores that nothing used.
pub const IDLE_CPU: &str = "idle CPU of the machine";
/// The figure of a server's memory.
pub const PEAK_RSS: &str = "peak RSS of a member";
/// The probe that is the floor of every latency at a set rate over TCP.
pub const PACED_TCP_ECHO: &str = "paced TCP echo";
/// The same floor for a Unix socket.
pub const PACED_UNIX_ECHO: &str = "paced Unix socket echo";
/// The parameter that says how the client has reached the server.
pub const TRANSPORT: &str = "transport";
/// One value of [`TRANSPORT`].
pub const UNIX_SOCKET: &str = "Unix socket";
/// The beginning of the warning about a client without idle time.
pub const CLIENT_SATURATED: &str = "the client is the bottleneck";
/// The beginning of the warning about a client that could not keep its schedule.
pub const CLIENT_LATE: &str = "the client sent 1 % of the requests";
/// A part of the warning about reads that find no key.
pub const ONLY_MISSES: &str = "the run measures misses";
/// A part of the warning about reads of which some find no key.
pub const SOME_MISSES: &str = "the run partly measures misses";
/// The end of the error of a search that has run to its end, and in which no load has passed.
pub const RAISE_P99: &str = "raise --p99";
/// What a report says beside the figure of the busiest thread.
pub const BUSIEST_NOTE: &str = "the busiest thread bounds only Ringbolt's rate: Go moves \
    goroutines between threads, so that figure is no ceiling for etcd or kine";

/// The results of one command.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// One run per server and round, in the order in which they ran.
    pub runs: Vec<Run>,
    /// The raw disk and socket latencies of this machine, before, between and after the rounds.
    pub probes: Vec<Probe>,
    /// What a reader must know about the whole report, such as a server that was left out.
    pub warnings: Vec<String>,
    /// Why the command could not measure all that it was asked to, if no run says so.
    pub error: Option<String>,
    /// Ringbolt's targets for the figures.
    pub targets: Vec<Target>,
    /// What `compare --strict` demands of the servers.
    pub gate: Option<Rule>,
}

/// A target of Ringbolt, and how it was met.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Target {
    /// The name of the figure.
    pub measure: String,
    /// What was measured, in the terms of the bound.
    pub result: String,
    /// The bound in words, such as "at most 0.7 × etcd". Empty if the result includes it.
    pub bound: String,
    /// False also for a figure that could not be measured.
    pub is_met: bool,
}

/// One workload on one server.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// The endpoints, or the product and its configuration if `compare` has started it.
    pub server: String,
    /// The version that the server reports, if it does.
    pub version: Option<String>,
    /// The `server` that this one is compared with, round by round.
    pub baseline: Option<String>,
    /// The subcommand.
    pub workload: String,
    /// The parameters that shape the load, defaults included, by the name of their flag.
    pub parameters: BTreeMap<String, String>,
    /// The round, counted from 0.
    pub round: usize,
    /// The measured time, without preparation and cleanup.
    pub seconds: f64,
    /// The kinds of work. The first is the headline. In a search they are those of its best step.
    pub operations: Vec<Operation>,
    /// Single values, such as the largest cluster, CPU time or peak memory.
    pub figures: Vec<Figure>,
    /// The steps of a search, in the order in which they ran.
    pub steps: Vec<Step>,
    /// Ringbolt's stages of a request during the run, in the order of the path.
    pub stages: Vec<Stage>,
    /// Reasons to doubt the figures, such as a saturated client.
    pub warnings: Vec<String>,
    /// True if the server lacked CPU during the run. A warning has the details.
    pub lacked_cpu: bool,
    /// Why the run ended early. The figures are those up to that moment.
    pub error: Option<String>,
}

/// The measurements of one kind of work, such as "put", "watch lag" or "list".
#[derive(Clone, Debug)]
pub struct Operation {
    /// The name in reports.
    pub name: String,
    /// The latency of each success. In an open loop it counts from the intended send time.
    pub latency_us: Histogram<u64>,
    /// The failures, by the name of their gRPC status.
    pub errors: BTreeMap<String, Failures>,
    /// Consecutive intervals, by the time at which the work completed.
    pub timeline: Vec<Interval>,
}

/// The failures with one status.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Failures {
    /// The number of failures with this gRPC status.
    pub count: u64,
    /// The error message of the first failure.
    pub message: String,
}

/// One interval of a run.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Interval {
    /// The end of the interval, in seconds since the start of the run.
    pub end_s: f64,
    /// Successes per second. The latencies are 0 if there was none.
    pub per_second: f64,
    /// The number of failures.
    pub errors: u64,
    /// The median latency.
    pub p50_us: u64,
    /// The 99th percentile of the latency.
    pub p99_us: u64,
    /// The highest latency.
    pub max_us: u64,
}

/// A single measured value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figure {
    /// The name, without the unit.
    pub name: String,
    /// The unit, such as "nodes", "MB" or "µs".
    pub unit: String,
    /// The value.
    pub value: f64,
    /// The direction of an improvement.
    pub better: Better,
    /// True for the result of a search that something other than the server's speed has ended.
    #[serde(default)]
    pub is_lower_bound: bool,
}

/// The direction in which a figure improves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Better {
    /// As for a rate.
    Higher,
    /// As for a latency.
    Lower,
    /// The figure describes the run, and is neither good nor bad.
    Neither,
}

/// One trial of a search for the highest load that a server holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Step {
    /// The load that was offered.
    pub offered: u64,
    /// The unit of `offered`, such as "requests/s" or "nodes".
    pub unit: String,
    /// The successes per second of the headline operation.
    pub per_second: f64,
    /// The median latency of the headline operation.
    pub p50_us: u64,
    /// The 99th percentile of the headline operation's latency.
    pub p99_us: u64,
    /// Why the server did not hold the load. `None` if it did.
    pub missed: Option<String>,
}

/// The time that requests spent in one stage inside the server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Stage {
    /// The value of the metric's `stage` label.
    pub name: String,
    /// The number of requests.
    pub count: u64,
    /// The mean, which adds up over the stages.
    pub mean_us: f64,
    /// The 99th percentile, interpolated within a bucket of the server's histogram.
    pub p99_us: f64,
}

/// One raw measurement of this machine, without a server.
#[derive(Clone, Debug)]
pub struct Probe {
    /// What was measured. Repeated measurements have the same name.
    pub name: String,
    /// The latencies.
    pub latency_us: Histogram<u64>,
}

/// Returns the name of the paced echo that is the floor for a value of [`TRANSPORT`].
pub fn paced_echo(transport: &str) -> &'static str {
    if transport.starts_with(UNIX_SOCKET) { PACED_UNIX_ECHO } else { PACED_TCP_ECHO }
}

impl Figure {
    /// Returns a figure.
    pub fn new(name: &str, unit: &str, value: f64, better: Better) -> Figure {
        Figure {
            name: name.to_owned(),
            unit: unit.to_owned(),
            value,
            better,
            is_lower_bound: false,
        }
    }
}
