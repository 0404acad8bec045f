//! Tests of the checkers: a correct store passes, and each defective one is caught.

use std::time::Duration;

use ringbolt_io::sim::CrashKind;

use super::faults::FaultSet;
use super::mock::{DEFECTS, MockStore};
use super::pace::Pace;

use super::crash_points::{Point, crash_at};
use super::replica::ReplicaStore;
use super::run::{Options, Report, simulate};
use super::store::Mode;

/// All faults except disk faults, since a mock store keeps nothing on the disk.
fn faults() -> FaultSet {
    let names = "kill,power,crash-at-operation,crash-in-recovery,clock-jump,wall-jump,drift,pause,\
                 cancelled-calls,mute-watchers,slow-readers,reconnect-storm";
    FaultSet::parse(names).expect("names of faults")
}

fn options(seed: u64, modes: &[Mode]) -> Options {
    let span = Duration::from_secs(3);
    Options {
        seed,
        span,
        modes: Some(modes.to_vec()),
        faults: Some(faults()),
        pace: Some(Pace::Dense),
    }
}

/// The correct store passes in every mode, and a seed replays exactly.
#[test]
fn a_correct_store_passes_deterministically() {
    let mut total = Report::default();
    for seed in 0..8 {
        let other = if seed % 2 == 0 { Mode::NoFsync } else { Mode::Memory };
        let options = options(seed, &[Mode::Safe, other]);
        let report = simulate::<MockStore<0>>(&options);
        assert_eq!(report.failure, None, "seed {seed}");
        assert_eq!(report.trace_hash, simulate::<MockStore<0>>(&options).trace_hash, "seed {seed}");
        total.checks += report.checks;
        total.events += report.events;
        total.crashes += report.crashes;
    }
    assert!(total.checks > 3_000 && total.events > 500 && total.crashes > 30, "{total:?}");
}

fn caught<const DEFECT: usize>() {
    let modes = [Mode::Safe, Mode::NoFsync];
    let found =
        (0..60).find_map(|seed| simulate::<MockStore<DEFECT>>(&options(seed, &modes)).failure);
    let defect = DEFECTS[DEFECT];
    let text = found.unwrap_or_else(|| panic!("{defect:?} was never caught"));
    assert!(!text.starts_with("panic"), "{defect:?} was caught by a panic only: {text}");
    let (checker, _) = text.split_once(": keyspace ").expect("a failure names its checker");
    let known = ["oracle", "recovery", "watches", "leases", "progress", "audit"];
    assert!(known.contains(&checker), "{text}");
    println!("{defect:?}: {}", text.lines().next().unwrap_or_default());
}

macro_rules! catches {
    ($($name:ident $number:literal,)*) => {
        $(
            /// The checkers catch the store with this defect.
            #[test]
            fn $name() {
                caught::<$number>();
            }
        )*
        /// Every defect has a test.
        #[test]
        fn every_defect_has_a_test() {
            let numbers = [0usize, $($number),*];
            assert!(numbers.iter().copied().eq(0..DEFECTS.len()));
        }
    };
}

catches! {
    catches_lost_acknowledged_writes 1,
    catches_stale_reads 2,
    catches_wrong_counts 3,
    catches_torn_transactions 4,
    catches_double_applies 5,
    catches_missing_previous_values 6,
    catches_watch_gaps 7,
    catches_watch_repeats 8,
    catches_split_revisions 9,
    catches_wrong_previous_values_of_watches 10,
    catches_silence_after_compaction 11,
    catches_progress_that_runs_ahead 12,
    catches_short_leases 13,
    catches_endless_leases 14,
    catches_lost_leases 15,
    catches_resurrected_leases 16,
    catches_missing_fences 17,
    catches_forgotten_compactions 18,
    catches_refusals_without_reason 19,
    catches_wrong_hashes 20,
    catches_missing_keys_of_leases 21,
    catches_silent_watches 22,
    catches_watches_that_a_clock_jump_silences 23,
    catches_watches_that_lose_events_in_a_storm 24,
}

/// The enumeration of crash points terminates, and it catches a store that loses writes.
#[test]
fn enumeration_ends_and_catches() {
    let point = |at| Point { seed: 3, at, kind: CrashKind::Power, mode: Mode::Safe };
    let mut at = 1;
    while let (report, true) = crash_at::<MockStore<0>>(point(at)) {
        assert_eq!(report.failure, None, "point {at}");
        at += 1;
    }
    assert!(at > 2);
    let lost = (1..at).any(|at| crash_at::<MockStore<1>>(point(at)).0.failure.is_some());
    assert!(lost);
}

/// The real store passes a short run deterministically, and a sample of crash points.
#[test]
fn the_engine_passes_a_short_run() {
    for seed in 1..3 {
        let options = Options {
            seed,
            span: Duration::from_secs(2),
            modes: Some(vec![Mode::Safe, Mode::NoFsync]),
            faults: None,
            pace: None,
        };
        let report = simulate::<ReplicaStore>(&options);
        assert_eq!(report.failure, None, "seed {seed}");
        assert_eq!(report.trace_hash, simulate::<ReplicaStore>(&options).trace_hash, "seed {seed}");
    }
    for at in (1..200).step_by(20) {
        let point = Point { seed: 2, at, kind: CrashKind::Power, mode: Mode::Safe };
        let (report, _) = crash_at::<ReplicaStore>(point);
        assert_eq!(report.failure, None, "{point:?}");
    }
}
