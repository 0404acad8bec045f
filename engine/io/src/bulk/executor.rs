//! Makes the glommio executor of a bulk thread, or warns once that there is none.

use std::sync::Once;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use rustix::process::{Resource, getrlimit};

use crate::limits::{BULK_CHUNK_BYTES, BULK_MEMLOCK_BYTES_MIN};

/// Memory that glommio registers with its rings: a chunk to write and one to spare.
const REGISTERED_BYTES: usize = 2 * BULK_CHUNK_BYTES;
/// Entries of its rings: a job has one operation in flight.
const RING_ENTRIES: usize = 16;
/// Enough for the rings and buffers of all bulk threads; the default since Linux 5.16.
const RAISE_MEMLOCK: &str = "raise the memlock limit to 8 MiB or more: ulimit -l 8192, \
     LimitMEMLOCK=8M in a systemd unit, or --ulimit memlock=8388608 for a container";

/// An executor for the calling thread. Without one the caller uses blocking calls; each job tries
/// again, since a limit may be raised while the process runs, but only the first failure is logged.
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

/// *Errors*: the cause and the remedy, for the operator.
fn try_make() -> Result<LocalExecutor, (String, String)> {
    if let Some(limit) = getrlimit(Resource::Memlock).current
        && limit < BULK_MEMLOCK_BYTES_MIN
    {
        let (limit, minimum) = (limit / 1024, BULK_MEMLOCK_BYTES_MIN / 1024);
        let cause =
            format!("the memlock limit (RLIMIT_MEMLOCK) is {limit} KiB, below {minimum} KiB");
        return Err((cause, RAISE_MEMLOCK.to_owned()));
    }
    // glommio panics, and from then on each time, when its first ring of a process is refused.
    let made = std::panic::catch_unwind(|| {
        let builder = LocalExecutorBuilder::new(Placement::Unbound).name("ringbolt-bulk");
        let made = builder.io_memory(REGISTERED_BYTES).ring_depth(RING_ENTRIES).make();
        made.map_err(|error| crate::error_text(&error))
    });
    made.unwrap_or_else(|_| Err("the kernel refused it".to_owned())).map_err(|error| {
        // Rings count against the memlock limit, summed over all processes of the user.
        let remedy = format!("check the limit of open files (ulimit -n), and {RAISE_MEMLOCK}");
        (format!("no further ring could be set up: {error}"), remedy)
    })
}
