//! Checks the gate on comparisons whose difference is known.

use super::Decision::{self, Failed, Passed, Undecided};
use super::Rule;
use crate::limits::GATE_ROUNDS_DEFAULT;
use crate::report::context::Context;
use crate::report::document::Document;
use crate::report::model::{Better, Figure, Report, Run};
use crate::report::tests::{failing, run};
use crate::report::{jobs, saved};

const RULE: Rule =
    Rule { threshold_percent: 10.0, max_p50_us: None, max_p99_us: None, min_rate: None };

/// Returns a run at 100 puts a second whose p99 is 99 % of `us`.
fn paced(server: &str, round: usize, us: u64) -> Run {
    let parameters = [("rate".to_owned(), "100".to_owned())].into();
    Run { parameters, baseline: Some("old".to_owned()), ..run(server, round, 100, us) }
}

fn rounds(old_us: &[u64], new_us: &[u64]) -> Vec<Run> {
    let pairs = old_us.iter().zip(new_us).enumerate();
    pairs.flat_map(|(round, (a, b))| [paced("old", round, *a), paced("new", round, *b)]).collect()
}

fn judged(rule: Rule, runs: Vec<Run>) -> Document {
    Document::new(&Report { runs, gate: Some(rule), ..Report::default() }, Context::default())
}

fn decision(rule: Rule, runs: Vec<Run>) -> Decision {
    judged(rule, runs).gate.expect("a gate").result
}

#[test]
fn a_loss_fails_only_if_its_whole_interval_is_beyond_the_threshold() {
    let of = |new_us: [u64; 3]| decision(RULE, rounds(&[1000; 3], &new_us));
    assert_eq!(of([1300, 1310, 1290]), Failed);
    assert_eq!(of([1050, 1060, 1040]), Passed);
    assert_eq!(of([500, 400, 600]), Passed);
    assert_eq!(of([1100, 1200, 1300]), Undecided);
    assert_eq!(of([500, 1000, 2000]), Undecided, "the estimate is fine, but proves nothing");
    let lenient = Rule { threshold_percent: 40.0, ..RULE };
    assert_eq!(decision(lenient, rounds(&[1000; 3], &[1300, 1310, 1290])), Passed);
}

#[test]
fn neither_a_drift_nor_one_stall_decides() {
    let old_us = [200, 400, 800, 1600, 1000];
    let mut new_us = old_us;
    new_us[2] *= 100;
    assert_eq!(decision(RULE, rounds(&old_us, &new_us)), Passed);
    let mut new_us = old_us.map(|us| us * 13 / 10);
    new_us[2] = 100;
    assert_eq!(decision(RULE, rounds(&old_us, &new_us)), Failed);
}

#[test]
fn a_p99_alone_fails_and_a_figure_beside_the_result_does_not() {
    let mut runs = rounds(&[1000; 3], &[1000; 3]);
    for run in &mut runs {
        let megabytes = if run.server == "new" { 300.0 } else { 100.0 };
        run.figures.push(Figure::new("peak RSS of a member", "MB", megabytes, Better::Lower));
    }
    let passed = "The gate passed after three rounds: it found no regression of more than 10 % \
                  against old.";
    assert_eq!(judged(RULE, runs.clone()).verdict, passed);
    for run in runs.iter_mut().filter(|run| run.server == "new") {
        run.operations[0].latency_us.record_n(1980, 20).expect("resizes");
    }
    assert_eq!(
        judged(RULE, runs).verdict,
        "The gate failed after three rounds: \"put: p99\" of new is +100 % (+100 % to +100 %), \
         where +10 % against old is allowed."
    );
}

#[test]
fn a_closed_loop_is_judged_by_its_rate_and_heavy_jobs_by_each_p99() {
    let closed = |rate, us| {
        let pair = |round| [run("etcd", round, 1000, 1000), run("new", round, rate, us)];
        decision(RULE, (0..3).flat_map(pair).collect())
    };
    assert_eq!([closed(800, 1000), closed(2000, 9000)], [Failed, Passed]);
    let tail = |rule, us| {
        let mut runs = rounds(&[1000; 3], &[1000; 3]);
        for run in &mut runs {
            let us = if run.server == "new" { us } else { 500.0 };
            run.figures = vec![Figure::new("lists: put p99", "µs", us, Better::Lower)];
            (run.workload, run.operations) = (jobs::WORKLOAD.to_owned(), Vec::new());
        }
        decision(rule, runs)
    };
    assert_eq!([tail(RULE, 500.0), tail(RULE, 900.0)], [Passed, Failed]);
    assert_eq!(tail(Rule { max_p99_us: Some(400.0), ..RULE }, 500.0), Failed);
    assert_eq!(tail(Rule { max_p50_us: Some(1e9), ..RULE }, 500.0), Failed, "not measured");
}

#[test]
fn a_limit_holds_for_every_server_but_the_baseline() {
    let rule = Rule { max_p99_us: Some(1000.0), ..RULE };
    let of = |new_us: [u64; 3]| decision(rule, rounds(&new_us.map(|us| us * 9), &new_us));
    assert_eq!(of([900, 900, 900]), Passed);
    assert_eq!(of([900, 900, 9000]), Undecided);
    assert_eq!(of([900, 1100, 1200]), Undecided);
    assert_eq!(of([1100, 1200, 9000]), Failed);
    let alone = |rule| decision(rule, vec![Run { baseline: None, ..paced("new", 0, 2000) }]);
    assert_eq!(alone(rule), Failed);
    assert_eq!(alone(Rule { max_p50_us: Some(1000.0), min_rate: Some(100.0), ..RULE }), Passed);
    assert_eq!(alone(Rule { min_rate: Some(101.0), ..RULE }), Failed);
}

