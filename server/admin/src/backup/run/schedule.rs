//! When the next full backup is due, and when to try again after a failure.

use std::time::{Duration, SystemTime};

use croner::Cron;
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// The times of full backups.
pub(super) enum Schedule {
    Every(Duration),
    Cron(Box<Cron>, TimeZone),
}

/// Pauses that double with each failure in a row.
pub(super) struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
}

impl Schedule {
    /// Parses a cron expression in the system's time zone.
    pub fn cron(expression: &str) -> Result<Schedule, String> {
        let invalid = |cause: &dyn std::fmt::Display| {
            format!("--schedule {expression:?}: {cause}; an example is \"30 2 * * *\"")
        };
        let cron = expression.parse().map_err(|error| invalid(&error))?;
        let schedule = Schedule::Cron(Box::new(cron), TimeZone::system());
        schedule.next_after(SystemTime::now()).ok_or_else(|| invalid(&"that time never comes"))?;
        Ok(schedule)
    }

    /// The time of the backup after the one at `last`. It is in the past if one was missed.
    pub fn next_after(&self, last: SystemTime) -> Option<SystemTime> {
        match self {
            Schedule::Every(interval) => last.checked_add(*interval),
            Schedule::Cron(cron, zone) => {
                let last = Timestamp::try_from(last).ok()?.to_zoned_datetime(zone.clone());
                cron.find_next_occurrence(&last, false).ok()?.try_into().ok()
            }
        }
    }
}

impl Backoff {
    /// Pauses from `first` up to `max`.
    pub fn new(first: Duration, max: Duration) -> Backoff {
        Backoff { first, max, next: first }
    }

    /// Counts a failure and returns the pause before the next attempt.
    pub fn fail(&mut self) -> Duration {
        let pause = self.next;
        self.next = (2 * pause).min(self.max);
        pause
    }

    /// Starts again with the first pause.
    pub fn succeed(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next time follows the last backup, not the present, so a missed one is made up for.
    #[test]
    fn cron_counts_from_the_last_backup() {
        let at = |text: &str| SystemTime::try_from(text.parse::<Timestamp>().unwrap()).unwrap();
        let nightly = Schedule::Cron(Box::new("30 2 * * *".parse().unwrap()), TimeZone::UTC);
        let next = |last| nightly.next_after(at(last));
        assert_eq!(next("2020-03-01T02:29:59.5Z"), Some(at("2020-03-01T02:30:00Z")));
        assert_eq!(next("2020-03-01T02:30:00.5Z"), Some(at("2020-03-02T02:30:00Z")));
        for invalid in ["", "hourly", "61 * * * *", "0 0 30 2 *"] {
            assert!(Schedule::cron(invalid).is_err(), "{invalid}");
        }
    }
}
