//! Counts the work of publishing and of reading history: steps are short, and searches are shared.

use super::*;

const KEYS: usize = 4 * WATCH_HISTORY_SCAN_MAX;
const WORK: usize = 1000;

fn name(number: usize) -> String {
    format!("k/{number:05}")
}

/// Writes all keys in one revision.
fn put_all(mvcc: &mut Mvcc) {
    let names = Vec::from_iter((0..KEYS).map(name));
    put(mvcc, &Vec::from_iter(names.iter().map(String::as_str)), "v");
}

/// A step of publishing stays short however many events or groups a revision has, and no watcher is
/// woken before the whole revision is matched. Steps are also short after a fence, which wakes
/// every group.
#[test]
fn a_step_of_publishing_is_bounded() {
    let mut mvcc = Mvcc::new();
    let (mut hub, queue) = (Hub::new(mvcc.revision(), 0), Rc::<DirtyQueue>::default());
    (0..KEYS / 4).for_each(|number| _ = hub.create(&queue, 0, spec(&name(number), ""), None));
    put_all(&mut mvcc);
    for matched_before in [0, KEYS] {
        let (mut matched, mut woken, mut has_more) = (matched_before, 0, true);
        while has_more {
            has_more = hub.publish_step(&mvcc, WORK);
            let now = hub.round.paused_at.map_or(KEYS, |(_, sub)| sub as usize);
            assert!(now - matched + queue.dirty_count() - woken <= WORK / 4);
            (matched, woken) = (now, queue.dirty_count());
            assert!(woken == 0 || matched == KEYS);
        }
        assert_eq!(woken, KEYS / 4);
        while let Some(key) = queue.next_dirty() {
            let got = events(hub.pull(key, &mvcc, 1000), &mvcc).map(|(_, events)| events.len());
            assert_eq!(got, (matched_before == 0).then_some(1));
        }
        mvcc.fence(mvcc.revision().next(), Revision(0));
    }
}

/// A compaction passes revisions that are not published yet. The pin keeps their events readable,
/// also those that fit in no ring.
#[test]
fn a_pin_saves_late_events_from_a_compaction() {
    let mut mvcc = Mvcc::new();
    put_all(&mut mvcc);
    let (mut hub, queue) = (Hub::new(mvcc.revision(), 0), Rc::default());
    hub.limit_rings(10_000);
    hub.create(&queue, 0, Spec { prev_kv: true, ..spec("k/", "k0") }, None);
    put_all(&mut mvcc);
    assert!(hub.publish_step(&mvcc, WORK));
    hub.set_pinned(Some(hub.published()));
    mvcc.set_pinned(crate::mvcc::Pinned::read(Some(hub.published())));
    put(&mut mvcc, &[&name(0)], "v");
    mvcc.compact(mvcc.revision()).expect("the present can be compacted");
    while mvcc.compact_slice(100) {}
    hub.publish(&mvcc);
    let got = drain(&mut hub, &mvcc, &queue).into_iter().flat_map(|(_, _, events)| events);
    assert_eq!(got.filter(|event| event.prev_kv.is_some()).count(), KEYS + 1);
}

/// Watchers of a prefix that is too large for a lookup in the index resume at different revisions,
/// together or one after another. Catching all of them up must cost little more than for one.
#[test]
fn equal_watchers_share_the_search_of_history() {
    const CHANGES: usize = 10 * WATCH_HISTORY_SCAN_MAX;
    let mut mvcc = Mvcc::new();
    put_all(&mut mvcc);
    for number in 1..=CHANGES {
        put(&mut mvcc, &[if number % 1000 == 0 { "k/new" } else { "busy" }], "v");
    }
    for together in [100, 2] {
        let (mut hub, queue, mut got) = (Hub::new(mvcc.revision(), 0), Rc::default(), 0);
        for number in 1..=100 {
            hub.create(&queue, 0, spec("k/", "k0"), Some(Revision(900 - 7 * number)));
            if number % together == 0 {
                got += revisions(&mut hub, &mvcc, &queue).len();
            }
        }
        assert_eq!(got, 100 * CHANGES / 1000);
        assert!(hub.scanned < 4 * CHANGES, "{} changes and keys", hub.scanned);
    }
}

/// Many watchers resume from the beginning, each for a few keys of its own whose events are spread
/// over history. Each must read only its own keys, and most need not yield to other tasks.
#[test]
fn watchers_of_small_ranges_read_only_their_own_events() {
    let mut mvcc = Mvcc::new();
    for round in 0..2 * KEYS / 100 {
        let names = Vec::from_iter((0..100).map(|index| name((100 * round + index) * 7919 % KEYS)));
        put(&mut mvcc, &Vec::from_iter(names.iter().map(String::as_str)), "v");
    }
    let (mut hub, queue, mut yields) = (Hub::new(mvcc.revision(), 0), Rc::default(), 0);
    for number in 1..=100 {
        let range = spec(&name(10 * number), &name(10 * number + 10));
        let wanted = mvcc.events(Revision(1)).filter(|event| range.matches(event));
        let wanted = Vec::from_iter(wanted.map(|event| event.main.0));
        hub.create(&queue, 0, range, Some(Revision(1)));
        assert_eq!((wanted.len(), revisions(&mut hub, &mvcc, &queue)), (20, wanted));
        yields += usize::from(hub.take_read_history());
    }
    assert!(hub.scanned <= 100 * 50, "{} changes and keys", hub.scanned);
    assert!((1..=10).contains(&yields), "{yields} yields");
}

/// The few events of a group in a long revision are found once: by publishing, or else by its
/// watchers together. Each watcher then reads only those.
#[test]
fn equal_watchers_share_the_search_of_a_long_revision() {
    for (is_live, steps_expected) in [(true, 0), (false, 3)] {
        let (mut mvcc, queue) = (Mvcc::new(), Rc::default());
        let mut hub = Hub::new(Revision(if is_live { 1 } else { 2 }), 0);
        let range = spec(&name(5000), &name(5010));
        let keys = [(); 5].map(|()| hub.create(&queue, 0, range.clone(), Some(Revision(2))));
        put_all(&mut mvcc);
        hub.publish(&mvcc);
        let readers = keys.map(|key| match hub.pull(key, &mvcc, 10) {
            Pull::Streamed { events, .. } => events,
            other => panic!("{other:?}"),
        });
        let steps = readers.iter().cycle().take_while(|reader| reader.search_step(&mvcc)).count();
        assert_eq!(steps, steps_expected);
        for mut reader in readers {
            let mut count = 0;
            for (mut budget, expected) in [(4, (4, 0)), (100, (10, 94))] {
                reader.read_step(&mvcc, &mut budget, |_, _| {
                    count += 1;
                    ControlFlow::Continue(())
                });
                assert_eq!((count, budget), expected);
            }
        }
    }
}
