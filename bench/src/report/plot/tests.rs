//! Checks the plots of reports whose results are known, by reading their SVG.

use std::path::Path;

use super::canvas::Font;
use super::{Style, WIDTH, bars, curves, format_warning};
use crate::report::document::Document;
use crate::report::jobs::{self, JOBS, PUT_P99};
use crate::report::model::{Better, Figure, Run, Step};
use crate::report::rounds::Series;
use crate::report::tests::{document, failing, run};

const ETCD: &str = "etcd, 1 member, safe";
const OURS: &str = "Ringbolt, 1 member, safe";

/// Returns a run at a set rate, with etcd as its baseline.
fn paced(server: &str, round: usize, us: u64) -> Run {
    let parameters = [("rate".to_owned(), "500".to_owned())].into();
    Run { baseline: Some(ETCD.to_owned()), parameters, ..run(server, round, 500, us) }
}

/// Returns the attributes and the content of each element that starts in this way.
fn elements<'a>(svg: &'a str, start: &str) -> Vec<(&'a str, &'a str)> {
    let lines = svg.lines().filter_map(|line| line.strip_prefix(start)?.rsplit_once("</"));
    lines.filter_map(|(element, _)| element.split_once('>')).collect()
}

fn number(attributes: &str, name: &str) -> f64 {
    let value = attributes.split(&format!(" {name}=\"")).nth(1).and_then(|it| it.split('"').next());
    value.and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("{name} in {attributes}"))
}

