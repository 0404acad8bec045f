//! Which state a restore reaches, and by which objects.

use super::super::list::{Status, stretches};
use super::super::search::fingerprint;
use super::*;
use crate::backup::ClusterBackups;

fn listed(place: &Place) -> Vec<(Status, i64, i64)> {
    let found = stretches(place.source().catalog.chains().next().unwrap());
    found.iter().map(|at| (at.status, at.first.revision, at.last.revision)).collect()
}

/// The second full backup lies inside a segment, and the segments of two runners overlap.
#[test]
fn every_revision_time_and_entry_is_restored() {
    let (place, history) = (Place::new("every"), ClusterLog::usual());
    place.full(&history, 2);
    place.full(&history, 15);
    place.log(&history, &[2, 8, 12, 22, 30]);
    place.log(&history, &[18, 27, 40]);
    assert_eq!(place.restore(&history, Goal::Newest), 40);
    assert_eq!(listed(&place), [(Status::Restorable, 3, 33)]);
    assert_eq!(place.source().catalog.resume_point(0xc1), Some(history.positions[40]));
    assert_eq!(place.source().catalog.resume_point(0xc2), None);
    for (index, at) in history.positions.iter().enumerate().skip(2) {
        let writer = history.positions.iter().position(|first| first.revision == at.revision);
        assert_eq!(Some(place.restore(&history, Goal::Revision(at.revision))), writer);
        assert_eq!(place.restore(&history, Goal::Time(at.time_ns)), index);
        if index < 40 {
            assert_eq!(place.restore(&history, Goal::Time(at.time_ns + 59 * SECOND_NS)), index);
        }
        let goal = Goal::Entry { index: at.index, hash: at.rolling_hash };
        assert_eq!(place.restore(&history, goal), index);
    }
    assert_says(&place.refusal(Goal::Revision(34)), &["no backup in", "--to-revision 33"]);
    assert_says(
        &place.refusal(Goal::Revision(2)),
        &["no backup in", "is later, from revision 3 of"],
    );
    assert_says(&place.refusal(Goal::Time(MONDAY_NS)), &["begin at", "(revision 3)"]);
    assert_says(&place.refusal(Goal::Entry { index: 20, hash: 1 }), &["holds entry 20"]);
}

#[test]
fn a_missing_segment_is_named_and_ends_what_can_be_restored() {
    let (place, history) = (Place::new("missing"), ClusterLog::usual());
    let full = place.full(&history, 2);
    let log = place.log(&history, &[2, 11, 21, 31, 40]);
    fs::remove_file(&log[1]).unwrap();
    let parts = ["entries 12 to 21", file_name(&log[0]), file_name(&log[2]), "--to-revision 10"];
    assert_says(&place.refusal(Goal::Newest), &parts);
    assert_says(&place.refusal(Goal::Time(history.positions[15].time_ns)), &["the backups end at"]);
    assert_eq!(place.restore(&history, Goal::Revision(10)), 11);
    assert_eq!(place.source().catalog.resume_point(0xc1), Some(history.positions[11]));
    let reaches = |index: usize| place.source().catalog.reaches(&history.positions[index]);
    assert!(reaches(11) && !reaches(40));
    let rows = [(Status::Restorable, 3, 10), (Status::Gap, 11, 18), (Status::Unrooted, 18, 33)];
    assert_eq!(listed(&place), rows);
    fs::remove_file(full).unwrap();
    assert_says(&place.refusal(Goal::Newest), &["nothing at this location can be restored"]);
}

#[test]
fn an_older_full_backup_replaces_a_damaged_one() {
    let (place, history) = (Place::new("detour"), ClusterLog::usual());
    place.full(&history, 2);
    let newer = place.full(&history, 21);
    place.log(&history, &[2, 11, 21, 40]);
    fs::write(&newer, b"").unwrap();
    let (state, problems) = place.reach(Goal::Newest).unwrap();
    assert_eq!(history.index_of(&state), 40);
    assert_says(&problems.concat(), &[file_name(&newer), "ends early"]);
}

/// The cluster lost its data and started again: the same id, indexes, terms and revisions.
#[test]
fn two_histories_at_one_location_never_mix() {
    let (place, old) = (Place::new("histories"), ClusterLog::usual());
    let new = ClusterLog::new("other", 30, MONDAY_NS + DAY_NS, SECOND_NS * 60);
    place.full(&old, 2);
    place.log(&old, &[2, 10, 20, 40]);
    let full = place.full(&new, 6);
    place.log(&new, &[6, 10, 25]);
    assert_eq!(place.restore(&new, Goal::Newest), 25);
    assert_eq!(place.source().catalog.resume_point(0xc1), Some(new.positions[25]));
    assert_eq!(place.restore(&new, Goal::Revision(10)), 11);
    assert_eq!(place.restore(&old, Goal::Revision(33)), 39);
    assert_eq!(place.restore(&old, Goal::Time(old.positions[11].time_ns)), 11);
    assert_eq!(listed(&place), [(Status::Restorable, 3, 33), (Status::Restorable, 6, 21)]);
    fs::remove_file(full).unwrap();
    assert_says(&place.refusal(Goal::Newest), &["is missing"]);
    assert_says(&place.refusal(Goal::Revision(10)), &["is missing"]);
}

