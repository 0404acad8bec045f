//! The `diff` command: tells a regression from noise between two JSON reports.

pub(super) mod judge;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use ringbolt_connect::quantity::duration;

use super::document::Document;
use super::model::{Better, TRANSPORT};
use super::names::Names;
use super::page::Page;
use super::rounds::{Outcome, Series, distinct};
use super::tables::Table;
use super::text::{self, NONE};
use super::{PageOptions, files, notices, saved, setting, verdict};
use judge::{Change, Reason, Verdict};

/// The default of `--threshold`.
pub const THRESHOLD_PERCENT_DEFAULT: f64 = 10.0;

/// The exit code for reports that cannot be compared. 1 is a regression, and 2 a usage error.
const EXIT_UNREADABLE: u8 = 3;
/// The verdict names a main measure that is this many times worse, even if it cannot be judged.
const LARGE_FACTOR: f64 = 1.5;
/// What the output calls the two reports.
const NAMES: [&str; 2] = ["A", "B"];

/// The options of `diff`.
#[derive(clap::Args)]
#[group(id = "diff")]
pub struct Arguments {
    /// The earlier report, written by --json.
    #[arg(value_name = "A.json")]
    before: PathBuf,
    /// The report to judge.
    #[arg(value_name = "B.json")]
    after: PathBuf,
    /// The smallest change, in percent, that counts as a regression or an improvement. The whole 95
    /// % confidence interval must be beyond it.
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    #[arg(default_value_t = THRESHOLD_PERCENT_DEFAULT)]
    threshold: f64,
    #[command(flatten)]
    pages: PageOptions,
}

/// The result of a comparison.
struct Comparison {
    pairs: Vec<Pair>,
    warnings: Vec<String>,
    /// The clauses of the verdict about failures and a lack of CPU in either report.
    doubts: Vec<String>,
}

/// One server and workload in both reports.
struct Pair {
    title: String,
    /// The short name of the server.
    server: String,
    changes: Vec<Change>,
}

/// Prints the changes. The exit code is 1 if one is a regression.
pub fn run(arguments: &Arguments) -> ExitCode {
    match compare_files(arguments) {
        Ok(comparison) if comparison.count(Verdict::Regression) > 0 => ExitCode::FAILURE,
        Ok(_) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("ringbolt-bench: {}", text::printable(&reason));
            ExitCode::from(EXIT_UNREADABLE)
        }
    }
}

/// Parses the value of `--threshold`.
pub fn percent(text: &str) -> Result<f64, &'static str> {
    let value = text.strip_suffix('%').unwrap_or(text).parse().ok();
    value.filter(|value| (0.0..100.0).contains(value)).ok_or("give a number from 0 to below 100")
}

fn compare_files(arguments: &Arguments) -> Result<Comparison, String> {
    let paths = [&arguments.before, &arguments.after];
    let documents = [saved::read(paths[0])?, saved::read(paths[1])?];
    let comparison = Comparison::new(documents.each_ref(), arguments.threshold / 100.0)?;
    let mut page = comparison.page(arguments.threshold);
    for ((name, path), document) in NAMES.iter().zip(paths).zip(&documents) {
        let started = &document.context.started;
        page.intro.push(format!("{name}: {}, started {started}", path.display()));
    }
    if comparison.pairs.len() > 1 {
        page.intro.extend_from_slice(Names::new(&documents[0].runs).legend());
    }
    publish(arguments, &page).map_err(|error| error.to_string())?;
    Ok(comparison)
}

fn publish(Arguments { before, after, pages, .. }: &Arguments, page: &Page) -> io::Result<()> {
    super::check_outputs(pages.paths())?;
    [before, after].iter().try_for_each(|input| super::check_input(input, pages.paths()))?;
    let takes_stdout = pages.paths().any(|(_, path)| files::is_stdout(path));
    let printed = if takes_stdout { Ok(()) } else { pages.print(page, "", false) };
    super::write_all(printed, pages.outputs(page, None))
}

