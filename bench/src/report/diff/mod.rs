//! The `diff` command: tells a regression from noise between two JSON reports.

mod judge;
mod noise;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde::Deserialize;

use super::document::{Document, FORMAT_VERSION};
use super::rounds::{Series, distinct};
use super::tables::{self, Table};
use super::terminal::Screen;
use super::text::{self, NONE};
use judge::{Change, Verdict};

/// The exit code for reports that cannot be compared. 1 is a regression, and 2 a usage error.
const EXIT_UNREADABLE: u8 = 3;
/// The largest report. One run takes less than a megabyte.
const REPORT_BYTES_MAX: u64 = 1 << 30;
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
    /// The smallest change that counts. The whole 95 % confidence interval must be beyond it.
    #[arg(long, value_name = "PERCENT", default_value = "10", value_parser = percent)]
    threshold: f64,
}

/// The result of a comparison.
struct Comparison {
    /// The title and the changes of each server and workload.
    pairs: Vec<(String, Vec<Change>)>,
    warnings: Vec<String>,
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

fn percent(text: &str) -> Result<f64, &'static str> {
    let value = text.strip_suffix('%').unwrap_or(text).parse().ok();
    value.filter(|value| (0.0..100.0).contains(value)).ok_or("give a number from 0 to below 100")
}

fn compare_files(arguments: &Arguments) -> Result<Comparison, String> {
    let paths = [&arguments.before, &arguments.after];
    let documents = [read(paths[0])?, read(paths[1])?];
    let comparison = Comparison::new(documents.each_ref(), arguments.threshold / 100.0)?;
    let mut screen = Screen::new(io::stdout().is_terminal());
    for ((name, path), document) in NAMES.iter().zip(paths).zip(&documents) {
        screen.line(&format!("{name}: {}, started {}", path.display(), document.context.started));
    }
    comparison.show(&mut screen, arguments.threshold);
    match io::stdout().write_all(screen.finish().as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("cannot print the tables: {error}"))
        }
        _ => Ok(comparison),
    }
}

fn read(path: &Path) -> Result<Document, String> {
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(REPORT_BYTES_MAX).read_to_end(&mut bytes));
    let document = match read {
        Ok(size) if size as u64 == REPORT_BYTES_MAX => Err("it is too large for a report".into()),
        Ok(_) => parse(&bytes),
        Err(error) => Err(error.to_string()),
    };
    document.map_err(|reason| format!("cannot read {}: {reason}", path.display()))
}

fn parse(bytes: &[u8]) -> Result<Document, String> {
    #[derive(Deserialize)]
    struct Head {
        format_version: u64,
    }
    let explain = |error: serde_json::Error| match error.is_eof() {
        true => format!("it is empty or cut short ({error}); repeat the run that wrote it"),
        false => format!("it is not a report of ringbolt-bench --json ({error})"),
    };
    match serde_json::from_slice::<Head>(bytes).map_err(explain)?.format_version {
        FORMAT_VERSION => serde_json::from_slice(bytes).map_err(explain),
        other => Err(format!(
            "its format is version {other}, and this program reads version {FORMAT_VERSION}; use \
             the ringbolt-bench that wrote it"
        )),
    }
}

