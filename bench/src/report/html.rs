//! A report as one HTML page, without scripts or external resources.

use maud::{DOCTYPE, Html, html};

use super::document::Document;
use super::jobs;
use super::page::Page;
use super::plot::bars::Bars;
use super::plot::{BarChart, LineChart, WIDTH, curves};
use super::rounds::{Outcome, Series, has_headline};
use super::tables::{self, Table};
use super::text::printable;

/// Makes the browser refuse scripts and requests, should any text ever be taken as markup.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";
/// The width of a plot that fits a phone, and of which two fit side by side on a wider screen.
const NARROW: f64 = 400.0;

/// The plots of one workload.
struct Plots {
    main: Html,
    curves: Vec<LineChart>,
    stages: Option<BarChart>,
}

/// Returns the text of `--html`. Without a document, as for `diff`, the page has no plots.
pub fn render(page: &Page, document: Option<&Document>) -> String {
    let plots = document.map(Plots::of_each_workload).unwrap_or_default();
    let html = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="Content-Security-Policy" content=(POLICY);
                title { (printable(&page.title)) }
                style { (Html::from_already_escaped_const(include_str!("page.css"))) }
            }
            body {
                h1 { (printable(&page.title)) }
                p.verdict { (printable(&page.verdict)) }
                @for line in &page.intro { p { (printable(line)) } }
                dl {
                    @for (name, value) in &page.facts {
                        dt { (printable(name)) } dd { (words(value)) }
                    }
                }
                @for each in &plots { (each.main) }
                @for each in &page.results { (table(each)) }
                @for note in &page.notes { p { (printable(note)) } }
                (notice("notice failed", "Incomplete", &page.failures))
                (notice("notice", "Warnings", &page.warnings))
                @for each in &plots { (each.further()) }
                @if !page.details.is_empty() { h2 { "Details" } }
                @for each in &page.details { (table(each)) }
                @if let Some(document) = document {
                    @if document.only_run().is_none() { (runs(document)) }
                    h2 { "Method" }
                    (method(document))
                }
            }
        }
    };
    html.into_string() + "\n"
}

impl Plots {
    fn of_each_workload(document: &Document) -> Vec<Plots> {
        Series::by_workload(&document.runs).iter().map(|all| Plots::new(document, all)).collect()
    }

    /// The bars of a single server compare nothing, so its main plot is its first curve.
    fn new(document: &Document, all: &[Series]) -> Plots {
        let bars = Bars::new(document, all);
        let mut curves = curves::all(document, all);
        let is_alone = matches!(all, [only] if only.workload != jobs::WORKLOAD);
        let main = if !is_alone || !has_headline(all) {
            let chart = bars.results();
            at_both_widths(|width| chart.draw(width))
        } else if curves.is_empty() {
            Html::default()
        } else {
            let first = [curves.remove(0)];
            at_both_widths(|width| LineChart::draw(&first, width))
        };
        Plots { main, curves, stages: bars.stages() }
    }

    fn further(&self) -> Html {
        html! {
            @if !self.curves.is_empty() || self.stages.is_some() { h2 { "More plots" } }
            .plots {
                @for chart in self.curves.chunks(1) {
                    figure { (Html::from_already_escaped(LineChart::draw(chart, NARROW))) }
                }
            }
            @if let Some(chart) = &self.stages { (at_both_widths(|width| chart.draw(width))) }
        }
    }
}

/// The style sheet shows the picture that fits the screen. A wide one that is scaled down to a
/// phone could not be read.
fn at_both_widths(draw: impl Fn(f64) -> String) -> Html {
    html! {
        figure.wide { (Html::from_already_escaped(draw(WIDTH))) }
        figure.narrow { (Html::from_already_escaped(draw(NARROW))) }
    }
}

/// Keeps a browser from breaking a line after the dashes of a flag.
fn words(text: &str) -> Html {
    html! {
        @for word in printable(text).split_inclusive(' ') {
            @if word.starts_with('-') { span.flag { (word.trim_end()) } " " } @else { (word) }
        }
    }
}

/// Returns the tables of each run, folded up.
fn runs(document: &Document) -> Html {
    html! {
        h2 { "Each run" }
        @for run in &document.runs {
            details {
                summary {
                    (printable(&tables::run_name(document, run).unwrap_or_default()))
                    @if run.has_ended_early() { " (ended early)" }
                }
                @for each in tables::of_run(run) { (table(&each)) }
            }
        }
    }
}

fn method(document: &Document) -> Html {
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

fn notice(class: &str, title: &str, lines: &[String]) -> Html {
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

fn table(table: &Table) -> Html {
    let is_number = |column: usize| table.numeric.contains(&column);
    let is = |outcome, cell| table.outcomes.get(&cell) == Some(&outcome);
    html! {
        @if !table.rows.is_empty() {
            .title { (printable(&table.title)) }
            .table {
                table {
                    tr {
                        @for (column, name) in table.header.iter().enumerate() {
                            th.number[is_number(column)] { (printable(name)) }
                        }
                    }
                    @for (index, row) in table.rows.iter().enumerate() {
                        tr {
                            @for (column, cell) in row.iter().enumerate() {
                                td.number[is_number(column)]
                                    .win[is(Outcome::Win, (index, column))]
                                    .loss[is(Outcome::Loss, (index, column))] { (printable(cell)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Page, render};
    use crate::report::model::Run;
    use crate::report::tests::{document, run};

    #[test]
    fn the_verdict_comes_first_and_wins_and_losses_are_marked() {
        let (version, warnings) = (Some("1.2.3".to_owned()), vec!["a doubt".to_owned()]);
        let ours = Run { version, warnings, ..run("ours", 0, 1000, 3000) };
        let document = document(vec![run("etcd", 0, 500, 1000), ours]);
        let page = render(&Page::of(&document), Some(&document));
        let parts =
            ["<h1>put on etcd and ours", "\"verdict\"", "1.2.3", "<svg", "<table", "a doubt"];
        assert!(parts.map(|part| page.find(part).expect(part)).is_sorted(), "{page}");
        for cell in ["win\">2.0 times higher</td>", "loss\">3.0 times higher</td>"] {
            assert!(page.contains(cell), "{cell} in {page}");
        }
    }
}
