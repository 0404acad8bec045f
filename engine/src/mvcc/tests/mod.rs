//! Tests etcd's rules for revisions, versions and compaction on small stores.

mod hash_vectors;
mod incremental;
mod old_revisions;
mod random;
mod rebasing;
mod sharing;

use bytes::Bytes;

use super::*;
use crate::limits::EXPORT_SCAN_VERSIONS_MAX;
use crate::{LeaseId, Reason, Revision};

const NO_LEASE: LeaseId = LeaseId(0);

fn put(mvcc: &mut Mvcc, key: &[u8], value: &[u8]) -> Revision {
    let mut write = mvcc.begin();
    write.put(key, value, NO_LEASE);
    write.finish()
}

fn delete(mvcc: &mut Mvcc, key: &[u8]) -> Revision {
    let mut write = mvcc.begin();
    write.delete(key);
    write.finish()
}

/// Counts the keys of `range` at revision `at`. Also returns the number of steps.
fn count_in_steps(mvcc: &Mvcc, range: &KeyRange, at: Revision, budget: usize) -> (u64, usize) {
    let (mut scan, mut count, mut steps) = (Some(ScanCursor::from(range.clone())), 0, 0);
    while let Some(from) = scan {
        scan = from.count_step(mvcc, at, &mut { budget }, &mut count);
        steps += 1;
    }
    (count, steps)
}

/// The history is what a compaction frees, in the store and in a copy that is loaded from it.
#[test]
fn the_history_has_the_size_that_compactions_free() {
    let mut mvcc = Mvcc::new();
    for (seed, key) in (0..).zip([b"a", b"b", b"c", b"a", b"a"]) {
        put(&mut mvcc, key, &samples::noise(seed, 1000));
    }
    delete(&mut mvcc, b"b");
    put(&mut mvcc, b"d", b"");
    let chunk = mvcc
        .export(&mut ExportCursor::new(&mvcc, ExportForm::Patched), usize::MAX)
        .expect("one chunk");
    let mut importer = Importer::new();
    importer.feed(&chunk).expect("a chunk we wrote");
    for mut mvcc in [importer.finish().expect("the last chunk"), mvcc] {
        assert_eq!(mvcc.history_bytes(), 3 * 1080 + 161);
        for (keep, at, freed) in [(2400, 5, 1080), (1300, 6, 1080), (0, 8, 1080 + 161)] {
            let size = mvcc.size_bytes();
            assert_eq!(mvcc.compaction_keeping(keep), Some(Revision(at)));
            mvcc.compact(Revision(at)).expect("a new revision");
            assert_eq!((mvcc.removable_bytes(), mvcc.compaction_keeping(keep)), (freed, None));
            while mvcc.compact_slice(1) {}
            assert_eq!(size - mvcc.size_bytes(), freed);
        }
    }
}

/// A compaction that has to wait for a large removal makes it hurry, but not past a pinned read.
#[test]
fn a_backlog_is_removed_in_one_pass_up_to_the_lowest_pin() {
    let mut mvcc = Mvcc::new();
    mvcc.set_sharing(false);
    for round in 0..4 {
        assert_eq!(mvcc.is_removal_hurried(), round == 3);
        let revision = put(&mut mvcc, b"a", &vec![0; 4 << 20]);
        mvcc.compact(revision).expect("a new revision");
    }
    let stored = |mvcc: &Mvcc| mvcc.events(Revision(0)).map(|it| it.main.0).collect::<Vec<_>>();
    mvcc.set_pinned(crate::mvcc::Pinned::read(Some(Revision(4))));
    while mvcc.compact_slice(1) {}
    assert_eq!(stored(&mvcc), [4, 5]);
    mvcc.set_pinned(crate::mvcc::Pinned::read(None));
    while mvcc.compact_slice(1) {}
    assert_eq!((stored(&mvcc), mvcc.is_removal_hurried()), (vec![5], false));
}

