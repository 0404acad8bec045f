//! Tests the hub against a plain list of events. For any order of writes, compactions and pulls, a
//! watcher must get exactly the events that match its spec and start revision, in whole revisions.

mod batches;
mod steps;

use std::ops::ControlFlow;
use std::rc::Rc;

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;
use ringbolt_proto::etcdserverpb::WatchResponse;
use ringbolt_proto::mvccpb::Event;

use super::{Batch, DirtyQueue, EventsSize, Hub, Pull, Spec, StreamedEvents, WatcherKey};
use crate::limits::{
    WATCH_HISTORY_SCAN_MAX, WATCH_NARROW_WATCHERS_MAX, WATCH_RANGE_SCAN_KEYS_MAX,
    WATCH_RING_BATCHES_MAX, WATCH_RING_BYTES_MAX, WATCH_RINGS_BYTES_MAX,
};
use crate::mvcc::{KeyRange, Kind, Mvcc};
use crate::types::{LeaseId, Revision};

fn spec(start: &str, queue: &str) -> Spec {
    let range = KeyRange::from_wire(
        &Bytes::copy_from_slice(start.as_bytes()),
        &Bytes::copy_from_slice(queue.as_bytes()),
    );
    Spec { range, no_put: false, no_delete: false, prev_kv: false }
}

fn put(mvcc: &mut Mvcc, keys: &[&str], value: &str) {
    let mut write = mvcc.begin();
    for key in keys {
        write.put(key.as_bytes(), value.as_bytes(), LeaseId(0));
    }
    write.finish();
}

fn decode(batch: &Batch) -> Vec<Event> {
    let header = WatchResponse { watch_id: 5, ..WatchResponse::default() };
    let mut whole = header.encode_to_vec();
    batch.parts(0..batch.count()).for_each(|part| whole.extend_from_slice(&part));
    assert_eq!(whole.len(), header.encoded_len() + batch.size());
    let response = WatchResponse::decode(&whole[..]).expect("a response parses");
    assert_eq!(response.watch_id, 5);
    assert_eq!(response.events.len(), batch.count());
    response.events
}

/// Decodes the result of a pull, encoded or streamed, into its header revision and events.
fn events(pulled: Pull, mvcc: &Mvcc) -> Option<(Revision, Vec<Event>)> {
    match pulled {
        Pull::Events { header, batch, .. } => Some((header, decode(&batch))),
        Pull::Streamed { header, mut events, size } => {
            let events: Vec<Event> = std::iter::from_fn(|| events.next(mvcc)).collect();
            let response = WatchResponse { events, ..WatchResponse::default() };
            let measured =
                EventsSize { events: response.events.len(), bytes: response.encoded_len() };
            assert!(size.is_none_or(|size| size == measured));
            (measured.events > 0).then_some((header, response.events))
        }
        Pull::Nothing => None,
        Pull::Compacted(revision) => panic!("compacted at {revision}"),
    }
}

fn drain(
    hub: &mut Hub,
    mvcc: &Mvcc,
    queue: &DirtyQueue,
) -> Vec<(WatcherKey, Revision, Vec<Event>)> {
    let mut got = Vec::new();
    while let Some(key) = queue.next_dirty() {
        let pulled = hub.pull(key, mvcc, 1 << 20);
        let shared = match &pulled {
            Pull::Events { header, batch, position: Some(position), .. } => {
                Some((*header, batch.clone(), *position))
            }
            _ => None,
        };
        got.extend(events(pulled, mvcc).map(|(header, events)| (key, header, events)));
        while let Some((header, batch, position)) = &shared
            && let Some((key, _)) = hub.pull_same_position(queue, *position, batch)
        {
            got.push((key, *header, decode(batch)));
        }
        hub.check();
    }
    got
}

/// Drains the queue and returns the revision of each event.
fn revisions(hub: &mut Hub, mvcc: &Mvcc, queue: &DirtyQueue) -> Vec<i64> {
    let events = drain(hub, mvcc, queue).into_iter().flat_map(|(_, _, events)| events);
    events.map(|event| event.kv.expect("an event has a key").mod_revision).collect()
}

