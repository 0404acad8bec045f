//! Bar charts: one measure on each server, the ratios of many, and the stages of a request.

use std::io;

use super::axis::Axis;
use super::draw::{self, Bar, Style};
use super::{Plot, bar_style};
use crate::report::document::Document;
use crate::report::jobs::{self, DURATION, JOBS, LATENCIES};
use crate::report::model::Better;
use crate::report::rounds::{Row, Series, Spread, distinct, has_headline, leading};
use crate::report::tables;
use crate::report::text::{self, MICROSECONDS};

/// Returns the chart that sums up the report: the headline of each server. If the runs have
/// only figures, none of which is the headline, it is their ratios.
pub fn headline(document: &Document) -> io::Result<String> {
    let rows: Vec<&Row> = document.summary.iter().collect();
    let all = Series::all(&document.runs);
    if all.first().is_some_and(|series| series.workload == jobs::WORKLOAD) {
        return during_jobs(document, &all);
    }
    match (ratios(document, &rows)?, leading(&all, &rows).first()) {
        (Some(svg), _) if !has_headline(&all) => Ok(svg),
        (_, Some(first)) => measure(document, first),
        (_, None) => {
            let bars: Vec<Bar> = all.iter().map(no_bar).collect();
            draw::bars(Some("No complete result"), (Axis::linear([], ""), ""), &bars)
        }
    }
}

/// Draws the charts of one workload: its result, or its rate and p99, or the ratios of its figures.
pub fn all(document: &Document, all: &[Series], rows: &[&Row]) -> io::Result<Vec<String>> {
    if !has_headline(all) {
        return Ok(ratios(document, rows)?.into_iter().collect());
    }
    // The p99 of a search is near the bound that it was given.
    let is_search = all.iter().any(Series::is_search);
    let leading = leading(all, rows);
    let second = leading.get(2).filter(|row| !is_search && row.measure.better != Better::Neither);
    leading.first().into_iter().chain(second).map(|row| measure(document, row)).collect()
}

/// Draws the median of a measure on each server, with its range over the rounds.
fn measure(document: &Document, row: &Row) -> io::Result<String> {
    let unit = row.measure.unit.as_str();
    let mut all = Series::all(&document.runs);
    all.retain(|series| series.workload == row.measure.workload);
    let bar = |series: &Series| {
        let (label, style) = (series.server.to_owned(), bar_style(document, series.server));
        let Some(cell) = row.cell(series.server) else { return no_bar(series) };
        let note = series.qualifier().to_owned() + &text::quantity(cell.value.median, unit);
        Bar {
            label,
            pieces: vec![(0.0, cell.value.median, style)],
            range: whisker(cell.value),
            note,
        }
    };
    let bars: Vec<Bar> = all.iter().map(bar).collect();
    let axis = Axis::linear(row.servers.iter().map(|cell| cell.value.highest), unit);
    let mut title = row.measure.label() + direction(row);
    if row.measure.operation.as_ref() != Some(&row.measure.workload) {
        title = format!("{}, {title}", row.measure.workload);
    }
    let unit = match unit {
        MICROSECONDS => "latency",
        "/s" => "per second",
        unit => unit,
    };
    let rounds = rounds(row.servers.iter().map(|cell| cell.value));
    draw::bars(Some(&title), (axis, &format!("{unit} ({rounds})")), &bars)
}

/// Draws the quiet client's put p99 during each job, with a whisker to its slowest put.
fn during_jobs(document: &Document, all: &[Series]) -> io::Result<String> {
    let bar = |job: &str, series: &Series| {
        let [p99, max] = LATENCIES[0].map(|it| Some(jobs::spread(series, job, it)?.median));
        let duration = jobs::median_text(series, job, DURATION);
        Some(Bar {
            label: format!("{job}: {}", series.server),
            pieces: vec![(0.0, p99?, bar_style(document, series.server))],
            range: p99.zip(max),
            note: format!("{}; the job takes {duration}", text::latency(p99?)),
        })
    };
    let bars = JOBS.iter().flat_map(|(job, _)| all.iter().filter_map(|series| bar(job, series)));
    let bars: Vec<Bar> = bars.collect();
    let ends = bars.iter().filter_map(|bar| bar.range).flat_map(|(p99, max)| [p99 / 2.0, max]);
    let axis = Axis::logarithmic(ends, MICROSECONDS);
    let title = "A quiet client's puts during each job (lower is better)";
    draw::bars(Some(title), (axis, "p99, with a whisker to the slowest put (medians)"), &bars)
}

