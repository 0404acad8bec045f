//! The fixed measures of `compare`: loads and faults of a fixed shape on etcd and Ringbolt, whose
//! `results` are checked against `targets`.
//!
//! `one_member`, `cluster` and `security` each run one kind of `setup`. The measures in
//! `on_request` run only if `--only` names them. This file has the basic loads of one member.

mod auth;
pub mod cluster;
mod fanout;
mod idle_connections;
pub mod interference;
mod on_request;
pub mod one_member;
mod restart;
pub mod results;
pub mod security;
pub mod setup;
mod slow_lists;
pub mod targets;

use std::io;
use std::path::Path;
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::client::Endpoint;
use crate::driver::float;
use crate::load::workload::Workload;
use crate::load::{Load, Shape, VALUE_BYTES};
use crate::measures::results::{cost, rate};
use crate::probe;
use crate::report::model::{BUSIEST, Figure};
use crate::server::Server;
use crate::server::cpu::Stopwatch;
use fanout::Fanout;

/// Size of a typical Kubernetes pod object.
pub const POD_BYTES: usize = 10_000;
const STEADY: Shape = Shape { connections: 1, streams: 100, value_bytes: VALUE_BYTES };

/// A workload with its concurrency and socket type.
pub struct Measure {
    /// The name in the report, which `--only` matches against.
    pub name: &'static str,
    operation: Operation,
    socket: SocketKind,
    /// The probe that gives the hardware's lower bound for this latency.
    raw: RawProbe,
}

/// The raw probes to subtract from a measure's median latency.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RawProbe {
    None,
    Ping,
    WriteAndPing,
}

#[derive(Clone, Copy)]
enum Operation {
    Load {
        workload: Workload,
        connections: usize,
        streams: usize,
    },
    /// Puts at this rate per second, so that both servers' tails are at the same load.
    SteadyPuts(u32),
    Fanout(Fanout),
}

#[derive(Clone, Copy)]
enum SocketKind {
    Tcp,
    Unix,
}

const fn load(
    name: &'static str,
    workload: Workload,
    connections: usize,
    streams: usize,
    socket: SocketKind,
) -> Measure {
    Measure {
        name,
        operation: Operation::Load { workload, connections, streams },
        socket,
        raw: RawProbe::None,
    }
}

const fn with_probe(raw: RawProbe, measure: Measure) -> Measure {
    Measure { raw, ..measure }
}

const fn fan_out(
    name: &'static str,
    watchers: usize,
    connections: usize,
    has_streams: bool,
) -> Measure {
    let operation = Operation::Fanout(Fanout { watchers, connections, has_streams });
    Measure { name, operation, socket: SocketKind::Unix, raw: RawProbe::None }
}

/// Measures with full durability on both servers. One client shows latency, many show throughput.
pub const SAFE: &[Measure] = &[
    load("put, 1 client, TCP", Workload::Put, 1, 1, SocketKind::Tcp),
    with_probe(
        RawProbe::WriteAndPing,
        load("put, 1 client, Unix", Workload::Put, 1, 1, SocketKind::Unix),
    ),
    Measure {
        name: "put at 1000/s, TCP",
        operation: Operation::SteadyPuts(1000),
        socket: SocketKind::Tcp,
        raw: RawProbe::None,
    },
    load("put, 100 × 1, TCP", Workload::Put, 100, 1, SocketKind::Tcp),
    load("put, 8 × 125, TCP", Workload::Put, 8, 125, SocketKind::Tcp),
    load("put, 64 × 1, TCP", Workload::Put, 64, 1, SocketKind::Tcp),
    load("put, 64 × 1, Unix", Workload::Put, 64, 1, SocketKind::Unix),
    load("update, 100 × 1, TCP", Workload::Update, 100, 1, SocketKind::Tcp),
    load("get, 1 client, Unix", Workload::Get, 1, 1, SocketKind::Unix),
    load("get, 100 × 1, TCP", Workload::Get, 100, 1, SocketKind::Tcp),
    load("get, 64 × 1, TCP", Workload::Get, 64, 1, SocketKind::Tcp),
    load("get, 64 × 1, Unix", Workload::Get, 64, 1, SocketKind::Unix),
    fan_out("event, 1 watcher", 1, 1, false),
    fan_out("event, 1000 watchers on 10", 1000, 10, false),
    fan_out("event, 1000 streams on 10", 1000, 10, true),
    fan_out("event, 10000 watchers on 50", 10_000, 50, false),
];

