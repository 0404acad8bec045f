//! The warnings of a report and its runs that ended early, as lines for a reader.

use super::document::{Document, Run};
use super::jobs::JOBS;
use super::model::BUSIEST_NOTE;
use super::rounds::distinct;
use super::tables::run_name;
use super::text;

/// A warning or an error, with the name of its run if the report has several.
struct Notice {
    source: Option<String>,
    text: String,
}

/// Returns a line for each cause that ended a run early. A server's log may follow in more lines.
pub fn early_ends(document: &Document) -> Vec<String> {
    without_repeats(&all_early_ends(document))
}

/// Returns one line for each kind of early end or warning in several named reports.
pub fn of_reports<'a>(reports: impl Iterator<Item = (&'a str, &'a Document)>) -> Vec<String> {
    let named = |name: &str, Notice { source, text }| {
        let source = source.map_or(name.to_owned(), |source| format!("{name}: {source}"));
        Notice { source: Some(source), text }
    };
    let all = reports.flat_map(|(name, document)| {
        let own = all_early_ends(document).into_iter().chain(all_warnings(document));
        own.map(move |notice| named(name, notice))
    });
    without_repeats(&all.collect::<Vec<_>>())
}

/// Returns one line for each kind of warning.
pub fn warnings(document: &Document) -> Vec<String> {
    without_repeats(&all_warnings(document))
}

/// Returns every warning, if [`warnings`] leaves some out.
pub fn repeated_warnings(document: &Document) -> Vec<String> {
    let all = all_warnings(document);
    let has_repeats = without_repeats(&all).len() < all.len();
    all.iter().filter(|_| has_repeats).map(Notice::line).collect()
}

fn all_early_ends(document: &Document) -> Vec<Notice> {
    let notice = |run: &Run| {
        let name = run_name(document, run).unwrap_or_else(|| "the run".to_owned());
        let source = match run.seconds > 0.0 {
            _ if run.has_held_nothing() => format!("{name} has no result"),
            true => format!("{name} ended early, after {}", text::duration(run.seconds)),
            false => format!("{name} ended early"),
        };
        Some(Notice { source: Some(source), text: run.error.clone()? })
    };
    let of_report =
        document.report_error.iter().map(|it| Notice { source: None, text: it.clone() });
    of_report.chain(document.runs.iter().filter_map(notice)).collect()
}

fn all_warnings(document: &Document) -> Vec<Notice> {
    // The JSON has these among its warnings, but a page has better places for them.
    let is_shown_elsewhere = |text: &&String| {
        *text == BUSIEST_NOTE
            || Some(*text) == document.report_error.as_ref()
            || document.notes.iter().any(|(name, note)| **text == format!("{name}: {note}"))
    };
    let of_report = document.report_warnings.iter().filter(|it| !is_shown_elsewhere(it));
    let of_runs = document
        .runs
        .iter()
        .flat_map(|run| run.warnings.iter().map(move |warning| (run_name(document, run), warning)));
    let all = distinct(of_report.map(|warning| (None, warning)).chain(of_runs));
    all.into_iter().map(|(source, text)| Notice { source, text: text.clone() }).collect()
}

/// Keeps the first notice of each kind, and counts the others.
fn without_repeats(all: &[Notice]) -> Vec<String> {
    let line = |kind: String| {
        let mut alike = all.iter().filter(|notice| notice.kind() == kind);
        let line = alike.next()?.line();
        let (first, rest) = line.split_at(line.find('\n').unwrap_or(line.len()));
        Some(match alike.count() {
            0 => line,
            others => format!("{first} (and {others} more like it){rest}"),
        })
    };
    distinct(all.iter().map(Notice::kind)).into_iter().filter_map(line).collect()
}

impl Notice {
    fn line(&self) -> String {
        let Notice { source, text } = self;
        source.as_ref().map_or_else(|| text.clone(), |source| format!("{source}: {text}"))
    }

    /// Returns the first line without what varies between repeats: its numbers, its quoted names,
    /// and the job of `tail` at its beginning.
    fn kind(&self) -> String {
        let line = self.text.lines().next().unwrap_or_default();
        let after_job = |(job, _): &(&str, _)| line.strip_prefix(job)?.strip_prefix(": ");
        let unquoted = JOBS.iter().find_map(after_job).unwrap_or(line).split('"').step_by(2);
        unquoted.flat_map(str::chars).filter(|it| it.is_alphabetic()).collect()
    }
}
