//! Tests that the stored size depends on the data and not on how it was written, and the invariants
//! VR1 to VR4.

use super::super::samples::noise;
use super::sharing::{compact, export, import};
use super::*;
use crate::mvcc::rebase::{self, RebaseStatus};

const GROUPS: u64 = 8;
const GROUP_KEYS: u64 = 40;
const KEYS: u64 = GROUPS * GROUP_KEYS;
const SIZE: usize = 4000;

fn key(index: u64) -> Vec<u8> {
    format!("/pods/{index:04}").into()
}

/// Groups differ by a sixth, their keys by a twelfth, and versions by eight bytes.
fn pod(index: u64, version: u64) -> Vec<u8> {
    let (group, own) = (noise(10 + index / GROUP_KEYS, 640), noise(100 + index, 300));
    [noise(1, SIZE - 948), group, own, noise(version, 8)].concat()
}

fn write_scattered(mvcc: &mut Mvcc, value: impl Fn(u64) -> Vec<u8>) {
    for index in (0..KEYS).map(|count| count * 123 % KEYS) {
        put(mvcc, &key(index), &value(index));
    }
}

/// Returns three stores that end up with the same pods. In the first the pods were written once, in
/// the second they grew to twice their size, and in the third they were updated often.
fn histories() -> [Mvcc; 3] {
    let [once, mut grown, mut updated] = [(); 3].map(|()| Mvcc::new());
    write_scattered(&mut grown, |index| pod(index, 0)[SIZE / 2..].to_vec());
    (1..24).for_each(|version| write_scattered(&mut updated, |index| pod(index, version)));
    [once, grown, updated].map(|mut mvcc| {
        write_scattered(&mut mvcc, |index| pod(index, 0));
        compact(&mut mvcc);
        mvcc
    })
}

/// The expected limit on the stored size: a quarter more than with one base for each group.
fn stored_bytes_max() -> u64 {
    (GROUPS * SIZE as u64 + KEYS * (320 + 170)) * 5 / 4
}

/// However the pods were written, the passes end by themselves at a small size. No step changes a
/// value (VR1) or raises the stored size (VR2).
#[test]
fn every_history_settles_at_the_same_size() {
    for mut mvcc in histories() {
        let before = (mvcc.hash_now(), mvcc.size_bytes());
        while rebase::is_due(&mvcc) {
            rebase::begin(&mut mvcc, rebase::Seeds::All);
            let mut stored = mvcc.stored_bytes();
            while rebase::step(&mut mvcc) == RebaseStatus::More {
                assert!(mvcc.stored_bytes() <= std::mem::replace(&mut stored, mvcc.stored_bytes()));
            }
        }
        mvcc.check();
        assert_eq!((mvcc.hash_now(), mvcc.size_bytes()), before);
        assert!(mvcc.stored_bytes() < stored_bytes_max(), "{}", mvcc.stored_bytes());
    }
}

/// The groups resemble each other, and each gets a boundary at a different step of the pass. No
/// step may add a patch across a boundary, and a defragmentation removes the existing ones.
#[test]
fn no_step_moves_a_value_across_a_boundary() {
    let crossing = |mvcc: &Mvcc| {
        mvcc.log.iter_from(Revision(0), 0).filter(|it| boundaries::crosses(mvcc, *it)).count()
    };
    let mut mvcc = Mvcc::new();
    write_scattered(&mut mvcc, |index| pod(index, 0));
    rebase::begin(&mut mvcc, rebase::Seeds::All);
    for group in 0..GROUPS {
        mvcc.boundaries.permissions.insert(key(group * GROUP_KEYS + 5).into());
        let mut count = crossing(&mvcc);
        for _ in 0..50 {
            rebase::step(&mut mvcc);
            assert!(std::mem::replace(&mut count, crossing(&mvcc)) >= count);
        }
    }
    let hash = mvcc.hash_now();
    assert!(crossing(&mvcc) > 0);
    rebase::begin_defragment(&mut mvcc);
    rebase::complete(&mut mvcc);
    mvcc.check();
    assert_eq!((crossing(&mvcc), mvcc.hash_now()), (0, hash));
    assert!(mvcc.stored_bytes() < mvcc.size_bytes() / 4);
}

