//! The CPU time that calls take on the keyspace's home shard when there are other shards. It bounds
//! the rate that more cores can give, and can be measured on few.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::{FAILED, Subject, updates};
use crate::client::{Connection, Observer, Target, method};
use crate::driver::messages::{PREFIX, current_revision};
use crate::driver::{float, prefix_end};
use crate::limits::RESPONSE_S_MAX;
use crate::load::fill::preload;
use crate::load::kubernetes::{self, Background};
use crate::load::workload::Workload;
use crate::load::{Load, Shape, VALUE_BYTES};
use crate::measures::results::{cost, plain};
use crate::measures::setup::Setup;
use crate::report::model::{BUSIEST, Better, Figure, Run};
use crate::server::Server;
use crate::server::cpu::{Stopwatch, Used};
use crate::values::Kind;
use crate::workloads;

const SHAPE: Shape = Shape { connections: 8, streams: 125, value_bytes: VALUE_BYTES };
const FLAGS: &[&str] = &["--shards=2", "--home-connections=0", "--dedicated-home-shard"];
const HOME: &str = "shard-0";
/// The figure for each of Ringbolt's serving threads, and the thread's name.
const THREADS: [(&str, &str); 2] = [("CPU", HOME), ("other shard's CPU", "shard-1")];

/// Twelve shards and the client may share two cores, which must not cause an election.
const LONG_TIMEOUT: &str = "--election-timeout=3000";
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

/// Measures the CPU time per put, with 8 connections of 125 calls in flight. For etcd there is only
/// the CPU time of the whole process.
pub fn measure(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    let time = Duration::from_secs(subject.setup.options.seconds);
    let (flags, threads) = if subject.is_ours { (FLAGS, &THREADS[..]) } else { (&[][..], &[][..]) };
    subject.with_cluster(flags, |cluster| {
        let server = &cluster.members[0];
        preload(server)?;
        server.wait_until_writes_stop()?;
        let open = (0..SHAPE.connections).map(|_| connect(server, subject.is_ours));
        let mut open = open.collect::<io::Result<Vec<_>>>()?;
        let stopwatch = cluster.stopwatch()?;
        let take = || Ok(open.pop().expect("one is open for each client"));
        let outcome =
            Load::new(Workload::Put, SHAPE).run_on(&server.tcp(), take, |ran| ran < time)?;
        let used = stopwatch.read()?;
        subject.warn(outcome.failure());
        let per_put = |name, time| cost(name, "µs/put", outcome.us_per_call(time));
        let each = threads.iter().map(|(figure, name)| Ok(per_put(*figure, used.thread(name)?)));
        let mut figures = each.collect::<io::Result<Vec<_>>>()?;
        figures.extend([
            per_put("server CPU", used.all),
            plain("puts/s", outcome.per_second()),
            plain(FAILED, float(outcome.failed)),
        ]);
        Ok(figures)
    })
}

/// Measures the rate and the leader's CPU time under six loads, with mutual TLS. Ringbolt has four
/// shards and its default placement, and etcd its faster configuration.
pub fn four_shards(Subject { setup, is_ours }: Subject<'_>) -> io::Result<Vec<Figure>> {
    let setup = &Setup { tls: true, etcd_separate_http: true, ..setup.clone() };
    let flags: &[&str] = if is_ours { &[LONG_TIMEOUT, "--shards=4"] } else { &[LONG_TIMEOUT] };
    let seconds = setup.options.seconds;
    Subject { setup, is_ours }.with_cluster(flags, |cluster| {
        let leader = cluster.wait_for_leader()?;
        let server = &cluster.members[leader.index];
        let mut target = cluster.target(leader, Server::tcp).only(&server.tcp());
        target.timeout = Duration::from_secs(RESPONSE_S_MAX);
        run(FILL, &target)?;
        let (mut figures, _watched) = (Vec::new(), setup.stalls.window());
        for (name, line, units_per_call) in reads(&target)? {
            server.wait_until_writes_stop()?;
            let window = Arc::new(Window { process: server.id(), ..Window::default() });
            target.observer = Some(window.clone());
            let (calls, took_s) = run(&format!("{line} --duration={seconds}s"), &target)?;
            let units = calls * units_per_call;
            figures.push(highest_rate(name, float(units) / took_s));
            figures.extend(per_unit(name, window.used()?, units, is_ours)?);
        }
        for values in [Kind::Similar, Kind::Random] {
            server.wait_until_writes_stop()?;
            let mut load = Load { values, ..Load::new(Workload::Update, updates::PODS) };
            let stopwatch = Stopwatch::start([server.id()])?;
            let report =
                kubernetes::run(&server.tcp(), &mut load, WATCHERS, |ran| ran.as_secs() < seconds)?;
            let (used, calls) = (stopwatch.read()?, report.load.latency_us.len());
            if let Some(reason) = report.failure() {
                return Err(io::Error::other(reason));
            }
            let name = format!("{values} update");
            figures.push(highest_rate(&name, report.load.per_second()));
            figures.extend(per_unit(&name, &used, calls, is_ours)?);
        }
        if cluster.wait_for_leader()? != leader {
            return Err(io::Error::other("the leader changed under load"));
        }
        Ok(figures)
    })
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
        ("listed pod", format!("range {first} {last}0 --conns=3 --clients=3"), pods.len() as u64),
        ("get of a pod", format!("range {} --conns=3 --clients=96", pods[pods.len() / 2]), 1),
        ("small get", format!("range {lease} --conns=96 --clients=96"), 1),
        ("event", EVENTS.to_owned(), 1),
    ])
}

/// Runs a workload, and returns the number of its headline operations and its seconds. None may
/// fail.
fn run(line: &str, target: &Target) -> io::Result<(u64, f64)> {
    let run = workloads::Workload::parse(line)?.run(target);
    match workloads::failure(&run) {
        Some(reason) => Err(io::Error::other(format!("{line}: {reason}"))),
        None => Ok((run.operations.first().map_or(0, |it| it.latency_us.len()), run.seconds)),
    }
}

fn highest_rate(unit: &str, per_second: f64) -> Figure {
    Figure::new(&format!("{unit}, rate"), "/s", per_second, Better::Higher)
}

fn per_unit(unit: &str, used: &Used, count: u64, is_ours: bool) -> io::Result<[Figure; 4]> {
    let us = |time: Duration| time.as_secs_f64() * 1e6 / float(count);
    let home = if is_ours { us(used.thread(HOME)?) } else { f64::NAN };
    Ok([
        cost(&format!("{unit}, home shard"), "µs", home),
        cost(&format!("{unit}, {BUSIEST}"), "µs", us(used.busiest())),
        cost(&format!("{unit}, all threads"), "µs", us(used.all)),
        cost(&format!("{unit}, home share"), "%", 100.0 * home / us(used.all)),
    ])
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

/// Connects, and checks that Ringbolt does not serve the connection on the home shard.
fn connect(server: &Server, is_ours: bool) -> io::Result<Connection> {
    let mut connection = Connection::open(&server.tcp())?;
    current_revision(&mut connection)?;
    if is_ours && server.metric("ringbolt_connections{place=\"home\"}")? > 0.0 {
        return Err(io::Error::other("the home shard serves a connection"));
    }
    Ok(connection)
}
