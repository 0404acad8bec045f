//! Property tests against the reference model. After each random step, all invariants are checked,
//! and reads, counts and events at a random revision are compared. Hashes are compared at the end.

use std::ops::ControlFlow;

use bytes::Bytes;
use proptest::prelude::*;

use super::super::model::Model;
use super::super::samples::{noise, variant};
use super::super::*;
use super::count_in_steps;
use crate::mvcc::rebase;
use crate::{LeaseId, Revision};

#[derive(Clone, Debug)]
enum Change {
    Put(Vec<u8>, Vec<u8>, i64),
    Delete(Vec<u8>),
    DeleteRange(KeyRange),
}

#[derive(Clone, Debug)]
enum Step {
    Txn(Vec<Change>),
    /// Compacts at this fraction (n/255) of the uncompacted revisions. The compaction may fail.
    Compact(u8),
    Slice(usize),
    Pause(bool),
    Fence(u8, u8),
    /// Replaces the store with an export and import of itself, in chunks of this size.
    Reload(usize, ExportForm),
    Defragment,
    /// Runs this many steps of a rebase, which begins if none is in progress.
    Rebase(usize),
}

/// The reads to compare with the model after a step.
#[derive(Clone, Debug)]
struct Query {
    range: KeyRange,
    /// The revision to read at, as a fraction (n/255) of the uncompacted revisions.
    at: u8,
    limit: usize,
    key: Vec<u8>,
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![Just(0u8), Just(b'a'), Just(b'b'), Just(0xff)];
    let short = prop::collection::vec(byte.clone(), 1..5);
    let long = prop::collection::vec(byte.clone(), 0..4)
        .prop_map(|tail| [b"/registry/pods/default/".as_slice(), &tail].concat());
    let tied = prop::collection::vec(byte, 0..3)
        .prop_map(|tail| [b"/registry/pods/default/\0\0\0\0\0\0\0\0".as_slice(), &tail].concat());
    prop_oneof![4 => short, 4 => long, 1 => tied]
}

fn range() -> impl Strategy<Value = KeyRange> {
    (key(), prop_oneof![3 => Just(None), 6 => key().prop_map(Some)], any::<bool>()).prop_map(
        |(start, end, single)| {
            let start = Bytes::from(start);
            let end = match end {
                Some(end) => End::Before(Bytes::from(end)),
                None if single => End::Single,
                None => End::Unbounded,
            };
            KeyRange { start, end }
        },
    )
}

fn change() -> impl Strategy<Value = Change> {
    let similar = (0..2u64, any::<u64>()).prop_map(|(kind, seed)| variant(&noise(kind, 400), seed));
    let value = prop_oneof![prop::collection::vec(any::<u8>(), 0..20), similar];
    prop_oneof![
        8 => (key(), value, 0..3i64).prop_map(|(key, value, lease)| Change::Put(key, value, lease)),
        3 => key().prop_map(Change::Delete),
        1 => range().prop_map(Change::DeleteRange),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => prop::collection::vec(change(), 1..8).prop_map(Step::Txn),
        3 => any::<u8>().prop_map(Step::Compact),
        6 => (1..40usize).prop_map(Step::Slice),
        1 => any::<bool>().prop_map(Step::Pause),
        1 => (any::<u8>(), any::<u8>()).prop_map(|(ahead, back)| Step::Fence(ahead, back)),
        2 => (1..600usize, prop_oneof![Just(ExportForm::Patched), Just(ExportForm::Whole)])
            .prop_map(|(bytes, form)| Step::Reload(bytes, form)),
        1 => Just(Step::Defragment),
        6 => (1..60usize).prop_map(Step::Rebase),
    ]
}

