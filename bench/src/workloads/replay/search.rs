//! `replay --search`: finds the highest speed that a server holds. Every trial plays the same
//! writes on newly stored keys.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use super::Replay;
use crate::driver::{Bracket, STORE_FULL, float, whole};
use crate::kube::judge;
use crate::limits::REPLAY_SPEEDS;
use crate::report::model::{Better, Figure, Run, Step};
use crate::workloads::options::SWEEP_STEP_P99S;

/// The speed is counted in percent, because the steps of a search are whole numbers.
const UNIT: &str = "% speed";
const FIRST_TRIAL_TIME: Duration = Duration::from_secs(10);

/// Runs trials for about `time`. The result has the operations of the fastest that held, or else
/// of the slowest.
pub fn run(replay: &mut Replay, p99: Duration, time: Duration) -> Run {
    let (length, begin) = (replay.options.length(), Instant::now());
    let percent_of = |speed: f64| whole((100.0 * speed.min(*REPLAY_SPEEDS.end())).round()).max(1);
    let ceiling = percent_of(length.div_duration_f64(SWEEP_STEP_P99S * p99));
    let first = replay.options.speed.unwrap_or(length.div_duration_f64(FIRST_TRIAL_TIME).ceil());
    let mut bracket = Bracket::new(percent_of(first), ceiling.max(percent_of(first)));
    let (mut trials, mut steps, mut error) = (BTreeMap::new(), Vec::new(), None);
    let mut limit = "a faster trial would be too short for this --p99; record for longer";
    while let (Some(percent), None) = (bracket.next(false), &error) {
        let speed = float(percent) / 100.0;
        if !steps.is_empty() && begin.elapsed() + length.div_f64(speed) > time {
            limit = "the time ran out; raise --search-time, or lower --duration";
            break;
        }
        match replay.trial(speed) {
            Ok(trial) => {
                let step = Step { unit: UNIT.to_owned(), ..judge(&trial, percent, p99) };
                // If the server has stalled under the load but recovers, that is only a failed
                // trial and no error.
                let is_final = |it: &io::Error| it.kind() == STORE_FULL || !replay.can_go_on();
                error = trial.error().filter(is_final).map(|it| it.to_string());
                if error.is_none() {
                    bracket.record(percent, step.missed.is_none());
                }
                trials.insert((percent, step.missed.is_none()), trial);
                steps.push(step);
            }
            Err(cause) => error = Some(cause.to_string()),
        }
    }
    let bound = match bracket.missed().filter(|_| bracket.is_narrow()) {
        _ if error.is_some() => Some("the search ended early".to_owned()),
        Some(missed) => trials.get(&(missed, false)).and_then(|trial| trial.saturation.clone()),
        None => Some(limit.to_owned()),
    };
    let best = bracket.held().and_then(|percent| trials.remove(&(percent, true)));
    let mut run = best.or(trials.into_values().next()).map(|it| it.run).unwrap_or_default();
    let speed = float(bracket.held().unwrap_or(0)) / 100.0;
    let figure = Figure::new("highest speed", "×", speed, Better::Higher);
    run.figures.insert(0, Figure { is_lower_bound: bound.is_some(), ..figure });
    if bracket.held().is_none() {
        error.get_or_insert(
            "no speed was held; see the steps, or raise --p99 or --search-time".into(),
        );
    } else {
        run.warnings.extend(bound.map(|cause| format!("the speed is only a lower bound: {cause}")));
        let is_single = !bracket.is_confirmed();
        run.warnings.extend(is_single.then(|| "the result has held in only one trial".to_owned()));
    }
    Run { steps, error, ..run }
}
