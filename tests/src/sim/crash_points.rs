//! Crashes at the n-th I/O operation, for n = 1, 2, 3 … until an incarnation finishes first.
//!
//! An incarnation is the process from one start to the next stop or crash. Here it is short: open,
//! a few requests, close. After each crash the store is reopened, checked, used and closed, then
//! reopened and checked again.

use std::time::Duration;

use ringbolt_io::sim::CrashKind;

use super::faults::FaultSet;
use super::harness::{CHECKPOINT_BYTES, CHECKPOINT_BYTES_EARLY, Load, Stage};
use super::pace::Pace;
use super::run::{Options, Report, Run, guarded};
use super::store::{Mode, Store};
use super::workload::Mix;

/// A crash point. It determines the whole run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// Seed of the workload.
    pub seed: u64,
    /// The operation at which the process crashes, counted from 1.
    pub at: u64,
    /// Whether the process is killed or power is lost.
    pub kind: CrashKind,
    /// Mode of the only keyspace.
    pub mode: Mode,
}

/// Runs one crash point. The flag is false if the process finished before it reached that
/// operation.
#[must_use]
pub fn crash_at<S: Store>(point: Point) -> (Report, bool) {
    let mut reached = true;
    let report = guarded(|| {
        let load = Load {
            clients: 2,
            watchers: 1,
            think_us: 1_000,
            requests: Some(14),
            mix: Mix::SMALL,
            cancels: true,
            slow_readers: false,
            mute_watchers: 0,
            checkpoint_bytes: if is_early(point.seed) {
                CHECKPOINT_BYTES_EARLY
            } else {
                CHECKPOINT_BYTES
            },
        };
        let options = Options {
            seed: point.seed,
            span: Duration::ZERO,
            modes: Some(vec![point.mode]),
            faults: Some(FaultSet::NONE),
            pace: Some(Pace::Dense),
        };
        let mut run = Run::<S>::new(&options, Some(load));
        let mut beside_checkpoint = false;
        let outcome = run_point(&mut run, point, &mut reached, &mut beside_checkpoint);
        let outcome = outcome.and_then(|()| run.failure().map_or(Ok(()), Err));
        Report { checkpoints: u64::from(beside_checkpoint), ..run.report(outcome) }
    });
    (report, reached)
}

/// Whether this seed checkpoints early. Every other pair of seeds uses a threshold so low that even
/// a short-lived process writes a checkpoint.
fn is_early(seed: u64) -> bool {
    seed % 4 >= 2
}

fn run_point<S: Store>(
    run: &mut Run<S>,
    point: Point,
    reached: &mut bool,
    beside_checkpoint: &mut bool,
) -> Result<(), String> {
    // Even seeds first run a complete incarnation, so that there is data to recover. Odd seeds skip
    // it to cover the creation of a store.
    if point.seed.is_multiple_of(2) {
        run.start();
        run.run_to(&[Stage::Idle])?;
        run.end(CrashKind::Process);
    }
    run.start();
    run.world.crash_after_ops(run.machine, point.at, point.kind);
    run.run_to(&[Stage::Idle])?;
    if run.world.is_running(run.machine) {
        run.harnesses.iter().for_each(|harness| harness.stop());
        run.run_to(&[Stage::Closed])?;
    }
    *reached = !run.world.is_running(run.machine);
    let names = run.world.list(run.machine, "/data/default".as_ref());
    *beside_checkpoint = *reached && names.iter().any(|name| name.contains(".checkpoint"));
    run.check_not_refused()?;
    run.end(point.kind);
    run.start();
    run.run_to(&[Stage::Serving, Stage::Idle])?;
    run.check_not_refused()?;
    run.world.run_for(Duration::from_millis(20));
    run.close()?;
    run.check_not_refused()?;
    run.end(CrashKind::Power);
    run.start();
    run.close()?;
    run.check_not_refused()
}
