//! Combines the rounds of each server: medians, ratios to the baseline, and merged histograms.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::document::{Operation, Run};
use super::model::{BUSIEST, Better, PEAK_RSS, SERVER_CPU};
use super::noise;
use super::text::{self, FACTOR_MIN, MICROSECONDS};

/// The name of the measure that is an operation's successes per second.
pub const RATE: &str = "rate";
/// The name of the measure that is an operation's failures.
pub const ERRORS: &str = "errors";

/// The parameters that a run has only under a *set load*: one that does not depend on the server's
/// speed.
pub const LOAD_PARAMETERS: [&str; 3] = ["rate", "nodes", "speed"];

/// The fewest requests of a run whose p99 is shown.
pub const P99_SAMPLES_MIN: u64 = 100;

/// The number of operations that a summary shows.
const MAIN_OPERATIONS_MAX: usize = 3;
/// A report that has only figures and no operations shows all of its figures by default if there
/// are at most this many.
const FIGURES_MAX: usize = 20;

/// The median and the range of some values.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Spread {
    /// The middle value.
    pub median: f64,
    /// The lowest value.
    pub lowest: f64,
    /// The highest value.
    pub highest: f64,
    /// The number of values.
    pub count: usize,
}

/// One quantity that a workload reports.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Measure {
    pub workload: String,
    /// `None` for a figure of the whole run.
    pub operation: Option<String>,
    #[serde(rename = "measure")]
    pub name: String,
    pub unit: String,
    pub better: Better,
}

/// One measure on all servers.
#[derive(Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub measure: Measure,
    /// The servers that have a value from a complete run.
    pub servers: Vec<Cell>,
}

/// One measure on one server, over its complete runs.
#[derive(Serialize)]
pub struct Cell {
    /// The server's name in the report.
    pub server: String,
    /// The values of its rounds.
    #[serde(flatten)]
    pub value: Spread,
    /// The server that it is compared with.
    pub baseline: Option<String>,
    /// This server ÷ the baseline, over the rounds that both completed.
    pub ratio: Option<Spread>,
    /// True if the ratio could differ from 1 by chance. `None` unless two rounds have a ratio.
    pub is_within_noise: Option<bool>,
    /// The probability on which that rests.
    #[serde(skip)]
    pub chance: Option<f64>,
}

/// How a server compares with its baseline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Win,
    Loss,
    /// The difference is within the noise of the rounds, or the values are about the same.
    Noise,
}

/// The runs of one workload on one server. There is at least one.
pub struct Series<'a> {
    pub server: &'a str,
    pub workload: &'a str,
    pub runs: Vec<&'a Run>,
}

impl Spread {
    /// Returns the spread of the finite values, or `None` if there is none.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Option<Spread> {
        Spread::with_middle(values, f64::midpoint)
    }

    /// Like [`Spread::of`], but the median of an even number is geometric: of 1/2 and 2 it is 1.
    fn of_ratios(ratios: impl IntoIterator<Item = f64>) -> Option<Spread> {
        Spread::with_middle(ratios, |low, high| if low < high { (low * high).sqrt() } else { low })
    }

    fn with_middle(
        values: impl IntoIterator<Item = f64>,
        middle: fn(f64, f64) -> f64,
    ) -> Option<Spread> {
        let mut sorted: Vec<f64> = values.into_iter().filter(|value| value.is_finite()).collect();
        sorted.sort_by(f64::total_cmp);
        let (lowest, highest, count) = (*sorted.first()?, *sorted.last()?, sorted.len());
        let median = middle(sorted[(count - 1) / 2], sorted[count / 2]);
        Some(Spread { median, lowest, highest, count })
    }
}

impl Measure {
    /// Returns the name, after that of the operation.
    pub fn label(&self) -> String {
        match &self.operation {
            Some(operation) => format!("{operation}: {}", self.name),
            None => text::with_time_unit(&self.name, &self.unit).0,
        }
    }

    /// Returns the unit in which a reader sees the values.
    pub fn shown_unit(&self) -> &str {
        text::with_time_unit(&self.name, &self.unit).1
    }

    /// Returns false for a figure that says nothing about which server is better: the busiest
    /// thread, which limits only Ringbolt, and the quotient of two figures of the same server.
    pub fn is_comparable(&self) -> bool {
        let is_quotient = self.unit.is_empty() && self.name.contains('÷');
        !is_quotient && !self.name.contains(BUSIEST)
    }
}