impl Comparison {
    fn new(documents: [&Document; 2], threshold: f64) -> Result<Comparison, String> {
        let all = documents.map(|document| Series::all(&document.runs));
        let is_single = |all: &Vec<Series>| distinct(all.iter().map(|it| it.server)).len() == 1;
        let are_single = all.iter().all(is_single);
        let is_pair = |a: &Series, b: &Series| {
            a.workload == b.workload && (are_single || a.server == b.server)
        };
        let names = Names::new(&documents[0].runs);
        let mut comparison = Comparison {
            pairs: Vec::new(),
            warnings: warnings(documents),
            doubts: doubts(documents),
        };
        for (side, series) in [0, 1].iter().flat_map(|it| all[*it].iter().map(move |s| (*it, s))) {
            match all[1 - side].iter().find(|other| is_pair(series, other)) {
                Some(other) if side == 0 => comparison.add([series, other], &names, threshold),
                Some(_) => {}
                None => {
                    comparison.warnings.push(format!("only {} has {}", NAMES[side], name(series)))
                }
            }
        }
        let is_open =
            |it: &Change| matches!(it.verdict, Verdict::Open(_)) && it.values.contains(&None);
        if comparison.changes().all(is_open) {
            let [a, b] = all.map(|all| all.iter().map(name).collect::<Vec<_>>().join(", "));
            return Err(format!("no measure is in both reports: A has [{a}], B has [{b}]"));
        }
        Ok(comparison)
    }

    fn add(&mut self, pair: [&Series; 2], names: &Names, threshold: f64) {
        let mut title = name(pair[0]);
        if pair[0].server != pair[1].server {
            title += &format!(" (A) and on {} (B)", pair[1].server);
        }
        title += &match pair.map(|it| setting::transport(std::slice::from_ref(it), names)) {
            [a, b] if a == b || a.is_empty() || b.is_empty() => a.max(b),
            [a, b] => format!(",{a} in A and{b} in B"),
        };
        // A run that could not start has no parameters.
        let have_run = pair
            .iter()
            .all(|it| it.parameter_names().next().is_some() || !it.complete().is_empty());
        for parameter in distinct(pair.iter().flat_map(|series| series.parameter_names())) {
            let [a, b] = pair.map(|it| it.parameter(parameter).unwrap_or_else(|| "not set".into()));
            // Releases spell some durations differently, such as `1day` and `24h`.
            let is_same = a == b || duration(&a).is_ok_and(|time| duration(&b) == Ok(time));
            // The title names the transports, which reports of 0.5.0 do not always record.
            if have_run && !is_same && parameter != TRANSPORT {
                let workload = pair[0].workload;
                self.warnings.push(format!("{workload}: {parameter} is {a} in A and {b} in B"));
            }
        }
        let server = names.of(pair[0].server);
        self.pairs.push(Pair { title, server, changes: judge::changes(pair, threshold) });
    }

    fn changes(&self) -> impl Iterator<Item = &Change> {
        self.pairs.iter().flat_map(|pair| &pair.changes)
    }

    fn count(&self, verdict: Verdict) -> usize {
        self.changes().filter(|change| change.verdict == verdict).count()
    }

    fn page(&self, threshold_percent: f64) -> Page {
        let mut page = Page {
            title: "Changes from A to B".to_owned(),
            warnings: distinct(self.warnings.clone()),
            verdict: self.verdict(threshold_percent),
            ..Page::default()
        };
        for Pair { title, changes, .. } in self.pairs.iter().filter(|it| !it.changes.is_empty()) {
            let header = ["measure", "A", "B", "change", "verdict"];
            let mut summary = Table::new(&format!("Medians of {title}"), &header, 1..3);
            let header = ["measure", "A", "B", "95 % interval", "basis", "verdict"];
            let title = format!("All measures of {title}; the interval is that of geometric means");
            let mut details = Table::new(&title, &header, 1..4);
            for change in changes {
                let [label, a, b, size, interval, basis, verdict] = cells(change);
                let outcome = outcome(change.verdict);
                let start = [label, a, b];
                if change.is_main || matches!(outcome, Some(Outcome::Win | Outcome::Loss)) {
                    summary.push([&start[..], &[size, verdict.clone()]].concat(), outcome);
                }
                details.push([start, [interval, basis, verdict]].concat(), outcome);
            }
            page.results.push(summary);
            page.details.push(details);
        }
        let [worse, better, noise] =
            [Verdict::Regression, Verdict::Improvement, Verdict::Noise].map(|it| self.count(it));
        page.notes.push(format!(
            "regressions: {worse}, improvements: {better}, noise: {noise}, not judged: {} \
             (threshold {threshold_percent} %)",
            self.changes().count() - worse - better - noise
        ));
        page
    }

