//! A background thread that returns freed memory to the OS.
//!
//! mimalloc purges one second's worth of freed memory at once, on whichever thread next frees a
//! page. After a compaction that stalls a shard for 35 ms, and in an idle server it never happens.
//! This thread purges more often than once a second, which resets mimalloc's timer. If the thread
//! is late, a shard still does the purge.
//!
//! A busy process soon needs the memory again, and would pay a fault for each page. It therefore
//! keeps what it frees, except for a short pause every few minutes.

use std::ffi::c_long;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use mimalloc::sys::mi_option_purge_delay as PURGE_DELAY;
use rustix::time::{ClockId, clock_gettime};

use crate::limits::{
    PURGE_BUSY_DIVISOR, PURGE_INTERVAL, PURGE_INTERVAL_MIN, PURGE_KEEP_PAUSE, PURGE_KEEP_TIME,
};

/// The purge delay while freed memory is kept. It is so long that mimalloc never purges by itself
/// before the purge thread does.
const KEEPING_DELAY_MS: c_long = 2_000 * PURGE_KEEP_TIME.as_secs() as c_long;

static THREAD: OnceLock<Thread> = OnceLock::new();
static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Asks the purge thread, if there is one, to purge now, even if the process is busy.
pub fn purge_soon() {
    IS_REQUESTED.store(true, Ordering::Relaxed);
    THREAD.get().inspect(|thread| thread.unpark());
}

/// Spawns the purge thread, which runs until the process exits. Only useful in programs that
/// allocate with mimalloc. Before each purge, `keep` is called with whether the process is busy
/// enough to gain from keeping its freed memory. If it returns true, the purge is skipped.
///
/// # Errors
/// The thread cannot be spawned.
pub fn purge_in_background(keep: impl Fn(bool) -> bool + Send + 'static) -> std::io::Result<()> {
    let purge = move || {
        // `collect` does nothing on a thread that has never allocated.
        drop(std::hint::black_box(Box::new(0_u8)));
        THREAD.get_or_init(thread::current);
        let usual_delay_ms = mimalloc::option_get(PURGE_DELAY);
        let started = Instant::now();
        loop {
            let (begin, cpu_before) = (Instant::now(), cpu_time());
            thread::sleep(PURGE_INTERVAL_MIN);
            thread::park_timeout(PURGE_INTERVAL);
            let cpu = cpu_time().saturating_sub(cpu_before);
            let pays = keeping_pays(cpu, begin.elapsed(), started.elapsed());
            let is_requested = IS_REQUESTED.swap(false, Ordering::Relaxed);
            // If `MIMALLOC_PURGE_DELAY` says to purge at once or never, do not override it.
            let keeps = keep(pays && !is_requested && usual_delay_ms > 0);
            let delay_ms = if keeps { KEEPING_DELAY_MS } else { usual_delay_ms };
            mimalloc::option_set(PURGE_DELAY, delay_ms);
            if !keeps {
                mimalloc::collect(true);
            }
        }
    };
    thread::Builder::new().name("ringbolt-purge".into()).spawn(purge).map(drop)
}

/// Whether a process that has used `cpu` in the last `interval` gains from keeping freed memory.
fn keeping_pays(cpu: Duration, interval: Duration, uptime: Duration) -> bool {
    let phase = uptime.as_secs() % (PURGE_KEEP_TIME + PURGE_KEEP_PAUSE).as_secs();
    cpu * PURGE_BUSY_DIVISOR >= interval && phase < PURGE_KEEP_TIME.as_secs()
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A store that has shrunk for good must give its memory back, even if it is never idle.
    #[test]
    fn a_busy_process_keeps_memory_except_in_the_pauses() {
        let (second, cycle) = (Duration::from_secs(1), PURGE_KEEP_TIME + PURGE_KEEP_PAUSE);
        assert!(!keeping_pays(second / 10, second, second));
        let uptimes = [second, PURGE_KEEP_TIME, cycle, cycle + PURGE_KEEP_TIME + second];
        let pays = uptimes.map(|uptime| keeping_pays(second / 2, second, uptime));
        assert_eq!(pays, [true, false, true, false]);
    }
}