#[test]
fn a_limit_holds_for_all_requests_together() {
    let alone = |stalls, count, stall: fn(usize) -> Run| -> Vec<Run> {
        let of = |round| if round < stalls { stall(round) } else { run("new", round, 100, 900) };
        (0..count).map(|round| Run { baseline: None, ..of(round) }).collect()
    };
    let late = |stalls, count| alone(stalls, count, |round| run("new", round, 100, 2000));
    let rule = Rule { max_p99_us: Some(1000.0), ..RULE };
    let results = [late(1, 16), late(2, 16), late(3, 16), late(1, 60)].map(|it| decision(rule, it));
    assert_eq!(results, [Undecided, Undecided, Failed, Passed]);
    let text = judged(rule, late(3, 16)).verdict;
    assert!(text.contains("is 1.90 ms (beyond the limit in 3 of 16 rounds)"), "{text}");
    // Three rounds at 20 a second and 13 at 100 are 85 a second.
    let slow = || alone(3, 16, |round| run("new", round, 20, 900));
    let at_least = |rate| decision(Rule { min_rate: Some(rate), ..RULE }, slow());
    assert_eq!([85.0, 86.0].map(at_least), [Passed, Failed]);
}

#[test]
fn limits_apply_to_every_configuration_of_a_build_on_trial() {
    let limited = |servers: &[(&str, Option<&str>)]| -> Vec<String> {
        let of = |(server, baseline): &(&str, Option<&str>)| Run {
            baseline: baseline.map(str::to_owned),
            ..paced(server, 0, 900)
        };
        let rule = Rule { max_p50_us: Some(1000.0), ..RULE };
        let checks = judged(rule, servers.iter().map(of).collect()).gate.expect("a gate").checks;
        checks.into_iter().filter(|it| it.baseline.is_none()).map(|it| it.server).collect()
    };
    let (etcd, safe, memory) = ("etcd, safe", "Ringbolt, safe", "Ringbolt, memory");
    assert_eq!(limited(&[(safe, None), (memory, None)]), [safe, memory]);
    assert_eq!(limited(&[(etcd, None), (safe, Some(etcd)), (memory, None)]), [safe, memory]);
    assert_eq!(limited(&[(etcd, None), ("Ringbolt", None), (safe, Some("Ringbolt"))]), [safe]);
}

#[test]
fn stalls_that_recur_on_one_server_only_are_a_regression() {
    let of = |old: usize, new: usize| {
        let [mut old_us, mut new_us] = [[1000; 60]; 2];
        old_us[..old].fill(100_000);
        new_us[60 - new..].fill(100_000);
        decision(RULE, rounds(&old_us, &new_us))
    };
    assert_eq!([of(0, 1), of(0, 2), of(0, 9), of(0, 10)], [Passed, Undecided, Undecided, Failed]);
    assert_eq!([of(10, 0), of(10, 10), of(5, 10)], [Passed; 3]);
}

#[test]
fn too_few_samples_do_not_pass_and_the_verdict_says_how_many_are_needed() {
    let few = Run { baseline: None, ..run("new", 0, 20, 1000) };
    let text = judged(Rule { max_p99_us: Some(5000.0), ..RULE }, vec![few]).verdict;
    assert!(text.starts_with("The result is too noisy to judge after one round"), "{text}");
    assert!(text.contains("needs 1000 samples") && text.ends_with("--rounds 60."), "{text}");
}

#[test]
fn a_failed_request_fails_the_gate_also_in_a_saved_report() {
    let mut runs = rounds(&[1000; 3], &[500; 3]);
    runs[1] = failing(runs[1].clone(), "Unavailable", 1);
    let document = judged(RULE, runs);
    assert!(document.verdict.contains("failed after three rounds: 1 of 3 runs on new failed"));
    let json = document.to_json().expect("encodes");
    let read = saved::parse(json.as_bytes()).expect("parses");
    assert_eq!(read.to_json().expect("encodes"), json);
}

/// Looking at the result after each round gives chance many tries, so this plays whole gates. The
/// latency of a run varies by about 20 %, and a stall makes one run in 20 ten times slower.
#[test]
fn on_a_noisy_machine_an_unchanged_server_passes_and_a_slower_one_fails() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut latency = |factor: f64| {
        let stall = if random.usize(..20) == 0 { 10.0 } else { 1.0 };
        let noise = (random.f64() + random.f64() - 1.0) / 2.0;
        crate::driver::whole(1000.0 * factor * stall * noise.exp())
    };
    let mut play = |factor| {
        let mut runs = Vec::new();
        (0..GATE_ROUNDS_DEFAULT).find_map(|round| {
            runs.extend([paced("old", round, latency(1.0)), paced("new", round, latency(factor))]);
            Some(decision(RULE, runs.clone())).filter(|it| it.is_final(round + 1))
        })
    };
    for (factor, expected) in [(1.0, Passed), (2.0, Failed)] {
        assert_eq!([(); 10].map(|()| play(factor)), [Some(expected); 10]);
    }
}
