//! The results of the fixed measures, and how they meet their targets.

use std::io;

use crate::measures::slow_lists;
use crate::measures::targets::{self, Target};
use crate::report::model::{self, Better, Figure, Probe, Report, Run};
use crate::report::rounds::{Row, Spread};
use crate::report::{summarize, text};

/// The names of the two servers, until the report gives them others.
const ETCD: &str = "etcd";
const OURS: &str = "ringbolt";

/// A result that is text: its label and the text.
pub type Note = (String, String);

/// Everything that the fixed measures have found so far.
#[derive(Default)]
pub struct Results {
    /// The runs of etcd and of Ringbolt, one per round.
    runs: [Vec<Run>; 2],
    /// The heading of each row of the table, and its first figure.
    headings: Vec<(String, Figure)>,
    /// The results that are text.
    pub notes: Vec<Note>,
    /// The raw probes.
    pub probes: Vec<Probe>,
    /// The versions of etcd and of Ringbolt.
    pub versions: [Option<String>; 2],
}

/// Returns a throughput. It is named after its measure alone.
pub fn rate(per_second: f64) -> Figure {
    Figure::new("", "calls/s", per_second, Better::Higher)
}

/// Returns a time or a size, of which less is better. A comma at the end of `name` only sets it
/// apart from the unit in the table.
pub fn cost(name: &str, unit: &str, value: f64) -> Figure {
    Figure::new(name, unit, value, Better::Lower)
}

/// Returns a figure whose name says what it counts. Only a target makes it better or worse.
pub fn plain(name: &str, value: f64) -> Figure {
    Figure::new(name, "", value, Better::Neither)
}

impl Results {
    /// Adds a figure to the server's first round that does not have this figure yet.
    pub fn add(&mut self, is_ours: bool, mut figure: Figure) {
        let heading = format!("{} {}", figure.name.trim_end(), figure.unit).trim_end().to_owned();
        figure.name = figure.name.trim_end_matches([' ', ':', ',']).to_owned();
        if let (Better::Neither, Some(target)) = (figure.better, targets::of(&heading)) {
            figure.better = target.better();
        }
        if self.headings.iter().all(|(known, _)| *known != heading) {
            self.headings.push((heading.clone(), figure.clone()));
        }
        let round = self.values(is_ours, &heading).len();
        let runs = &mut self.runs[usize::from(is_ours)];
        if round == runs.len() {
            runs.push(Run {
                server: if is_ours { OURS } else { ETCD }.to_owned(),
                baseline: is_ours.then(|| ETCD.to_owned()),
                workload: "fixed measures".to_owned(),
                round,
                ..Run::default()
            });
        }
        runs[round].figures.push(figure);
    }

    /// Adds the figures of one round of a measure, with its name before theirs.
    pub fn add_all(
        &mut self,
        measure: &str,
        is_ours: bool,
        figures: impl IntoIterator<Item = Figure>,
    ) {
        for figure in figures {
            self.add(is_ours, Figure { name: format!("{measure}: {}", figure.name), ..figure });
        }
    }

    /// Returns the number of rows.
    pub fn row_count(&self) -> usize {
        self.headings.len()
    }

    /// Returns a server's value in each round, for the row with this heading.
    pub fn values(&self, is_ours: bool, heading: &str) -> Vec<f64> {
        let first = self.headings.iter().find(|(known, _)| known == heading);
        let Some((_, first)) = first else { return Vec::new() };
        let all = self.runs[usize::from(is_ours)].iter().flat_map(|run| &run.figures);
        all.filter(|it| it.name == first.name && it.unit == first.unit).map(|it| it.value).collect()
    }

    /// Returns the number of targets, and the number that are missed.
    #[cfg(test)]
    pub fn count_targets(&self) -> (usize, usize) {
        let all = self.targets();
        (all.len(), all.iter().filter(|target| !target.is_met).count())
    }

    /// Returns the report, in which the servers have these names.
    pub fn into_report(self, etcd: &str, ours: &str) -> Report {
        let targets = self.targets();
        let mut runs = self.runs.concat();
        for run in &mut runs {
            run.version.clone_from(&self.versions[usize::from(run.server == OURS)]);
            run.server = if run.server == OURS { ours } else { etcd }.to_owned();
            run.baseline = run.baseline.take().map(|_| etcd.to_owned());
            run.figures.retain(|figure| figure.value.is_finite());
        }
        runs.retain(|run| !run.figures.is_empty());
        runs.sort_by_key(|run| run.round);
        let warnings = self.notes.iter().map(|(name, text)| format!("{name}: {text}")).collect();
        Report { runs, probes: self.probes, warnings, error: None, targets, notes: self.notes }
    }

