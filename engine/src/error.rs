//! Request errors, classified by what the caller should do next.

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// A transient failure: the same request may succeed later. After a timeout or
    /// `DirectoryGone`, the first attempt may still take effect.
    Retry(Reason),
    /// The request is invalid or not allowed in the current state. Retrying does not help.
    Refuse(Reason),
    /// This member has stopped.
    Stop,
}

/// One variant per error text that clients can see. `server/src/rpc/error.rs` maps each to its gRPC
/// code and text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "each name paraphrases its error text")]
pub enum Reason {
    EmptyKey,
    KeyNotFound,
    ValueProvided,
    LeaseProvided,
    TooManyOps,
    DuplicateKey,
    InvalidSortOption,
    Compacted,
    FutureRevision,
    NoSpace,
    CannotCreateFile,
    DirectoryGone,
    FallenOut,
    LeaseNotFound,
    LeaseExists,
    LeaseTtlTooLarge,
    RequestTooLarge,
    TooManyRequests,
    NoLeader,
    NotLeader,
    LeaderChanged,
    Stopped,
    Timeout,
    TimeoutLeaderFailed,
    DeadlineExceeded,
    Corrupt,
    Unhealthy,
    ProposalDropped,
    StreamSortOrder,
    StreamRevisionFilter,
    MemoryBudget,
    MemberExists,
    PeerUrlExists,
    MemberNotFound,
    MemberNotLearner,
    LearnerNotReady,
    TooManyLearners,
    NotEnoughStartedMembers,
    BadTransferee,
    TransferTimeout,
    NotCapable,
    FollowsDefault,
    KeyspaceNotHere,
    KeyspaceNotOnLearner,
    KeyspaceNoQuorum,
    KeyspaceBehind,
    Mixed,
    UnsafeForEtcd,
    NotAllRingbolt,
    RootUserMissing,
    RootRoleMissing,
    UserExists,
    UserEmpty,
    UserNotFound,
    RoleExists,
    RoleEmpty,
    RoleNotFound,
    RoleNotGranted,
    PermissionNotGranted,
    PermissionDenied,
    InvalidAuthManagement,
    AuthNotEnabled,
    AuthOldRevision,
    AuthStoreFull,
}

impl From<Reason> for Error {
    fn from(reason: Reason) -> Error {
        match reason {
            Reason::TooManyRequests
            | Reason::NoLeader
            | Reason::LeaderChanged
            | Reason::Timeout
            | Reason::TimeoutLeaderFailed
            | Reason::ProposalDropped
            | Reason::KeyspaceBehind
            | Reason::DirectoryGone
            | Reason::FallenOut
            | Reason::MemoryBudget => Error::Retry(reason),
            Reason::Stopped => Error::Stop,
            _ => Error::Refuse(reason),
        }
    }
}
