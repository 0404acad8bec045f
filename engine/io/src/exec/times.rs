//! Where a shard's time goes: by class of task, and by the length of the executor's passes.
//!
//! A *pass* runs the ready tasks between two polls of the driver, so a request that arrives during
//! a pass waits for its end. Times are elapsed times, not CPU times: they include periods in which
//! the kernel ran another thread.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::limits::{LONG_PASS_LOG_INTERVAL, LONG_PASS_TIME};
use crate::time::MonoTime;

/// The classes of task, in the order in which a pass runs them.
const CLASSES: [&str; 3] = ["foreground", "deferred", "background"];

/// The inclusive upper bounds of the histogram of pass durations.
const BOUNDS_US: [u64; 13] = [
    100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 5_000_000,
];

/// The timing statistics of one executor. Only that executor writes them, and any thread may read
/// them.
#[derive(Debug, Default)]
pub struct Times {
    class_ns: [AtomicU64; CLASSES.len()],
    passes: [AtomicU64; BOUNDS_US.len() + 1],
}

impl Times {
    /// The upper bounds of the buckets of [`Times::passes`]. The last bucket has none.
    pub fn bounds() -> impl Iterator<Item = Duration> {
        BOUNDS_US.into_iter().map(Duration::from_micros)
    }

    /// The number of passes in each bucket.
    pub fn passes(&self) -> impl Iterator<Item = u64> {
        self.passes.iter().map(|count| count.load(Ordering::Relaxed))
    }

    /// The name of each class of task, and the total time spent in it. These add up to the time of
    /// all passes.
    pub fn classes(&self) -> impl Iterator<Item = (&'static str, Duration)> {
        let times = self.class_ns.iter().map(|ns| Duration::from_nanos(ns.load(Ordering::Relaxed)));
        CLASSES.into_iter().zip(times)
    }
}

/// A pass that took longer than `LONG_PASS_TIME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongPass {
    /// The time of the pass.
    pub took: Duration,
    /// The name of the task that ran the longest.
    pub task: &'static str,
    /// The time of that task.
    pub task_took: Duration,
}

/// Measures the pass in progress, from the clock readings that the executor needs anyway.
#[derive(Default)]
pub(super) struct Stopwatch {
    pub(super) times: Arc<Times>,
    /// The task that was polled last.
    pub(super) task: Cell<&'static str>,
    lap_start: Cell<MonoTime>,
    longest_lap: Cell<(u64, &'static str)>,
    /// A deadline, and the duration of the last reported pass. Until the deadline, only a still
    /// longer pass is reported, so that the log is not flooded.
    reported: Cell<(MonoTime, Duration)>,
}

impl Stopwatch {
    pub(super) fn begin(&self, now: MonoTime) {
        self.lap_start.set(now);
        self.longest_lap.take();
    }

    /// Attributes the time since the previous call to the task that was polled last.
    #[inline]
    pub(super) fn lap(&self, now: MonoTime) {
        let ns = now.0.saturating_sub(self.lap_start.replace(now).0);
        if ns > self.longest_lap.get().0 {
            self.longest_lap.set((ns, self.task.get()));
        }
    }

    /// Records a finished pass. `marks` holds its start, and the time at which each class of task
    /// ended. Returns the pass if it is long enough to be reported.
    pub(super) fn end(&self, marks: [MonoTime; CLASSES.len() + 1]) -> Option<LongPass> {
        let add = |to: &AtomicU64, n| to.store(to.load(Ordering::Relaxed) + n, Ordering::Relaxed);
        for (total, span) in self.times.class_ns.iter().zip(marks.windows(2)) {
            add(total, span[1].0.saturating_sub(span[0].0));
        }
        let [start, .., end] = marks;
        let took = end.since(start);
        add(&self.times.passes[Times::bounds().take_while(|bound| took > *bound).count()], 1);
        let (until, longest) = self.reported.get();
        if took <= LONG_PASS_TIME || (end < until && took <= longest) {
            return None;
        }
        self.reported.set((end + LONG_PASS_LOG_INTERVAL, took));
        let (ns, task) = self.longest_lap.get();
        Some(LongPass { took, task, task_took: Duration::from_nanos(ns) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// Simulates a pass that serves a request for 1 ms and then runs a background job for `job_ms`.
    fn pass(watch: &Stopwatch, start_ms: u64, job_ms: u64) -> Option<LongPass> {
        let [start, served, end] = [0, 1, 1 + job_ms].map(|ms| MonoTime(0) + MS(start_ms + ms));
        watch.begin(start);
        for (task, now) in [("request", served), ("job", end)] {
            watch.task.set(task);
            watch.lap(now);
        }
        watch.end([start, served, served, end])
    }

    #[test]
    fn a_long_pass_names_its_task() {
        let watch = Stopwatch::default();
        assert_eq!(pass(&watch, 0, 24), None);
        let long = Some(LongPass { took: MS(31), task: "job", task_took: MS(30) });
        assert_eq!(pass(&watch, 100, 30), long);
        assert_eq!(pass(&watch, 200, 30), None, "a starved process must not flood its log");
        assert_eq!(pass(&watch, 300, 60).map(|it| it.took), Some(MS(61)));
        assert_eq!(pass(&watch, 60_000, 30), long);
        let classes = [("foreground", MS(5)), ("deferred", MS(0)), ("background", MS(174))];
        assert_eq!(Vec::from_iter(watch.times.classes()), classes);
        let filled = Times::bounds().zip(watch.times.passes()).filter(|(_, count)| *count > 0);
        assert_eq!(Vec::from_iter(filled), [(MS(25), 1), (MS(50), 3), (MS(100), 1)]);
    }
}