/// The events of one revision arrive in one batch, with that revision in the header. Changes to
/// other keys do not wake a watcher.
#[test]
fn live_events_come_once_and_whole() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    let prefix = hub.create(&queue, 0, spec("a/", "a0"), None);
    let exact = hub.create(&queue, 0, spec("a/2", ""), None);
    put(&mut mvcc, &["a/1", "a/2", "b"], "v");
    hub.publish(&mvcc);
    let got = drain(&mut hub, &mvcc, &queue);
    assert_eq!(got.len(), 2);
    assert_eq!((got[0].0, got[0].1, got[0].2.len()), (prefix, Revision(2), 2));
    assert_eq!((got[1].0, got[1].1, got[1].2.len()), (exact, Revision(2), 1));
    put(&mut mvcc, &["b"], "v");
    hub.publish(&mvcc);
    assert!(!queue.has_dirty());
    assert!(hub.is_synced(prefix) && hub.is_synced(exact));
}

/// A progress notification promises that no event is outstanding. Periodic progress skips watchers
/// that got events since the last round, and a progress request gets no response while any watcher
/// of the stream is behind.
#[test]
fn progress_is_reported_only_for_synced_watchers() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    assert_eq!(hub.requested_progress([].into_iter()), None);
    let quiet = hub.create(&queue, 0, spec("q", ""), None);
    let busy = hub.create(&queue, 1, spec("k", ""), None);
    let both = || [quiet, busy].into_iter();
    put(&mut mvcc, &["k"], "v");
    hub.publish(&mvcc);
    let now = Some(Revision(2));
    assert_eq!((hub.periodic_progress(quiet), hub.periodic_progress(busy)), (now, None));
    assert_eq!(hub.requested_progress(both()), None);
    drain(&mut hub, &mvcc, &queue);
    assert_eq!(hub.requested_progress(both()), now);
    assert_eq!(hub.periodic_progress(busy), None, "events said as much");
    assert_eq!(hub.periodic_progress(busy), now);
    hub.cancel(busy);
    assert_eq!(hub.periodic_progress(busy), None);
}

/// A watcher with a future start revision gets no events, and is not synced, until that revision.
#[test]
fn a_future_start_waits() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    let key = hub.create(&queue, 0, spec("k", ""), Some(Revision(4)));
    for round in 0..4 {
        assert_eq!(hub.is_synced(key), round >= 3, "after revision {}", mvcc.revision());
        put(&mut mvcc, &["k"], "v");
        hub.publish(&mvcc);
        let got = drain(&mut hub, &mvcc, &queue);
        assert_eq!(got.len(), usize::from(round >= 2), "revision {}", mvcc.revision());
    }
}

/// WH5: a watcher whose next revision is compacted gets `Compacted` with the compacted revision.
#[test]
fn a_watcher_behind_a_compaction_gets_compacted() {
    let mut mvcc = Mvcc::new();
    for _ in 0..5 {
        put(&mut mvcc, &["k"], "v");
    }
    mvcc.compact(Revision(4)).expect("4 of 6 can be compacted");
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    let at = hub.create(&queue, 0, spec("k", ""), Some(Revision(4)));
    let below = hub.create(&queue, 0, spec("k", ""), Some(Revision(3)));
    assert_eq!(queue.next_dirty(), Some(at));
    let Pull::Events { batch, .. } = hub.pull(at, &mvcc, 1 << 20) else { panic!("no events") };
    assert_eq!(batch.count(), 3);
    assert_eq!(queue.next_dirty(), Some(below));
    assert_eq!(hub.pull(below, &mvcc, 1 << 20), Pull::Compacted(Revision(4)));
    hub.cancel(below);
    assert_eq!(hub.watchers_count(), 1);
}

/// A compaction passes an idle watcher's position, and then the ring drops an event before the
/// watcher pulls. The compaction removed none of its events, so it gets both from history.
#[test]
fn a_quiet_watcher_is_not_compacted_away() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    hub.create(&queue, 0, spec("k", ""), None);
    for _ in 0..5 {
        put(&mut mvcc, &["x"], "v");
    }
    mvcc.compact(mvcc.revision()).expect("the present can be compacted");
    let large = "v".repeat(WATCH_RINGS_BYTES_MAX / 12);
    put(&mut mvcc, &["k"], &large);
    put(&mut mvcc, &["k"], &large);
    hub.publish(&mvcc);
    assert_eq!(revisions(&mut hub, &mvcc, &queue), [7, 8]);
}

