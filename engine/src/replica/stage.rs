//! Timings of the write path, taken at the stage boundaries and exported as histograms.
//!
//! ```text
//! queued ──drain──► proposed ──WAL write, commit──► durable ──apply──► applied
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use ringbolt_io::{MonoTime, WallTime};

use super::operations::Operations;
use crate::error::Reason;
use crate::types::MemberId;

/// The times at which one proposal reached each stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StageTimes {
    /// When the proposal entered the queue.
    pub queued: MonoTime,
    /// When a turn passed it to Raft and to the WAL.
    pub proposed: MonoTime,
    /// When it was committed, which implies durable on this member and on a quorum.
    pub durable: MonoTime,
    /// When it was applied to the state.
    pub applied: MonoTime,
}

/// Splits the time of a proposal into stages that do not overlap, for its proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteTimes {
    /// When a turn first passed it to Raft, or forwarded it to the leader.
    pub proposed: MonoTime,
    /// `proposed` plus the time of this member's WAL append. A follower appends only once the
    /// leader has sent the entry, and that wait counts towards `committed`.
    pub durable: MonoTime,
    /// When it was both committed and durable on this member.
    pub committed: MonoTime,
    /// When the turn that applied it had published its changes to the watchers.
    pub published: MonoTime,
}

impl WriteTimes {
    /// The end of a stage that the proposal has not passed.
    pub const NOT_REACHED: MonoTime = MonoTime(u64::MAX);

    /// The times of a write that has not left the queue.
    pub const QUEUED: WriteTimes = WriteTimes {
        proposed: Self::NOT_REACHED,
        durable: Self::NOT_REACHED,
        committed: Self::NOT_REACHED,
        published: Self::NOT_REACHED,
    };

    /// Whether the proposal has left the queue, and has ended before this member applied it.
    #[inline]
    #[must_use]
    pub fn is_unfinished(&self) -> bool {
        self.published == Self::NOT_REACHED && self.proposed != Self::NOT_REACHED
    }

    /// Estimates the stages of an unfinished proposal that has just ended. A follower does not know
    /// which entry is the proposal's, so the estimate rests on the oldest work that the replica has
    /// not completed, as its `Status` gives it. The time that this does not explain was spent in
    /// replication.
    #[must_use]
    pub fn estimated(
        self,
        oldest_append: Option<MonoTime>,
        oldest_unapplied: Option<MonoTime>,
        now: MonoTime,
    ) -> WriteTimes {
        let wal_time = now.since(oldest_append.unwrap_or(now).max(self.proposed));
        let committed = oldest_unapplied.unwrap_or(Self::NOT_REACHED);
        WriteTimes { durable: self.proposed + wal_time, committed, ..self }
    }
}

/// How long the WAL took for the entries that are durable and not yet applied.
#[derive(Default)]
pub(super) struct AppendTimes {
    /// The last index and the latency of each append, in ascending order of the index.
    appends: VecDeque<(u64, Duration)>,
}

impl AppendTimes {
    /// Records an append that ends with the entry at `last`.
    pub(super) fn push(&mut self, last: u64, took: Duration) {
        // Forget the appends whose entries a new leader has overwritten.
        while self.appends.pop_back_if(|(other, _)| *other >= last).is_some() {}
        self.appends.push_back((last, took));
    }

    /// The latency of the append that wrote the entry at `index`. Forgets the earlier appends.
    pub(super) fn of(&mut self, index: u64) -> Option<Duration> {
        while self.appends.pop_front_if(|(last, _)| *last < index).is_some() {}
        self.appends.front().map(|(_, took)| *took)
    }
}

/// A measurement for the observer set by `Replica::on_observe`. Times use the shard's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observation {
    /// A proposal was applied while its proposer had not timed out.
    Proposal(StageTimes),
    /// The state applied or rejected one entry.
    Entry {
        /// The operation, as named by [`crate::state::Command::apply_name`].
        name: &'static str,
        /// False if the state rejected the command.
        success: bool,
        /// What it has done to the keys.
        operations: Operations,
        /// The time spent applying the entry.
        took: Duration,
    },
    /// The latency of one WAL write, from its submission to the disk until it was durable.
    Durable(Duration),
    /// The apply stage of one turn finished.
    Applied {
        /// The number of entries applied.
        count: usize,
        /// The duration of the stage.
        took: Duration,
    },
    /// A peer has echoed a status frame.
    RoundTrip {
        /// The peer.
        peer: MemberId,
        /// The time since the frame was queued.
        took: Duration,
    },
    /// A follower has received a snapshot from this member.
    SnapshotSent {
        /// The follower.
        peer: MemberId,
        /// The size of the snapshot.
        bytes: u64,
        /// The time until the follower had installed it.
        took: Duration,
    },
    /// This member has received a snapshot.
    SnapshotReceived {
        /// The leader that sent it.
        peer: MemberId,
        /// The size of the snapshot.
        bytes: u64,
        /// The time until it was installed and durable.
        took: Duration,
    },
    /// The file of a received snapshot was made durable in this time.
    SnapshotSynced(Duration),
    /// A checkpoint was written.
    Checkpoint {
        /// The size of the file.
        bytes: u64,
        /// The time from the start until the checkpoint record was durable in the WAL.
        took: Duration,
        /// The part of that time that made the file durable.
        sync_time: Duration,
    },
    /// One time slice of a compaction has kept the shard from serving requests for this long.
    CompactionSlice(Duration),
    /// A compaction has freed all of its versions.
    Compacted {
        /// The time that it took, including the pauses between its slices.
        took: Duration,
        /// When it ended.
        at: WallTime,
    },
    /// A client has received a snapshot file or a full backup in this time.
    Exported(Duration),
    /// This member has refused to promote a learner.
    PromotionRefused(Reason),
    /// The leader has proposed to revoke an expired lease.
    LeaseExpired,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_proposal_has_waited_for_the_oldest_incomplete_work() {
        let times = WriteTimes { proposed: MonoTime(10), ..WriteTimes::QUEUED };
        let ends = |append: Option<u64>, unapplied: Option<u64>| {
            let times =
                times.estimated(append.map(MonoTime), unapplied.map(MonoTime), MonoTime(100));
            (times.durable.0, times.committed.0)
        };
        assert_eq!(ends(None, None), (10, u64::MAX), "no quorum");
        assert_eq!(ends(Some(99), None), (11, u64::MAX), "no quorum, and a busy disk");
        assert_eq!(ends(Some(5), None), (100, u64::MAX), "a hung disk");
        assert_eq!(ends(None, Some(20)), (10, 20), "a long apply");
    }

    #[test]
    fn an_entry_has_the_latency_of_the_append_that_wrote_it_last() {
        let (mut times, ms) = (AppendTimes::default(), Duration::from_millis);
        for (last, took) in [(3, 1), (5, 2), (9, 3), (7, 4)] {
            times.push(last, ms(took));
        }
        let found = [1, 3, 4, 6, 7, 8].map(|index| times.of(index));
        assert_eq!(found, [Some(1), Some(1), Some(2), Some(4), Some(4), None].map(|it| it.map(ms)));
        assert!(times.appends.is_empty());
    }
}
