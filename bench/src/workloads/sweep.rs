//! `--sweep`: finds the highest rate of an open loop that keeps a p99.

use std::time::Duration;

use crate::client::Target;
use crate::driver::pacing::{self, Pacing, Requests, Tag, Window};
use crate::driver::search::{Search, Verdict};
use crate::driver::{Keys, Pool, float};
use crate::report::model::{Better, Figure, Run, Step};

const UNIT: &str = "requests/s";
const RATE_FIRST: u32 = 1000;
/// A lower rate has too few requests in a step for a 99th percentile.
const RATE_MIN: u64 = 50;
const RATE_MAX: u64 = 100_000_000;
const PRECISION_PERCENT: u64 = 5;
/// The server finishes its background work after a step that it has missed.
const RECOVERY: Duration = Duration::from_millis(500);

/// Runs the steps. The result has the operations of the best, or of the last if none was held.
pub fn run(
    target: &Target,
    keys: &Keys,
    pool: &mut Pool<Tag>,
    requests: &mut dyn Requests,
    pacing: Pacing,
    p99: Duration,
) -> Run {
    let first = pacing.rate.unwrap_or(RATE_FIRST);
    let mut search = Search::new(first.into(), RATE_MIN..=RATE_MAX, PRECISION_PERCENT);
    let (mut best, mut steps, mut error) = (Run::default(), Vec::new(), None);
    // The client's warning about the lowest rate that was missed.
    let mut doubt = None;
    while let (Some(rate), None) = (search.next_load(), &error) {
        let behind_max = (10 * p99).max(Duration::from_millis(500));
        let pacing = Pacing { rate: u32::try_from(rate).ok(), behind_max, ..pacing };
        let window = pacing::measure(target, &format!("{rate}/s"), pool, requests, pacing);
        let (verdict, step) = judge(&window, rate, p99);
        let Window { mut run, is_overloaded } = window;
        error = run.error.take().filter(|_| !is_overloaded);
        steps.push(step);
        search.record(rate, verdict);
        if verdict != Verdict::Held {
            doubt = run.warnings.first().map(|text| format!("at {rate} {UNIT}, {text}"));
            std::thread::sleep(RECOVERY);
        }
        if verdict == Verdict::Held || search.held().is_none() {
            best = run;
        }
        if error.is_none()
            && let Err(cause) = keys.compact(target)
        {
            error = Some(format!("the compaction between two steps failed: {cause}"));
        }
    }
    let held = search.held().unwrap_or(0);
    best.figures.insert(0, Figure::new("highest rate", UNIT, float(held), Better::Higher));
    best.warnings.extend(doubt);
    if held == 0 && error.is_none() {
        error = Some(format!("not even {RATE_MIN} {UNIT} keep a p99 of {p99:?}; raise --p99"));
    }
    Run { steps, error, ..best }
}

fn judge(Window { run, is_overloaded }: &Window, rate: u64, limit: Duration) -> (Verdict, Step) {
    let latency_us = &run.operations[0].latency_us;
    let [p50_us, p99_us] = [0.5, 0.99].map(|quantile| latency_us.value_at_quantile(quantile));
    let [p50, p99] = [p50_us, p99_us].map(Duration::from_micros);
    let failure = run.operations.iter().find_map(|operation| operation.errors.keys().next());
    let (verdict, missed) = match (&run.error, failure) {
        _ if *is_overloaded => (Verdict::Overloaded, Some("the rate was not reached".to_owned())),
        (Some(_), _) => (Verdict::Overloaded, Some("the run ended".to_owned())),
        (_, Some(status)) => (Verdict::Missed, Some(format!("requests failed with {status}"))),
        _ if p50 > limit => (Verdict::Overloaded, Some(format!("p50 is above {limit:?}"))),
        _ if p99 > limit => (Verdict::Missed, Some(format!("p99 is above {limit:?}"))),
        _ => (Verdict::Held, None),
    };
    let per_second = float(latency_us.len()) / run.seconds;
    (verdict, Step { offered: rate, unit: UNIT.to_owned(), per_second, p50_us, p99_us, missed })
}