impl Row {
    /// Returns the cell of a server.
    pub fn cell(&self, server: &str) -> Option<&Cell> {
        self.servers.iter().find(|cell| cell.server == server)
    }

    /// Judges the ratio of a cell. A single round cannot show noise, so only its direction counts.
    pub fn outcome(&self, cell: &Cell) -> Option<Outcome> {
        let ratio = cell.ratio.filter(|ratio| ratio.lowest > 0.0)?.median;
        match self.measure.better {
            Better::Neither => None,
            _ if cell.is_within_noise == Some(true) || ratio.max(1.0 / ratio) < FACTOR_MIN => {
                Some(Outcome::Noise)
            }
            better if (better == Better::Higher) == (ratio > 1.0) => Some(Outcome::Win),
            _ => Some(Outcome::Loss),
        }
    }
}

impl<'a> Series<'a> {
    /// Groups runs by workload and server, in the order in which each first ran.
    pub fn all(runs: &'a [Run]) -> Vec<Series<'a>> {
        let keys = distinct(runs.iter().map(|run| (run.server.as_str(), run.workload.as_str())));
        let series = |(server, workload)| {
            let runs = runs.iter().filter(|run| run.server == server && run.workload == workload);
            Series { server, workload, runs: runs.collect() }
        };
        keys.into_iter().map(series).collect()
    }

    /// Groups runs by workload, and those of each by server.
    pub fn by_workload(runs: &'a [Run]) -> Vec<Vec<Series<'a>>> {
        let of = |name| Series::all(runs).into_iter().filter(|it| it.workload == name).collect();
        distinct(runs.iter().map(|run| run.workload.as_str())).into_iter().map(of).collect()
    }

    /// Returns true if the runs search for the highest load.
    pub fn is_search(&self) -> bool {
        self.runs.iter().any(|run| !run.steps.is_empty())
    }

    /// Returns true if the load does not depend on the server's speed.
    pub fn has_set_load(&self) -> bool {
        !self.is_search() && self.parameter_names().any(|name| LOAD_PARAMETERS.contains(&name))
    }

    /// Describes the load of runs that are no search, as in "at 500/s" or "in a closed loop".
    pub fn load(&self) -> String {
        match LOAD_PARAMETERS.map(|name| self.parameter(name)) {
            [Some(rate), _, _] => format!("at {rate}/s"),
            [_, Some(nodes), _] => match self.parameter("get-rate") {
                Some(rate) => format!(
                    "with the traffic of {nodes} nodes on Kubernetes 1.38 and {rate} gets/s of an \
                     idle resource"
                ),
                None => format!("with the traffic of {nodes} nodes"),
            },
            [_, _, Some(speed)] => format!("at {speed} times the recorded speed"),
            _ => "in a closed loop".to_owned(),
        }
    }

    /// Returns the server that this one is compared with.
    pub fn baseline(&self) -> Option<&'a str> {
        self.runs.iter().find_map(|run| run.baseline.as_deref()).filter(|it| *it != self.server)
    }

    /// Returns the words that go before the result of a search.
    pub fn qualifier(&self) -> &'static str {
        let is_bound = |run: &&Run| run.figures.first().is_some_and(|it| it.is_lower_bound);
        if self.best_available().iter().any(is_bound) { "at least " } else { "" }
    }

    /// Returns the runs that did not end early.
    pub fn complete(&self) -> Vec<&'a Run> {
        self.runs.iter().copied().filter(|run| run.error.is_none()).collect()
    }

    /// Returns the complete runs or, if there is none, those that ended early.
    pub fn best_available(&self) -> Vec<&'a Run> {
        Some(self.complete()).filter(|runs| !runs.is_empty()).unwrap_or_else(|| self.runs.clone())
    }

    /// Returns the values that a parameter has in the runs, or `None` if no run has it.
    pub fn parameter(&self, name: &str) -> Option<String> {
        let values = distinct(self.runs.iter().filter_map(|run| run.parameters.get(name).cloned()));
        (!values.is_empty()).then(|| values.join(", "))
    }

    /// Returns the names of the parameters.
    pub fn parameter_names(&self) -> impl Iterator<Item = &'a str> {
        self.runs.iter().flat_map(|run| run.parameters.keys()).map(String::as_str)
    }

    /// Returns the names of the operations. The first is the headline.
    pub fn operation_names(&self) -> Vec<&'a str> {
        distinct(self.runs.iter().flat_map(|run| &run.operations).map(|each| each.name.as_str()))
    }

    /// Returns an operation in each of the best available runs.
    pub fn operations(&self, name: &str) -> Vec<&'a Operation> {
        let all = self.best_available().into_iter().flat_map(|run| &run.operations);
        all.filter(|operation| operation.name == name).collect()
    }

    /// Returns the latencies of an operation in the best available runs together.
    pub fn histogram(&self, name: &str) -> Option<Histogram<u64>> {
        let mut each = self.operations(name).into_iter().filter_map(|it| it.histogram.as_ref());
        let mut merged = each.next()?.clone();
        merged.auto(true);
        each.try_for_each(|histogram| merged.add(histogram)).ok()?;
        Some(merged)
    }
}