/// A watcher's last few unread events stay in the ring even above the ring's quota, so they survive
/// a compaction at the current revision.
#[test]
fn a_slightly_slow_watcher_is_not_compacted_away() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    hub.create(&queue, 0, spec("k", ""), None);
    let large = "v".repeat(WATCH_RING_BYTES_MAX * 2 / 3);
    for _ in 0..3 {
        put(&mut mvcc, &["k"], &large);
        hub.publish(&mvcc);
    }
    mvcc.compact(mvcc.revision()).expect("the present can be compacted");
    assert_eq!(revisions(&mut hub, &mvcc, &queue), [2, 3, 4]);
}

/// After a client reconnects, its watchers resume at old revisions. A watcher of a quiet range must
/// catch up without scanning the changes to all other keys.
#[test]
fn a_quiet_range_skips_unrelated_history() {
    let mut mvcc = Mvcc::new();
    for number in 0..5000 {
        put(&mut mvcc, &[&format!("many/{number}")], "v");
    }
    let start = mvcc.revision().next();
    for number in 0..10 * WATCH_HISTORY_SCAN_MAX {
        put(&mut mvcc, &["busy"], "v");
        if number == 1000 || number == 3001 {
            put(&mut mvcc, &["quiet/a"], "v");
        }
    }
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    let ranges = [(("quiet/", "quiet0"), 2), (("other", ""), 0), (("many/", "many0"), 0)];
    for (range, expected) in ranges {
        let key = hub.create(&queue, 0, spec(range.0, range.1), Some(start));
        let (mut pulls, mut events) = (0, 0);
        while let Some(dirty) = queue.next_dirty() {
            pulls += 1;
            let pulled = self::events(hub.pull(dirty, &mvcc, 1 << 20), &mvcc);
            events += pulled.map_or(0, |(_, events)| events.len());
        }
        assert_eq!(events, expected);
        assert!(pulls <= 3, "{range:?}: {pulls} pulls");
        assert!(hub.is_synced(key));
    }
}

/// When the rings are over budget, the rings of stalled watchers are cut to their quota. A slightly
/// slow watcher in another group keeps its unread events.
#[test]
fn stalled_watchers_do_not_evict_other_groups() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let (silent, slow) = (Rc::new(DirtyQueue::default()), Rc::new(DirtyQueue::default()));
    let large = "v".repeat(60_000);
    for number in 0..12 {
        let key = format!("silent{number}");
        hub.create(&silent, number, spec(&key, ""), None);
        for _ in 0..70 {
            put(&mut mvcc, &[&key], &large);
            hub.publish(&mvcc);
            hub.check();
        }
    }
    hub.create(&slow, 0, spec("k", ""), None);
    for _ in 0..3 {
        put(&mut mvcc, &["k"], &large);
        hub.publish(&mvcc);
    }
    mvcc.compact(mvcc.revision()).expect("the present can be compacted");
    let events = drain(&mut hub, &mvcc, &slow).into_iter().map(|(_, _, events)| events.len());
    assert_eq!(events.sum::<usize>(), 3);
}

/// A stream with a slow client may cancel a compacted watcher late. Until then the watcher's key
/// must not be reused, or the late cancel would remove another watcher.
#[test]
fn a_compacted_watchers_key_is_not_reused_before_cancel() {
    let mut mvcc = Mvcc::new();
    for _ in 0..5 {
        put(&mut mvcc, &["k"], "v");
    }
    mvcc.compact(Revision(4)).expect("4 of 6 can be compacted");
    let mut hub = Hub::new(mvcc.revision(), 0);
    let (slow, other) = (Rc::new(DirtyQueue::default()), Rc::new(DirtyQueue::default()));
    let below = hub.create(&slow, 0, spec("k", ""), Some(Revision(3)));
    assert_eq!(slow.next_dirty(), Some(below));
    assert_eq!(hub.pull(below, &mvcc, 1 << 20), Pull::Compacted(Revision(4)));
    let fresh = hub.create(&other, 0, spec("k", ""), None);
    assert_ne!(fresh, below);
    hub.cancel(below);
    put(&mut mvcc, &["k"], "v");
    hub.publish(&mvcc);
    assert_eq!(drain(&mut hub, &mvcc, &other).len(), 1);
}

