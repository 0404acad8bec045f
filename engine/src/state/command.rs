//! Commands, the payloads of Raft entries, and the replies that applying them produces.

use ringbolt_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, DeleteRangeRequest,
    DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, PutRequest, PutResponse, TxnRequest, TxnResponse,
};

use super::history::History;
use super::keyspaces::KeyspaceChange;
use super::members::{Member, MemberChange, Members};
use crate::auth::{AuthChange, Principal};
use crate::error::Reason;
use crate::mvcc::{Deferred, Mvcc};
use crate::types::{LeaseId, MemberId, RaftIndex, Revision};

/// The newest format level that this build can apply. Level 1 is a single member, 2 adds
/// membership changes, 3 users and roles, 4 history ids and the table of keyspaces, and 5 patches.
pub const FORMAT_LEVEL: u32 = 5;
/// The format level that introduced history ids.
const HISTORY_FORMAT_LEVEL: u32 = 4;
/// The format level that introduced patches in the log.
pub(super) const PATCH_FORMAT_LEVEL: u32 = 5;

/// Who proposed a command, and when.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Envelope {
    /// The member that took the request.
    pub origin: MemberId,
    /// A random number that identifies that member's process.
    pub run: u64,
    /// Unique within that process, which finds the waiting caller by it when it applies the entry.
    pub request: u64,
    /// The origin's wall time. Unit: nanoseconds since the Unix epoch.
    pub time_ns: u64,
    /// The caller, whose permissions are checked when the command is applied.
    pub principal: Principal,
}

/// One operation on the state, as it is stored in a Raft entry.
///
/// The proposer resolves all nondeterministic inputs, such as ids, and stores them in the command.
/// Every member and every replay therefore gets the same result.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// A no-op. The empty entry that a new Raft leader appends decodes to this.
    Nothing,
    /// Writes one key.
    Put(PutRequest),
    /// Deletes a range of keys.
    DeleteRange(DeleteRangeRequest),
    /// Evaluates the compares, then runs the success or the failure operations.
    Txn(TxnRequest),
    /// Compacts the history below a revision.
    Compact(CompactionRequest),
    /// Grants a lease. The proposer has chosen the id and raised the TTL to the minimum.
    LeaseGrant(LeaseGrantRequest),
    /// Revokes a lease and deletes its keys.
    LeaseRevoke(LeaseRevokeRequest),
    /// Lists, activates or deactivates alarms.
    Alarm(AlarmRequest),
    /// A revision fence: skips ahead and compacts, because recent history may have been lost.
    /// Watchers get `Compacted` and must list again.
    Fence {
        /// The store's revision after the fence.
        revision: Revision,
        /// The compacted revision after the fence.
        compacted: Revision,
    },
    /// Publishes a member's name and client URLs.
    MemberAttributes {
        /// The member that the attributes belong to.
        member: MemberId,
        /// The member's `--name`.
        name: String,
        /// The member's advertised client URLs.
        client_urls: Vec<String>,
    },
    /// Sets the member list of a new store. It is the store's first command.
    Membership(Members),
    /// Sets the cluster version, in the form `X.Y.0`.
    ClusterVersion(String),
    /// Adds, removes, promotes or moves one member.
    MemberChange(MemberChange),
    /// Replaces the member list by one that Raft already uses, after the entries that led to it
    /// were lost or after `--force-new-cluster`.
    MemberList(Members),
    /// Sets the newest format level that every member can apply.
    FormatLevel(u32),
    /// Sets the version that the cluster is being downgraded to, or cancels the downgrade.
    Downgrade(Option<String>),
    /// Changes users or roles, or issues a token. The proposer has hashed the password.
    Auth(AuthChange),
    /// Gives the cluster's history a random id, which tells it from another cluster with the same
    /// cluster id.
    History {
        /// The id and the origin.
        history: History,
        /// The leader's [`State::fenced`](super::State::fenced). Other members may not know it,
        /// because a checkpoint holds it only once the history has an id.
        fenced: Revision,
    },
    /// A new leader's first entry, once the history has an id. Its random number, the *stamp*,
    /// tells this leader from one that a copy of the cluster elects in the same term.
    Leader(u64),
    /// Changes the record of another keyspace.
    Keyspace(KeyspaceChange),
    /// What an entry of etcd's log resolves to if etcd refuses it by a flag. It is never logged.
    Refused(Reason),
    /// Tells etcd's members that a lease was renewed, so that they forget the remaining time that
    /// they have stored for it.
    LeaseRenewed(LeaseId),
    /// Ends the move from etcd: from here on the log has Ringbolt's own format, and no member can
    /// run etcd again.
    Finish,
}

