//! Time slices for long background jobs, such as history removal and checkpoints, which share a
//! shard with requests and must not delay them.
//!
//! ```text
//! begin ─► step, step, … until is_over ─► yield to the foreground ─► begin
//! ```
//!
//! A slice is proportional to the time that the foreground used since the previous slice. On an
//! idle shard slices are minimal, so a new request waits very little. On a saturated shard they
//! grow; otherwise the job would starve while requests create more work for it.
//!
//! That proportion is the job's *share*. It rises with the job's age, and an *urgent* job gets as
//! much time as the foreground. A job that no client waits for can be *paced* instead. Its share
//! then grows with how far it has fallen behind its schedule, and it sleeps between slices while
//! clients are writing.

use std::time::Duration;

use ringbolt_io::{Io, MonoTime};

use crate::limits::{
    TIME_SLICE_AGING, TIME_SLICE_FOREGROUND_RATIO, TIME_SLICE_MAX, TIME_SLICE_MIN,
    TIME_SLICE_PACED, TIME_SLICE_PACED_RATIO, TIME_SLICE_URGENT_MAX,
};
use crate::types::RaftIndex;

const WHOLE: u32 = 1 << 12;
/// A paced job becomes urgent when its lag reaches its remaining time divided by this.
const LAG_DIVISOR: u32 = 3;

/// A number from 0 to 1, in units of 1/`WHOLE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fraction(u32);

impl Fraction {
    /// `part` ÷ `whole`, but at most 1.
    pub(super) fn of(part: u64, whole: u64) -> Fraction {
        Fraction::of_wide(part.into(), whole.into())
    }

    /// `part` ÷ `whole` for two durations, but at most 1.
    pub(super) fn of_time(part: Duration, whole: Duration) -> Fraction {
        Fraction::of_wide(part.as_nanos(), whole.as_nanos())
    }

    fn of_wide(part: u128, whole: u128) -> Fraction {
        let units = (part.min(whole) * u128::from(WHOLE)).checked_div(whole);
        Fraction(units.and_then(|units| units.try_into().ok()).unwrap_or(WHOLE))
    }
}

/// What decides how much of the shard's time a job gets in its next slice.
#[derive(Clone, Copy)]
pub(super) enum Pace {
    /// The job is paced by how far it lags: it has `done` a fraction of its work, and `used` a
    /// fraction of the time to its deadline.
    Deadline { done: Fraction, used: Fraction },
    /// The job's share grows with its age. It also takes all idle time.
    Eager,
    /// The job gets the same share as the foreground, and all idle time.
    Urgent,
}

/// The scheduling state of one job.
pub(super) struct TimeSlice {
    started: MonoTime,
    until: MonoTime,
    ended: MonoTime,
    is_boosted: bool,
    /// The applied index at the end of the previous slice.
    applied: Option<RaftIndex>,
    steps: usize,
    steps_max: usize,
}

impl TimeSlice {
    /// Starts a job and its first slice. A slice has at most `steps_max` steps.
    pub(super) fn new(now: MonoTime, steps_max: usize) -> TimeSlice {
        let until = now + TIME_SLICE_MIN;
        TimeSlice {
            started: now,
            until,
            ended: now,
            is_boosted: false,
            applied: None,
            steps: 0,
            steps_max,
        }
    }

    /// Makes the job urgent from now on.
    pub(super) fn boost(&mut self) {
        self.is_boosted = true;
    }

    /// Starts the next slice, after the job has yielded.
    pub(super) fn begin(&mut self, now: MonoTime) {
        self.begin_with(now, Pace::Eager);
    }

    /// Rests if `pace` allows it, yields, and starts the next slice.
    pub(super) async fn next(&mut self, io: &Io, pace: Pace, applied: RaftIndex) {
        if let Some(rest) = self.rest(pace, applied) {
            io.sleep(rest).await;
        }
        io.yield_background().await;
        self.begin_with(io.now(), pace);
    }

    /// How long a paced job sleeps before its next slice, if at all. The shard's idle time is not
    /// free while clients write: they need the core for other threads.
    fn rest(&mut self, pace: Pace, applied: RaftIndex) -> Option<Duration> {
        let has_writes = self.applied.replace(applied).is_some_and(|last| last != applied);
        let share = self.share(self.ended, pace);
        (has_writes && share < WHOLE && matches!(pace, Pace::Deadline { .. }))
            .then(|| TIME_SLICE_PACED * WHOLE / share)
    }

    fn begin_with(&mut self, now: MonoTime, pace: Pace) {
        let share = self.share(now, pace);
        let longest = if share < WHOLE { TIME_SLICE_MAX } else { TIME_SLICE_URGENT_MAX };
        self.until = now + (now.since(self.ended) * share / WHOLE).clamp(TIME_SLICE_MIN, longest);
        self.steps = 0;
    }