/// A range delete of 100 000 keys is one revision. Building its batch must copy each event once,
/// not once per later event.
#[test]
fn a_revision_of_many_events_is_concatenated_once() {
    const KEYS: usize = 100_000;
    let mut mvcc = Mvcc::new();
    let names: Vec<String> = (0..KEYS).map(|number| format!("k/{number:06}")).collect();
    put(&mut mvcc, &names.iter().map(String::as_str).collect::<Vec<_>>(), "v");
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    let key = hub.create(&queue, 0, spec("k/", "k0"), None);
    let mut write = mvcc.begin();
    for name in &names {
        write.delete(name.as_bytes());
    }
    write.finish();
    hub.publish(&mvcc);
    hub.check();
    let Pull::Events { batch, .. } = hub.pull(key, &mvcc, usize::MAX) else { panic!("no events") };
    assert_eq!(batch.count(), KEYS);
    let keys = decode(&batch).into_iter().map(|event| event.kv.expect("a key").key);
    assert!(keys.eq(names.iter().map(|name| name.as_bytes())));
}

/// When a client with many watchers of one range disconnects, each watcher is removed from its
/// group and its dirty queue without a linear search.
#[test]
fn cancelling_many_watchers_takes_linear_time() {
    const WATCHERS: usize = 50_000;
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    let keys: Vec<_> = (0..WATCHERS).map(|_| hub.create(&queue, 0, spec("k", ""), None)).collect();
    put(&mut mvcc, &["k"], "v");
    hub.publish(&mvcc);
    assert_eq!(hub.dirty_count(), WATCHERS);
    // Cancel half of the watchers while they are still queued, then pop one and cancel the others.
    let (early, late) = keys[..WATCHERS - 1].split_at(WATCHERS / 2);
    for key in early {
        hub.cancel(*key);
    }
    assert_eq!(queue.dirty_count(), WATCHERS - early.len());
    assert_eq!(queue.next_dirty(), late.first().copied());
    for key in late {
        hub.cancel(*key);
    }
    hub.check();
    assert_eq!((hub.watchers_count(), queue.dirty_count()), (1, 1));
}

/// A publish wakes only a limited number of watchers ahead of requests. A small group is still
/// woken at once beside a large one, and a queue stops being deferred once it has been served.
#[test]
fn only_a_wide_fan_out_is_deferred() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let [wide, narrow, ranges] = [(); 3].map(|()| Rc::new(DirtyQueue::default()));
    for number in 0..=WATCH_NARROW_WATCHERS_MAX {
        hub.create(&wide, 0, spec("k", ""), None);
        hub.create(&ranges, 0, spec("r", &format!("s{number}")), None);
    }
    hub.create(&wide, 0, spec("own", ""), None);
    hub.create(&narrow, 0, spec("k", "l"), None);
    put(&mut mvcc, &["k"], "v");
    hub.publish(&mvcc);
    assert_eq!((wide.is_wide(), narrow.is_wide()), (true, false));
    assert_eq!(revisions(&mut hub, &mvcc, &wide).len(), WATCH_NARROW_WATCHERS_MAX + 1);
    for key in ["own", "r"] {
        put(&mut mvcc, &[key], "v");
        hub.publish(&mvcc);
    }
    assert_eq!((wide.is_wide(), ranges.is_wide()), (false, true));
}

/// A ring must not keep even its newest batch beyond the budget. Otherwise many watchers of large
/// values could hold gigabytes that are not accounted anywhere.
#[test]
fn rings_keep_to_their_budget() {
    const VALUE: usize = 1 << 20;
    let large = "v".repeat(VALUE);
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let (quick, slow) = (Rc::new(DirtyQueue::default()), Rc::new(DirtyQueue::default()));
    for number in 0..40 {
        let key = format!("quick{number}");
        hub.create(&quick, 0, spec(&key, ""), None);
        put(&mut mvcc, &[&key], &large);
        hub.publish(&mvcc);
        assert_eq!(drain(&mut hub, &mvcc, &quick).len(), 1);
    }
    assert_eq!(hub.rings_bytes, 0, "every watcher has pulled");
    for number in 0..40 {
        let key = format!("slow{number}");
        hub.create(&slow, 0, spec(&key, ""), None);
        put(&mut mvcc, &[&key], &large);
        hub.publish(&mvcc);
    }
    assert!(hub.rings_bytes <= WATCH_RINGS_BYTES_MAX);
    assert_eq!(drain(&mut hub, &mvcc, &slow).len(), 40, "from history where a ring is empty");
}

