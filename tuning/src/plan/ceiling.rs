//! The highest rates that one keyspace can reach on any number of cores, and how much of them a
//! cluster uses. They follow from the CPU time per unit of work on the one thread that owns the
//! keyspace, its home shard.

use serde::Serialize;

use super::traffic::{Cluster, Resource};
use crate::text::whole;

/// The CPU time in µs that a keyspace's home shard spends on one operation of each kind, on a 2 GHz
/// Intel Xeon. The times come from the medians of the highest rates in docs/RESULTS.md. A test
/// compares the ceilings in docs/manual/sizing.md with them.
const HOME_SHARD_US: [(&str, f64); 6] = [
    ("writes of similar values", 44.0),
    ("writes of whole values", 81.0),
    ("gets of a pod", 9.0),
    ("small gets", 8.2),
    ("listed pods", 3.0),
    ("watch events", 3.6),
];

/// The ceiling for one kind of work, if the keyspace does nothing else.
#[derive(Serialize)]
pub struct Ceiling {
    pub work: &'static str,
    /// With two significant digits.
    pub computed_per_s_max: u64,
    pub planned_per_s: f64,
    /// The part of the home shard's time that the planned rate takes.
    pub used_share: f64,
}

/// The ceilings, for a cluster whose resources share a keyspace and whose apiservers all call the
/// leader. Every write counts as the update of a pod.
pub fn of(cluster: &Cluster) -> [Ceiling; 6] {
    let resources = cluster.resources();
    let writes: f64 = resources.iter().map(Resource::writes_per_s).sum();
    let watched: f64 = resources.iter().filter(|it| !it.has_ttl).map(Resource::writes_per_s).sum();
    let (similar, unshared) = if cluster.whole_values { (0.0, writes) } else { (writes, 0.0) };
    let events = watched * cluster.apiservers as f64;
    // The traffic model has no gets of pods.
    let planned =
        [similar, unshared, 0.0, cluster.small_gets_per_s(), cluster.listed_pods_per_s(), events];
    std::array::from_fn(|at| {
        let ((work, us), planned_per_s) = (HOME_SHARD_US[at], planned[at]);
        let (computed_per_s_max, used_share) = (per_s_max(us), planned_per_s * us / 1e6);
        Ceiling { work, computed_per_s_max, planned_per_s, used_share }
    })
}

/// The part of the home shard's time that all planned work takes.
pub fn used_share(ceilings: &[Ceiling]) -> f64 {
    ceilings.iter().map(|it| it.used_share).sum()
}

fn per_s_max(us: f64) -> u64 {
    let rate = whole(1e6 / us);
    rate - rate % 10u64.pow(rate.ilog10().saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::COMPACTION_INTERVAL;

    #[test]
    fn the_manual_has_the_same_ceilings() {
        let row = |(work, us)| {
            let rate = per_s_max(us);
            format!("| {work} | {} {:03} |\n", rate / 1000, rate % 1000)
        };
        let rows = HOME_SHARD_US.map(row).concat();
        let manual = include_str!("../../../docs/manual/sizing.md");
        assert!(manual.contains(&rows), "sizing.md needs these rows:\n{rows}");
    }

    #[test]
    fn the_planned_rates_follow_the_apiservers_and_the_values() {
        let cluster = Cluster::new(5000, 150_000, None, COMPACTION_INTERVAL);
        let rates = |cluster| of(&cluster).map(|it| whole(it.planned_per_s.round()));
        assert_eq!(rates(cluster), [717, 0, 0, 2, 700, 637]);
        let other = Cluster { apiservers: 6, whole_values: true, ..cluster };
        assert_eq!(rates(other), [0, 717, 0, 13, 4200, 3820]);
    }
}
