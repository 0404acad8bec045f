//! The limits and intervals of `backup run`.

use std::time::Duration;

/// The smallest `--max-lag`. Each poll that finds writes stores one object.
pub const MAX_LAG_MIN: Duration = Duration::from_millis(100);
/// The longest time between two probes of a member. Each probe makes the member go on retaining its
/// log for this runner.
pub const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The time to the next poll when the log grows by more than a segment per poll. At the usual
/// interval it could outgrow what the members retain.
pub const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The uncompressed size at which a segment is abandoned and a full backup is taken instead. A
/// segment gets this large only if the member has restarted and so knows no position to end it at.
pub const SEGMENT_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A new full backup is taken when the log since the last one exceeds both this and the store's
/// size.
pub const LOG_BYTES_PER_FULL_MIN: u64 = 64 * 1024 * 1024;

/// After a gap, polls come at `BUSY_POLL_INTERVAL` for this long. A small disk retains little log.
pub const BUSY_TIME_AFTER_GAP: Duration = Duration::from_secs(600);
/// After this many transfers of the log in a row have broken off, the runner accepts a gap and
/// takes a full backup instead.
pub const BROKEN_TRANSFERS_MAX: u32 = 10;
/// The runner gives up on the log after [`BROKEN_TRANSFERS_MAX`] broken transfers only if the first
/// one was at least this long ago, so that a short overload causes no gap in the backups.
pub const BROKEN_TRANSFERS_TIME_MAX: Duration = Duration::from_secs(60);

/// The pause after a first failed poll. It doubles with each further failure.
pub const POLL_RETRY_MIN: Duration = Duration::from_millis(100);
/// The longest pause after a failed poll.
pub const POLL_RETRY_MAX: Duration = Duration::from_secs(5);
/// The pause after a first failed full backup. It doubles with each further failure.
pub const FULL_RETRY_MIN: Duration = Duration::from_secs(1);
/// The longest pause after a failed full backup, each of which costs the member a whole export.
pub const FULL_RETRY_MAX: Duration = Duration::from_secs(300);
/// A failed write triggers a pruning, in case the store is full. This is the pause after the first
/// such pruning. It doubles with each further one.
pub const PRUNE_RETRY_MIN: Duration = Duration::from_secs(2);
/// The longest pause between two prunings while writes fail.
pub const PRUNE_RETRY_MAX: Duration = Duration::from_secs(60);
/// How often a lasting problem is logged again.
pub const REPEATED_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The time for shipping the rest of the log at a stop. Kubernetes allows 30 s by default.
pub const STOP_TIME_MAX: Duration = Duration::from_secs(20);

/// How long the runner relies on its listing of the backup location before it lists the location
/// again.
pub const CATALOG_AGE_MAX: Duration = Duration::from_secs(300);

/// `/healthz` fails when a write that is this many times `--max-lag` old may not be restorable.
pub const HEALTHY_LAGS_MAX: u32 = 3;
/// Maximum size of a request to the metrics port. hyper needs at least 8 KiB.
pub const HTTP_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// Maximum connections of the metrics port.
pub const HTTP_CONNECTIONS_MAX: usize = 64;
/// The time limit for a request to the metrics port and its response.
pub const HTTP_TIME_MAX: Duration = Duration::from_secs(10);
