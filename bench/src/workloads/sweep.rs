//! `--sweep`: finds the highest rate of an open loop that keeps a p99.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::client::Target;
use crate::driver::pacing::{self, Pacing, Requests, Tag, WhenBehind, Window};
use crate::driver::{Bracket, Keys, Pool, float};
use crate::report::model::{Better, Figure, RAISE_P99, Run, Step};

const UNIT: &str = "requests/s";
const RATE_FIRST: u32 = 1000;
/// A lower rate has too few requests in a step for a 99th percentile.
const RATE_MIN: u64 = 50;
const RATE_MAX: u64 = 100_000_000;
/// The pause after a failed step, in which the server finishes its background work.
const RECOVERY: Duration = Duration::from_millis(500);

/// Runs the steps. The result has the operations of the best, or of the lowest if none was held.
pub fn run(
    target: &Target,
    keys: &Keys,
    pool: &mut Pool<Tag>,
    requests: &mut dyn Requests,
    pacing: Pacing,
    p99: Duration,
) -> Run {
    let first = u64::from(pacing.rate.unwrap_or(RATE_FIRST)).min(RATE_MAX);
    let (mut bracket, lowest) = (Bracket::new(first, RATE_MAX), RATE_MIN.min(first));
    // By rate and verdict, the last window.
    let (mut runs, mut steps, mut error) = (BTreeMap::new(), Vec::new(), None);
    while let (Some(rate), None) = (bracket.next(false).filter(|rate| *rate >= lowest), &error) {
        let when_behind = WhenBehind::GiveUp((10 * p99).max(Duration::from_millis(500)));
        let pacing = Pacing { rate: u32::try_from(rate).ok(), when_behind, ..pacing };
        let mut window = pacing::measure(target, &format!("{rate}/s"), pool, requests, pacing);
        let step = judge(&window, rate, p99);
        let is_held = step.missed.is_none();
        error = window.run.error.take().filter(|_| !window.is_overloaded);
        if error.is_none() {
            bracket.record(rate, is_held);
            let compacted = keys.compact(target).err();
            error = compacted.map(|cause| format!("the compaction after a step failed: {cause}"));
        }
        runs.insert((rate, is_held), window);
        steps.push(step);
        if !is_held && error.is_none() {
            std::thread::sleep(RECOVERY);
        }
    }
    let (held, missed) = (bracket.held(), bracket.missed());
    let saturation = missed.and_then(|rate| runs.get(&(rate, false))?.saturation.clone());
    let best = held.and_then(|rate| runs.remove(&(rate, true)));
    let mut run = best.or(runs.into_values().next()).map(|one| one.run).unwrap_or_default();
    let bound = saturation.or(error.as_ref().map(|_| "the sweep ended early".to_owned()));
    let figure = Figure::new("highest rate", UNIT, float(held.unwrap_or(0)), Better::Higher);
    run.figures.insert(0, Figure { is_lower_bound: bound.is_some(), ..figure });
    run.warnings.extend(bound.map(|cause| format!("the rate is only a lower bound: {cause}")));
    if held.is_none() && error.is_none() {
        error = Some(format!("no rate from {lowest}/s on keeps a p99 of {p99:?}; {RAISE_P99}"));
    }
    Run { steps, error, ..run }
}

fn judge(Window { run, is_overloaded, .. }: &Window, rate: u64, limit: Duration) -> Step {
    let latency_us = &run.operations[0].latency_us;
    let [p50_us, p99_us] = [0.5, 0.99].map(|quantile| latency_us.value_at_quantile(quantile));
    let failure = run.operations.iter().find_map(|operation| operation.errors.keys().next());
    let missed = match (&run.error, failure) {
        _ if *is_overloaded => Some("the rate was not reached".to_owned()),
        (Some(_), _) => Some("the run ended".to_owned()),
        (_, Some(status)) => Some(format!("requests failed with {status}")),
        _ => (Duration::from_micros(p99_us) > limit).then(|| format!("p99 is above {limit:?}")),
    };
    let per_second = float(latency_us.len()) / run.seconds;
    Step { offered: rate, unit: UNIT.to_owned(), per_second, p50_us, p99_us, missed }
}