/// Returns false if the runs have only figures.
pub fn has_headline(all: &[Series]) -> bool {
    let mut runs = all.iter().flat_map(|series| &series.runs);
    runs.any(|run| !run.operations.is_empty() || !run.steps.is_empty())
}

/// Returns the rows that sum up a workload: its headline, and then two more of its first operation.
///
/// Under a set load every server that keeps up has the same rate, so the headline is the p99. A p99
/// of too few samples is merely the maximum, and is left out.
pub fn leading<'a>(all: &[Series], rows: &[&'a Row]) -> Vec<&'a Row> {
    let operation = rows.iter().find_map(|row| row.measure.operation.as_ref());
    let named = |name: &str| {
        let mut rows = rows.iter().filter(|row| row.measure.operation.as_ref() == operation);
        rows.find(|row| operation.is_some() && row.measure.name == name).copied()
    };
    let counts =
        all.iter().flat_map(Series::best_available).filter_map(|run| run.operations.first());
    let p99 = named("p99").filter(|_| counts.map(|it| it.requests).min() >= Some(P99_SAMPLES_MIN));
    let rows = match all.iter().any(Series::has_set_load) {
        true => [p99, named("p50"), rows.first().copied()],
        false => [rows.first().copied(), named("p50"), p99],
    };
    rows.into_iter().flatten().collect()
}

/// Returns the rows of a summary: the result of a search, all of the first operation, one latency
/// of each of the next operations, and the server's CPU time and memory.
pub fn main_rows<'a>(all: &[Series], rows: &[&'a Row]) -> Vec<&'a Row> {
    let operations = distinct(rows.iter().filter_map(|row| row.measure.operation.as_ref()));
    let has_p99 = |operation: &Option<String>| {
        rows.iter().any(|row| row.measure.operation == *operation && row.measure.name == "p99")
    };
    let is_main = |(index, row): &(usize, &&Row)| {
        let Measure { operation, name, .. } = &row.measure;
        match operations.iter().position(|it| Some(*it) == operation.as_ref()) {
            Some(0) => true,
            Some(1..MAIN_OPERATIONS_MAX) => name == if has_p99(operation) { "p99" } else { "p50" },
            Some(_) => false,
            None if *index == 0 => all.iter().any(Series::is_search),
            None => name == PEAK_RSS || name.starts_with(&format!("{SERVER_CPU} per ")),
        }
    };
    rows.iter().enumerate().filter(is_main).map(|(_, row)| *row).collect()
}

/// Returns the summary of a report that has only figures: all of them if they fit on a screen, and
/// otherwise the first figure of each measure.
pub fn main_figures<'a>(rows: &[&'a Row]) -> Vec<&'a Row> {
    let mut main = rows.to_vec();
    if main.len() > FIGURES_MAX {
        let measure = |row: &'a Row| row.measure.name.split(": ").next();
        // A figure that only one server has is no comparison.
        let is_compared = |row: &&Row| {
            row.measure.is_comparable() && row.servers.iter().any(|cell| cell.ratio.is_some())
        };
        if main.iter().any(is_compared) {
            main.retain(is_compared);
        }
        main.dedup_by_key(|row| measure(row));
    }
    main
}