fn measure(events: &StreamedEvents, mvcc: &Mvcc, bytes_max: usize) -> (EventsSize, bool) {
    let mut measure = events.measure();
    loop {
        if let ControlFlow::Break(has_more) = events.measure_step(&mut measure, mvcc, bytes_max) {
            return (measure.size, has_more);
        }
    }
}

/// A pull must not scan all events of a huge revision at once. Deleting a large prefix would then
/// stall the shard for seconds per watcher.
#[test]
fn a_revision_of_many_events_is_measured_in_steps() {
    let mut mvcc = Mvcc::new();
    let queue = Rc::new(DirtyQueue::default());
    let names: Vec<String> = (0..3 * WATCH_HISTORY_SCAN_MAX).map(|at| format!("k{at}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    put(&mut mvcc, &names, "v");
    // A range with these keys is too large for a lookup in the index.
    let many = Vec::from_iter((0..=WATCH_RANGE_SCAN_KEYS_MAX).map(|at| format!("m{at}")));
    put(&mut mvcc, &Vec::from_iter(many.iter().map(String::as_str).chain(["k"])), "v");
    let mut hub = Hub::new(mvcc.revision(), 0);
    let key = hub.create(&queue, 0, spec("k", "l"), Some(Revision(2)));
    assert_eq!(queue.next_dirty(), Some(key));
    let Pull::Streamed { header, events, .. } = hub.pull(key, &mvcc, 1000) else {
        panic!("the revision has more than 1000 bytes");
    };
    assert_eq!(header, Revision(2));
    let mut measured = events.measure();
    let step = events.measure_step(&mut measured, &mvcc, usize::MAX);
    assert_eq!(step, ControlFlow::Continue(()));
    assert_eq!(measured.size.events, WATCH_HISTORY_SCAN_MAX);
    assert_eq!(measure(&events, &mvcc, usize::MAX).0.events, names.len());
    assert_eq!(revisions(&mut hub, &mvcc, &queue), [3]);
    // The limit on events scanned per step also applies to a watcher that matches only one of the
    // revision's events, or none.
    for (range, wanted) in [(spec("k999", "n"), 1), (spec("j", "k1"), 1), (spec("kz", ""), 0)] {
        let key = hub.create(&queue, 0, range, Some(Revision(2)));
        assert_eq!(queue.next_dirty(), Some(key));
        match hub.pull(key, &mvcc, 1000) {
            Pull::Streamed { events, .. } => {
                assert_eq!(measure(&events, &mvcc, usize::MAX).0.events, wanted);
            }
            pulled => assert_eq!((pulled, wanted), (Pull::Nothing, 0)),
        }
        hub.cancel(key);
    }
}

/// A large revision is streamed from the store, in messages of the requested size. A copy per
/// stalled watcher could make one put take gigabytes. While the revision is pinned, later writes
/// and compactions do not change its events.
#[test]
fn a_large_revision_is_streamed_from_the_store() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    put(&mut mvcc, &["k/1", "k/2", "k/3"], "before");
    hub.publish(&mvcc);
    let with_prev = Spec { prev_kv: true, ..spec("k/", "k0") };
    let keys =
        [Some(Revision(2)), None].map(|start| hub.create(&queue, 0, with_prev.clone(), start));
    put(&mut mvcc, &["k/1", "k/2", "k/3"], &"v".repeat(1000));
    hub.publish(&mvcc);
    let small = events(hub.pull(keys[0], &mvcc, 2000), &mvcc).expect("it comes first, alone");
    assert_eq!((small.0, small.1.len()), (Revision(2), 3));
    let pulled = keys.map(|key| hub.pull(key, &mvcc, 2000));
    mvcc.set_pinned(crate::mvcc::Pinned::read(Some(Revision(2))));
    put(&mut mvcc, &["k/1"], "after");
    mvcc.compact(Revision(4)).expect("the present can be compacted");
    while mvcc.compact_slice(100) {}
    for one in pulled {
        let Pull::Streamed { header, mut events, size } = one else {
            panic!("3000 bytes are many")
        };
        let (whole, has_more) = measure(&events, &mvcc, usize::MAX);
        assert!(!has_more && size.is_none_or(|size| size == whole));
        assert_eq!((header, events.pin_revision(), whole.events), (Revision(3), Revision(2), 3));
        for left in (1..=3).rev() {
            let (first, has_more) = measure(&events, &mvcc, whole.bytes / 2);
            assert_eq!((first.events, has_more), (1, left > 1));
            let event = events.next(&mvcc).expect("one more");
            assert_eq!(event.prev_kv.map(|kv| kv.value), Some("before".into()));
        }
        assert_eq!(events.next(&mvcc), None);
    }
}

/// The budget must be enforced during a publish, not only after it. Otherwise thousands of
/// overlapping ranges would each copy all large events of one transaction.
#[test]
fn a_revision_of_large_events_keeps_rings_to_their_budget() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    for number in 0..200 {
        hub.create(&queue, number, spec("a", &format!("b{number:03}")), None);
    }
    put(&mut mvcc, &["a1", "a2", "a3"], &"v".repeat(WATCH_RINGS_BYTES_MAX / 40));
    hub.publish(&mvcc);
    hub.check();
    assert!(hub.rings_bytes_peak < 3 * WATCH_RINGS_BYTES_MAX, "{}", hub.rings_bytes_peak);
    let got = drain(&mut hub, &mvcc, &queue);
    assert_eq!(got.len(), 200, "from history where there is no ring");
    assert!(got.iter().all(|(_, _, events)| events.len() == 3));
}