fn bar_widths(svg: &str) -> Vec<f64> {
    elements(svg, r#"<rect class="bar""#).iter().map(|(it, _)| number(it, "width")).collect()
}

fn texts(svg: &str) -> Vec<&str> {
    elements(svg, "<text").into_iter().map(|(_, text)| text).collect()
}

fn curve_titles(document: &Document) -> Vec<String> {
    curves::all(document, &Series::all(&document.runs)).into_iter().map(|it| it.title).collect()
}

#[test]
fn bars_of_all_jobs_are_in_proportion_to_their_values() {
    let tail = |server, us: [f64; 2]| {
        let figures = ["lists", "delete"].into_iter().zip(us).map(|(job, us)| {
            Figure::new(&jobs::figure_name(job, PUT_P99), "µs", us, Better::Lower)
        });
        Run { workload: jobs::WORKLOAD.into(), figures: figures.collect(), ..paced(server, 0, 1) }
    };
    let chart = bars::headline(&document(vec![tail(ETCD, [315e3, 1e6]), tail(OURS, [5e3, 2e6])]));
    for svg in [WIDTH, 400.0].map(|width| chart.draw(width)) {
        let widths = bar_widths(&svg);
        assert_eq!(widths.len(), 4);
        for (width, ms) in widths.iter().zip([315.0, 5.0, 1000.0, 2000.0]) {
            assert!((width - widths[3] * ms / 2000.0).abs() < 0.02, "{widths:?}");
        }
        assert!(widths[3] > 300.0, "{widths:?}");
        assert_eq!(svg.matches("1 member, safe").count(), 1);
        assert!(svg.contains("63 times lower") && svg.contains("lists: eight clients"), "{svg}");
    }
}

#[test]
fn every_job_is_explained() {
    for (job, _) in JOBS {
        assert!(!bars::describe(job).is_empty(), "{job}");
    }
}

#[test]
fn a_win_a_loss_and_noise_differ_in_colour_and_in_text() {
    let ratio = |ours: [u64; 3]| {
        let runs = ours.into_iter().enumerate();
        let runs = runs.flat_map(|(round, us)| [paced(ETCD, round, 1000), paced(OURS, round, us)]);
        let mut chart = bars::headline(&document(runs.collect()));
        assert_eq!(chart.groups[0].label, "put: p99 (lower is better)");
        chart.groups[0].bars[1].ratio.take().expect("a ratio")
    };
    assert_eq!(ratio([400; 3]), (Font::Win, "✓ 2.5 times lower".to_owned()));
    assert_eq!(ratio([1500; 3]), (Font::Loss, "✗ 1.5 times higher".to_owned()));
    assert_eq!(ratio([800, 900, 1200]), (Font::Muted, "within the noise".to_owned()));
}

#[test]
fn a_search_that_found_no_limit_makes_the_ratio_a_bound() {
    let ratio = |bounds: [bool; 2]| {
        let search = |server, value, is_lower_bound| {
            let figure =
                Figure { is_lower_bound, ..Figure::new("rate", "", value, Better::Higher) };
            Run { figures: vec![figure], steps: vec![Step::default()], ..paced(server, 0, 1000) }
        };
        let runs = vec![search(OURS, 300.0, bounds[0]), search(ETCD, 100.0, bounds[1])];
        bars::headline(&document(runs)).groups[0].bars[0].ratio.take().map(|(_, words)| words)
    };
    assert_eq!(ratio([true, false]).as_deref(), Some("✓ at least 3.0 times higher than etcd"));
    assert_eq!(ratio([false, true]), None);
}

#[test]
fn the_plot_of_a_search_has_a_line_at_its_limit() {
    let steps = vec![Step { offered: 900, per_second: 900.0, p99_us: 700, ..Step::default() }];
    let parameters = [("p99".to_owned(), "5ms".to_owned())].into();
    let document = document(vec![Run { steps, parameters, ..run(OURS, 0, 500, 1000) }]);
    let chart = curves::all(&document, &Series::all(&document.runs)).remove(0);
    assert_eq!(chart.lines[1].name, "limit of 5.00 ms");
    assert_eq!(chart.lines[1].parts, [[(0.0, 5000.0), (900.0, 5000.0)]]);
}

#[test]
fn a_failed_server_keeps_its_row_and_has_no_bar() {
    let dead = Run { error: Some("died".to_owned()), ..paced(OURS, 0, 1) };
    let svg = bars::headline(&document(vec![paced(ETCD, 0, 1000), dead])).draw(WIDTH);
    assert!(texts(&svg).windows(2).any(|row| row == ["Ringbolt", "ended early"]), "{svg}");
    assert_eq!(bar_widths(&svg).len(), 2, "etcd's p99 and p50");
}

#[test]
fn no_text_overlaps_another_or_leaves_the_picture() {
    let long = "a-very-long-host-name.".repeat(7);
    let servers = [ETCD, OURS, "etcd, 3 members, unsafe-no-fsync", &long, "kine", "b:2379"];
    let document =
        document(servers.map(|server| paced(server, 0, 70 * server.len() as u64)).into());
    let curves = curves::all(&document, &Series::all(&document.runs));
    for width in [WIDTH, 400.0] {
        for svg in [bars::headline(&document).draw(width), super::LineChart::draw(&curves, width)] {
            let mut taken: Vec<(f64, f64, f64)> = Vec::new();
            for (attributes, text) in elements(&svg, "<text") {
                let font = if attributes.contains("bold") { Font::Bold } else { Font::Plain };
                let (length, y) = (font.width(text), number(attributes, "y"));
                let before = [("\"middle\"", 0.5), ("\"end\"", 1.0)];
                let before = before.iter().find(|(anchor, _)| attributes.contains(anchor));
                let left = number(attributes, "x") - length * before.map_or(0.0, |it| it.1);
                let right = left + length;
                assert!(left >= 0.0 && right <= width, "{text} is cut");
                let touches =
                    |it: &(f64, f64, f64)| (it.2 - y).abs() < 13.0 && it.0 < right && left < it.1;
                assert!(!taken.iter().any(touches), "{text} overlaps in {svg}");
                taken.push((left, right, y));
            }
            assert!(taken.len() > 20);
        }
    }
}

#[test]
fn a_product_keeps_its_colour_and_no_two_servers_share_one() {
    let styles = |all: &[&str]| all.iter().map(|it| Style::among(all, it).0).collect::<Vec<_>>();
    assert_eq!(styles(&[OURS, ETCD, "etcd, 3 members", "127.0.0.1:2379"]), [1, 0, 2, 3]);
    assert_eq!(styles(&["old", "ringbolt", "kine", "other"]), [0, 1, 2, 3]);
}

#[test]
fn a_set_rate_gets_no_plot_of_throughput_but_one_of_its_failures() {
    let latency = ["put: latency by percentile", "put: latency over time"];
    assert_eq!(curve_titles(&document(vec![paced(ETCD, 0, 1000)])), latency);
    let mut failed = failing(paced(ETCD, 0, 1000), "Unavailable", 7);
    failed.operations[0].timeline[3].errors = 7;
    assert_eq!(curve_titles(&document(vec![failed]))[2..], ["put: failures per second over time"]);
    let throughput = ["put: successes per second over time", "put: p99 against throughput"];
    assert_eq!(curve_titles(&document(vec![run(ETCD, 0, 500, 1000)]))[2..], throughput);
}

#[test]
fn a_latency_axis_is_linear_unless_a_peak_flattens_every_line() {
    let over_time = |peak_us| {
        let mut runs = vec![paced(ETCD, 0, 100_000), paced(OURS, 0, 1000)];
        runs[0].operations[0].timeline[3].p99_us = peak_us;
        let document = document(runs);
        let chart = curves::all(&document, &Series::all(&document.runs)).remove(1);
        ((chart.y.share(1e5) / chart.y.share(1e3)).round(), chart.subtitle.contains("logarithmic"))
    };
    assert_eq!(over_time(500_000), (100.0, false));
    assert_eq!(over_time(9_000_000), (3.0, true));
}

#[test]
fn a_file_name_of_another_format_gets_a_warning() {
    let warning = |name| format_warning(Path::new(name));
    assert_eq!(["a.svg", "-", "/dev/stdout"].map(warning), [None, None, None]);
    let text = warning("a b.PNG").expect("a warning");
    assert!(text.ends_with("rsvg-convert -o 'a b.png' 'a b.svg'"), "{text}");
    assert!(text.lines().all(|line| line.len() <= 100), "{text}");
}
