//! Checks the verdicts on reports whose results are known.

use crate::report::context::Context;
use crate::report::document::Document;
use crate::report::model::{
    Better, CLIENT_SATURATED, Figure, IDLE_CPU, ONLY_MISSES, RAISE_P99, Report, Run, Step, Target,
};
use crate::report::tests::{document, failing, run};
use crate::report::{jobs, saved};

const ETCD: &str = "etcd, 1 member, safe";
const OURS: &str = "Ringbolt, 1 member, safe";

/// Returns a run at 1000 puts a second, with etcd as its baseline.
fn paced(server: &str, round: usize, us: u64) -> Run {
    let mut run = Run { baseline: Some(ETCD.to_owned()), ..run(server, round, 1000, us) };
    run.parameters.insert("rate".to_owned(), "1000".to_owned());
    run
}

/// Returns a run of etcd and one of Ringbolt for each round.
fn rounds(etcd_us: &[u64], ours_us: &[u64]) -> Vec<Run> {
    let pairs = etcd_us.iter().zip(ours_us).enumerate();
    pairs.flat_map(|(round, (a, b))| [paced(ETCD, round, *a), paced(OURS, round, *b)]).collect()
}

fn win() -> Vec<Run> {
    rounds(&[1550, 1650, 1800], &[500; 3])
}

fn verdict(runs: Vec<Run>) -> String {
    document(runs).verdict
}

#[test]
fn a_loss_is_stated_as_plainly_as_a_win() {
    assert_eq!(
        verdict(win()),
        "Ringbolt's put p99 is 3.3 times lower than etcd's (3.1 to 3.6 over three rounds)."
    );
    assert_eq!(
        verdict(rounds(&[500; 3], &[1550, 1650, 1800])),
        "Ringbolt's put p99 is 3.3 times higher than etcd's (3.1 to 3.6 over three rounds)."
    );
}

#[test]
fn noise_is_named_and_one_round_cannot_show_it() {
    assert_eq!(
        verdict(rounds(&[1000; 3], &[500, 800, 1500])),
        "The difference between Ringbolt's put p99 and etcd's is within the noise (from 2.0 times \
         lower to 1.5 times higher over three rounds)."
    );
    assert_eq!(
        verdict(rounds(&[1000], &[500])),
        "Ringbolt's put p99 is 2.0 times lower than etcd's in one round. Read this with care: one \
         round cannot show the noise."
    );
}

#[test]
fn a_drift_that_affects_both_servers_is_not_noise() {
    let text = verdict(rounds(&[200, 600, 2000], &[100, 300, 1000]));
    assert!(text.starts_with("Ringbolt's put p99 is 2.0 times lower"), "{text}");
}

#[test]
fn a_win_does_not_hide_a_loss() {
    let mut runs = win();
    for run in &mut runs {
        let megabytes = if run.server == OURS { 300.0 } else { 100.0 };
        run.figures.push(Figure::new("peak RSS of a member", "MB", megabytes, Better::Lower));
    }
    let text = verdict(runs);
    assert!(
        text.contains(". However, Ringbolt's peak RSS of a member is 3.0 times higher"),
        "{text}"
    );
}

#[test]
fn a_closed_loop_is_judged_by_its_throughput_and_a_search_by_its_result() {
    let runs = || vec![run("etcd", 0, 100, 500), run("10.0.0.1:2379", 0, 3500, 1000)];
    let text = verdict(runs());
    assert!(text.starts_with("The put throughput of 10.0.0.1:2379 is 35 times higher than etcd's"));
    assert!(!text.contains("However"), "{text}");

    let mut searches = runs();
    for (run, nodes) in searches.iter_mut().zip([4000.0, 2000.0]) {
        run.steps = vec![Step::default()];
        run.figures = vec![Figure::new("largest cluster", "nodes", nodes, Better::Higher)];
    }
    searches[0].figures[0].is_lower_bound = true;
    assert_eq!(verdict(searches[..1].to_vec()), "The largest cluster is at least 4000 nodes.");
    let text = verdict(searches);
    assert!(text.starts_with("The largest cluster of 10.0.0.1:2379 is 2.0 times lower"), "{text}");
    assert!(text.ends_with("the result of etcd is only a lower bound."), "{text}");
}

#[test]
fn one_run_gets_its_latency_or_its_throughput() {
    let text = verdict(vec![paced(OURS, 0, 1000)]);
    assert_eq!(text, "At 1000/s, the put p99 is 990 µs, and the p50 is 500 µs.");
    let text = verdict(vec![run("a", 0, 2500, 1000)]);
    assert_eq!(text, "In a closed loop, the put throughput is 2500/s, with a p50 of 500 µs.");
}

