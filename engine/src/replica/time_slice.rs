//! How much of its shard's time a long job takes.
//!
//! ```text
//!   begin ─► piece, piece, … is_over? ─► others run ─► begin
//! ```
//! One piece where the others hardly ran since the last, so that nobody waits for more; a part of
//! the time they took where they took long: a saturated shard would else let the job starve while
//! it makes more work for it. That part is small for a while, which leaves a shard that is well
//! used, but not saturated, the time that its calls need; then it is as much as they take.

use ringbolt_io::MonoTime;

use crate::limits::{
    TIME_SLICE_AGING, TIME_SLICE_FOREGROUND_RATIO, TIME_SLICE_MAX, TIME_SLICE_MIN,
};

/// The turns of one job.
pub(super) struct TimeSlice {
    until: MonoTime,
    ended: MonoTime,
    /// From then on it has as much as the others.
    low_priority_until: MonoTime,
    steps: usize,
    steps_max: usize,
}

impl TimeSlice {
    /// The job begins; a turn of it has at most so many pieces.
    pub(super) fn new(now: MonoTime, steps_max: usize) -> TimeSlice {
        let (until, low_priority_until) = (now + TIME_SLICE_MIN, now + TIME_SLICE_AGING);
        TimeSlice { until, ended: now, low_priority_until, steps: 0, steps_max }
    }

    /// Somebody waits for it: from now on it has as much as the others.
    pub(super) fn boost(&mut self) {
        self.low_priority_until = MonoTime::default();
    }

    /// Others have run: the next turn begins.
    pub(super) fn begin(&mut self, now: MonoTime) {
        let ratio = if now < self.low_priority_until { TIME_SLICE_FOREGROUND_RATIO } else { 1 };
        self.until = now + (now.since(self.ended) / ratio).clamp(TIME_SLICE_MIN, TIME_SLICE_MAX);
        self.steps = 0;
    }

    /// A piece is done: whether others run before the next.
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

    /// How many pieces a turn has after the others took `others`, so long after the job began.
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
        unreachable!("a turn ends")
    }

    /// A shard that is always busy gives a job its part, an idle one gives it little at a time.
    #[test]
    fn a_job_does_not_starve_on_a_saturated_shard() {
        let steps = |foreground, steps_max| steps(true, Duration::ZERO, foreground, steps_max);
        assert_eq!(steps(Duration::from_micros(5), 1000), 2);
        assert_eq!(steps(Duration::from_millis(2), 1000), 200);
        assert_eq!(steps(Duration::from_secs(2), 1000), 400, "nobody waits for more than 4 ms");
        assert_eq!(steps(Duration::from_secs(2), 16), 16);
    }

    /// At 70 % of what a shard can do a removal that took half of its time kept every call waiting.
    #[test]
    fn a_low_priority_job_leaves_most_time_to_requests() {
        let steps = |after| steps(false, after, Duration::from_millis(3), 1000);
        assert_eq!(steps(Duration::ZERO), 38);
        assert_eq!(steps(TIME_SLICE_AGING), 300, "one that never ends would be worse");
    }
}
