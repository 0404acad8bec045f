//! The gate of `compare --strict`: decides whether a comparison passes, fails or is too noisy.
//!
//! Every further measure is another chance of a false alarm, so the gate judges only those that
//! sum up the workload.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use super::diff::judge::{self, Verdict};
use super::document::{Document, PERCENTILES, Run};
use super::model::Better;
use super::names::{Names, build};
use super::noise::Noise;
use super::rounds::{self, Measure, Outcome, RATE, Row, Series, Spread, distinct};
use super::tables::{self, Table};
use super::{jobs, text};
use crate::limits::{GATE_FAILING_ROUNDS_MIN, GATE_ROUNDS_DEFAULT, GATE_ROUNDS_MIN};

/// A pass must rule out a loss of this many times the threshold. To rule out the threshold itself,
/// the p99 of an unchanged server would need hundreds of rounds.
const RULED_OUT_THRESHOLDS: f64 = 5.0;
/// An excess recurs if this many rounds break a limit. A single stall can span two rounds.
const RECURRING_ROUNDS_MIN: usize = 3;
/// A round is a stall if it is this many times worse than the threshold allows.
const STALL_FACTOR: f64 = 5.0;
/// A server's stalls, less twice those of its baseline, put off a pass from the first number on and
/// fail from the second. If the machine stalls both alike, the chance to ever fail is below 1 %.
const EXCESS_STALLS: (usize, usize) = (2, 10);
/// The number of checks that the verdict spells out. The table has all.
const NAMED_CHECKS_MAX: usize = 2;
const FAILED_RUNS: &str = "failed runs";

/// What the servers must achieve.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Rule {
    /// The least loss against the baseline that counts as a regression.
    pub threshold_percent: f64,
    /// The limit of the p50.
    pub max_p50_us: Option<f64>,
    /// The limit of the p99.
    pub max_p99_us: Option<f64>,
    /// The limit of the successes per second.
    pub min_rate: Option<f64>,
}

/// A rule, and what it makes of a report. Only the rule is read back from a saved report.
#[derive(Serialize, Deserialize)]
pub struct Gate {
    pub rule: Rule,
    /// The worst result of any check.
    #[serde(skip_deserializing)]
    pub result: Decision,
    #[serde(skip_deserializing)]
    checks: Vec<Check>,
}

/// The result of a check or of the gate, from the best to the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Decision {
    /// No regression was found, and the limits were kept.
    Passed,
    /// More rounds are needed to tell.
    #[default]
    Undecided,
    /// There is a regression, a broken limit or a failed run.
    Failed,
}

/// One measure of one server, against its baseline or against a limit.
#[derive(Serialize)]
struct Check {
    server: String,
    /// `None` for a limit.
    baseline: Option<String>,
    measure: String,
    /// What was measured, in words.
    found: String,
    /// What the rule allows, in words.
    allowed: String,
    result: Decision,
}

impl Rule {
    /// Returns true if the rule can judge a server that has no baseline.
    pub fn has_limit(&self) -> bool {
        self.limits().next().is_some()
    }

    /// Returns each limit with the name of its measure.
    fn limits(&self) -> impl Iterator<Item = (&'static str, f64)> {
        let all = [("p50", self.max_p50_us), ("p99", self.max_p99_us), (RATE, self.min_rate)];
        all.into_iter().filter_map(|(name, limit)| Some((name, limit?)))
    }
}

impl Decision {
    /// Returns true if a gate may stop with this result after so many rounds.
    pub fn is_final(self, rounds: usize) -> bool {
        match self {
            Decision::Passed => rounds >= GATE_ROUNDS_MIN,
            Decision::Undecided => false,
            Decision::Failed => rounds >= GATE_FAILING_ROUNDS_MIN,
        }
    }
}

impl Gate {
    /// Returns a gate that has judged nothing yet.
    pub fn new(rule: Rule) -> Gate {
        Gate { rule, result: Decision::Undecided, checks: Vec::new() }
    }

