//! Measures the latency and throughput of a cluster, with all clients on the leader over TCP.

use std::io;
use std::time::Duration;

use crate::driver::{Estimate, float};
use crate::load::fill::preload;
use crate::load::workload::Workload;
use crate::load::{Load, Shape, VALUE_BYTES};
use crate::measures::POD_BYTES;
use crate::measures::results::{Results, cost, rate};
use crate::measures::setup::Setup;
use crate::report::model::Figure;
use crate::server::cluster::Cluster;

/// Ordered by the volume written, so that background work left by a load cannot slow a lighter one.
const LOADS: [(&str, Workload, Shape); 5] = [
    ("at the leader, get, 100 × 1", Workload::Get, shape(100, 1, VALUE_BYTES)),
    ("at the leader, put, 1 client", Workload::Put, shape(1, 1, VALUE_BYTES)),
    ("at the leader, update, 100 × 1", Workload::Update, shape(100, 1, VALUE_BYTES)),
    ("at the leader, put, 8 × 125", Workload::Put, shape(8, 125, VALUE_BYTES)),
    ("at the leader, update of 10 KB, 100 × 1", Workload::Update, shape(100, 1, POD_BYTES)),
];

const fn shape(connections: usize, streams: usize, value_bytes: usize) -> Shape {
    Shape { connections, streams, value_bytes }
}

/// Each load runs on both clusters in each round.
pub fn estimate(setup: &Setup) -> Estimate {
    let loads = LOADS.iter().filter(|(name, ..)| setup.is_selected(name)).count();
    Estimate::seconds(setup.options.seconds).times(2 * loads).times(setup.rounds)
}

/// Runs the rounds of each selected load on both clusters alternately.
pub fn measure(setup: &Setup, results: &mut Results) -> io::Result<()> {
    let loads: Vec<_> = LOADS.iter().filter(|(name, ..)| setup.is_selected(name)).collect();
    if loads.is_empty() || setup.rounds == 0 {
        return Ok(());
    }
    let mut clusters = setup.start_both()?;
    for cluster in &mut clusters {
        let leader = cluster.wait_for_leader();
        let loaded = leader.and_then(|leader| preload(&cluster.members[leader.index]));
        loaded.map_err(|error| cluster.explain(&error))?;
    }
    let time = Duration::from_secs(setup.options.seconds);
    for (name, workload, shape) in loads {
        for round in 0..setup.rounds {
            // Alternate which cluster goes first.
            for index in [round % 2, 1 - round % 2] {
                let cluster = &mut clusters[index];
                let load = Load { values: setup.values(*shape), ..Load::new(*workload, *shape) };
                let figures = take(cluster, load, time);
                let figures = figures.map_err(|error| cluster.explain(&error))?;
                results.add_all(name, cluster.is_ours(), figures);
            }
        }
    }
    Ok(())
}

fn take(cluster: &mut Cluster, mut load: Load, time: Duration) -> io::Result<Vec<Figure>> {
    let leader = cluster.wait_for_leader()?;
    let outcome = load.run(&cluster.members[leader.index].tcp(), |ran| ran < time)?;
    if let Some(reason) = outcome.failure() {
        return Err(io::Error::other(reason));
    }
    // This also lets the followers catch up before the other cluster is measured.
    if cluster.wait_for_leader()? != leader {
        return Err(io::Error::other("the leader changed under load"));
    }
    let at = |quantile: f64| float(outcome.latency_us.value_at_quantile(quantile));
    let mut figures = vec![cost("p50", "µs", at(0.5)), cost("p99", "µs", at(0.99))];
    if load.shape.connections > 1 {
        figures.insert(0, rate(outcome.per_second()));
    }
    Ok(figures)
}