    /// Judges each figure and each note that has a target.
    fn targets(&self) -> Vec<model::Target> {
        let summary = summarize(&self.runs.concat());
        let of_figures = self.headings.iter().filter_map(|(heading, figure)| {
            let is_same =
                |it: &&Row| it.measure.name == figure.name && it.measure.unit == figure.unit;
            Some(judge(figure, targets::of(heading)?, summary.iter().find(is_same)))
        });
        let of_notes = self.notes.iter().filter_map(|(measure, text)| {
            let (measure, is_met) = (measure.clone(), slow_lists::is_met(text)?);
            Some(model::Target { measure, result: text.clone(), bound: String::new(), is_met })
        });
        of_figures.chain(of_notes).collect()
    }
}

/// Checks a figure against its target. A figure that was not measured misses it.
fn judge(figure: &Figure, target: Target, row: Option<&Row>) -> model::Target {
    let cell = row.and_then(|row| row.cell(OURS));
    let ratio = cell.and_then(|cell| cell.ratio).map(|ratio| ratio.median);
    let ours = cell.map(|cell| match target {
        Target::NoneAtAll => cell.value.highest,
        _ => cell.value.median,
    });
    let (measure, unit) = text::with_time_unit(&figure.name, &figure.unit);
    let result = match target {
        Target::RatioMax(_) | Target::RatioMin(_) => {
            ratio.map(|ratio| format!("{} × etcd", text::significant(ratio)))
        }
        _ => ours.map(|value| text::quantity(value, unit)),
    };
    model::Target {
        measure,
        result: result.unwrap_or_else(|| "not measured".to_owned()),
        bound: target.text(unit),
        is_met: target.is_met(ours.unwrap_or(f64::NAN), ratio.unwrap_or(f64::NAN)),
    }
}

/// Applies `--strict`: fails if a target of the report is not met.
pub fn check_targets(report: &Report, is_strict: bool) -> io::Result<()> {
    match report.targets.iter().filter(|target| !target.is_met).count() {
        missed if missed > 0 && is_strict => {
            Err(io::Error::other(format!("{missed} targets were missed or could not be measured")))
        }
        _ => Ok(()),
    }
}

/// Returns the median, or NaN if there are no values.
pub fn median(values: &[f64]) -> f64 {
    Spread::of(values.iter().copied()).map_or(f64::NAN, |spread| spread.median)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_go_to_one_run_per_server_and_round() {
        let mut results = Results::default();
        for (is_ours, value) in [(false, 1.0), (true, 5.0), (true, 6.0)] {
            results.add_all("put", is_ours, [rate(value)]);
        }
        results.add_all("put", false, [cost("p50", "µs", f64::NAN)]);
        results.add_all("put", true, [cost("p50", "µs", 70.0)]);
        results.add_all("idle", true, [plain("WAL syncs", 0.0)]);
        results.versions = ["3.7", "0.4"].map(|version| Some(version.to_owned()));
        let report = results.into_report("etcd", "ours");
        let versions = report.runs.iter().map(|run| run.version.as_deref());
        assert!(versions.eq(["3.7", "0.4", "0.4"].map(Some)));
        let text = |run: &Run| {
            let figure =
                |it: &Figure| format!("{} {} {} {:?}", it.name, it.value, it.unit, it.better);
            let figures: Vec<String> = run.figures.iter().map(figure).collect();
            format!("{} {}: {}", run.server, run.round, figures.join("; "))
        };
        let expected = [
            "etcd 0: put 1 calls/s Higher",
            "ours 0: put 5 calls/s Higher; put: p50 70 µs Lower; idle: WAL syncs 0  Lower",
            "ours 1: put 6 calls/s Higher",
        ];
        assert_eq!(report.runs.iter().map(text).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn failures_in_one_round_miss_the_target() {
        let mut results = Results::default();
        for (failed, missed) in [(0.0, 0), (0.0, 0), (7.0, 1)] {
            results.add_all("big store", false, [plain("failed calls", 3.0)]);
            results.add_all("big store", true, [plain("failed calls", failed)]);
            assert_eq!(results.count_targets(), (1, missed));
        }
    }

    #[test]
    fn a_figure_that_was_not_measured_keeps_its_row_and_misses_its_target() {
        let mut results = Results::default();
        results.add_all(
            "large store",
            true,
            [cost("list of a 10 000-key prefix,", "ms", f64::NAN)],
        );
        let target = &results.targets()[0];
        assert_eq!(target.measure, "large store: list of a 10 000-key prefix");
        assert_eq!([&target.result, &target.bound], ["not measured", "at most 0.125 × etcd"]);
        assert_eq!(results.count_targets(), (1, 1));
    }
}
