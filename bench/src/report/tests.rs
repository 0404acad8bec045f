//! Checks the files and tables on reports whose results are known.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::context::Context;
use super::document::Document;
use super::model::{Better, Failures, Figure, Interval, Operation, Report, Run, Stage, Step};
use super::{Options, csv, hgrm, html, plot, terminal};

/// Returns a run of ten seconds whose latencies are spread evenly up to `us`.
pub fn run(server: &str, round: usize, per_second: u64, us: u64) -> Run {
    let mut latency_us = Histogram::new(3).expect("valid");
    for percent in 1..=100 {
        latency_us.record_n(us * percent / 100, per_second / 10).expect("resizes");
    }
    let interval = |second: u32| Interval {
        end_s: f64::from(second),
        per_second: per_second as f64 * (0.99 + 0.02 * f64::from(second % 2)),
        errors: 0,
        p50_us: us / 2,
        p99_us: us * 99 / 100,
        max_us: us,
    };
    let timeline = (1..=10).map(interval).collect();
    let put = Operation { name: "put".to_owned(), latency_us, errors: BTreeMap::new(), timeline };
    Run {
        server: server.to_owned(),
        baseline: Some("etcd".to_owned()),
        workload: "put".to_owned(),
        round,
        seconds: 10.0,
        operations: vec![put],
        ..Run::default()
    }
}

/// Adds failures to the first operation.
pub fn failing(mut run: Run, status: &str, count: u64) -> Run {
    let failures = Failures { count, message: "no\x1b[2J leader".to_owned() };
    run.operations[0].errors.insert(status.to_owned(), failures);
    run
}

pub fn document(runs: Vec<Run>) -> Document {
    Document::new(&Report { runs, ..Report::default() }, Context::default())
}

fn json(runs: Vec<Run>) -> Value {
    serde_json::from_str(&document(runs).to_json().expect("encodes")).expect("parses")
}

fn directory(test: &str) -> PathBuf {
    let path = std::env::temp_dir().join(format!("ringbolt-{test}-{}", std::process::id()));
    std::fs::create_dir_all(&path).expect("creates");
    path
}

#[test]
fn the_headline_is_at_the_top_level_of_the_json() {
    let json = json(vec![failing(run("etcd", 0, 500, 1000), "Unavailable", 7)]);
    assert_eq!(json["latency_us"]["p99"], 990);
    assert_eq!(json["latency_us"]["p99.9"], 1000);
    assert_eq!((&json["requests"], &json["requests_per_second"]), (&json!(5000), &json!(500.0)));
    assert_eq!(json["errors"], 7);
    assert_eq!(json["errors_by_status"]["Unavailable"]["count"], 7);
    let histogram = json["runs"][0]["operations"][0]["histogram"].as_str();
    assert!(histogram.is_some_and(|text| text.starts_with("HISTF")), "{histogram:?}");
}

#[test]
fn no_success_is_not_a_latency_of_zero() {
    let runs = || vec![failing(run("etcd", 0, 0, 1000), "Unavailable", 7)];
    let json = json(runs());
    assert_eq!(json["latency_us"].get("p50"), Some(&Value::Null));
    assert_eq!(json["runs"][0]["operations"][0]["timeline"][0].get("p99_us"), Some(&Value::Null));
    let text = terminal::render(&document(runs()), false);
    assert!(text.is_ascii() && !text.contains(" us") && !text.contains('\x1b'), "{text}");
    assert!(text.contains(r"no\u{1b}[2J leader"), "{text}");
}

#[test]
fn ratios_are_paired_by_round_and_skip_runs_that_ended_early() {
    let broken = Run { error: Some("died".to_owned()), ..run("etcd", 2, 10, 1000) };
    let document = document(vec![
        run("etcd", 0, 100, 1000),
        run("ours", 0, 800, 1000),
        run("ours", 1, 800, 1000),
        run("etcd", 1, 400, 1000),
        broken,
        run("ours", 2, 900, 1000),
    ]);
    let [etcd, ours] = &document.summary[0].servers[..] else { panic!("two servers") };
    assert_eq!((etcd.value.median, etcd.value.count, etcd.ratio), (250.0, 2, None));
    assert_eq!((ours.value.median, ours.value.count), (800.0, 3));
    let text = terminal::render(&document, false);
    for part in ["4.00 (2.00 to 8.00)", "2 of 3", "etcd, round 3 ended early"] {
        assert!(text.contains(part), "{part} in {text}");
    }
}

#[test]
fn csv_cells_are_not_formulas() {
    let runs =
        ["=1+1", "+1", "-1", "@a,\"b\"", " =1", "\t=1", "\r=1"].map(|it| run(it, 0, 10, 100));
    let text = csv::render(&document(runs.to_vec())).expect("renders");
    let mut reader = ::csv::Reader::from_reader(text.as_bytes());
    let mut servers: Vec<String> = reader.records().map(|it| it.expect("row")[0].into()).collect();
    servers.dedup();
    assert_eq!(servers, ["'=1+1", "'+1", "'-1", "'@a,\"b\"", "' =1", r"\t=1", r"\r=1"]);
}