impl Comparison {
    fn new(documents: [&Document; 2], threshold: f64) -> Result<Comparison, String> {
        let all = documents.map(|document| Series::all(&document.runs));
        let is_single = |all: &Vec<Series>| distinct(all.iter().map(|it| it.server)).len() == 1;
        let are_single = all.iter().all(is_single);
        let is_pair = |a: &Series, b: &Series| {
            a.workload == b.workload && (are_single || a.server == b.server)
        };
        let mut comparison = Comparison { pairs: Vec::new(), warnings: warnings(documents) };
        for (side, series) in [0, 1].iter().flat_map(|it| all[*it].iter().map(move |s| (*it, s))) {
            match all[1 - side].iter().find(|other| is_pair(series, other)) {
                Some(other) if side == 0 => comparison.add([series, other], threshold),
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

    fn add(&mut self, pair: [&Series; 2], threshold: f64) {
        let mut title = name(pair[0]);
        if pair[0].server != pair[1].server {
            title += &format!(" (A) and on {} (B)", pair[1].server);
        }
        // A run that could not start has no parameters.
        let have_run = pair
            .iter()
            .all(|it| it.parameter_names().next().is_some() || !it.complete().is_empty());
        for parameter in distinct(pair.iter().flat_map(|series| series.parameter_names())) {
            let [a, b] = pair.map(|it| it.parameter(parameter).unwrap_or_else(|| "not set".into()));
            if have_run && a != b {
                let workload = pair[0].workload;
                self.warnings.push(format!("{workload}: {parameter} is {a} in A and {b} in B"));
            }
        }
        self.pairs.push((title, judge::changes(pair, threshold)));
    }

    fn changes(&self) -> impl Iterator<Item = &Change> {
        self.pairs.iter().flat_map(|(_, changes)| changes)
    }

    fn count(&self, verdict: Verdict) -> usize {
        self.changes().filter(|change| change.verdict == verdict).count()
    }

    fn show(&self, screen: &mut Screen, threshold_percent: f64) {
        let header = ["measure", "A", "B", "change", "95 % interval", "basis", "verdict"];
        for (title, changes) in &self.pairs {
            screen.table(&Table::new(title, &header, 1..5).with(changes.iter().map(row)));
        }
        for warning in distinct(&self.warnings) {
            screen.line(&format!("warning: {warning}"));
        }
        if self.changes().any(|it| it.basis.contains("intervals") || it.basis.contains("assumed")) {
            screen.line("note: a single run cannot show how runs differ; compare --rounds can");
        }
        let [worse, better, noise] =
            [Verdict::Regression, Verdict::Improvement, Verdict::Noise].map(|it| self.count(it));
        screen.line(&format!(
            "regressions: {worse}, improvements: {better}, noise: {noise}, not judged: {} \
             (threshold {threshold_percent} %)",
            self.changes().count() - worse - better - noise
        ));
    }
}

fn warnings(documents: [&Document; 2]) -> Vec<String> {
    let mut out = Vec::new();
    let [a, b] = documents.map(|document| document.context.machine.to_string());
    if a != b {
        out.push(format!("the machines differ: A ran on {a}, and B on {b}"));
    }
    for (name, document) in NAMES.iter().zip(documents) {
        let lines = tables::early_ends(document).into_iter().chain(tables::warnings(document));
        out.extend(lines.map(|line| format!("{name}: {line}")));
    }
    out
}

fn name(series: &Series) -> String {
    format!("{} on {}", series.workload, series.server)
}

fn row(change: &Change) -> Vec<String> {
    let percent = |ratio: f64| match (ratio - 1.0) * 100.0 {
        percent if !percent.is_finite() => NONE.to_owned(),
        900.0.. => format!("×{}", text::significant(ratio)),
        percent => format!("{percent:+.1} %"),
    };
    let [a, b] = change.values;
    vec![
        change.label.clone(),
        text::optional(a, &change.unit),
        text::optional(b, &change.unit),
        percent(a.zip(b).map_or(f64::NAN, |(a, b)| b / a)),
        change.interval.map_or_else(
            || NONE.to_owned(),
            |(low, high)| format!("{} to {}", percent(low), percent(high)),
        ),
        change.basis.clone(),
        match change.verdict {
            Verdict::Regression => "REGRESSION".to_owned(),
            Verdict::Improvement => "improvement".to_owned(),
            Verdict::Noise => "noise".to_owned(),
            Verdict::Open(judge::UNDECIDED) => format!("undecided: {}", judge::UNDECIDED),
            Verdict::Open(reason) => format!("not judged: {reason}"),
        },
    ]
}
