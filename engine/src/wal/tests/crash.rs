//! Crashes at the n-th disk operation, for n = 1, 2, 3 … until the workload completes. Each crash
//! is followed by a second one during recovery, and the result is checked against the model.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_io::sim::{CrashKind, Rng};

use super::history::{Operation, OperationLog};
use super::{Rig, entry, hard_state, open_or_create, tiny};
use crate::types::RaftIndex;
use crate::wal::{Batch, Checkpoint, Failure, Mode, OpenError, Wal, WalConfig};

type Shared = Rc<RefCell<OperationLog>>;

/// Some entries are larger than the segments.
fn config(mode: Mode) -> WalConfig {
    WalConfig { entry_bytes_max: 48_000, ..tiny(mode) }
}

/// Prints the parameters of a run if it panics.
struct FailureContext(String);

impl Drop for FailureContext {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("in the run {}", self.0);
        }
    }
}

/// In `Safe` mode, every acknowledged record survives a power cut.
#[test]
fn safe_survives_a_power_cut_at_every_operation() {
    crash_at_every_operation(Mode::Safe, CrashKind::Power, 1);
}

/// In `Safe` mode, every acknowledged record survives `kill -9`.
#[test]
fn safe_survives_a_kill_at_every_operation() {
    crash_at_every_operation(Mode::Safe, CrashKind::Process, 2);
}

/// In `NoFsync` mode, every flushed record survives a power cut.
#[test]
fn no_fsync_survives_a_power_cut_at_every_operation() {
    crash_at_every_operation(Mode::NoFsync, CrashKind::Power, 3);
}

/// In `NoFsync` mode, every acknowledged record survives `kill -9`.
#[test]
fn no_fsync_survives_a_kill_at_every_operation() {
    crash_at_every_operation(Mode::NoFsync, CrashKind::Process, 4);
}

fn crash_at_every_operation(mode: Mode, kind: CrashKind, seed: u64) {
    let mut reached = 0;
    let mut seen = Seen::default();
    for n in 1.. {
        let context = FailureContext(format!("{mode:?} {kind:?} seed {seed} operation {n}"));
        let crashed = crash_at(seed + 16 * n, mode, kind, n, &mut seen);
        drop(context);
        if crashed {
            reached = n;
        } else if n > reached + 8 {
            // Workloads are random and differ in length, so one that completes is not the end.
            break;
        }
    }
    assert!(reached > 60, "only {reached} operations were reached");
    assert!(seen.torn_tails > 0 && seen.checkpoints > 0 && seen.released > 0, "{seen:?}");
}

/// Coverage counters, which prove that the runs reached the interesting cases.
#[derive(Debug, Default)]
struct Seen {
    torn_tails: usize,
    checkpoints: usize,
    released: usize,
}

/// A failed write or sync stops the WAL or fails the open, and loses no acknowledged record.
#[test]
fn survives_a_failure_of_every_write_and_sync() {
    for (mode, seed) in [(Mode::Safe, 5), (Mode::NoFsync, 6)] {
        for n in 0..120 {
            let context = FailureContext(format!("{mode:?} seed {seed} write or sync {n}"));
            let mut rig = Rig::new(seed + 16 * n);
            let history = Shared::default();
            rig.world.disk_faults(rig.machine, |faults| faults.fail_after = Some(n));
            run_process(&mut rig, mode, &history, 12, End::Kill);
            rig.world.disk_faults(rig.machine, |faults| faults.fail_after = None);
            run_process(&mut rig, mode, &history, 4, End::Kill);
            finish(&mut rig, mode, &history);
            drop(context);
        }
    }
}

/// After a failed flush, the page cache may hold data that is marked clean but is not on disk.
/// Records that the next recovery returns must still survive a power loss.
#[test]
fn batches_recovered_after_a_failed_flush_are_durable() {
    for (mode, seed) in [(Mode::Safe, 7), (Mode::NoFsync, 8)] {
        for n in 0..120 {
            let context = FailureContext(format!("{mode:?} seed {seed} write or sync {n}"));
            let mut rig = Rig::new(seed + 16 * n);
            let history = Shared::default();
            run_process(&mut rig, mode, &history, 4, End::Kill);
            rig.world.disk_faults(rig.machine, |faults| faults.fail_after = Some(n));
            run_process(&mut rig, mode, &history, 12, End::Kill);
            rig.world.disk_faults(rig.machine, |faults| faults.fail_after = None);
            run_process(&mut rig, mode, &history, 0, End::Power);
            finish(&mut rig, mode, &history);
            drop(context);
        }
    }
}

/// How a process ends if no injected crash ends it first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Kill,
    Power,
    Close,
}

/// Runs four processes: one that crashes at operation `n`, one that crashes early, one without an
/// injected crash and one that closes cleanly. Returns whether the first reached operation `n`.
fn crash_at(seed: u64, mode: Mode, kind: CrashKind, n: u64, seen: &mut Seen) -> bool {
    let mut rig = Rig::new(seed);
    let history = Shared::default();
    let end = if kind == CrashKind::Power { End::Power } else { End::Kill };
    rig.world.crash_after_ops(rig.machine, n, kind);
    let crashed = run_process(&mut rig, mode, &history, 12, end);
    let again = 1 + (n * 7) % 60;
    rig.world.crash_after_ops(rig.machine, again, kind);
    run_process(&mut rig, mode, &history, 4, end);
    run_process(&mut rig, mode, &history, 4, end);
    finish(&mut rig, mode, &history);
    let history = history.borrow();
    seen.torn_tails += history.torn_tails;
    seen.checkpoints += usize::from(history.model.checkpoint.is_some());
    seen.released += history.released;
    crashed
}