/// When its ring overflows, a watcher reads the revision log and returns to the ring with no gap.
#[test]
fn an_overflowing_ring_loses_nothing() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    hub.create(&queue, 0, spec("k", ""), None);
    for _ in 0..5000 {
        put(&mut mvcc, &["k"], "v");
        hub.publish(&mvcc);
    }
    hub.check();
    assert_eq!(revisions(&mut hub, &mvcc, &queue), (2..=5001).collect::<Vec<i64>>());
}

/// Writes `k` more times than a ring has batches.
fn overflow(mvcc: &mut Mvcc, hub: &mut Hub) {
    for _ in 0..2 * WATCH_RING_BATCHES_MAX {
        put(mvcc, &["k"], "v");
        hub.publish(mvcc);
    }
}

/// A compaction between two of a slow watcher's events removes nothing that it has yet to read. The
/// watcher must not get `Compacted`, which would force its client to list again.
#[test]
fn a_slow_watcher_survives_compaction_between_its_events() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    let key = hub.create(&queue, 0, spec("k", ""), None);
    for name in ["k", "other", "other", "other", "k"] {
        put(&mut mvcc, &[name], "v");
        hub.publish(&mvcc);
    }
    assert_eq!(queue.next_dirty(), Some(key));
    let first = events(hub.pull(key, &mvcc, 1), &mvcc).expect("the first event");
    assert_eq!((first.0, first.1.len()), (Revision(2), 1));
    mvcc.compact(Revision(5)).expect("5 of 6 can be compacted");
    // Push the unread event out of the ring.
    overflow(&mut mvcc, &mut hub);
    let last = mvcc.revision().0;
    assert_eq!(revisions(&mut hub, &mvcc, &queue), (6..=last).collect::<Vec<i64>>());
}

/// A watcher that is still reading history survives a compaction that covers only other keys.
#[test]
fn an_unsynced_watcher_survives_compaction_of_unrelated_changes() {
    let mut mvcc = Mvcc::new();
    let names = ["k", "other", "other", "k", "other", "other"];
    names.iter().for_each(|name| put(&mut mvcc, &[name], "v"));
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    let key = hub.create(&queue, 0, spec("k", ""), Some(Revision(2)));
    for (at, compacted) in [(2, 4), (5, 7)] {
        assert_eq!(queue.next_dirty(), Some(key));
        let (_, got) = events(hub.pull(key, &mvcc, 1), &mvcc).expect("an event");
        assert_eq!(got[0].kv.as_ref().map(|kv| kv.mod_revision), Some(at));
        mvcc.compact(Revision(compacted)).expect("that far can be compacted");
    }
    // The watcher has no unread event. Overflow the ring before it pulls again.
    overflow(&mut mvcc, &mut hub);
    let last = mvcc.revision().0;
    assert_eq!(revisions(&mut hub, &mvcc, &queue), (8..=last).collect::<Vec<i64>>());
}