/// A full backup seems to lie inside a segment of another history, even by time, and the requested
/// revision comes before the segment's only hash. The restore must still notice the mismatch.
#[test]
fn a_full_backup_is_not_joined_to_the_log_of_another_history() {
    let (place, one) = (Place::new("lookalike"), ClusterLog::usual());
    place.full(&one, 6);
    place.log(&ClusterLog::new("other", 40, MONDAY_NS, 60 * SECOND_NS), &[2, 20]);
    assert_says(&place.refusal(Goal::Revision(8)), &["but the replay gives", "--to-revision 6"]);
}

/// A new leader's clock is an hour behind, and the older full backup is gone.
#[test]
fn a_clock_that_goes_back_loses_nothing() {
    let (place, mut history) = (Place::new("clock"), ClusterLog::usual());
    history.positions[16..].iter_mut().for_each(|at| at.time_ns -= 3600 * SECOND_NS);
    place.full(&history, 12);
    place.log(&history, &[12, 15, 25, 40]);
    assert_eq!(place.restore(&history, Goal::Newest), 40);
    assert_eq!(place.source().catalog.resume_point(0xc1), Some(history.positions[40]));
}

#[test]
fn full_backups_alone_restore_only_their_own_states() {
    let (place, history) = (Place::new("alone"), ClusterLog::usual());
    place.full(&history, 5);
    place.full(&history, 20);
    assert_eq!(place.restore(&history, Goal::Revision(5)), 5);
    assert_eq!(place.restore(&history, Goal::Time(history.positions[5].time_ns)), 5);
    let refusal = place.refusal(Goal::Time(history.positions[9].time_ns));
    assert_says(&refusal, &["--to-time 2027-01-11T00:05:00Z"]);
    let rows = [(Status::Restorable, 5, 5), (Status::Gap, 6, 16), (Status::Restorable, 17, 17)];
    assert_eq!(listed(&place), rows);
}

/// The cluster was set back to a copy, and has reached entry 9 again with the same state. The old
/// log after entry 9 must not be replayed on top of the new full backup.
#[test]
fn an_abandoned_log_does_not_continue_a_newer_full_backup() {
    for (digest, later_s) in [(77, 1), (0, 3600)] {
        let (place, old) = (Place::new("twin"), ClusterLog::usual());
        let mut new = ClusterLog::usual();
        let time_ns = old.positions[20].time_ns + later_s * SECOND_NS;
        new.positions[9] = Position { time_ns, entry_digest: digest, ..new.positions[9] };
        place.full(&old, 9);
        place.log(&old, &[9, 15, 20]);
        place.full(&new, 9);
        assert_eq!(place.restore(&new, Goal::Newest), 9);
        assert_eq!(place.source().catalog.resume_point(0xc1), Some(new.positions[9]));
        assert_eq!(place.restore(&new, Goal::Time(time_ns)), 9);
        for at in &mut new.positions[10..] {
            at.time_ns += time_ns - old.positions[9].time_ns;
        }
        place.log(&new, &[9, 11]);
        for index in [13, 17] {
            assert_eq!(place.restore(&old, Goal::Time(old.positions[index].time_ns)), index);
        }
    }
}

/// Two restores with etcdutl give mixed clusters with the same indexes, terms and placeholder hash.
#[test]
fn two_mixed_histories_never_mix() {
    let place = Place::new("mixed");
    let [old, new] = [("old", 0), ("new", 1)].map(|(value, ns)| ClusterLog::mixed(value, ns));
    place.full(&old, 2);
    place.log(&old, &[2, 10, 20]);
    let full = place.full(&new, 10);
    place.log(&new, &[10, 20]);
    assert_eq!(place.restore(&new, Goal::Newest), 20);
    for (history, index) in [(&old, 10), (&old, 14), (&old, 20), (&new, 10), (&new, 14)] {
        let hash = fingerprint(&history.state_at(index));
        assert_eq!(place.restore(history, Goal::Entry { index: index as u64, hash }), index);
    }
    fs::remove_file(full).unwrap();
    place.full(&old, 13);
    assert_says(&place.refusal(Goal::Newest), &["is missing"]);
    assert!(!place.source().catalog.reaches(&new.positions[20]));
}

#[test]
fn a_walk_reads_each_full_backup_with_its_log_back_to_a_time() {
    let (history, place) = (ClusterLog::usual(), Place::new("walk"));
    let [.., damaged] = [2, 14, 24, 34].map(|index| place.full(&history, index));
    place.log(&history, &[14, 22, 28, 39]);
    std::fs::write(damaged, "damaged").unwrap();
    let source = &place.source();
    let chains = source.catalog.chains().next().unwrap();
    let backups = ClusterBackups { source, identities: &place.identities, chains };
    for (since, bounds) in [(0, &[24, 39, 14, 28, 2, 2][..]), (20, &[24, 39, 14, 28])] {
        let mut seen = Vec::new();
        let has_older = backups.walk(history.positions[since].time_ns, &mut |mvcc, stage| {
            let is_bound = !matches!(stage, crate::backup::Stage::Entry { .. });
            seen.extend(is_bound.then(|| mvcc.revision().0));
        });
        assert_eq!(seen, Vec::from_iter(bounds.iter().map(|at| history.positions[*at].revision)));
        assert_eq!(has_older, Ok(since > 0));
    }
}
