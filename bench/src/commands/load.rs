//! The `load` command: sends one kind of request to a running server.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use clap::{ValueEnum, value_parser};
use ringbolt_connect::quantity::duration_text;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::client::{Purpose, Target, TargetOptions, method};
use crate::driver::{Estimate, guard, progress, version};
use crate::limits::RESPONSE_S_MAX;
use crate::load::kubernetes::{self, Background};
use crate::load::workload::{KEYS, Workload, key};
use crate::load::{Load, Shape};
use crate::report::model::{ONLY_MISSES, Report, Run, SOME_MISSES, TRANSPORT};
use crate::values::{self, Kind};
use crate::{flags, report};

const TIME_DEFAULT: Duration = Duration::from_secs(5);

/// The options of `load`. It also takes the names that `put` has for them.
#[derive(clap::Args)]
pub struct Arguments {
    /// Type of request. The get and list workloads read the keys that put writes.
    #[arg(long, value_enum, default_value = "put")]
    workload: Workload,
    /// Number of connections.
    #[arg(long, visible_alias = "conns", default_value_t = 1)]
    connections: usize,
    /// Concurrent requests per connection.
    #[arg(long, default_value_t = 1)]
    streams: usize,
    /// Concurrent requests over all connections, in place of --streams.
    #[arg(long, conflicts_with = "streams", value_parser = value_parser!(u32).range(1..=1_000_000))]
    clients: Option<u32>,
    /// Duration of the run, such as 30s [default: 5s, or with --total no limit].
    #[arg(long, value_parser = flags::positive_duration)]
    duration: Option<Duration>,
    /// The same as --duration, in seconds.
    #[arg(long, conflicts_with = "duration", value_parser = flags::time_in(1, ..))]
    seconds: Option<u64>,
    /// Ends the run after this many requests.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    total: Option<u64>,
    /// Size of each written value, in bytes.
    #[arg(long, visible_alias = "val-size", default_value_t = 256, value_parser = flags::bytes)]
    value_bytes: usize,
    /// What the values have in common.
    #[arg(long, value_enum, default_value_t = Kind::Random)]
    values: Kind,
    /// Sends this many calls per second instead of as many as possible. Latency then counts from
    /// the time that a call was due.
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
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
    #[command(flatten)]
    report: report::Options,
}

/// Fails, after it has printed the results, if a call has failed or an event is missing.
pub fn run(arguments: &Arguments) -> io::Result<()> {
    arguments.report.check()?;
    let (shape, compacts) = (arguments.shape()?, arguments.compact_every.is_some());
    let purpose = Purpose::Load(&arguments.closest_workload(shape));
    let target = arguments.target.target(Duration::from_secs(RESPONSE_S_MAX), compacts, purpose)?;
    let endpoint = target.endpoint(0);
    if target.endpoints.len() > 1 {
        eprintln!("warning: load uses only the first endpoint, {endpoint}");
    }
    Estimate::of_requests(arguments.time(), arguments.total, arguments.rate).announce("This run");
    let work = || send(arguments, shape, &target);
    let sent = if arguments.workload.is_write() { guard::guarding(&target, work) } else { work() };
    let at_endpoint =
        |cause: &dyn std::fmt::Display| io::Error::other(format!("{endpoint}: {cause}"));
    let (run, lines, failure) = sent.map_err(|error| at_endpoint(&error))?;
    arguments.report.publish_with(&Report { runs: vec![run], ..Report::default() }, &lines)?;
    failure.map_or(Ok(()), |reason| Err(at_endpoint(&reason)))
}

