//! What a report shows, and in which part. The terminal, Markdown and HTML all render a [`Page`].

use super::document::{Document, Run};
use super::histogram::Chart;
use super::model::{BUSIEST_NOTE, TRANSPORT, paced_echo};
use super::names::Names;
use super::rounds::{self, Row, Series, Spread, distinct, has_headline};
use super::tables::{self, Table};
use super::{jobs, notices, setting, text};

/// The label of the servers' versions, which is the one fact that a summary shows.
pub const VERSION: &str = "Server version";

/// The number of servers that a title names.
const TITLE_NAMES_MAX: usize = 3;
/// The number of missed targets that a summary names.
const MISSED_TARGETS_MAX: usize = 4;

/// The content of a report, as unescaped text. No table is empty.
#[derive(Default)]
pub struct Page {
    pub title: String,
    /// The lines below the title.
    pub intro: Vec<String>,
    /// The versions, the command and the machine, each with a label.
    pub facts: Vec<(String, String)>,
    /// The tables that are always shown. With the rest of the summary, they fit on one screen.
    pub results: Vec<Table>,
    pub histogram: Option<Chart>,
    /// What a reader needs to understand the results.
    pub notes: Vec<String>,
    /// The tables of `--details`.
    pub details: Vec<Table>,
    pub warnings: Vec<String>,
    /// The runs that ended early. Each may have several lines.
    pub failures: Vec<String>,
    pub verdict: String,
}

impl Page {
    /// Lays out a report.
    pub fn of(document: &Document) -> Page {
        let names = Names::new(&document.runs);
        let mut page = Page {
            title: title(document, &names),
            intro: names.legend().to_vec(),
            facts: facts(document, &names),
            warnings: notices::warnings(document),
            failures: notices::early_ends(document),
            verdict: document.verdict.clone(),
            ..Page::default()
        };
        for all in Series::by_workload(&document.runs) {
            match document.only_run() {
                Some(run) if has_headline(&all) && run.workload != jobs::WORKLOAD => {
                    page.add_run(run, &all, &names);
                }
                _ => page.add_rounds(document, &all, &names),
            }
            page.histogram = page.histogram.or_else(|| Chart::new(&all, &names));
            page.notes.extend(search_note(&all).map(str::to_owned));
            page.details.extend(all.iter().map(|series| tables::stages(series, &names)));
            page.details.push(tables::parameters(&all, &names));
        }
        page.results.extend([
            tables::notes("Other results", &document.notes),
            tables::errors(document, &names),
        ]);
        page.results.extend(document.gate.as_ref().map(|gate| gate.table(&names)));
        page.notes.extend(missed_targets(document).into_iter().chain(floor_notes(document)));
        page.details.extend([tables::targets(document), tables::probes(document)]);
        let mut warnings = notices::repeated_warnings(document);
        warnings.extend(document.report_warnings.iter().find(|it| *it == BUSIEST_NOTE).cloned());
        let warnings = warnings.into_iter().map(|line| vec![line]);
        page.details.push(Table::new("Further warnings", &["warning"], 0..0).with(warnings));
        page.results.retain(|table| !table.rows.is_empty());
        page.details.retain(|table| !table.rows.is_empty());
        page
    }

    /// Adds the only run of a report. The steps are the result of a search.
    fn add_run(&mut self, run: &Run, all: &[Series], names: &Names) {
        let [operations, figures, steps] = tables::of_run(run);
        let title = format!("Results{}", conditions(all, names));
        if run.steps.is_empty() {
            self.results.push(Table { title, ..operations });
        } else {
            let deciding = tables::deciding_steps(run);
            let title = format!("{}, measured{}", deciding.title, setting::of(all, names));
            self.results.push(Table { title, ..deciding });
            self.details.extend([steps, operations]);
        }
        self.details.push(figures);
        let stage = |(name, mean, _): (&str, f64, f64)| format!("{name} {}", text::latency(mean));
        let stages = all.iter().flat_map(tables::stage_medians);
        let stages: Vec<String> = stages.filter(|(_, mean, _)| *mean > 0.0).map(stage).collect();
        if !stages.is_empty() {
            let outside = all.iter().find_map(tables::outside_the_server);
            let outside = outside.map(|us| format!("; outside it: {}", text::latency(us)));
            let (stages, outside) = (stages.join(", "), outside.unwrap_or_default());
            self.notes.push(format!("Mean time in the server: {stages}{outside}"));
        }
    }

    /// Adds a workload that ran on several servers or in several rounds, or has only figures.
    fn add_rounds(&mut self, document: &Document, all: &[Series], names: &Names) {
        let workload = all.first().map_or("", |series| series.workload);
        let rows = tables::shown_rows(document, workload);
        let compare = |title: &str, rows: &[&Row]| -> Vec<Table> {
            let groups = rounds::side_by_side(all).into_iter();
            groups.map(|servers| tables::comparison(title, all, rows, &servers, names)).collect()
        };
        let counts = || all.iter().map(|series| series.best_available().len());
        let title = match counts().min().zip(counts().max()) {
            None | Some((_, 1)) => "One round".to_owned(),
            Some((fewest, most)) if fewest < most => {
                format!("Medians of the {fewest} to {most} rounds that each server completed")
            }
            Some((_, count)) => format!("Medians of {}", text::count(count, "round")),
        } + &conditions(all, names);
        if workload == jobs::WORKLOAD {
            return self.add_jobs(all, names, compare(&title, &jobs::main_rows(&rows)));
        }
        let main = if has_headline(all) {
            rounds::main_rows(all, &rows)
        } else {
            rounds::main_figures(&rows)
        };
        if has_headline(all) && rounds::side_by_side(all).len() > 1 {
            self.results.push(tables::headline(&title, all, &rows, names));
        } else {
            self.results.extend(compare(&title, &main));
        }
        if has_headline(all) || main.len() < rows.len() {
            self.details.extend(compare("All measures", &rows));
        }
    }

