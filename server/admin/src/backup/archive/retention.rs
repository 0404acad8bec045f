//! Which objects a pruning keeps. Each cluster at a location is pruned on its own.
//!
//! * RT1: the newest full backup stays, with everything that continues it or is newer.
//! * RT2: the newest state that can be restored stays, with its route. So does the one with the
//!   highest revision, above which a restore sets its fence.
//! * RT3: any other segment stays only together with its route from a full backup that stays.
//! * RT4: the log is deleted from its end, and full backups last, so that an interrupted pruning
//!   leaves nothing that it made unrestorable.
//! * RT5: the last state with keys before each reset stays, with its route and what shows the
//!   reset. So does the newest state with keys.
//! * RT6: the first backup of an emptied store stays as long as the state before it, because it
//!   shows a restore for how long the new store has been in use.

use std::cmp::Reverse;
use std::time::Duration;

use ringbolt_connect::quantity;

use super::catalog::{Chains, Link};
use super::limits::FUTURE_NS;
use super::name::Object;
use super::resets::{LastState, Resets};

const HOUR_NS: u64 = 3600 * 1_000_000_000;
const DAY_NS: u64 = 24 * HOUR_NS;
const HOURLY_DEFAULT: usize = 24;
const DAILY_DEFAULT: usize = 7;
const WEEKLY_DEFAULT: usize = 4;
const LOG_DEFAULT: Duration = Duration::from_nanos(DAY_NS);

/// The flags that say what is kept. Without any, everything is.
#[derive(clap::Args, Clone, Debug, Default)]
#[command(next_help_heading = "Retention (without any of these flags, everything is kept)")]
pub struct Retention {
    /// Keep the newest N full backups
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Keep all full backups of the newest hour, and before that one per hour, day and week
    #[arg(long)]
    pub thin: bool,
    /// Like --thin, with one full backup for each of the last N hours [default: 24]
    #[arg(long, value_name = "N")]
    pub keep_hourly: Option<usize>,
    /// Like --thin, with one full backup for each of the last N days (UTC) [default: 7]
    #[arg(long, value_name = "N")]
    pub keep_daily: Option<usize>,
    /// Like --thin, with one full backup for each of the last N weeks [default: 4]
    #[arg(long, value_name = "N")]
    pub keep_weekly: Option<usize>,
    /// Keep the log of writes for this long, such as 0s, 36h or 7d, even where a newer full backup
    /// exists [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    pub keep_log: Option<Duration>,
    /// Keep the last non-empty state before only the newest N resets. A reset is a loss of writes
    /// or a new store, such as after a restore [default: all]
    #[arg(long, value_name = "N")]
    pub keep_resets: Option<usize>,
}

