//! Compares two series of runs: those of one server in two reports, or those of two servers that
//! took turns. In both cases, a change counts if its whole interval is beyond the threshold.

use std::fmt;

use crate::report::document::{Operation, PERCENTILES, Run, Z_95};
use crate::report::model::Better;
use crate::report::noise::{self, Noise};
use crate::report::rounds::{self, ERRORS, Measure, RATE, Series, Spread, distinct};

/// What a change means.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Verdict {
    Regression,
    Improvement,
    /// The change is below the threshold.
    Noise,
    /// The change cannot be judged, for this reason.
    Open(Reason),
}

/// Why a change cannot be judged.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reason {
    /// The change is beyond the threshold, but its interval is not.
    Undecided,
    /// The percentile needs this many samples, in all rounds together.
    Samples(f64),
    Other(&'static str),
}

impl fmt::Display for Reason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Undecided => out.write_str("the interval is too wide"),
            Reason::Samples(count) => write!(out, "needs {count} samples"),
            Reason::Other(text) => out.write_str(text),
        }
    }
}

/// One measure in both reports.
pub struct Change {
    pub label: String,
    /// True for the measures that a summary shows even if they have not changed.
    pub is_main: bool,
    pub unit: String,
    pub better: Better,
    /// The median in the first report and in the second, as those reports show it.
    pub values: [Option<f64>; 2],
    /// The 95 % confidence interval of second ÷ first, for the geometric means.
    pub interval: Option<(f64, f64)>,
    /// What the verdict rests on.
    pub basis: String,
    pub verdict: Verdict,
}

/// The 95 % confidence interval of second ÷ first, and what it rests on.
type Interval = Result<((f64, f64), String), Reason>;

/// One measure in one report.
struct Side<'a> {
    /// The measure's value in each run that has this measure.
    values: Vec<f64>,
    /// The round of each value.
    rounds: Vec<usize>,
    operations: Vec<&'a Operation>,
}

/// Judges every measure of a pair. `threshold` is the least relative change that counts.
pub fn changes(pair: [&Series; 2], threshold: f64) -> Vec<Change> {
    let runs = pair.map(Series::best_available);
    let is_search = pair.iter().any(|series| series.is_search());
    let has_operations = runs.iter().flatten().any(|run| !run.operations.is_empty());
    let all = distinct(runs.iter().flatten().flat_map(|run| rounds::measures(run)).map(|it| it.0));
    let first_operation = pair[0].operation_names().first().copied();
    let mut out = Vec::new();
    for (index, measure) in all.iter().enumerate() {
        let operation = measure.operation.as_deref();
        if let (Some(operation), ERRORS) = (operation, measure.name.as_str()) {
            out.extend(errors(pair, operation, threshold));
            continue;
        }
        // Skip what cannot be compared: the latencies of two searches belong to different loads,
        // and a maximum is a single sample.
        let is_skipped = match operation {
            Some(_) => is_search || measure.name == "max",
            None => is_search && index > 0,
        };
        if is_skipped || measure.better == Better::Neither {
            continue;
        }
        let sides = pair.map(|series| Side::new(series, measure));
        let interval = separate_interval(measure, &sides, index == 0 || !has_operations);
        let change = judge(measure, &sides, interval, threshold);
        let is_headline = operation.is_some()
            && operation == first_operation
            && [RATE, "p50", "p99"].contains(&measure.name.as_str());
        out.push(Change { is_main: is_headline || out.is_empty(), ..change });
    }
    out.extend(early_ends(pair));
    out
}

/// Judges one measure of two servers that took turns. The interval is that of the ratios within
/// each round, so a drift of the machine does not widen it.
pub fn interleaved(pair: [&Series; 2], measure: &Measure, threshold: f64) -> Change {
    let sides = pair.map(|series| Side::new(series, measure));
    let ratios = ratios(pair, measure);
    let interval = separate_interval(measure, &sides, true).map(|separate| {
        Noise::trimmed_interval(&ratios).map_or(separate, |ends| (ends, "pairs".to_owned()))
    });
    judge(measure, &sides, interval, threshold)
}

