//! `sim`: runs the whole engine in a deterministic simulation, with random faults or with a crash
//! at every I/O operation.
//!
//! ```text
//! sim --seed 7                     one run
//! sim --seeds 1..200 --minutes 3   many runs; none starts after three minutes
//! sim --seeds 1.. --minutes 3      the same, limited by time only
//! sim --seed 7 --twice             run twice and compare the traces
//! sim --seed 7 --faults power,slow enable only these kinds of faults
//! sim --hours 500                  run until this many simulated hours have passed
//! sim --crash-points 20000         crash at every operation, up to this many crash points
//! sim --seed 12 --crash-at 31 --kind power --mode safe   replay one crash point
//! sim --members 3 --seeds 1..50    clusters of three members
//! sim --members 5 --seed 7 --log   one cluster run, with the log of all members
//! sim --members 3 --mixed          a cluster that moves from etcd, member by member
//! sim --members 3 --both-modes     safe and no-fsync members, which change their mode at restarts
//! sim --members 3 --no-detector    without the failure detector, to compare the elections
//! sim --operator --seeds 1..50     clusters whose operator has accidents
//! sim --full --seeds 1..50         stores that fill their quota, memory or disk, and are emptied
//! sim --members 3 --seeds 1..50 --reaches fences   fail without a fence; name the seeds with one
//! ```
//!
//! A failing run is shrunk, also under `--twice`. A failing crash point is not: it is already a
//! short run without other faults, and the enumeration reaches the earliest operation first.
//!
//! A failing cluster run is not shrunk either.
//!
//! A large batch of runs that draw their own faults must exercise every kind of fault, or the
//! command fails.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Parser};
use indicatif::{ProgressBar, ProgressStyle};
use ringbolt_engine::replica::Resource;
use ringbolt_io::sim::CrashKind;
use tests::sim::crash_points::{Point, crash_at};
use tests::sim::faults::{Coverage, FaultSet};
use tests::sim::operator::options::Accident;
use tests::sim::pace::Pace;
use tests::sim::replica::ReplicaStore;
use tests::sim::run::{KEYSPACES_MAX, Options, Report, simulate};
use tests::sim::shrink::shrink;
use tests::sim::store::Mode;
use tests::sim::{cluster, full, operator};

/// From this many runs on, every kind of fault must have occurred.
const COVERED_FROM_RUNS: u64 = 200;
/// From this many crash points on, at least one must involve a checkpoint.
const POINTS_COVERED_FROM: u64 = 5_000;
/// Prefix of the replay command printed with a failure.
const COMMAND: &str = "cargo run -r -p tests -- sim";

