//! After a clock has gone back, the newest state is still the one that arose last.

use std::time::Duration;

use super::super::archive::{Resets, Retention};
use super::super::list::stretches;
use super::*;

/// Stores a full backup that starts a new chain, as the runner does.
fn start_chain(place: &Place, history: &ClusterLog, index: usize) {
    let last = place.source().catalog.last_order(0xc1).unwrap();
    let logical_ns = Some(last.followed_by(&history.positions[index]).time_ns);
    place.full_with(history, index, Lineage { forked_from: None, logical_ns });
}

/// Checks a restore, the list and the runner's view, before and after a pruning.
fn assert_newest(place: &Place, history: &ClusterLog, [full, end]: [usize; 2], resets: &[&str]) {
    let retention =
        Retention { keep: Some(1), keep_log: Some(Duration::ZERO), ..Retention::default() };
    for _ in 0..2 {
        let source = place.source();
        let (catalog, chains) = (&source.catalog, source.catalog.chains().next().unwrap());
        assert_eq!(place.restore(history, Goal::Newest), end);
        assert_eq!(catalog.resume_point(0xc1), Some(history.positions[end]));
        assert_eq!(catalog.newest_full(0xc1).unwrap().end, history.positions[full]);
        assert_eq!(stretches(chains).last().unwrap().last, history.positions[end]);
        let found = Resets::of(chains);
        assert_eq!(
            Vec::from_iter(found.states().iter().map(|it| found.restore_flag(it.number))),
            resets
        );
        for object in retention.expired(chains, u64::MAX) {
            fs::remove_file(place.root.join(&object.name)).unwrap();
        }
    }
}

fn set_back_from(index: usize) -> ClusterLog {
    let mut history = ClusterLog::usual();
    history.positions[index..].iter_mut().for_each(|at| at.time_ns -= DAY_NS);
    history
}

#[test]
fn across_a_gap() {
    let (place, history) = (Place::new("clock-gap"), set_back_from(15));
    place.full(&history, 2);
    place.log(&history, &[2, 10]);
    start_chain(&place, &history, 20);
    place.log(&history, &[20, 30]);
    assert_newest(&place, &history, [20, 30], &[]);
    assert_eq!(place.source().catalog.chains().next().unwrap().objects().len(), 2);
}

#[test]
fn across_a_new_history() {
    let (place, old) = (Place::new("clock-history"), ClusterLog::usual());
    let new = ClusterLog::new("other", 20, MONDAY_NS - DAY_NS, 60 * SECOND_NS);
    place.full(&old, 2);
    place.log(&old, &[2, 40]);
    start_chain(&place, &new, 6);
    place.log(&new, &[6, 20]);
    assert_newest(&place, &new, [6, 20], &["--to-revision 33"]);
    assert_eq!(place.restore(&new, Goal::Revision(10)), 11);
    for history in [&old, &new] {
        assert_eq!(place.restore(history, Goal::Time(history.positions[12].time_ns)), 12);
    }
}

/// The newest state is found by following the log, although release 0.2.0 wrote no logical time
/// into the names.
#[test]
fn along_the_log_of_an_earlier_release() {
    let (place, history) = (Place::new("clock-log"), set_back_from(15));
    place.full(&history, 2);
    place.full(&history, 20);
    place.log(&history, &[2, 10, 20, 30]);
    assert_newest(&place, &history, [20, 30], &[]);
}