/// The budget must count the overhead of each batch, not only the event bytes. Otherwise many
/// groups with tiny events would hold several times the budget.
#[test]
fn rings_of_tiny_events_keep_to_their_budget() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 0);
    let queue = Rc::new(DirtyQueue::default());
    for number in 0..1000 {
        hub.create(&queue, 0, spec("a", &format!("b{number}")), None);
    }
    for _ in 0..WATCH_RING_BATCHES_MAX {
        put(&mut mvcc, &["a"], "");
        hub.publish(&mvcc);
    }
    hub.check();
    let batches: usize = hub.groups.iter().map(|(_, group)| group.ring.len()).sum();
    assert!(batches * size_of::<Batch>() <= WATCH_RINGS_BYTES_MAX, "{batches} batches");
}

#[derive(Clone, Debug)]
enum Step {
    Put(Vec<u8>),
    Delete(u8),
    Create { shape: u8, start: u8, filter: u8, prev_kv: bool },
    Publish(usize),
    SkipMatching,
    Pull(u8),
    Cancel(u8),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => prop::collection::vec(0u8..6, 1..4).prop_map(Step::Put),
        2 => (0u8..6).prop_map(Step::Delete),
        2 => (0u8..5, 0u8..40, 0u8..3, any::<bool>()).prop_map(|(shape, start, filter, prev_kv)| {
            Step::Create { shape, start, filter, prev_kv }
        }),
        8 => prop_oneof![1usize..80, Just(usize::MAX)].prop_map(Step::Publish),
        1 => Just(Step::SkipMatching),
        4 => (0u8..4).prop_map(Step::Pull),
        1 => any::<u8>().prop_map(Step::Cancel),
    ];
    prop::collection::vec(step, 1..120)
}

fn key_name(number: u8) -> String {
    format!("k/{number}")
}

struct Expected {
    key: WatcherKey,
    spec: Spec,
    from: Revision,
    got: Vec<Event>,
    /// The header revision of the last response.
    header: i64,
}

impl Expected {
    /// All events that this watcher should have received by now.
    fn all(&self, mvcc: &Mvcc) -> Vec<Event> {
        mvcc.events(self.from)
            .filter(|event| self.spec.range.contains(event.key))
            .filter(|event| match event.kind {
                Kind::Put => !self.spec.no_put,
                Kind::Delete => !self.spec.no_delete,
            })
            .map(|event| Event {
                r#type: i32::from(event.kind == Kind::Delete),
                kv: Some(event.kv()),
                prev_kv: if self.spec.prev_kv { mvcc.previous(&event) } else { None },
            })
            .collect()
    }
}

/// Pulls once for the next dirty watcher. Checks that no header revision gets ahead of unsent
/// events, because a client that resumed after that header would miss them.
fn pull_one(hub: &mut Hub, mvcc: &Mvcc, queue: &DirtyQueue, watchers: &mut [Expected]) -> bool {
    let Some(key) = queue.next_dirty() else { return false };
    if let Some((header, events)) = events(hub.pull(key, mvcc, 64), mvcc) {
        let watcher = watchers.iter_mut().find(|watcher| watcher.key == key);
        let watcher = watcher.expect("only live watchers are pulled");
        for event in &events {
            let revision = event.kv.as_ref().expect("an event has a key").mod_revision;
            assert!(revision > watcher.header && revision <= header.0, "{revision}, {header:?}");
        }
        watcher.header = header.0;
        watcher.got.extend(events);
    }
    hub.check();
    true
}