    fn share(&self, now: MonoTime, pace: Pace) -> u32 {
        let (ratio, Fraction(backlog)) = match pace {
            _ if self.is_boosted => return WHOLE,
            Pace::Urgent => return WHOLE,
            Pace::Eager => {
                let Fraction(age) = Fraction::of_time(now.since(self.started), TIME_SLICE_AGING);
                (TIME_SLICE_FOREGROUND_RATIO, Fraction(age * age / WHOLE))
            }
            Pace::Deadline { done, used } => {
                let (lag, left) = (used.0.saturating_sub(done.0), WHOLE - used.0);
                (TIME_SLICE_PACED_RATIO, Fraction::of((LAG_DIVISOR * lag).into(), left.into()))
            }
        };
        backlog + (WHOLE - backlog) / ratio
    }

    /// Lets the current slice last at least until `until`.
    pub(super) fn extend_to(&mut self, until: MonoTime) {
        self.until = self.until.max(until);
    }

    /// Counts a finished step and returns whether the job must yield before the next one.
    pub(super) fn is_over(&mut self, now: MonoTime) -> bool {
        self.steps += 1;
        self.ended = now;
        self.steps >= self.steps_max || now >= self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_micros(10);

    /// The steps in a slice of a job that is `after` old, once the foreground has run for
    /// `foreground`.
    fn steps(is_boosted: bool, after: Duration, foreground: Duration, steps_max: usize) -> usize {
        let mut now = MonoTime(1_000_000);
        let mut slice = TimeSlice::new(now, steps_max);
        if is_boosted {
            slice.boost();
        }
        now = now + after;
        slice.is_over(now);
        now = now + foreground;
        slice.begin(now);
        for count in 1.. {
            now = now + STEP;
            if slice.is_over(now) {
                return count;
            }
        }
        unreachable!("every slice ends")
    }

    /// Slices grow with the foreground's time, within the limits on their duration and steps.
    #[test]
    fn a_job_does_not_starve_on_a_saturated_shard() {
        let steps = |foreground, steps_max| steps(true, Duration::ZERO, foreground, steps_max);
        assert_eq!(steps(Duration::from_micros(5), 1000), 2);
        assert_eq!(steps(Duration::from_millis(2), 1000), 200);
        assert_eq!(steps(Duration::from_secs(2), 1000), 200, "a slice lasts at most 2 ms");
        assert_eq!(steps(Duration::from_secs(2), 16), 16);
    }

    /// At 70 % load, a job that took half of the shard's time would make every request queue up.
    #[test]
    fn a_low_priority_job_leaves_most_time_to_requests() {
        let steps = |after| steps(false, after, Duration::from_millis(3), 1000);
        assert_eq!(steps(Duration::ZERO), 38);
        assert_eq!(steps(TIME_SLICE_AGING / 2), 50, "a slice lasts at most 0.5 ms");
        assert_eq!(steps(TIME_SLICE_AGING), 200, "aging guarantees that the job finishes");
    }

    /// Paces a job of `steps` to a deadline of 1 s. Returns its steps in each tenth of a second.
    fn paced(steps: u64, has_writes: bool) -> Vec<u64> {
        let (mut now, mut tenths) = (MonoTime(0), Vec::new());
        let mut slice = TimeSlice::new(now, usize::MAX);
        for step in 0..steps {
            tenths.resize(usize::try_from(now.0 / 100_000_000 + 1).unwrap(), 0);
            *tenths.last_mut().unwrap() += 1;
            now = now + STEP;
            if slice.is_over(now) {
                let (done, used) = (Fraction::of(step, steps), Fraction::of(now.0, 1_000_000_000));
                let pace = Pace::Deadline { done, used };
                let applied = RaftIndex(step * u64::from(has_writes));
                now = now + slice.rest(pace, applied).unwrap_or_default();
                slice.begin_with(now, pace);
            }
        }
        tenths
    }

    #[test]
    fn a_paced_job_is_spread_evenly_up_to_its_deadline() {
        for steps in [5_000, 10_000, 20_000] {
            let tenths = paced(steps, true);
            assert!(tenths[..10].iter().sum::<u64>() >= steps * 99 / 100, "{tenths:?}");
            assert!(tenths.iter().all(|tenth| *tenth < steps / 7), "{tenths:?}");
        }
        assert_eq!(paced(200, true), [200], "a small job ends early");
        assert_eq!(paced(5_000, false), [5_000], "an idle member does not rest");
    }
}
