//! Detects that a peer's wall clock differs from this member's, and decides when to warn of it.
//!
//! Certificates, tokens and restores to a point in time depend on these clocks. A peer reads its
//! clock at some moment between this member's request and the arrival of the response. Only a
//! reading outside that interval proves a drift, so a slow link, a paused process or a busy shard
//! causes no false warning.

use std::time::Duration;

use ringbolt_io::{MonoTime, WallTime, WarningLimiter};

use crate::limits::{CLOCK_DRIFT_MAX, CLOCK_DRIFT_PATIENCE, CLOCK_WARNING_INTERVAL};

/// One reading of a peer's clock.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    /// When the request was sent.
    pub(super) asked: MonoTime,
    pub(super) peer: WallTime,
    /// This member's clock after the response had arrived.
    pub(super) own: WallTime,
    /// Read after `own`, so that a pause between the two widens the interval.
    pub(super) now: MonoTime,
}

impl Reading {
    /// The least number of seconds by which the peer's clock is ahead; negative if it is behind.
    /// `None` if that is tolerable.
    fn drift_s(self) -> Option<f64> {
        let lead = |of: WallTime, over: WallTime| Duration::from_nanos(of.0.saturating_sub(over.0));
        let ahead = lead(self.peer, self.own);
        let behind = lead(self.own, self.peer).saturating_sub(self.now.since(self.asked));
        (ahead.max(behind) > CLOCK_DRIFT_MAX).then_some(ahead.as_secs_f64() - behind.as_secs_f64())
    }
}

/// What the readings of one peer's clock have shown.
#[derive(Default)]
pub(super) struct PeerClock {
    /// Since when every reading has shown a drift.
    drifted_since: Option<MonoTime>,
    /// The drift of the last reading if it has lasted, and otherwise 0.
    pub(super) drift_s: f64,
    warnings: WarningLimiter,
}

impl PeerClock {
    /// Takes a reading. Returns the drift in seconds if a warning is due.
    pub(super) fn observe(&mut self, reading: Reading) -> Option<f64> {
        let Reading { asked, now, .. } = reading;
        let drift_s = reading.drift_s();
        self.drifted_since = drift_s.and(self.drifted_since.or(Some(now)));
        // Report only a drift that lasts. A suspended machine or a step of the clock falsifies the
        // readings that are under way.
        let has_lasted =
            self.drifted_since.is_some_and(|it| asked.since(it) >= CLOCK_DRIFT_PATIENCE);
        let drift_s = drift_s.filter(|_| has_lasted);
        self.drift_s = drift_s.unwrap_or(0.0);
        drift_s.filter(|_| self.warnings.admits("drift", now, CLOCK_WARNING_INTERVAL))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const EPOCH_MS: u64 = 1_700_000_000_000;

    /// The peer reads its clock `there_ms` after the request, which is sent at `asked_ms`.
    fn reading(asked_ms: u64, (there_ms, back_ms): (u64, u64), drift_ms: i64) -> Reading {
        let (read_ms, now_ms) = (asked_ms + there_ms, asked_ms + there_ms + back_ms);
        Reading {
            asked: MonoTime(asked_ms * MS),
            peer: WallTime((EPOCH_MS + read_ms).saturating_add_signed(drift_ms) * MS),
            own: WallTime((EPOCH_MS + now_ms) * MS),
            now: MonoTime(now_ms * MS),
        }
    }

    #[test]
    fn only_what_the_round_trip_cannot_explain_is_a_drift() {
        for (delays_ms, drift_ms, expected) in [
            ((0, 0), 1000, None),
            ((0, 0), -1000, None),
            ((0, 0), 1250, Some(1.25)),
            ((0, 0), -1250, Some(-1.25)),
            ((60_000, 0), 0, None),
            ((0, 60_000), 0, None),
            ((500, 250), 2000, Some(1.75)),
            ((500, 250), -2000, Some(-1.5)),
        ] {
            assert_eq!(reading(0, delays_ms, drift_ms).drift_s(), expected, "{delays_ms:?}");
        }
    }

    #[test]
    fn a_drift_must_last_and_its_warning_is_repeated_rarely() {
        let mut clock = PeerClock::default();
        // The clock is wrong for two seconds, and again from the tenth second on.
        let drift_ms = |second| if (2..10).contains(&second) { 0 } else { 5000 };
        let warns = |it: &u64| clock.observe(reading(it * 1000, (0, 0), drift_ms(*it))).is_some();
        assert_eq!(Vec::from_iter((0..700).filter(warns)), [13, 313, 613]);
    }
}
