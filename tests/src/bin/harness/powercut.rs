//! `powercut`: repeatedly cuts the power under a server on ext4, xfs or FUSE, and compares the
//! recovered data with the responses that clients received.
//!
//! ```text
//!   cargo run -r -p tests -- powercut --server target/server/ringbolt \
//!       --directory /tmp/cuts --file-system ext4 --fsync safe --io-engine uring --lives 40
//! ```
//! Needs root, /dev/fuse, loop devices and the file system's mkfs; `tests/suites/powercut.sh`
//! reports missing prerequisites.
//!
//! Exit codes: 0 the fsync mode kept its guarantees, 1 it did not, 2 the test could not be run.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{ExitCode, exit};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use clap::Parser;
use tests::disk::cycle::{Cycle, Cycler, End, Plan, Planted};
use tests::disk::mounts::{BootId, Kind, enter_namespace};

/// Cycles (a server start and its end) on one disk before a new disk is created: enough for WAL
/// segments to be recycled.
const CYCLES_PER_DISK: u64 = 40;
/// Watchdog limit for one cycle, in case the kernel hangs.
const CYCLE_S_MAX: u64 = 400;

#[derive(Debug, Parser)]
#[command(about = "Cuts the power under a server on a real file system")]
pub(crate) struct Options {
    /// Binary of the server.
    #[arg(long)]
    server: PathBuf,
    /// Directory for mount points and logs.
    #[arg(long)]
    directory: PathBuf,
    /// File system to test on.
    #[arg(long)]
    file_system: Kind,
    /// The server's fsync mode.
    #[arg(long, default_value = "safe")]
    fsync: String,
    /// Plant a bug that the checker must find.
    #[arg(long)]
    planted: Option<Planted>,
    /// The server's I/O engine.
    #[arg(long, default_value = "uring")]
    io_engine: String,
    /// Number of server runs; most of them end in a power cut.
    #[arg(long, default_value_t = 40)]
    lives: u64,
    /// Seed of all random choices. Timing still varies between runs.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The first of two TCP ports.
    #[arg(long, default_value_t = 26_990)]
    port: u16,
    /// On failure, save the disk image to this file.
    #[arg(long)]
    keep: Option<PathBuf>,
}