/// Runs a process that closes cleanly, then reopens the WAL and checks it.
fn finish(rig: &mut Rig, mode: Mode, history: &Shared) {
    run_process(rig, mode, history, 4, End::Close);
    let known = history.clone();
    let opened = rig.run_and_kill(move |io| async move {
        let (_, recovered) = open_or_create(&io, config(mode)).await.expect("nothing is wrong");
        assert!(recovered.clean_shutdown, "the WAL was closed");
        let mut history = known.borrow_mut();
        assert_eq!(history.model.state.term, recovered.hard_state.term);
        history.recover(&recovered);
    });
    assert!(opened.is_some(), "no crash was injected");
}

/// Opens the WAL, checks it, runs the workload and ends. Returns whether an injected crash hit.
fn run_process(rig: &mut Rig, mode: Mode, history: &Shared, rounds: u64, end: End) -> bool {
    let shared = history.clone();
    let seed = rig.world.random();
    rig.run(move |io| async move {
        let (wal, recovered) = match open_or_create(&io, config(mode)).await {
            Ok(opened) => opened,
            Err(OpenError::Io { .. }) => return,
            Err(error) => panic!("{error}"),
        };
        shared.borrow_mut().recover(&recovered);
        let worked = work(&io, &wal, &shared, &mut Rng::new(seed), rounds).await;
        if end == End::Close {
            worked.expect("nothing fails");
            wal.close().await.expect("nothing fails");
            let mut history = shared.borrow_mut();
            history.acknowledge(wal.durable());
            history.flushed = history.acknowledged;
        }
    });
    let crashed = !rig.world.is_running(rig.machine);
    let power = end == End::Power;
    if !crashed {
        rig.world.crash(rig.machine, if power { CrashKind::Power } else { CrashKind::Process });
    }
    if power && mode == Mode::NoFsync {
        history.borrow_mut().lose_unflushed();
    }
    crashed
}

async fn work(
    io: &Io,
    wal: &Wal,
    shared: &Shared,
    rng: &mut Rng,
    rounds: u64,
) -> Result<(), Failure> {
    for _ in 0..rounds {
        let (operations, checkpoint) = random_operations(&shared.borrow(), rng);
        let voted = operations.iter().any(|operation| matches!(operation, Operation::State(_)));
        shared.borrow_mut().record(operations.clone());
        let (ticket, must_sync) = match checkpoint {
            Some(checkpoint) => (wal.append_checkpoint(checkpoint), true),
            None => (wal.append(batch(operations)), voted),
        };
        shared.borrow_mut().record_ticket(ticket, must_sync);
        if rng.below(3) == 0 {
            wal.wait_durable(ticket).await?;
        }
        if rng.below(6) == 0 {
            io.sleep(Duration::from_millis(rng.below(80))).await;
        }
        shared.borrow_mut().acknowledge(wal.durable());
        let durable = wal.durable() >= ticket;
        if let (Some(checkpoint), true) = (&shared.borrow().model.checkpoint, durable) {
            wal.release_before(checkpoint.index);
        }
        if let Some(failure) = wal.failure() {
            return Err(failure);
        }
    }
    Ok(())
}

/// Chooses the next append: new entries, a new term that may replace a suffix, or a checkpoint.
fn random_operations(
    history: &OperationLog,
    rng: &mut Rng,
) -> (Vec<Operation>, Option<Checkpoint>) {
    let model = &history.model;
    let (last, term) = (model.last_index(), model.state.term.0);
    let covered = model.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index.0);
    let mut operations = Vec::new();
    let mut first = last + 1;
    match rng.below(8) {
        0 if last > covered + 2 => {
            let index = covered + 1 + rng.below(last - covered);
            let checkpoint = Checkpoint {
                index: RaftIndex(index),
                term: model.entries[&index].term,
                root: index * 3,
                file: format!("{index}.checkpoint"),
            };
            return (vec![Operation::Checkpoint(checkpoint.clone())], Some(checkpoint));
        }
        1 => {
            let term = term + 1 + rng.below(2);
            operations.push(Operation::State(hard_state(term, rng.below(3), last)));
            first -= rng.below(last - covered + 1);
        }
        _ => {}
    }
    let raised = operations.iter().find_map(|operation| match operation {
        Operation::State(state) => Some(state.term.0),
        _ => None,
    });
    let term = raised.unwrap_or(term);
    let count = if operations.is_empty() { 1 + rng.below(4) } else { rng.below(3) };
    for index in first..first + count {
        let limit = match rng.below(24) {
            0 => 48_000,
            1..8 => 300,
            _ => 3_500,
        };
        let size = usize::try_from(rng.below(limit)).expect("small");
        operations.push(Operation::Entry(entry(index, term, size)));
    }
    (operations, None)
}

fn batch(operations: Vec<Operation>) -> Batch {
    let mut batch = Batch::default();
    for operation in operations {
        match operation {
            Operation::Entry(entry) => batch.entries.push(entry),
            Operation::State(state) => batch.hard_state = Some(state),
            Operation::Checkpoint(_) => unreachable!("a checkpoint record is appended separately"),
        }
    }
    batch
}
