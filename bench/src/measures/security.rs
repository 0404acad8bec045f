//! `compare --tls` and `compare --auth`: Kubernetes-style updates at the leader, with mutual TLS
//! and with auth. Auth is turned on and off in the same processes, so that its cost is the only
//! difference between two neighbouring measurements.

use std::io;
use std::time::Duration;

use ringbolt_proto::etcdserverpb::CompactionRequest;

use crate::client::{Connection, Endpoint};
use crate::driver::Estimate;
use crate::driver::messages::current_revision;
use crate::driver::{float, progress};
use crate::load::workload::Workload;
use crate::load::{Load, Shape, VALUE_BYTES};
use crate::measures::POD_BYTES;
use crate::measures::auth;
use crate::measures::results::{Results, cost, plain, rate};
use crate::measures::setup::Setup;
use crate::report::model::BUSIEST;
use crate::server::cluster::Cluster;

/// The figure that says how much longer the same calls take with auth.
pub const AUTH_COST: &str = "cost of auth, %";

/// Ordered by the volume written. Three connections with many calls each are three kube-apiservers.
const LOADS: [(&str, Shape); 4] = [
    ("update, 100 × 1", Shape { connections: 100, streams: 1, value_bytes: VALUE_BYTES }),
    ("update, 3 × 100", Shape { connections: 3, streams: 100, value_bytes: VALUE_BYTES }),
    ("update of 10 KB, 100 × 1", Shape { connections: 100, streams: 1, value_bytes: POD_BYTES }),
    ("update of 10 KB, 3 × 100", Shape { connections: 3, streams: 100, value_bytes: POD_BYTES }),
];

/// One measurement of a load.
#[derive(Clone, Copy)]
struct Sample {
    per_second: f64,
    p99_us: f64,
    /// The CPU time of all members.
    cpu_us_per_call: f64,
    busiest_us_per_call: f64,
}

/// Returns the expected time of the selected loads.
pub fn estimate(setup: &Setup) -> Estimate {
    let runs = selected(setup).len() * if setup.options.auth { 4 } else { 2 };
    Estimate::seconds(setup.options.seconds).times(runs).times(setup.rounds)
}

fn selected(setup: &Setup) -> Vec<(String, Shape)> {
    let transport = if setup.tls { "mutual TLS" } else { "plaintext" };
    let loads = LOADS.map(|(name, shape)| (format!("{transport}, {name}"), shape));
    loads.into_iter().filter(|(name, _)| setup.is_selected(name)).collect()
}

/// Runs the selected loads and prints the report.
pub fn run(setup: &Setup, results: &mut Results) -> io::Result<()> {
    let loads = selected(setup);
    if loads.is_empty() || setup.rounds == 0 {
        let text = "nothing was measured: check --only and --rounds (see --help)";
        return Err(io::Error::other(text));
    }
    let mut clusters = setup.start_both()?;
    for cluster in clusters.iter_mut().filter(|_| setup.options.auth) {
        auth::add_users(&cluster.members[0].tcp()).map_err(|error| cluster.explain(&error))?;
    }
    let bar = progress::bar("compare", (loads.len() * setup.rounds * 2) as u64);
    for (name, shape) in &loads {
        for round in 0..setup.rounds {
            // Alternate which cluster goes first.
            for index in [round % 2, 1 - round % 2] {
                let cluster = &mut clusters[index];
                let taken = take_round(setup, cluster, *shape, round);
                let (without, with) = taken.map_err(|error| cluster.explain(&error))?;
                add_figures(results, name, cluster.is_ours(), without, with);
                bar.inc(1);
            }
        }
    }
    drop(bar);
    Ok(())
}

