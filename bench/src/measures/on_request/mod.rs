//! The measures of `compare` that run only if `--only` names them. Each round starts fresh servers,
//! and etcd and Ringbolt never run at the same time: they need gigabytes of memory, and their
//! background work would disturb each other.

mod big_store;
mod device;
mod home_shard;
mod quiet_client;
mod slow_disk;
mod start;
mod updates;

use std::io;
use std::time::Instant;

use crate::driver::{Estimate, float};
use crate::load::Outcome;
use crate::measures::results::{Results, cost};
use crate::measures::setup::{FOUR_SHARDS, Setup};
use crate::report::model::Figure;
use crate::server::LARGE_QUOTA;
use crate::server::cluster::Cluster;
use crate::server::scratch::sync_file_system;

/// The figure that counts errors and refusals. They are in no rate and no latency.
pub const FAILED: &str = "failed calls";
/// The figure that counts events that a watcher did not receive.
pub const MISSING: &str = "missing events";

/// The server that a round measures.
#[derive(Clone, Copy)]
struct Subject<'a> {
    setup: &'a Setup,
    is_ours: bool,
}

/// The name of a measure, which `--only` matches against, and the function that runs one round.
type Measure = (&'static str, fn(Subject<'_>) -> io::Result<Vec<Figure>>);

/// Ordered by the volume written.
const ONE_MEMBER: &[Measure] = &[
    ("device bytes, safe", device::safe),
    ("device bytes, unsafe-no-fsync", device::without_fsync),
    ("steady rate", slow_disk::steady),
    ("after a burst", slow_disk::after_burst),
    ("stalled watchers", quiet_client::stalled_watchers),
    ("connection storm", quiet_client::connection_storm),
    ("home shard", home_shard::measure),
    ("Kubernetes, 10 KB, 3 × 32", updates::pods),
    ("Kubernetes, random 10 KB, 3 × 32", updates::random_pods),
    ("Kubernetes, 100 KB, 3 × 8", updates::large_objects),
    (slow_disk::CHECKPOINT, slow_disk::checkpoints),
    (start::SMALL_KEYS, start::small_keys),
    (start::SIMILAR_PODS, start::similar_pods),
    (start::PODS, start::pods),
    ("peak space", slow_disk::space),
    (big_store::NAME, big_store::measure),
];

const THREE_MEMBERS: &[Measure] = &[
    (FOUR_SHARDS, home_shard::four_shards),
    ("three members, Kubernetes, 10 KB, 3 × 32", updates::pods),
    ("three members, Kubernetes, random 10 KB, 3 × 32", updates::random_pods),
    (slow_disk::TURNS, slow_disk::checkpoints),
];

/// The measures that are started only once, because filling their store is slow. All but the first
/// run all their rounds on that one store.
const FILLED_ONCE: [&str; 6] = [
    big_store::NAME,
    slow_disk::CHECKPOINT,
    slow_disk::TURNS,
    start::PODS,
    start::SIMILAR_PODS,
    start::SMALL_KEYS,
];

/// Estimates the run time of the measures that `--only` names. Only the Kubernetes measures run for
/// a set time. The others do a fixed amount of work, so their time is unknown.
pub fn estimate(setup: &Setup) -> Estimate {
    let of = |name: &str| match name.contains("Kubernetes") {
        true => Estimate::seconds(setup.options.kubernetes_seconds).times(2).times(setup.rounds),
        false => Estimate::UNKNOWN,
    };
    let measures = if setup.members == 1 { ONE_MEMBER } else { THREE_MEMBERS };
    let names = measures.iter().map(|(name, _)| *name);
    names.filter(|name| setup.is_selected_explicitly(name)).map(of).sum()
}

/// Runs the selected measures and adds their figures to the results. If one fails, the others still
/// run.
pub fn measure(setup: &Setup, results: &mut Results) -> io::Result<()> {
    let measures = if setup.members == 1 { ONE_MEMBER } else { THREE_MEMBERS };
    let mut failed = Vec::new();
    for measure in measures.iter().filter(|(name, _)| setup.is_selected_explicitly(name)) {
        let (name, begin) = (measure.0, Instant::now());
        if let Err(error) = run_rounds(setup, measure, results) {
            eprintln!("{name}: {error}");
            failed.push(format!("\"{name}\""));
        } else {
            eprintln!("{name}: measured in {:.1} s", begin.elapsed().as_secs_f64());
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(io::Error::other(format!("could not measure {}", failed.join(", "))))
}

fn run_rounds(setup: &Setup, (name, take): &Measure, results: &mut Results) -> io::Result<()> {
    let rounds = if FILLED_ONCE.contains(name) { setup.rounds.min(1) } else { setup.rounds };
    for round in 0..rounds {
        // Alternate which server goes first.
        for is_ours in [round % 2 == 1, round % 2 == 0] {
            let attempt = || {
                // Deleting the previous server's files leaves work for the disk.
                sync_file_system(&setup.directory)?;
                take(Subject { setup, is_ours })
            };
            results.add_all(name, is_ours, setup.calmest(name, is_ours, attempt)?);
        }
    }
    Ok(())
}

impl Subject<'_> {
    /// Starts the members with extra `flags`, runs `job` once they have a leader, and removes them.
    fn with_cluster<T>(
        self,
        flags: &[&str],
        job: impl FnOnce(&mut Cluster) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut layout = self.setup.layout(self.is_ours);
        layout.flags.splice(0..0, [LARGE_QUOTA].iter().chain(flags).map(|&flag| flag.to_owned()));
        let mut cluster = Cluster::spawn(layout)?;
        let result = cluster.wait_for_leader().and_then(|_| job(&mut cluster));
        result.map_err(|error| cluster.explain(&error))
    }

    /// Prints the reason for failures that the report shows only as a number.
    fn warn(self, failure: Option<String>) {
        if let Some(failure) = failure {
            eprintln!("{}: {failure}", if self.is_ours { "ringbolt" } else { "etcd" });
        }
    }
}

/// Returns a latency quantile in milliseconds, or NaN if no call succeeded.
fn latency_ms(outcome: &Outcome, quantile: f64) -> f64 {
    if outcome.latency_us.is_empty() {
        return f64::NAN;
    }
    float(outcome.latency_us.value_at_quantile(quantile)) / 1e3
}

fn latencies(outcome: &Outcome) -> [Figure; 4] {
    [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999), ("slowest call,", 1.0)]
        .map(|(name, quantile)| cost(name, "ms", latency_ms(outcome, quantile)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measures::targets::TARGETS;

    /// A target whose name has a typo would never be checked.
    #[test]
    fn every_measure_has_a_target_of_its_own() {
        for (name, _) in ONE_MEMBER.iter().chain(THREE_MEMBERS) {
            let prefix = format!("{name}: ");
            assert!(TARGETS.iter().any(|(row, _)| row.starts_with(&prefix)), "{name}");
        }
    }
}
