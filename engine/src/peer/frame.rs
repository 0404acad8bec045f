//! The frames of the peer protocol. `format` encodes them.

use std::time::Duration;

use bytes::Bytes;
use ringbolt_consensus::{Message, Report};
use ringbolt_io::WallTime;

use super::claim::Claim;
use crate::checkpoint::{Header, Section};
use crate::error::Reason;
use crate::state::Members;
use crate::types::{LeaseId, MemberId, Revision};
use crate::wal::{Identity, Mode};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Frame {
    /// Opens a link or a snapshot transfer. The acceptor replies with a `Hello` of its own.
    Hello(Hello),
    /// Asks for `Info`. The sender need not be a member. Only `true` asks for `Info::run`.
    Query(bool),
    Info(Info),
    /// Opens the data connection of the link with this id. The acceptor replies with the same
    /// frame.
    Attach(u64),
    /// Keeps an idle data connection from being closed as silent, or draws an acknowledgement from
    /// the peer's kernel.
    Ping,
    /// The machine of this term's leader has stopped answering the sender (`detector`).
    Suspicion(u64),
    /// Ends a handshake, with a text for the dialer's log. Within one cluster it also has the
    /// refuser's claim, so that the dialer can see how their histories differ.
    Refusal(Refusal, String, Option<Claim>),
    Raft(Message),
    Status(Status),
    /// Returns `Status::sent_ns`, to measure the round trip, and the sender's wall clock.
    Echo(u64, WallTime),
    /// A committed member list, for a peer that has an older one.
    Members(Members),
    /// Commands for the leader of a term, each with an ascending sequence number.
    Forward(u64, Vec<(u64, Bytes)>),
    /// The leader will not append the command with this request id.
    Rejected(u64, Reason),
    /// Renews a lease, or asks for its remaining time.
    LeaseRequest {
        request: u64,
        lease: LeaseId,
        renews: bool,
        /// The sender's term; `None` while it recovers.
        term: Option<u64>,
    },
    /// Answers the `LeaseRequest` with this id with the seconds that the lease has left. `None`
    /// means that the recipient should ask again.
    LeaseResponse(u64, Option<i64>),
    /// Starts a snapshot from the leader of a term. The last field is an upper bound on its size,
    /// which release 0.5.0 does not send.
    SnapshotStart(u64, Header, Option<u64>),
    /// One payload of a checkpoint. The metadata comes last.
    SnapshotData(Section, Bytes),
    /// The follower has processed the snapshot.
    SnapshotDone,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Hello {
    pub(crate) sender: Identity,
    pub(crate) to: MemberId,
    /// Identifies the sender's process.
    pub(crate) run: u64,
    pub(crate) mode: Mode,
    pub(crate) members_version: u64,
    /// The sender has never received an entry, and does not know of a loss.
    pub(crate) is_blank: bool,
    pub(crate) is_snapshot: bool,
    /// The sender's history and the end of its log.
    pub(crate) claim: Claim,
    /// The name that `to` has published in the sender's cluster; empty for none.
    pub(crate) to_name: String,
    /// The dialer's random id for the link, which the acceptor repeats. This field and the
    /// following ones are not sent for a snapshot.
    pub(crate) link_id: u64,
    /// The sender's recorded peer URLs, or none from a copy.
    pub(crate) peer_urls: Vec<String>,
    /// The peer URLs in the sender's flags.
    pub(crate) advertised: Vec<String>,
    /// The sender runs a release before 0.5.0, and gets no link.
    pub(crate) is_outdated: bool,
}

impl Hello {
    /// Whether the sender is marked as a copy, and so may get a link only by being dialed.
    pub(super) fn is_copy(&self) -> bool {
        !self.is_snapshot && self.peer_urls.is_empty()
    }
}

/// What a starting member can learn from a running one.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Info {
    pub(crate) identity: Identity,
    /// Identifies the member's process. `None` from etcd, and if the query has not asked for it.
    pub(crate) run: Option<u64>,
    /// The member holds everything that it has acknowledged.
    pub(crate) is_intact: bool,
    pub(crate) entry_bytes_max: u64,
    pub(crate) members: Members,
    pub(crate) claim: Claim,
    /// Whether some member has linked to etcd; `None` unless the cluster is mixed, as in `Status`.
    pub(crate) has_met_etcd: Option<bool>,
    /// The index of the last entry that a follower may have committed by itself, although this
    /// member does not know it to be committed.
    pub(crate) in_doubt: Option<u64>,
    /// The member runs Ringbolt, but could be asked only in HTTP. Only its identity and members
    /// are known then; the other fields are those of an etcd. This is not sent.
    pub(crate) is_proxied: bool,
    /// The member has answered a query for `run` without it, as releases up to 0.3.0 do. This is
    /// not sent either.
    pub(crate) is_outdated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Refusal {
    /// The acceptor is starting, or has not learned of the dialer yet.
    Later = 0,
    /// The acceptor does not have this keyspace, or not yet.
    Absent = 1,
    /// The two members cannot work together as they are configured.
    Mismatch = 2,
    /// The dialer was removed from the cluster.
    Removed = 3,
    /// The dialer has lost the data of a member that had started.
    Wiped = 4,
    /// The two members have different histories.
    Foreign = 5,
    /// The dialer lacks entries that it has acknowledged.
    WentBack = 6,
    /// The acceptor has lost this keyspace, and agrees that it is founded again.
    Empty = 7,
    /// Another process answers at the dialer's peer URL, so the dialer runs on a copy of the data
    /// directory.
    Copy = 8,
}

/// What every member regularly sends to every other.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Status {
    pub(crate) report: Report,
    pub(crate) members_version: u64,
    /// The sender has shown no higher revision to a client.
    pub(crate) ceiling: Revision,
    /// The sender's applied index and its rolling hash there.
    pub(crate) applied: (u64, u64),
    pub(crate) entry_bytes_max: u64,
    pub(crate) sent_ns: u64,
    pub(crate) format_level: u32,
    /// The sender's etcd version, as `X.Y.0`.
    pub(crate) version: String,
    pub(crate) claim: Claim,
    pub(crate) disk: DiskHealth,
    /// Whether some member has linked to etcd; `None` unless the cluster is mixed.
    pub(crate) has_met_etcd: Option<bool>,
    /// Whether the sender's stores have filled their portion of its memory limit. Sent only in a
    /// mixed cluster.
    pub(crate) is_short_of_memory: bool,
    /// Whether the sender's file `members` still has a list older than `members_version`.
    pub(crate) is_list_unsaved: bool,
    /// How long its WAL writes typically take; zero if that is not known.
    pub(crate) write_time: Duration,
}

/// What decides whether a member's disk is fit for a leader, and whose checkpoint is next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskHealth {
    /// The longest recent time in which the disk made no progress, including a stall that still
    /// lasts.
    pub(crate) stall: Duration,
    /// A stall has lasted for an election timeout, and goes on.
    pub(crate) is_hung: bool,
    pub(crate) room: Room,
    /// If the state has outgrown the disk or the memory, the largest snapshot that fits; else 0.
    /// A member that needs a snapshot of any size sends `u64::MAX`.
    pub(crate) snapshot_bytes_max: u64,
    pub(crate) checkpoint: CheckpointPhase,
}

/// How far a member is with its next checkpoint (`replica/checkpoint_queue.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CheckpointPhase {
    #[default]
    Idle,
    Waiting,
    Writing,
}

/// The free space of a member's disk, from the best to the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Room {
    #[default]
    Ample = 0,
    /// Space was short recently, but no longer is.
    Regained = 1,
    /// Writes still fit, but spare segments are missing.
    Short = 2,
    /// Writes that add data wait for space.
    Awaited = 3,
    /// Writes that add data have waited too long for disk space, and are refused.
    Exhausted = 4,
}
