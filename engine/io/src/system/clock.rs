//! The monotonic clock and the seeded random number generator of the real drivers.

use std::cell::Cell;
use std::time::Duration;

use rustix::time::Timespec;

use crate::time::MonoTime;

/// The timeout of a wait that only polls.
pub(crate) const NO_WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

const NANOS_PER_SECOND: u64 = 1_000_000_000;
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Reads CLOCK_MONOTONIC, which is the same for all shards.
pub(crate) fn now() -> MonoTime {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for the call, which cannot fail for this clock.
    // JUSTIFICATION: rustix looks for the vDSO with `dlsym`. In the static server it finds none and
    // makes a system call for each reading, which costs a third of the throughput.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) };
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let rest = u64::try_from(time.tv_nsec).unwrap_or(0);
    MonoTime(seconds.saturating_mul(NANOS_PER_SECOND).saturating_add(rest))
}

/// Returns the timeout from `now` to `until`, or zero if `until` has passed. It is capped at one
/// day: kernels reject very long timeouts, and waking early is harmless.
pub(crate) fn timespec_until(now: MonoTime, until: MonoTime) -> Timespec {
    let wait = until.since(now).min(WAIT_MAX);
    Timespec {
        tv_sec: i64::try_from(wait.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: i64::from(wait.subsec_nanos()),
    }
}

/// A seeded generator (SplitMix64; Steele, Lea and Flood, 2014) for election timeouts and tokens.
/// It must not be used for secrets.
pub(crate) struct SeededRng {
    state: Cell<u64>,
}

impl SeededRng {
    pub(crate) fn new(seed: u64) -> SeededRng {
        SeededRng { state: Cell::new(seed) }
    }

    pub(crate) fn next(&self) -> u64 {
        let state = self.state.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.state.set(state);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A timer in the far future must not produce a timeout above the 24 days that `epoll_wait`
    /// accepts, or the shard would panic.
    #[test]
    fn waits_are_bounded() {
        let wait = timespec_until(MonoTime(5), MonoTime(u64::MAX));
        assert_eq!((wait.tv_sec, wait.tv_nsec), (86_400, 0));
    }

    /// The sequence is determined by the seed, and seed 0 yields the published first value.
    #[test]
    fn seeded_numbers_repeat() {
        let (one, two) = (SeededRng::new(7), SeededRng::new(7));
        assert!((0..100).all(|_| one.next() == two.next()));
        assert_eq!(SeededRng::new(0).next(), 0xe220_a839_7b1d_cdaf);
    }
}
