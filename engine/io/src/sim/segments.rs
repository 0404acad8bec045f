//! What a simulated kernel knows of the segments of one connection, as `TCP_INFO` reports it.
//!
//! Acknowledgements are not events of the world, because they would double the cost of every send.
//! Each is noted with its time of arrival, and is counted when that time has passed.

use std::collections::VecDeque;

use crate::net::Segments;

/// The counters of one end of a connection.
#[derive(Default)]
pub(super) struct Counters {
    received: u64,
    sent: u64,
    acknowledged: u64,
    /// The acknowledgements on their way here: the time of arrival, and the segments covered.
    acknowledgements: VecDeque<(u64, u64)>,
}

impl Counters {
    /// Counts a segment that leaves `now`, and whose acknowledgement may arrive at a later time.
    pub(super) fn note_sent(&mut self, now: u64, acknowledged_at: Option<u64>) {
        self.take_acknowledgements(now);
        self.sent += 1;
        self.acknowledgements.extend(acknowledged_at.map(|at| (at, self.sent)));
    }

    pub(super) fn note_received(&mut self) {
        self.received += 1;
    }

    pub(super) fn read(&mut self, now: u64) -> Segments {
        self.take_acknowledgements(now);
        Segments { received: self.received, unacknowledged: self.sent - self.acknowledged }
    }

    fn take_acknowledgements(&mut self, now: u64) {
        while let Some((_, covered)) = self.acknowledgements.pop_front_if(|(at, _)| *at <= now) {
            self.received += 1;
            self.acknowledged = covered;
        }
    }
}