    /// Names the largest regression and the largest improvement, and what could not be decided.
    fn verdict(&self, threshold_percent: f64) -> String {
        let found = |verdict, noun| {
            let (name, values) = self.largest(|change| change.verdict == verdict)?;
            let which = if self.count(verdict) > 1 { ", of which the largest is" } else { ":" };
            let count = text::count(self.count(verdict), noun);
            Some(format!("{count}{which} {name}, {values}"))
        };
        let none =
            format!("no regression beyond the noise and the threshold of {threshold_percent} %");
        let regressions = found(Verdict::Regression, "regression").unwrap_or(none);
        let unjudged = self
            .largest(is_unjudged_loss)
            .map(|(name, values)| format!(", but {name} went {values} and could not be judged"));
        let mut sentences = vec![format!("B has {regressions}{}.", unjudged.unwrap_or_default())];
        sentences
            .extend(found(Verdict::Improvement, "improvement").map(|it| format!("It has {it}.")));

        let mut doubts = self.doubts.clone();
        if self.changes().any(|it| it.basis.contains("intervals") || it.basis.contains("assumed")) {
            doubts.push(verdict::doubts::ONE_ROUND.to_owned());
        }
        if let undecided @ 1.. = self.count(Verdict::Open(Reason::Undecided)) {
            let changes = text::count(undecided, "change");
            doubts.push(format!(
                "the noise is too large to judge {changes}, so measure again with more --rounds \
                 of compare"
            ));
        }
        let doubts = verdict::doubts::join(&doubts);
        sentences.extend(doubts.map(|doubts| format!("Read this with care: {doubts}.")));
        sentences.join(" ")
    }

    /// Returns the name and the values of the change with the largest factor that passes a test.
    fn largest(&self, test: impl Fn(&Change) -> bool) -> Option<(String, String)> {
        let size = |change: &Change| ratio(change).map_or(f64::INFINITY, |ratio| ratio.ln().abs());
        let all = self.pairs.iter().flat_map(|it| it.changes.iter().map(|c| (&*it.server, c)));
        let (server, change) =
            all.filter(|(_, it)| test(it)).max_by(|a, b| size(a.1).total_cmp(&size(b.1)))?;
        let [label, a, b, ..] = cells(change);
        let place = if self.pairs.len() > 1 { format!(" on {server}") } else { String::new() };
        Some((format!("\"{label}\"{place}"), format!("from {a} to {b}")))
    }
}

/// Returns true for a main measure that has become much worse, but could not be judged.
fn is_unjudged_loss(change: &Change) -> bool {
    let loss = ratio(change).map(|it| if change.better == Better::Higher { 1.0 / it } else { it });
    change.is_main && matches!(change.verdict, Verdict::Open(_)) && loss >= Some(LARGE_FACTOR)
}

fn warnings(documents: [&Document; 2]) -> Vec<String> {
    let mut out = Vec::new();
    let [a, b] = documents.map(|document| document.context.machine.to_string());
    if a != b {
        out.push(format!("the machines differ: A ran on {a}, and B on {b}"));
    }
    out.extend(notices::of_reports(NAMES.into_iter().zip(documents)));
    out
}

fn doubts(documents: [&Document; 2]) -> Vec<String> {
    let [a, b] = documents.map(verdict::doubts::of);
    let place = |doubt: &String| match (a.contains(doubt), b.contains(doubt)) {
        (true, true) => format!("{doubt} in both reports"),
        (true, false) => format!("{doubt} in A"),
        _ => format!("{doubt} in B"),
    };
    distinct(a.iter().chain(&b).map(place))
}

fn name(series: &Series) -> String {
    format!("{} on {}", series.workload, series.server)
}

/// Returns B ÷ A, if both are positive.
fn ratio(change: &Change) -> Option<f64> {
    let [a, b] = change.values.map(|value| value.filter(|value| *value > 0.0));
    Some(b? / a?)
}

fn outcome(verdict: Verdict) -> Option<Outcome> {
    match verdict {
        Verdict::Regression => Some(Outcome::Loss),
        Verdict::Improvement => Some(Outcome::Win),
        Verdict::Noise => Some(Outcome::Noise),
        Verdict::Open(_) => None,
    }
}

/// Returns the label, both values, the change, its interval, its basis and the verdict.
fn cells(change: &Change) -> [String; 7] {
    let interval = |(low, high)| format!("{} to {}", text::change(low), text::change(high));
    let [a, b] = change.values.map(|value| text::optional(value, &change.unit));
    [
        change.label.clone(),
        a,
        b,
        ratio(change).map_or(NONE.to_owned(), text::ratio),
        change.interval.map_or(NONE.to_owned(), interval),
        change.basis.clone(),
        match change.verdict {
            Verdict::Regression => "REGRESSION".to_owned(),
            Verdict::Improvement => "improvement".to_owned(),
            Verdict::Noise => "noise".to_owned(),
            Verdict::Open(Reason::Undecided) => "undecided".to_owned(),
            Verdict::Open(reason) => format!("not judged: {reason}"),
        },
    ]
}
