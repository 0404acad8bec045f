//! Latency by percentile, over time and against throughput.
//!
//! With several servers a line is a server. With one, it is an operation or a percentile.

use std::io;

use hdrhistogram::Histogram;

use super::axis::Axis;
use super::draw::{self, Line, Style};
use super::{Plot, server_style};
use crate::report::document::{Document, Point};
use crate::report::model::Step;
use crate::report::rounds::{Series, Spread, distinct};
use crate::report::text::MICROSECONDS;

/// Points per halving of the distance to 100 %.
const TICKS_PER_HALF: u32 = 10;
/// A load whose values are further apart than this factor gets a logarithmic axis.
const LINEAR_RANGE_MAX: f64 = 20.0;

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

/// Draws all curves of one workload, except those without a point.
pub fn all(document: &Document, all: &[Series]) -> io::Result<Vec<Plot>> {
    let curves = Curves { document, all };
    let operations = distinct(all.iter().flat_map(Series::operation_names));
    let mut plots = Vec::new();
    let step = curves.steps().next();
    if let Some(step) = step {
        plots.push(curves.search(&format!("offered {}", step.unit), |step| step.offered as f64));
        plots.push(curves.search("successes per second", |step| step.per_second));
    }
    if let Some(headline) = operations.first() {
        plots.push(curves.percentiles(if all.len() == 1 { &operations } else { &operations[..1] }));
        plots.push(curves.latency_over_time(headline));
        plots.push(curves.rate_over_time(headline));
        plots.extend(step.is_none().then(|| curves.intervals(headline)));
    }
    for other in operations.iter().skip(1) {
        plots.push(match all {
            [_] => curves.latency_over_time(other),
            _ => curves.percentiles(&[other]),
        });
    }
    plots.into_iter().filter_map(Result::transpose).collect()
}

