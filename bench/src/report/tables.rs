//! The content of the tables, which is the same in the terminal, in Markdown and in HTML.

use std::collections::BTreeMap;
use std::ops::Range;

use super::document::{Document, Run};
use super::model::Step;
use super::names::Names;
use super::rounds::{self, Cell, ERRORS, Outcome, Row, Series, Spread, distinct};
use super::text::{self, MICROSECONDS, NONE};

/// The number of loads that a summary shows on each side of the result of a search.
const NEAR_STEPS_MAX: usize = 3;
/// The server's stages describe a run's requests if at most one in so many is another's.
const OTHER_REQUESTS_ONE_IN: u64 = 20;

/// A table of unescaped text.
pub struct Table {
    pub title: String,
    pub header: Vec<String>,
    pub rows: Vec<Vec<String>>,
    /// The columns that are aligned to the right.
    pub numeric: Range<usize>,
    /// What a comparison in a cell means, by its row and column.
    pub outcomes: BTreeMap<(usize, usize), Outcome>,
}

impl Table {
    /// Returns a table without rows.
    pub fn new(title: &str, header: &[&str], numeric: Range<usize>) -> Table {
        let header = header.iter().map(|name| (*name).to_owned()).collect();
        Table {
            title: title.to_owned(),
            header,
            rows: Vec::new(),
            numeric,
            outcomes: BTreeMap::new(),
        }
    }

    /// Sets the rows.
    pub fn with(self, rows: impl IntoIterator<Item = Vec<String>>) -> Table {
        Table { rows: rows.into_iter().collect(), ..self }
    }

    /// Adds a row, whose last cell is a comparison with this outcome.
    pub fn push(&mut self, row: Vec<String>, outcome: Option<Outcome>) {
        self.outcomes.extend(outcome.map(|it| ((self.rows.len(), row.len() - 1), it)));
        self.rows.push(row);
    }

    /// Removes the columns that have no value in any row.
    pub fn without_empty_columns(mut self) -> Table {
        for column in (0..self.header.len()).rev() {
            if self.rows.iter().all(|row| row[column] == NONE) {
                self.header.remove(column);
                self.rows.iter_mut().for_each(|row| drop(row.remove(column)));
                self.numeric.start -= usize::from(column < self.numeric.start);
                self.numeric.end -= usize::from(column < self.numeric.end);
                let moved = |((row, at), it)| ((row, at - usize::from(column < at)), it);
                self.outcomes = self.outcomes.into_iter().map(moved).collect();
            }
        }
        self
    }
}

/// Returns the tables of one run.
pub fn of_run(run: &Run) -> [Table; 3] {
    [operations(run), figures(run), steps("Steps of the search", run.steps.iter())]
}

/// Returns the count, rate and latencies of each operation of a run.
fn operations(run: &Run) -> Table {
    let header = ["operation", "count", "rate", "p50", "p90", "p99", "p99.9", "max", "errors"];
    let title = if run.steps.is_empty() { "Operations" } else { "Operations in the best step" };
    Table::new(title, &header, 1..9).with(run.operations.iter().map(|operation| {
        let rate = text::optional(operation.requests_per_second, "/s");
        let mut row = vec![operation.name.clone(), operation.requests.to_string(), rate];
        row.extend(operation.latency_us.named().map(|(_, us)| text::optional(us, MICROSECONDS)));
        row.push(operation.errors.to_string());
        row
    }))
}

/// Returns the single values of a run.
fn figures(run: &Run) -> Table {
    Table::new("Figures", &["figure", "value"], 1..2).with(run.figures.iter().map(|figure| {
        let (name, unit) = text::with_time_unit(&figure.name, &figure.unit);
        vec![name, text::quantity(figure.value, unit)]
    }))
}

/// Returns the last trial of each of the loads that are nearest to the result of a search.
pub fn deciding_steps(run: &Run) -> Table {
    let last: BTreeMap<u64, &Step> = run.steps.iter().map(|step| (step.offered, step)).collect();
    let sorted: Vec<&Step> = last.into_values().collect();
    let best = sorted.iter().rposition(|step| step.missed.is_none()).unwrap_or(0);
    let near = sorted.into_iter().skip(best.saturating_sub(NEAR_STEPS_MAX));
    steps("The loads nearest to the result, in their last trial", near.take(2 * NEAR_STEPS_MAX + 1))
}

