//! RT5: the last state with keys before each new history and each loss survives every pruning.

use std::time::Duration;

use super::super::archive::{Catalog, Cause, Format, Object, Resets, Retention, Start};
use super::*;

/// The names at a location. Each object is a minute later than the one before.
#[derive(Default)]
struct Names {
    names: Vec<String>,
    minutes: u64,
    last: Position,
}

/// A position of the history `id`. With the id 0, it is of a release that sends no number of keys.
fn at(id: u64, fenced: i64, index: u64, revision: i64, keys: u64) -> Position {
    Position {
        cluster_id: 0xc1,
        history_id: id,
        fenced,
        index,
        term: 2,
        revision,
        keys: (id != 0).then_some(keys),
        rolling_hash: id << 32 ^ index << 16 ^ revision.cast_unsigned() ^ keys << 48,
        ..Position::default()
    }
}

fn revision(catalog: &Catalog, number: usize) -> i64 {
    catalog.chains().next().unwrap().objects()[number].end.revision
}

impl Names {
    fn add(&mut self, end: Position, after: Option<Start>, forked_from: Option<u64>) -> &mut Names {
        self.minutes += 1;
        self.last = Position { time_ns: MONDAY_NS + self.minutes * 60 * SECOND_NS, ..end };
        let lineage = Lineage { forked_from, logical_ns: None };
        let object = Object { name: String::new(), bytes: 1, end: self.last, after, lineage };
        let format = if end.history_id == 0 { Format::One } else { Format::Two };
        self.names.push(object.name_in(format, false));
        self
    }

    fn full(&mut self, end: Position) -> &mut Names {
        self.add(end, None, None)
    }

    fn log(&mut self, end: Position) -> &mut Names {
        let Position { index, revision, rolling_hash: hash, time_ns, .. } = self.last;
        self.add(end, Some(Start { index, revision, hash, time_ns }), None)
    }

    fn catalog(&self) -> Catalog {
        let catalog = Catalog::new(self.names.iter().map(|name| (name.clone(), 1)));
        assert_eq!(catalog.unknown(), [""; 0]);
        catalog
    }

    /// Prunes with `--keep 1 --keep-log 0s`, and returns the revisions that stay, by time. A second
    /// pruning must find nothing more.
    fn prune(&mut self, keep_resets: Option<usize>) -> Vec<i64> {
        let keep_log = Some(Duration::ZERO);
        let retention = Retention { keep: Some(1), keep_log, keep_resets, ..Retention::default() };
        for round in 0..2 {
            let catalog = self.catalog();
            let expired = retention.expired(catalog.chains().next().unwrap(), u64::MAX);
            assert!(round == 0 || expired.is_empty(), "{expired:?}");
            self.names.retain(|name| expired.iter().all(|object| object.name != *name));
        }
        let mut objects = self.catalog().chains().next().unwrap().objects().to_vec();
        objects.sort_by_key(|object| object.end.time_ns);
        objects.iter().map(|object| object.end.revision).collect()
    }

    /// The cause and the revision of each state that `list` names.
    fn named(&self) -> Vec<String> {
        let catalog = self.catalog();
        let resets = Resets::of(catalog.chains().next().unwrap());
        let states = resets.states().iter();
        states.map(|it| format!("{} {}", it.cause.text(), revision(&catalog, it.number))).collect()
    }

    /// The revisions of the states that a restore offers beside the newest.
    fn offered(&self) -> Vec<i64> {
        let catalog = self.catalog();
        let resets = Resets::of(catalog.chains().next().unwrap());
        resets.emptied().iter().map(|it| revision(&catalog, it.number)).collect()
    }

    fn wait_days(&mut self, days: u64) -> &mut Names {
        self.minutes += days * 24 * 60;
        self
    }
}

/// A cluster loses its data twice, and pruning keeps the last state from before each loss. The
/// first history starts out with the highest revision, and the third later overtakes both.
#[test]
fn a_second_loss_keeps_the_last_backup_of_each_history() {
    for [first, second, third] in [[1, 2, 3], [0, 0, 0], [0, 0, 3]] {
        let mut names = Names::default();
        names.full(at(first, 0, 25, 21, 20)).full(at(first, 0, 35, 31, 30)).prune(None);
        names.full(at(second, 0, 10, 6, 5)).log(at(second, 0, 15, 11, 10)).prune(None);
        names.full(at(third, 0, 4, 1, 0)).prune(None);
        names.full(at(third, 0, 4, 1, 0)).prune(None);
        let expected = ["new history 31", "new history 11"];
        assert_eq!(names.named(), expected);
        names.full(at(third, 0, 54, 51, 50)).prune(None);
        let kept = names.full(at(third, 0, 64, 61, 60)).prune(None);
        // The backup of the empty store (revision 1) shows when the second loss was (RT6).
        assert_eq!(kept, [31, 6, 11, 1, 61]);
        assert_eq!(names.named(), expected);
    }
}

