//! What `/metrics` and `/healthz` report.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ringbolt_proto::ringboltpb::Position;
use ringbolt_server::api::metrics::text::{Exposition, Kind, float, signed};

use super::limits::HEALTHY_LAGS_MAX;
use super::read_back::Readability;

/// The values, shared between the runner and the metrics port.
pub(super) struct Metrics {
    max_lag: Duration,
    values: Mutex<Values>,
}

/// The state of the backup. Counters start at zero in each process.
#[derive(Clone, Default)]
pub(super) struct Values {
    /// The newest full backup.
    pub full: Progress,
    /// The end of the log that can be restored.
    pub log: Progress,
    pub full_bytes: u64,
    pub next_full: Option<SystemTime>,
    pub is_full_running: bool,
    pub is_full_failing: bool,
    /// The keyspace is in memory mode.
    pub lacks_log: bool,
    pub has_corrupt_alarm: bool,
    pub readability: Readability,
    /// Every write up to this time could be restored, as of the last poll that succeeded.
    pub complete_at: Option<Instant>,
    pub fulls: Written,
    pub segments: Written,
    pub poll_errors: u64,
    pub full_errors: u64,
    pub prune_errors: u64,
    pub gaps: u64,
    pub forks: u64,
}

/// How far the store reaches. It has every write up to `time`.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    pub time: Option<SystemTime>,
    pub revision: i64,
}

/// Objects that were stored.
#[derive(Clone, Copy, Default)]
pub(super) struct Written {
    count: u64,
    bytes: u64,
}

impl Progress {
    /// The revision of `position`, at the member's time.
    pub fn at(position: &Position) -> Progress {
        let time = UNIX_EPOCH.checked_add(Duration::from_nanos(position.time_ns));
        Progress { time, revision: position.revision }
    }
}

impl Written {
    /// Counts one object of `bytes`.
    pub fn add(&mut self, bytes: u64) {
        (self.count, self.bytes) = (self.count + 1, self.bytes + bytes);
    }
}

impl Metrics {
    /// The metrics of a runner that has not polled yet.
    pub fn new(max_lag: Duration) -> Metrics {
        Metrics { max_lag, values: Mutex::default() }
    }

    /// Locks the values. The lock must not be held across an await.
    pub fn values(&self) -> MutexGuard<'_, Values> {
        // The values are independent, so a panic cannot leave them inconsistent.
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why the backup is not healthy, if it is not.
    pub fn problem(&self) -> Option<&'static str> {
        let values = self.values();
        let age_max = self.max_lag.saturating_mul(HEALTHY_LAGS_MAX);
        if values.complete_at.is_none_or(|time| time.elapsed() > age_max) {
            return Some(match values.lacks_log {
                true => "the member has no log, and the last full backup is too old for --max-lag",
                false => "the backup is behind",
            });
        }
        if values.readability == Readability::Unreadable {
            return Some("the stored backup cannot be read back");
        }
        values.is_full_failing.then_some("the last full backup failed")
    }

    /// The Prometheus text.
    pub fn text(&self) -> String {
        let (values, mut out) = (self.values().clone(), Exposition::default());
        let mut gauge = |name, help, value| out.value(Kind::Gauge, name, help, &[], value);
        let help = "Whether /healthz succeeds.";
        gauge("ringbolt_backup_healthy", help, self.problem().is_none().into());
        let help = "When the newest full backup was started; 0 if there is none.";
        gauge("ringbolt_backup_full_timestamp_seconds", help, seconds(values.full.time));
        let help = "The revision of the newest full backup.";
        gauge("ringbolt_backup_full_revision", help, signed(values.full.revision));
        let help = "The stored size of the newest full backup.";
        gauge("ringbolt_backup_full_size_bytes", help, float(values.full_bytes));
        let help = "Whether a full backup is being taken.";
        gauge("ringbolt_backup_full_in_progress", help, values.is_full_running.into());
        let help = "When the next full backup is due; 0 if that is not known yet.";
        gauge("ringbolt_backup_full_due_timestamp_seconds", help, seconds(values.next_full));
        let help = "Whether the cluster has a CORRUPT alarm.";
        gauge("ringbolt_backup_corrupt_alarm", help, values.has_corrupt_alarm.into());
        let help =
            "Whether the runner has read a stored backup back; 0 with write-only credentials.";
        let is_readable = values.readability == Readability::Readable;
        gauge("ringbolt_backup_readable", help, is_readable.into());
        if !values.lacks_log {
            let help = "Every write up to this time can be restored; 0 if none can.";
            gauge("ringbolt_backup_log_timestamp_seconds", help, seconds(values.log.time));
            let help = "The newest revision that can be restored.";
            gauge("ringbolt_backup_log_revision", help, signed(values.log.revision));
            let help = "The value of --max-lag: the time within which a write should be backed up.";
            gauge("ringbolt_backup_max_lag_seconds", help, self.max_lag.as_secs_f64());
        }
        let mut counter = |name, help, label, count| {
            out.value(Kind::Counter, name, help, &[label], float(count));
        };
        for (kind, Written { count, bytes }) in [("full", values.fulls), ("log", values.segments)] {
            let label = ("kind", kind);
            let help = "Backup objects written.";
            counter("ringbolt_backup_written_objects_total", help, label, count);
            let help = "Bytes written to backups.";
            counter("ringbolt_backup_written_bytes_total", help, label, bytes);
        }
        let Values { poll_errors, full_errors, prune_errors, gaps, forks, .. } = values;
        for (name, count) in [("poll", poll_errors), ("full", full_errors), ("prune", prune_errors)]
        {
            let help = "Failed polls, full backups and prunings.";
            counter("ringbolt_backup_errors_total", help, ("operation", name), count);
        }
        for (reason, count) in [("gap", gaps), ("fork", forks)] {
            let help = "Breaks in the backed-up log of writes. Each needs a new full backup.";
            counter("ringbolt_backup_log_breaks_total", help, ("reason", reason), count);
        }
        out.text()
    }
}

fn seconds(time: Option<SystemTime>) -> f64 {
    time.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default().as_secs_f64()
}

#[cfg(test)]
mod tests {
    use ringbolt_test_support::reference;

    use super::*;

    #[test]
    fn reference_is_current() {
        let scrape = Metrics::new(Duration::ZERO).text();
        reference::assert_current("backup-metrics.md", &reference::metrics(&scrape, |_| true));
    }
}
