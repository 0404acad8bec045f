//! Tests that scans and hashes done in steps give the same result as those done at once, for any
//! step size and with compaction running between the steps.

use std::ops::ControlFlow;

use super::super::{KeyRange, Mvcc, ScanAction, ScanCursor, Values};
use crate::limits::HASH_STEP_RECORDS;
use crate::{LeaseId, Revision};

/// Returns a pseudo-random number less than `below`, from a linear congruential generator.
fn random_below(state: &mut u64, below: u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*state >> 33) % below
}

fn random_store(seed: u64) -> Mvcc {
    let mut mvcc = Mvcc::new();
    let mut state = seed;
    for round in 0..600 {
        // A few keys get long version chains; many others are created late.
        let key = match random_below(&mut state, 3) {
            0 => format!("a{}", random_below(&mut state, 3)),
            _ => format!("k{:03}", random_below(&mut state, 1 + round / 2)),
        };
        let mut write = mvcc.begin();
        if random_below(&mut state, 5) == 0 {
            write.delete(key.as_bytes());
        } else {
            write.put(key.as_bytes(), format!("v{round}").as_bytes(), LeaseId(0));
        }
        write.finish();
    }
    mvcc
}

fn read_all(mvcc: &Mvcc, range: &KeyRange, at: Revision) -> Vec<(Vec<u8>, Revision)> {
    let mut seen = Vec::new();
    mvcc.visit(range, at, &mut |version| {
        seen.push((version.key.to_vec(), version.mod_));
        ControlFlow::Continue(())
    });
    seen
}

/// Scans with budgets of 1 to 7, random pauses by the visitor, and removal between steps.
#[test]
fn incremental_scan_matches_full_scan() {
    for seed in 1..40 {
        let mut mvcc = random_store(seed);
        let mut state = seed;
        let last = mvcc.revision().0;
        let compacted = 2 + i64::try_from(random_below(&mut state, 300)).expect("small");
        mvcc.compact(Revision(compacted)).expect("a revision of the store");
        for _ in 0..20 {
            let span = u64::try_from(last - compacted + 1).expect("small");
            let at =
                Revision(compacted + i64::try_from(random_below(&mut state, span)).expect("small"));
            let range = match random_below(&mut state, 3) {
                0 => KeyRange::everything(),
                1 => KeyRange::prefix(b"k"),
                _ => KeyRange { start: "a1".into(), end: super::super::End::Single },
            };
            let whole = read_all(&mvcc, &range, at);
            let (mut scan, mut count) = (Some(ScanCursor::from(range.clone())), 0);
            while let Some(from) = scan {
                scan = from.count_step(&mvcc, at, &mut 2, &mut count);
                mvcc.compact_slice(usize::from(random_below(&mut state, 20) == 0));
            }
            assert_eq!(count, whole.len() as u64, "seed {seed}, at {at}");
            let mut seen = Vec::new();
            let mut scan = Some(ScanCursor::from(range));
            let mut scan_steps = 0;
            while let Some(from) = scan.take() {
                let mut scan_budget =
                    1 + usize::try_from(random_below(&mut state, 7)).expect("small");
                let mut left = 1 + random_below(&mut state, 3);
                scan = mvcc.scan_step(from, at, Values::Full, &mut scan_budget, &mut |version| {
                    if left == 0 {
                        return ScanAction::Pause;
                    }
                    left -= 1;
                    seen.push((version.key.to_vec(), version.mod_));
                    ScanAction::Continue
                });
                let steps = usize::try_from(random_below(&mut state, 4)).expect("small");
                mvcc.compact_slice(steps);
                scan_steps += 1;
                assert!(scan_steps < 100_000, "seed {seed}: a walk that never ends");
            }
            assert_eq!(seen, whole, "seed {seed}, at {at}");
        }
        mvcc.check();
    }
}

/// A scan at an old revision must resume within a key's version chain even if compaction has moved
/// records. If it restarted at the head, it could not finish until compaction did.
#[test]
fn scan_of_a_hot_key_progresses_during_compaction() {
    let mut mvcc = Mvcc::new();
    for round in 0..2000 {
        let mut write = mvcc.begin();
        write.put(b"hot", format!("{round}").as_bytes(), LeaseId(0));
        write.finish();
    }
    mvcc.compact(Revision(900)).expect("a revision of the store");
    let mut scan = Some(ScanCursor::from(KeyRange::everything()));
    let (mut seen, mut steps) = (None, 0);
    while let Some(from) = scan.take() {
        scan = mvcc.scan_step(from, Revision(1000), Values::KeysOnly, &mut 100, &mut |version| {
            seen = Some(version.mod_);
            ScanAction::Continue
        });
        steps += 1;
        assert!(steps <= 11, "the scan restarted");
        mvcc.compact_slice(20);
    }
    assert_eq!(seen, Some(Revision(1000)));
}