/// Measures a load without auth and, under `--auth`, with it. The rounds alternate their order.
fn take_round(
    setup: &Setup,
    cluster: &mut Cluster,
    shape: Shape,
    round: usize,
) -> io::Result<(Sample, Option<Sample>)> {
    let time = Duration::from_secs(setup.options.seconds);
    let load = || Load { values: setup.values(shape), ..Load::new(Workload::Update, shape) };
    let mut take = |has_auth: bool| take(cluster, load(), time, has_auth);
    if !setup.options.auth {
        Ok((take(false)?, None))
    } else if round.is_multiple_of(2) {
        Ok((take(false)?, Some(take(true)?)))
    } else {
        let with = take(true)?;
        Ok((take(false)?, Some(with)))
    }
}

fn take(
    cluster: &mut Cluster,
    mut load: Load,
    time: Duration,
    has_auth: bool,
) -> io::Result<Sample> {
    let leader = cluster.wait_for_leader()?;
    let endpoint = cluster.members[leader.index].tcp();
    let token = has_auth.then(|| auth::enable(&endpoint)).transpose()?;
    let connect = || {
        let mut connection = Connection::open(&endpoint)?;
        token.iter().for_each(|token| connection.set_token(token));
        Ok(connection)
    };
    let stopwatch = cluster.stopwatch()?;
    let outcome = load.run_on(&endpoint, connect, |ran| ran < time)?;
    let cpu = stopwatch.read()?;
    if let Some(reason) = outcome.failure() {
        return Err(io::Error::other(reason));
    }
    if has_auth {
        auth::disable(&endpoint)?;
    }
    compact(&endpoint)?;
    // This also lets the followers catch up before the next measurement.
    if cluster.wait_for_leader()? != leader {
        return Err(io::Error::other("the leader changed under load"));
    }
    if load.shape.value_bytes == POD_BYTES {
        // Wait for the checkpoints and the deletions of files that so much data causes.
        cluster.members[leader.index].settle()?;
    }
    Ok(Sample {
        per_second: outcome.per_second(),
        p99_us: float(outcome.latency_us.value_at_quantile(0.99)),
        cpu_us_per_call: outcome.us_per_call(cpu.all),
        busiest_us_per_call: outcome.us_per_call(cpu.busiest()),
    })
}

/// Drops all history, so that every measurement starts with an equally small store.
fn compact(endpoint: &Endpoint) -> io::Result<()> {
    let mut connection = Connection::open(endpoint)?;
    let revision = current_revision(&mut connection)?;
    connection.request("/etcdserverpb.KV/Compact", &CompactionRequest { revision, physical: true })
}

fn add_figures(
    results: &mut Results,
    name: &str,
    is_ours: bool,
    without: Sample,
    with: Option<Sample>,
) {
    for (variant, sample) in [("", Some(without)), (", auth", with)] {
        let Some(sample) = sample else { continue };
        let figures = [
            rate(sample.per_second),
            cost("p99", "µs", sample.p99_us),
            cost("server CPU", "µs/call", sample.cpu_us_per_call),
            cost(BUSIEST, "µs/call", sample.busiest_us_per_call),
        ];
        results.add_all(&format!("{name}{variant}"), is_ours, figures);
    }
    if let (Some(with), true) = (with, is_ours) {
        let percent = 100.0 * (without.per_second / with.per_second - 1.0);
        results.add_all(name, is_ours, [plain(AUTH_COST, percent)]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each load has a target for its throughput and one for the cost of auth, which compares
    /// Ringbolt with itself.
    #[test]
    fn every_load_is_checked_against_both_targets() {
        let sample = |per_second| Sample {
            per_second,
            p99_us: 1.0,
            cpu_us_per_call: 1.0,
            busiest_us_per_call: 1.0,
        };
        let targets = |without: f64, with: f64| {
            let mut results = Results::default();
            for (name, _) in LOADS {
                let name = format!("mutual TLS, {name}");
                add_figures(&mut results, &name, false, sample(100.0), Some(sample(50.0)));
                add_figures(&mut results, &name, true, sample(without), Some(sample(with)));
            }
            results.count_targets()
        };
        assert_eq!(targets(600.0, 550.0), (8, 0));
        assert_eq!(targets(600.0, 540.0), (8, 4));
        assert_eq!(targets(400.0, 400.0), (8, 2));
    }
}
