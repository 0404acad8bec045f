//! Creates the glommio executor of a bulk thread, and logs one warning if that fails.

use std::sync::Once;
use std::time::Duration;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use rustix::process::{Resource, getrlimit};

use crate::limits::{BULK_CHUNK_BYTES, BULK_MEMLOCK_BYTES_MIN};

/// Memory that glommio registers with its rings: one chunk being written and one spare.
const REGISTERED_BYTES: usize = 2 * BULK_CHUNK_BYTES;
/// Depth of glommio's rings. It is small because a job has only one operation in flight.
const RING_ENTRIES: usize = 16;
/// So long that glommio's preemption timer in effect never fires. If it fires before glommio has
/// run a woken task, as when the thread gets no CPU for a while, glommio sleeps for ever. A job is
/// one task, so it needs no preemption.
const PREEMPT_INTERVAL: Duration = Duration::from_secs(365 * 24 * 3600);
/// The remedy that the warning suggests. 8 MiB covers the rings and buffers of all bulk threads,
/// and is the default since Linux 5.16.
const RAISE_MEMLOCK: &str = "raise the memlock limit to 8 MiB or more: ulimit -l 8192, \
     LimitMEMLOCK=8M in a systemd unit, or --ulimit memlock=8388608 for a container";

/// Creates an executor for the calling thread. On `None` the caller falls back to blocking I/O.
/// Each job tries again, because a limit can be raised while the process runs, but only the first
/// failure is logged.
pub(super) fn make() -> Option<LocalExecutor> {
    static WARNING: Once = Once::new();
    let warn = |(cause, remedy): (String, String)| {
        WARNING.call_once(|| {
            tracing::warn!(
                cause,
                remedy,
                "checkpoints and new WAL segments are written with blocking calls instead of \
                 io_uring; they are just as durable, and requests are served as before"
            );
        });
    };
    try_make().map_err(warn).ok()
}

/// Creates the executor. The error holds the cause and the remedy, worded for the operator.
fn try_make() -> Result<LocalExecutor, (String, String)> {
    if let Some(limit) = getrlimit(Resource::Memlock).current
        && limit < BULK_MEMLOCK_BYTES_MIN
    {
        let (limit, minimum) = (limit / 1024, BULK_MEMLOCK_BYTES_MIN / 1024);
        let cause =
            format!("the memlock limit (RLIMIT_MEMLOCK) is {limit} KiB, below {minimum} KiB");
        return Err((cause, RAISE_MEMLOCK.to_owned()));
    }
    // If the first ring of the process cannot be set up, glommio panics, now and on every later
    // attempt.
    let made = std::panic::catch_unwind(|| {
        let builder = LocalExecutorBuilder::new(Placement::Unbound).name("ringbolt-bulk");
        let builder = builder.preempt_timer(PREEMPT_INTERVAL);
        let made = builder.io_memory(REGISTERED_BYTES).ring_depth(RING_ENTRIES).make();
        made.map_err(|error| crate::error_text(&error))
    });
    made.unwrap_or_else(|_| Err("the kernel refused it".to_owned())).map_err(|error| {
        // Rings count against the memlock limit, summed over all processes of the user.
        let remedy = format!("check the limit of open files (ulimit -n), and {RAISE_MEMLOCK}");
        (format!("no further ring could be set up: {error}"), remedy)
    })
}
