//! Limits a line that keeps repeating, so that it does not bury the line that gives its cause.
//!
//! Lines with the same message and topic are counted in periods. The first few of a period are
//! written, and when the period ends, one more line tells how many were left out. While the flood
//! lasts, each further period has a single example. A pause ends the flood.

use std::collections::BTreeMap;
use std::time::Duration;

use ringbolt_io::WallTime;

use crate::config::notice::{Fields, Level};
use crate::limits::{
    LOG_REPEATS_KINDS_MAX, LOG_REPEATS_MAX, LOG_REPEATS_PAUSE, LOG_REPEATS_PERIOD,
};

/// Counts the recent lines of each kind, and decides which of them are written.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    /// The current period of each kind of line, keyed by message and topic.
    periods: BTreeMap<String, Period>,
}

#[derive(Debug)]
struct Period {
    level: Level,
    start: WallTime,
    last_line: WallTime,
    count: u64,
    /// How many lines may be written in this period.
    allowance: u64,
}

/// The lines of one kind that a period has left out.
#[derive(Debug, PartialEq)]
pub(super) struct LeftOut {
    pub(super) level: Level,
    kind: String,
    count: u64,
}

impl LeftOut {
    pub(super) const MESSAGE: &str = "similar lines were left out";

    pub(super) fn fields(&self) -> Fields {
        vec![("lines", self.count.into()), ("like", self.kind.as_str().into())]
    }
}

impl Limiter {
    /// Counts a line, and returns whether it is written. Each `topic` of a message, such as the
    /// method of a slow call, has a limit of its own.
    pub(super) fn admits(
        &mut self,
        now: WallTime,
        level: Level,
        message: &str,
        topic: &str,
    ) -> bool {
        let kind =
            if topic.is_empty() { message.to_owned() } else { format!("{message}: {topic}") };
        if self.periods.len() >= LOG_REPEATS_KINDS_MAX && !self.periods.contains_key(&kind) {
            return true;
        }
        let first =
            Period { level, start: now, last_line: now, count: 0, allowance: LOG_REPEATS_MAX };
        let period = self.periods.entry(kind).or_insert(first);
        period.last_line = now;
        period.count += 1;
        period.count <= period.allowance
    }

    /// Whether there is no period that has yet to end.
    pub(super) fn is_idle(&self) -> bool {
        self.periods.is_empty()
    }

    /// Ends the periods that are over.
    pub(super) fn end_due(&mut self, now: WallTime) -> Vec<LeftOut> {
        // A clock that was set back must not prolong a period.
        let since = |time: WallTime| Duration::from_nanos(now.0.abs_diff(time.0));
        let mut left_out = Vec::new();
        self.periods.retain(|kind, period| {
            let has_paused = since(period.last_line) >= LOG_REPEATS_PAUSE;
            if !has_paused && since(period.start) < LOG_REPEATS_PERIOD {
                return true;
            }
            left_out.extend(period.left_out(kind));
            let is_flood = !has_paused && period.count > LOG_REPEATS_MAX;
            *period = Period { start: now, count: 0, allowance: 1, ..*period };
            is_flood
        });
        left_out
    }

    /// Ends all periods, so that each kind of line is written again.
    pub(super) fn end_all(&mut self) -> Vec<LeftOut> {
        let periods = std::mem::take(&mut self.periods);
        periods.iter().filter_map(|(kind, period)| period.left_out(kind)).collect()
    }
}

impl Period {
    fn left_out(&self, kind: &str) -> Option<LeftOut> {
        let count = self.count.saturating_sub(self.allowance);
        (count > 0).then(|| LeftOut { level: self.level, kind: kind.to_owned(), count })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers `lines(second)` slow puts in each second. Returns the seconds of the written lines,
    /// and the second and the count of each report.
    fn run(seconds: u64, lines: impl Fn(u64) -> u64) -> (Vec<u64>, Vec<(u64, u64)>) {
        let (mut limiter, mut written, mut reports) = (Limiter::default(), Vec::new(), Vec::new());
        for second in 0..seconds {
            let now = WallTime(second * 1_000_000_000);
            reports.extend(limiter.end_due(now).iter().map(|left_out| (second, left_out.count)));
            let admitted =
                (0..lines(second)).filter(|_| limiter.admits(now, Level::Warn, "slow", "Put"));
            written.extend(admitted.map(|_| second));
        }
        (written, reports)
    }

    #[test]
    fn a_flood_is_counted_while_it_lasts_and_when_it_ends() {
        let (written, reports) = run(100, |second| match second {
            ..65 => 100,
            80 => 2,
            _ => 0,
        });
        assert_eq!(written, [vec![0; 10], vec![30, 60, 80, 80]].concat());
        assert_eq!(reports, [(30, 2990), (60, 2999), (74, 499)]);
    }

    #[test]
    fn occasional_lines_are_all_written() {
        let (written, reports) = run(300, |second| u64::from(second % 3 == 0));
        assert_eq!((written.len(), reports), (100, Vec::new()));
    }

    #[test]
    fn a_flood_does_not_hide_another_topic() {
        let mut limiter = Limiter::default();
        let mut admits = |topic| limiter.admits(WallTime(0), Level::Warn, "slow", topic);
        assert_eq!((0..50).filter(|_| admits("Put")).count(), 10);
        assert!(admits("Range"));
        let expected = LeftOut { level: Level::Warn, kind: "slow: Put".into(), count: 40 };
        assert_eq!(limiter.end_all(), [expected]);
        assert!(limiter.is_idle());
    }
}
