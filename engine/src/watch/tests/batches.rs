//! Tests WH6: which watchers get several revisions in one batch.

use super::*;

/// Publishes `count` revisions at once, as a group commit does.
fn burst(mvcc: &mut Mvcc, hub: &mut Hub, count: usize) {
    (0..count).for_each(|_| put(mvcc, &["k"], "v"));
    hub.publish(mvcc);
}

/// Some clients read only the first event of a response, so a live watcher gets one batch per
/// revision. A watcher that replays the same revisions is at the same position, but gets them all
/// in one batch of its own.
#[test]
fn a_live_watcher_gets_each_revision_alone() {
    let mut mvcc = Mvcc::new();
    let (mut hub, queue) = (Hub::new(mvcc.revision(), 0), Rc::default());
    let live = [(); 2].map(|()| hub.create(&queue, 0, spec("k", ""), None));
    burst(&mut mvcc, &mut hub, 300);
    let replaying = hub.create(&queue, 0, spec("k", ""), Some(Revision(2)));
    let got = drain(&mut hub, &mvcc, &queue);
    let batches = |key| {
        let own = got.iter().filter(|(to, ..)| *to == key);
        Vec::from_iter(own.map(|(_, header, events)| (header.0, events.len())))
    };
    for key in live {
        assert_eq!(batches(key), Vec::from_iter((2..=301).map(|revision| (revision, 1))));
    }
    assert_eq!(batches(replaying), [(301, 300)]);
}

#[test]
fn a_slow_watcher_catches_up_in_few_batches_and_is_live_again() {
    let mut mvcc = Mvcc::new();
    let (mut hub, queue) = (Hub::new(mvcc.revision(), 0), Rc::default());
    hub.create(&queue, 0, spec("k", ""), None);
    for (revisions, batches) in [(WATCH_RING_BATCHES_MAX + 10, 2), (5, 5)] {
        burst(&mut mvcc, &mut hub, revisions);
        assert_eq!(drain(&mut hub, &mvcc, &queue).len(), batches);
    }
}
