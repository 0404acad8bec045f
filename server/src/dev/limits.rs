//! Limits and timeouts of `ringbolt dev`.

use std::time::Duration;

/// How long the store or the user's command may take to exit when asked to, before it is killed.
pub const END_TIME_MAX: Duration = Duration::from_secs(10);
/// Capacity of the supervisor's queue of signals and reports.
pub const EVENTS_MAX: usize = 64;
/// The store's files, which take about 16 KiB, go into `/dev/shm` only if this much is free there.
pub const SHARED_MEMORY_FREE_BYTES_MIN: u64 = 4 * 1024 * 1024;
