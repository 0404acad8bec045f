//! Tests which values share a base, what that saves, and how bases are exported and removed.

use super::super::samples::{noise, variant};
use super::*;
use crate::mvcc::rebase;

const SIZE: usize = 4000;

fn pod(seed: u64) -> Vec<u8> {
    let mut value = variant(&noise(1, SIZE), seed);
    value[..8].copy_from_slice(&seed.to_le_bytes());
    value
}

pub(super) fn compact(mvcc: &mut Mvcc) {
    let revision = put(mvcc, b"last", b"");
    mvcc.compact(revision).expect("a new revision");
    while mvcc.compact_slice(100) {}
    mvcc.check();
}

fn defragment(mvcc: &mut Mvcc) {
    rebase::begin_defragment(mvcc);
    rebase::complete(mvcc);
    mvcc.check();
}

pub(super) fn export(mvcc: &Mvcc, form: ExportForm) -> Vec<u8> {
    mvcc.export(&mut ExportCursor::new(mvcc, form), usize::MAX).expect("one chunk")
}

pub(super) fn import(mut importer: Importer, chunk: &[u8]) -> Result<Mvcc, String> {
    importer.feed(chunk)?;
    importer.finish().inspect(Mvcc::check)
}

/// Fifty keys in scattered order, each written four times.
fn pods(mvcc: &mut Mvcc) {
    for seed in 0..200 {
        put(mvcc, format!("/pods/{:02}", seed * 7 % 50).as_bytes(), &pod(seed));
    }
}

/// The logical size and the hashes are those of a store without sharing. The base is freed with its
/// last patch.
#[test]
fn versions_and_neighbours_share_a_base() {
    let (mut shared, mut whole) = (Mvcc::new(), Mvcc::new());
    whole.set_sharing(false);
    for mvcc in [&mut shared, &mut whole] {
        pods(mvcc);
    }
    assert_eq!((shared.bases_count(), whole.bases_count()), (1, 0));
    assert!(shared.stored_bytes() < shared.size_bytes() / 15, "{}", shared.stored_bytes());
    assert_eq!([shared.size_bytes(), whole.stored_bytes()], [whole.size_bytes(); 2]);
    assert_eq!(shared.hash_now(), whole.hash_now());
    for mvcc in [&mut shared, &mut whole] {
        compact(mvcc);
    }
    assert_eq!(shared.hash_kv(shared.compacted().0), whole.hash_kv(whole.compacted().0));
    assert_eq!(shared.bases_count(), 1);
    for key in 0..50 {
        delete(&mut shared, format!("/pods/{key:02}").as_bytes());
    }
    compact(&mut shared);
    assert_eq!((shared.bases_count(), shared.stored_bytes()), (0, shared.size_bytes()));
}

/// Failed searches for other values below the same prefix must not stop the search for a pod's
/// patch: neither small values that share nothing, nor large ones that share too little.
#[test]
fn other_values_below_the_prefix_do_not_stop_the_search() {
    let others: [fn(u64) -> Vec<u8>; 2] = [
        |seed| noise(seed, 600),
        |seed| [&noise(1, SIZE)[..SIZE / 2], &noise(seed, SIZE / 2)].concat(),
    ];
    for other in others {
        let mut mvcc = Mvcc::new();
        put(&mut mvcc, b"/a/b/pods/0", &pod(0));
        for seed in 2..100 {
            put(&mut mvcc, b"/a/b/other", &other(seed));
        }
        let before = mvcc.stored_bytes();
        put(&mut mvcc, b"/a/b/pods/1", &pod(1));
        assert!(mvcc.stored_bytes() - before < SIZE as u64 / 4);
    }
}