/// Simulates the engine under crashes and faults, and checks its guarantees.
#[derive(Parser, Clone)]
#[command(group(ArgGroup::new("cluster").args(["members", "operator", "full"])))]
pub(crate) struct Arguments {
    /// Run this one seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Seed range A..B, excluding B; A.. has no upper bound.
    #[arg(long, value_parser = range)]
    seeds: Option<(u64, u64)>,
    /// Start no new run after this many minutes.
    #[arg(long)]
    minutes: Option<u64>,
    /// Virtual seconds of crashing and restarting in each run.
    #[arg(long, default_value_t = 30)]
    span_s: u64,
    /// Run each seed twice and compare the traces.
    #[arg(long)]
    twice: bool,
    /// Start no new run after this many simulated hours, and show progress.
    #[arg(long)]
    hours: Option<u64>,
    /// Comma-separated kinds of faults, or `none`; by default each seed draws its own.
    #[arg(long, value_parser = FaultSet::parse)]
    faults: Option<FaultSet>,
    /// Pace of all runs, dense or sparse; by default each seed draws its own. A sparse run makes
    /// few requests over 120 times the span.
    #[arg(long, value_parser = pace)]
    pace: Option<Pace>,
    /// Report a failure without searching for a smaller failing run.
    #[arg(long)]
    no_shrink: bool,
    /// Crash at every operation in turn, up to this many crash points.
    #[arg(long)]
    crash_points: Option<u64>,
    /// With --seed: crash at this operation only.
    #[arg(long)]
    crash_at: Option<u64>,
    /// With --crash-at: process or power.
    #[arg(long, default_value = "power")]
    kind: String,
    /// Comma-separated modes, one per keyspace (up to three): safe, no-fsync or memory.
    #[arg(long, value_parser = parse_modes)]
    mode: Option<Modes>,
    /// Simulations to run in parallel, one per thread.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Continue after a failure instead of stopping.
    #[arg(long)]
    keep_going: bool,
    /// Simulate clusters of this many members, which have one keyspace.
    #[arg(long, value_parser = members, conflicts_with_all = ["faults", "crash_points"])]
    members: Option<usize>,
    /// As --faults, for the kinds of faults of a cluster.
    #[arg(long, value_parser = cluster::options::Faults::parse, requires = "members")]
    cluster_faults: Option<cluster::options::Faults>,
    /// Begin with etcd's log, and let members pose as etcd until the move is finished.
    #[arg(long, requires = "members", conflicts_with = "mode")]
    mixed: bool,
    /// Let each process of a cluster draw its mode: safe or no-fsync.
    #[arg(long, requires = "members", conflicts_with = "mode")]
    both_modes: bool,
    /// Turn the feature gate LostMachineDetection off in all members of a cluster.
    #[arg(long, requires = "members")]
    no_detector: bool,
    /// Simulate clusters with two keyspaces whose operator has accidents. Ignores --span-s.
    #[arg(long, conflicts_with_all = ["faults", "crash_points"])]
    operator: bool,
    /// The only kind of accident; by default each episode draws its own.
    #[arg(long, value_parser = Accident::parse, requires = "operator")]
    accident: Option<Accident>,
    /// Fill one member or three, and empty them again as the manual says. Ignores --span-s.
    #[arg(long, conflicts_with_all = ["faults", "crash_points", "mode", "pace"])]
    full: bool,
    /// What runs out: quota, memory or disk; by default each seed draws its own.
    #[arg(long, value_parser = resource, requires = "full")]
    resource: Option<Resource>,
    /// Fail unless the cluster runs reached every kind of fault and situation.
    #[arg(long, requires = "cluster")]
    covered: bool,
    /// Fail unless a cluster run reached this counter of the report, and name the seeds that did.
    #[arg(long, value_name = "COUNTER", requires = "cluster")]
    reaches: Option<String>,
    /// Print the faults and the members' logs of a cluster run.
    #[arg(long, requires_all = ["cluster", "seed"])]
    log: bool,
}

fn members(text: &str) -> Result<usize, String> {
    text.parse().ok().filter(|count| [3, 5].contains(count)).ok_or_else(|| "3 or 5".to_owned())
}

fn resource(text: &str) -> Result<Resource, String> {
    let found = Resource::ALL.into_iter().find(|resource| resource.as_str() == text);
    found.ok_or_else(|| "quota, memory or disk".to_owned())
}

/// The modes of a run's keyspaces.
#[derive(Clone)]
struct Modes(Vec<Mode>);

fn parse_modes(text: &str) -> Result<Modes, String> {
    let one = |name: &str| match name {
        "safe" => Ok(Mode::Safe),
        "no-fsync" => Ok(Mode::NoFsync),
        "memory" => Ok(Mode::Memory),
        _ => Err(format!("{name} is not a mode")),
    };
    let modes = text.split(',').map(one).collect::<Result<Vec<_>, _>>()?;
    match modes.len() {
        1..=KEYSPACES_MAX => Ok(Modes(modes)),
        _ => Err(format!("at most {KEYSPACES_MAX} keyspaces")),
    }
}

