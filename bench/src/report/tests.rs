//! Checks the files and tables on reports whose results are known.

use std::collections::BTreeMap;
use std::path::Path;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::context::Context;
use super::document::Document;
use super::model::{Better, Failures, Figure, Interval, Operation, Report, Run, Stage, Step};
use super::page::Page;
use super::terminal::Screen;
use super::{Options, csv, hgrm, html, markdown, plot, saved};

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

fn summary(document: &Document) -> String {
    Screen::default().render(&Page::of(document))
}

fn html_page(document: &Document) -> String {
    html::render(&Page::of(document), Some(document))
}

fn json(runs: Vec<Run>) -> Value {
    serde_json::from_str(&document(runs).to_json().expect("encodes")).expect("parses")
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
    let text = summary(&document(runs()));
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
    assert_eq!(ours.ratio.map(|it| (it.median, it.count)), Some((4.0, 2)));
    let text = summary(&document);
    for part in ["2.0 to 8.0 times higher", "within the noise", "etcd, round 3 ended early"] {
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
fn a_report_replaces_neither_a_binary_file_nor_a_file_that_the_user_has_not_named() {
    let temporary = tempfile::tempdir().expect("creates");
    let directory = temporary.path();
    let [snapshot, first, notes, second] =
        ["snapshot.db", "out.txt", "out.b-put.txt", "out.b-put.2.txt"].map(|it| directory.join(it));
    std::fs::write(&snapshot, [0; 16]).expect("written");
    let options = Options { json: Some(snapshot), ..Options::default() };
    assert!(options.check().is_err_and(|error| error.to_string().contains("binary file")));

    std::fs::write(&notes, "notes").expect("written");
    let document = document(vec![run("a", 0, 1000, 1000), run("b", 0, 1000, 1000)]);
    for _repeated in 0..2 {
        let files = hgrm::render(&document, &first);
        assert!(files.iter().map(|(path, _)| path).eq([&first, &second]));
        files.iter().for_each(|(path, text)| std::fs::write(path, text).expect("written"));
    }
}

#[test]
fn a_file_that_fails_does_not_stop_the_others_and_links_stay() {
    let temporary = tempfile::tempdir().expect("creates");
    let directory = temporary.path();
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
    let page = html_page(&document);
    for text in [&page, &plot::bars::headline(&document).draw(plot::WIDTH)] {
        assert!(!text.contains("<script") && !text.contains('\x01'));
        assert!(text.contains(r"&lt;/text&gt;&lt;/svg&gt;&lt;script&gt;&quot;\u{1}"));
    }
    for plot in ["by percentile", "p99 over time", "step of the search", "in each stage"] {
        assert!(page.contains(plot), "{plot}");
    }
}

#[test]
fn a_page_without_a_success_says_why() {
    let dead = Run { error: Some("refused".to_owned()), seconds: 0.0, ..run("a", 0, 0, 0) };
    let page = html_page(&document(vec![dead]));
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
    let document = document.summarized();
    let text = summary(&document);
    assert!(text.contains("ours's put p50 is 4.0 times lower"), "{text}");
    assert!(!html_page(&document).contains("rate (higher"));
}

#[test]
fn under_a_set_load_the_headline_is_the_p99() {
    let mut runs = vec![run("etcd", 0, 500, 2000), run("ours", 0, 500, 500)];
    assert!(summary(&document(runs.clone())).contains("throughput is about the same"));
    runs[0].parameters.insert("rate".to_owned(), "500".to_owned());
    let document = document(runs);
    let text = summary(&document);
    assert!(text.contains("ours's put p99 is 4.0 times lower than etcd's"), "{text}");
    assert!(plot::bars::headline(&document).draw(plot::WIDTH).contains("put: p99 (lower"));
}

#[test]
fn a_comparison_shows_no_percentile_beyond_its_samples() {
    let text = |per_second| {
        let runs = ["etcd", "ours"].map(|server| run(server, 0, per_second, 1000));
        summary(&document(runs.to_vec()))
    };
    assert!(text(100).contains("put: p99.9") && !text(90).contains("put: p99.9"));
}

/// Three rounds of two servers with many operations, and the same warning in every run.
fn crowded(servers: [&str; 2]) -> Document {
    let one = |round: usize, server: &str| {
        let mut run = run(server, round, 500, 1000 + 2000 * u64::from(server == servers[0]));
        run.baseline = Some(servers[0].to_owned());
        run.parameters.insert("nodes".to_owned(), "500".to_owned());
        for name in ["watch lag", "list", "full list", "periodic call", "compaction"] {
            run.operations.push(Operation { name: name.to_owned(), ..run.operations[0].clone() });
        }
        run.figures = vec![Figure::new("peak RSS of a member", "MB", 0.0164, Better::Lower)];
        run.warnings = vec![format!("a compaction cut {round} full lists short")];
        run
    };
    document((0..3).flat_map(|round| servers.map(|server| one(round, server))).collect())
}

#[test]
fn a_comparison_fits_one_screen_and_its_details_fit_its_width() {
    let endpoints = |site| format!("https://etcd-1.{site}.example.com:2379,").repeat(4);
    let [east, west] = ["east", "west"].map(endpoints);
    let wide = ["a", "b"].map(|letter| letter.repeat(40));
    for (servers, lines_max) in [
        (["etcd, 1 member, safe", "Ringbolt, 1 member, safe"], 30),
        ([&east, &west], 32),
        ([&wide[0], &wide[1]], 40),
    ] {
        let page = Page::of(&crowded(servers));
        for (is_terminal, has_details) in [(true, false), (true, true), (false, false)] {
            let text = Screen { is_terminal, has_details, ..Screen::default() }.render(&page);
            assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
            assert!(has_details || text.lines().count() <= lines_max, "{text}");
            assert_eq!(text.contains("periodic call: p99"), has_details, "{text}");
            assert!(text.replace('\n', " ").trim_end().ends_with(&page.verdict), "{text}");
        }
    }
}

#[test]
fn every_summary_and_plot_names_the_transport_and_the_data() {
    let with = |servers: [(&str, &str); 2]| {
        let data = [("values", "random"), ("val-size", "8"), ("key-space-size", "1")];
        let run = |(server, transport)| {
            let all = data.into_iter().chain([("rate", "500"), ("transport", transport)]);
            let parameters = all.map(|(name, value)| (name.into(), value.into())).collect();
            let stages = vec![Stage { name: "wal".into(), count: 9, mean_us: 5.0, p99_us: 9.0 }];
            Run { parameters, stages, ..run(server, 0, 500, 1000) }
        };
        document(servers.map(run).into())
    };
    for (servers, transport) in [
        ([("etcd", "Unix socket"), ("b", "Unix socket")], "a Unix socket"),
        ([("etcd", "TCP"), ("b", "Unix socket")], "TCP (etcd) and a Unix socket (b)"),
        ([("b, TCP", "TCP"), ("b, Unix socket", "Unix socket")], "TCP and a Unix socket"),
    ] {
        let (document, words) =
            (with(servers), format!(" over {transport}; values: random, 8 B; keys: 1"));
        assert!(Page::of(&document).results[0].title.ends_with(&words), "{words}");
        let all = super::rounds::Series::all(&document.runs);
        let bars = plot::bars::Bars::new(&document, &all);
        let bars = [bars.results(), bars.stages().expect("stages")].map(|it| it.subtitle);
        let curves = plot::curves::all(&document, &all).into_iter().map(|it| it.subtitle);
        for subtitle in curves.chain(bars) {
            assert!(subtitle.starts_with(&format!("Workload: put{words}. ")), "{subtitle}");
        }
    }
}

#[test]
fn the_time_outside_the_server_needs_stages_of_the_same_requests() {
    let note = |count| {
        let stages = vec![Stage { name: "wal".into(), count, mean_us: 305.0, p99_us: 900.0 }];
        Page::of(&document(vec![Run { stages, ..run("a", 0, 100, 1000) }])).notes.concat()
    };
    assert_eq!(note(1000), "Mean time in the server: wal 305 µs; outside it: 200 µs");
    assert_eq!(note(2000), "Mean time in the server: wal 305 µs");
}

#[test]
fn a_warning_of_every_run_is_shown_once() {
    let warnings = Page::of(&crowded(["a", "b"])).warnings;
    assert_eq!(warnings, ["a, round 1: a compaction cut 0 full lists short (and 5 more like it)"]);
}

#[test]
fn a_command_in_a_warning_stays_on_one_line() {
    let command = format!("etcdctl del --prefix -- '{}'", "/a b".repeat(10));
    let warning = format!("{}; remove them with: {command}", "a long cause ".repeat(4));
    let text = summary(&document(vec![Run { warnings: vec![warning], ..run("a", 0, 10, 100) }]));
    assert!(text.lines().any(|line| line.trim() == command), "{text}");
}

#[test]
fn the_histograms_share_an_axis() {
    let constant = |server, us| {
        let mut run = run(server, 0, 0, 0);
        run.operations[0].latency_us.record(us).expect("resizes");
        run
    };
    let text = summary(&document(vec![constant("etcd", 1000), constant("ours", 100)]));
    let blank = " ".repeat(59);
    for line in [
        format!("etcd  {blank}#  min 1.00 ms  mean 1.00 ms"),
        format!("ours  #{blank}  min  100 us  mean  100 us"),
    ] {
        assert!(text.lines().any(|it| it == line), "{line} in {text}");
    }
    // On the logarithmic axis, twice the latency is 30 % of a decade further right.
    assert!(text.contains(&format!("\n      {:18}|200 us", "|100 us")), "{text}");
}

#[test]
fn a_saved_report_is_shown_as_it_was() {
    let document = crowded(["etcd", "ours"]);
    let json = document.to_json().expect("encodes");
    let read = saved::parse(json.as_bytes()).expect("parses");
    assert_eq!(summary(&read), summary(&document));
    assert!(summary(&read).contains("Histogram") && html_page(&read).contains("by percentile"));
    assert_eq!(read.verdict, document.verdict);
}

#[test]
fn names_stay_text_in_markdown() {
    let name = "a|*b*\n<i>[c](http://d)`";
    let text = markdown::render(&Page::of(&crowded(["etcd", name])), true);
    let escaped = r"a\|\*b\*\\n\<i\>\[c\](http\://d)\`";
    assert!(text.contains(&format!("| measure | etcd | {escaped} |")), "{text}");
    // The histogram is an indented block, in which nothing is markup.
    let mut prose = text.lines().filter(|line| !line.starts_with("    "));
    assert!(prose.all(|line| !line.contains("<i>") && !line.contains("*b*")), "{text}");
}

#[test]
fn a_long_search_is_summed_up_by_the_loads_around_its_result() {
    let step = |offered: u64, is_held: bool| Step {
        offered,
        missed: (!is_held).then(|| "too slow".to_owned()),
        ..Step::default()
    };
    let mut steps = vec![step(11, true)];
    steps.extend((1..=20).rev().map(|offered| step(offered, offered <= 10)));
    let page = Page::of(&document(vec![Run { steps, ..run("a", 0, 10, 100) }]));
    let loads: Vec<&str> = page.results[0].rows.iter().map(|row| row[0].trim()).collect();
    assert_eq!(loads, ["7", "8", "9", "10", "11", "12", "13"]);
    assert_eq!(page.details[0].rows.len(), 21);
}

#[test]
fn a_search_that_found_no_limit_says_so_in_the_table() {
    let search = |server, is_lower_bound| {
        let result = Figure::new("largest cluster", "nodes", 500.0, Better::Higher);
        let figures = vec![Figure { is_lower_bound, ..result }];
        Run { figures, steps: vec![Step::default()], ..run(server, 0, 10, 100) }
    };
    let page = Page::of(&document(vec![search("etcd", false), search("ours", true)]));
    let rows = &page.results[0].rows;
    assert_eq!(rows[0][..3], ["largest cluster", "500 nodes", "at least 500 nodes"]);
    assert_eq!(rows[1][..3], ["put: rate", "10/s", "10/s"]);
}

#[test]
fn the_title_counts_only_the_rounds_that_were_completed() {
    let title = |interrupted: usize| {
        let mut runs = [("etcd", 0), ("ours", 0), ("etcd", 1), ("ours", 1)]
            .map(|(server, round)| run(server, round, 10, 100));
        runs[interrupted].error = Some("interrupted".to_owned());
        Page::of(&document(runs[..=interrupted].to_vec())).results.remove(0).title
    };
    assert!(title(2).starts_with("One round,"), "{}", title(2));
    assert!(title(3).starts_with("Medians of the 1 to 2 rounds that"), "{}", title(3));
}

#[test]
fn seconds_in_the_name_of_a_figure_are_shown_as_a_time() {
    let figures = vec![Figure::new("save: s per GB", "", 0.393, Better::Neither)];
    let runs = || vec![Run { figures: figures.clone(), ..Run::default() }];
    assert_eq!(Page::of(&document(runs())).results[0].rows, [["save: time per GB", "393 ms"]]);
    assert_eq!(json(runs())["summary"][0]["measure"], "save: s per GB");
}

#[test]
fn the_histogram_in_markdown_fits_100_columns() {
    let text = markdown::render(&Page::of(&crowded(["etcd", "Ringbolt"])), false);
    let widths = text.lines().filter(|it| it.starts_with("    ")).map(|it| it.chars().count());
    assert!(widths.max().is_some_and(|width| width <= 100), "{text}");
}