    /// Adds the workload `tail`. `compared` has the servers side by side.
    fn add_jobs(&mut self, all: &[Series], names: &Names, compared: Vec<Table>) {
        let mut latencies = jobs::latencies(all, names);
        latencies.title += &format!(", measured{}", setting::of(all, names));
        // If a server has no complete run, show the table of latencies instead of the comparison,
        // because it also has the runs that ended early.
        if all.len() > 1 && all.iter().all(|series| !series.complete().is_empty()) {
            self.results.extend(compared);
            self.details.push(latencies);
        } else {
            self.results.push(latencies);
        }
        self.details.push(jobs::targets(all, names));
    }
}

fn title(document: &Document, names: &Names) -> String {
    let workloads = distinct(document.runs.iter().map(|run| run.workload.clone()));
    let (servers, products) =
        (names.all(), distinct(document.runs.iter().map(|run| names.product(&run.server))));
    let mut remarks = vec![names.shared().to_owned()];
    let servers = match (servers.len(), products.len()) {
        (0, _) => return "Benchmark".to_owned(),
        (..=TITLE_NAMES_MAX, _) => text::list(&servers),
        (count, ..=TITLE_NAMES_MAX) => {
            remarks.push(text::count(count, "configuration"));
            text::list(&products)
        }
        (count, _) => text::count(count, "server"),
    };
    remarks.retain(|remark| !remark.is_empty());
    let title = format!("{} on {servers}", text::list(&workloads));
    if remarks.is_empty() { title } else { format!("{title} ({})", remarks.join("; ")) }
}

fn facts(document: &Document, names: &Names) -> Vec<(String, String)> {
    let version = |run: &Run| {
        let (product, version) = (names.product(&run.server), run.version.clone()?);
        let is_clear = names.all().len() == 1 || version.starts_with(&product);
        let is_bare = version.starts_with(|first: char| first.is_ascii_digit());
        let separator = if is_bare { "" } else { ":" };
        Some(if is_clear { version } else { format!("{product}{separator} {version}") })
    };
    let context = &document.context;
    let all = [
        (VERSION, distinct(document.runs.iter().filter_map(version)).join("; ")),
        ("Command", context.shell_words().join(" ")),
        ("Started", context.started.clone()),
        ("Client", format!("ringbolt-bench {}", context.tool_version)),
        ("Machine", context.machine.to_string()),
    ];
    let known = all.into_iter().filter(|(_, value)| !value.is_empty());
    known.map(|(label, value)| (label.to_owned(), value)).collect()
}

/// Returns the end of a title, such as ", measured for 10.0 s at 500/s over TCP".
fn conditions(all: &[Series], names: &Names) -> String {
    let mut words = String::new();
    let Some(first) = all.iter().find(|it| !it.complete().is_empty()).or(all.first()) else {
        return words;
    };
    if has_headline(all) && !first.is_search() && first.workload != jobs::WORKLOAD {
        let seconds = all.iter().flat_map(Series::best_available).map(|run| run.seconds);
        if let Some(seconds) = Spread::of(seconds.filter(|seconds| *seconds > 0.0)) {
            words += &format!(", measured for {}", text::duration(seconds.median));
        }
        words += &format!(" {}", first.load());
    }
    words + &setting::of(all, names)
}

fn missed_targets(document: &Document) -> Option<String> {
    let missed = document.targets.iter().filter(|target| !target.is_met);
    let mut names: Vec<String> = missed.map(|target| format!("\"{}\"", target.measure)).collect();
    if let more @ 1.. = names.len().saturating_sub(MISSED_TARGETS_MAX) {
        names.truncate(MISSED_TARGETS_MAX);
        names.push(format!("{more} more"));
    }
    (!names.is_empty()).then(|| format!("Missed targets: {}", text::list(&names)))
}

/// Returns the latency that the machine and the client add to every request of a set load.
fn floor_notes(document: &Document) -> Vec<String> {
    let note = |name: &str| {
        let echo = document.probes.iter().find(|probe| probe.name == name)?;
        let [p50, p99] = [echo.p50_us?, echo.p99_us?].map(|spread| text::latency(spread.median));
        Some(format!("Without a server, a {name} has a p50 of {p50} and a p99 of {p99}."))
    };
    let paced = Series::all(&document.runs).into_iter().filter(Series::has_set_load);
    let echoes = paced.map(|series| paced_echo(&series.parameter(TRANSPORT).unwrap_or_default()));
    distinct(echoes).into_iter().filter_map(note).collect()
}

/// Returns what a reader must know to compare the results of searches.
fn search_note(all: &[Series]) -> Option<&'static str> {
    let series = all.iter().find(|series| series.is_search())?;
    (series.workload == "kube" && series.parameter("sustain").is_none()).then_some(
        "The result is the traffic of that many nodes, with a limited number of stored pods and a \
         short history. A real cluster stores more.",
    )
}