fn pace(text: &str) -> Result<Pace, String> {
    match text {
        "dense" => Ok(Pace::Dense),
        "sparse" => Ok(Pace::Sparse),
        _ => Err("dense or sparse".into()),
    }
}

fn range(text: &str) -> Result<(u64, u64), String> {
    let (from, to) = text.split_once("..").ok_or("A..B")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| error.to_string());
    Ok((number(from)?, if to.is_empty() { u64::MAX } else { number(to)? }))
}

/// Results summed over all threads.
#[derive(Default)]
struct Total {
    runs: AtomicU64,
    failures: AtomicU64,
    stop: AtomicBool,
    sum: Mutex<Report>,
    cluster: Mutex<cluster::coverage::Coverage>,
}

impl Total {
    fn add(&self, report: &Report, replay: &str, keep_going: bool) {
        self.runs.fetch_add(1, Ordering::Relaxed);
        let mut sum = self.sum.lock().unwrap_or_else(PoisonError::into_inner);
        sum.span += report.span;
        sum.ops += report.ops;
        sum.requests += report.requests;
        sum.events += report.events;
        sum.checks += report.checks;
        sum.crashes += report.crashes;
        sum.checkpoints += report.checkpoints;
        sum.coverage.add(&report.coverage);
        sum.trace_hash ^= report.trace_hash;
        if let Some(failure) = &report.failure {
            self.failures.fetch_add(1, Ordering::Relaxed);
            println!("FAILED: {failure}\nreplay: {COMMAND} {replay}\n");
            self.stop.store(!keep_going, Ordering::Relaxed);
        }
    }
}

impl Total {
    /// Whole simulated hours so far.
    fn hours(&self) -> u64 {
        self.sum.lock().unwrap_or_else(PoisonError::into_inner).span.as_secs() / 3600
    }
}

/// Shows a progress bar on a terminal, or else a line per minute, until `hours` are simulated.
fn show_progress(total: &Total, hours: u64) {
    let bar = ProgressBar::new(hours * 3600);
    let style = "{bar:40} {msg} simulated hours, {elapsed} passed, {eta} left";
    bar.set_style(ProgressStyle::with_template(style).unwrap_or(ProgressStyle::default_bar()));
    let mut waits = 0u64;
    loop {
        let (runs, span) = {
            let sum = total.sum.lock().unwrap_or_else(PoisonError::into_inner);
            (total.runs.load(Ordering::Relaxed), sum.span)
        };
        let tenths = span.as_secs() / 360;
        if span.as_secs() >= hours * 3600 || total.stop.load(Ordering::Relaxed) {
            bar.finish_and_clear();
            return;
        }
        bar.set_position(span.as_secs());
        bar.set_message(format!("{}.{} of {hours}", tenths / 10, tenths % 10));
        if bar.is_hidden() && waits.is_multiple_of(60) {
            println!("{}.{} of {hours} simulated hours, {runs} runs", tenths / 10, tenths % 10);
        }
        waits += 1;
        thread::sleep(Duration::from_secs(1));
    }
}

