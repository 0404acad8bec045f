//! Checkpoints: triggers, writing under load, loading, and crashes while one is written.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_io::sim::{CrashKind, Damage};

use super::harness::{Harness, compact, config, expensive_txn, grant, put, put_with_lease, value};
use crate::checkpoint;
use crate::replica::{Mode, Observation, OpenError, Replica, ReplicaConfig};
use crate::types::{LeaseId, RaftIndex, Revision};

fn small(mode: Mode) -> ReplicaConfig {
    let mut config = config(mode);
    config.checkpoint_log_bytes_min = 64 * 1024;
    let wal = config.wal.as_mut().expect("the harness sets it");
    (wal.segment_bytes_first, wal.segment_bytes_max) = (88 * 1024, 88 * 1024);
    config
}

/// Overwrites forty keys until `count` checkpoints are written. Records acknowledged puts in
/// `acked`.
async fn churn(io: Io, count: usize, acked: Rc<RefCell<Vec<(String, String)>>>) {
    let replica = Replica::open(io, small(Mode::Safe)).await.expect("it opens");
    let written = Rc::new(RefCell::new(0));
    let seen = written.clone();
    replica.on_observe(move |observation| {
        if matches!(observation, Observation::Checkpoint { .. }) {
            *seen.borrow_mut() += 1;
        }
    });
    let _ = replica.propose(grant(3, 1000)).await;
    let _ = replica.propose(put_with_lease("held", 3)).await;
    for round in 0.. {
        let filler = format!("{round}-{}", "x".repeat(2000));
        let keys = (0..8).map(|part| format!("k{}", (round * 8 + part) % 40));
        let receipts: Vec<_> = keys
            .map(|key| (key.clone(), replica.submit(put(&key, &filler), None).expect("admitted")))
            .collect();
        for (key, receipt) in receipts {
            receipt.await.expect("a result").expect("written");
            acked.borrow_mut().push((key, filler.clone()));
        }
        if round % 5 == 0 {
            let at = replica.status().revision.0 - 20;
            let _ = replica.propose(compact(at, false)).await;
        }
        if *written.borrow() >= count {
            return;
        }
    }
}

/// Reopens the store. Each key must have its last acknowledged value or a later one, and the WAL
/// must keep no segment that the checkpoint covers.
fn check(harness: &mut Harness, acked: Vec<(String, String)>) -> (Revision, Revision) {
    harness.run(move |io| async move {
        let replica = Replica::open(io.clone(), small(Mode::Safe)).await.expect("it opens again");
        replica.state().check();
        io.sleep(Duration::from_secs(1)).await;
        let wal = replica.wal().expect("it is open");
        assert_eq!(wal.covered_segments(), 0, "startup releases the covered segments");
        let mut last = std::collections::BTreeMap::new();
        for (key, filler) in acked {
            last.insert(key, filler);
        }
        for (key, filler) in last {
            let found = value(&replica, &key).expect("an acknowledged key is there");
            let round = |text: &str| text.split('-').next().and_then(|r| r.parse::<u64>().ok());
            assert!(round(&found) >= round(&filler), "{key} went back");
        }
        if replica.state().leases.get(LeaseId(3)).is_some() {
            let status = replica.status();
            replica.propose(put("after", "z")).await.expect("writes still succeed");
            return (status.revision, status.compacted);
        }
        (replica.status().revision, replica.status().compacted)
    })
}

/// After three checkpoints under load with compaction, one checkpoint file is left, the WAL is
/// bounded, and the state is recovered from the two.
#[test]
fn checkpoints_truncate_the_wal() {
    let mut harness = Harness::new(1);
    let acked = Rc::new(RefCell::new(Vec::new()));
    let into = acked.clone();
    harness.run(move |io| churn(io, 3, into));
    let names = harness.world.list(harness.machine, "/data".as_ref());
    let files = names.iter().filter(|name| name.ends_with(".checkpoint")).count();
    assert_eq!(files, 1, "{names:?}");
    assert!(names.len() < 12, "{names:?}");
    let acked = acked.borrow().clone();
    let (revision, compacted) = check(&mut harness, acked);
    assert!(revision > compacted && compacted > Revision(1));
}

