//! Time slices for long background jobs (history removal, checkpoints) that share a shard with
//! requests.
//!
//! ```text
//! begin ─► step, step, … until is_over ─► yield to the foreground ─► begin
//! ```
//!
//! A slice is proportional to the time that the foreground used since the previous slice. On an
//! idle shard slices are minimal, so a new request waits very little. On a saturated shard they
//! grow; otherwise the job would starve while requests create more work for it.
//!
//! A job starts at low priority, with 1/`TIME_SLICE_FOREGROUND_RATIO` of the foreground's time,
//! which leaves a busy but unsaturated shard enough for its requests. After `TIME_SLICE_AGING` or a
//! `boost`, it gets as much time as the foreground.

use ringbolt_io::MonoTime;

use crate::limits::{
    TIME_SLICE_AGING, TIME_SLICE_FOREGROUND_RATIO, TIME_SLICE_MAX, TIME_SLICE_MIN,
};

/// The scheduling state of one job.
pub(super) struct TimeSlice {
    until: MonoTime,
    ended: MonoTime,
    /// After this time the job gets the same share as the foreground.
    low_priority_until: MonoTime,
    steps: usize,
    steps_max: usize,
}

impl TimeSlice {
    /// Starts a job and its first slice. A slice has at most `steps_max` steps.
    pub(super) fn new(now: MonoTime, steps_max: usize) -> TimeSlice {
        let (until, low_priority_until) = (now + TIME_SLICE_MIN, now + TIME_SLICE_AGING);
        TimeSlice { until, ended: now, low_priority_until, steps: 0, steps_max }
    }

    /// Gives the job the same share as the foreground from now on, because it has become urgent.
    pub(super) fn boost(&mut self) {
        self.low_priority_until = MonoTime::default();
    }

    /// Starts the next slice, after the job has yielded.
    pub(super) fn begin(&mut self, now: MonoTime) {
        self.begin_with(now, false);
    }

    /// Like `begin`. If `is_hurried`, this one slice gets the same share as the foreground.
    pub(super) fn begin_with(&mut self, now: MonoTime, is_hurried: bool) {
        let is_low = now < self.low_priority_until && !is_hurried;
        let ratio = if is_low { TIME_SLICE_FOREGROUND_RATIO } else { 1 };
        self.until = now + (now.since(self.ended) / ratio).clamp(TIME_SLICE_MIN, TIME_SLICE_MAX);
        self.steps = 0;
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
    use std::time::Duration;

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
        assert_eq!(steps(Duration::from_secs(2), 1000), 400, "a slice lasts at most 4 ms");
        assert_eq!(steps(Duration::from_secs(2), 16), 16);
    }

    /// At 70 % load, a job that took half of the shard's time would make every request queue up.
    #[test]
    fn a_low_priority_job_leaves_most_time_to_requests() {
        let steps = |after| steps(false, after, Duration::from_millis(3), 1000);
        assert_eq!(steps(Duration::ZERO), 38);
        assert_eq!(steps(TIME_SLICE_AGING), 300, "aging guarantees that the job finishes");
    }
}
