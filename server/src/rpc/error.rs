//! The mapping from engine errors to etcd's gRPC status codes and messages.

use ringbolt_engine::replica::ExportError;
use ringbolt_engine::{Error, Reason};

use crate::codec::grpc::{Code, Status};

/// etcd's text for an overload, which has no status code of its own.
pub const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

/// etcd's Go client takes this text as proof that the call had no effect, and so repeats even a
/// write at its next endpoint. Source: `isSafeRetryMutableRPC` in `client/v3/retry.go`.
pub const TRY_ANOTHER_MEMBER: &str = "there is no connection available";

/// The gRPC status for `reason`, with etcd's exact code and text where etcd has that error.
#[must_use]
pub fn status_of(reason: Reason) -> Status {
    let (code, text) = code_and_text(reason);
    Status::new(code, text)
}

/// The gRPC status for an engine error.
#[must_use]
pub fn status(error: &Error) -> Status {
    match error {
        Error::Retry(reason) | Error::Refuse(reason) => status_of(*reason),
        Error::Stop => status_of(Reason::Stopped),
    }
}

/// The gRPC status that ends a snapshot or a full backup early.
#[must_use]
pub fn export_status(error: ExportError) -> Status {
    let code = match error {
        ExportError::Stopped => return status_of(Reason::Stopped),
        ExportError::TooMany => Code::ResourceExhausted,
        // After `Unavailable`, etcd's client would ask the same member again without end.
        ExportError::TooSlow | ExportError::Replaced | ExportError::Behind => Code::Aborted,
    };
    let when = if error == ExportError::Behind { AFTER_CATCH_UP } else { "" };
    Status::new(code, format!("ringbolt: {error}; try again{when}"))
}

const AFTER_CATCH_UP: &str = " later. Do not ask that follower, whose snapshot would lack writes";
const CANNOT_CREATE_FILE: &str =
    "ringbolt: this member cannot create files in its data directory; its log has the cause";
const DIRECTORY_GONE: &str = "ringbolt: this member's data directory was deleted or moved; use \
    another member, and see this member's log before you stop it";
const FALLEN_OUT: &str =
    "ringbolt: this member has stopped applying the cluster's writes; use another member";

/// Whether `status` sends the client to another member, because this one has fallen out.
#[must_use]
pub fn is_fallen_out(status: &Status) -> bool {
    [FALLEN_OUT, DIRECTORY_GONE].contains(&&*status.message)
}