/// Returns the run, its lines for scripts, and what has failed in it.
fn send(
    arguments: &Arguments,
    shape: Shape,
    target: &Target,
) -> io::Result<(Run, String, Option<String>)> {
    let Arguments { workload, watchers, values, rate, total, .. } = *arguments;
    let version = version(target);
    let misses = if workload.is_write() { None } else { warn_of_misses(target) };
    let mut load = Load {
        values,
        per_second: rate,
        calls_max: total.unwrap_or(u64::MAX),
        timeout: target.timeout,
        ..Load::new(workload, shape)
    };
    let compact_every = arguments.compact_every.map(Duration::from_secs);
    let background = Background { watchers, compact_every };
    let (endpoint, connect) = (target.endpoint(0), || target.connect(0));
    let time = arguments.time();
    let (bar, shown_s) = (time.map(|time| progress::bar("load", time.as_secs())), Cell::new(0));
    let should_continue = |ran: Duration| {
        if shown_s.replace(ran.as_secs()) != ran.as_secs() {
            bar.iter().for_each(|bar| bar.set_position(ran.as_secs()));
        }
        time.is_none_or(|time| ran < time)
    };
    let results = kubernetes::run_on(endpoint, connect, &mut load, background, should_continue)?;
    let (lines, failure) = (results.text(background) + "\n", results.failure());
    let mut run = results.into_run(background);
    run.operations[0].name = arguments.name();
    run.warnings.extend(misses);
    let transport = (TRANSPORT.to_owned(), target.only(endpoint).transport());
    let parameters = arguments.parameters(shape).chain([transport]).collect();
    Ok((
        Run { server: endpoint.to_string(), version, workload: "load".into(), parameters, ..run },
        lines,
        failure,
    ))
}

/// Returns a warning if reads will not find the keys of the put workload.
fn warn_of_misses(target: &Target) -> Option<String> {
    let (key, range_end) = (key(0).into(), key(KEYS).into());
    let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    // A failure of this read repeats in the run, which reports it.
    let response: RangeResponse = target.connect(0).ok()?.request(method::RANGE, &count).ok()?;
    let cause = match response.count.unsigned_abs() {
        0 => format!("none of the keys exists, so {ONLY_MISSES}"),
        KEYS.. => return None,
        count => {
            format!("only {count} of the {KEYS} keys exist, so {SOME_MISSES}")
        }
    };
    Some(format!("{cause}; store them with: ringbolt-bench load --total {KEYS} --clients 100"))
}

impl Arguments {
    fn name(&self) -> String {
        self.workload.to_possible_value().expect("no workload is hidden").get_name().to_owned()
    }

    /// Returns `None` if only `--total` ends the run.
    fn time(&self) -> Option<Duration> {
        let given = self.duration.or(self.seconds.map(Duration::from_secs));
        given.or(self.total.is_none().then_some(TIME_DEFAULT))
    }

    fn shape(&self) -> io::Result<Shape> {
        let Arguments { connections, value_bytes, .. } = *self;
        let streams = match self.clients.map(|clients| clients as usize) {
            None => self.streams,
            Some(clients) if clients.is_multiple_of(connections) => clients / connections,
            Some(_) => {
                let text = "load gives all connections the same number of clients, so --clients \
                            must be a multiple of --conns";
                return Err(io::Error::other(text));
            }
        };
        Ok(Shape { connections, streams, value_bytes })
    }

    /// Describes the load under the names of the flags of `put`.
    fn parameters(&self, shape: Shape) -> impl Iterator<Item = (String, String)> {
        let is_write = self.workload.is_write();
        let all = [
            ("conns", Some(shape.connections.to_string())),
            ("clients", Some(shape.connections.saturating_mul(shape.streams).to_string())),
            ("rate", self.rate.map(|rate| rate.to_string())),
            ("total", self.total.map(|total| total.to_string())),
            ("duration", self.time().map(duration_text)),
            ("val-size", is_write.then(|| shape.value_bytes.to_string())),
            (values::PARAMETER, is_write.then(|| self.values.to_string())),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)))
    }

    /// Returns the words of the workload of `compare` that resembles this load the most.
    fn closest_workload(&self, shape: Shape) -> Vec<String> {
        let mut words = match self.workload {
            Workload::Get => vec!["range".to_owned(), key(0)],
            Workload::List => vec!["range".to_owned(), key(0), key(KEYS)],
            _ => vec!["put".to_owned(), format!("--key-space-size={KEYS}")],
        };
        words.extend(self.parameters(shape).map(|(name, value)| format!("--{name}={value}")));
        words
    }
}