    /// Judges a document that has its summary.
    pub fn judge(rule: Rule, document: &Document) -> Gate {
        let (all, names) = (Series::all(&document.runs), Names::new(&document.runs));
        let mut checks: Vec<Check> = all.iter().filter_map(failed_runs).collect();
        // The figures of a comparison with a failed run mean little, and it fails in any case.
        let is_intact = checks.is_empty();
        let rows = judged_rows(document, &all);
        for series in all.iter().filter(|_| is_intact) {
            let baseline = all.iter().find(|other| Some(other.server) == series.baseline());
            if let Some(baseline) = baseline {
                let check = |row: &&Row| regression(rule, [baseline, series], &row.measure, &names);
                checks.extend(rows.iter().map(check));
            }
            if is_limited(series, &all) {
                checks.extend(rule.limits().flat_map(|it| limits(document, series, it)));
            }
        }
        let result = checks.iter().map(|check| check.result).max().unwrap_or_default();
        Gate { rule, result, checks }
    }

    /// Returns the table of the checks.
    pub fn table(&self, names: &Names) -> Table {
        let header = ["server", "measure", "found", "allowed", "result"];
        let title = "Checks of --strict; a range is the 95 % confidence interval";
        let mut table = Table::new(title, &header, 0..0);
        let is_one_server = distinct(self.checks.iter().map(|check| &check.server)).len() == 1;
        for Check { server, measure, found, allowed, result, .. } in &self.checks {
            let (word, outcome) = match result {
                Decision::Passed => ("passed", Outcome::Win),
                Decision::Undecided => ("undecided", Outcome::Noise),
                Decision::Failed => ("FAILED", Outcome::Loss),
            };
            let server = if is_one_server { text::NONE.to_owned() } else { names.of(server) };
            table.push(
                [&server, measure, found, allowed, word].map(Into::into).into(),
                Some(outcome),
            );
        }
        table.without_empty_columns()
    }

    /// Returns the sentences of the verdict.
    pub fn verdict(&self, runs: &[Run], names: &Names) -> Vec<String> {
        let deciding: Vec<&Check> =
            self.checks.iter().filter(|check| check.result == self.result).collect();
        let mut clauses: Vec<String> =
            deciding.iter().take(NAMED_CHECKS_MAX).map(|check| check.clause(names)).collect();
        if let more @ 1.. = deciding.len() - clauses.len() {
            clauses.push(format!("the table has {more} more"));
        }
        let rounds = runs.iter().map(|run| run.round).max().unwrap_or(0);
        let (after, clauses) = (text::count(rounds, "round"), clauses.join("; "));
        match self.result {
            _ if deciding.is_empty() => Vec::new(),
            Decision::Passed => {
                vec![format!("The gate passed after {after}: {}", self.passed(names))]
            }
            Decision::Failed => vec![format!("The gate failed after {after}: {clauses}")],
            Decision::Undecided => vec![
                format!("The result is too noisy to judge after {after}: {clauses}"),
                format!(
                    "Stop other work on the machine, or allow more time with --rounds {}",
                    GATE_ROUNDS_DEFAULT.max(rounds.saturating_mul(2))
                ),
            ],
        }
    }

    fn passed(&self, names: &Names) -> String {
        let baselines = self.checks.iter().filter_map(|check| check.baseline.as_deref());
        let baselines = distinct(baselines.map(|name| names.of(name)));
        let regressions = (!baselines.is_empty()).then(|| {
            let (threshold, baselines) = (self.rule.threshold_percent, text::list(&baselines));
            format!("it found no regression of more than {threshold} % against {baselines}")
        });
        let limits = self.rule.has_limit().then(|| "every limit was kept".to_owned());
        regressions.into_iter().chain(limits).collect::<Vec<_>>().join(", and ")
    }
}