/// Draws the ratio of each measure to the baseline. Returns `None` if there is none.
fn ratios(document: &Document, rows: &[&Row]) -> io::Result<Option<String>> {
    let rows = rows.iter().filter(|row| row.measure.better != Better::Neither);
    let cells = rows.flat_map(|row| row.servers.iter().map(move |cell| (*row, cell)));
    let all: Vec<_> = cells.filter_map(|(row, cell)| Some((row, cell, cell.ratio?))).collect();
    let pairs = distinct(all.iter().map(|(_, cell, _)| (&cell.server, cell.baseline.as_deref())));
    let title = match pairs[..] {
        [] => return Ok(None),
        [(server, Some(baseline))] => format!("{server} ÷ {baseline}"),
        _ => "Each server ÷ its baseline".to_owned(),
    };
    let bars = all.iter().map(|(row, cell, ratio)| {
        let server = if pairs.len() > 1 { format!(", {}", cell.server) } else { String::new() };
        Bar {
            label: row.measure.label() + &server,
            pieces: vec![(1.0, ratio.median, bar_style(document, &cell.server))],
            range: whisker(*ratio),
            note: text::significant(ratio.median) + direction(row),
        }
    });
    let ends = all.iter().flat_map(|(_, _, ratio)| [ratio.lowest, ratio.highest]);
    let axis = Axis::logarithmic(ends.chain([1.0]), "");
    let rounds = rounds(all.iter().map(|(_, _, ratio)| *ratio));
    draw::bars(Some(&title), (axis, &format!("ratio ({rounds})")), &bars.collect::<Vec<_>>())
        .map(Some)
}

/// Draws the mean time in each stage, stacked. Returns `None` if no server has reported stages.
pub fn stages(all: &[Series]) -> io::Result<Option<Plot>> {
    let mut servers: Vec<_> = all.iter().map(|it| (it.server, tables::stage_medians(it))).collect();
    servers.retain(|(_, stages)| !stages.is_empty());
    let names = distinct(servers.iter().flat_map(|(_, stages)| stages).map(|(name, ..)| *name));
    if names.is_empty() {
        return Ok(None);
    }
    let style = |name: &str| Style(names.iter().position(|each| *each == name).unwrap_or(0));
    let mut bars = Vec::new();
    for (server, stages) in &servers {
        let (mut end, mut pieces) = (0.0, Vec::new());
        for (name, mean_us, _) in stages {
            pieces.push((end, end + mean_us, style(name)));
            end += mean_us;
        }
        bars.push(Bar {
            label: (*server).to_owned(),
            pieces,
            range: None,
            note: text::latency(end),
        });
    }
    let ends = bars.iter().flat_map(|bar| &bar.pieces).map(|(_, end, _)| *end);
    let axis = (Axis::linear(ends, MICROSECONDS), "mean time of a request inside the server");
    Ok(Some(Plot {
        title: "Time in each stage of a request".to_owned(),
        note: "From the server's own histograms, without the network and the client.".to_owned(),
        svg: draw::bars(None, axis, &bars)?,
        legend: names.iter().map(|name| ((*name).to_owned(), style(name))).collect(),
    }))
}

fn no_bar(series: &Series) -> Bar {
    let note = if series.complete().is_empty() { "ended early" } else { "no value" };
    Bar { label: series.server.to_owned(), pieces: Vec::new(), range: None, note: note.to_owned() }
}

fn whisker(spread: Spread) -> Option<(f64, f64)> {
    (spread.count > 1).then_some((spread.lowest, spread.highest))
}

fn direction(row: &Row) -> &'static str {
    match row.measure.better {
        Better::Higher => " (higher is better)",
        Better::Lower => " (lower is better)",
        Better::Neither => "",
    }
}

/// Says what the bars and whiskers stand for.
fn rounds(spreads: impl Iterator<Item = Spread>) -> String {
    match distinct(spreads.map(|spread| spread.count))[..] {
        [1] => "one round".to_owned(),
        [count] => format!("median and range of {count} rounds"),
        _ => "median and range of the complete rounds".to_owned(),
    }
}
