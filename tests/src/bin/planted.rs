//! `planted`: enables each planted bug in the engine and checks that the simulation finds it.
//!
//! ```text
//! planted                            all bugs, at most 200 seeds each
//! planted --only 3 --from 17         only the fourth bug, starting at seed 17
//! ```
//!
//! It uses the same runs and checkers as `sim`. The run that found a bug is repeated without the
//! bug and must pass; otherwise the failure has another cause.

use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use ringbolt_io::planted::{CLUSTER_NAMES, MIXED_NAMES, NAMES, OPERATOR_NAMES, Planted, plant};
use tests::sim::control::{Found, search};
use tests::sim::faults::FaultSet;
use tests::sim::operator::options::Accident;
use tests::sim::pace::Pace;
use tests::sim::replica::ReplicaStore;
use tests::sim::run::{Options, simulate};
use tests::sim::store::Mode;
use tests::sim::{cluster, operator};

/// Allocation dominates the simulation's run time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Longer checker messages are truncated in the table.
const MESSAGE_CHARS_MAX: usize = 110;

/// Searches for each planted bug and shows which checker found it, and after how many seeds.
#[derive(Parser)]
struct Arguments {
    /// Maximum number of seeds per bug.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Virtual seconds of crashing and restarting in each run.
    #[arg(long, default_value_t = 5)]
    span_s: u64,
    /// Search only for the bug with this index, counted from 0.
    #[arg(long)]
    only: Option<usize>,
    /// Bugs to search for in parallel.
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let names = [&NAMES[..], &CLUSTER_NAMES[..], &OPERATOR_NAMES[..], &MIXED_NAMES[..]].concat();
    let chosen = |at: &usize| arguments.only.is_none_or(|only| only == *at);
    let chosen: Vec<usize> = (0..names.len()).filter(chosen).collect();
    let next = AtomicUsize::new(0);
    let rows = Mutex::new(vec![None; names.len()]);
    thread::scope(|scope| {
        for _ in 0..arguments.threads.max(1) {
            scope.spawn(|| {
                while let Some(at) = chosen.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let found = find(names[*at].0, &arguments);
                    rows.lock().unwrap_or_else(PoisonError::into_inner)[*at] = found;
                }
            });
        }
    });
    let rows = rows.into_inner().unwrap_or_else(PoisonError::into_inner);
    let mut table = comfy_table::Table::new();
    table.set_header(["planted", "seeds", "seconds", "found by", "message"]);
    for at in &chosen {
        let name = names[*at].1;
        match &rows[*at] {
            Some((Found { seed, failure, control }, took)) => {
                let seeds = (seed - arguments.from + 1).to_string();
                let seconds = format!("{:.1}", took.as_secs_f64());
                let line = first_line(control.as_ref().unwrap_or(failure));
                let (checker, message) = line.split_once(": ").unwrap_or(("unknown", line));
                let checker = match control {
                    Some(_) => format!("FAILS WITHOUT IT TOO: {checker}"),
                    None => checker.to_owned(),
                };
                let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
                table.add_row([name.to_owned(), seeds, seconds, checker, message])
            }
            None => table.add_row([name, "-", "-", "NOT FOUND", ""]),
        };
    }
    println!("{table}");
    let is_caught =
        |at: &usize| rows[*at].as_ref().is_some_and(|(found, _)| found.control.is_none());
    match chosen.iter().all(is_caught) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

/// The options of a single-member run that looks for `bug`. Those that are `None` are drawn from
/// the seed, as in `sim`.
fn member_options(bug: Planted, seed: u64, span: Duration) -> Options {
    if bug != Planted::WatermarkNotAdvanced {
        return Options { seed, span, modes: None, faults: None, pace: None };
    }
    // Only the watermark (the WAL's record of what is durable) distinguishes a hole left by a
    // misdirected write from a torn tail. That fault is brief, so the run needs many writes. It has
    // one keyspace, because another keyspace's refusal to open would end the run.
    let faults = Some(FaultSet::parse("kill,misdirected").expect("names of faults"));
    Options { seed, span, modes: Some(vec![Mode::Safe]), faults, pace: Some(Pace::Dense) }
}

/// The options of a cluster run that looks for `bug`. It is longer than a single-member run, since
/// elections take seconds.
fn cluster_options(bug: Planted, seed: u64, span: Duration) -> cluster::options::Options {
    let mode = match bug {
        // This bug needs a member that loses its log. In safe mode, only damage does that.
        Planted::VoteWithLostLog => Some(Mode::NoFsync),
        Planted::HungLeaderStays | Planted::DamagedTailTakenForTorn => Some(Mode::Safe),
        _ => None,
    };
    let names = match bug {
        Planted::ReadWithoutReadIndex => "pause,partition",
        Planted::ReadSharesEarlierIndex | Planted::ReadIgnoresAnnouncements => "zones,slow-link",
        Planted::VoteWithLostLog => "amnesia",
        Planted::DamagedTailTakenForTorn => "last-write",
        Planted::DeposedLeaderRevokes => "transfer,partition",
        Planted::HungLeaderStays => "hung-disk",
        Planted::ProposalResentToEtcd => "loss,transfer",
        _ => "partition",
    };
    let faults = Some(cluster::options::Faults::parse(names).expect("names of faults"));
    let (span, pace) = (4 * span, Some(Pace::Dense));
    let is_mixed = MIXED_NAMES.iter().any(|(known, _)| *known == bug);
    let members = if bug == Planted::AnyAskerConfirms { 5 } else { 3 };
    cluster::options::Options {
        seed,
        members,
        span,
        mode,
        faults,
        pace,
        is_mixed,
        has_both_modes: false,
        has_detector: true,
    }
}

/// Runs the operator's accident that `bug` needs, and returns the failure, if any. Each bug is
/// there to prove one checker, so with the bug planted, failures of other checkers do not count.
fn operator_failure(bug: Planted, seed: u64, is_planted: bool) -> Option<String> {
    let (checker, accident) = match bug {
        Planted::DivergedMemberDeletes => ("last copy: ", Accident::WipeTwo),
        Planted::SecondRunAdmitted => ("stray: the copy ", Accident::CopyBeside),
        Planted::ForceActsAgain => ("force: a flag ", Accident::FlagLeft),
        _ => ("exchange: ", Accident::OldCopies),
    };
    let (modes, accident) = (Some(vec![Mode::Safe]), Some(accident));
    let options = operator::options::Options { seed, modes, accident, pace: Some(Pace::Dense) };
    let failure = operator::run::simulate(&options).0.failure;
    failure.filter(|failure| !is_planted || failure.starts_with(checker))
}

/// Searches for one bug. Also returns the time taken.
fn find(bug: Planted, arguments: &Arguments) -> Option<(Found, Duration)> {
    let (begin, from) = (Instant::now(), arguments.from);
    let found = search(from..from + arguments.seeds, |seed, planted| {
        let span = Duration::from_secs(arguments.span_s);
        assert!(plant(planted.then_some(bug)), "this program is built with the feature");
        let failure = match CLUSTER_NAMES.iter().chain(&MIXED_NAMES).any(|(known, _)| *known == bug)
        {
            true => cluster::run::simulate(&cluster_options(bug, seed, span)).0.failure,
            false if OPERATOR_NAMES.iter().any(|(known, _)| *known == bug) => {
                operator_failure(bug, seed, planted)
            }
            false => simulate::<ReplicaStore>(&member_options(bug, seed, span)).failure,
        };
        plant(None);
        failure
    })?;
    if let Some(control) = &found.control {
        println!("seed {} also fails without the bug: {control}", found.seed);
    }
    Some((found, begin.elapsed()))
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}
