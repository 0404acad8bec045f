//! The content of the tables, which is the same in the terminal and in HTML.

use std::ops::Range;

use super::document::{Document, Run};
use super::model::Better;
use super::rounds::{self, Cell, ERRORS, Row, Series, Spread, distinct};
use super::text::{self, MICROSECONDS, NONE};

/// More servers than this continue in another table.
const SERVER_COLUMNS_MAX: usize = 5;

/// A table of unescaped text.
pub struct Table {
    pub title: String,
    pub header: Vec<String>,
    pub rows: Vec<Vec<String>>,
    /// The columns that are aligned to the right.
    pub numeric: Range<usize>,
}

impl Table {
    /// Returns a table without rows.
    pub fn new(title: &str, header: &[&str], numeric: Range<usize>) -> Table {
        let header = header.iter().map(|name| (*name).to_owned()).collect();
        Table { title: title.to_owned(), header, rows: Vec::new(), numeric }
    }

    /// Sets the rows.
    pub fn with(self, rows: impl IntoIterator<Item = Vec<String>>) -> Table {
        Table { rows: rows.into_iter().collect(), ..self }
    }

    /// Removes the columns that have no value in any row.
    fn without_empty_columns(mut self) -> Table {
        for column in (0..self.header.len()).rev() {
            if self.rows.iter().all(|row| row[column] == NONE) {
                self.header.remove(column);
                self.rows.iter_mut().for_each(|row| drop(row.remove(column)));
                self.numeric.start -= usize::from(column < self.numeric.start);
                self.numeric.end -= usize::from(column < self.numeric.end);
            }
        }
        self
    }
}

/// Returns the tables of one run. The result of a search is its first figure.
pub fn of_run(run: &Run) -> [Table; 3] {
    if run.steps.is_empty() {
        [operations(run), figures(run), steps(run)]
    } else {
        [figures(run), operations(run), steps(run)]
    }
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
    let rows = run.figures.iter();
    Table::new("Figures", &["figure", "value"], 1..2)
        .with(rows.map(|it| vec![it.name.clone(), text::quantity(it.value, &it.unit)]))
}

