//! The bar charts of a report: its main results, the jobs of `tail`, and the stages of a request.

use super::Style;
use super::bar_chart::{Bar, BarChart, Group};
use super::canvas::Font;
use crate::report::document::Document;
use crate::report::jobs::{self, JOBS, PUT_P99};
use crate::report::model::Better;
use crate::report::names::Names;
use crate::report::rounds::{self, Outcome, Row, Series, Spread, distinct};
use crate::report::text::{self, MICROSECONDS};
use crate::report::{setting, tables};

/// The runs of one workload.
pub struct Bars<'a> {
    document: &'a Document,
    all: &'a [Series<'a>],
    names: Names,
}

/// Returns the chart that sums up a report, which is that of its first workload.
pub fn headline(document: &Document) -> BarChart {
    let workloads = Series::by_workload(&document.runs);
    Bars::new(document, workloads.first().map_or(&[], Vec::as_slice)).results()
}

impl<'a> Bars<'a> {
    /// `all` are the series of the workload.
    pub fn new(document: &'a Document, all: &'a [Series<'a>]) -> Bars<'a> {
        Bars { document, all, names: Names::new(&document.runs) }
    }

    /// Returns the main results, with a group for each measure.
    pub fn results(&self) -> BarChart {
        let Some(first) = self.all.first() else {
            return self.chart("Benchmark", Vec::new(), None);
        };
        let workload = first.workload;
        let mut rows = tables::shown_rows(self.document, workload);
        let title = if workload == jobs::WORKLOAD {
            return self.during_jobs(&rows);
        } else if self.all.iter().any(Series::is_search) {
            // The latencies of two searches belong to different loads, and cannot be compared.
            rows.truncate(1);
            format!("{workload}: the highest load that a server holds")
        } else if rounds::has_headline(self.all) {
            rows = rounds::leading(self.all, &rows);
            format!("{workload} {}", first.load())
        } else {
            // Among the figures of several servers, a bar that stands alone compares nothing.
            if rows.iter().any(|row| row.servers.len() > 1) {
                rows.retain(|row| row.servers.len() > 1);
            }
            workload.to_owned()
        };
        rows.retain(|row| row.measure.better != Better::Neither);
        // Several measures of several servers get separate scales. On the axis of a p99, the gap
        // between two servers' p50 would be too small to see.
        let unit = match distinct(rows.iter().map(|row| row.measure.shown_unit()))[..] {
            [unit] if rows.len() == 1 || self.all.len() == 1 => Some(unit),
            _ => None,
        };
        self.chart(&title, rows.iter().map(|row| self.measure(row)).collect(), unit)
    }

    /// Returns the mean time in each stage, or `None` if no server has reported its stages.
    pub fn stages(&self) -> Option<BarChart> {
        let group = |series: &Series| {
            let bar = |(stage, mean_us, _): (&str, f64, f64)| Bar {
                name: stage.to_owned(),
                ..self.bar(series, Spread::of([mean_us]), MICROSECONDS)
            };
            let bars: Vec<Bar> = tables::stage_medians(series).into_iter().map(bar).collect();
            (!bars.is_empty()).then(|| Group { label: self.names.of(series.server), bars })
        };
        let groups: Vec<Group> = self.all.iter().filter_map(group).collect();
        (!groups.is_empty()).then(|| BarChart {
            title: "Mean time of a request in each stage inside the server".to_owned(),
            subtitle: setting::caption(self.all, &self.names)
                + "From the server's own histograms, without the network and the client.",
            groups,
            axis_unit: Some(MICROSECONDS.to_owned()),
        })
    }

    fn measure(&self, row: &Row) -> Group {
        let direction = if row.measure.better == Better::Higher { "higher" } else { "lower" };
        let bar = |series: &Series| {
            let value = row.cell(series.server).map(|cell| cell.value);
            Bar {
                ratio: self.ratio(row, series),
                ..self.bar(series, value, row.measure.shown_unit())
            }
        };
        let label = format!("{} ({direction} is better)", row.measure.label());
        Group { label, bars: self.all.iter().map(bar).collect() }
    }

    /// Returns the chart of the put p99 during each job of `tail`. The values do not come from
    /// `rows`, which lack the jobs of a run that ended early.
    fn during_jobs(&self, rows: &[&Row]) -> BarChart {
        let group = |(job, _): &(&str, _)| {
            let row = rows.iter().find(|row| row.measure.name == jobs::figure_name(job, PUT_P99));
            let bar = |series: &Series| Bar {
                ratio: row.and_then(|row| self.ratio(row, series)),
                ..self.bar(series, jobs::spread(series, job, PUT_P99), MICROSECONDS)
            };
            let bars: Vec<Bar> = self.all.iter().map(bar).collect();
            let label = format!("{job}: {}", describe(job));
            bars.iter().any(|bar| bar.value.is_some()).then_some(Group { label, bars })
        };
        let title = "One client's p99 put latency during heavy jobs (lower is better)";
        self.chart(title, JOBS.iter().filter_map(group).collect(), Some(MICROSECONDS))
    }

    /// Returns a chart whose subtitle says what the servers share and what the bars stand for.
    fn chart(&self, title: &str, groups: Vec<Group>, axis_unit: Option<&str>) -> BarChart {
        let values = groups.iter().flat_map(|group| &group.bars).filter_map(|bar| bar.value);
        let method = match distinct(values.map(|value| value.count))[..] {
            [] => "There is no complete result.".to_owned(),
            [1] => "Measured in one round, so the spread is unknown.".to_owned(),
            [count] => {
                let rounds = text::count(count, "round");
                format!("A bar is the median of {rounds}, and a whisker is their range.")
            }
            _ => "A bar is the median of the rounds, and a whisker is their range.".to_owned(),
        };
        let shared = Some(self.names.shared()).filter(|settings| !settings.is_empty());
        let shared = shared.map(|settings| format!("Servers: {settings}")).unwrap_or_default();
        let mut sentences = vec![shared, self.names.legend().join("; ")];
        sentences.retain(|sentence| !sentence.is_empty());
        sentences.push(method);
        let mut subtitle = setting::caption(self.all, &self.names) + &sentences.join(". ");
        if self.all.len() > 2 {
            subtitle += " A ratio that names no server refers to the bar above.";
        }
        BarChart {
            title: title.to_owned(),
            subtitle,
            groups,
            axis_unit: axis_unit.map(str::to_owned),
        }
    }

    /// A server without a value keeps its row, so that a reader sees that it is missing.
    fn bar(&self, series: &Series, value: Option<Spread>, unit: &str) -> Bar {
        let value_text = match value {
            Some(value) => series.qualifier().to_owned() + &text::quantity(value.median, unit),
            None if series.complete().is_empty() => "ended early".to_owned(),
            None => "no value".to_owned(),
        };
        let style = Style::of_server(self.document, series.server);
        Bar { name: self.names.of(series.server), style, value, value_text, ratio: None }
    }

    /// Names the baseline unless its bar is directly above. A win and a loss differ by a sign
    /// too, for readers who cannot tell green from red.
    fn ratio(&self, row: &Row, series: &Series) -> Option<(Font, String)> {
        let cell = row.cell(series.server)?;
        let at = self.all.iter().position(|other| Some(other.server) == series.baseline())?;
        let (baseline, ratio) = (&self.all[at], cell.ratio?.median);
        // A search that ended before the server's limit gives only a lower bound.
        let (higher, lower) = if ratio > 1.0 { (series, baseline) } else { (baseline, series) };
        if !lower.qualifier().is_empty() {
            return None;
        }
        let words = higher.qualifier().to_owned() + &text::ratio(ratio);
        let (font, words, link) = match row.outcome(cell)? {
            Outcome::Win => (Font::Win, format!("✓ {words}"), "than"),
            Outcome::Loss => (Font::Loss, format!("✗ {words}"), "than"),
            Outcome::Noise if cell.is_within_noise == Some(true) => {
                (Font::Muted, "within the noise".to_owned(), "of")
            }
            Outcome::Noise => (Font::Muted, text::ratio(ratio), "as"),
        };
        if self.all.get(at + 1).is_some_and(|next| next.server == series.server) {
            return Some((font, words));
        }
        Some((font, format!("{words} {link} {}", self.names.of(baseline.server))))
    }
}

/// Says what a job does, in words that hold for every `--scale`.
pub(super) fn describe(job: &str) -> &'static str {
    match job {
        "quiet" => "no job is running",
        "lists" => "eight clients each list a quarter of the pods",
        "keys" => "a client reads all keys, without their values",
        "snapshot" => "a client saves a snapshot of the store",
        "hash" => "the server computes a hash of the store",
        "rewrite" => "32 writers replace every second pod",
        "compact" => "the server compacts the history of that rewrite",
        "compact-one" => "the server compacts a single old version",
        "watchers" => "a client updates a key whose watchers never read",
        "large" => "32 writers put values of 1 MB",
        "revoke" => "a client revokes a lease with many keys",
        "delete" => "one request deletes a large range of keys",
        _ => "",
    }
}
