//! Latency by percentile, over time and against the load.
//!
//! With several servers a line is a server. With one, it can be an operation or a percentile.

use hdrhistogram::Histogram;
use ringbolt_connect::quantity::duration;

use super::{Axis, Line, LineChart, Style};
use crate::report::document::{Document, Point};
use crate::report::model::Step;
use crate::report::names::Names;
use crate::report::rounds::{Series, distinct};
use crate::report::setting;
use crate::report::text::{self, MICROSECONDS};

/// Points per halving of the distance to 100 %.
const TICKS_PER_HALF: u32 = 10;
/// A line looks flat if it stays below this share of a plot's peak.
const FLAT_HEIGHT: f64 = 0.05;
/// The share of a flat line's points that may be higher.
const FLAT_EXCEPTIONS: f64 = 0.2;
/// An operation other than the first gets its own plot if one run has this many successes.
const SAMPLES_MIN: u64 = 10;

type Pick = fn(&Point) -> Option<f64>;

const P50: Pick = |point| point.p50_us.map(|us| us as f64);
const P99: Pick = |point| point.p99_us.map(|us| us as f64);
const MAX: Pick = |point| point.max_us.map(|us| us as f64);
const RATE: Pick = |point| Some(point.per_second);

/// The runs of one workload.
struct Curves<'a> {
    document: &'a Document,
    all: &'a [Series<'a>],
}

/// Returns all curves of one workload, except those without a point.
pub fn all(document: &Document, all: &[Series]) -> Vec<LineChart> {
    let curves = Curves { document, all };
    let operations = distinct(all.iter().flat_map(Series::operation_names));
    let mut charts = Vec::new();
    let step = all.iter().flat_map(|series| &series.runs).find_map(|run| run.steps.first());
    charts.extend(step.map(|step| curves.search(&step.unit)));
    if let Some(headline) = operations.first() {
        charts.push(curves.percentiles(if all.len() == 1 {
            &operations
        } else {
            &operations[..1]
        }));
        charts.push(curves.latency_over_time(headline));
        // Under a set load, the throughput is merely what the client has offered.
        if step.is_none() && !all.iter().any(Series::has_set_load) {
            charts.push(curves.rate_over_time(headline));
            charts.push(curves.intervals(headline));
        }
        charts.extend(curves.failures_over_time(headline));
    }
    let has_samples = |name: &&&str| {
        let mut runs = all.iter().flat_map(|series| series.operations(name));
        runs.any(|operation| operation.requests >= SAMPLES_MIN)
    };
    for other in operations.iter().skip(1).filter(has_samples) {
        charts.push(match all {
            [_] => curves.latency_over_time(other),
            _ => curves.percentiles(&[other]),
        });
    }
    charts.retain(|chart| points(&chart.lines).next().is_some());
    let caption = setting::caption(all, &Names::new(&document.runs));
    charts.iter_mut().for_each(|chart| chart.subtitle.insert_str(0, &caption));
    charts
}