/// A key differs from its neighbour in a fifth of its bytes. If that fifth stays the same over many
/// puts, the key gets its own base. If it changes each time, the key does not.
#[test]
fn a_key_that_stays_far_from_its_base_gets_its_own() {
    let stored = |seed_of: fn(u64) -> u64| {
        let mut mvcc = Mvcc::new();
        put(&mut mvcc, b"a", &noise(1, SIZE));
        for count in 0..100u64 {
            let mut value = noise(1, SIZE);
            value[..SIZE / 5].copy_from_slice(&noise(seed_of(count), SIZE / 5));
            value[SIZE - 8..].copy_from_slice(&count.to_le_bytes());
            put(&mut mvcc, b"b", &value);
        }
        mvcc.check();
        (mvcc.bases_count(), mvcc.stored_bytes() * 100 / mvcc.size_bytes())
    };
    let (same, anew) = (stored(|_| 2), stored(|count| count + 2));
    assert!(same.0 == 2 && same.1 < 8, "{same:?}");
    assert!(anew.0 == 1 && anew.1 < 25, "{anew:?}");
}

#[test]
fn a_value_that_shares_too_little_is_whole_and_may_become_a_base() {
    let mut mvcc = Mvcc::new();
    let other = [&noise(1, SIZE)[..SIZE / 2], &noise(2, SIZE / 2)].concat();
    for value in [noise(1, SIZE), noise(3, SIZE), noise(1, 300), noise(1, 300), noise(1, SIZE)] {
        put(&mut mvcc, b"a", &value);
    }
    put(&mut mvcc, b"a", &other);
    assert_eq!((mvcc.bases_count(), mvcc.stored_bytes()), (0, mvcc.size_bytes()));
    put(&mut mvcc, b"a", &[b"changed", &other[..]].concat());
    assert_eq!(mvcc.bases_count(), 1);
}

/// A defragmentation removes a deleted value that lives on as a base. That also holds if, while the
/// pass runs, a put keeps its value or could use the old base.
#[test]
fn a_rebase_removes_the_bytes_of_a_deleted_value() {
    const SECRET: &[u8] = b"the password that only the first value had";
    let has_secret = |mvcc: &Mvcc| {
        export(mvcc, ExportForm::Patched).windows(SECRET.len()).any(|bytes| bytes == SECRET)
    };
    let mut mvcc = Mvcc::new();
    put(&mut mvcc, b"/pods/", &[&noise(1, SIZE), SECRET].concat());
    pods(&mut mvcc);
    defragment(&mut mvcc);
    delete(&mut mvcc, b"/pods/");
    compact(&mut mvcc);
    assert!(has_secret(&mvcc), "the base outlives its key");
    let (hash, stored) = (mvcc.hash_now(), mvcc.stored_bytes());
    let mut loaded = import(Importer::new(), &export(&mvcc, ExportForm::Patched)).expect("valid");
    defragment(&mut loaded);
    assert!(!has_secret(&loaded));
    assert_eq!((loaded.hash_now(), loaded.bases_count()), (hash, 1));
    assert!(loaded.stored_bytes() < stored + stored / 4);

    for steps in 0..80 {
        let mut mvcc = import(Importer::new(), &export(&mvcc, ExportForm::Patched)).expect("valid");
        rebase::begin_defragment(&mut mvcc);
        (0..steps).for_each(|_| _ = rebase::step(&mut mvcc));
        put(&mut mvcc, b"/pods/20", &pod(1000));
        put(&mut mvcc, b"/pods/10-", &pod(1001));
        let mut write = mvcc.begin();
        write.put_again(b"/pods/30", NO_LEASE);
        write.finish();
        rebase::complete(&mut mvcc);
        mvcc.check();
        assert!(!has_secret(&mvcc), "{steps}");
    }
}

#[test]
fn an_export_holds_each_base_once_and_loads_in_every_way() {
    let mut mvcc = Mvcc::new();
    pods(&mut mvcc);
    let [patched, whole] = [ExportForm::Patched, ExportForm::Whole].map(|form| {
        let chunk = export(&mvcc, form);
        assert_eq!(chunk.len() as u64, 24 + mvcc.export_bytes_max(form));
        chunk
    });
    assert_eq!((patched[0], whole[0]), (2, 1), "only a chunk with patches has format 2");
    assert!(patched.len() < whole.len() / 20);
    let half = mvcc.size_bytes() / 2;
    for (importer, chunk, stored) in [
        (Importer::new(), &patched, mvcc.stored_bytes()..=mvcc.stored_bytes()),
        (Importer::new(), &whole, mvcc.stored_bytes()..=mvcc.stored_bytes()),
        (Importer::without_sharing(u64::MAX), &patched, mvcc.size_bytes()..=mvcc.size_bytes()),
        (Importer::without_sharing(half), &patched, half..=half + half / 5),
    ] {
        let loaded = import(importer, chunk).expect("valid");
        assert_eq!(loaded.hash_now(), mvcc.hash_now());
        assert!(stored.contains(&loaded.stored_bytes()), "{stored:?}: {}", loaded.stored_bytes());
    }
}

