//! The report as one HTML page, without scripts or external resources.

use std::io;

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::document::Document;
use super::jobs;
use super::page::Page;
use super::plot::{Plot, Style, bars, curves};
use super::rounds::Series;
use super::tables::{self, Table};
use super::text::printable;

/// Makes the browser refuse scripts and requests, should any text ever be taken as markup.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";

/// Returns the text of `--html`.
pub fn render(page: &Page, document: Option<&Document>) -> io::Result<String> {
    let mut sections = Vec::new();
    if let Some(document) = document {
        for all in Series::by_workload(&document.runs) {
            sections.push(workload(document, &all)?);
        }
    }
    let title = printable(&page.title);
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="Content-Security-Policy" content=(POLICY);
                title { (title) }
                style { (PreEscaped(include_str!("page.css"))) }
            }
            body {
                h1 { (title) }
                p { strong { (printable(&page.verdict)) } }
                @for line in &page.intro { p { (printable(line)) } }
                dl {
                    @for (label, value) in &page.facts {
                        dt { (printable(label)) } dd { (printable(value)) }
                    }
                }
                @for each in &page.results { (table(each)) }
                @for note in &page.notes { p { (printable(note)) } }
                (notice("notice failed", "Incomplete", &page.failures))
                (notice("notice", "Warnings", &page.warnings))
                @for section in sections { (section) }
                h2 { "Details" }
                @for each in &page.details { (table(each)) }
                @if let Some(document) = document {
                    @if document.only_run().is_none() { (runs(document)) }
                    h2 { "Method" }
                    (method(document))
                }
            }
        }
    };
    Ok(page.into_string() + "\n")
}

fn workload(document: &Document, all: &[Series]) -> io::Result<Markup> {
    let name = all.first().map_or("", |series| series.workload);
    let rows = tables::shown_rows(document, name);
    let (curves, stages) = (curves::all(document, all)?, bars::stages(all)?);
    Ok(html! {
        @if name == jobs::WORKLOAD {
            figure { (PreEscaped(bars::headline(document)?)) }
        } @else if document.only_run().is_none() {
            @for svg in bars::all(document, all, &rows)? { figure { (PreEscaped(svg)) } }
        }
        @if !curves.is_empty() {
            h2 { "Latency and throughput" }
            .plots { @for plot in &curves { (figure(plot, line_key)) } }
        }
        @if let Some(plot) = &stages {
            h2 { "Inside the server" }
            (figure(plot, area_key))
        }
    })
}

/// Returns each run, folded up.
fn runs(document: &Document) -> Markup {
    html! {
        @for run in &document.runs {
            details {
                summary {
                    (printable(&tables::run_name(document, run).unwrap_or_default()))
                    @if run.error.is_some() { " (ended early)" }
                }
                @for each in tables::of_run(run) { (table(&each)) }
            }
        }
    }
}

fn method(document: &Document) -> Markup {
    html! {
        p {
            "Latency is measured by the client and covers successes only; failures are counted by \
             their status. At a set rate it counts from the time at which a request was due, so \
             a stall delays every request that was due during it. Without a rate each client \
             waits for its response, and a stall delays only the requests in flight."
        }
        @if document.only_run().is_none() {
            p {
                "A value is the median over the rounds. A ratio divides a server's value by its \
                 baseline's in the same round, so that a drift of the machine affects both; the \
                 median of these ratios can differ from the ratio of the medians. A range is from \
                 the lowest round to the highest, and is not a confidence interval. Runs that \
                 ended early are in no median and no ratio."
            }
        }
        p { "Absolute values depend on the machine, its disk and whatever else ran on it." }
    }
}

fn notice(class: &str, title: &str, lines: &[String]) -> Markup {
    html! {
        @if !lines.is_empty() {
            div class=(class) {
                strong { (title) }
                ul { @for text in lines { li {
                    @for (index, line) in text.lines().enumerate() {
                        @if index > 0 { br; }
                        (printable(line))
                    }
                } } }
            }
        }
    }
}

fn table(table: &Table) -> Markup {
    let is_number = |column: usize| table.numeric.contains(&column);
    html! {
        @if !table.rows.is_empty() {
            .table {
                .title { (printable(&table.title)) }
                table {
                    tr {
                        @for (column, name) in table.header.iter().enumerate() {
                            th.number[is_number(column)] { (printable(name)) }
                        }
                    }
                    @for row in &table.rows {
                        tr {
                            @for (column, cell) in row.iter().enumerate() {
                                td.number[is_number(column)] { (printable(cell)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// `key` draws the sample of a style in the legend.
fn figure(plot: &Plot, key: fn(Style) -> Markup) -> Markup {
    html! {
        figure {
            figcaption { .title { (printable(&plot.title)) } .note { (plot.note) } }
            (PreEscaped(&plot.svg))
            .legend {
                @for (name, style) in &plot.legend {
                    span { svg width="30" height="10" { (key(*style)) } (printable(name)) }
                }
            }
        }
    }
}

fn line_key(style: Style) -> Markup {
    let (colour, dashes) = (style.css(), style.is_dashed().then_some("6 4"));
    html! {
        path d="M0 5H30" stroke=(colour) stroke-width="2" stroke-dasharray=[dashes] {}
        @if style.is_dashed() {
            path d="M15 0l5 9h-10z" fill=(colour) {}
        } @else {
            circle cx="15" cy="5" r="3.5" fill=(colour) {}
        }
    }
}

fn area_key(style: Style) -> Markup {
    html! { rect width="30" height="10" fill=(style.css()) {} }
}
