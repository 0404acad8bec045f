//! Which of many equal lines are written.
//!
//! A disk that stands still for a second makes thousands of slow calls, and as many equal lines. Of
//! those with the same level and message a second has the first hundred and then one in a hundred,
//! as in etcd's log.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use ringbolt_io::time::WallTime;

use crate::config::notice::Level;

/// Equal lines that one second has in full.
const FIRST: u32 = 100;
/// Of further ones, one in so many.
const ONE_IN: u32 = 100;

/// Counts the lines of a second.
#[derive(Debug, Default)]
pub struct Sampler {
    second: u64,
    /// By a hash of level and message.
    counts: HashMap<u64, u32>,
}

impl Sampler {
    /// Whether the next line with this level and message is written.
    pub fn admits(&mut self, now: WallTime, level: Level, message: &str) -> bool {
        if now.as_secs() != self.second {
            self.second = now.as_secs();
            self.counts.clear();
        }
        let mut hasher = DefaultHasher::new();
        (level.as_str(), message).hash(&mut hasher);
        let count = self.counts.entry(hasher.finish()).or_insert(0);
        *count = count.saturating_add(1);
        *count <= FIRST || (*count - FIRST).is_multiple_of(ONE_IN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A storm of one message leaves the others alone, and is over with its second.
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
