//! Decides which followers may not commit ahead of the leader, because a slow disk would make that
//! harmful or useless.
//!
//! The leader *announces* the index up to which its log is durable, so that a follower can commit
//! without a second round trip. But linearizable reads must then cover the announced entries, and
//! may have to wait until a slow disk has stored them. This module weighs the two costs from
//! measured round trips and write times. A wrong decision affects only latency, never correctness.

use std::collections::VecDeque;
use std::time::Duration;

use crate::limits::{LATENCY_NOISE, LATENCY_SAMPLES};

/// The last few measurements of one latency.
#[derive(Default)]
pub(in crate::replica) struct Recent(VecDeque<Duration>);

impl Recent {
    pub(in crate::replica) fn push(&mut self, time: Duration) {
        self.0.truncate(LATENCY_SAMPLES - 1);
        self.0.push_front(time);
    }

    /// The smallest of the measurements, which queues and busy shards have inflated least.
    pub(in crate::replica) fn least(&self) -> Option<Duration> {
        self.0.iter().min().copied()
    }

    /// The median of the measurements; zero before the first.
    pub(in crate::replica) fn median(&self) -> Duration {
        let mut times = Vec::from(self.0.clone());
        times.sort_unstable();
        times.get(times.len() / 2).copied().unwrap_or_default()
    }
}

/// A connected voter, as its leader sees it.
pub(super) struct Follower {
    pub(super) id: u64,
    pub(super) round_trip: Duration,
    /// How much longer its WAL writes take than the leader's.
    pub(super) disk_lag: Duration,
}

impl Follower {
    /// Whether this follower's disk is so slow that announcements to `other` would make reads
    /// slower than they are without.
    fn is_too_slow_for(&self, other: &Follower) -> bool {
        // Reads at this follower would wait for its disk, and save only the quicker round trip.
        let saved = self.round_trip.min(other.round_trip);
        // Reads at the leader would wait for this follower's disk or for a response of `other`,
        // whichever is first.
        let added = self.disk_lag.min(other.round_trip.saturating_sub(self.round_trip));
        self.disk_lag > saved + LATENCY_NOISE || added > self.round_trip / 4 + LATENCY_NOISE
    }
}

/// The ids of the followers that get no announcements.
pub(super) fn withheld_from(all: &[Follower]) -> Vec<u64> {
    let is_withheld = |to: &&Follower| {
        // Announcements are also withheld from a follower that would hear of the commit before its
        // own WAL write ends, and so would gain nothing from them.
        let is_overtaken =
            |by: &Follower| to.disk_lag > by.round_trip + by.disk_lag + LATENCY_NOISE;
        all.iter().any(|it| it.id != to.id && (it.is_too_slow_for(to) || is_overtaken(it)))
    };
    all.iter().filter(is_withheld).map(|follower| follower.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_that_is_slow_beside_the_round_trips_stops_announcements() {
        let ms = Duration::from_millis;
        let follower = |id, (trip, lag)| Follower { id, round_trip: ms(trip), disk_lag: ms(lag) };
        for (case, first, second, expected) in [
            ("within a round trip", (40, 30), (40, 0), &[][..]),
            ("beyond it", (40, 50), (40, 0), &[1, 2]),
            ("slightly slow and nearer", (40, 5), (80, 5), &[]),
            ("slow and nearer", (40, 30), (80, 0), &[2]),
            ("slow and farther", (40, 0), (80, 50), &[1, 2]),
        ] {
            assert_eq!(
                withheld_from(&[follower(1, first), follower(2, second)]),
                expected,
                "{case}"
            );
        }
    }
}