/// History that is written and compacted during an export is freed at once. The export is what it
/// would have been without those writes, and the deleted key stays deleted.
#[test]
fn a_hurried_removal_trims_what_an_export_does_not_need() {
    let mut mvcc = Mvcc::new();
    for key in [b"a", b"b", b"a"] {
        put(&mut mvcc, key, b"exported");
    }
    mvcc.compact(Revision(3)).expect("a new revision");
    mvcc.pause_removal(true);
    let mut cursor = ExportCursor::new(&mvcc, ExportForm::Patched);
    let expected = mvcc.export(&mut cursor.clone(), usize::MAX);
    for key in [b"a", b"b", b"a", b"a"] {
        put(&mut mvcc, key, b"later");
    }
    delete(&mut mvcc, b"b");
    let revision = put(&mut mvcc, b"a", b"last");
    mvcc.compact(revision).expect("a new revision");
    mvcc.hurry_removal();
    let remove = |mvcc: &mut Mvcc, pin| {
        mvcc.set_pinned(crate::mvcc::Pinned::read(pin));
        while mvcc.compact_slice(1) {}
        mvcc.check();
        mvcc.events(Revision(0)).map(|event| event.main.0).collect::<Vec<_>>()
    };
    assert_eq!(remove(&mut mvcc, Some(Revision(7))), [2, 3, 4, 6, 7, 8, 9, 10]);
    assert_eq!(remove(&mut mvcc, None), [2, 3, 4, 9, 10]);
    assert_eq!(mvcc.get(b"b", revision), None);
    assert_eq!(mvcc.export(&mut cursor, usize::MAX), expected);
    mvcc.pause_removal(false);
    assert_eq!(remove(&mut mvcc, None), [10]);
}

/// An imported value shares memory with the old store only if the old store has the same bytes at
/// the same revision.
#[test]
fn an_import_shares_the_values_of_the_store_that_it_replaces() {
    let (mut old, mut new) = (Mvcc::new(), Mvcc::new());
    for (mvcc, second) in [(&mut old, b"old"), (&mut new, b"new")] {
        put(mvcc, b"a", b"same");
        put(mvcc, b"b", second);
    }
    let bytes = new
        .export(&mut ExportCursor::new(&new, ExportForm::Patched), usize::MAX)
        .expect("one chunk");
    let (mut chunk, mut importer) = (Chunk::read(&bytes).expect("intact"), Importer::new());
    chunk.share_values_with(&old);
    importer.feed_decoded(chunk).expect("a chunk we wrote");
    let imported = importer.finish().expect("the last chunk");
    let value = |mvcc: &Mvcc, key| mvcc.get(key, Revision(3)).expect("live").value;
    assert_eq!(value(&imported, b"a").as_ptr(), value(&old, b"a").as_ptr());
    assert_eq!(value(&imported, b"b"), "new");
}

/// Key `a` is put at revisions 2 and 3, deleted at 4 and put again at 5. Reads at each revision,
/// then compacts at 4, which keeps the tombstone and nothing older.
#[test]
fn generations_of_a_key() {
    let mut mvcc = Mvcc::new();
    assert_eq!(mvcc.revision(), Revision(1));
    assert_eq!(mvcc.compacted(), Revision(-1));
    put(&mut mvcc, b"a", b"1");
    put(&mut mvcc, b"a", b"2");
    assert_eq!(delete(&mut mvcc, b"a"), Revision(4));
    assert_eq!(delete(&mut mvcc, b"a"), Revision(4), "nothing to delete, no revision used");
    put(&mut mvcc, b"a", b"");
    let at = |mvcc: &Mvcc, revision| {
        mvcc.get(b"a", Revision(revision))
            .map(|kv| (kv.create_revision, kv.mod_revision, kv.version, kv.value))
    };
    assert_eq!(at(&mvcc, 1), None);
    assert_eq!(at(&mvcc, 2), Some((2, 2, 1, Bytes::from_static(b"1"))));
    assert_eq!(at(&mvcc, 3), Some((2, 3, 2, Bytes::from_static(b"2"))));
    assert_eq!(at(&mvcc, 4), None);
    assert_eq!(at(&mvcc, 5), Some((5, 5, 1, Bytes::new())));

    assert_eq!(mvcc.compact(Revision(6)), Err(Reason::FutureRevision));
    assert_eq!(mvcc.compact(Revision(4)), Ok(()));
    assert_eq!(mvcc.compact(Revision(4)), Err(Reason::Compacted));
    while mvcc.compact_slice(1) {}
    mvcc.check();
    assert_eq!(mvcc.check_revision(3), Err(Reason::Compacted));
    assert_eq!(mvcc.check_revision(4), Ok(Revision(4)));
    assert_eq!(mvcc.check_revision(-1), Ok(Revision(5)));
    let log: Vec<_> =
        mvcc.events(Revision(0)).map(|event| (event.main.0, event.sub, event.kind)).collect();
    assert_eq!(log, [(4, 0, Kind::Delete), (5, 0, Kind::Put)]);
}