fn code_and_text(reason: Reason) -> (Code, &'static str) {
    use Code as C;
    match reason {
        Reason::EmptyKey => (C::InvalidArgument, "etcdserver: key is not provided"),
        Reason::KeyNotFound => (C::InvalidArgument, "etcdserver: key not found"),
        Reason::ValueProvided => (C::InvalidArgument, "etcdserver: value is provided"),
        Reason::LeaseProvided => (C::InvalidArgument, "etcdserver: lease is provided"),
        Reason::TooManyOps => {
            (C::InvalidArgument, "etcdserver: too many operations in txn request")
        }
        Reason::DuplicateKey => {
            (C::InvalidArgument, "etcdserver: duplicate key given in txn request")
        }
        Reason::InvalidSortOption => (C::InvalidArgument, "etcdserver: invalid sort option"),
        Reason::Compacted => {
            (C::OutOfRange, "etcdserver: mvcc: required revision has been compacted")
        }
        Reason::FutureRevision => {
            (C::OutOfRange, "etcdserver: mvcc: required revision is a future revision")
        }
        Reason::NoSpace => (C::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        Reason::CannotCreateFile => (C::Unavailable, CANNOT_CREATE_FILE),
        Reason::DirectoryGone => (C::Unavailable, DIRECTORY_GONE),
        // With the text `etcdserver: no leader`, etcd's client would not resume its watches.
        Reason::FallenOut => (C::Unavailable, FALLEN_OUT),
        Reason::LeaseNotFound => (C::NotFound, "etcdserver: requested lease not found"),
        Reason::LeaseExists => (C::FailedPrecondition, "etcdserver: lease already exists"),
        Reason::LeaseTtlTooLarge => (C::OutOfRange, "etcdserver: too large lease TTL"),
        Reason::RequestTooLarge => (C::InvalidArgument, "etcdserver: request is too large"),
        // etcd does not map this error to a gRPC code, so its clients see `Unknown`.
        Reason::TooManyRequests => (C::Unknown, TOO_MANY_REQUESTS),
        Reason::NoLeader => (C::Unavailable, "etcdserver: no leader"),
        Reason::NotLeader => (C::FailedPrecondition, "etcdserver: not leader"),
        Reason::LeaderChanged => (C::Unavailable, "etcdserver: leader changed"),
        Reason::Stopped => (C::Unavailable, "etcdserver: server stopped"),
        Reason::Timeout => (C::Unavailable, "etcdserver: request timed out"),
        Reason::TimeoutLeaderFailed => (
            C::Unavailable,
            "etcdserver: request timed out, possibly due to previous leader failure",
        ),
        Reason::DeadlineExceeded => (C::DeadlineExceeded, "context deadline exceeded"),
        Reason::Corrupt => (C::DataLoss, "etcdserver: corrupt cluster"),
        Reason::Unhealthy => (C::Unavailable, "etcdserver: unhealthy cluster"),
        Reason::ProposalDropped => (C::Unknown, "raft proposal dropped"),
        Reason::StreamSortOrder => {
            (C::Unimplemented, "RangeStream does not support custom sort orders")
        }
        Reason::StreamRevisionFilter => {
            (C::Unimplemented, "RangeStream does not support revision filters")
        }
        Reason::MemoryBudget => {
            (C::ResourceExhausted, "ringbolt: memory budget of the server is used up")
        }
        other => auth_code_and_text(other),
    }
}

/// The errors of permission checks, and of changes to users and roles.
fn auth_code_and_text(reason: Reason) -> (Code, &'static str) {
    use Code as C;
    match reason {
        Reason::RootUserMissing => (C::FailedPrecondition, "etcdserver: root user does not exist"),
        Reason::RootRoleMissing => {
            (C::FailedPrecondition, "etcdserver: root user does not have root role")
        }
        Reason::UserExists => (C::FailedPrecondition, "etcdserver: user name already exists"),
        Reason::UserEmpty => (C::InvalidArgument, "etcdserver: user name is empty"),
        Reason::UserNotFound => (C::FailedPrecondition, "etcdserver: user name not found"),
        Reason::RoleExists => (C::FailedPrecondition, "etcdserver: role name already exists"),
        Reason::RoleEmpty => (C::InvalidArgument, "etcdserver: role name is empty"),
        Reason::RoleNotFound => (C::FailedPrecondition, "etcdserver: role name not found"),
        Reason::RoleNotGranted => {
            (C::FailedPrecondition, "etcdserver: role is not granted to the user")
        }
        Reason::PermissionNotGranted => {
            (C::FailedPrecondition, "etcdserver: permission is not granted to the role")
        }
        Reason::PermissionDenied => (C::PermissionDenied, "etcdserver: permission denied"),
        Reason::InvalidAuthManagement => {
            (C::InvalidArgument, "etcdserver: invalid auth management")
        }
        Reason::AuthNotEnabled => {
            (C::FailedPrecondition, "etcdserver: authentication is not enabled")
        }
        Reason::AuthOldRevision => {
            (C::InvalidArgument, "etcdserver: revision of auth store is old")
        }
        Reason::AuthStoreFull => (
            C::ResourceExhausted,
            "ringbolt: users and roles have reached their size limit; delete some of them",
        ),
        membership => membership_code_and_text(membership),
    }
}

/// The errors of membership changes and leadership transfer.
fn membership_code_and_text(reason: Reason) -> (Code, &'static str) {
    use Code as C;
    match reason {
        Reason::MemberExists => (C::FailedPrecondition, "etcdserver: member ID already exist"),
        Reason::PeerUrlExists => (C::FailedPrecondition, "etcdserver: Peer URLs already exists"),
        Reason::MemberNotFound => (C::NotFound, "etcdserver: member not found"),
        Reason::MemberNotLearner => {
            (C::FailedPrecondition, "etcdserver: can only promote a learner member")
        }
        Reason::LearnerNotReady => (
            C::FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        Reason::TooManyLearners => {
            (C::FailedPrecondition, "etcdserver: too many learner members in cluster")
        }
        // etcd does not map this error to a gRPC code either.
        Reason::NotEnoughStartedMembers => {
            (C::Unknown, "etcdserver: re-configuration failed due to not enough started members")
        }
        Reason::BadTransferee => (C::FailedPrecondition, "etcdserver: bad leader transferee"),
        Reason::TransferTimeout => {
            (C::Unknown, "etcdserver: request timed out, leader transfer took too long")
        }
        Reason::NotCapable => (C::FailedPrecondition, "etcdserver: not capable"),
        Reason::FollowsDefault => (
            C::FailedPrecondition,
            "ringbolt: change members through an endpoint of the default keyspace",
        ),
        Reason::KeyspaceNotHere => (
            C::FailedPrecondition,
            "ringbolt: this member lacks a keyspace that other members run, and its log names it; \
             call one of those members, or restart them all without that --keyspace",
        ),
        Reason::KeyspaceNotOnLearner => (
            C::FailedPrecondition,
            "ringbolt: the learner does not run every keyspace; restart it with the --keyspace \
             flags of the other members",
        ),
        Reason::KeyspaceNoQuorum => (
            C::FailedPrecondition,
            "ringbolt: another keyspace has too few working voters for this change, and the log \
             names it; run every member with the same --keyspace flags, and wait for its /readyz",
        ),
        Reason::KeyspaceBehind => (
            C::Unavailable,
            "ringbolt: the default keyspace has made this change, but another has not followed \
             yet; keep all members running, start a removed one again, and repeat the call",
        ),
        Reason::Mixed => (
            C::FailedPrecondition,
            "ringbolt: this call is off while etcd can still be a member; send it to an etcd \
             member, or end the move with: ringbolt-admin finish",
        ),
        Reason::UnsafeForEtcd => (
            C::FailedPrecondition,
            "ringbolt: etcd's members would crash on this request or apply it differently; split \
             it, or end the move with: ringbolt-admin finish",
        ),
        Reason::NotAllRingbolt => (
            C::FailedPrecondition,
            "ringbolt: not every member runs Ringbolt and is linked to the leader, whose log names \
             the others; start Ringbolt on them or remove them, and finish then",
        ),
        other => unreachable!("{other:?} is in an earlier table"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients compare these texts exactly.
    #[test]
    fn texts_and_codes_match_etcd() {
        let compacted = status_of(Reason::Compacted);
        assert_eq!(compacted.code, Code::OutOfRange);
        assert_eq!(
            &compacted.message[..],
            "etcdserver: mvcc: required revision has been compacted"
        );
        let stopped = status(&Error::Stop);
        assert_eq!(
            (stopped.code, &stopped.message[..]),
            (Code::Unavailable, "etcdserver: server stopped")
        );
    }

    /// etcdctl retries `Unavailable` without end, so a scheduled snapshot would never finish.
    #[test]
    fn a_refused_snapshot_is_not_retried() {
        let status = export_status(ExportError::Behind);
        assert_eq!(status.code, Code::Aborted);
        assert!(status.message.contains("Do not ask that follower"), "{}", status.message);
    }
}