/// Returns second ÷ first for each round in which both servers have the measure.
pub fn ratios(pair: [&Series; 2], measure: &Measure) -> Vec<f64> {
    let [first, second] = pair.map(|series| Side::new(series, measure));
    let ratio = |(round, value): (&usize, &f64)| {
        Some(value / first.values[first.rounds.iter().position(|other| other == round)?])
    };
    second.rounds.iter().zip(&second.values).filter_map(ratio).collect()
}

/// Returns a measure's value in each run, if there are enough samples to judge it.
pub fn values(series: &Series, measure: &Measure) -> Result<Vec<f64>, Reason> {
    let side = Side::new(series, measure);
    side.check_samples(measure).map(|()| side.values)
}

/// Returns the interval for two independent sides. With `is_result`, there is one even if the
/// measure was taken only once, unlike for a figure that merely accompanies the result.
fn separate_interval(measure: &Measure, sides: &[Side; 2], is_result: bool) -> Interval {
    let [first, second] = sides.each_ref().map(|side| side.noise(measure, is_result));
    let (first, second) = (first?, second?);
    let ratio = sides[1].geometric_mean() / sides[0].geometric_mean();
    let ends = (ratio / first.factor(second), ratio * first.factor(second));
    Ok((ends, distinct([first.source, second.source]).join(", ")))
}

/// Judges the change of one measure.
fn judge(measure: &Measure, sides: &[Side; 2], interval: Interval, threshold: f64) -> Change {
    let mut change = Change {
        label: measure.label(),
        is_main: false,
        unit: measure.shown_unit().to_owned(),
        better: measure.better,
        values: sides.each_ref().map(|side| Spread::of(side.values.clone()).map(|it| it.median)),
        interval: None,
        basis: String::new(),
        verdict: Verdict::Open(Reason::Other("in one report only")),
    };
    let [Some(a), Some(b)] = change.values else { return change };
    let verdict = |has_risen, has_fallen| match (has_risen, has_fallen, measure.better) {
        (true, _, Better::Lower) | (_, true, Better::Higher) => Verdict::Regression,
        (false, false, _) => Verdict::Noise,
        _ => Verdict::Improvement,
    };
    // The t-test works on logarithms, and zero has none. A change then counts only if the ranges of
    // the two sides do not overlap.
    if sides.iter().any(|side| !side.is_positive()) {
        let is_above = |high: &Side, low: &Side| {
            let ranges = Spread::of(high.values.clone()).zip(Spread::of(low.values.clone()));
            ranges.is_some_and(|(high, low)| {
                high.lowest > low.highest + low.highest.abs() * threshold
            })
        };
        change.basis = "range".to_owned();
        change.verdict = verdict(is_above(&sides[1], &sides[0]), is_above(&sides[0], &sides[1]));
        return change;
    }
    match interval {
        Ok(((low, high), basis)) => {
            change.interval = Some((low, high));
            change.basis = basis;
            let is_large = (b / a - 1.0).abs() > threshold;
            change.verdict = match verdict(low > 1.0 + threshold, high < 1.0 - threshold) {
                Verdict::Noise if is_large => Verdict::Open(Reason::Undecided),
                verdict => verdict,
            };
        }
        Err(reason) => change.verdict = Verdict::Open(reason),
    }
    change
}

