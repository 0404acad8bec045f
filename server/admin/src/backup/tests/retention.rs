//! What a pruning keeps, by the rules RT1 to RT4.

use std::time::Duration;

use super::super::archive::{Catalog, Object, Retention};
use super::*;

const HOUR_NS: u64 = 3600 * SECOND_NS;

fn keep(count: u32, log_minutes: u64) -> Retention {
    let keep_log = Some(Duration::from_secs(60 * log_minutes));
    Retention { keep: Some(count), keep_log, ..Retention::default() }
}

/// The end indexes of the full backups and of the segments that stay. Checks RT4 on the way: after
/// each deletion, whatever is left and had a route still has one.
fn kept(place: &Place, retention: &Retention) -> (Vec<u64>, Vec<u64>) {
    let source = place.source();
    let chains = source.catalog.chains().next().unwrap();
    let unrooted = |objects: &[Object]| -> Vec<String> {
        let catalog = Catalog::new(objects.iter().map(|object| (object.name.clone(), 1)));
        let routes = catalog.chains().next().unwrap().routes(|_, _| true);
        let numbers = (0..objects.len()).filter(|number| !routes.is_certain(*number));
        numbers.map(|number| objects[number].name.clone()).collect()
    };
    let mut left = chains.objects().to_vec();
    let before = unrooted(&left);
    for object in retention.expired(chains, u64::MAX) {
        left.retain(|other| other != object);
        assert!(unrooted(&left).iter().all(|name| before.contains(name)), "{}", object.name);
    }
    let (fulls, log): (Vec<_>, Vec<_>) = left.iter().partition(|object| object.is_full());
    let indexes = |objects: Vec<&Object>| objects.iter().map(|object| object.end.index).collect();
    (indexes(fulls), indexes(log))
}

#[test]
fn by_count_and_age_of_the_log() {
    let (place, history) = (Place::new("count"), ClusterLog::usual());
    for index in [2, 12, 22, 32] {
        place.full(&history, index);
    }
    let bounds = [2, 7, 12, 17, 22, 27, 35, 40];
    place.log(&history, &bounds);
    let everything = (vec![2, 12, 22, 32], vec![7, 12, 17, 22, 27, 35, 40]);
    assert_eq!(kept(&place, &Retention::default()), everything);
    assert_eq!(kept(&place, &keep(1, 600)), (vec![32], vec![35, 40]));
    assert_eq!(kept(&place, &keep(3, 0)), (vec![12, 22, 32], vec![35, 40]));
    assert_eq!(kept(&place, &keep(3, 600)), (vec![12, 22, 32], vec![17, 22, 27, 35, 40]));
    // Segment 22 is young enough, and needs the older segment 17.
    assert_eq!(kept(&place, &keep(4, 20)), (vec![2, 12, 22, 32], vec![17, 22, 27, 35, 40]));
    place.prune(&keep(1, 0));
    assert_eq!(kept(&place, &Retention::default()), (vec![32], vec![35, 40]));
    assert_eq!(place.restore(&history, Goal::Newest), 40);
}

/// A full backup every eight hours, from Monday 08:00 until Sunday 08:00 of the next week.
#[test]
fn thinning_keeps_the_last_of_each_period() {
    let (place, history) = (Place::new("thin"), ClusterLog::new("v", 40, MONDAY_NS, 8 * HOUR_NS));
    for index in 1..=40 {
        place.full(&history, index);
    }
    let thin = |hours, days, weeks| {
        let (keep_hourly, keep_daily, keep_weekly) = (Some(hours), Some(days), Some(weeks));
        kept(&place, &Retention { keep_hourly, keep_daily, keep_weekly, ..Retention::default() }).0
    };
    assert_eq!(thin(0, 0, 0), [40]);
    assert_eq!(thin(3, 0, 0), [38, 39, 40]);
    assert_eq!(thin(0, 3, 0), [35, 38, 40]);
    assert_eq!(thin(0, 0, 4), [20, 40]);
    let defaults = kept(&place, &Retention { thin: true, ..Retention::default() }).0;
    assert_eq!(defaults, (17..=40).collect::<Vec<_>>());
}

/// At first the new history's full backup is still being taken, so its log cannot be restored, but
/// must stay. The new history may be that of a cluster that has lost its disk, so the old one is
/// pruned only with `--keep-resets`.
#[test]
fn a_new_history_keeps_its_log_and_does_not_displace_the_old_one() {
    let (place, old) = (Place::new("displace"), ClusterLog::usual());
    let new = ClusterLog::new("other", 50, MONDAY_NS + 48 * HOUR_NS, SECOND_NS * 60);
    place.full(&old, 12);
    place.log(&old, &[12, 20, 40]);
    place.log(&new, &[3, 9]);
    assert_eq!(kept(&place, &keep(1, 0)), (vec![12], vec![9, 20, 40]));
    place.full(&new, 3);
    assert_eq!(kept(&place, &keep(1, 0)), (vec![3, 12], vec![9, 20, 40]));
    let no_resets = Retention { keep_resets: Some(0), ..keep(1, 0) };
    assert_eq!(kept(&place, &no_resets), (vec![3, 12], vec![9, 20, 40]));
    place.log(&new, &[9, 50]);
    assert_eq!(kept(&place, &keep(1, 0)), (vec![3, 12], vec![9, 20, 40, 50]));
    assert_eq!(kept(&place, &no_resets), (vec![3], vec![9, 50]));
}

/// The clock goes back an hour at entry 10, so the full backup at index 2 looks like the newest.
/// Pruning must still keep what restores the real newest state.
#[test]
fn a_clock_that_goes_back_does_not_cost_the_newest_state() {
    let (place, mut history) = (Place::new("skew"), ClusterLog::usual());
    history.positions[10..].iter_mut().for_each(|at| at.time_ns -= HOUR_NS);
    place.full(&history, 2);
    place.full(&history, 20);
    place.log(&history, &[2, 9, 20, 40]);
    assert_eq!(kept(&place, &keep(1, 0)), (vec![2, 20], vec![9, 20, 40]));
}

/// A member's clock was a year ahead during one backup.
#[test]
fn a_backup_from_the_future_does_not_displace_the_newest() {
    let (place, mut history) = (Place::new("future"), ClusterLog::usual());
    history.positions[2].time_ns += 365 * 24 * HOUR_NS;
    for index in [2, 12, 22] {
        place.full(&history, index);
    }
    let source = place.source();
    let chains = source.catalog.chains().next().unwrap();
    let expired = keep(1, 0).expired(chains, history.positions[23].time_ns);
    assert_eq!(expired.iter().map(|object| object.end.index).collect::<Vec<_>>(), [12]);
}