impl Check {
    fn clause(&self, names: &Names) -> String {
        let Check { measure, found, allowed, .. } = self;
        let server = names.of(&self.server);
        match measure.as_str() {
            FAILED_RUNS => format!("{found} runs on {server} failed"),
            _ => format!("\"{measure}\" of {server} is {found}, where {allowed} is allowed"),
        }
    }
}

/// Returns true if the limits apply to a server. They apply to every configuration of a build that
/// is on trial, but a change that brings a server within them must not fail for the old one.
fn is_limited(series: &Series, all: &[Series]) -> bool {
    let on_trial: Vec<&Series> = all.iter().filter(|it| it.baseline().is_some()).collect();
    on_trial.is_empty()
        || on_trial.iter().any(|it| build(it.server) == build(series.server))
            && on_trial.iter().all(|it| it.baseline() != Some(series.server))
}

/// Returns the measures that can be a regression: the p99 and the p50 under a set load, the rate of
/// a closed loop, the result of a search, or the p99 during each job of `tail`.
fn judged_rows<'a>(document: &'a Document, all: &[Series]) -> Vec<&'a Row> {
    let workload = all.first().map_or("", |series| series.workload);
    let rows = tables::shown_rows(document, workload);
    if workload == jobs::WORKLOAD {
        return jobs::main_rows(&rows);
    }
    let mut rows = rounds::leading(all, &rows);
    rows.retain(|row| row.measure.better != Better::Neither);
    if !all.iter().any(Series::has_set_load) {
        // Each server's latencies were measured at its own rate.
        rows.truncate(1);
    }
    rows
}

fn failed_runs(series: &Series) -> Option<Check> {
    let has_failed =
        |run: &&&Run| run.error.is_some() || run.operations.iter().any(|it| it.errors > 0);
    let count = series.runs.iter().filter(has_failed).count();
    (count > 0).then(|| Check {
        server: series.server.to_owned(),
        baseline: None,
        measure: FAILED_RUNS.to_owned(),
        found: format!("{count} of {}", series.runs.len()),
        allowed: "none".to_owned(),
        result: Decision::Failed,
    })
}

/// Fails by the rule of `diff`. It passes if the estimate is within the threshold, and the interval
/// is narrow enough to rule out a much larger loss. The interval leaves out the worst rounds, so
/// stalls are counted separately.
fn regression(rule: Rule, pair: [&Series; 2], measure: &Measure, names: &Names) -> Check {
    let threshold = rule.threshold_percent / 100.0;
    let change = judge::interleaved(pair, measure, threshold);
    let is_rise_bad = measure.better == Better::Lower;
    let (mut found, is_clear) = match (change.interval, change.verdict) {
        (Some((low, high)), _) => {
            let (estimate, worst) =
                ((low * high).sqrt(), if is_rise_bad { high } else { 1.0 / low });
            let loss = if is_rise_bad { estimate - 1.0 } else { 1.0 - estimate };
            let [estimate, low, high] = [estimate, low, high].map(text::change);
            let is_clear = loss <= threshold && worst <= 1.0 + RULED_OUT_THRESHOLDS * threshold;
            (format!("{estimate} ({low} to {high})"), is_clear)
        }
        (None, Verdict::Open(reason)) => (format!("not judged ({reason})"), false),
        (None, _) => {
            let [a, b] = change.values.map(|value| text::optional(value, &change.unit));
            (format!("{b} instead of {a}"), true)
        }
    };
    let stalls = |pair| {
        let ratios = judge::ratios(pair, measure).into_iter();
        ratios.filter(|ratio| *ratio > STALL_FACTOR * (1.0 + threshold)).count()
    };
    let (rises, falls) = (stalls(pair), stalls([pair[1], pair[0]]));
    let (own, other) = if is_rise_bad { (rises, falls) } else { (falls, rises) };
    let excess = own.saturating_sub(2 * other);
    if excess >= EXCESS_STALLS.0 && change.verdict != Verdict::Regression {
        found += &format!(" with stalls in {own} rounds against {other}");
    }
    let (sign, baseline) = (if is_rise_bad { '+' } else { '-' }, names.of(pair[0].server));
    Check {
        server: pair[1].server.to_owned(),
        baseline: Some(pair[0].server.to_owned()),
        measure: change.label,
        found,
        allowed: format!("{sign}{} % against {baseline}", rule.threshold_percent),
        result: match change.verdict {
            Verdict::Regression => Decision::Failed,
            _ if excess >= EXCESS_STALLS.1 => Decision::Failed,
            _ if is_clear && excess < EXCESS_STALLS.0 => Decision::Passed,
            _ => Decision::Undecided,
        },
    }
}

