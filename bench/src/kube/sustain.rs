//! `--sustain`: finds the largest size that the server keeps for a long trial.
//!
//! The trials of a search last seconds, so they miss checkpoints and the compaction of minutes of
//! history. Their result is only the place to begin.

use std::io;
use std::time::Duration;

use super::cluster::Cluster;
use super::search::{self, drop_history, judge};
use super::traffic::Trial;
use super::trial::{self, Plan};
use crate::driver::{float, pause, whole};
use crate::limits::{KUBE_NODES_MAX, KUBE_SUSTAIN_SETTLE_TIME};
use crate::report::model::{Better, Figure, RAISE_P99, Run, Step};

/// The ratio of the sizes of two consecutive trials.
const STEP_FACTOR: f64 = 1.25;

/// Runs at most `trials` long trials with the plans of `plan_for`, from the result of `searched`.
pub fn run(
    cluster: &mut Cluster,
    plan_for: &dyn Fn(u64) -> Plan,
    p99: Duration,
    trials: u16,
    searched: Run,
) -> Run {
    let Some(largest) = searched.figures.first().filter(|_| searched.error.is_none()) else {
        return searched;
    };
    let (first, mut steps) = (whole(largest.value), searched.steps);
    let (searched_steps, mut ending) = (steps.len(), Run::default());
    let mut best: Option<(Run, Step)> = None;
    let mut bound = Some("every trial has held; raise --sustain-trials or --nodes");
    for _ in 0..trials {
        let Some(mut nodes) = next_size(first, &steps[searched_steps..]) else { break };
        let held = best.as_ref().map_or(0, |(_, step)| step.offered);
        let trial = match try_size(cluster, plan_for, held, &mut nodes, &mut bound) {
            Ok(Some(trial)) => trial,
            Ok(None) => break,
            Err(error) => {
                ending.error = Some(error.to_string());
                break;
            }
        };
        let step = judge(&trial, nodes, p99);
        steps.push(step.clone());
        if step.missed.is_none() {
            best = Some((trial.run, step));
            continue;
        }
        bound = trial.saturation.map(|_| "the client was saturated in the trial above it");
        ending = trial.run;
        // If the server has stalled under the load but recovers, that is only a failed trial and no
        // error.
        ending.error.take_if(|_| search::has_recovered(cluster));
        if ending.error.is_some() {
            break;
        }
    }
    let Some((run, held)) = best else {
        ending.error.get_or_insert(format!("no size was sustained; see the steps, or {RAISE_P99}"));
        return Run { steps, ..ending };
    };
    let bound = ending.error.as_ref().map(|_| "the run ended early").or(bound);
    Run { steps, error: ending.error, ..report(run, &held, bound) }
}

/// Returns the size of the next trial: larger while trials pass, and smaller while they fail.
/// Returns `None` once both have happened.
fn next_size(first: u64, steps: &[Step]) -> Option<u64> {
    let Some(last) = steps.last() else { return Some(first) };
    let size = match (&steps[0].missed, &last.missed) {
        (None, None) => (float(last.offered) * STEP_FACTOR).ceil(),
        (Some(_), Some(_)) => float(last.offered) / STEP_FACTOR,
        _ => return None,
    };
    Some(whole(size)).filter(|size| (1..=KUBE_NODES_MAX).contains(size))
}

/// Prepares and runs one trial. Lowers `nodes` first if their history would not fit, and returns
/// `None` if that leaves no more than are `held` already.
fn try_size(
    cluster: &mut Cluster,
    plan_for: &dyn Fn(u64) -> Plan,
    held: u64,
    nodes: &mut u64,
    bound: &mut Option<&'static str>,
) -> io::Result<Option<Trial>> {
    // Events live for an hour, so each trial would otherwise have a larger store than the last.
    cluster.drop_events()?;
    if plan_for(*nodes).timing.compaction_interval.is_some() {
        drop_history(cluster.target, &cluster.writer.registry)?;
    }
    let room = search::room(cluster, plan_for(*nodes), cluster.status().ok().as_ref());
    if let Some((fitting, cause)) = room.filter(|(fitting, _)| fitting < nodes) {
        if fitting == 0 && held == 0 {
            return Err(io::Error::other(format!("--sustain: {cause}")));
        }
        (*nodes, *bound) = (fitting, Some(cause));
    }
    if *nodes <= held {
        return Ok(None);
    }
    let plan = plan_for(*nodes);
    cluster.resize(plan.size, None)?;
    pause(KUBE_SUSTAIN_SETTLE_TIME.min(plan.timing.duration))?;
    trial::measure(cluster, plan).map(Some)
}

/// Adds the write rate of the largest trial that passed to `run`, as its main result.
fn report(mut run: Run, held: &Step, bound: Option<&str>) -> Run {
    // A server that sustains more simulated nodes also stores more, so more MB are not worse.
    let sizes = run.figures.iter_mut().filter(|figure| figure.unit == "MB");
    sizes.for_each(|figure| figure.better = Better::Neither);
    let rate = Figure::new("sustained load", "writes/s", held.per_second, Better::Higher);
    run.figures.insert(0, Figure { is_lower_bound: bound.is_some(), ..rate });
    run.warnings.extend(bound.map(|cause| format!("the result is only a lower bound: {cause}")));
    run
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(first: u64, capacity: u64) -> Vec<u64> {
        let mut steps = Vec::new();
        while let Some(offered) = next_size(first, &steps) {
            let missed = (offered > capacity).then(String::new);
            steps.push(Step { offered, missed, ..Step::default() });
        }
        steps.iter().map(|step| step.offered).collect()
    }

    #[test]
    fn the_trials_step_towards_the_capacity_until_they_cross_it() {
        assert_eq!(sizes(1600, 2600), [1600, 2000, 2500, 3125]);
        assert_eq!(sizes(1000, 700), [1000, 800, 640]);
        assert_eq!(sizes(1, 2), [1, 2, 3]);
        assert_eq!(sizes(2, 0), [2, 1]);
    }
}
