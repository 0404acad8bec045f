//! The reasons not to take a result at face value: failures, misses, a low rate and a lack of CPU.

use crate::report::document::{Document, Run};
use crate::report::model::{CLIENT_LATE, CLIENT_SATURATED, IDLE_CPU, ONLY_MISSES, SOME_MISSES};
use crate::report::names::{self, Names};
use crate::report::rounds::Series;
use crate::report::{jobs, text};

/// The doubt about every comparison that has no second round.
pub const ONE_ROUND: &str = "one round cannot show the noise";

/// A run has missed its rate if it has sent less than this share of it.
const RATE_SHARE_MIN: f64 = 0.9;
/// A small count of requests can be this many standard deviations below its mean by chance.
const COUNT_DEVIATIONS: f64 = 3.0;
/// In a shorter run, the wait for the last response alone can lower the rate that much.
const RATE_SECONDS_MIN: f64 = 0.9;
/// A machine is out of CPU if less than this many of its cores are idle.
const IDLE_CORES_MIN: f64 = 0.2;

/// Returns a clause for each doubt about the runs of a report.
pub fn of(document: &Document) -> Vec<String> {
    let (all, names) = (Series::all(&document.runs), Names::new(&document.runs));
    let servers_with = |test: &dyn Fn(&Run) -> bool| {
        let affected = all.iter().filter(|series| series.runs.iter().any(|run| test(run)));
        let affected: Vec<String> = affected.map(|series| names.of(series.server)).collect();
        match affected.len() {
            0 => None,
            _ if all.len() == 1 => Some("the server".to_owned()),
            1 => Some(affected.concat()),
            count if count < all.len() => Some(text::count(count, "server")),
            2 => Some("both servers".to_owned()),
            _ => Some("all servers".to_owned()),
        }
    };
    let runs = || all.iter().flat_map(|series| &series.runs);
    let early_ends = runs().filter(|run| run.has_ended_early()).count();
    let errors: u64 = runs().map(|run| failed_requests(run)).fold(0, u64::saturating_add);
    let requests = if errors == 1 { "request" } else { "requests" };
    let warned_of = |text| servers_with(&|run| has_warning(run, text));
    let is_bound = |run: &Run| {
        all.len() > 1
            && !run.steps.is_empty()
            && run.figures.first().is_some_and(|result| result.is_lower_bound)
    };
    let doubts = [
        servers_with(&is_misnamed).map(|it| format!("{it} is really Ringbolt")),
        document.report_error.as_ref().map(|_| "not everything was measured".to_owned()),
        servers_with(&Run::has_held_nothing)
            .map(|it| format!("the search found no load that {it} can hold")),
        servers_with(&Run::has_ended_early).map(|servers| match early_ends {
            _ if document.only_run().is_some() => "the run ended early".to_owned(),
            1 => format!("one run on {servers} ended early"),
            _ => format!("runs on {servers} ended early ({early_ends} in all)"),
        }),
        servers_with(&|run| failed_requests(run) > 0)
            .map(|servers| format!("{errors} {requests} to {servers} failed")),
        warned_of(ONLY_MISSES).map(|it| format!("the reads found no key on {it}")),
        warned_of(SOME_MISSES).map(|it| format!("some of the keys to read are missing on {it}")),
        servers_with(&has_missed_rate).map(|it| format!("{it} did not reach the offered rate")),
        servers_with(&has_lacked_cpu).map(|it| format!("{it} lacked CPU")),
        servers_with(&has_slow_client).map(|servers| match all.len() {
            1 => "the client lacked CPU".to_owned(),
            _ => format!("the client lacked CPU while it measured {servers}"),
        }),
        servers_with(&is_bound).map(|it| format!("the result of {it} is only a lower bound")),
        servers_with(&has_missed_its_result)
            .map(|it| format!("{it} also missed a trial at or below the load that it held")),
    ];
    doubts.into_iter().flatten().collect()
}

/// Joins doubts to one clause, if there are any.
pub fn join(doubts: &[String]) -> Option<String> {
    let (last, others) = doubts.split_last()?;
    Some(if others.is_empty() {
        last.clone()
    } else {
        format!("{}, and {last}", others.join(", "))
    })
}

/// Counts the failed requests of a run. The reads and writes of `txn-mixed` are parts of its first
/// operation, and must not count twice.
fn failed_requests(run: &Run) -> u64 {
    let count = if run.workload == "txn-mixed" { 1 } else { run.operations.len() };
    run.operations.iter().take(count).map(|it| it.errors).fold(0, u64::saturating_add)
}

/// Returns true if a saved run names its server etcd, although that server was Ringbolt.
fn is_misnamed(run: &Run) -> bool {
    names::build(&run.server) == "etcd"
        && run.version.as_ref().is_some_and(|version| version.starts_with("Ringbolt"))
}

/// Returns true if a search has missed a load that is no higher than the highest that it held.
fn has_missed_its_result(run: &Run) -> bool {
    let best = run.steps.iter().filter(|it| it.missed.is_none()).map(|it| it.offered).max();
    run.steps.iter().any(|step| step.missed.is_some() && Some(step.offered) <= best)
}

fn has_missed_rate(run: &Run) -> bool {
    let rate = run.parameters.get("rate").and_then(|rate| rate.parse().ok());
    let Some(offered) = figure(run, "offered load").or(rate) else { return false };
    // The rate of a watch workload is that of its puts, and not that of its events.
    let paced = run.operations.iter().find(|it| it.name == "put").or(run.operations.first());
    let is_steady = run.steps.is_empty() && run.workload != jobs::WORKLOAD;
    let expected = offered * run.seconds;
    let least = (RATE_SHARE_MIN * expected).min(expected - COUNT_DEVIATIONS * expected.sqrt());
    paced
        .filter(|_| is_steady && run.seconds >= RATE_SECONDS_MIN)
        .is_some_and(|paced| (paced.requests as f64 + paced.errors as f64) < least)
}

/// Whether the server lacked CPU. Older reports do not say, so it is inferred from the idle time of
/// the machine.
fn has_lacked_cpu(run: &Run) -> bool {
    let is_busy = || figure(run, IDLE_CPU).is_some_and(|cores| cores < IDLE_CORES_MIN);
    run.lacked_cpu.unwrap_or_else(is_busy)
}

fn has_slow_client(run: &Run) -> bool {
    has_warning(run, CLIENT_SATURATED) || has_warning(run, CLIENT_LATE)
}

fn has_warning(run: &Run, text: &str) -> bool {
    run.warnings.iter().any(|warning| warning.contains(text))
}

fn figure(run: &Run, name: &str) -> Option<f64> {
    run.figures.iter().find(|figure| figure.name == name).map(|figure| figure.value)
}