impl Curves<'_> {
    fn percentiles(&self, operations: &[&str]) -> LineChart {
        let curve = |series: &Series, operation: &str| {
            series.histogram(operation).iter().map(percentile_curve).collect()
        };
        let (title, lines) = match (self.all, operations) {
            ([series], [_, _, ..]) => {
                let line = |(index, name): (usize, &&str)| {
                    Line::new(name, Style(index), curve(series, name))
                };
                ("Latency".to_owned(), operations.iter().enumerate().map(line).collect())
            }
            _ => {
                let lines = self.per_server(|series| curve(series, operations[0]));
                (format!("{}: latency", operations[0]), lines)
            }
        };
        let rounds = if self.has_rounds() { "All rounds together. " } else { "" };
        let samples = points(&lines).map(|(x, _)| x).fold(0.0, f64::max);
        let x = (Axis::nines(samples), "percentile, stretched towards 100");
        latency_chart(format!("{title} by percentile"), [self.step(), rounds].concat(), x, lines)
    }

    fn latency_over_time(&self, operation: &str) -> LineChart {
        let (lines, what) = match self.all {
            [series] => {
                let picks = [("max", MAX), ("p99", P99), ("p50", P50)].into_iter().enumerate();
                let line = |(index, (name, pick))| {
                    Line::new(name, Style(index), over_time(timeline(series, operation), pick))
                };
                (picks.map(line).collect(), "latency")
            }
            _ => (self.per_server(|it| over_time(timeline(it, operation), P99)), "p99"),
        };
        let has_gap = lines.iter().any(|line| line.parts.len() > 1);
        let gap = if has_gap { "A break in a line is a time without a success. " } else { "" };
        let (title, note) =
            (format!("{operation}: {what} over time"), [self.step(), self.round(), gap]);
        latency_chart(title, note.concat(), self.time_axis(operation), lines)
    }

    fn rate_over_time(&self, operation: &str) -> LineChart {
        let lines = self.per_server(|series| over_time(timeline(series, operation), RATE));
        let title = format!("{operation}: successes per second over time");
        linear_chart(title, self.round().to_owned(), self.time_axis(operation), lines)
    }

    /// Returns `None` if nothing has failed.
    fn failures_over_time(&self, operation: &str) -> Option<LineChart> {
        let lines = self.per_server(|series| {
            let points = timeline(series, operation);
            let starts = std::iter::once(0.0).chain(points.iter().map(|point| point.end_s));
            let rates = points.iter().zip(starts).map(|(point, start_s)| {
                (point.end_s, point.errors as f64 / (point.end_s - start_s))
            });
            vec![rates.collect()]
        });
        points(&lines).find(|(_, failures)| *failures > 0.0)?;
        let title = format!("{operation}: failures per second over time");
        let note = [self.step(), self.round()].concat();
        Some(linear_chart(title, note, self.time_axis(operation), lines))
    }

    fn intervals(&self, operation: &str) -> LineChart {
        let lines = self.per_server(|series| {
            let points = timeline(series, operation).iter();
            points.filter_map(|point| Some(vec![(point.per_second, P99(point)?)])).collect()
        });
        let note = format!("{}Each point is one interval of the run. ", self.round());
        let x = (Axis::linear(points(&lines).map(|(x, _)| x), ""), "successes per second");
        latency_chart(format!("{operation}: p99 against throughput"), note, x, lines)
    }

    fn search(&self, unit: &str) -> LineChart {
        let line = |series: &Series| {
            let runs = series.best_available();
            let mut steps: Vec<&Step> = runs.iter().take(1).flat_map(|run| &run.steps).collect();
            steps.retain(|step| step.per_second > 0.0);
            steps.sort_by_key(|step| step.offered);
            let point = |step: &&Step| (step.offered as f64, step.p99_us as f64);
            let mut parts = vec![steps.iter().map(point).collect()];
            let (held, missed): (Vec<&Step>, _) = steps.iter().partition(|it| it.missed.is_none());
            parts.extend(held.iter().map(|step| vec![point(step)]));
            Line { hollow: missed.iter().map(point).collect(), ..self.line(series, parts) }
        };
        let mut lines: Vec<Line> = self.all.iter().map(line).collect();
        lines.extend(self.limit(&lines));
        let note = format!("{}A hollow point is a load that was not held. ", self.round());
        let x = Axis::linear(points(&lines).map(|(x, _)| x), "");
        let title = "p99 at each step of the search".to_owned();
        latency_chart(title, note, (x, &format!("offered load, {unit}")), lines)
    }

    /// Returns a dashed line at the p99 that the steps of a search had to keep, unless it is so
    /// far above them that it would press them flat.
    fn limit(&self, lines: &[Line]) -> Option<Line> {
        let limit = self.all.iter().find_map(|series| series.parameter("p99"))?;
        let us = duration(&limit).ok()?.as_secs_f64() * 1e6;
        points(lines).find(|(_, y)| *y >= us * FLAT_HEIGHT)?;
        let end = points(lines).map(|(x, _)| x).reduce(f64::max)?;
        let name = format!("limit of {}", text::latency(us));
        Some(Line::new(&name, Style::GUIDE, vec![vec![(0.0, us), (end, us)]]))
    }

    fn per_server(&self, parts: impl Fn(&Series) -> Vec<Vec<(f64, f64)>>) -> Vec<Line> {
        self.all.iter().map(|series| self.line(series, parts(series))).collect()
    }

    fn line(&self, series: &Series, parts: Vec<Vec<(f64, f64)>>) -> Line {
        let mark = if series.complete().is_empty() { " (ended early)" } else { "" };
        let name = Names::new(&self.document.runs).of(series.server) + mark;
        Line::new(&name, Style::of_server(self.document, series.server), parts)
    }

    fn time_axis(&self, operation: &str) -> (Axis, &'static str) {
        let last = self.all.iter().filter_map(|series| timeline(series, operation).last());
        // The factor keeps the replies that arrive just after a run of 8 s from extending the axis
        // to 10 s.
        (Axis::linear(last.map(|point| point.end_s * 0.995), ""), "seconds since the start")
    }

    fn has_rounds(&self) -> bool {
        self.all.iter().any(|series| series.runs.len() > 1)
    }

    fn step(&self) -> &'static str {
        if self.all.iter().any(Series::is_search) { "The best step of the search. " } else { "" }
    }

    fn round(&self) -> &'static str {
        if self.has_rounds() { "The first complete round. " } else { "" }
    }
}