/// Returns the steps of a search.
fn steps(run: &Run) -> Table {
    let header = ["offered", "achieved", "p50", "p99", "result"];
    Table::new("Steps of the search", &header, 0..4).with(run.steps.iter().map(|step| {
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

/// Returns the time that requests spent in each stage of a server.
pub fn stages(series: &Series) -> Table {
    let medians = stage_medians(series);
    let total: f64 = medians.iter().map(|(_, mean, _)| mean).sum();
    let title = format!("Stages of a request in {}", series.server);
    let row = |(name, mean, p99): (&str, f64, f64)| {
        let share = text::optional((total > 0.0).then(|| (100.0 * mean / total).round()), "%");
        // Interpolating in the first bucket gives a time even to a stage that took none.
        let p99 = if mean > 0.0 { p99 } else { 0.0 };
        vec![name.to_owned(), text::latency(mean), share, text::latency(p99)]
    };
    Table::new(&title, &["stage", "mean", "share", "p99"], 1..4).with(medians.into_iter().map(row))
}

/// Returns the failures of all runs, by status.
pub fn errors(document: &Document) -> Table {
    let header = ["run", "operation", "status", "count", "first message"];
    let mut table = Table::new("Errors", &header, 3..4);
    for run in &document.runs {
        for operation in &run.operations {
            table.rows.extend(operation.errors_by_status.iter().map(|(status, failures)| {
                let run = run_name(document, run).unwrap_or_else(|| NONE.to_owned());
                let (count, message) = (failures.count.to_string(), failures.message.clone());
                vec![run, operation.name.clone(), status.clone(), count, message]
            }));
        }
    }
    table.without_empty_columns()
}

/// Returns one row per server with the headline measure of a workload. `all` are its series.
pub fn headline(all: &[Series], rows: &[&Row]) -> Table {
    let leading = rounds::leading(all, rows);
    let [first, second, third] = [0, 1, 2].map(|index| leading.get(index).copied());
    let [a, b, c] =
        [first, second, third].map(|it| it.map(|row| row.measure.label()).unwrap_or_default());
    let ratio_name = format!("ratio of {}", first.map_or("", |row| &row.measure.name));
    let header = ["server", &a, &b, &c, "errors", &ratio_name, "baseline", "complete rounds"];
    let row = |series: &Series| {
        let cell = first.and_then(|row| row.cell(series.server));
        let unit = first.map_or("", |row| row.measure.unit.as_str());
        let operations = series.runs.iter().filter_map(|run| run.operations.first());
        let errors: u64 = operations.map(|operation| operation.errors).sum();
        let baseline = cell.filter(|cell| cell.ratio.is_some()).and_then(|it| it.baseline.clone());
        vec![
            series.server.to_owned(),
            series.qualifier().to_owned() + &with_range(cell.map(|cell| cell.value), unit),
            median(second, series.server),
            median(third, series.server),
            errors.to_string(),
            ratio(cell),
            baseline.unwrap_or_else(|| NONE.to_owned()),
            format!("{} of {}", series.complete().len(), series.runs.len()),
        ]
    };
    let workload = all.first().map_or("", |series| series.workload);
    let title = match all.iter().any(|series| series.runs.len() > 1) {
        true => format!("{workload}: median (lowest to highest) of the complete rounds"),
        false => format!("{workload}: one round, so the spread is unknown"),
    };
    Table::new(&title, &header, 1..6).with(all.iter().map(row)).without_empty_columns()
}

/// Returns the medians of the measures, with a column per server.
pub fn medians(title: &str, rows: &[&Row]) -> Vec<Table> {
    let columns = distinct(rows.iter().flat_map(|row| &row.servers).map(|it| it.server.as_str()));
    let columns: Vec<_> = columns.into_iter().map(|name| (name, name.to_owned())).collect();
    by_server(title, rows, &columns, |row, server| median(Some(row), server))
}

/// Returns the ratios of the measures, with a column per server that has a baseline.
pub fn ratios(rows: &[&Row]) -> Vec<Table> {
    let is_compared = |row: &&Row| {
        row.measure.better != Better::Neither && row.servers.iter().any(|it| it.ratio.is_some())
    };
    let rows: Vec<&Row> = rows.iter().copied().filter(is_compared).collect();
    let cells = rows.iter().flat_map(|row| &row.servers).filter(|cell| cell.ratio.is_some());
    let columns = distinct(cells.filter_map(|cell| {
        Some((cell.server.as_str(), format!("{} ÷ {}", cell.server, cell.baseline.as_ref()?)))
    }));
    let title = "Ratios, paired by round: median (lowest to highest)";
    by_server(title, &rows, &columns, |row, server| ratio(row.cell(server)))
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

/// Returns what a reader must know to compare the results of searches.
pub fn search_note(all: &[Series]) -> Option<&'static str> {
    all.iter().find(|series| series.is_search()).map(|series| match series.workload {
        "kube" if series.parameter("sustain").is_none() => {
            "The result is the traffic of that many nodes, with the stored pods and the compaction \
             interval of the parameters. A real cluster stores more. Operations and resources \
             belong to each server's own search, so their loads differ."
        }
        _ => "Operations and resources belong to each server's own search, so their loads differ.",
    })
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

/// Returns the version and the measured time of each server.
pub fn servers(document: &Document) -> Table {
    let row = |server: &String| {
        let runs = || document.runs.iter().filter(|run| run.server == *server);
        let version = runs().find_map(|run| run.version.clone());
        let seconds = text::duration(runs().map(|run| run.seconds).sum());
        vec![server.clone(), version.unwrap_or_else(|| NONE.to_owned()), seconds]
    };
    let rows = distinct(document.runs.iter().map(|run| &run.server)).into_iter().map(row);
    Table::new("Servers", &["server", "reported version", "measured time"], 2..3).with(rows)
}

/// Returns the parameters of a workload. One that differs between servers has a row for each.
pub fn parameters(all: &[Series]) -> Table {
    let title = format!("Parameters of {}", all.first().map_or("", |series| series.workload));
    let mut table = Table::new(&title, &["parameter", "value", "server"], 0..0);
    for name in distinct(all.iter().flat_map(Series::parameter_names)) {
        let is_common = distinct(all.iter().map(|series| series.parameter(name))).len() == 1;
        for series in &all[..if is_common { 1 } else { all.len() }] {
            let value = series.parameter(name).unwrap_or_else(|| NONE.to_owned());
            let server = if is_common { NONE } else { series.server };
            table.rows.push(vec![name.to_owned(), value, server.to_owned()]);
        }
    }
    table.without_empty_columns()
}

/// Returns a line for each run that ended early.
pub fn early_ends(document: &Document) -> Vec<String> {
    let line = |run: &Run| {
        let name = run_name(document, run).unwrap_or_else(|| "the run".to_owned());
        let time = match run.seconds > 0.0 {
            true => format!(", after {}", text::duration(run.seconds)),
            false => String::new(),
        };
        Some(format!("{name} ended early{time}: {}", run.error.as_ref()?))
    };
    document.runs.iter().filter_map(line).collect()
}

/// Returns the warnings of the report and of its runs.
pub fn warnings(document: &Document) -> Vec<String> {
    let of_runs = document.runs.iter().flat_map(|run| {
        let name = run_name(document, run).map_or_else(String::new, |name| name + ": ");
        run.warnings.iter().map(move |warning| format!("{name}{warning}"))
    });
    distinct(document.report_warnings.iter().cloned().chain(of_runs))
}

/// Names a run among the others, or returns `None` if it is the only one.
pub fn run_name(document: &Document, run: &Run) -> Option<String> {
    let mut name = run.server.clone();
    if document.runs.iter().any(|other| other.workload != run.workload) {
        name += &format!(", {}", run.workload);
    }
    if document.runs.iter().any(|other| other.round != run.round) {
        name += &format!(", round {}", run.round);
    }
    document.only_run().is_none().then_some(name)
}

/// `columns` has the name and the heading of each server.
fn by_server(
    title: &str,
    rows: &[&Row],
    columns: &[(&str, String)],
    cell: fn(&Row, &str) -> String,
) -> Vec<Table> {
    let table = |columns: &[(&str, String)]| {
        let mut header = vec!["measure"];
        header.extend(columns.iter().map(|(_, heading)| heading.as_str()));
        Table::new(title, &header, 1..header.len()).with(rows.iter().map(|row| {
            let cells = columns.iter().map(|(server, _)| cell(row, server));
            std::iter::once(row.measure.label()).chain(cells).collect()
        }))
    };
    let table_count = columns.len().div_ceil(SERVER_COLUMNS_MAX).max(1);
    columns.chunks(columns.len().div_ceil(table_count).max(1)).map(table).collect()
}

fn median(row: Option<&Row>, server: &str) -> String {
    let value = row.and_then(|row| Some(row.cell(server)?.value.median));
    text::optional(value, row.map_or("", |row| &row.measure.unit))
}

fn with_range(spread: Option<Spread>, unit: &str) -> String {
    let median = text::optional(spread.map(|spread| spread.median), unit);
    let Some(spread) = spread.filter(|spread| spread.count > 1) else { return median };
    let end = if unit == MICROSECONDS { text::latency } else { text::number };
    format!("{median} ({} to {})", end(spread.lowest), end(spread.highest))
}

fn ratio(cell: Option<&Cell>) -> String {
    let Some(ratio) = cell.and_then(|cell| cell.ratio) else { return NONE.to_owned() };
    let [median, lowest, highest] =
        [ratio.median, ratio.lowest, ratio.highest].map(text::significant);
    match ratio.count {
        1 => format!("{median} (one round)"),
        _ => format!("{median} ({lowest} to {highest})"),
    }
}