/// A short WAL of expensive transactions can take hours to replay, so their scan cost counts
/// towards the checkpoint threshold.
#[test]
fn expensive_transactions_trigger_a_checkpoint() {
    let mut harness = Harness::new(9);
    harness.run(|io| async move {
        let config = ReplicaConfig { checkpoint_log_bytes_min: 1 << 20, ..small(Mode::Safe) };
        let replica = Replica::open(io.clone(), config).await.expect("it opens");
        let written = Rc::new(Cell::new(0));
        let seen = written.clone();
        replica.on_observe(move |observation| {
            let is_one = matches!(observation, Observation::Checkpoint { .. });
            seen.set(seen.get() + u32::from(is_one));
        });
        for number in 0..50 {
            replica.propose(put(&format!("k{number}"), "1")).await.expect("written");
        }
        for (count, is_due) in [(3, false), (6, true)] {
            for _ in 0..count {
                replica.propose(expensive_txn(100)).await.expect("written");
            }
            io.sleep(Duration::from_secs(1)).await;
            assert_eq!(written.get() > 0, is_due, "the WAL is short but slow to replay");
        }
    });
}

/// A trigger that fires during a checkpoint must not start another one right after it, when the WAL
/// has just been truncated. That would double the bytes written.
#[test]
fn a_checkpoint_is_not_followed_by_a_needless_one() {
    let mut harness = Harness::new(7);
    let indexes = harness.run(|io| async move {
        let replica = Replica::open(io.clone(), small(Mode::Safe)).await.expect("it opens");
        let mut indexes = vec![RaftIndex(0)];
        let filler = "x".repeat(2000);
        for round in 0.. {
            if indexes.len() == 6 {
                break;
            }
            let keys = (0..8).map(|part| format!("k{}", (8 * round + part) % 400));
            let puts = keys.map(|key| replica.submit(put(&key, &filler), None).expect("admitted"));
            for receipt in puts.collect::<Vec<_>>() {
                receipt.await.expect("a result").expect("written");
            }
            let known = checkpoint::list(&io, "/data".as_ref()).await.expect("readable");
            let newest = known.into_iter().map(|(index, _)| index).max();
            indexes.extend(newest.filter(|newest| indexes.last() < Some(newest)));
        }
        indexes
    });
    // By then the state has 400 keys, so about 400 puts lie between two checkpoints.
    let last = &indexes[indexes.len() - 3..];
    assert!(last.windows(2).all(|two| two[1].0 - two[0].0 > 300), "{indexes:?}");
}

/// A crash at any operation around a checkpoint loses nothing. The next startup frees the
/// leftovers, which on a full disk are the only space available for the next checkpoint.
#[test]
fn a_crash_during_a_checkpoint_loses_nothing() {
    for (kind, seed) in [(CrashKind::Process, 100), (CrashKind::Power, 200)] {
        // Move the crash on until it has come after the checkpoint often enough.
        let mut runs = (0, 0);
        for step in 0..400 {
            if runs.0 == 20 {
                break;
            }
            let mut harness = Harness::new(seed + step);
            let acked = Rc::new(RefCell::new(Vec::new()));
            let into = acked.clone();
            let done = harness.start(move |io| churn(io, 2, into));
            harness.world.crash_after_ops(harness.machine, 40 + step, kind);
            let machine = harness.machine;
            harness.world.run_until(Duration::from_secs(60), |world| {
                done.borrow().is_some() || !world.is_running(machine)
            });
            harness.world.crash(machine, kind);
            let names = harness.world.list(machine, "/data".as_ref());
            match names.iter().any(|name| name.ends_with(".checkpoint")) {
                true => runs.0 += 1,
                false => runs.1 += 1,
            }
            let acked = acked.borrow().clone();
            check(&mut harness, acked);
        }
        assert!(runs.0 == 20 && runs.1 > 5, "crashes lie on both sides: {runs:?}");
    }
}