#[test]
fn each_doubt_is_named_with_its_server() {
    let doubts = |change: fn(&mut Run)| {
        let mut runs = win();
        change(&mut runs[1]);
        verdict(runs).split_once("Read this with care: ").map(|(_, rest)| rest.to_owned())
    };
    let says = |text: &str| Some(text.to_owned());
    assert_eq!(doubts(|_| {}), None);
    assert_eq!(doubts(|run| run.lacked_cpu = true), says("Ringbolt lacked CPU."));
    assert_eq!(
        doubts(|run| run.warnings.push(CLIENT_SATURATED.to_owned())),
        says("the client lacked CPU while it measured Ringbolt.")
    );
    assert_eq!(
        doubts(|run| run.warnings.push(ONLY_MISSES.to_owned())),
        says("the reads found no key on Ringbolt.")
    );
    assert_eq!(doubts(|run| run.seconds = 12.0), says("Ringbolt did not reach the offered rate."));
    assert_eq!(
        doubts(|run| *run =
            Run { error: Some("died".into()), ..failing(run.clone(), "Unavailable", 7) }),
        says("one run on Ringbolt ended early, and 7 requests to Ringbolt failed.")
    );
}

#[test]
fn an_older_report_shows_a_lack_of_cpu_by_its_idle_time() {
    let mut runs = win();
    runs[0].figures.push(Figure::new(IDLE_CPU, "cores", 0.05, Better::Neither));
    let json = document(runs).to_json().expect("encodes").replace("\"lacked_cpu\": false,", "");
    let text = saved::parse(json.as_bytes()).expect("parses").verdict;
    assert!(text.ends_with("Read this with care: etcd lacked CPU."), "{text}");
}

#[test]
fn an_older_report_in_which_etcd_is_ringbolt_says_so() {
    let mut runs = win();
    runs.iter_mut().for_each(|run| run.version = Some("Ringbolt 0.5.0, API 3.7.3".to_owned()));
    let text = verdict(runs);
    assert!(text.ends_with("Read this with care: etcd is really Ringbolt."), "{text}");
}

#[test]
fn a_search_names_a_miss_at_the_load_of_its_result() {
    let search = |missed_at| {
        let step = |offered, missed| Step { offered, missed, ..Step::default() };
        let steps = vec![step(100, None), step(missed_at, Some("slow".into())), step(200, None)];
        let figures = vec![Figure::new("highest rate", "requests/s", 200.0, Better::Higher)];
        verdict(vec![Run { figures, steps, ..run(OURS, 0, 10, 1000) }])
    };
    assert!(search(200).ends_with("also missed a trial at or below the load that it held."));
    assert_eq!(search(400), "The highest rate is 200 requests/s.");
}

#[test]
fn a_server_that_never_ran_neither_wins_nor_loses() {
    let dead = Run { error: Some("died".to_owned()), operations: Vec::new(), ..paced(OURS, 0, 0) };
    assert_eq!(verdict(vec![dead.clone()]), "There is no result: the run ended early.");
    assert_eq!(
        verdict(vec![paced(ETCD, 0, 1000), dead]),
        "At 1000/s, etcd's put p99 is 990 µs, and the p50 is 500 µs. Read this with care: one run \
         on Ringbolt ended early."
    );
}

#[test]
fn of_many_servers_the_best_and_the_worst_ringbolt_are_named() {
    let mut runs = vec![paced(ETCD, 0, 1000), paced("kine, 1 member, safe", 0, 9000)];
    runs.push(paced(OURS, 0, 2000));
    runs.push(paced("Ringbolt, 1 member, memory", 0, 100));
    runs.push(paced("Ringbolt, 1 member, unsafe-no-fsync", 0, 200));
    let text = verdict(runs);
    assert!(
        text.starts_with("At best, the put p99 of Ringbolt (memory) is 10 times lower"),
        "{text}"
    );
    assert!(
        text.contains("At worst, the put p99 of Ringbolt (safe) is 2.0 times higher"),
        "{text}"
    );
}

/// Returns three equal rounds with these figures of etcd and Ringbolt.
fn figures(workload: &str, all: &[(&str, f64, f64)]) -> Vec<Run> {
    let mut runs = win();
    for run in &mut runs {
        let is_ours = run.server == OURS;
        let figure = |&(name, etcd, ours): &(&str, f64, f64)| {
            Figure::new(name, "µs", if is_ours { ours } else { etcd }, Better::Lower)
        };
        run.figures = all.iter().map(figure).collect();
        run.operations.clear();
        workload.clone_into(&mut run.workload);
    }
    runs
}