impl Retention {
    /// True if there is a policy.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.keep.is_some() || self.thins() || self.keep_log.is_some()
    }

    /// The objects to delete, in the order of RT4.
    #[must_use]
    pub fn expired<'a>(&self, chains: &'a Chains, now_ns: u64) -> Vec<&'a Object> {
        let all = self.staying(chains, now_ns, u64::MAX).filter(|_| self.is_set());
        let Some(mut stays) = all else { return Vec::new() };
        // A backup from a clock that was far ahead must not displace the real newest ones.
        let present = self.staying(chains, now_ns, now_ns.saturating_add(FUTURE_NS));
        stays.iter_mut().zip(present.unwrap_or_default()).for_each(|(one, other)| *one |= other);
        let expired = chains.objects().iter().zip(stays).rev().filter(|(_, stays)| !stays);
        let mut expired: Vec<&Object> = expired.map(|(object, _)| object).collect();
        expired.sort_by_key(|object| object.is_full());
        expired
    }

    /// For each object, whether the pruning keeps it, if only objects dated up to `until_ns` can
    /// count as the newest backups. `None` if there is no full backup up to that time.
    fn staying(&self, chains: &Chains, now_ns: u64, until_ns: u64) -> Option<Vec<bool>> {
        let objects = chains.objects();
        let time_ns = |number: usize| objects[number].end.time_ns;
        let counts = |number: usize| time_ns(number) <= until_ns;
        let fulls = (0..objects.len()).filter(|n| objects[*n].is_full() && counts(*n));
        let mut fulls: Vec<usize> = fulls.collect();
        // Sort by each backup's own name. An order that is derived from the log would change once
        // that log is pruned. If the two orders differ, RT2 still keeps the newest state.
        fulls.sort_by_key(|number| Reverse((objects[*number].own_order(), *number)));
        let newest_full = *fulls.first()?;

        let mut stays = chains.descendants(newest_full, Link::Doubtful);
        let times_ns: Vec<u64> = fulls.iter().map(|number| time_ns(*number)).collect();
        for (number, is_kept) in fulls.iter().zip(self.keeps_fulls(&times_ns)) {
            stays[*number] = is_kept;
        }
        let all = chains.routes(|_, _| true);
        let newest = chains.newest(|number| all.is_certain(number) && counts(number));
        let newest = newest.unwrap_or(newest_full);
        let mut ends =
            Vec::from_iter(chains.highest_above(newest, &all).into_iter().chain([newest]));
        ends.extend(chains.newest(|number| all.is_certain(number) && !objects[number].is_empty()));
        let resets = Resets::of(chains);
        for state in self.states_before(&resets) {
            ends.extend(state.companions.iter().chain([&state.number]));
        }
        for number in ends.into_iter().filter_map(|end| all.to(end)).flatten() {
            stays[number] = true;
        }
        if let Some((_, first)) = resets.last_emptying().filter(|(before, _)| stays[*before]) {
            all.to(first).into_iter().flatten().for_each(|number| stays[number] = true);
        }

        // Ages count from the newest backup, so that nothing expires while no runner is at work.
        let window = self.keep_log.unwrap_or(LOG_DEFAULT);
        let window_ns = u64::try_from(window.as_nanos()).unwrap_or(u64::MAX);
        let oldest_ns = now_ns.min(time_ns(newest)).saturating_sub(window_ns);
        let routes = chains.routes(|previous, number| previous.is_some() || stays[number]);
        for number in (0..objects.len()).rev().filter(|number| !objects[*number].is_full()) {
            let is_recent = time_ns(number) > oldest_ns && routes.reaches(number);
            // A segment whose full backup is still being taken has no logical time yet, so it is
            // judged by its wall time.
            let is_newer = chains.order(number) > chains.order(newest_full)
                || (!all.reaches(number) && time_ns(number) > time_ns(newest_full));
            stays[number] |= is_recent || is_newer;
            if let Some(previous) = routes.previous(number).filter(|_| stays[number]) {
                stays[previous] = true;
            }
        }
        Some(stays)
    }

    /// The states from before resets that stay. A store that is emptied again and again must not
    /// push out its last good state, so the largest state that is still missed does not count
    /// against `--keep-resets`, unless that is 0.
    fn states_before<'a>(&self, resets: &'a Resets<'_>) -> impl Iterator<Item = &'a LastState> {
        let count = self.keep_resets.unwrap_or(usize::MAX);
        let largest = resets.emptied().into_iter().min_by_key(|it| Reverse(resets.keys_of(it)));
        resets.states().iter().rev().take(count).chain(largest.filter(|_| count > 0))
    }

    fn thins(&self) -> bool {
        self.thin || self.keep_hourly.or(self.keep_daily).or(self.keep_weekly).is_some()
    }

    /// For the times of the full backups, newest first, whether each stays. Only periods that have
    /// a backup count, so neither a pause nor a wrong clock expires many at once.
    fn keeps_fulls(&self, times_ns: &[u64]) -> Vec<bool> {
        let count = self.keep.map_or(if self.thins() { 1 } else { usize::MAX }, |n| n as usize);
        let mut stays: Vec<bool> = (0..times_ns.len()).map(|place| place < count).collect();
        if !self.thins() {
            return stays;
        }
        for (stays, time_ns) in stays.iter_mut().zip(times_ns) {
            *stays |= time_ns / HOUR_NS == times_ns[0] / HOUR_NS;
        }
        let hour: fn(u64) -> u64 = |time_ns| time_ns / HOUR_NS;
        let day: fn(u64) -> u64 = |time_ns| time_ns / DAY_NS;
        // The epoch was a Thursday, and a week starts on Monday.
        let week: fn(u64) -> u64 = |time_ns| (time_ns / DAY_NS + 3) / 7;
        for (period, count) in [
            (hour, self.keep_hourly.unwrap_or(HOURLY_DEFAULT)),
            (day, self.keep_daily.unwrap_or(DAILY_DEFAULT)),
            (week, self.keep_weekly.unwrap_or(WEEKLY_DEFAULT)),
        ] {
            let is_last = |place: &usize| {
                *place == 0 || period(times_ns[*place]) != period(times_ns[*place - 1])
            };
            for place in (0..times_ns.len()).filter(is_last).take(count) {
                stays[place] = true;
            }
        }
        stays
    }
}