/// Returns the servers that share a table: each one after its baseline, or alone if it has no part
/// in a comparison.
pub fn side_by_side<'a>(all: &[Series<'a>]) -> Vec<Vec<&'a str>> {
    let is_baseline = |server| all.iter().any(|other| other.baseline() == Some(server));
    let group = |series: &Series<'a>| match series.baseline() {
        Some(baseline) => Some(vec![baseline, series.server]),
        None => (!is_baseline(series.server)).then(|| vec![series.server]),
    };
    all.iter().filter_map(group).collect()
}

/// Returns the items without repetitions, in their order.
pub fn distinct<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut seen = Vec::new();
    for item in items {
        if !seen.contains(&item) {
            seen.push(item);
        }
    }
    seen
}

/// Returns the values of a run: the result of a search, the operations, and the other figures.
pub fn measures(run: &Run) -> Vec<(Measure, f64)> {
    let measure = |operation: Option<&String>, name: &str, unit: &str, better| Measure {
        workload: run.workload.clone(),
        operation: operation.cloned(),
        name: name.to_owned(),
        unit: unit.to_owned(),
        better,
    };
    let mut figures =
        run.figures.iter().map(|it| (measure(None, &it.name, &it.unit, it.better), it.value));
    let mut out = Vec::new();
    if !run.steps.is_empty() {
        out.extend(figures.next());
    }
    for operation in &run.operations {
        let mut add = |name, unit, better, value: Option<f64>| {
            let measure = measure(Some(&operation.name), name, unit, better);
            out.extend(value.map(|value| (measure, value)));
        };
        // Under a set load the rate is the client's choice, so it is neither better nor worse. A
        // server that falls behind shows in the latency.
        let is_set = run.steps.is_empty()
            && LOAD_PARAMETERS.iter().any(|it| run.parameters.contains_key(*it));
        add(
            RATE,
            "/s",
            if is_set { Better::Neither } else { Better::Higher },
            operation.requests_per_second,
        );
        for (name, us) in operation.latency_us.named() {
            add(name, MICROSECONDS, Better::Lower, us);
        }
        add(ERRORS, "", Better::Lower, Some(operation.errors as f64));
    }
    out.extend(figures);
    out
}

/// Returns the medians and ratios of every measure. Runs that ended early are left out.
pub fn summarize(runs: &[Run]) -> Vec<Row> {
    let complete = runs.iter().filter(|run| run.error.is_none());
    let samples: Vec<(&Run, Measure, f64)> = complete
        .flat_map(|run| measures(run).into_iter().map(move |(what, value)| (run, what, value)))
        .collect();
    let servers = distinct(runs.iter().map(|run| run.server.as_str()));
    let row = |measure: &Measure| {
        let matching = samples.iter().filter(|(_, what, _)| what == measure);
        let values: Vec<(&Run, f64)> = matching.map(|(run, _, value)| (*run, *value)).collect();
        let mut servers: Vec<Cell> = servers.iter().filter_map(|it| cell(it, &values)).collect();
        // The operations of two searches were measured at different loads, so they get no ratio.
        if measure.operation.is_some() && values.iter().any(|(run, _)| !run.steps.is_empty()) {
            for cell in &mut servers {
                cell.ratio = None;
                cell.is_within_noise = None;
                cell.chance = None;
            }
        }
        Row { measure: measure.clone(), servers }
    };
    distinct(samples.iter().map(|(_, measure, _)| measure)).into_iter().map(row).collect()
}

fn cell(server: &str, values: &[(&Run, f64)]) -> Option<Cell> {
    let own = || values.iter().filter(|(run, _)| run.server == server);
    let baseline = own().find_map(|(run, _)| run.baseline.clone()).filter(|name| name != server);
    let ratio = |(run, value): &(&Run, f64)| {
        let is_pair =
            |other: &Run| Some(&other.server) == baseline.as_ref() && other.round == run.round;
        Some(value / values.iter().find(|(other, _)| is_pair(other))?.1)
    };
    let ratios: Vec<f64> = own().filter_map(ratio).filter(|ratio| ratio.is_finite()).collect();
    let has_noise = ratios.len() > 1 && ratios.iter().all(|ratio| *ratio > 0.0);
    let chance = has_noise.then(|| noise::chance(&ratios));
    Some(Cell {
        is_within_noise: chance.map(|chance| chance > noise::CHANCE_MAX),
        chance,
        server: server.to_owned(),
        value: Spread::of(own().map(|(_, value)| *value))?,
        ratio: Spread::of_ratios(ratios),
        baseline,
    })
}