#[test]
fn hgrm_merges_rounds_and_gives_each_server_a_safe_name() {
    let runs = [("a", 0), ("../b", 0), ("b", 0), ("a", 1)].map(|(it, at)| run(it, at, 10, 2000));
    let files = hgrm::render(&document(runs.to_vec()), Path::new("out.hgrm"));
    let names: Vec<_> = files.iter().map(|(path, _)| path.to_string_lossy()).collect();
    assert_eq!(names, ["out.hgrm", "out.b-put.hgrm", "out.b-put.2.hgrm"]);
    let lines: Vec<&str> = files[0].1.lines().collect();
    assert!(lines.contains(&"       1.000 0.500000000000        100           2.00"), "{lines:#?}");
    assert!(lines.contains(&"       2.000 1.000000000000        200"), "{lines:#?}");
}

#[test]
fn a_file_that_fails_does_not_stop_the_others_and_links_stay() {
    let directory = directory("report-files");
    let link = directory.join("link.csv");
    std::os::unix::fs::symlink("real.csv", &link).expect("links");
    let mut options = Options { csv: Some(link.clone()), ..Options::default() };
    options.json = Some(directory.join("real.csv"));
    assert!(options.check().is_err_and(|error| error.to_string().contains("both name")));
    options.json = Some(directory.join("missing/out.json"));
    assert!(options.check().is_err());
    assert_eq!(directory.read_dir().expect("lists").count(), 1);

    let error = options.publish(&Report::default()).expect_err("no directory");
    assert!(error.to_string().starts_with("--json: cannot write"), "{error}");
    assert!(link.is_symlink());
    assert!(std::fs::read_to_string(&link).expect("written").starts_with("server,"));
    std::fs::remove_dir_all(directory).expect("removes");
}

#[test]
fn names_stay_text_in_the_page_and_its_plots() {
    let name = "</text></svg><script>\"\x01";
    let mut first = failing(run(name, 0, 100, 1000), name, 1);
    first.stages = vec![Stage { name: name.to_owned(), count: 1, mean_us: 5.0, p99_us: 9.0 }];
    first.steps = vec![Step { unit: name.to_owned(), per_second: 1.0, ..Step::default() }];
    first.figures = vec![Figure::new(name, name, 1.0, Better::Higher)];
    first.warnings = vec![name.to_owned()];
    let document = document(vec![first, run("etcd", 0, 100, 1000)]);
    let page = html::render(&document).expect("renders");
    for text in [&page, &plot::bars::headline(&document).expect("draws")] {
        assert!(!text.contains("<script") && !text.contains('\x01'));
        assert!(text.contains(r"&lt;/text&gt;&lt;/svg&gt;&lt;script&gt;&quot;\u{1}"));
    }
    for plot in ["by percentile", "p99 over time", "p99 against", "Time in each stage"] {
        assert!(page.contains(plot), "{plot}");
    }
}

#[test]
fn a_page_without_a_success_says_why() {
    let dead = Run { error: Some("refused".to_owned()), seconds: 0.0, ..run("a", 0, 0, 0) };
    let page = html::render(&document(vec![dead])).expect("renders");
    assert!(page.contains("ended early: refused") && !page.contains("by percentile"));
    assert!(!page.contains("NaN") && !page.contains("0 µs"), "{page}");
}

#[test]
fn a_sliver_at_the_end_of_a_timeline_joins_the_interval_before() {
    let mut run = run("a", 0, 1000, 1000);
    let sliver =
        Interval { end_s: 10.25, per_second: 40.0, errors: 2, max_us: 7000, ..Interval::default() };
    run.operations[0].timeline.push(sliver);
    let expected = json!({
        "end_s": 10.25, "per_second": 800.0, "errors": 2, "p50_us": 500, "p99_us": 990,
        "max_us": 7000
    });
    let timeline = &json(vec![run])["runs"][0]["operations"][0]["timeline"];
    assert_eq!((&timeline[9], &timeline[10]), (&expected, &Value::Null));
}

#[test]
fn neither_a_set_rate_nor_the_p99_of_few_samples_is_a_result() {
    let mut runs = vec![run("etcd", 0, 500, 2000), run("ours", 0, 500, 500)];
    for run in &mut runs {
        run.parameters.insert("rate".to_owned(), "500".to_owned());
    }
    let mut document = document(runs);
    document.runs[0].operations[0].requests = 29;
    let text = terminal::render(&document, false);
    assert!(text.contains("ratio of p50"), "{text}");
    assert!(!html::render(&document).expect("draws").contains("rate (higher"));
}

#[test]
fn under_a_set_load_the_headline_is_the_p99() {
    let mut runs = vec![run("etcd", 0, 500, 2000), run("ours", 0, 500, 500)];
    assert!(terminal::render(&document(runs.clone()), false).contains("ratio of rate"));
    runs[0].parameters.insert("rate".to_owned(), "500".to_owned());
    let document = document(runs);
    let text = terminal::render(&document, false);
    assert!(text.lines().any(|it| it.starts_with("| ours") && it.contains("0.250 (one round)")));
    assert!(plot::bars::headline(&document).expect("draws").contains("put: p99 (lower"));
}

#[test]
fn a_comparison_shows_no_percentile_beyond_its_samples() {
    let text = |per_second| {
        let runs = ["etcd", "ours"].map(|server| run(server, 0, per_second, 1000));
        terminal::render(&document(runs.to_vec()), false)
    };
    assert!(text(100).contains("put: p99.9") && !text(90).contains("put: p99.9"));
}