pub(crate) fn main(arguments: Arguments) -> ExitCode {
    if arguments.log {
        cluster::log::enable();
    }
    let begin = Instant::now();
    let total = Total::default();
    let (from, to) = match (arguments.seed, arguments.seeds) {
        (Some(seed), _) => (seed, seed + 1),
        (None, Some(seeds)) => seeds,
        (None, None) if arguments.crash_points.is_some() || arguments.hours.is_some() => {
            (1, u64::MAX)
        }
        (None, None) => (1, 2),
    };
    let end = arguments.minutes.map(|minutes| begin + Duration::from_secs(60 * minutes));
    let next = AtomicU64::new(from);
    thread::scope(|scope| {
        if let Some(hours) = arguments.hours {
            let total = &total;
            scope.spawn(move || show_progress(total, hours));
        }
        let work = || {
            while !total.stop.load(Ordering::Relaxed) {
                let late = end.is_some_and(|end| Instant::now() >= end);
                let seed = next.fetch_add(1, Ordering::Relaxed);
                let done = arguments.hours.is_some_and(|hours| total.hours() >= hours);
                if late || done || seed >= to || !one_seed(seed, &arguments, &total) {
                    return;
                }
            }
        };
        let workers: Vec<_> = (0..arguments.threads.max(1)).map(|_| scope.spawn(work)).collect();
        let panics = workers.into_iter().filter_map(|worker| worker.join().err()).count();
        total.failures.fetch_add(panics as u64, Ordering::Relaxed);
        // Stop the progress thread: the seeds or minutes may run out before the hours do.
        total.stop.store(true, Ordering::Relaxed);
    });
    report(&total, begin.elapsed());
    let covered = is_covered(&total, &arguments);
    match total.failures.load(Ordering::Relaxed) {
        0 if covered => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// Whether the runs met the coverage requirement: every kind of fault for random runs, a checkpoint
/// for crash points. Small batches are exempt.
fn is_covered(total: &Total, arguments: &Arguments) -> bool {
    if arguments.members.is_some() || arguments.operator || arguments.full {
        let coverage = total.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        let failure = check_counters(&coverage, arguments).err();
        return failure.inspect(|failure| println!("FAILED: {failure}")).is_none();
    }
    let points = arguments.crash_points.is_some() || arguments.crash_at.is_some();
    let beside = total.sum.lock().unwrap_or_else(PoisonError::into_inner).checkpoints;
    if arguments.crash_points.is_some_and(|wanted| wanted >= POINTS_COVERED_FROM) {
        println!("{beside} crash points were during or after a checkpoint");
        return beside > 0;
    }
    let drawn = arguments.faults.is_none() && arguments.mode.is_none() && !points;
    if !drawn || total.runs.load(Ordering::Relaxed) < COVERED_FROM_RUNS {
        return true;
    }
    let sum = total.sum.lock().unwrap_or_else(PoisonError::into_inner);
    let missing = sum.coverage.missing();
    if !missing.is_empty() {
        println!("FAILED: these faults never occurred: {}", missing.join(", "));
    }
    missing.is_empty()
}

/// Prints the counters of cluster runs, and checks those that `--covered` and `--reaches` demand.
fn check_counters(
    coverage: &cluster::coverage::Coverage,
    arguments: &Arguments,
) -> Result<(), String> {
    let mut groups = if arguments.operator {
        operator::options::groups()
    } else if arguments.full {
        full::run::groups()
    } else if arguments.both_modes {
        cluster::coverage::mode_groups()
    } else if arguments.mixed {
        cluster::coverage::mixed_groups()
    } else {
        cluster::coverage::groups()
    };
    let missing = coverage.missing(&groups);
    groups.extend(arguments.members.map(|_| cluster::coverage::rare_group()));
    print!("{}", coverage.describe(&groups));
    if arguments.covered && !missing.is_empty() {
        return Err(format!("these never occurred: {}", missing.join(", ")));
    }
    match arguments.reaches.as_deref().filter(|name| !coverage.has(name)) {
        None => Ok(()),
        Some(name) if groups.iter().any(|(_, names)| names.contains(&name)) => Err(format!(
            "no run reached {name}. A change of scheduling moves a situation to other seeds: \
             repeat this command with --seeds 1..500, which names the seeds that reach it"
        )),
        Some(name) => Err(format!("{name} is not one of the counters above")),
    }
}

/// Runs one seed, in the way that the arguments select. Returns false when no more seeds are
/// needed.
fn one_seed(seed: u64, arguments: &Arguments, total: &Total) -> bool {
    match (arguments.crash_at, arguments.crash_points) {
        (Some(at), _) => {
            let kind =
                if arguments.kind == "power" { CrashKind::Power } else { CrashKind::Process };
            let mode = modes(arguments).map_or(Mode::Safe, |modes| modes[0]);
            point(Point { seed, at, kind, mode }, arguments, total);
            true
        }
        (None, Some(wanted)) => enumerate(seed, wanted, arguments, total),
        (None, None) => {
            match arguments.members {
                Some(members) => random_cluster(seed, members, arguments, total),
                None if arguments.operator => random_operator(seed, arguments, total),
                None if arguments.full => random_full(seed, arguments, total),
                None => random(seed, arguments, total),
            }
            true
        }
    }
}

fn modes(arguments: &Arguments) -> Option<Vec<Mode>> {
    arguments.mode.as_ref().map(|modes| modes.0.clone())
}

/// Runs a seed. With `twice`, runs it again and requires the same trace.
fn run(options: &Options, twice: bool) -> Report {
    let mut report = simulate::<ReplicaStore>(options);
    if twice && report.failure.is_none() {
        let again = simulate::<ReplicaStore>(options).trace_hash;
        if again != report.trace_hash {
            let first = report.trace_hash;
            report.failure = Some(format!("two runs, two traces: {first:016x}, {again:016x}"));
        }
    }
    report
}

fn random(seed: u64, arguments: &Arguments, total: &Total) {
    let options = Options {
        seed,
        span: Duration::from_secs(arguments.span_s),
        modes: modes(arguments),
        faults: arguments.faults,
        pace: arguments.pace,
    };
    let twice = arguments.twice;
    let report = run(&options, twice);
    let mut replay = replay_of(&options, twice);
    if report.failure.is_some() && !arguments.no_shrink {
        let small = shrink(&options, |smaller| run(smaller, twice).failure.is_some());
        let failure = run(&small, twice).failure.unwrap_or_default();
        let again = replay_of(&small, twice);
        replay = format!("{replay}\nshrunk: {COMMAND} {again}\n  {failure}");
    }
    total.add(&report, &replay, arguments.keep_going);
    if arguments.seed.is_some() {
        println!("seed {seed}: trace {:016x}, faults {}", report.trace_hash, options.faults());
    }
}

fn random_cluster(seed: u64, members: usize, arguments: &Arguments, total: &Total) {
    let (span, pace) = (Duration::from_secs(arguments.span_s), arguments.pace);
    let mode = modes(arguments).map(|modes| modes[0]);
    let (faults, is_mixed) = (arguments.cluster_faults.clone(), arguments.mixed);
    let has_both_modes = arguments.both_modes;
    let options = cluster::options::Options {
        seed,
        members,
        span,
        mode,
        faults,
        pace,
        is_mixed,
        has_both_modes,
        has_detector: !arguments.no_detector,
    };
    let faults = options.faults.as_ref().map(|faults| format!(" --cluster-faults {faults}"));
    let mixed = if is_mixed { " --mixed" } else { "" };
    let both_modes = if has_both_modes { " --both-modes" } else { "" };
    let detector = if arguments.no_detector { " --no-detector" } else { "" };
    let faults = faults.unwrap_or_default();
    let kind = format!("--members {members}{mixed}{both_modes}{detector}{faults}");
    run_cluster(seed, &kind, arguments, total, || cluster::run::simulate(&options));
}

fn random_operator(seed: u64, arguments: &Arguments, total: &Total) {
    let Arguments { accident, pace, .. } = *arguments;
    let options = operator::options::Options { seed, modes: modes(arguments), accident, pace };
    let accident = accident.map(|accident| format!(" --accident {}", accident.name()));
    let kind = format!("--operator{}", accident.unwrap_or_default());
    run_cluster(seed, &kind, arguments, total, || operator::run::simulate(&options));
}

fn random_full(seed: u64, arguments: &Arguments, total: &Total) {
    let resource = arguments.resource.map(|resource| format!(" --resource {}", resource.as_str()));
    let kind = format!("--full{}", resource.unwrap_or_default());
    run_cluster(seed, &kind, arguments, total, || full::run::simulate(seed, arguments.resource));
}

/// Runs a cluster and counts the result. `kind` is the arguments that select this kind of run.
fn run_cluster(
    seed: u64,
    kind: &str,
    arguments: &Arguments,
    total: &Total,
    simulate: impl Fn() -> (Report, cluster::coverage::Coverage),
) {
    let (mut report, coverage) = simulate();
    let is_repeated = arguments.twice && report.failure.is_none();
    if is_repeated && simulate().0.trace_hash != report.trace_hash {
        report.failure = Some("two runs, two traces".to_owned());
    }
    if let Some(name) = arguments.reaches.as_ref().filter(|name| coverage.has(name)) {
        println!("seed {seed} reaches {name}");
    }
    total.cluster.lock().unwrap_or_else(PoisonError::into_inner).add(&coverage);
    let (span, pace) = (Duration::from_secs(arguments.span_s), arguments.pace);
    let common = Options { seed, span, modes: modes(arguments), faults: None, pace };
    let replay = format!("{kind} {}", replay_of(&common, arguments.twice));
    total.add(&report, &replay, arguments.keep_going);
}

/// The arguments that replay this run: the seed and every option not derived from it.
fn replay_of(options: &Options, twice: bool) -> String {
    let names = |modes: &[Mode]| modes.iter().map(|mode| name_of(*mode)).collect::<Vec<_>>();
    let mode = options.modes.as_ref().map(|modes| format!(" --mode {}", names(modes).join(",")));
    let mode = mode.unwrap_or_default();
    let faults = options.faults.map(|faults| format!(" --faults {faults}")).unwrap_or_default();
    let pace = match options.pace {
        Some(Pace::Dense) => " --pace dense",
        Some(Pace::Sparse) => " --pace sparse",
        None => "",
    };
    let (seed, span_s) = (options.seed, options.span.as_secs());
    let twice = if twice { " --twice" } else { "" };
    format!("--seed {seed} --span-s {span_s}{mode}{faults}{pace}{twice}")
}

fn name_of(mode: Mode) -> &'static str {
    match mode {
        Mode::Safe => "safe",
        Mode::NoFsync => "no-fsync",
        Mode::Memory => "memory",
    }
}

/// Runs every crash point of one seed. Returns false when no more seeds are needed.
fn enumerate(seed: u64, wanted: u64, arguments: &Arguments, total: &Total) -> bool {
    let all = [Mode::Safe, Mode::NoFsync, Mode::Safe, Mode::NoFsync, Mode::Safe, Mode::Memory];
    let drawn = all[usize::try_from(seed % 6).unwrap_or(0)];
    let mode = modes(arguments).map_or(drawn, |modes| modes[0]);
    for at in 1.. {
        for kind in [CrashKind::Power, CrashKind::Process] {
            if total.stop.load(Ordering::Relaxed) || total.runs.load(Ordering::Relaxed) >= wanted {
                return false;
            }
            if !point(Point { seed, at, kind, mode }, arguments, total) {
                return true;
            }
        }
    }
    true
}

/// Runs one crash point. Returns false if the run failed, or finished before it reached that point.
fn point(point: Point, arguments: &Arguments, total: &Total) -> bool {
    let (report, reached) = crash_at::<ReplicaStore>(point);
    let Point { seed, at, kind, mode } = point;
    let kind = if kind == CrashKind::Power { "power" } else { "process" };
    let mode = name_of(mode);
    let replay = format!("--seed {seed} --crash-at {at} --kind {kind} --mode {mode}");
    // A point that was never reached does not count.
    if reached || report.failure.is_some() || arguments.crash_at.is_some() {
        total.add(&report, &replay, arguments.keep_going);
    }
    reached && report.failure.is_none()
}

fn report(total: &Total, took: Duration) {
    let sum = total.sum.lock().unwrap_or_else(PoisonError::into_inner);
    let runs = total.runs.load(Ordering::Relaxed);
    let failures = total.failures.load(Ordering::Relaxed);
    let seconds = took.as_secs_f64();
    println!(
        "{runs} runs ({failures} failed) in {seconds:.1} s: {:.2} simulated hours, {} crashes, \
         {} operations, {} requests, {} responses checked, {} watch events",
        sum.span.as_secs_f64() / 3600.0,
        sum.crashes,
        sum.ops,
        sum.requests,
        sum.checks,
        sum.events,
    );
    let hours = sum.span.as_secs_f64() / 3600.0;
    println!(
        "{:.1} runs/s, {:.2} simulated hours per minute, trace {:016x}",
        f64::from(u32::try_from(runs).unwrap_or(u32::MAX)) / seconds,
        hours / (seconds / 60.0),
        sum.trace_hash
    );
    if sum.coverage != Coverage::default() {
        print!("{}", sum.coverage);
    }
}

#[cfg(test)]
mod replaying {
    use super::*;

    /// The replay command reproduces the run's keyspaces, faults, pace and `--twice`.
    #[test]
    fn a_printed_command_makes_the_same_run() {
        let options = Options {
            seed: 7,
            span: Duration::from_secs(3),
            modes: Some(vec![Mode::Safe, Mode::Memory, Mode::NoFsync]),
            faults: FaultSet::parse("kill,slow").ok(),
            pace: Some(Pace::Sparse),
        };
        let words = replay_of(&options, true);
        let again = Arguments::try_parse_from(["sim"].into_iter().chain(words.split(' ')));
        let again = again.expect("the replay command parses");
        assert_eq!((again.seed, again.span_s, again.twice), (Some(7), 3, true));
        assert_eq!(modes(&again), options.modes);
        assert_eq!((again.faults, again.pace), (options.faults, options.pace));
        assert!(parse_modes("safe,safe,safe,safe").is_err() && parse_modes("fast").is_err());
    }

    /// A seed range without an upper bound is limited by time only.
    #[test]
    fn an_open_range_has_no_end() {
        assert_eq!(range("2000.."), Ok((2000, u64::MAX)));
        assert_eq!(range("3..5"), Ok((3, 5)));
        assert!(range("3").is_err() && range("..").is_err());
    }

    /// `--reaches` passes only once a run has counted the situation, and knows a wrong name.
    #[test]
    fn a_situation_that_no_run_reaches_fails_the_batch() {
        let total = Total::default();
        let reaching =
            |name| Arguments::parse_from(["sim", "--members=3", "--span-s=0", "--reaches", name]);
        assert!(!is_covered(&total, &reaching("elections")));
        one_seed(1, &reaching("elections"), &total);
        assert!(is_covered(&total, &reaching("elections")));
        let coverage = total.cluster.lock().expect("no thread panicked");
        let failure = |name| check_counters(&coverage, &reaching(name)).expect_err("not reached");
        assert!(failure("removed").starts_with("no run reached removed"));
        assert_eq!(failure("election"), "election is not one of the counters above");
    }

    /// A large batch fails if a kind of fault never occurred. Small batches and explicit `--faults`
    /// are exempt.
    #[test]
    fn a_missing_kind_of_fault_fails_many_runs() {
        let total = Total::default();
        let with = |words: &str| Arguments::parse_from(words.split(' '));
        assert!(is_covered(&total, &with("sim")));
        total.runs.store(COVERED_FROM_RUNS, Ordering::Relaxed);
        assert!(!is_covered(&total, &with("sim")));
        assert!(is_covered(&total, &with("sim --faults kill")));
        assert!(!is_covered(&total, &with("sim --crash-points 20000")));
        total.sum.lock().expect("no thread panicked").checkpoints = 1;
        assert!(is_covered(&total, &with("sim --crash-points 20000")));
    }
}