/// In memory mode each restart loses the keys and bumps the revision, so the empty store has the
/// highest revision. Pruning must still keep the last backup with keys.
#[test]
fn restarts_in_memory_mode_keep_the_last_backup_with_keys() {
    const FENCE: i64 = 1 << 20;
    for (id, fences) in [(7, [FENCE, 2 * FENCE, 3 * FENCE]), (0, [0, 0, 0])] {
        let mut names = Names::default();
        names.full(at(id, 0, 10, 6, 5)).full(at(id, 0, 15, 11, 10));
        names.full(at(id, fences[0], 5, FENCE, 0)).prune(None);
        names.full(at(id, fences[1], 5, 2 * FENCE, 0)).prune(None);
        names.full(at(id, fences[1], 25, 2 * FENCE + 20, 20)).prune(None);
        names.full(at(id, fences[2], 50, 3 * FENCE + 45, 45)).prune(None);
        let kept = names.full(at(id, fences[2], 60, 3 * FENCE + 55, 55)).prune(None);
        // The first empty store stays by RT6. Without the number of keys, the second is kept too,
        // as if it had some.
        let empty = &[FENCE, 2 * FENCE][..if id == 0 { 2 } else { 1 }];
        let witness = &[3 * FENCE + 45][..usize::from(id == 0)];
        assert_eq!(kept, [&[11], empty, &[2 * FENCE + 20], witness, &[3 * FENCE + 55]].concat());
        if id != 0 {
            assert_eq!(names.named(), ["loss 11", "loss 2097172"]);
        }
    }
}

#[test]
fn a_history_that_ends_without_keys_keeps_its_last_state_with_some() {
    let mut names = Names::default();
    names.full(at(1, 0, 5, 2, 1)).log(at(1, 0, 9, 6, 5)).log(at(1, 0, 10, 7, 0));
    assert_eq!(names.full(at(2, 0, 24, 21, 20)).prune(None), [2, 6, 21]);
    assert_eq!(names.named(), ["new history 6"]);
}

/// `--force-new-cluster` changes the history id in the middle of a segment. That segment may hold
/// writes from before the change, so pruning keeps it.
#[test]
fn a_segment_across_a_reset_stays() {
    let mut names = Names::default();
    names.full(at(1, 0, 5, 2, 1)).log(at(1, 0, 9, 6, 5)).log(at(2, 4999, 20, 5000, 8));
    names.log(at(2, 4999, 21, 5001, 9)).full(at(2, 4999, 21, 5001, 9));
    assert_eq!(names.prune(None), [2, 6, 5000, 5001]);
    assert_eq!(names.named(), ["new history 6"]);
}

#[test]
fn neither_an_upgrade_nor_a_gap_is_a_reset() {
    let upgraded = |position| Position { is_upgraded: true, ..position };
    let mut names = Names::default();
    names.full(at(0, 0, 5, 2, 1)).full(at(0, 0, 50, 40, 9)).full(upgraded(at(7, 2, 60, 45, 9)));
    names.full(upgraded(at(7, 2, 900, 800, 0))).log(upgraded(at(7, 2, 910, 810, 3)));
    assert_eq!(names.named(), [""; 0]);
    assert_eq!(names.prune(None), [800, 810]);
    names = Names::default();
    names.full(at(0, 0, 50, 40, 9)).full(upgraded(at(7, 43, 60, 45, 9)));
    assert_eq!(names.named(), ["loss 40"]);
}

/// A member is set back to a copy of its directory, which has the same history id and fence. That
/// counts as a loss. If the copy has already passed the end of the stored log, only the fork that
/// the runner has noted in the backup's name shows it.
#[test]
fn a_return_to_a_copy_is_a_loss() {
    for (index, revision, has_seen_fork) in [(12, 8, false), (30, 26, true)] {
        let mut names = Names::default();
        let left = names.full(at(7, 0, 10, 6, 5)).log(at(7, 0, 20, 16, 15)).last.rolling_hash;
        names.add(at(7, 0, index, revision, 7), None, has_seen_fork.then_some(left)).prune(None);
        assert_eq!(names.full(at(7, 0, 90, 86, 9)).prune(None), [6, 16, revision, 86]);
        assert_eq!(names.named(), ["loss 16"]);
    }
}

/// The time since the reset counts from the first backup after it, because a runner stores nothing
/// while the old store is idle. Only writes make the new store count as being in use.
#[test]
fn an_emptied_store_is_in_doubt_until_it_has_been_in_use_for_a_week() {
    let mut names = Names::default();
    names.full(at(1, 0, 25, 21, 20)).wait_days(30).full(at(2, 0, 5, 2, 1));
    assert_eq!(names.offered(), [21]);
    names.wait_days(3).full(at(2, 0, 54, 51, 50)).wait_days(30).full(at(2, 0, 55, 51, 50));
    assert_eq!(names.offered(), [21]);
    assert_eq!(names.full(at(2, 0, 56, 52, 2)).prune(None), [21, 2, 52]);
    assert_eq!(names.offered(), [0; 0]);
}

