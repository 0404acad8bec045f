//! The order in which a cluster's states arose. It is that of their times, unless a clock has gone
//! back. Indexes cannot replace the times, because they go back with each restore.
//!
//! The order is therefore a logical clock, which waits while the wall clock is behind it. A segment
//! takes it from what it continues. A full backup may continue nothing, so the runner writes the
//! logical time into its name where the two differ.
//!
//! ```text
//! object          F ──── S ──── S     gap     F     restore     F ──── S
//! wall time     10:00  10:05   9:10         9:20              9:30   10:30
//! logical time  10:00  10:05  10:05        10:05       10:05 + 1 ns  10:30
//! index           10     20     30           50                 5      9
//! ```

use ringbolt_proto::ringboltpb::Position;

/// The sort key of a state in the order in which a cluster's states arose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Order {
    /// The logical time. Unit: nanoseconds since the Unix epoch.
    pub time_ns: u64,
    /// The Raft index, which decides between equal times.
    pub index: u64,
}

impl Order {
    /// The order of `position`, if the log leads to it from the state that `self` belongs to. The
    /// logical time never goes back.
    #[must_use]
    pub fn continued_by(self, position: &Position) -> Order {
        Order { time_ns: self.time_ns.max(position.time_ns), index: position.index }
    }

    /// The order of a later `position`, which may be of another history and have a lower index. The
    /// logical time advances by 1 ns if that is needed to sort it after `self`.
    #[must_use]
    pub fn followed_by(self, position: &Position) -> Order {
        let next = self.continued_by(position);
        Order { time_ns: next.time_ns.saturating_add((next <= self).into()), ..next }
    }
}