/// A defragmentation in the middle of an export must not corrupt it. If it ran, it would free a
/// base that the stream already contains, and give its id to another base.
#[test]
fn an_export_survives_a_rebase() {
    let mut mvcc = Mvcc::new();
    for prefix in [b"a", b"b"] {
        for seed in 0..30 {
            let value = [&[seed][..], &noise(prefix[0].into(), SIZE)].concat();
            put(&mut mvcc, &[prefix[0], seed % 10], &value);
        }
    }
    compact(&mut mvcc);
    let (mut cursor, mut importer) =
        (ExportCursor::new(&mvcc, ExportForm::Patched), Importer::new());
    for chunks in 1.. {
        let Some(chunk) = mvcc.export(&mut cursor, 200) else { break };
        importer.feed(&chunk).expect("valid");
        if chunks == 2 {
            defragment(&mut mvcc);
        }
    }
    assert_eq!(importer.finish().expect("complete").hash_now(), mvcc.hash_now());
}

/// Checkpoints, snapshots and backups hold these bytes.
#[test]
fn golden_records_with_a_base() {
    let base = noise(1, 320);
    let value = [&base[..], b"!"].concat();
    let mut mvcc = Mvcc::new();
    put(&mut mvcc, b"a", &base);
    put(&mut mvcc, b"b", &value);
    let record = |main: u8, form: u8, key: u8, value: &[u8]| {
        let word = |number: u8| u64::from(number).to_le_bytes();
        let sizes = [1, u32::try_from(value.len()).expect("small")].map(u32::to_le_bytes).concat();
        let words = [word(main), [0, 0, 0, 0, 0, form, 0, 0], word(main), word(1), word(0)];
        [words.as_flattened(), &sizes, &[key], value].concat()
    };
    let header = [&[2, 3, 0, 0, 2, 0, 0, 0][..], &3i64.to_le_bytes(), &[0xff; 8]].concat();
    let first = record(2, 2, b'a', &[&320u32.to_le_bytes(), &base[..]].concat());
    let patch = [&crc32c::crc32c(&value).to_le_bytes()[..], b"\xc1\x02\x00\xc0\x02\x00\x01!\x00"];
    let second =
        |number: u32| record(3, 1, b'b', &[&number.to_le_bytes(), &patch.concat()[..]].concat());
    assert_eq!(export(&mvcc, ExportForm::Patched), [&header[..], &first, &second(0)].concat());
    let unknown = import(Importer::new(), &[header, first, second(1)].concat());
    assert!(unknown.is_err_and(|error| error.contains("unknown base")));
}

/// Each pair of values has a base of its own, which counts once no current version uses it.
#[test]
fn the_removable_bytes_include_the_bases() {
    let mut mvcc = Mvcc::new();
    for seed in 0..100 {
        let value = noise(seed, SIZE);
        for suffix in [&b""[..], b"changed"] {
            put(&mut mvcc, &[u8::try_from(seed % 4).expect("small")], &[&value, suffix].concat());
        }
        mvcc.check();
    }
    assert!(mvcc.bases_count() > 50);
    let loaded = import(Importer::new(), &export(&mvcc, ExportForm::Patched)).expect("valid");
    for mut mvcc in [mvcc, loaded] {
        let stored = mvcc.stored_bytes();
        mvcc.compact(mvcc.revision()).expect("a new revision");
        let removable = mvcc.removable_bytes();
        while mvcc.compact_slice(100) {}
        assert_eq!(removable, stored - mvcc.stored_bytes());
    }
}