/// VR3: every base must be replaced, because its own version is compacted, and the groups alternate
/// in the revision log. The store must never grow by more than about two bases.
#[test]
fn a_defragmentation_can_end_after_any_step() {
    let mut mvcc = Mvcc::new();
    for version in 0..2 {
        for index in (0..KEYS).map(|count| count % GROUPS * GROUP_KEYS + count / GROUPS) {
            let own = noise(100 + index + KEYS * version, 40);
            put(
                &mut mvcc,
                &key(index),
                &[noise(99, 1500), noise(index / GROUP_KEYS, 2500), own].concat(),
            );
        }
        rebase::begin(&mut mvcc, rebase::Seeds::All);
        rebase::complete(&mut mvcc);
    }
    compact(&mut mvcc);
    let (hash, stored, rewritten) =
        (mvcc.hash_now(), mvcc.stored_bytes(), rebase::rewritten_bytes(&mvcc));
    rebase::begin_defragment(&mut mvcc);
    while rebase::step(&mut mvcc) == RebaseStatus::More {
        assert!(mvcc.stored_bytes() < stored + 2 * SIZE as u64);
    }
    assert!(
        rebase::rewritten_bytes(&mvcc) - rewritten > GROUPS * SIZE as u64,
        "all bases were replaced"
    );
    assert_eq!((mvcc.hash_now(), mvcc.bases_count()), (hash, GROUPS));

    let rewritten = rebase::rewritten_bytes(&mvcc);
    rebase::begin_defragment(&mut mvcc);
    rebase::complete(&mut mvcc);
    assert_eq!(rebase::rewritten_bytes(&mvcc), rewritten, "nothing is left to gain");
}

/// VR4: a pass waits for every export of patches. An export of whole values, as for a snapshot
/// file, does not block it.
#[test]
fn an_export_of_patches_blocks_the_pass() {
    let mut mvcc = Mvcc::new();
    write_scattered(&mut mvcc, |index| pod(index, 0));
    rebase::begin_defragment(&mut mvcc);
    let _whole = ExportCursor::new(&mvcc, ExportForm::Whole);
    let [mut read, dropped] = [(); 2].map(|()| ExportCursor::new(&mvcc, ExportForm::Patched));
    while mvcc.export(&mut read, 10_000).is_some() {
        assert_eq!(rebase::step(&mut mvcc), RebaseStatus::Blocked);
    }
    drop(dropped);
    assert_eq!(rebase::step(&mut mvcc), RebaseStatus::More);
}

/// A store that a `Builder` fills, as in a restore, a conversion or an import from kine, is small
/// at every point and not only at the end.
#[test]
fn a_store_that_is_built_stays_small_throughout() {
    let mut builder = Builder::new(Revision(1000), Revision::NEVER).expect("valid");
    for count in 0..KEYS {
        let (index, main) = (count * 123 % KEYS, Revision(2 + count.cast_signed()));
        let (key, value, kind) = (&key(index), &pod(index, 0), Kind::Put);
        let change =
            Change { main, sub: 0, kind, create: main, version: 1, lease: NO_LEASE, key, value };
        builder.push(change).expect("valid");
        assert!(
            builder.mvcc.stored_bytes() < stored_bytes_max() + crate::limits::REBASE_DUE_BYTES_MIN
        );
    }
    let mvcc = builder.finish();
    mvcc.check();
    assert!(mvcc.stored_bytes() < stored_bytes_max(), "{}", mvcc.stored_bytes());
}

/// Returns a tenant's settings, or the defaults for `None`. There are 100 fields, and each tenant
/// has its own text in about a fifth of them.
fn settings(tenant: Option<u64>) -> Vec<u8> {
    let is_own = noise(tenant.unwrap_or(0), 100).into_iter().map(|byte| byte < 50);
    let fields = (0..).zip(is_own).map(|(field, is_own)| {
        let text = tenant.filter(|_| is_own).map_or(field, |tenant| 1000 * (tenant + 1) + field);
        [format!("\"setting.{field:03}\": \"").into(), noise(text, 40), b"\",".into()].concat()
    });
    fields.flatten().collect()
}