/// Large values count against a hash step's budget, so a step covers about a megabyte.
#[test]
fn hash_steps_are_bounded_by_value_bytes() {
    let mut mvcc = Mvcc::new();
    for _ in 0..20 {
        let mut write = mvcc.begin();
        write.put(b"k", &vec![7; 400_000], LeaseId(0));
        write.finish();
    }
    let mut walk = mvcc.hash_walk(0).expect("the newest revision");
    let mut steps = 1;
    let hash = loop {
        match mvcc.hash_step(&mut walk, HASH_STEP_RECORDS).expect("not compacted") {
            Some(hash) => break hash,
            None => steps += 1,
        }
    };
    assert_eq!(Ok(hash), mvcc.hash_kv(0));
    assert_eq!(steps, 7, "six steps of three values, and one of two");
}

/// Hashing one record per step gives the same hash as a single pass.
#[test]
fn incremental_hash_matches_full_hash() {
    for seed in 1..20 {
        let mut mvcc = random_store(seed);
        mvcc.compact(Revision(100 + i64::try_from(seed).expect("small"))).expect("a revision");
        while mvcc.compact_slice(3) {}
        for at in [0, 130, 400] {
            let whole = mvcc.hash_kv(at).expect("not compacted");
            let mut walk = mvcc.hash_walk(at).expect("not compacted");
            let steps = loop {
                if let Some(hash) = mvcc.hash_step(&mut walk, 1).expect("not compacted") {
                    break hash;
                }
            };
            assert_eq!(steps, whole, "seed {seed}, at {at}");
        }
    }
}

/// Compacts at the current revision, and returns the steps of the removal.
fn removal_steps(mvcc: &mut Mvcc) -> usize {
    mvcc.compact(mvcc.revision()).expect("a new revision");
    (1..).find(|_| !mvcc.compact_slice(1)).expect("the removal ends")
}

fn put(mvcc: &mut Mvcc, key: u64) {
    let mut write = mvcc.begin();
    write.put(&key.to_be_bytes(), b"value", LeaseId(0));
    write.finish();
}

#[test]
fn a_compaction_costs_what_was_written_since_the_last() {
    let [small, large] = [100, 1000].map(|keys| {
        let mut mvcc = Mvcc::new();
        (0..keys).for_each(|key| put(&mut mvcc, key));
        assert!(removal_steps(&mut mvcc) as u64 >= keys);
        put(&mut mvcc, 50);
        removal_steps(&mut mvcc)
    });
    assert!(large <= 2 * small && large < 25, "{small} and {large} steps");
}

/// Each compaction's hash equals that of a full walk just before it. This holds while the kept puts
/// grow and thin out, after passes that were hurried at any point, and with the record of etcdutl's
/// `--bump-revision` among them.
#[test]
fn combined_hashes_equal_full_walks() {
    for seed in 1..7 {
        let (mut mvcc, mut state) = (random_store(seed), seed);
        mvcc.imported_bump = Some(Revision(700));
        for round in 0..80 {
            mvcc.keeps_bump = seed == 1 && round < 40;
            for _ in 0..random_below(&mut state, 30) {
                let key = random_below(&mut state, 150);
                if random_below(&mut state, 40) < round % 40 {
                    let mut write = mvcc.begin();
                    write.delete(&key.to_be_bytes());
                    write.finish();
                } else {
                    put(&mut mvcc, key);
                }
            }
            let (at, want) = (mvcc.revision(), mvcc.hash_now());
            if mvcc.compact(at).is_err() {
                continue;
            }
            let hurries = random_below(&mut state, 4) == 0;
            if hurries {
                (0..random_below(&mut state, 50)).for_each(|_| _ = mvcc.compact_slice(1));
                mvcc.hurry_removal();
            }
            while mvcc.compact_slice(3) {}
            assert!(hurries || mvcc.hash_kv(at.0) == Ok(want), "seed {seed}, round {round}");
        }
    }
}