/// The directory has an intact checkpoint of an older state whose file name sorts last. Startup
/// preloads that file, but must use the one that the WAL refers to.
#[test]
fn an_unreferenced_checkpoint_is_ignored() {
    let checkpoint_of = |harness: &Harness| {
        let names = harness.world.list(harness.machine, "/data".as_ref());
        let name = names.into_iter().find(|name| name.ends_with(".checkpoint"));
        std::path::Path::new("/data").join(name.expect("one is there"))
    };
    let (mut older, mut harness) = (Harness::new(5), Harness::new(6));
    older.run(|io| churn(io, 1, Rc::default()));
    let acked = Rc::new(RefCell::new(Vec::new()));
    let into = acked.clone();
    harness.run(move |io| churn(io, 3, into));
    let other = older.world.read_file(older.machine, &checkpoint_of(&older)).expect("it is a file");
    let own = checkpoint_of(&harness).display().to_string();
    let name = format!("{}-{:016x}.checkpoint", own.split_once('-').unwrap().0, u64::MAX);
    harness.world.make_file(harness.machine, name.as_ref(), &other);
    let acked = acked.take();
    check(&mut harness, acked);
    assert!(!checkpoint_of(&harness).ends_with(&name), "the unreferenced checkpoint is removed");
}

/// An old copy of the WAL was put back beside a later checkpoint, which alone has the later writes.
/// The start must fail, and keep that checkpoint.
#[test]
fn a_checkpoint_beyond_the_wal_is_not_removed() {
    let mut harness = Harness::new(6);
    harness.run(|io| churn(io, 1, Rc::default()));
    let name = format!("/data/{:020}-{:016x}.checkpoint", 1u64 << 40, 7);
    harness.world.make_file(harness.machine, name.as_ref(), b"later writes");
    let refused = harness.run(|io| async move { Replica::open(io, small(Mode::Safe)).await.err() });
    assert!(matches!(refused, Some(OpenError::StaleWal { .. })), "{refused:?}");
    assert!(harness.world.read_file(harness.machine, name.as_ref()).is_some());
}

/// Bit rot in the current checkpoint fails the startup with an error that names the file.
#[test]
fn a_corrupt_checkpoint_fails_the_open() {
    let mut harness = Harness::new(3);
    let acked = Rc::new(RefCell::new(Vec::new()));
    harness.run(move |io| churn(io, 1, acked));
    let names = harness.world.list(harness.machine, "/data".as_ref());
    // Damage every checkpoint: the process may have ended with two of them, and the WAL may refer
    // to either.
    let names = Vec::from_iter(names.iter().filter(|name| name.ends_with(".checkpoint")));
    for path in names.iter().map(|name| std::path::Path::new("/data").join(name)) {
        assert!(harness.world.damage(harness.machine, &path, 5000, Damage::FlipBit(3)));
    }
    let refused = harness.run(|io| async move { Replica::open(io, small(Mode::Safe)).await.err() });
    let Some(OpenError::Checkpoint(error)) = refused else { panic!("{refused:?}") };
    assert!(names.iter().any(|name| error.to_string().contains(*name)), "{error}");
}

/// Two runs with the same seed are identical, down to the last disk write.
#[test]
fn the_same_seed_gives_the_same_trace() {
    let run = |seed| {
        let mut harness = Harness::new(seed);
        let acked = Rc::new(RefCell::new(Vec::new()));
        let into = acked.clone();
        harness.run(move |io| churn(io, 2, into));
        (harness.world.trace_hash(), acked.take().len())
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).0, run(8).0);
}

/// A state that shrinks below the WAL's size during a history removal must not trigger a checkpoint
/// yet. The checkpoint would pause the removal and write out the history that is about to go.
#[test]
fn a_removal_makes_no_checkpoint_due_before_its_end() {
    Harness::new(41).run(|io| async move {
        let replica = Replica::open(io.clone(), small(Mode::Safe)).await.expect("it opens");
        let wal = replica.wal().expect("it is open");
        let text = "v".repeat(8000);
        while wal.bytes_since_checkpoint() < 1 << 20
            || replica.checkpointer.is_due(replica.store(&wal))
        {
            replica.propose(put("k", &text)).await.expect("written");
            io.sleep(Duration::from_millis(100)).await;
        }
        // With only the compactor paused, history is removed but the removal never finishes.
        let last = replica.status().revision;
        let paused = replica.compactor.pause(&replica.state);
        replica.state.borrow_mut().mvcc.pause_removal(false);
        replica.propose(compact(last.0, false)).await.expect("compacted");
        io.sleep(Duration::from_secs(1)).await;
        assert!(replica.state().size_bytes() < wal.bytes_since_checkpoint());
        assert!(!replica.checkpointer.is_due(replica.store(&wal)));
        drop(paused);
        io.sleep(Duration::from_secs(1)).await;
        assert!(
            wal.bytes_since_checkpoint() < 1 << 16,
            "a checkpoint follows without another write"
        );
    });
}