/// Measures that compare Ringbolt's `--fsync=memory` with etcd's `--unsafe-no-fsync`.
pub const VOLATILE: &[Measure] = &[with_probe(
    RawProbe::Ping,
    load(
        "put, memory ÷ etcd --unsafe-no-fsync, 1 client, Unix",
        Workload::Put,
        1,
        1,
        SocketKind::Unix,
    ),
)];

impl Measure {
    /// Runs the measure once and returns its figures. The raw probes run in
    /// `directory` right before and after it.
    pub fn take(&self, server: &Server, seconds: u64, directory: &Path) -> io::Result<Vec<Figure>> {
        let before = self.raw.medians_us(directory)?;
        let mut figures = self.take_without_probes(server, seconds)?;
        let p50 = figures.iter().find(|it| it.name == "p50").map_or(f64::NAN, |p50| p50.value);
        for ((name, before), (_, after)) in before.into_iter().zip(self.raw.medians_us(directory)?)
        {
            figures.insert(1, cost(name, "µs", p50 - f64::midpoint(before, after)));
        }
        Ok(figures)
    }

    fn take_without_probes(&self, server: &Server, seconds: u64) -> io::Result<Vec<Figure>> {
        let endpoint = match self.socket {
            SocketKind::Tcp => server.tcp(),
            SocketKind::Unix => server.unix(),
        };
        match self.operation {
            Operation::Load { workload, connections, streams } => {
                let shape = Shape { connections, streams, value_bytes: VALUE_BYTES };
                self.load(server, &endpoint, Load::new(workload, shape), seconds)
            }
            Operation::SteadyPuts(rate) => {
                let load = Load { per_second: Some(rate), ..Load::new(Workload::Put, STEADY) };
                self.load(server, &endpoint, load, seconds)
            }
            Operation::Fanout(fanout) => event(&endpoint, fanout, seconds),
        }
    }

    fn load(
        &self,
        server: &Server,
        endpoint: &Endpoint,
        mut load: Load,
        seconds: u64,
    ) -> io::Result<Vec<Figure>> {
        let stopwatch = Stopwatch::start([server.id()])?;
        let outcome = load.run(endpoint, |ran| ran.as_secs() < seconds)?;
        if outcome.failed > 0 {
            let reason = outcome.first_error.as_deref().unwrap_or("no reason given");
            let text = format!("{}: {} calls failed: {reason}", self.name, outcome.failed);
            return Err(io::Error::other(text));
        }
        let cpu = stopwatch.read()?;
        let mut figures = quantiles(&outcome.latency_us);
        if load.shape.connections > 1 {
            figures.insert(0, rate(outcome.per_second()));
        }
        figures.push(cost("server CPU", "µs/call", outcome.us_per_call(cpu.all)));
        figures.push(cost(BUSIEST, "µs/call", outcome.us_per_call(cpu.busiest())));
        Ok(figures)
    }
}

impl RawProbe {
    /// Returns the probes' median latencies, each with the name of the figure that subtracts it.
    fn medians_us(self, directory: &Path) -> io::Result<Vec<(&'static str, f64)>> {
        let median = |probe: Histogram<u64>| float(probe.value_at_quantile(0.5));
        let added = "p50 over the raw probes,";
        Ok(match self {
            RawProbe::None => Vec::new(),
            RawProbe::Ping => vec![(added, median(probe::ping_pong()?))],
            RawProbe::WriteAndPing => {
                let write = median(probe::durable_writes(directory)?);
                let both = median(probe::durable_ping_pong(directory)?);
                vec![
                    ("p50 over a raw round trip with a durable write,", both),
                    (added, write + median(probe::ping_pong()?)),
                ]
            }
        })
    }
}

fn event(endpoint: &Endpoint, fanout: Fanout, seconds: u64) -> io::Result<Vec<Figure>> {
    let latencies = fanout::run(endpoint, fanout, Duration::from_secs(seconds))?;
    let mut figures = quantiles(&latencies);
    // Drop p99.9: with so few puts it would just be the slowest one.
    figures.truncate(2);
    Ok(figures)
}

fn quantiles(latencies: &Histogram<u64>) -> Vec<Figure> {
    let at = |quantile: f64| float(latencies.value_at_quantile(quantile));
    vec![cost("p50", "µs", at(0.5)), cost("p99", "µs", at(0.99)), cost("p99.9", "µs", at(0.999))]
}

/// Converts bytes to decimal megabytes.
pub fn megabytes(bytes: u64) -> f64 {
    float(bytes / 1000) / 1000.0
}