/// Returns steps of a search.
fn steps<'a>(title: &str, steps: impl Iterator<Item = &'a Step>) -> Table {
    let header = ["offered", "achieved", "p50", "p99", "result"];
    Table::new(title, &header, 0..4).with(steps.map(|step| {
        let latency =
            |us: u64| text::optional((step.per_second > 0.0).then_some(us as f64), MICROSECONDS);
        vec![
            format!("{} {}", step.offered, step.unit),
            text::quantity(step.per_second, "/s"),
            latency(step.p50_us),
            latency(step.p99_us),
            step.missed.as_ref().map_or("held".to_owned(), |reason| format!("missed: {reason}")),
        ]
    }))
}

/// Returns the name of each stage with the medians of its mean and its p99 over the rounds.
pub fn stage_medians<'a>(series: &Series<'a>) -> Vec<(&'a str, f64, f64)> {
    let runs = series.best_available();
    let all = || runs.iter().flat_map(|run| &run.stages);
    let medians = |name: &'a str| {
        let named = || all().filter(|stage| stage.name == name);
        let mean = Spread::of(named().map(|stage| stage.mean_us))?;
        Some((name, mean.median, Spread::of(named().map(|stage| stage.p99_us))?.median))
    };
    distinct(all().map(|stage| stage.name.as_str())).into_iter().filter_map(medians).collect()
}

/// Returns the median over the rounds of what the client's mean latency has beyond the server's
/// stages. There is none unless the stages have counted the same requests as the client.
pub fn outside_the_server(series: &Series) -> Option<f64> {
    let outside = |run: &Run| {
        let [operation] = &run.operations[..] else { return None };
        let difference = run.stages.first()?.count.abs_diff(operation.requests);
        let inside: f64 = run.stages.iter().map(|stage| stage.mean_us).sum();
        let outside = operation.latency_us.mean? - inside;
        (difference <= operation.requests / OTHER_REQUESTS_ONE_IN && outside > 0.0)
            .then_some(outside)
    };
    Spread::of(series.best_available().into_iter().filter_map(outside)).map(|it| it.median)
}

/// Returns the time that requests spent in each stage of a server.
pub fn stages(series: &Series, names: &Names) -> Table {
    let medians = stage_medians(series);
    let total: f64 = medians.iter().map(|(_, mean, _)| mean).sum();
    let title = format!("Stages of a request in {}", names.of(series.server));
    let row = |(name, mean, p99): (&str, f64, f64)| {
        let share = text::optional((total > 0.0).then(|| (100.0 * mean / total).round()), "%");
        // Interpolating in the first bucket gives a time even to a stage that took none.
        let p99 = if mean > 0.0 { p99 } else { 0.0 };
        vec![name.to_owned(), text::latency(mean), share, text::latency(p99)]
    };
    let outside = outside_the_server(series)
        .map(|us| ["outside the server", &text::latency(us), NONE, NONE].map(Into::into).into());
    let rows = medians.into_iter().map(row).chain(outside);
    Table::new(&title, &["stage", "mean", "share", "p99"], 1..4).with(rows)
}

/// Returns the failures of each server in all its rounds, by operation and status.
pub fn errors(document: &Document, names: &Names) -> Table {
    let mut totals = BTreeMap::new();
    for run in &document.runs {
        for operation in &run.operations {
            for (status, failures) in &operation.errors_by_status {
                let key = (&run.server, &operation.name, status);
                let (count, _) = totals.entry(key).or_insert((0_u64, &failures.message));
                *count = count.saturating_add(failures.count);
            }
        }
    }
    let rows = totals.into_iter().map(|((server, operation, status), (count, message))| {
        let server = if names.all().len() > 1 { names.of(server) } else { NONE.to_owned() };
        vec![server, operation.clone(), status.clone(), count.to_string(), message.clone()]
    });
    let header = ["server", "operation", "status", "count", "first message"];
    Table::new("Errors", &header, 3..4).with(rows).without_empty_columns()
}

