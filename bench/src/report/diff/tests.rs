//! Checks the verdicts on reports whose difference is known, after a trip through JSON.

use super::Comparison;
use super::judge::Reason::{Other, Samples, Undecided};
use super::judge::Verdict::{self, Improvement, Noise, Open, Regression};
use crate::report::model::{Better, Figure, Run, Step};
use crate::report::saved::parse;
use crate::report::tests::{document, failing, run};

fn compare(a: Vec<Run>, b: Vec<Run>) -> Result<Comparison, String> {
    let read = |runs| parse(document(runs).to_json().expect("encodes").as_bytes());
    Comparison::new([&read(a)?, &read(b)?], 0.1)
}

fn verdict(a: Vec<Run>, b: Vec<Run>, label: &str) -> Option<Verdict> {
    let comparison = compare(a, b).expect("compares");
    comparison.changes().find(|change| change.label == label).map(|change| change.verdict)
}

fn rounds(rates: &[u64]) -> Vec<Run> {
    rates.iter().enumerate().map(|(round, rate)| run("a", round, *rate, 1000)).collect()
}

#[test]
fn a_change_counts_only_beyond_the_spread_of_the_rounds_and_the_threshold() {
    let rate = |a: &[u64], b: &[u64]| verdict(rounds(a), rounds(b), "put: rate");
    assert_eq!(rate(&[1000, 1010, 990], &[700, 710, 690]), Some(Regression));
    assert_eq!(rate(&[700, 710, 690], &[1000, 1010, 990]), Some(Improvement));
    assert_eq!(rate(&[1000, 1400, 700], &[700, 1000, 500]), Some(Open(Undecided)));
    assert_eq!(rate(&[1000, 1400, 700], &[500, 1000, 250]), Some(Open(Undecided)));
    assert_eq!(rate(&[1000, 1000, 1000], &[950, 950, 950]), Some(Noise));
    assert_eq!(rate(&[1000, 1000], &[0, 0]), Some(Regression));
}

#[test]
fn single_runs_on_two_endpoints_are_judged_by_their_intervals_and_samples() {
    let (a, b) = (|| vec![run("a", 0, 1000, 1000)], run("b", 0, 1000, 1500));
    assert_eq!(verdict(a(), vec![b.clone()], "put: p50"), Some(Regression));
    assert_eq!(verdict(a(), vec![b.clone()], "put: p99.9"), Some(Open(Other("needs rounds"))));
    let few = vec![run("b", 0, 10, 1500)];
    assert_eq!(verdict(a(), few, "put: p99"), Some(Open(Samples(1000.0))));
    let mut unsteady = b;
    unsteady.operations[0].timeline.iter_mut().step_by(2).for_each(|it| it.p50_us /= 2);
    assert_eq!(verdict(a(), vec![unsteady], "put: p50"), Some(Open(Undecided)));
}

#[test]
fn new_errors_and_early_ends_are_regressions() {
    let with = |status, count| vec![failing(run("a", 0, 1000, 1000), status, count)];
    let label = "put: errors, Unavailable";
    assert_eq!(verdict(with("Internal", 9), with("Unavailable", 1), label), Some(Regression));
    assert_eq!(verdict(with("Unavailable", 3), with("Unavailable", 5), label), Some(Noise));
    assert_eq!(verdict(with("Unavailable", 30), with("Unavailable", 90), label), Some(Regression));
    let dead = Run { error: Some("refused".into()), operations: Vec::new(), ..run("a", 0, 0, 0) };
    assert_eq!(verdict(rounds(&[1000]), vec![dead], "runs that ended early"), Some(Regression));
}

