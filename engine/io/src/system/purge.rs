//! A background thread that returns freed memory to the OS.
//!
//! mimalloc purges one second's worth of freed memory at once, on whichever thread next frees a
//! page. After a compaction that stalls a shard for 35 ms, and in an idle server it never happens.
//! This thread purges more often than once a second, which resets mimalloc's timer. If the thread
//! is late, a shard still does the purge.

use std::sync::OnceLock;
use std::thread::{self, Thread};

use crate::limits::{PURGE_INTERVAL, PURGE_INTERVAL_MIN};

static THREAD: OnceLock<Thread> = OnceLock::new();

/// Asks the purge thread, if there is one, not to wait for its interval.
pub fn purge_soon() {
    THREAD.get().inspect(|thread| thread.unpark());
}

/// Spawns the purge thread, which runs until the process exits. Only useful in programs that
/// allocate with mimalloc.
///
/// # Errors
/// The thread cannot be spawned.
pub fn purge_in_background() -> std::io::Result<()> {
    let purge = || {
        // `mi_collect` does nothing on a thread that has never allocated.
        drop(std::hint::black_box(Box::new(0_u8)));
        THREAD.get_or_init(thread::current);
        loop {
            thread::sleep(PURGE_INTERVAL_MIN);
            thread::park_timeout(PURGE_INTERVAL);
            // SAFETY: any thread may call `mi_collect` at any time; it touches only free memory.
            // JUSTIFICATION: the allocator's crate has no safe wrapper for it.
            unsafe { libmimalloc_sys::mi_collect(true) };
        }
    };
    thread::Builder::new().name("ringbolt-purge".into()).spawn(purge).map(drop)
}
