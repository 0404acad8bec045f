//! `sched_yield` with backoff: a shard that runs background work lets other threads use its core.
//!
//! A thread that never sleeps is preempted only at a scheduler tick, up to 4 ms later. A client, or
//! the kernel worker that completes a write, has to wait that long; `sched_yield` lets it run at
//! once. However, some kernels treat a yield as giving up the whole time slice. Next to another
//! CPU-bound thread, a shard that yielded after every slice of work would get 1 % of the core. A
//! slow yield reveals such a thread, and the shard then backs off, so that yields cost it only a
//! small fraction of its time.

use std::cell::Cell;
use std::time::Duration;

use crate::limits::{SLOW_YIELD_TIME, YIELD_BACKOFF_FACTOR, YIELD_BACKOFF_MAX};
use crate::system::clock;
use crate::time::MonoTime;

/// Tracks when the shard may call `sched_yield` again.
pub(crate) struct CpuYield {
    not_before: Cell<MonoTime>,
}

impl CpuYield {
    pub(crate) fn new() -> CpuYield {
        CpuYield { not_before: Cell::new(MonoTime(0)) }
    }

    /// Calls `sched_yield`, unless the backoff after a slow yield is still in effect.
    pub(crate) fn yield_if_due(&self) {
        let before = clock::now();
        if before >= self.not_before.get() {
            rustix::thread::sched_yield();
            let after = clock::now();
            self.not_before.set(after + backoff_after(after.since(before)));
        }
    }
}

/// Returns how long not to yield after a yield that took `yield_time`.
fn backoff_after(yield_time: Duration) -> Duration {
    if yield_time < SLOW_YIELD_TIME {
        Duration::ZERO
    } else {
        (yield_time * YIELD_BACKOFF_FACTOR).min(YIELD_BACKOFF_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Threads that run only briefly cause no backoff, a CPU-bound thread causes a long one, and
    /// the backoff stays bounded even if the machine was suspended during a yield.
    #[test]
    fn only_slow_yields_cause_a_backoff() {
        assert_eq!(backoff_after(Duration::from_micros(200)), Duration::ZERO);
        let slice = Duration::from_millis(3);
        assert!(backoff_after(slice) >= slice * 10);
        assert_eq!(backoff_after(Duration::from_secs(3600)), YIELD_BACKOFF_MAX);
    }
}