impl<'a> Side<'a> {
    fn new(series: &Series<'a>, measure: &Measure) -> Side<'a> {
        let value = |run: &Run| {
            let found = rounds::measures(run).into_iter().find(|(each, _)| each == measure);
            Some((run.round, found?.1))
        };
        let (rounds, values) = series.best_available().into_iter().filter_map(value).unzip();
        let operations = measure.operation.as_ref().map(|name| series.operations(name));
        Side { values, rounds, operations: operations.unwrap_or_default() }
    }

    fn is_positive(&self) -> bool {
        self.values.iter().all(|value| *value > 0.0)
    }

    fn geometric_mean(&self) -> f64 {
        (self.values.iter().map(|value| value.ln()).sum::<f64>() / self.values.len() as f64).exp()
    }

    fn check_samples(&self, measure: &Measure) -> Result<(), Reason> {
        let percentile = PERCENTILES.iter().find(|(name, _)| *name == measure.name);
        let needed = percentile.filter(|_| measure.operation.is_some());
        let needed = needed.map_or(0.0, |(_, quantile)| noise::samples_min(*quantile));
        let samples: f64 = self.operations.iter().map(|it| it.requests as f64).sum();
        if samples < needed { Err(Reason::Samples(needed)) } else { Ok(()) }
    }

    fn noise(&self, measure: &Measure, is_result: bool) -> Result<Noise, Reason> {
        self.check_samples(measure)?;
        if self.values.len() > 1 {
            return Ok(Noise::of_rounds(&self.values));
        }
        let operation = self.operations.iter().find(|operation| operation.requests > 0);
        match operation.map_or(Err("needs rounds"), |it| Noise::of_run(it, &measure.name)) {
            Err(_) if is_result => Ok(Noise::ASSUMED),
            noise => noise.map_err(Reason::Other),
        }
    }
}

/// Judges each status of an operation's failures, in all runs. A new status is a regression, and
/// so is a share of the requests that has risen by more than chance.
fn errors(pair: [&Series; 2], operation: &str, threshold: f64) -> Vec<Change> {
    let sides = pair.map(|series| -> Vec<&Operation> {
        let all = series.runs.iter().flat_map(|run| &run.operations);
        all.filter(|each| each.name == operation).collect()
    });
    let change = |status: &String| {
        let [(a, a_sent), (b, b_sent)] = sides.each_ref().map(|side| {
            let failed = side.iter().filter_map(|each| each.errors_by_status.get(status));
            let sent = side.iter().map(|each| each.requests as f64 + each.errors as f64);
            (failed.map(|it| it.count as f64).fold(0.0, |sum, it| sum + it), sent.sum::<f64>())
        });
        // The logarithm of a Poisson count n has a variance of about 1 ÷ n.
        let (ratio, factor) =
            ((b / b_sent) / (a / a_sent), (Z_95 * (1.0 / a + 1.0 / b).sqrt()).exp());
        let verdict = match () {
            () if a == 0.0 && b > 0.0 || ratio / factor > 1.0 + threshold => Verdict::Regression,
            () if b == 0.0 && a > 0.0 || ratio * factor < 1.0 - threshold => Verdict::Improvement,
            () => Verdict::Noise,
        };
        count(format!("{operation}: errors, {status}"), [a, b], "share of requests", verdict)
    };
    let statuses = sides.iter().flatten().flat_map(|each| each.errors_by_status.keys());
    distinct(statuses).into_iter().map(change).collect()
}

/// Compares the numbers of runs that ended early. If only the second report has any, that is a
/// regression.
fn early_ends(pair: [&Series; 2]) -> Option<Change> {
    let has_ended = |run: &&&Run| run.error.is_some();
    let counts = pair.map(|series| series.runs.iter().filter(has_ended).count());
    let verdict = match counts {
        [0, 0] => return None,
        [0, _] => Verdict::Regression,
        [_, 0] => Verdict::Improvement,
        _ => Verdict::Open(Reason::Other("in both reports")),
    };
    Some(count("runs that ended early".to_owned(), counts.map(|it| it as f64), "", verdict))
}

fn count(label: String, values: [f64; 2], basis: &str, verdict: Verdict) -> Change {
    Change {
        label,
        is_main: true,
        unit: String::new(),
        better: Better::Lower,
        values: values.map(Some),
        interval: None,
        basis: basis.to_owned(),
        verdict,
    }
}