/// A checkpoint that is due waits for a removal, here one that a read blocks. It stops waiting when
/// the removal ends, when it is forced, when the WAL keeps growing, and in any case after a while.
#[test]
fn a_checkpoint_waits_for_a_removal_unless_it_is_needed() {
    for reason in ["removed", "forced", "grown", "timeout"] {
        Harness::new(42).run(move |io| async move {
            let replica = Replica::open(io.clone(), small(Mode::Safe)).await.expect("it opens");
            let wal = replica.wal().expect("it is open");
            let pin = replica.state().pin(Revision(1), io.now() + Duration::from_secs(600));
            replica.propose(put("k", "v")).await.expect("written");
            replica.propose(compact(2, false)).await.expect("compacted");
            while !replica.checkpointer.is_due(replica.store(&wal)) {
                replica.propose(put("k", "v")).await.expect("written");
            }
            replica.checkpointer.recheck();
            io.sleep(Duration::from_secs(1)).await;
            assert_eq!(replica.checkpointer.last_index(), RaftIndex(0));
            match reason {
                "removed" => pin.release(),
                "forced" => replica.checkpointer.force(),
                "grown" => {
                    for _ in 0..2 {
                        replica.propose(put("k", &"v".repeat(9000))).await.expect("written");
                    }
                }
                _ => io.sleep(2 * crate::limits::REMOVAL_TIME_MAX).await,
            }
            io.sleep(Duration::from_secs(1)).await;
            assert!(replica.checkpointer.last_index() > RaftIndex(0), "{reason}");
        });
    }
}

/// The checkpoint of an earlier process is reused as the reserved space for the next one. A new
/// reserve beside it would take more space than that process needed.
#[test]
fn the_checkpoint_of_an_earlier_run_becomes_the_reserve() {
    let read = |harness: &Harness, suffix: &str| {
        let mut names = harness.world.list(harness.machine, "/data".as_ref());
        names.retain(|name| name.ends_with(suffix));
        assert_eq!(names.len(), 1, "{names:?}");
        let path = format!("/data/{}", names[0]);
        harness.world.read_file(harness.machine, path.as_ref()).expect("it is a file")
    };
    let run = |io: Io| async move {
        let replica = Replica::open(io.clone(), small(Mode::Safe)).await.expect("it opens");
        replica.checkpointer.renew();
        io.sleep(Duration::from_secs(1)).await;
    };
    let mut harness = Harness::new(43);
    harness.run(run);
    let earlier = read(&harness, ".checkpoint");
    harness.run(run);
    assert!(read(&harness, ".reserve").starts_with(&earlier));
}

/// Times checkpoints of three chunks on a disk that takes 50 ms for anything. Each full chunk is
/// followed by a rest of 100 ms, but only after a recent write and while nothing waits.
#[test]
fn a_checkpoint_yields_a_slow_disk_only_to_writes() {
    const OPERATION_US: u64 = 50_000;
    let mut harness = Harness::new(44);
    harness.world.disk_faults(harness.machine, |faults| {
        (faults.slow_ppm, faults.slow_us) = (1_000_000, (OPERATION_US, OPERATION_US));
    });
    harness.run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
        for number in 0..110 {
            replica.propose(put(&format!("k{number}"), &"v".repeat(16_000))).await.expect("put");
        }
        let times = Rc::new(RefCell::new(Vec::new()));
        let seen = times.clone();
        replica.on_observe(move |observation| {
            if let Observation::Checkpoint { took, .. } = observation {
                seen.borrow_mut().push(took.as_micros() / u128::from(OPERATION_US));
            }
        });
        for case in ["idle", "written", "renewed", "hurried"] {
            replica.propose(put("k", case)).await.expect("written");
            if case == "idle" {
                io.sleep(crate::limits::CHECKPOINT_IDLE_TIME).await;
            }
            match case {
                "renewed" => replica.checkpointer.renew(),
                _ => replica.checkpointer.force(),
            }
            io.sleep(Duration::from_millis(1)).await;
            if case == "hurried" {
                replica.checkpointer.hurry();
            }
            io.sleep(Duration::from_secs(40)).await;
        }
        let times = times.take();
        let has_rested = Vec::from_iter(times.iter().map(|time| *time >= times[0] + 2));
        assert_eq!(has_rested, [false, true, false, false], "{times:?}");
    });
}
