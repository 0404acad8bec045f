//! Log sampling, as in etcd.
//!
//! A one-second disk stall produces thousands of slow requests, each with the same warning. For
//! each level and message, the first 100 lines of a second are written, and then every 100th.
//! A person cannot read that many, so some lines pass the far stricter `limiter` instead.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use ringbolt_io::time::WallTime;

use crate::config::notice::Level;

/// The number of log lines with the same level and message that are written per second before
/// sampling starts.
const FIRST: u32 = 100;
/// Once a log line has repeated [`FIRST`] times in a second, one repeat in this many is written.
const ONE_IN: u32 = 100;

/// Counts the log lines with the same level and message within the current period.
#[derive(Debug, Default)]
pub struct Sampler {
    period: u64,
    /// Keyed by a hash of level and message.
    counts: HashMap<u64, u32>,
}

impl Sampler {
    /// Counts a line, and returns whether it is written.
    pub fn admits(&mut self, now: WallTime, level: Level, message: &str) -> bool {
        let count = self.count(now.as_secs(), level, message);
        count <= FIRST || (count - FIRST).is_multiple_of(ONE_IN)
    }

    fn count(&mut self, period: u64, level: Level, message: &str) -> u32 {
        if period != self.period {
            self.period = period;
            self.counts.clear();
        }
        let mut hasher = DefaultHasher::new();
        (level.as_str(), message).hash(&mut hasher);
        let count = self.counts.entry(hasher.finish()).or_insert(0);
        *count = count.saturating_add(1);
        *count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sampling one message does not affect other messages, and it restarts every second.
    #[test]
    fn a_burst_of_equal_lines_is_sampled() {
        let at = |second: u64| WallTime(second * 1_000_000_000);
        let mut sampler = Sampler::default();
        let mut written = |second, count: u32, message: &str| {
            (0..count).filter(|_| sampler.admits(at(second), Level::Warn, message)).count()
        };
        assert_eq!(written(7, 10_100, "slow"), 200);
        assert_eq!(written(7, 100, "other"), 100);
        assert_eq!(written(8, 100, "slow"), 100);
    }
}