fn create(hub: &mut Hub, queue: &Rc<DirtyQueue>, step: &Step) -> Option<Expected> {
    let Step::Create { shape, start, filter, prev_kv } = step else { return None };
    let (from, to) =
        [("k/1", ""), ("k/", "k0"), ("k/2", "k/5"), ("\0", "\0"), ("k/3", "\0")][*shape as usize];
    let spec =
        Spec { no_put: *filter == 1, no_delete: *filter == 2, prev_kv: *prev_kv, ..spec(from, to) };
    let start = (*start > 0).then_some(Revision(i64::from(*start)));
    let from = start.unwrap_or_else(|| hub.applied().next());
    Some(Expected {
        key: hub.create(queue, 0, spec.clone(), start),
        spec,
        from,
        got: Vec::new(),
        header: 0,
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    /// WH1 to WH4 under any mix of writes, creates, publishes, pulls and cancels.
    #[test]
    fn watchers_get_exactly_their_events(steps in steps()) {
        let mut mvcc = Mvcc::new();
        let mut hub = Hub::new(mvcc.revision(), 0);
        let queue = Rc::new(DirtyQueue::default());
        let mut watchers: Vec<Expected> = Vec::new();
        for step in steps {
            match &step {
                Step::Put(keys) => {
                    let names: Vec<String> = keys.iter().map(|key| key_name(*key)).collect();
                    let names: Vec<&str> = names.iter().map(String::as_str).collect();
                    put(&mut mvcc, &names, "v");
                    hub.publish_step(&mvcc, 30);
                }
                Step::Delete(key) => {
                    let mut write = mvcc.begin();
                    write.delete(key_name(*key).as_bytes());
                    write.finish();
                }
                Step::Create { .. } => watchers.extend(create(&mut hub, &queue, &step)),
                Step::Publish(work) => _ = hub.publish_step(&mvcc, *work),
                Step::SkipMatching => hub.skip_matching(),
                Step::Pull(times) => {
                    for _ in 0..*times {
                        pull_one(&mut hub, &mvcc, &queue, &mut watchers);
                    }
                }
                Step::Cancel(index) if !watchers.is_empty() => {
                    let watcher = watchers.remove(*index as usize % watchers.len());
                    hub.cancel(watcher.key);
                }
                Step::Cancel(_) => {}
            }
            hub.check();
            for watcher in watchers.iter().filter(|watcher| hub.is_synced(watcher.key)) {
                let due = mvcc.events(watcher.from).take_while(|it| it.main <= hub.published());
                let due = due.filter(|event| watcher.spec.matches(event));
                prop_assert_eq!(watcher.got.len(), due.count(), "WH3");
            }
        }
        hub.publish(&mvcc);
        while pull_one(&mut hub, &mvcc, &queue, &mut watchers) {}
        for watcher in &watchers {
            prop_assert_eq!(&watcher.got, &watcher.all(&mvcc));
        }
    }
}

/// A member that lost nothing can apply a fence while it has watchers. The fence makes no event,
/// but an idle watcher must still learn that it has to list again.
#[test]
fn a_fence_cancels_an_idle_watcher() {
    let mut mvcc = Mvcc::new();
    let mut hub = Hub::new(mvcc.revision(), 1);
    let range = crate::mvcc::KeyRange::everything();
    let spec = Spec { range, no_put: false, no_delete: false, prev_kv: false };
    let watcher = hub.create(&Rc::default(), 0, spec, None);
    mvcc.fence(Revision(100), Revision(100));
    hub.publish(&mvcc);
    assert_eq!(hub.dirty_count(), 1);
    assert!(matches!(hub.pull(watcher, &mvcc, 1024), Pull::Compacted(Revision(100))));
}

/// The usual compaction after a large delete is at the delete's revision, and must not make each
/// watcher encode all of it at once. Removal then drops the first of two changes to a key, which
/// must not change the events being streamed.
#[test]
fn the_compacted_revision_is_streamed_too() {
    let mut mvcc = Mvcc::new();
    put(&mut mvcc, &["a", "b", "a"], &"v".repeat(100));
    mvcc.compact(Revision(2)).expect("compacted");
    let (mut hub, queue) = (Hub::new(mvcc.revision(), 0), Rc::default());
    let key = hub.create(&queue, 0, spec("a", "c"), Some(Revision(2)));
    let Pull::Streamed { events: mut read, .. } = hub.pull(key, &mvcc, 50) else { panic!() };
    assert_eq!((read.pin_revision(), measure(&read, &mvcc, 999).0.events), (Revision(2), 2));
    while mvcc.compact_slice(100) {}
    let keys: Vec<_> = std::iter::from_fn(|| Some(read.next(&mvcc)?.kv?.key)).collect();
    assert_eq!(keys, ["b", "a"]);
}

#[test]
fn a_large_revision_is_not_built_beside_a_full_store() {
    let mut mvcc = Mvcc::new();
    let (mut hub, queue) = (Hub::new(mvcc.revision(), 0), Rc::default());
    hub.limit_rings(10_000);
    hub.create(&queue, 0, spec("a", "c"), None);
    put(&mut mvcc, &["b"; 500], &"v".repeat(100));
    hub.publish(&mvcc);
    assert!(hub.rings_bytes_peak < 6000, "{}", hub.rings_bytes_peak);
    assert_eq!(revisions(&mut hub, &mvcc, &queue), [2; 500]);
}
