//! `--sustain`: lowers the result of a search until the server keeps it for a long trial.
//!
//! The trials of a search last seconds, so they miss checkpoints and the compaction of minutes of
//! history. Their result is only the place to begin.

use std::io;
use std::time::Duration;

use super::cluster::Cluster;
use super::search::{self, drop_history, judge};
use super::trial::{self, Plan, Trial};
use crate::driver::{float, pause, whole};
use crate::limits::{KUBE_SUSTAIN_SETTLE_TIME, KUBE_SUSTAIN_TRIALS_MAX};
use crate::report::model::{Better, Figure, Run, Step};

/// The size of each trial, as a share of the one that has missed before it.
const NEXT_SHARE: f64 = 0.8;

/// Runs long trials with the plans of `plan_for`, from the result of `searched` downwards.
pub fn run(
    cluster: &mut Cluster,
    plan_for: &dyn Fn(u64) -> Plan,
    p99: Duration,
    searched: Run,
) -> Run {
    let Some(largest) = searched.figures.first().filter(|_| searched.error.is_none()) else {
        return searched;
    };
    let (mut nodes, mut steps) = (whole(largest.value), searched.steps);
    let mut bound = largest.is_lower_bound.then_some("the search has found only a lower bound");
    let mut ending = Run::default();
    for _ in 0..KUBE_SUSTAIN_TRIALS_MAX {
        let trial = match try_size(cluster, plan_for, &mut nodes, &mut bound) {
            Ok(trial) => trial,
            Err(error) => return Run { error: Some(error.to_string()), steps, ..ending },
        };
        steps.push(judge(&trial, nodes, p99));
        if let Some(held) = steps.last().filter(|step| step.missed.is_none()) {
            return Run { steps: steps.clone(), ..report(trial.run, held, bound) };
        }
        bound = trial.saturation.map(|_| "the client was saturated in the trial above it");
        // A server that stalls under the load has missed it, if it comes back.
        if trial.run.error.is_some() && !search::has_recovered(cluster) {
            return Run { steps, ..trial.run };
        }
        (nodes, ending) = (whole(float(nodes) * NEXT_SHARE).max(1), trial.run);
    }
    let error = "no size was sustained; see the steps, or raise --p99".to_owned();
    Run { error: Some(error), steps, ..ending }
}

/// Prepares and runs one trial. Lowers `nodes` first if their history would not fit.
fn try_size(
    cluster: &mut Cluster,
    plan_for: &dyn Fn(u64) -> Plan,
    nodes: &mut u64,
    bound: &mut Option<&'static str>,
) -> io::Result<Trial> {
    // Events live for an hour, so each trial would otherwise have a larger store than the last.
    cluster.drop_events()?;
    if plan_for(*nodes).compaction_interval.is_some() {
        drop_history(cluster)?;
    }
    let room = search::room(cluster, plan_for(*nodes), cluster.status().ok().as_ref());
    if let Some((fitting, cause)) = room.filter(|(fitting, _)| fitting < nodes) {
        if fitting == 0 {
            return Err(io::Error::other(format!("--sustain: {cause}")));
        }
        (*nodes, *bound) = (fitting, Some(cause));
    }
    let plan = plan_for(*nodes);
    cluster.resize(plan.size, None)?;
    pause(KUBE_SUSTAIN_SETTLE_TIME.min(plan.duration))?;
    trial::measure(cluster, plan)
}

/// Makes the rate of the trial that held the result.
fn report(mut run: Run, held: &Step, bound: Option<&str>) -> Run {
    // A larger store comes with a larger result.
    let sizes = run.figures.iter_mut().filter(|figure| figure.unit == "MB");
    sizes.for_each(|figure| figure.better = Better::Neither);
    let rate = Figure::new("sustained load", "writes/s", held.per_second, Better::Higher);
    run.figures.insert(0, Figure { is_lower_bound: bound.is_some(), ..rate });
    run.warnings.extend(bound.map(|cause| format!("the result is only a lower bound: {cause}")));
    run
}
