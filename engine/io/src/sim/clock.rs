//! The clocks of a simulated machine. They can drift and jump relative to world time.

use crate::time::{MonoTime, WallTime};

/// The wall-clock time of every machine at world time zero: 2025-01-01 00:00:00 UTC.
const WALL_START_NS: u64 = 1_735_689_600_000_000_000;
const MILLION: i128 = 1_000_000;

/// Monotonic time is linear in world time: it equals `mono` at world time `at` and advances at a
/// rate set by `drift_ppm`.
#[derive(Clone, Debug)]
pub(super) struct Clock {
    at: u64,
    mono: u64,
    drift_ppm: i64,
    /// Wall time minus monotonic time.
    wall_offset: i128,
}

impl Clock {
    /// Creates an accurate clock that starts at world time `now`.
    pub(super) fn new(now: u64) -> Clock {
        let wall_offset = i128::from(WALL_START_NS + now) - 1;
        Clock { at: now, mono: 1, drift_ppm: 0, wall_offset }
    }

    pub(super) fn mono(&self, now: u64) -> MonoTime {
        let passed = i128::from(now.saturating_sub(self.at));
        let scaled = passed * (MILLION + i128::from(self.drift_ppm)) / MILLION;
        MonoTime(self.mono + u64::try_from(scaled).expect("a clock never runs backwards"))
    }

    pub(super) fn wall(&self, now: u64) -> WallTime {
        let wall = i128::from(self.mono(now).0) + self.wall_offset;
        WallTime(u64::try_from(wall.max(0)).unwrap_or(u64::MAX))
    }

    /// Returns the earliest world time, not before `now`, at which this clock reaches `when`.
    pub(super) fn world_time(&self, when: MonoTime, now: u64) -> u64 {
        let left = i128::from(when.0.saturating_sub(self.mono));
        let rate = MILLION + i128::from(self.drift_ppm);
        // Round up, so that the clock has really reached `when` at the returned time.
        let scaled = (left * MILLION + rate - 1) / rate;
        if when.0 <= self.mono {
            return now;
        }
        self.at.saturating_add(u64::try_from(scaled).unwrap_or(u64::MAX)).max(now)
    }

    /// Makes the clock run fast (or slow, if negative) by `drift_ppm` parts per million.
    pub(super) fn set_drift(&mut self, now: u64, drift_ppm: i64) {
        assert!(drift_ppm > -1_000_000, "a clock never runs backwards");
        self.rebase(now);
        self.drift_ppm = drift_ppm;
    }

    /// Advances both monotonic and wall time by `by` nanoseconds.
    pub(super) fn jump_mono(&mut self, now: u64, by: u64) {
        self.rebase(now);
        self.mono += by;
    }

    /// Moves only the wall clock, in either direction.
    pub(super) fn jump_wall(&mut self, by: i64) {
        self.wall_offset += i128::from(by);
    }

    /// Simulates a reboot: monotonic time restarts and the wall clock continues.
    pub(super) fn reboot(&mut self, now: u64) {
        let wall = i128::from(self.wall(now).0);
        *self = Clock { wall_offset: wall - 1, drift_ppm: self.drift_ppm, ..Clock::new(now) };
    }

    fn rebase(&mut self, now: u64) {
        self.mono = self.mono(now).0;
        self.at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For any drift, `world_time` returns the first instant at which the clock reaches the
    /// deadline.
    #[test]
    fn world_is_the_inverse_of_mono() {
        for drift in [-300_000, -500, 0, 1, 777, 250_000] {
            let mut clock = Clock::new(5_000);
            clock.set_drift(9_000, drift);
            for when in [4_002, 4_010, 1_000_000, 77_777_777] {
                let world = clock.world_time(MonoTime(when), 9_000);
                assert!(clock.mono(world).0 >= when);
                assert!(world == 9_000 || clock.mono(world - 1).0 < when);
            }
        }
    }

    /// Jumps and reboots move each clock by exactly the expected amount.
    #[test]
    fn jumps_and_reboots() {
        let mut clock = Clock::new(0);
        assert_eq!((clock.mono(10).0, clock.wall(10).as_secs()), (11, 1_735_689_600));
        clock.jump_mono(10, 100);
        assert_eq!(clock.mono(10).0, 111);
        assert_eq!(clock.world_time(MonoTime(172), 30), 71);
        let before = clock.wall(80);
        clock.jump_wall(-1_000_000_000);
        assert_eq!(clock.wall(80).as_secs(), before.as_secs() - 1);
        let wall = clock.wall(90);
        clock.reboot(90);
        assert_eq!((clock.mono(90).0, clock.wall(90)), (1, wall));
    }
}