#[test]
fn fixed_measures_are_counted_and_their_largest_loss_is_named() {
    let all = [("a", 9.0, 1.0), ("b", 2.0, 3.0), ("c", 1.0, 4.0), ("d", 5.0, 5.0)];
    let target = |is_met| Target {
        measure: String::new(),
        result: String::new(),
        bound: String::new(),
        is_met,
    };
    let targets = vec![target(true), target(false)];
    let report = Report { runs: figures("fixed measures", &all), targets, ..Report::default() };
    assert_eq!(
        Document::new(&report, Context::default()).verdict,
        "Ringbolt is better than etcd in 1 of 4 measures, worse in 2 and within the noise in 1. \
         Its largest loss is \"c\", which is 4.0 times higher, and it meets 1 of 2 targets."
    );
}

#[test]
fn heavy_jobs_are_judged_by_the_quiet_clients_p99() {
    let all = [("quiet: put p99", 400.0, 200.0), ("lists: put p99", 9e4, 3e3), ("fill", 1.0, 9.0)];
    let runs = figures(jobs::WORKLOAD, &all);
    assert_eq!(
        verdict(runs[..1].to_vec()),
        "On etcd, a quiet client's put p99 is 400 µs without a job, and at worst 90.0 ms during \
         the job \"lists\"."
    );
    let text = verdict(runs);
    assert!(text.contains("better than etcd in 2 of 2 jobs and worse in none"), "{text}");
    assert!(text.contains("\"lists: put p99\", which is 30 times lower"), "{text}");
}

#[test]
fn only_the_comparable_rows_of_the_summary_are_counted() {
    let names: Vec<String> = (0..30).map(|index| format!("m{}: {index}", index / 10)).collect();
    let mut all: Vec<_> = names.iter().map(|name| (name.as_str(), 2.0, 1.0)).collect();
    all[1].2 = 9.0;
    let text = verdict(figures("fixed measures", &all));
    assert!(text.contains("in 3 of 3 measures and worse in none"), "{text}");

    let all = [("a", 2.0, 1.0), ("a: busiest thread", 1.0, 2.0), ("a ÷ b", 1.0, 2.0)];
    let mut runs = figures("fixed measures", &all);
    runs.iter_mut().for_each(|run| run.figures[2].unit.clear());
    let text = verdict(runs);
    assert!(text.contains("in 1 of 1 measure and worse in none"), "{text}");
}

#[test]
fn a_measure_that_is_picked_from_several_needs_stronger_evidence() {
    let with_memory = |megabytes: [f64; 3]| {
        let mut runs = win();
        for run in &mut runs {
            let value = if run.server == OURS { megabytes[run.round] } else { 100.0 };
            run.figures.push(Figure::new("peak RSS of a member", "MB", value, Better::Lower));
        }
        verdict(runs)
    };
    // The first difference would arise by chance in 3 % of all tests, too often for one of several
    // measures. The second would in 0.1 %.
    assert!(!with_memory([107.0, 110.0, 113.0]).contains("However"));
    assert!(with_memory([109.5, 110.0, 110.5]).contains("However"));
}

#[test]
fn more_rounds_are_advised_if_all_rounds_point_the_same_way() {
    assert_eq!(
        verdict(rounds(&[1000; 3], &[100, 500, 800])),
        "Ringbolt's put p99 was 1.2 to 10 times lower than etcd's in three rounds, which is too \
         few to rule out chance; --rounds 7 may settle it."
    );
    let mut runs = figures("fixed measures", &[("a", 100.0, 90.0), ("b", 2.0, 1.0)]);
    runs[1].figures[0].value = 10.0;
    let text = verdict(runs);
    assert!(text.contains("noise in 1; more --rounds may settle 1 of these"), "{text}");
}

#[test]
fn a_small_count_may_be_below_the_offered_rate_by_chance() {
    let says_so = |offered| {
        let mut run = run(OURS, 0, 10, 1000);
        run.figures.push(Figure::new("offered load", "writes/s", offered, Better::Neither));
        verdict(vec![run]).contains("did not reach the offered rate")
    };
    assert_eq!([12.0, 15.0].map(says_so), [false, true]);
}

#[test]
fn a_search_in_which_no_load_passes_has_not_ended_early() {
    let figures = vec![Figure::new("highest rate", "requests/s", 0.0, Better::Higher)];
    let search = Run { figures, steps: vec![Step::default()], ..run(OURS, 0, 10, 1000) };
    assert_eq!(
        verdict(vec![Run { error: Some(RAISE_P99.to_owned()), ..search }]),
        "There is no result: the search found no load that the server can hold."
    );
}
