//! `corrupt`: damages the files of a stopped member at random and checks how the next startup
//! reacts.
//!
//! ```text
//! corrupt --count 100000            run this many cases, starting at seed 1
//! corrupt --seed 17 --case 3        replay one case
//! ```
//! After the random cases, targeted cases cover each required pair of (file region, kind of damage)
//! that no random case has hit.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Instant;

use clap::Parser;
use comfy_table::Table;
use tests::corrupt::checker::{Verdict, check_accept_loss, check_start};
use tests::corrupt::coverage::{Coverage, required};
use tests::corrupt::damage::{Injection, Kind};
use tests::corrupt::fixture::{Files, Fixture};
use tests::corrupt::layout::Region;
use tests::rig::rng::Rng;

/// Random cases per fixture. Higher case numbers denote targeted cases, one for each required pair
/// of (file region, kind of damage).
const CASES_PER_FIXTURE: u64 = 100;
/// Fixtures tried for the targeted cases. Not every fixture has every region.
const TARGETED_FIXTURES_MAX: u64 = 50;
/// One in this many refused WALs is also repaired as by `recover --accept-loss`.
const ACCEPT_LOSS_ONE_IN: u64 = 10;

/// Damages the files of a stopped member and checks how the next startup reacts.
#[derive(Parser, Clone)]
pub(crate) struct Arguments {
    /// Total number of random cases.
    #[arg(long, default_value_t = 1000)]
    count: u64,
    /// The first seed, or with --case the only one.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only this case of the seed.
    #[arg(long)]
    case: Option<u64>,
    /// Simulations to run in parallel, one per thread.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Continue after a failure instead of stopping.
    #[arg(long)]
    keep_going: bool,
}

#[derive(Default)]
struct Total {
    stop: AtomicBool,
    failures: AtomicU64,
    counts: Mutex<BTreeMap<String, u64>>,
    coverage: Mutex<Coverage>,
}

impl Total {
    fn count(&self, what: String) {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        *counts.entry(what).or_default() += 1;
    }

    fn coverage(&self) -> MutexGuard<'_, Coverage> {
        self.coverage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fail(&self, seed: u64, case: u64, text: &str, keep_going: bool) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.stop.store(!keep_going, Ordering::Relaxed);
        println!(
            "FAILED: {text}\nreplay: cargo run -r -p tests -- corrupt --seed {seed} \
             --case {case}\n"
        );
    }
}

pub(crate) fn main(arguments: Arguments) -> ExitCode {
    let begin = Instant::now();
    let total = Total::default();
    let next = AtomicU64::new(arguments.seed);
    let end = match arguments.case {
        Some(_) => arguments.seed + 1,
        None => arguments.seed + arguments.count.div_ceil(CASES_PER_FIXTURE),
    };
    thread::scope(|scope| {
        for _ in 0..arguments.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || total.stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let cases = match arguments.case {
                        Some(case) => vec![case],
                        None => (0..CASES_PER_FIXTURE).collect(),
                    };
                    run_fixture(seed, cases, &arguments, &total);
                }
            });
        }
    });
    if arguments.case.is_none() {
        cover_missing(end, &arguments, &total);
    }
    let counts = total.counts.lock().unwrap_or_else(PoisonError::into_inner);
    for (what, count) in counts.iter() {
        println!("{count:>8}  {what}");
    }
    println!("{}\nin {:.0?}", table(&total.coverage()), begin.elapsed());
    let missing = total.coverage().missing();
    let stopped = total.stop.load(Ordering::Relaxed);
    if arguments.case.is_none() && !stopped && !missing.is_empty() {
        let missing: Vec<_> = missing.into_iter().map(|number| required()[number]).collect();
        println!("FAILED: not covered: {missing:?}");
        return ExitCode::FAILURE;
    }
    if total.failures.load(Ordering::Relaxed) > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Runs targeted cases for the required pairs of (file region, kind of damage) that are not covered
/// yet, using fixtures from seed `from` on.
fn cover_missing(from: u64, arguments: &Arguments, total: &Total) {
    for seed in from..from + TARGETED_FIXTURES_MAX {
        let missing = total.coverage().missing();
        if missing.is_empty() || total.stop.load(Ordering::Relaxed) {
            return;
        }
        let cases = missing.into_iter().map(|number| CASES_PER_FIXTURE + number as u64);
        run_fixture(seed, cases.collect(), arguments, total);
    }
}

fn run_fixture(seed: u64, cases: Vec<u64>, arguments: &Arguments, total: &Total) {
    let fixture = Fixture::new(seed);
    for case in cases {
        let mut rng = Rng::new(seed << 20 | case);
        let Some(injection) = injection_for(&fixture.files, case, &mut rng) else { continue };
        if arguments.case.is_some() {
            println!("{:?}, {injection}", fixture.end);
        }
        let checked = check_start(&fixture, &injection);
        total.coverage().count(&fixture.files, &injection, checked.as_ref().ok().copied());
        match checked {
            Ok(verdict) => {
                total.count(format!("start: {verdict:?}"));
                if verdict == Verdict::Refused && rng.below(ACCEPT_LOSS_ONE_IN) == 0 {
                    match check_accept_loss(&fixture, &injection) {
                        Ok(repair) => total.count(format!("loss accepted: {repair:?}")),
                        Err(text) => {
                            let text = format!("{injection}: {text}");
                            total.fail(seed, case, &text, arguments.keep_going);
                        }
                    }
                }
            }
            Err(text) => {
                let text = format!("{:?}, {injection}: {text}", fixture.end);
                total.fail(seed, case, &text, arguments.keep_going);
            }
        }
        if total.stop.load(Ordering::Relaxed) {
            return;
        }
    }
}

/// The damage for a case; `None` if the case targets a region that these files lack.
fn injection_for(files: &Files, case: u64, rng: &mut Rng) -> Option<Injection> {
    let Some(number) = case.checked_sub(CASES_PER_FIXTURE) else {
        return Some(Injection::draw(files, rng));
    };
    let pair = *required().get(usize::try_from(number).ok()?)?;
    Injection::target(files, pair, rng)
}

/// One row per region: how often startup refused the files and how often it succeeded.
fn table(coverage: &Coverage) -> Table {
    let mut table = Table::new();
    let kinds = Kind::ALL.map(|kind| format!("{kind:?}"));
    table.set_header(["refused/started".to_owned()].into_iter().chain(kinds));
    for region in Region::READ.into_iter().chain([Region::Leftover]) {
        let cells = Kind::ALL.map(|kind| match coverage.of(region, kind) {
            Some((refused, started)) => format!("{refused}/{started}"),
            None => "-".to_owned(),
        });
        table.add_row([region.to_string()].into_iter().chain(cells));
    }
    table
}
