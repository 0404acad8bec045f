//! A command that takes a time succeeds exactly if the backups reach that time.

use std::time::Duration;

use clap::Parser;
use proptest::prelude::*;

use super::super::archive::{now_ns, timestamp};
use super::super::{log, verify};
use super::*;
use crate::backup::ClusterBackups;

const MINUTE_NS: u64 = 60 * SECOND_NS;
const ENTRIES: usize = 24;

/// What a runner has stored between two of its polls, and what has survived of it.
#[derive(Clone, Copy, Debug)]
struct Poll {
    entries: usize,
    has_segment: bool,
    has_full: bool,
}

#[derive(Parser)]
struct LogFlags {
    #[command(flatten)]
    options: log::Options,
}

fn log_options(place: &Place, flags: &str) -> log::Options {
    let from = format!("--from={}", place.root.display());
    let words = ["log", &from, "--prefix=none"].into_iter().chain(flags.split_whitespace());
    LogFlags::parse_from(words).options
}

/// The model counts in half minutes: tick `2 * i` is the time of entry `i`, and the next tick lies
/// between two entries.
fn time_ns(tick: usize) -> u64 {
    MONDAY_NS + tick as u64 * MINUTE_NS / 2
}

/// Stores the objects of `polls`. Returns for each tick whether its state can be restored, and the
/// last tick of any object.
fn store(place: &Place, history: &ClusterLog, polls: &[Poll]) -> (Vec<bool>, usize) {
    let (mut is_known, mut index, mut last_tick) = (vec![false; 2 * ENTRIES + 8], 2, 4);
    place.full(history, index);
    is_known[last_tick] = true;
    for poll in polls {
        let end = index + poll.entries;
        if poll.has_segment {
            place.log(history, &[index, end]);
            let is_rooted = is_known[2 * index];
            is_known[2 * index..=2 * end].fill(is_rooted);
        }
        if poll.has_full {
            place.full(history, end);
            is_known[2 * end] = true;
        }
        if poll.has_segment || poll.has_full {
            last_tick = 2 * end;
        }
        index = end;
    }
    (is_known, last_tick)
}

fn polls() -> impl Strategy<Value = Vec<Poll>> {
    let poll = (1..=3_usize, prop::bool::weighted(0.75), prop::bool::weighted(0.3));
    let poll =
        poll.prop_map(|(entries, has_segment, has_full)| Poll { entries, has_segment, has_full });
    prop::collection::vec(poll, 0..=(ENTRIES - 2) / 3)
}