/// Returns one row per server with the headline measure of a workload, each below its baseline.
pub fn headline(title: &str, all: &[Series], rows: &[&Row], names: &Names) -> Table {
    let leading = rounds::leading(all, rows);
    let [first, second] = [0, 1].map(|index| leading.get(index).copied());
    let [a, b] = [first, second].map(|it| it.map(|row| row.measure.label()).unwrap_or_default());
    let against = format!("{a} against the baseline");
    let mut table = Table::new(title, &["server", &a, &b, &against], 1..3);
    let mut groups = rounds::side_by_side(all);
    groups.sort_by_key(|group| all.iter().position(|series| series.server == group[0]));
    for (index, group) in groups.iter().enumerate() {
        let has_new_baseline = index == 0 || groups[index - 1][0] != group[0];
        for (place, server) in group.iter().enumerate().skip(usize::from(!has_new_baseline)) {
            let compared = first.and_then(|row| Some((row, row.cell(server)?)));
            let (difference, outcome) = match compared {
                _ if place + 1 < group.len() => ("(baseline)".to_owned(), None),
                Some((row, cell)) => (difference(row, cell), row.outcome(cell)),
                None => (NONE.to_owned(), None),
            };
            let result = first.map_or("", |row| qualifier(all, row, server)).to_owned()
                + &median(first, server);
            table.push(vec![names.of(server), result, median(second, server), difference], outcome);
        }
    }
    table.without_empty_columns()
}

/// Returns the medians of a baseline and a server with their difference, or those of one server
/// with their ranges.
pub fn comparison(
    title: &str,
    all: &[Series],
    rows: &[&Row],
    servers: &[&str],
    names: &Names,
) -> Table {
    let rows = rows.iter().filter(|row| servers.iter().any(|server| row.cell(server).is_some()));
    let [baseline, server] = *servers else {
        let server = servers.first().unwrap_or(&"");
        let value = |row: &Row| {
            let spread = row.cell(server).map(|cell| cell.value);
            qualifier(all, row, server).to_owned() + &with_range(spread, row.measure.shown_unit())
        };
        let table = Table::new(title, &["measure", &names.of(server)], 1..2);
        return table.with(rows.map(|row| vec![row.measure.label(), value(row)]));
    };
    let [first, second] = [baseline, server].map(|name| names.of(name));
    let header = ["measure", &first, &second, &format!("{second} against {first}")];
    let mut table = Table::new(title, &header, 1..3);
    for row in rows {
        let [a, b] = [baseline, server]
            .map(|name| qualifier(all, row, name).to_owned() + &median(Some(row), name));
        let cell = row.cell(server);
        let difference = cell.map_or(NONE.to_owned(), |cell| difference(row, cell));
        table
            .push(vec![row.measure.label(), a, b, difference], cell.and_then(|it| row.outcome(it)));
    }
    table.without_empty_columns()
}

/// Returns the ratio of a cell in words, such as "3.3 times lower (3.1 to 3.6)".
pub fn difference(row: &Row, cell: &Cell) -> String {
    match row.outcome(cell).zip(cell.ratio) {
        None => NONE.to_owned(),
        Some((Outcome::Noise, ratio)) if ratio.count > 1 => "within the noise".to_owned(),
        Some((_, ratio)) => text::ratio_with_range(ratio),
    }
}

/// Returns Ringbolt's results that are text.
pub fn notes(title: &str, notes: &[(String, String)]) -> Table {
    let rows = notes.iter().map(|(measure, text)| vec![measure.clone(), text.clone()]);
    Table::new(title, &["measure", "Ringbolt"], 0..0).with(rows)
}

/// Returns the targets of Ringbolt.
pub fn targets(document: &Document) -> Table {
    let mut table = Table::new("Targets", &["measure", "Ringbolt", "target", "result"], 0..0);
    for target in &document.targets {
        let (word, outcome) =
            if target.is_met { ("met", Outcome::Win) } else { ("NOT MET", Outcome::Loss) };
        let cells = [&target.measure, &target.result, &target.bound, word];
        table.push(cells.map(str::to_owned).into(), Some(outcome));
    }
    table
}