/// A patch against another tenant's settings is twice as large as one against the defaults. When
/// the defaults are deleted, a defragmentation must remove their secret, yet keep the patches
/// small.
#[test]
fn values_stay_small_when_their_original_is_gone() {
    let mut mvcc = Mvcc::new();
    put(&mut mvcc, b"/defaults", &[&settings(None)[..], b"a secret of the defaults"].concat());
    let mut builder = Builder::new(Revision(1000), Revision::NEVER).expect("valid");
    for index in 0..KEYS {
        let (key, value, main) =
            (&key(index), &settings(Some(index)), Revision(2 + index.cast_signed()));
        put(&mut mvcc, key, value);
        let (kind, lease) = (Kind::Put, NO_LEASE);
        let change = Change { main, sub: 0, kind, create: main, version: 1, lease, key, value };
        builder.push(change).expect("valid");
    }
    put(&mut mvcc, b"/defaults", b"");
    compact(&mut mvcc);
    let (hash, stored_max) = (mvcc.hash_now(), mvcc.stored_bytes() * 103 / 100);
    let has_secret = |mvcc: &Mvcc| {
        let mut bases = mvcc.events(Revision(0)).map(|event| event.value.bytes);
        bases.any(|base| base.ends_with(b"a secret of the defaults"))
    };
    assert!(has_secret(&mvcc));
    for _ in 0..3 {
        rebase::begin_defragment(&mut mvcc);
        while rebase::step(&mut mvcc) == RebaseStatus::More {
            assert!(mvcc.stored_bytes() < stored_max, "{} {stored_max}", mvcc.stored_bytes());
        }
        mvcc.check();
        assert_eq!((mvcc.hash_now(), has_secret(&mvcc)), (hash, false));
    }
    let restored = builder.finish();
    restored.check();
    assert!(restored.stored_bytes() < stored_max, "{} {stored_max}", restored.stored_bytes());
}

/// Builds a store with one version of each of `count` keys, which come in scattered order.
fn built(count: u64, value: impl Fn(u64) -> Vec<u8>) -> Mvcc {
    let revision = Revision(1 + count.cast_signed());
    let mut builder = Builder::new(revision, Revision::NEVER).expect("valid");
    for place in 0..count {
        let (index, main) = (place * 7919 % count, Revision(2 + place.cast_signed()));
        let (key, value, kind) = (&key(index), &value(index), Kind::Put);
        let change =
            Change { main, sub: 0, kind, create: main, version: 1, lease: NO_LEASE, key, value };
        builder.push(change).expect("valid");
    }
    let mvcc = builder.finish();
    mvcc.check();
    mvcc
}

/// A store has the original of many values as their base, but a restore lacks it. The restored
/// store must be no larger, also if a running server could not blend such large values in one step,
/// or if the values differ so little that it would not try.
#[test]
fn a_restore_without_the_original_is_no_larger() {
    const FIELD_BYTES: usize = 600;
    for (count, size, changed_below) in [(40, 300_000, 50), (24, 600_000, 50), (200, 30_000, 12)] {
        let original = noise(0, size);
        let value = |index: u64| {
            let mut value = original.clone();
            let draws = noise(1 + index, size / FIELD_BYTES).into_iter().zip(0..);
            for (field, (draw, number)) in value.chunks_mut(FIELD_BYTES).zip(draws) {
                if draw < changed_below {
                    field[100..].copy_from_slice(&noise((1 + index) << 16 | number, 500));
                }
            }
            value
        };
        let mut source = Mvcc::new();
        put(&mut source, b"/original", &original);
        (0..count).for_each(|index| _ = put(&mut source, &key(index), &value(index)));
        let (before, after) = (source.stored_bytes(), built(count, value).stored_bytes());
        assert!(after < before * 101 / 100, "values of {size} bytes: {before} became {after}");
    }
}

/// A list of records with one structure. Two such lists share about half of their bytes.
fn records(seed: u64) -> Vec<u8> {
    let own = noise(seed, 15 * 28);
    let records = own.chunks(28).map(|own| [own, &noise(0, 40)].concat());
    records.flatten().collect()
}

