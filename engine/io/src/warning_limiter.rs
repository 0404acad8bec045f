//! Keeps a condition that lasts, or a client that retries, from repeating its warning without end.

use std::cell::RefCell;
use std::ops::Add;
use std::time::Duration;

use crate::limits::WARNING_TOPICS_MAX;
use crate::time::MonoTime;

/// Admits one warning for each topic in an interval.
///
/// The caller passes the time, so the simulation can use it too. A thread that has no `Io` uses
/// `std::time::Instant` as `T`.
#[derive(Debug)]
pub struct WarningLimiter<T = MonoTime> {
    /// The topics that were logged recently, each with the time at which it may be logged again.
    muted: RefCell<Vec<(String, T)>>,
}

impl<T> WarningLimiter<T> {
    /// A limiter that admits the first warning about any topic.
    #[must_use]
    pub const fn new() -> WarningLimiter<T> {
        WarningLimiter { muted: RefCell::new(Vec::new()) }
    }
}

impl<T> Default for WarningLimiter<T> {
    fn default() -> WarningLimiter<T> {
        WarningLimiter::new()
    }
}

impl<T: Copy + Ord + Add<Duration, Output = T>> WarningLimiter<T> {
    /// Returns whether to log a warning about `topic` now. If so, the topic is muted for
    /// `interval`.
    ///
    /// A topic can contain text from a client, so no new topic is admitted while
    /// [`WARNING_TOPICS_MAX`] others are muted.
    pub fn admits(&self, topic: &str, now: T, interval: Duration) -> bool {
        let mut muted = self.muted.borrow_mut();
        muted.retain(|(_, until)| now < *until);
        if muted.len() >= WARNING_TOPICS_MAX || muted.iter().any(|(other, _)| other == topic) {
            return false;
        }
        muted.push((topic.to_owned(), now + interval));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admits(limiter: &WarningLimiter, topic: &str, second: u64) -> bool {
        limiter.admits(topic, MonoTime(0) + Duration::from_secs(second), Duration::from_secs(10))
    }

    #[test]
    fn each_topic_is_admitted_once_in_an_interval() {
        let limiter = WarningLimiter::new();
        let admitted: Vec<_> = (0..25).filter(|second| admits(&limiter, "disk", *second)).collect();
        assert_eq!(admitted, [0, 10, 20]);
        assert!(admits(&limiter, "memory", 25));
    }

    #[test]
    fn a_flood_of_topics_is_cut_off_until_the_interval_ends() {
        let limiter = WarningLimiter::new();
        let admitted = (0..1000).filter(|client| admits(&limiter, &client.to_string(), 0));
        assert_eq!(admitted.count(), WARNING_TOPICS_MAX);
        assert!(!admits(&limiter, "disk", 9));
        assert!(admits(&limiter, "disk", 10));
    }
}