/// The time after the last `--to-time` in a refusal.
fn offered(refusal: &str) -> Option<u64> {
    refusal.rsplit_once("--to-time ").map(|(_, time)| crate::backup::parse_time(time).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_state_is_right_or_refused_with_the_last_one_before_it(polls in polls()) {
        let (place, history) = (Place::new("times-state"), ClusterLog::usual());
        let (is_known, _) = store(&place, &history, &polls);
        let source = &place.source();
        let chains = source.catalog.chains().next().unwrap();
        let backups = ClusterBackups { source, identities: &place.identities, chains };
        let last_known = |before: usize| is_known[..before].iter().rposition(|it| *it);
        prop_assert_eq!(Some(backups.end_ns()), last_known(is_known.len()).map(time_ns));
        for (tick, is_reached) in is_known.iter().enumerate() {
            match backups.keys_at(Goal::Time(time_ns(tick))) {
                Ok((keys, _)) => {
                    prop_assert!(*is_reached, "tick {tick} is answered");
                    prop_assert_eq!(keys.hash_now(), history.state_at(tick / 2).mvcc.hash_now());
                }
                Err(refusal) => {
                    prop_assert!(!is_reached, "tick {tick}: {refusal}");
                    prop_assert_eq!(offered(&refusal), last_known(tick).map(time_ns));
                }
            }
        }
    }

    #[test]
    fn a_log_succeeds_only_if_no_change_can_be_missing(
        polls in polls(),
        ranges in prop::collection::vec((0..40_usize, 0..12_usize, 0..3), 8),
    ) {
        let (place, history) = (Place::new("times-log"), ClusterLog::usual());
        let (is_known, last_tick) = store(&place, &history, &polls);
        let source = place.source();
        let chains = source.catalog.chains().next().unwrap();
        for (first, length, form) in ranges {
            let since = format!("--since={}", timestamp(time_ns(first)));
            let until = format!("--until={}", timestamp(time_ns(first + length)));
            let (flags, ticks) = match form {
                0 => (format!("{since} {until}"), first..=first + length),
                1 => (since, first..=last_tick.max(first)),
                _ => (until, first + length..=first + length),
            };
            let result = log::check_times(chains, &log_options(&place, &flags));
            let is_reached = is_known[ticks].iter().all(|it| *it);
            prop_assert_eq!(result.is_ok(), is_reached, "{}: {:?}", flags, result);
        }
    }
}

#[test]
fn a_later_backup_of_the_same_state_proves_that_the_cluster_was_idle() {
    let (place, mut history) = (Place::new("times-idle"), ClusterLog::usual());
    place.full(&history, 2);
    place.log(&history, &[2, 9]);
    let later_ns = history.positions[9].time_ns + 1;
    let parts = ["end at 2027-01-11T00:09:00Z (revision 9)", "--to-time 2027-01-11T00:09:00Z"];
    assert_says(&place.refusal(Goal::Time(later_ns)), &parts);
    history.positions[9].time_ns += DAY_NS;
    place.full(&history, 9);
    assert_eq!(place.restore(&history, Goal::Time(later_ns)), 9);
}

/// The last write came through a member whose clock is ahead of the leader's, so it is dated after
/// the end of its segment. The `--to-time` that a refusal offers must still restore it.
#[test]
fn the_offered_time_restores_the_last_write() {
    let (place, mut history) = (Place::new("times-skew"), ClusterLog::usual());
    history.positions[9].time_ns -= SECOND_NS;
    place.full(&history, 2);
    place.log(&history, &[2, 9]);
    let end_ns = offered(&place.refusal(Goal::Time(MONDAY_NS + DAY_NS))).unwrap();
    assert_eq!(place.restore(&history, Goal::Time(end_ns)), 9);
}

#[test]
fn a_restored_state_has_its_time() {
    let (place, history) = (Place::new("times-restored"), ClusterLog::usual());
    place.full(&history, 2);
    place.log(&history, &[2, 9]);
    let source = place.source();
    let mut search =
        Search::new(&source, &place.identities, source.catalog.chains().next().unwrap());
    for (goal, tick) in [(Goal::Newest, 18), (Goal::Revision(5), 8), (Goal::Time(time_ns(7)), 7)] {
        assert_eq!(search.reach(goal).unwrap().time_ns, time_ns(tick));
    }
}

#[test]
fn the_log_of_backups_that_ended_an_hour_ago() {
    let place = Place::new("times-stale");
    let history = ClusterLog::new("v", 9, now_ns() - 69 * MINUTE_NS, MINUTE_NS);
    place.full(&history, 2);
    let segments = place.log(&history, &[2, 5, 9]);
    let run = |flags| log::run(&log_options(&place, flags));
    assert_eq!(run("--since=65m"), Ok(()));
    for flags in ["--since=5m", "--since=65m --until=now"] {
        assert_says(&run(flags).unwrap_err(), &["the backups end at", "(revision 9), 1h"]);
    }
    assert_says(&run("--since=2h").unwrap_err(), &["the backups begin at"]);
    fs::remove_file(&segments[0]).unwrap();
    assert_says(&run("").unwrap_err(), &["cannot be replayed"]);
}

#[test]
fn a_date_in_the_future_does_not_pass_for_a_fresh_backup() {
    let check = |time_ns| verify::check_age(time_ns, Duration::from_secs(3600));
    assert_eq!(check(now_ns() - 30 * MINUTE_NS), Ok(()));
    assert_says(&check(now_ns() - 61 * MINUTE_NS).unwrap_err(), &["older than --max-age 1h"]);
    assert_says(&check(now_ns() + DAY_NS).unwrap_err(), &["in the future"]);
}