fn linear_chart(title: String, subtitle: String, x: (Axis, &str), lines: Vec<Line>) -> LineChart {
    let y = Axis::linear(points(&lines).map(|(_, y)| y), "");
    LineChart { title, subtitle, x: x.0, x_title: x.1.to_owned(), y, lines }
}

/// The latency axis is linear, so that a gap between two lines looks as large as it is, unless a
/// peak would press all lines flat against the bottom.
fn latency_chart(title: String, note: String, x: (Axis, &str), lines: Vec<Line>) -> LineChart {
    let mut chart = linear_chart(title, note, x, lines);
    let latencies = || points(&chart.lines).map(|(_, y)| y);
    let peak = latencies().fold(0.0, f64::max);
    let is_flat = |line: &Line| {
        let visible = line.points().filter(|(_, y)| *y >= peak * FLAT_HEIGHT).count();
        visible as f64 <= line.points().count() as f64 * FLAT_EXCEPTIONS
    };
    if chart.lines.iter().all(is_flat) {
        chart.y = Axis::logarithmic(latencies(), MICROSECONDS);
        chart.subtitle += "The latency axis is logarithmic, so differences look small.";
    } else {
        chart.y = Axis::linear([peak], MICROSECONDS);
    }
    chart
}

fn points(lines: &[Line]) -> impl Iterator<Item = (f64, f64)> {
    lines.iter().flat_map(Line::points)
}

/// Returns the points of [`Axis::nines`]. The last is the maximum, at the number of samples.
fn percentile_curve(histogram: &Histogram<u64>) -> Vec<(f64, f64)> {
    let samples = histogram.len() as f64;
    let steps = histogram.iter_quantiles(TICKS_PER_HALF).map(|step| {
        let x = (1.0 / (1.0 - step.quantile_iterated_to())).min(samples);
        (x, step.value_iterated_to() as f64)
    });
    steps.collect()
}

fn timeline<'a>(series: &Series<'a>, operation: &str) -> &'a [Point] {
    series.operations(operation).first().map_or(&[], |operation| &operation.timeline)
}

/// Splits a timeline at its gaps.
fn over_time(points: &[Point], pick: Pick) -> Vec<Vec<(f64, f64)>> {
    let place = |point: &Point| Some((point.end_s, pick(point)?));
    let parts = points.split(|point| pick(point).is_none());
    parts.map(|part| part.iter().filter_map(place).collect()).collect()
}
