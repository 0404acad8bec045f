//! The CPU time that calls take on the keyspace's home shard when there are other shards. It bounds
//! the rate that more cores can give, and can be measured on few.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ringbolt_bench::{
    BUSIEST, Background, Figure, Kind, Load, Observer, PREFIX, RESPONSE_S_MAX, Request, Run,
    Server, Shape, Stopwatch, Target, Used, float, method, prefix_end, run_with_background,
};
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::{Subject, run_workload};
use crate::fill::POD_BYTES;
use crate::member::wait_until_writes_stop;
use crate::targets::{Quantity, cost, gain};

/// The part of the leader's CPU time that falls on the home shard.
pub const HOME_SHARE: Quantity = cost("home share", "%");
/// The first of the units of work, each of which has a load of its own.
pub const LISTED_POD: &str = "listed pod";
pub const POD_GET: &str = "get of a pod";
pub const SMALL_GET: &str = "small get";
pub const EVENT: &str = "event";
pub const SIMILAR_UPDATE: &str = "similar update";
pub const RANDOM_UPDATE: &str = "random update";

const HOME: &str = "shard-0";
/// Three apiservers that update pods.
const UPDATES: Shape = Shape { connections: 3, streams: 32, value_bytes: POD_BYTES };
const FILL: &str = "kube --nodes=10 --pods=3000 --events=0 --duration=1s --keep-keys";
const EVENTS: &str = "watch-latency --conns=200 --streams=200 --watchers-per-stream=1 \
    --val-size=1000 --rate=0 --clients=1";
const WATCHERS: Background = Background { watchers: 3, compact_every: None };

/// The CPU time of a process in a workload's measured window, which leaves out the TLS handshakes.
#[derive(Default)]
struct Window {
    process: u32,
    stopwatch: OnceLock<Option<Stopwatch>>,
    used: OnceLock<Option<Used>>,
}

/// Measures the rate and the leader's CPU time under six loads.
pub fn measure(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let (server, seconds) = (subject.server(), subject.options.seconds);
    let mut target = subject.cluster.target(subject.leader, Server::tcp).only(&server.tcp());
    target.timeout = Duration::from_secs(RESPONSE_S_MAX);
    run_workload(FILL, &target)?;
    let (mut figures, _watched) = (Vec::new(), subject.stalls.window());
    for (unit, line, units_per_call) in reads(&target)? {
        wait_until_writes_stop(server)?;
        let window = Arc::new(Window { process: server.id(), ..Window::default() });
        target.observer = Some(window.clone());
        let run = run_workload(&format!("{line} --duration={seconds}s"), &target)?;
        let count = run.operations[0].latency_us.len() * units_per_call;
        figures.extend(per_unit(subject, unit, window.used()?, count, run.seconds)?);
    }
    for (unit, values) in [(SIMILAR_UPDATE, Kind::Similar), (RANDOM_UPDATE, Kind::Random)] {
        wait_until_writes_stop(server)?;
        let mut load = Load { values, ..Load::new(Request::Update, UPDATES) };
        let stopwatch = Stopwatch::start([server.id()])?;
        let report =
            run_with_background(&server.tcp(), &mut load, WATCHERS, |ran| ran.as_secs() < seconds)?;
        let (used, count) = (stopwatch.read()?, report.load.latency_us.len());
        if let Some(reason) = report.failure() {
            return Err(io::Error::other(reason));
        }
        figures.extend(per_unit(subject, unit, &used, count, report.load.took.as_secs_f64())?);
    }
    if subject.cluster.wait_for_leader()? != subject.leader {
        return Err(io::Error::other("the leader changed under load"));
    }
    Ok(figures)
}

/// Returns the loads that read, once [`FILL`] has run: the unit, the workload, and the units in
/// each of its operations.
fn reads(target: &Target) -> io::Result<[(&'static str, String, u64); 4]> {
    let (key, range_end) = (PREFIX.into(), prefix_end(PREFIX.as_bytes()));
    let request = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
    let stored: RangeResponse = target.connect(0)?.request(method::RANGE, &request)?;
    let keys = || stored.kvs.iter().map(|it| String::from_utf8_lossy(&it.key));
    let pods: Vec<_> = keys().filter(|key| key.contains("/pods/")).collect();
    let lease = keys().find(|key| key.contains("/leases/"));
    let ([first, .., last], Some(lease)) = (&pods[..], lease) else {
        return Err(io::Error::other("the server lacks the stored pods or leases"));
    };
    Ok([
        (LISTED_POD, format!("range {first} {last}0 --conns=3 --clients=3"), pods.len() as u64),
        (POD_GET, format!("range {} --conns=3 --clients=96", pods[pods.len() / 2]), 1),
        (SMALL_GET, format!("range {lease} --conns=96 --clients=96"), 1),
        (EVENT, EVENTS.to_owned(), 1),
    ])
}

/// Returns the figures of `count` units of work that took `seconds`.
fn per_unit(
    subject: &Subject,
    unit: &'static str,
    used: &Used,
    count: u64,
    seconds: f64,
) -> io::Result<[Figure; 5]> {
    let us = |time: Duration| time.as_secs_f64() * 1e6 / float(count);
    let home = if subject.cluster.is_ours() { us(used.thread(HOME)?) } else { f64::NAN };
    let figures = [
        (gain("rate", "/s"), float(count) / seconds),
        (cost("home shard", "µs"), home),
        (cost(BUSIEST, "µs"), us(used.busiest())),
        (cost("all threads", "µs"), us(used.all)),
        (HOME_SHARE, 100.0 * home / us(used.all)),
    ];
    Ok(figures.map(|(quantity, value)| quantity.at(unit).of(value)))
}

impl Window {
    fn used(&self) -> io::Result<&Used> {
        let used = self.used.get().and_then(Option::as_ref);
        used.ok_or_else(|| io::Error::other("cannot read the leader's CPU time"))
    }
}

impl Observer for Window {
    fn begin(&self) {
        self.stopwatch.get_or_init(|| Stopwatch::start([self.process]).ok());
    }

    fn end(&self, _run: &mut Run) {
        self.used.get_or_init(|| self.stopwatch.get()?.as_ref()?.read().ok());
    }
}