/// All changes of a transaction share the main revision, and get ascending sub revisions.
#[test]
fn transaction_shares_a_revision() {
    let mut mvcc = Mvcc::new();
    put(&mut mvcc, b"b", b"old");
    let mut write = mvcc.begin();
    assert!(!write.changed());
    write.put(b"a", b"1", LeaseId(7));
    assert_eq!(write.get(b"a").map(|kv| kv.lease), Some(7));
    assert_eq!(write.count(&KeyRange::everything()), 2);
    assert_eq!(write.delete(b"b").map(|kv| kv.value), Some(Bytes::from_static(b"old")));
    assert_eq!(write.mvcc().count(&KeyRange::everything(), Revision(2)), 1);
    assert_eq!(write.range(&KeyRange::everything(), 0, Values::KeysOnly).len(), 1);
    assert_eq!(write.finish(), Revision(3));
    let events: Vec<_> = mvcc.events(Revision(3)).collect();
    assert_eq!(events.len(), 2);
    assert_eq!(mvcc.previous(&events[0]), None);
    let previous = mvcc.previous(&events[1]).expect("b was live at 2");
    assert_eq!(previous.value, Bytes::from_static(b"old"));
    let kv = events[1].kv();
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (0, 3, 0));
}

/// A revision fence advances the revision and compacts the history below it.
#[test]
fn fence_jumps() {
    let mut mvcc = Mvcc::new();
    put(&mut mvcc, b"a", b"1");
    put(&mut mvcc, b"a", b"2");
    mvcc.fence(Revision(1000), Revision(1000));
    while mvcc.compact_slice(10) {}
    mvcc.check();
    assert_eq!(mvcc.revision(), Revision(1000));
    assert_eq!(mvcc.check_revision(3), Err(Reason::Compacted));
    assert_eq!(mvcc.get(b"a", Revision(1000)).map(|kv| kv.version), Some(2));
    assert_eq!(put(&mut mvcc, b"a", b"3"), Revision(1001));
}

/// As in etcd, a store that was never compacted accepts a compaction at revision 0. From then on
/// `hash_kv(0)` returns that compaction's cached hash instead of the current one. `hash_now` must
/// still reflect the contents, because it is used to compare stores across a restart.
#[test]
fn a_compaction_at_revision_0_does_not_hide_what_is_stored() {
    let mut mvcc = Mvcc::new();
    let empty = mvcc.hash_now();
    assert_eq!(Ok(empty), mvcc.hash_kv(0));
    mvcc.compact(Revision(0)).expect("nothing was compacted before");
    while mvcc.compact_slice(1) {}
    put(&mut mvcc, b"a", b"1");
    assert_eq!(mvcc.hash_kv(0).map(|hash| (hash.hash, hash.hash_revision)), Ok((empty.hash, 0)));
    assert_eq!(Ok(mvcc.hash_now()), mvcc.hash_kv(2));
    assert_ne!(mvcc.hash_now().hash, empty.hash);
}

/// An export that starts before removal has finished must skip the compacted versions. It must do
/// so in bounded steps, or a million versions would stall the shard.
#[test]
fn export_skips_compacted_versions_in_bounded_steps() {
    let mut mvcc = Mvcc::new();
    for _ in 0..5 * EXPORT_SCAN_VERSIONS_MAX {
        put(&mut mvcc, b"hot", b"1");
    }
    let last = mvcc.revision();
    mvcc.compact(last).expect("the newest revision");
    let mut cursor = ExportCursor::new(&mvcc, ExportForm::Patched);
    let mut importer = Importer::new();
    let mut chunks = 0;
    while let Some(chunk) = mvcc.export(&mut cursor, usize::MAX) {
        importer.feed(&chunk).expect("our own chunk");
        chunks += 1;
    }
    assert_eq!(chunks, 5);
    let copy = importer.finish().expect("the last chunk was fed");
    assert_eq!(copy.get(b"hot", last), mvcc.get(b"hot", last));
}

/// Exporting in small chunks and importing them reproduces the store.
#[test]
fn export_round_trip() {
    let mut mvcc = Mvcc::new();
    for round in 0..5u8 {
        put(&mut mvcc, &[b'k', round % 3], &[round; 9]);
    }
    delete(&mut mvcc, b"k\0");
    mvcc.compact(Revision(4)).expect("revision 4 exists");
    let mut cursor = ExportCursor::new(&mvcc, ExportForm::Patched);
    let mut importer = Importer::new();
    while let Some(chunk) = mvcc.export(&mut cursor, 80) {
        importer.feed(&chunk).expect("our own chunk");
    }
    let copy = importer.finish().expect("the last chunk was fed");
    copy.check();
    assert_eq!(copy.hash_kv(0), mvcc.hash_kv(0));
    assert_eq!(copy.revision(), mvcc.revision());
    assert_eq!(copy.get(b"k\x01", Revision(6)), mvcc.get(b"k\x01", Revision(6)));
}
