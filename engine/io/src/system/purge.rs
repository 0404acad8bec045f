//! Memory that was freed goes back to the system on a thread of its own.
//!
//! mimalloc gives back all that a second has freed in one go, on whichever thread next frees a
//! page: a shard, for 35 ms after a compaction, or nobody in a server that has become idle. This
//! thread comes sooner, which starts that second anew. Where it is late a shard still does it.

use std::thread;

use crate::limits::PURGE_INTERVAL;

/// Starts the thread, which lives as long as the process. For programs that allocate with mimalloc.
///
/// # Errors
/// The system has no thread to give.
pub fn purge_in_background() -> std::io::Result<()> {
    let purge = || {
        // mimalloc does nothing for a thread that has never allocated.
        drop(std::hint::black_box(Box::new(0_u8)));
        loop {
            thread::sleep(PURGE_INTERVAL);
            // SAFETY: any thread may call it at any time; it touches only memory that is free.
            // JUSTIFICATION: the allocator's crate has no safe form of it.
            unsafe { libmimalloc_sys::mi_collect(true) };
        }
    };
    thread::Builder::new().name("ringbolt-purge".into()).spawn(purge).map(drop)
}
