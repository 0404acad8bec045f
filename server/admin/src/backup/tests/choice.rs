//! A restore gives the state that was meant, or refuses with flags that select each candidate.

use super::super::choice::state_to_restore;
use super::super::parse_time;
use super::super::source::ClusterChoice;
use super::*;

fn restore(place: &Place, cluster_id: Option<u64>, goal: Goal) -> Result<State, String> {
    let source = place.source();
    let found = state_to_restore(&source, &place.identities, ClusterChoice { cluster_id }, goal);
    Ok(found?.1.state)
}

/// The refusal of `goal`, and the states that its flags restore.
fn choices(place: &Place, goal: Goal) -> (String, Vec<State>) {
    let refusal = restore(place, None, goal).map(|state| state.applied()).unwrap_err();
    let follow = |row: &str| {
        let value = |flag| row.split_whitespace().skip_while(|word| *word != flag).nth(1);
        let cluster_id = value("--cluster-id").map(|id| u64::from_str_radix(id, 16).unwrap());
        let time_ns = parse_time(value("--to-time")?).unwrap();
        Some(restore(place, cluster_id, Goal::Time(time_ns)).unwrap())
    };
    let states = refusal.lines().filter_map(follow).collect();
    (refusal, states)
}

/// A store that is founded anew a day after the usual one. Its entry 5 grants a lease.
fn emptied(place: &Place) -> (ClusterLog, ClusterLog) {
    let old = ClusterLog::usual();
    let new = ClusterLog::new("new", 5, MONDAY_NS + DAY_NS, SECOND_NS);
    place.full(&old, 2);
    place.log(&old, &[2, 20, 35]);
    place.full(&new, 1);
    place.log(&new, &[1, 5]);
    (old, new)
}

#[test]
fn an_emptied_store_is_not_restored_without_a_choice() {
    let place = Place::new("emptied");
    let (old, new) = emptied(&place);
    let (refusal, states) = choices(&place, Goal::Newest);
    let words = Vec::from_iter(refusal.split_whitespace()).join(" ");
    assert_says(&words, &["2027-01-12T00:00:05Z 5 4 --to", "2027-01-11T00:35:00Z 29 7 --to"]);
    assert_eq!((new.index_of(&states[0]), old.index_of(&states[1]), states.len()), (5, 35, 2));
}

#[test]
fn a_revision_that_was_used_twice_is_not_restored_without_a_choice() {
    let place = Place::new("twice");
    let (old, new) = emptied(&place);
    let (_, states) = choices(&place, Goal::Revision(4));
    assert_eq!((new.index_of(&states[0]), old.index_of(&states[1]), states.len()), (3, 3, 2));
    assert_eq!(old.index_of(&restore(&place, None, Goal::Revision(10)).unwrap()), 11);
}

#[test]
fn one_refusal_has_the_choices_of_all_clusters() {
    let (place, mut other) = (Place::new("clusters"), ClusterLog::new("c", 9, MONDAY_NS, 1));
    other.positions.iter_mut().for_each(|at| at.cluster_id = 0xc2);
    let (old, _) = emptied(&place);
    place.full(&other, 9);
    let (_, states) = choices(&place, Goal::Newest);
    assert_eq!((old.index_of(&states[1]), other.index_of(&states[2]), states.len()), (35, 9, 3));
    assert_says(&choices(&place, Goal::Revision(4)).0, &["--cluster-id c1", "--cluster-id c2"]);
}

#[test]
fn a_newer_backup_of_a_later_release_is_not_skipped_but_stray_files_are() {
    let (place, history) = (Place::new("later"), ClusterLog::usual());
    let [older, _, newer] = [2, 8, 12].map(|index| place.full(&history, index));
    let renamed = |path: &PathBuf, end| path.with_file_name(file_name(path).replace(".zst", end));
    fs::write(place.root.join("full/README"), "").unwrap();
    fs::rename(&older, renamed(&older, "_z1.zst")).unwrap();
    fs::rename(&newer, renamed(&newer, ".zst.partial")).unwrap();
    assert_eq!(history.index_of(&restore(&place, None, Goal::Newest).unwrap()), 8);
    fs::rename(renamed(&newer, ".zst.partial"), renamed(&newer, "_z1.zst")).unwrap();
    let (refusal, states) = choices(&place, Goal::Newest);
    assert_says(&refusal, &["cannot read the newest backup", "of 2027-01-11T00:12:00Z"]);
    assert_eq!(history.index_of(&states[0]), 8);
}