/// No base is much better than another for these values, so an import must search little more than
/// once for each. A defragmentation then searches only around what has changed.
#[test]
fn values_without_a_best_base_are_searched_about_once() {
    let mut mvcc = built(4000, |index| records(1 + index));
    let (size, searched) = (mvcc.size_bytes(), rebase::searched_bytes(&mvcc));
    assert!(mvcc.stored_bytes() < size * 3 / 5, "{} of {size}", mvcc.stored_bytes());
    assert!(searched < 2 * size, "{searched} for {size}");
    let [_, second] = [(); 2].map(|()| {
        let before = rebase::searched_bytes(&mvcc);
        put(&mut mvcc, &key(7), &records(7777));
        rebase::begin_defragment(&mut mvcc);
        rebase::complete(&mut mvcc);
        rebase::searched_bytes(&mvcc) - before
    });
    assert!(second < size / 100, "{second} for {size}");
}

#[test]
fn no_pass_is_due_for_values_that_share_nothing_or_may_not() {
    let (mut random, mut unshared) = (Mvcc::new(), Mvcc::new());
    write_scattered(&mut random, |index| noise(index, SIZE));
    let loaded = import(Importer::new(), &export(&random, ExportForm::Patched)).expect("valid");
    unshared.set_sharing(false);
    write_scattered(&mut unshared, |index| pod(index, 0));
    for mut mvcc in [random, loaded, unshared] {
        assert!(!rebase::is_due(&mvcc));
        rebase::begin_defragment(&mut mvcc);
        assert_eq!(rebase::step(&mut mvcc), RebaseStatus::Done);
    }
}

/// The key before the new one has a base that fits, and the second key after it has a better one.
/// The put must choose the better base.
#[test]
fn a_put_takes_the_best_base_nearby() {
    let mut mvcc = Mvcc::new();
    mvcc.set_sharing(false);
    for (name, value) in [(b"a", pod(0, 0)), (b"c", noise(2, 400)), (b"d", pod(GROUP_KEYS, 0))] {
        put(&mut mvcc, name, &value);
    }
    mvcc.set_sharing(true);
    let before = mvcc.stored_bytes();
    put(&mut mvcc, b"b", &pod(GROUP_KEYS, 1));
    assert!(mvcc.stored_bytes() - before < 400);
}

/// In a burst of writes, without any rebase, keys that repeat the same large patch get a base of
/// their own.
#[test]
fn keys_that_repeat_a_large_patch_get_a_base() {
    let mut mvcc = Mvcc::new();
    for index in 0..KEYS {
        put(&mut mvcc, &key(index), &pod(index - index % GROUP_KEYS, index));
    }
    assert_eq!(mvcc.bases_count(), GROUPS);
    assert!(mvcc.stored_bytes() < mvcc.size_bytes() / 8);
}

/// A relocation moves everything and changes no content. A value that two versions hold stays in
/// place, or puts with `ignore_value` would each get a copy.
#[test]
fn a_relocation_changes_only_addresses() {
    let mut mvcc = Mvcc::new();
    (0..2).for_each(|version| write_scattered(&mut mvcc, |index| pod(index, version)));
    assert!(!rebase::Relocation::is_due(&mvcc));
    compact(&mut mvcc);
    assert!(rebase::Relocation::is_due(&mvcc));
    put(&mut mvcc, b"whole", &noise(7, SIZE));
    put(&mut mvcc, b"twice", &noise(8, SIZE));
    let mut write = mvcc.begin();
    write.put_again(b"twice", NO_LEASE);
    write.finish();
    let addresses = |mvcc: &Mvcc| {
        let parts = mvcc.events(Revision(0)).filter(|it| !it.value.is_empty()).flat_map(|it| {
            let patch = it.value.patch.map(|patch| patch.as_ptr());
            [it.key.as_ptr(), it.value.bytes.as_ptr()].into_iter().chain(patch)
        });
        Vec::from_iter(parts)
    };
    let (old, before) = (addresses(&mvcc), (mvcc.hash_now(), mvcc.stored_bytes()));
    let mut relocation = rebase::Relocation::begin(&mut mvcc);
    while relocation.step(&mut mvcc).is_some() {}
    mvcc.check();
    assert_eq!((mvcc.hash_now(), mvcc.stored_bytes()), before);
    assert_eq!(old.into_iter().zip(addresses(&mvcc)).filter(|(old, new)| old == new).count(), 2);
    assert!(!rebase::Relocation::is_due(&mvcc));
    assert_eq!(relocation.step(&mut Mvcc::new()), None, "a snapshot may replace the store");
}
