//! Planted bugs: deliberate defects that a test build enables one at a time, to prove that the
//! checkers detect them.
//!
//! They exist only in builds with the feature `planted`. In other builds [`is`] is a constant
//! false, and the compiler removes the code that it guards.

/// Identifies a planted bug. [`NAMES`] and the tables after it describe them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`NAMES` describes each variant")]
pub enum Planted {
    AcknowledgedBeforeDurable,
    WatermarkNotAdvanced,
    CheckpointNotSynced,
    TornTailAccepted,
    WatchGapOnCatchUp,
    EventTwiceAtResume,
    LeaseEndsWithWallClock,
    CompactionRemovesLive,
    SubtreeCountWrong,
    FenceSkipped,
    RecoveryWritesBehindCut,
    RecoveryWithoutSync,
    LeasesOfAnotherIndex,
    CheckpointWithoutRoles,
    PartialDeleteSeen,
    ZerosOvertakeBatch,
    CachedSegmentEndsLog,
    DamagedTailTakenForTorn,
    ReadWithoutReadIndex,
    VoteWithLostLog,
    CommitBeforeQuorum,
    WatchGapAtSnapshot,
    DeposedLeaderRevokes,
    SnapshotKeepsOldRoles,
    HungLeaderStays,
    ReadSharesEarlierIndex,
    AnyAskerConfirms,
    ReadIgnoresAnnouncements,
    HistoryNotChecked,
    DivergedMemberDeletes,
    SecondRunAdmitted,
    ForceActsAgain,
    ProposalResentToEtcd,
    NativeEntrySentToEtcd,
    VoteForgottenWhileMixed,
}

use Planted::{
    AcknowledgedBeforeDurable, CheckpointNotSynced, CompactionRemovesLive, EventTwiceAtResume,
    FenceSkipped, LeaseEndsWithWallClock, LeasesOfAnotherIndex, RecoveryWithoutSync,
    RecoveryWritesBehindCut, SubtreeCountWrong, TornTailAccepted, WatchGapOnCatchUp,
    WatermarkNotAdvanced,
};

/// The planted bugs that show on one member, with the name used in reports and on the command line.
pub const NAMES: [(Planted, &str); 17] = [
    (AcknowledgedBeforeDurable, "acknowledged before durable"),
    (WatermarkNotAdvanced, "watermark not advanced"),
    (CheckpointNotSynced, "checkpoint renamed before sync"),
    (TornTailAccepted, "torn tail accepted"),
    (WatchGapOnCatchUp, "watch gap on catch-up"),
    (EventTwiceAtResume, "event twice at a resume"),
    (LeaseEndsWithWallClock, "lease expired by a clock jump"),
    (CompactionRemovesLive, "compaction removes a live version"),
    (SubtreeCountWrong, "wrong subtree count after a delete"),
    (FenceSkipped, "fence skipped"),
    (RecoveryWritesBehindCut, "recovery writes behind its cut"),
    (RecoveryWithoutSync, "recovery without the final sync"),
    (LeasesOfAnotherIndex, "leases of another index than the keys"),
    (Planted::CheckpointWithoutRoles, "checkpoint loaded without users and roles"),
    (Planted::PartialDeleteSeen, "read sees a part of a delete"),
    (Planted::ZerosOvertakeBatch, "zeros overtake a later batch"),
    (Planted::CachedSegmentEndsLog, "a cached segment ends the log"),
];

/// The planted bugs that show only in a cluster.
pub const CLUSTER_NAMES: [(Planted, &str); 11] = [
    (Planted::ReadWithoutReadIndex, "stale read without ReadIndex"),
    (Planted::VoteWithLostLog, "vote with a lost log"),
    (Planted::CommitBeforeQuorum, "commit before quorum"),
    (Planted::WatchGapAtSnapshot, "watch gap at snapshot install"),
    (Planted::DeposedLeaderRevokes, "lease revoked by a deposed leader"),
    (Planted::SnapshotKeepsOldRoles, "snapshot install keeps the old roles"),
    (Planted::HungLeaderStays, "a leader with a hung disk stays leader"),
    (Planted::ReadSharesEarlierIndex, "read takes the index of an earlier request"),
    (Planted::AnyAskerConfirms, "one of four followers confirms the leader"),
    (Planted::ReadIgnoresAnnouncements, "read index below a follower's commit"),
    (Planted::DamagedTailTakenForTorn, "damaged last write taken for a torn one"),
];

/// The planted bugs that show only after an operator's accident.
pub const OPERATOR_NAMES: [(Planted, &str); 4] = [
    (Planted::HistoryNotChecked, "history not checked"),
    (Planted::DivergedMemberDeletes, "diverged member deletes its files"),
    (Planted::SecondRunAdmitted, "second run of a member admitted"),
    (Planted::ForceActsAgain, "leftover --force-new-cluster acts again"),
];

/// The planted bugs that show only in a cluster with etcd members.
pub const MIXED_NAMES: [(Planted, &str); 3] = [
    (Planted::ProposalResentToEtcd, "proposal resent to etcd"),
    (Planted::NativeEntrySentToEtcd, "native entry sent to etcd"),
    (Planted::VoteForgottenWhileMixed, "vote forgotten while mixed"),
];

#[cfg(feature = "planted")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Planted>> = const { std::cell::Cell::new(None) };
}

/// A marker string that ends up in every binary that has the feature and calls [`is`]. The
/// `planted` suite checks that the release binary does not contain it.
#[cfg(feature = "planted")]
const MARK: &str = "this program holds planted mistakes";

/// Whether this bug is enabled on the calling thread.
#[cfg(feature = "planted")]
#[must_use]
pub fn is(mistake: Planted) -> bool {
    std::hint::black_box(MARK);
    PLANTED.get() == Some(mistake)
}

/// Always false: this build has no planted bugs.
#[cfg(not(feature = "planted"))]
#[must_use]
#[inline(always)]
pub const fn is(_mistake: Planted) -> bool {
    false
}

/// Enables one bug on the calling thread, or none. Returns false if a bug was requested but this
/// build has no planted bugs.
pub fn plant(mistake: Option<Planted>) -> bool {
    #[cfg(feature = "planted")]
    PLANTED.set(mistake);
    cfg!(feature = "planted") || mistake.is_none()
}