fn query() -> impl Strategy<Value = Query> {
    (range(), any::<u8>(), 0..6usize, key()).prop_map(|(range, at, limit, key)| Query {
        range,
        at,
        limit,
        key,
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 40,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn behaves_as_the_model(steps in prop::collection::vec((step(), query()), 1..60)) {
        let mut mvcc = Mvcc::new();
        let mut model = Model::new();
        for (step, query) in steps {
            run_step(&mut mvcc, &mut model, step);
            mvcc.check();
            compare(&mvcc, &model, &query);
        }
        mvcc.pause_removal(false);
        while mvcc.compact_slice(7) {
            mvcc.check();
        }
        mvcc.check();
        compare_stored(&mvcc, &model);
        compare_hashes(&mvcc, &model);
    }

    /// A hurried pass may begin in any stage of another. It leaves the same records, and frees the
    /// bytes that were counted as history.
    #[test]
    fn hurried_removal_behaves_as_the_model(
        steps in prop::collection::vec((step(), any::<bool>()), 1..60),
    ) {
        let (mut mvcc, mut model) = (Mvcc::new(), Model::new());
        for (step, hurries) in steps {
            run_step(&mut mvcc, &mut model, step);
            if hurries {
                mvcc.hurry_removal();
            }
            mvcc.check();
        }
        mvcc.pause_removal(false);
        while mvcc.compact_slice(7) {}
        compare_stored(&mvcc, &model);
        assert_eq!((mvcc.removable_bytes(), mvcc.is_removal_hurried()), (0, false));
        // Tombstones count as history from the next revision on.
        let mut write = mvcc.begin();
        write.put(b"last", b"", crate::LeaseId(0));
        write.finish();
        let (size, history) = (mvcc.size_bytes(), mvcc.history_bytes());
        mvcc.compact(mvcc.revision()).expect("a new revision");
        while mvcc.compact_slice(7) {}
        assert!(size - mvcc.size_bytes() <= history);
        assert_eq!(mvcc.history_bytes(), 0);
    }

    /// Importing corrupt bytes yields an error or a consistent store, never a panic.
    #[test]
    fn garbage_never_panics(
        changes in prop::collection::vec(change(), 1..20),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in any::<prop::sample::Index>(),
        cuts in any::<bool>(),
    ) {
        let mut mvcc = Mvcc::new();
        let mut model = Model::new();
        run_step(&mut mvcc, &mut model, Step::Txn(changes));
        let mut cursor = ExportCursor::new(&mvcc, ExportForm::Patched);
        let mut chunk = mvcc.export(&mut cursor, usize::MAX).expect("one chunk");
        for (index, byte) in damage {
            let index = index.index(chunk.len());
            chunk[index] = byte;
        }
        if cuts {
            chunk.truncate(cut.index(chunk.len()));
        }
        let mut importer = Importer::new();
        if importer.feed(&chunk).is_ok()
            && let Ok(mvcc) = importer.finish()
        {
            mvcc.check();
        }
    }
}

fn run_step(mvcc: &mut Mvcc, model: &mut Model, step: Step) {
    match step {
        Step::Txn(changes) => txn(mvcc, model, changes),
        Step::Compact(fraction) => {
            let at = revision_at_fraction(model, fraction);
            assert_eq!(mvcc.compact(at), model.compact(at));
        }
        Step::Slice(steps) => {
            mvcc.compact_slice(steps);
        }
        Step::Pause(paused) => mvcc.pause_removal(paused),
        Step::Fence(ahead, back) => {
            let revision = Revision(model.revision.0 + (i64::from(ahead) << (ahead % 40)));
            let compacted = Revision((revision.0 - i64::from(back)).max(model.compacted.0));
            mvcc.fence(revision, compacted);
            model.fence(revision, compacted);
        }
        Step::Defragment => rebase::begin_defragment(mvcc),
        Step::Rebase(steps) => {
            rebase::begin(mvcc, rebase::Seeds::All);
            (0..steps).for_each(|_| _ = rebase::step(mvcc));
        }
        Step::Reload(max_bytes, form) => {
            *mvcc = reload(mvcc, max_bytes, form);
            model.compaction_hashes.clear();
        }
    }
}

fn txn(mvcc: &mut Mvcc, model: &mut Model, changes: Vec<Change>) {
    let before = mvcc.revision();
    let mut write = mvcc.begin();
    for change in changes {
        match change {
            Change::Put(key, value, lease) => {
                let lease = LeaseId(lease);
                let (before, after) = (write.get(&key), model.put(&key, &value, lease));
                let lease_before = write.put(&key, &value, lease);
                assert_eq!(lease_before, after.as_ref().map(|kv| LeaseId(kv.lease)));
                assert_eq!(before, after);
            }
            Change::Delete(key) => assert_eq!(write.delete(&key), model.delete(&key)),
            Change::DeleteRange(range) => {
                let found = write.range(&range, 0, Values::Full);
                assert_eq!(found, model.range(&range, model.revision.next()));
                for kv in found {
                    assert_eq!(write.delete(&kv.key).as_ref(), Some(&kv));
                    assert_eq!(model.delete(&kv.key).as_ref(), Some(&kv));
                }
            }
        }
        let now = model.state(write.revision()).len() as u64;
        assert_eq!(write.count(&KeyRange::everything()), now);
        let then = model.state(before).len() as u64;
        assert_eq!(write.mvcc().count(&KeyRange::everything(), before), then);
        assert_eq!(count_in_steps(write.mvcc(), &KeyRange::everything(), before, 5).0, then);
    }
    assert_eq!(write.finish(), model.finish());
}

fn reload(mvcc: &mut Mvcc, max_bytes: usize, form: ExportForm) -> Mvcc {
    mvcc.pause_removal(true);
    let mut cursor = ExportCursor::new(mvcc, form);
    let mut importer = Importer::new();
    while let Some(chunk) = mvcc.export(&mut cursor, max_bytes) {
        importer.feed(&chunk).expect("a chunk we wrote");
    }
    importer.finish().expect("the last chunk was fed")
}

/// Maps `fraction` (n/255) to a revision between the oldest readable one and three in the future.
fn revision_at_fraction(model: &Model, fraction: u8) -> Revision {
    let lowest = model.compacted.0.max(1);
    Revision(lowest + (model.revision.0 + 3 - lowest) * i64::from(fraction) / 255)
}

fn compare(mvcc: &Mvcc, model: &Model, query: &Query) {
    assert_eq!(mvcc.revision(), model.revision);
    assert_eq!(mvcc.compacted(), model.compacted);
    let at = revision_at_fraction(model, query.at).min(model.revision);
    let want = model.range(&query.range, at);
    assert_eq!(mvcc.count(&query.range, at), want.len() as u64, "count at {at}");
    assert_eq!(count_in_steps(mvcc, &query.range, at, query.limit).0, want.len() as u64);
    let cut = if query.limit == 0 { want.len() } else { want.len().min(query.limit) };
    assert_eq!(mvcc.range(&query.range, at, query.limit, Values::Full), want[..cut]);
    assert_eq!(mvcc.get(&query.key, at).as_ref(), model.state(at).get(query.key.as_slice()));
    let now = model.state(model.revision).len() as u64;
    assert_eq!(mvcc.keys_count(), now);
    assert_eq!(mvcc.count(&KeyRange::everything(), model.revision), now);
    compare_pages(mvcc, &query.range, at, &want);
    compare_events(mvcc, model, at.next());
    let indexed = RangeEvents::find(mvcc, &query.range, at, &mut 1_000_000).expect("few keys");
    let scanned = mvcc.events(at).filter(|event| query.range.contains(event.key));
    let revision = |event: EventRef<'_>| (event.main, event.sub);
    assert_eq!(Vec::from_iter(indexed.map(revision)), Vec::from_iter(scanned.map(revision)));
}

/// Checks that reading in pages of three keys returns the same keys as one read.
fn compare_pages(
    mvcc: &Mvcc,
    range: &KeyRange,
    at: Revision,
    want: &[ringbolt_proto::mvccpb::KeyValue],
) {
    let mut rest = range.clone();
    let mut got = Vec::new();
    loop {
        let mut page = 0;
        mvcc.visit(&rest, at, &mut |version| {
            page += 1;
            got.push(version.to_kv(Values::Full));
            if page == 3 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if page < 3 || range.end == End::Single {
            break;
        }
        let last = got.last().expect("a page of three");
        rest.start = [last.key.as_ref(), b"\0"].concat().into();
    }
    assert_eq!(got, want);
}

fn compare_events(mvcc: &Mvcc, model: &Model, from: Revision) {
    let want = model.log.iter().filter(|change| change.main() >= from);
    let mut events = mvcc.events(from);
    for change in want {
        let event = events.next().expect("as many events as the model has");
        assert_eq!((event.sub, event.kind), (change.sub.into(), change.kind));
        assert_eq!(event.kv(), change.kv);
        let before = model.state(Revision(event.main.0 - 1));
        let previous = before.get(event.key).filter(|_| !event.is_creation());
        assert_eq!(mvcc.previous(&event).as_ref(), previous);
    }
    assert!(events.next().is_none());
}

fn compare_stored(mvcc: &Mvcc, model: &Model) {
    let stored = model.stored();
    let mut events = mvcc.events(Revision(0));
    for change in stored {
        let event = events.next().expect("as many records as the model has");
        assert_eq!((event.sub, event.kind), (change.sub.into(), change.kind));
        assert_eq!(event.kv(), change.kv);
    }
    assert!(events.next().is_none(), "a record that should be gone");
}

fn compare_hashes(mvcc: &Mvcc, model: &Model) {
    let lowest = (model.compacted.0 - 2).max(-3);
    let prefetched = (lowest..=lowest + 40).chain(model.revision.0 - 20..=model.revision.0 + 2);
    for revision in prefetched.chain(model.compaction_hashes.iter().map(|hash| hash.hash_revision))
    {
        let want = model.hash_kv(revision);
        assert_eq!(mvcc.hash_kv(revision), want, "hash at {revision}");
        let Ok(mut walk) = mvcc.hash_walk(revision) else { continue };
        let hash = loop {
            if let Some(hash) = mvcc.hash_step(&mut walk, 3).transpose() {
                break hash;
            }
        };
        assert_eq!(hash, want, "hash in steps at {revision}");
    }
}