impl Curves<'_> {
    fn percentiles(&self, operations: &[&str]) -> io::Result<Option<Plot>> {
        let curve = |series: &Series, operation: &str| {
            series.histogram(operation).iter().map(percentile_curve).collect()
        };
        let lines = match self.all {
            [series] if operations.len() > 1 => {
                let line = |(index, name): (usize, &&str)| {
                    Line::new(name, Style(index), curve(series, name))
                };
                operations.iter().enumerate().map(line).collect()
            }
            _ => self.per_server(|series| curve(series, operations[0])),
        };
        let name =
            if let [name] = operations { format!("{name}: latency") } else { "Latency".into() };
        let rounds = if self.has_rounds() { "All rounds together. " } else { "" };
        let x = (Axis::nines(xs(&lines).fold(0.0, f64::max)), "percentile");
        let y = (latency_axis(&lines), "latency");
        plot((format!("{name} by percentile"), format!("{}{rounds}", self.step())), x, y, &lines)
    }

    fn latency_over_time(&self, operation: &str) -> io::Result<Option<Plot>> {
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
        let note = format!("{}{}A gap is a time without a success.", self.step(), self.round());
        let caption = (format!("{operation}: {what} over time"), note);
        plot(caption, self.time_axis(operation), (latency_axis(&lines), what), &lines)
    }

    fn rate_over_time(&self, operation: &str) -> io::Result<Option<Plot>> {
        let mut lines = self.per_server(|it| over_time(timeline(it, operation), RATE));
        if let [series] = self.all {
            let points = timeline(series, operation);
            if points.iter().any(|point| point.errors > 0) {
                let starts = std::iter::once(0.0).chain(points.iter().map(|point| point.end_s));
                let failures = points.iter().zip(starts).map(|(point, start_s)| {
                    (point.end_s, point.errors as f64 / (point.end_s - start_s))
                });
                let parts = vec![failures.collect()];
                lines[0].name = "successes".to_owned();
                lines.push(Line::new("failures", Style(lines[0].style.0 + 1), parts));
            }
        }
        let caption =
            (format!("{operation}: throughput over time"), [self.step(), self.round()].concat());
        let y = (rate_axis(ys(&lines)), "per second");
        plot(caption, self.time_axis(operation), y, &lines)
    }

    fn intervals(&self, operation: &str) -> io::Result<Option<Plot>> {
        let lines = self.per_server(|series| {
            let points = timeline(series, operation).iter();
            points.filter_map(|point| Some(vec![(point.per_second, P99(point)?)])).collect()
        });
        let note = format!("{}Each point is one interval of the run.", self.round());
        let caption = (format!("{operation}: p99 against throughput"), note);
        let x = (rate_axis(xs(&lines)), "successes per second");
        plot(caption, x, (latency_axis(&lines), "p99"), &lines)
    }

    fn search(&self, title: &str, load: fn(&Step) -> f64) -> io::Result<Option<Plot>> {
        let line = |series: &Series| {
            let runs = series.best_available();
            let mut steps: Vec<&Step> = runs.iter().take(1).flat_map(|run| &run.steps).collect();
            steps.retain(|step| step.per_second > 0.0);
            steps.sort_by_key(|step| step.offered);
            let point = |step: &&Step| (load(step), step.p99_us as f64);
            let mut parts = vec![steps.iter().map(point).collect()];
            let (held, missed): (Vec<&Step>, _) = steps.iter().partition(|it| it.missed.is_none());
            parts.extend(held.iter().map(|step| vec![point(step)]));
            Line { hollow: missed.iter().map(point).collect(), ..self.line(series, parts) }
        };
        let lines: Vec<Line> = self.all.iter().map(line).collect();
        let x = match Spread::of(xs(&lines)) {
            Some(it) if it.highest > it.lowest * LINEAR_RANGE_MAX => {
                Axis::logarithmic(xs(&lines), "")
            }
            _ => rate_axis(xs(&lines)),
        };
        let note = format!("{}Each point is a step. A hollow one was not held.", self.round());
        let caption = (format!("Search: p99 against {title}"), note);
        plot(caption, (x, title), (latency_axis(&lines), "p99"), &lines)
    }

    fn per_server(&self, parts: impl Fn(&Series) -> Vec<Vec<(f64, f64)>>) -> Vec<Line> {
        self.all.iter().map(|series| self.line(series, parts(series))).collect()
    }

    fn line(&self, series: &Series, parts: Vec<Vec<(f64, f64)>>) -> Line {
        let mark = if series.complete().is_empty() { " (ended early)" } else { "" };
        let style = server_style(self.document, series.server);
        Line::new(&format!("{}{mark}", series.server), style, parts)
    }

    fn time_axis(&self, operation: &str) -> (Axis, &'static str) {
        let last = self.all.iter().filter_map(|series| timeline(series, operation).last());
        // The replies that arrive just after a run of 8 s do not extend the axis to 10 s.
        (Axis::linear(last.map(|point| point.end_s * 0.995), ""), "time of completion, s")
    }

    fn steps(&self) -> impl Iterator<Item = &Step> {
        self.all.iter().flat_map(|series| &series.runs).flat_map(|run| &run.steps)
    }

    fn has_rounds(&self) -> bool {
        self.all.iter().any(|series| series.runs.len() > 1)
    }

    fn step(&self) -> &'static str {
        if self.steps().next().is_some() { "The best step of the search. " } else { "" }
    }

    fn round(&self) -> &'static str {
        if self.has_rounds() { "The first complete round. " } else { "" }
    }
}

fn plot(
    (title, note): (String, String),
    x: (Axis, &str),
    y: (Axis, &str),
    lines: &[Line],
) -> io::Result<Option<Plot>> {
    let drawn = lines.iter().filter(|line| line.parts.iter().any(|part| !part.is_empty()));
    let legend: Vec<_> = drawn.map(|line| (line.name.clone(), line.style)).collect();
    if legend.is_empty() {
        return Ok(None);
    }
    Ok(Some(Plot { title, note, svg: draw::lines(x, y, lines)?, legend }))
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

/// Leaves room beyond a steady rate, which is often a round value.
fn rate_axis(rates: impl Iterator<Item = f64>) -> Axis {
    Axis::linear(rates.map(|rate| rate * 1.02), "")
}

fn latency_axis(lines: &[Line]) -> Axis {
    Axis::logarithmic(ys(lines), MICROSECONDS)
}

fn xs(lines: &[Line]) -> impl Iterator<Item = f64> {
    lines.iter().flat_map(|line| &line.parts).flatten().map(|(x, _)| *x)
}

fn ys(lines: &[Line]) -> impl Iterator<Item = f64> {
    lines.iter().flat_map(|line| &line.parts).flatten().map(|(_, y)| *y)
}