/// Returns the rows of a workload that a comparison shows. The files have all.
pub fn shown_rows<'a>(document: &'a Document, workload: &str) -> Vec<&'a Row> {
    let runs = || document.runs.iter().filter(|run| run.workload == workload);
    // With fewer samples a percentile is merely the maximum.
    let has_samples = |operation: &String, count: u64| {
        runs()
            .flat_map(|run| &run.operations)
            .any(|it| it.name == *operation && it.requests >= count)
    };
    let is_shown = |row: &&Row| match (&row.measure.operation, row.measure.name.as_str()) {
        (Some(operation), "p99") => has_samples(operation, rounds::P99_SAMPLES_MIN),
        (Some(operation), "p99.9") => has_samples(operation, 1000),
        (Some(_), "p90" | "max") => false,
        (Some(_), ERRORS) => row.servers.iter().any(|cell| cell.value.highest > 0.0),
        _ => true,
    };
    document
        .summary
        .iter()
        .filter(|row| row.measure.workload == workload)
        .filter(is_shown)
        .collect()
}

/// Returns the raw latencies of the machine.
pub fn probes(document: &Document) -> Table {
    let rows = document.probes.iter().map(|probe| {
        let [p50, p99] = [probe.p50_us, probe.p99_us].map(|it| with_range(it, MICROSECONDS));
        vec![probe.name.clone(), p50, p99, probe.latency_us.len().to_string()]
    });
    let title = "Raw probes, without a server: median (lowest to highest)";
    Table::new(title, &["probe", "p50", "p99", "measurements"], 1..4).with(rows)
}

/// Returns the parameters of a workload. One that differs between servers has a row for each.
pub fn parameters(all: &[Series], names: &Names) -> Table {
    let title = format!("Parameters of {}", all.first().map_or("", |series| series.workload));
    let mut table = Table::new(&title, &["parameter", "value", "server"], 0..0);
    for name in distinct(all.iter().flat_map(Series::parameter_names)) {
        let is_common = distinct(all.iter().map(|series| series.parameter(name))).len() == 1;
        for series in &all[..if is_common { 1 } else { all.len() }] {
            let value = series.parameter(name).unwrap_or_else(|| NONE.to_owned());
            let server = if is_common { NONE.to_owned() } else { names.of(series.server) };
            table.rows.push(vec![name.to_owned(), value, server]);
        }
    }
    table.without_empty_columns()
}

/// Names a run among the others, or returns `None` if it is the only one.
pub fn run_name(document: &Document, run: &Run) -> Option<String> {
    let mut name = Names::new(&document.runs).of(&run.server);
    if document.runs.iter().any(|other| other.workload != run.workload) {
        name += &format!(", {}", run.workload);
    }
    if document.runs.iter().any(|other| other.round != run.round) {
        name += &format!(", round {}", run.round);
    }
    document.only_run().is_none().then_some(name)
}

/// Returns "at least " if the row is the result of a search that did not find the server's limit.
fn qualifier(all: &[Series], row: &Row, server: &str) -> &'static str {
    let is_result = |run: &&Run| run.figures.first().is_some_and(|it| it.name == row.measure.name);
    let series = all.iter().find(|it| it.server == server && it.runs.iter().any(is_result));
    series.map_or("", Series::qualifier)
}

fn median(row: Option<&Row>, server: &str) -> String {
    let value = row.and_then(|row| Some(row.cell(server)?.value.median));
    text::optional(value, row.map_or("", |row| row.measure.shown_unit()))
}

fn with_range(spread: Option<Spread>, unit: &str) -> String {
    let median = text::optional(spread.map(|spread| spread.median), unit);
    let Some(spread) = spread else { return median };
    let [lowest, highest] = [spread.lowest, spread.highest].map(|it| text::quantity(it, unit));
    if lowest == highest { median } else { format!("{median} ({lowest} to {highest})") }
}