/// The result of applying a command. Response headers hold only the revision, where etcd sets one.
/// The server fills in the cluster id, the member id and the term.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The result of [`Command::Put`].
    Put(PutResponse),
    /// The result of [`Command::DeleteRange`].
    DeleteRange(DeleteRangeResponse),
    /// The result of [`Command::Txn`].
    Txn(TxnResponse),
    /// The result of [`Command::Compact`].
    Compact(CompactionResponse),
    /// The result of [`Command::LeaseGrant`].
    LeaseGrant(LeaseGrantResponse),
    /// The result of [`Command::LeaseRevoke`].
    LeaseRevoke(LeaseRevokeResponse),
    /// The result of [`Command::Alarm`].
    Alarm(AlarmResponse),
    /// The member list after a [`Command::MemberChange`].
    Members(Box<Members>),
    /// The result of [`Command::Auth`]: the index of its entry, which is a part of a simple token.
    Auth(RaftIndex),
    /// The result of an internal command, which has no client to respond to.
    Done,
    /// A large result of a put, a delete or a transaction, and the values that are left out of it
    /// until it is sent.
    Lacking(Box<(Reply, Deferred)>),
}

impl Reply {
    #[inline]
    pub(super) fn lacking(self, deferred: Deferred) -> Reply {
        if deferred.is_empty() { self } else { Reply::Lacking(Box::new((self, deferred))) }
    }

    /// The reply without [`Reply::Lacking`] around it, and the values that it lacks.
    #[inline]
    #[must_use]
    pub fn split(self) -> (Reply, Deferred) {
        match self {
            Reply::Lacking(parts) => *parts,
            complete => (complete, Deferred::default()),
        }
    }

    /// The reply with all its values, however much memory they take. No compaction may have
    /// removed them from `mvcc`.
    #[must_use]
    pub fn complete(self, mvcc: &Mvcc) -> Reply {
        let (mut reply, mut deferred) = self.split();
        match &mut reply {
            Reply::Put(put) => deferred.complete(&mut put.prev_kv),
            Reply::DeleteRange(delete) => deferred.complete_delete(delete, mvcc),
            Reply::Txn(txn) => deferred.complete_txn(txn, mvcc),
            _ => {}
        }
        reply
    }
}

impl Command {
    /// The `Membership` command that bootstraps a single-member cluster.
    #[must_use]
    pub fn first_member(member: Member) -> Command {
        Command::Membership(Members::of([member]))
    }

    /// The format level that introduced this command. It may be proposed only when the cluster has
    /// that level, so that no member gets an entry that it cannot apply.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Command::MemberChange(_) | Command::Downgrade(_) => 2,
            Command::Auth(_) => 3,
            Command::History { .. } | Command::Leader(_) | Command::Keyspace(_) => {
                HISTORY_FORMAT_LEVEL
            }
            _ => 1,
        }
    }

    /// Whether Raft orders the command as a membership change: one at a time, and each after the
    /// previous one is applied.
    #[inline]
    #[must_use]
    pub fn is_change(&self) -> bool {
        matches!(self, Command::MemberChange(_) | Command::Finish)
    }

    /// The command's label in the apply metrics; `None` if etcd has no such operation.
    #[must_use]
    pub fn apply_name(&self) -> Option<&'static str> {
        Some(match self {
            Command::Put(_) => "Put",
            Command::DeleteRange(_) => "DeleteRange",
            Command::Txn(_) => "Txn",
            Command::Compact(_) => "Compaction",
            Command::LeaseGrant(_) => "LeaseGrant",
            Command::LeaseRevoke(_) => "LeaseRevoke",
            Command::Alarm(_) => "Alarm",
            Command::MemberAttributes { .. } => "ClusterMemberAttrSet",
            Command::ClusterVersion(_) => "ClusterVersionSet",
            Command::Downgrade(_) => "DowngradeInfoSet",
            Command::Auth(change) => change.name(),
            Command::Nothing
            | Command::Fence { .. }
            | Command::Membership(_)
            | Command::MemberChange(_)
            | Command::MemberList(_)
            | Command::History { .. }
            | Command::Leader(_)
            | Command::Keyspace(_)
            | Command::Refused(_)
            | Command::LeaseRenewed(_)
            | Command::Finish
            | Command::FormatLevel(_) => return None,
        })
    }
}