#[test]
fn a_search_is_judged_by_its_result_and_not_by_its_best_step() {
    let search = |nodes: f64, us| {
        let figures = vec![
            Figure::new("largest", "nodes", nodes, Better::Higher),
            Figure::new("RSS", "MB", nodes, Better::Lower),
        ];
        vec![Run { figures, steps: vec![Step::default()], ..run("a", 0, 1000, us) }]
    };
    assert_eq!(verdict(search(5e3, 100), search(4e3, 100), "largest"), Some(Open(Undecided)));
    assert_eq!(verdict(search(5e3, 100), search(2e3, 100), "largest"), Some(Regression));
    assert_eq!(verdict(search(5e3, 100), search(9e3, 900), "put: p50"), None);
    assert_eq!(verdict(search(5e3, 100), search(9e3, 900), "RSS"), None);
}

#[test]
fn different_parameters_are_a_warning_and_different_workloads_an_error() {
    let mut other = run("a", 0, 1000, 1000);
    other.parameters.insert("clients".to_owned(), "8".to_owned());
    let comparison = compare(rounds(&[1000]), vec![other.clone()]).expect("compares");
    assert_eq!(comparison.warnings, ["put: clients is not set in A and 8 in B"]);
    let lasting = |text: &str| {
        let parameters = [("duration".to_owned(), text.to_owned())].into();
        vec![Run { parameters, ..run("a", 0, 1000, 1000) }]
    };
    let warnings = |a, b| compare(lasting(a), lasting(b)).expect("compares").warnings.len();
    assert_eq!([warnings("1day", "24h"), warnings("1day", "25h")], [0, 1]);
    other.workload = "range".to_owned();
    assert!(compare(rounds(&[1000]), vec![other]).is_err_and(|it| it.contains("range on a")));
}

#[test]
fn cut_foreign_and_newer_files_are_told_apart() {
    let json = document(rounds(&[1000])).to_json().expect("encodes");
    for (text, reason) in [
        ("", "cut short"),
        (&json[..json.len() / 2], "cut short"),
        ("{}", "not a report"),
        (&json.replace("\"requests\": 10000", "\"requests\": -1"), "not a report"),
        ("{\"format_version\": 2}", "version 2"),
    ] {
        assert!(parse(text.as_bytes()).is_err_and(|error| error.contains(reason)), "{reason}");
    }
}

#[test]
fn the_verdict_names_the_largest_change_with_the_medians_of_the_reports() {
    let text =
        |a: &[u64], b: &[u64]| compare(rounds(a), rounds(b)).expect("compares").verdict(10.0);
    // The geometric mean of the first rounds is 1032.
    let (fast, slow) = ([1000, 1000, 1100], [500, 510, 490]);
    assert_eq!(text(&fast, &slow), "B has one regression: \"put: rate\", from 1000/s to 500/s.");
    let none = "B has no regression beyond the noise and the threshold of 10 %.";
    assert_eq!(text(&fast, &fast), none);
    let better = "It has one improvement: \"put: rate\", from 500/s to 1000/s.";
    assert_eq!(text(&slow, &fast), format!("{none} {better}"));
    assert!(
        text(&[1000, 1400, 700], &slow)
            .ends_with("to judge one change, so measure again with more --rounds of compare.")
    );
    assert!(text(&[1000], &[1000]).ends_with("one round cannot show the noise."));
}

#[test]
fn the_verdict_names_a_large_loss_that_could_not_be_judged() {
    let with_p99 = |us| {
        let mut document = document(vec![run("a", 0, 10, 1000)]);
        document.runs[0].operations[0].latency_us.p99 = Some(us);
        document
    };
    let (fast, slow) = (with_p99(12_800), with_p99(214_000));
    let worse = Comparison::new([&fast, &slow], 0.1).expect("compares");
    let expected = "10 %, but \"put: p99\" went from 12.8 ms to 214 ms and could not be judged.";
    assert!(worse.verdict(10.0).contains(expected), "{}", worse.verdict(10.0));
    assert_eq!(worse.count(Regression), 0);
    let better = Comparison::new([&slow, &fast], 0.1).expect("compares");
    assert!(!better.verdict(10.0).contains("p99"));
}