/// Checks a limit on the first operation, or on the quiet client's puts in each job of `tail`. A
/// limit on something that was not measured fails, so that it cannot be kept unnoticed.
fn limits(document: &Document, series: &Series, (name, limit): (&str, f64)) -> Vec<Check> {
    let (all, first): (Vec<&Row>, _) =
        (document.summary.iter().collect(), series.operation_names());
    let mut measures: Vec<&Measure> = all.iter().map(|row| &row.measure).collect();
    measures.retain(|it| it.name == name && it.operation.as_deref() == first.first().copied());
    if series.workload == jobs::WORKLOAD && name == "p99" {
        measures = jobs::main_rows(&all).iter().map(|row| &row.measure).collect();
    }
    let (is_floor, unit) = if name == RATE { (true, "/s") } else { (false, text::MICROSECONDS) };
    let side = if is_floor { "least" } else { "most" };
    let check = |measure: String, (found, result): (String, Decision)| Check {
        server: series.server.to_owned(),
        baseline: None,
        measure,
        found,
        allowed: format!("at {side} {}", text::quantity(limit, unit)),
        result,
    };
    let unmeasured = || ("not measured".to_owned(), Decision::Failed);
    if measures.is_empty() {
        return vec![check(name.to_owned(), unmeasured())];
    }
    let decide = |measure: &Measure| {
        let values = match judge::values(series, measure) {
            Ok(values) => values,
            Err(reason) => return (format!("not judged ({reason})"), Decision::Undecided),
        };
        let Some(spread) = Spread::of(values.clone()) else { return unmeasured() };
        let breaks = |value: f64| if is_floor { value < limit } else { value > limit };
        let broken = values.iter().filter(|value| breaks(**value)).count();
        let worse = if is_floor { f64::min } else { f64::max };
        // Without the single requests, only the worst round bounds all of them together.
        let overall = overall(series, measure).unwrap_or(worse(spread.lowest, spread.highest));
        let is_certain = broken == values.len()
            || broken >= RECURRING_ROUNDS_MIN && breaks(overall)
            || Noise::trimmed_interval(&values).is_some_and(|it| breaks(it.0) && breaks(it.1));
        let value = worse(spread.median, overall);
        let result = match breaks(value) {
            false => Decision::Passed,
            true if is_certain => Decision::Failed,
            true => Decision::Undecided,
        };
        let mut found = text::quantity(value, unit);
        if (1..values.len()).contains(&broken) {
            found += &format!(" (beyond the limit in {broken} of {} rounds)", values.len());
        }
        (found, result)
    };
    measures.into_iter().map(|measure| check(measure.label(), decide(measure))).collect()
}

/// Returns a percentile or the rate of an operation over the requests of all rounds together.
fn overall(series: &Series, measure: &Measure) -> Option<f64> {
    let merged = series.histogram(measure.operation.as_deref()?)?;
    let seconds: f64 = series.best_available().iter().map(|run| run.seconds).sum();
    Some(match PERCENTILES.iter().find(|(name, _)| *name == measure.name) {
        Some((_, quantile)) => merged.value_at_quantile(*quantile) as f64,
        None => merged.len() as f64 / seconds,
    })
}