#[test]
fn only_a_reset_that_has_emptied_the_store_is_in_doubt() {
    const FENCE: i64 = 10_000_000_000_000;
    let (founded, restored) = (at(2, 0, 5, 2, 1), at(3, FENCE, 5, FENCE, 20));
    for (later, is_in_doubt) in [
        (vec![founded], true),
        (vec![at(2, 0, 904, 901, 900)], true),
        // A restart in memory mode, and the loss of a few writes.
        (vec![at(1, 5000, 9, 5003, 3)], true),
        (vec![at(1, 5000, 9, 5003, 19)], false),
        // Restores with and without a fence.
        (vec![restored], false),
        (vec![at(3, FENCE, 5, FENCE, 2)], false),
        (vec![at(3, 0, 5, 80, 18)], false),
        // The emptied store is restored, or only forced.
        (vec![founded, restored], false),
        (vec![at(2, 0, 4, 1, 0), restored], false),
        (vec![founded, at(3, 5000, 9, 5000, 1)], true),
    ] {
        let mut names = Names::default();
        names.full(at(1, 0, 104, 101, 20));
        later.iter().for_each(|end| drop(names.full(*end).prune(None)));
        assert_eq!(names.offered(), &[101][..usize::from(is_in_doubt)], "{later:?}");
    }
}

#[test]
fn a_store_that_is_emptied_again_and_again_keeps_its_last_good_state() {
    let mut names = Names::default();
    names.full(at(1, 0, 104, 101, 100));
    for id in 2..9 {
        names.full(at(id, 0, 500, 200 + id.cast_signed(), 1));
    }
    assert_eq!(names.offered(), [207, 206, 205, 204, 203, 101]);
    assert_eq!(names.prune(Some(1)), [101, 207, 208]);
}

#[test]
fn the_deletion_of_all_keys_does_not_push_out_the_last_state_with_some() {
    let mut names = Names::default();
    names.full(at(1, 0, 5, 2, 1)).full(at(1, 0, 9, 6, 5)).full(at(1, 0, 10, 7, 0));
    assert_eq!(names.prune(None), [6, 7]);
}

#[test]
fn the_operator_can_limit_the_resets() {
    let mut names = Names::default();
    for id in 1..=4 {
        names.full(at(id, 0, 20, 10 + id.cast_signed(), 5));
    }
    assert_eq!(names.prune(None), [11, 12, 13, 14]);
    assert_eq!(names.prune(Some(2)), [12, 13, 14]);
    assert_eq!(names.prune(Some(0)), [14]);
}

/// Three histories have used revision 10: the oldest in its log, and the second only in a full
/// backup. A restore takes the latest use, so the state before the last reset must be offered with
/// `--to-time`.
#[test]
fn a_revision_that_was_used_again_is_named_by_its_time() {
    let place = Place::new("again");
    let [old, good, new] = [("old", 0), ("good", 1), ("new", 2)]
        .map(|(value, day)| ClusterLog::new(value, 40, MONDAY_NS + day * DAY_NS, 60 * SECOND_NS));
    place.full(&old, 2);
    place.log(&old, &[2, 40]);
    place.full(&good, 11);
    place.full(&new, 3);
    assert_eq!(place.restore(&good, Goal::Revision(10)), 11);
    place.log(&new, &[3, 30]);
    assert_eq!(place.restore(&new, Goal::Revision(10)), 11);
    let source = place.source();
    let resets = Resets::of(source.catalog.chains().next().unwrap());
    let [_, state] = resets.states() else { panic!("{:?}", resets.states()) };
    assert_eq!(state.cause, Cause::NewHistory);
    assert_eq!(resets.restore_flag(state.number), "--to-time 2027-01-12T00:11:00Z");
    assert_eq!(place.restore(&good, Goal::Time(good.positions[11].time_ns)), 11);
}

#[test]
fn a_log_of_format_2_continues_one_of_format_1() {
    let (place, history) = (Place::new("formats"), ClusterLog::usual());
    place.full(&history, 2);
    place.log(&history, &[2, 8]);
    place.full(&history, 12);
    place.log(&history, &[8, 12, 20]);
    for object in place.source().catalog.chains().flat_map(|chains| chains.objects()) {
        let old = object.name_in(Format::One, false);
        fs::rename(place.root.join(&object.name), place.root.join(old)).unwrap();
    }
    place.log(&history, &[20, 30]);
    let retention = Retention { keep: Some(1), ..Retention::default() };
    let pruned = place.prune(&retention).counts();
    assert_eq!((pruned.fulls, pruned.segments), (1, 2));
    assert_eq!(place.restore(&history, Goal::Newest), 30);
}

#[test]
fn a_name_with_another_history_than_its_contents_is_refused() {
    for (from, to) in [("_f0", "_f1"), ("_k", "_k1"), ("_y0", "_y1")] {
        let (place, history) = (Place::new("renamed"), ClusterLog::usual());
        place.full(&history, 2);
        let log = place.log(&history, &[2, 8]).remove(0);
        fs::rename(&log, log.with_file_name(file_name(&log).replace(from, to))).unwrap();
        assert_says(&place.refusal(Goal::Newest), &["its name says", "--to-revision 3"]);
    }
}
