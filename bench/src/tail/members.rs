//! What the members tell about themselves: their term, their CPU time and the durations of their
//! event loop's passes.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use crate::client::{Metrics, Target};
use crate::driver::{float, pause, whole};
use crate::limits::{
    STALL_TIME_DEFAULT, TAIL_IDLE_CPU_MAX, TAIL_SETTLE_CHECKS_MAX, TAIL_SETTLE_INTERVAL_DIVISOR,
};
use crate::report::jobs::PASS;
use crate::report::model::{Better, Figure};
use crate::report::text::MICROSECONDS;

const PASSES: &str = "ringbolt_executor_pass_duration_seconds";
const CPU: &str = "process_cpu_seconds_total";

/// The cumulative counts of the passes of all members and threads, by their upper bound in µs.
pub struct Passes(BTreeMap<u64, u64>);

/// Returns the highest Raft term of any member.
pub fn term(target: &Target) -> io::Result<u64> {
    (0..target.endpoints.len()).try_fold(0, |term, it| Ok(target.status(it)?.raft_term.max(term)))
}

/// Waits until the members are idle, so that a job is not charged with the checkpoint of the one
/// before it. Returns false if they stay busy. `time` is that of `--duration`.
pub fn settle(target: &Target, time: Duration) -> io::Result<bool> {
    let cpu_s = || metrics(target).numbers(CPU).map(|(_, seconds)| seconds).sum::<f64>();
    let (interval, mut before) = (time / TAIL_SETTLE_INTERVAL_DIVISOR, cpu_s());
    let idle_s = TAIL_IDLE_CPU_MAX.as_secs_f64() * target.endpoints.len() as f64;
    for _ in 0..TAIL_SETTLE_CHECKS_MAX {
        pause(interval)?;
        let now = cpu_s();
        if now - std::mem::replace(&mut before, now) <= idle_s {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the metrics of all members, or nothing if one of them gives none.
fn metrics(target: &Target) -> Metrics {
    let each = target.endpoints.iter().map(|it| target.metrics(it, STALL_TIME_DEFAULT));
    each.collect::<io::Result<Metrics>>().unwrap_or_default()
}

impl Passes {
    /// Reads the histogram. It is empty for a server that lacks it.
    pub fn scrape(target: &Target) -> Passes {
        Passes::of(&metrics(target))
    }

    /// Returns the upper bound of the highest bucket that has grown. Above the last bound, it
    /// returns that as a lower bound.
    pub fn longest_since(&self, earlier: &Passes) -> Option<Figure> {
        let growth = |bound: &u64| self.0.get(bound)?.checked_sub(*earlier.0.get(bound)?);
        let all = growth(&u64::MAX).filter(|all| *all > 0)?;
        let finite = || self.0.keys().filter(|bound| **bound < u64::MAX);
        let enclosing = finite().find(|bound| growth(bound) >= Some(all));
        let us = float(*enclosing.or(finite().next_back())?);
        let figure = Figure::new(PASS, MICROSECONDS, us, Better::Lower);
        Some(Figure { is_lower_bound: enclosing.is_none(), ..figure })
    }

    fn of(metrics: &Metrics) -> Passes {
        let mut counts = BTreeMap::<u64, u64>::new();
        for (_, bucket) in metrics.buckets(PASSES) {
            let total = counts.entry(whole((bucket.less_than * 1e6).round())).or_default();
            *total = total.saturating_add(whole(bucket.count));
        }
        Passes(counts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One thread has these counts, and another is idle.
    fn passes(counts: [u64; 3]) -> Passes {
        let lines = ["0.001", "0.025", "+Inf"].iter().zip(counts).map(|(bound, count)| {
            format!(
                "{PASSES}_bucket{{shard=\"0\",le=\"{bound}\"}} {count:e}\n\
                 {PASSES}_bucket{{shard=\"1\",le=\"{bound}\"}} 4\n"
            )
        });
        let text = format!("# TYPE {PASSES} histogram\n{}", lines.collect::<Vec<_>>().concat());
        Passes::of(&Metrics::parse(&text))
    }

    #[test]
    fn the_longest_pass_is_in_the_highest_bucket_that_has_grown() {
        let longest = |counts| {
            let figure = passes(counts).longest_since(&passes([5, 6, 7]));
            figure.map(|it| (whole(it.value), it.is_lower_bound))
        };
        assert_eq!(longest([15, 16, 17]), Some((1000, false)));
        assert_eq!(longest([15, 17, 18]), Some((25_000, false)));
        assert_eq!(longest([15, 17, 19]), Some((25_000, true)));
        assert_eq!(longest([1, 1, 1]), None, "a restarted server");
        let none = Passes::of(&Metrics::default());
        assert!(none.longest_since(&none).is_none());
    }
}