pub(crate) fn main(options: Options) -> ExitCode {
    if let Err(error) = enter_namespace(&["--fork", "--kill-child"]) {
        eprintln!("{error}");
        return ExitCode::from(2);
    }
    match run(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(RunError::Violation(error)) => {
            println!("FAILED {error}");
            ExitCode::from(1)
        }
        Err(RunError::Setup(error)) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

enum RunError {
    /// The server broke a guarantee.
    Violation(String),
    /// The test could not be run.
    Setup(String),
}

fn run(options: &Options) -> Result<(), RunError> {
    let plan = Plan {
        binary: options.server.clone(),
        directory: options.directory.clone(),
        kind: options.file_system,
        mode: options.fsync.clone(),
        planted: options.planted,
        engine: options.io_engine.clone(),
        seed: options.seed,
        port: options.port,
    };
    std::fs::create_dir_all(&plan.directory).map_err(|error| RunError::Setup(error.to_string()))?;
    let mut boot = BootId::new(&plan.directory).map_err(RunError::Setup)?;
    let (mut totals, began) = (Totals::default(), Instant::now());
    let heartbeat = start_watchdog();
    let mut number = 0;
    while number < options.lives {
        let mut cycler = Cycler::new(&plan, boot, number).map_err(RunError::Setup)?;
        for _ in 0..CYCLES_PER_DISK.min(options.lives - number) {
            number += 1;
            heartbeat.fetch_add(1, Ordering::Relaxed);
            match cycler.run_cycle() {
                Ok(cycle) => totals.add(&cycle),
                Err(error) => {
                    if let Some(Err(error)) = options.keep.as_ref().map(|path| cycler.save(path)) {
                        eprintln!("the disk image was not saved: {error}");
                    }
                    return Err(RunError::Violation(failure_report(options, number, &error)));
                }
            }
            if number.is_multiple_of(50) {
                println!("{number} cycles in {} s, {}", began.elapsed().as_secs(), totals.line());
            }
        }
        let closed = cycler.close();
        let (found, checkpoints, again) =
            closed.map_err(|error| RunError::Violation(failure_report(options, number, &error)))?;
        totals.compared += found.compared;
        totals.checkpoints += checkpoints;
        boot = again;
    }
    let name = plan.kind.name();
    let (mode, engine, seed) = (&plan.mode, &plan.engine, plan.seed);
    println!("{name}, {mode}, {engine}, seed {seed}: {number} cycles, {}", totals.line());
    println!("    ends: {}", totals.ends());
    Ok(())
}

/// Formats a failure together with the command that replays it.
fn failure_report(options: &Options, number: u64, error: &str) -> String {
    let Options { file_system, fsync, io_engine, seed, .. } = options;
    let name = file_system.name();
    format!(
        "cycle {number} of seed {seed} on {name}, {fsync}, {io_engine}: {error}\n  again: bash \
         tests/suites/powercut.sh --file-system {name} --fsync {fsync} --io-engine {io_engine} \
         --seed {seed} --lives {number}"
    )
}

/// Exits the process if no cycle starts for too long, which also kills any hung child. The caller
/// increments the returned counter once per cycle.
fn start_watchdog() -> Arc<AtomicU64> {
    let heartbeat = Arc::new(AtomicU64::new(0));
    let watched = heartbeat.clone();
    spawn(move || {
        let (mut seen, mut since) = (0, Instant::now());
        loop {
            sleep(Duration::from_secs(1));
            let now = watched.load(Ordering::Relaxed);
            if now != seen {
                (seen, since) = (now, Instant::now());
            } else if since.elapsed() > Duration::from_secs(CYCLE_S_MAX) {
                println!("FAILED cycle {now} hangs for {CYCLE_S_MAX} s");
                exit(1);
            }
        }
    });
    heartbeat
}

#[derive(Default)]
struct Totals {
    ends: BTreeMap<End, u64>,
    losses: BTreeMap<String, u64>,
    cuts: u64,
    sectors: usize,
    sectors_lost: usize,
    acknowledged: u64,
    compared: usize,
    checkpoints: usize,
    tails: u64,
    lost: usize,
    lost_age_max: Duration,
}

impl Totals {
    fn add(&mut self, cycle: &Cycle) {
        *self.ends.entry(cycle.end).or_default() += 1;
        self.acknowledged += cycle.acknowledged;
        if let Some(cut) = &cycle.cut {
            self.cuts += 1;
            *self.losses.entry(format!("{:?}", cut.loss)).or_default() += 1;
            self.sectors += cut.sectors;
            self.sectors_lost += cut.sectors_lost;
        }
        if let Some(found) = &cycle.found {
            self.compared += found.compared;
            self.lost += found.lost;
            self.tails += u64::from(found.lost > 0);
            self.lost_age_max = self.lost_age_max.max(found.lost_age);
        }
    }

    fn line(&self) -> String {
        format!(
            "{} cuts lost {} of {} sectors; {} calls acknowledged, {} changes compared; {} tails \
             lost with {} changes, the oldest {} ms before its cut",
            self.cuts,
            self.sectors_lost,
            self.sectors,
            self.acknowledged,
            self.compared,
            self.tails,
            self.lost,
            self.lost_age_max.as_millis()
        )
    }

    fn ends(&self) -> String {
        let ends = self.ends.iter().map(|(end, count)| format!("{count} {end:?}"));
        let losses = self.losses.iter().map(|(loss, count)| format!("{count} {loss}"));
        let (ends, losses): (Vec<_>, Vec<_>) = (ends.collect(), losses.collect());
        let (ends, losses) = (ends.join(", "), losses.join(", "));
        format!("{ends}; cuts: {losses}; {} checkpoints", self.checkpoints)
    }
}
