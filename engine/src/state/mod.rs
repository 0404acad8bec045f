//! The replicated state machine. [`State::apply`] is the only place where commands change it.
//!
//! ```text
//!   write request ──► validate ──► admit (quota, alarms) ──► Command ──► encode ──► Raft log
//!   Raft log ───────► LogEntry ──► State::apply ──► Reply
//!   read request ───► validate ──► read::range, read::txn, RangeCursor, RangeStream
//! ```
//!
//! [`State`] is deterministic: the same entries produce the same state on every member. It ties
//! together keys ([`crate::mvcc`]) and leases ([`crate::lease`]), which do not depend on each
//! other. It also holds the users and roles, the alarms, the member list and the cluster version.

mod apply;
mod authorize;
mod change;
mod compare;
mod deletes;
mod foreign;
mod log_entry;
mod page_counts;
mod patched;
mod pins;
mod remains;
mod rolling_hash;
pub mod scan_cost;
mod txn;
mod write;

pub mod alarms;
pub mod command;
pub mod etcd;
pub mod format;
pub mod history;
pub mod keyspaces;
pub mod members;
pub mod metadata;
pub mod quota;
pub mod read;
pub mod validate;

#[cfg(test)]
pub(crate) mod tests;

use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};

use crate::auth::AuthStore;
use crate::error::Reason;
use crate::lease::{Lease, LeaseTable, effective_ttl_s};
use crate::mvcc::{ExportForm, Mvcc};
use crate::types::{MemberId, RaftIndex, Revision, Term};
use history::Stamps;
use page_counts::PageCounts;
use pins::Pins;

pub use alarms::Alarms;
pub(crate) use apply::Applying;
pub(crate) use change::ReplyUse;
pub use command::{Command, Envelope, FORMAT_LEVEL, Reply};
pub use foreign::ForeignState;
pub use format::Draft;
pub use history::{History, Origin};
pub use keyspaces::{KeyspaceChange, KeyspaceRecord, KeyspaceStep, Keyspaces};
pub use log_entry::LogEntry;
pub(crate) use log_entry::{Form, Resolved, Rules};
pub use members::{ConfState, MEMBER_NAMES_TARGET, Member, MemberChange, Members};
pub use patched::PatchedTxn;
pub(crate) use patched::Patcher;
pub use pins::Pin;
pub(crate) use pins::Priority;
pub use read::{Budget, RangeCursor, RangeStream, Step, StreamStep};
pub(crate) use remains::Remains;
pub use rolling_hash::RollingHash;
pub use validate::Limits;

/// Bytes accounted per lease, for its entries in the lease table and in the deadlines.
const LEASE_BYTES: u64 = 256;
/// Bytes accounted per attached key for its entry in the lease, in addition to the key's copy.
const ATTACHED_BYTES: u64 = 128;
/// What `dbSize` counts for a lease, which is the least that one takes in etcd's file.
const DB_LEASE_BYTES: u64 = 28;

/// Bytes accounted for an empty store's members and versions. It must not be 0, because etcdctl
/// divides by the size that `Status` reports.
const STATE_BYTES: u64 = 4096;
/// An upper bound on the other bytes of a checkpoint: members, alarms, file header and trailer.
const METADATA_BYTES: u64 = 64 * 1024;
/// The encoded size of one lease in a checkpoint.
const METADATA_LEASE_BYTES: u64 = 16;

/// The part of a keyspace's configuration that concerns its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateConfig {
    /// The maximum number of operations in one level of a transaction.
    pub max_txn_ops: usize,
    /// The maximum encoded size of a proposal. Unit: bytes.
    pub max_request_bytes: usize,
    /// The space quota as configured: 0 for the default, negative for none. Unit: bytes.
    pub quota_bytes: i64,
    /// The minimum TTL of a lease, from [`crate::lease::ttl_min_s`]. Unit: seconds.
    pub min_lease_ttl_s: i64,
    /// Whether this member stores and proposes similar values as patches.
    pub shares_values: bool,
    /// etcd's `--max-learners`, which a mixed cluster checks at apply.
    pub max_learners: usize,
    /// The initial members of a new store.
    pub members: Members,
}

/// The complete state of a keyspace at one Raft index. Lives on the keyspace's home shard.
#[derive(Debug)]
pub struct State {
    /// Keys and their history.
    pub mvcc: Mvcc,
    /// Leases and their attached keys.
    pub leases: LeaseTable,
    /// Users and roles.
    pub auth: AuthStore,
    /// The active alarms.
    pub alarms: Alarms,
    /// The cluster's member list.
    pub members: Members,
    /// The cluster version, in the form `X.Y.0`; empty until the leader has set it.
    pub cluster_version: String,
    /// The newest format level that every member can apply; see [`Command::level`].
    pub format_level: u32,
    /// The version that the cluster is being downgraded to.
    pub downgrade_target: Option<String>,
    /// The identity of this cluster's log, which tells it from another with the same cluster id;
    /// `None` until a leader has committed it.
    pub history: Option<History>,
    /// The revision of the newest fence, the jump that follows a possible loss of writes; 0 for
    /// none. This or `history` changes at every loss.
    pub fenced: Revision,
    /// In the keyspace `default`, the other keyspaces of the cluster. Empty without `history`.
    pub keyspaces: Keyspaces,
    /// The local configuration, which is not replicated.
    pub config: StateConfig,
    /// The largest stored size since the newest checkpoint began. A restart reaches it again when
    /// it replays the WAL.
    pub(crate) peak_bytes: u64,
    is_mixed: bool,
    applied: RaftIndex,
    applied_term: Term,
    rolling_hash: RollingHash,
    open_write: Option<Box<write::OpenWrite>>,
    stamps: Stamps,
    pub(crate) pins: Pins,
    page_counts: PageCounts,
}

/// Whether compaction has versions left to remove after [`State::compact_slice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalStatus {
    /// Nothing is left, or removal is paused for a checkpoint.
    Done,
    /// More work is ready now.
    More,
    /// Work is left, but must wait for reads that have pinned an older revision.
    Blocked,
}

impl Default for StateConfig {
    /// etcd's defaults, without members.
    fn default() -> StateConfig {
        let limits = Limits::default();
        StateConfig {
            max_txn_ops: limits.max_txn_ops,
            max_request_bytes: limits.max_request_bytes,
            quota_bytes: 0,
            min_lease_ttl_s: 2,
            shares_values: true,
            max_learners: 1,
            members: Members::default(),
        }
    }
}

impl StateConfig {
    /// The limits for [`validate`].
    #[must_use]
    pub fn limits(&self) -> Limits {
        Limits { max_txn_ops: self.max_txn_ops, max_request_bytes: self.max_request_bytes }
    }
}

impl State {
    /// Creates the state of a new store, before any entry is applied.
    #[must_use]
    pub fn new(config: StateConfig) -> State {
        let mut mvcc = Mvcc::new();
        mvcc.set_sharing(config.shares_values);
        State {
            mvcc,
            leases: LeaseTable::new(),
            auth: AuthStore::default(),
            alarms: Alarms::default(),
            members: config.members.clone(),
            cluster_version: String::new(),
            format_level: 1,
            downgrade_target: None,
            history: None,
            fenced: Revision(0),
            keyspaces: Keyspaces::default(),
            stamps: Stamps::default(),
            config,
            is_mixed: false,
            applied: RaftIndex(0),
            applied_term: Term(0),
            rolling_hash: RollingHash::default(),
            open_write: None,
            peak_bytes: 0,
            pins: Pins::default(),
            page_counts: PageCounts::default(),
        }
    }

    /// The Raft index of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> RaftIndex {
        self.applied
    }

    /// Rewinds the applied index, so that a test can make the state diverge.
    #[cfg(test)]
    pub(crate) fn set_applied_for_test(&mut self, index: RaftIndex) {
        self.applied = index;
    }

    /// The Raft term of the last applied entry.
    #[must_use]
    pub fn applied_term(&self) -> Term {
        self.applied_term
    }

    /// The digest of all applied entries. It is equal on all members at the same index.
    #[must_use]
    pub fn rolling_hash(&self) -> RollingHash {
        self.rolling_hash
    }

    /// What counts against the quota, and is reported as `dbSize` and `dbSizeInUse`. It never
    /// exceeds the size of etcd's file for the same data, so whatever fits etcd's quota fits ours.
    #[must_use]
    pub fn db_size_bytes(&self) -> u64 {
        STATE_BYTES + self.mvcc.db_size_bytes() + DB_LEASE_BYTES * self.leases.len() as u64
    }

    /// The memory that keys, values, history, leases and users would take without shared values.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        let (leases, attached) = (self.leases.len(), self.leases.attached_count());
        let leases = LEASE_BYTES * leases as u64
            + ATTACHED_BYTES * attached as u64
            + self.leases.attached_bytes() as u64;
        STATE_BYTES + self.mvcc.size_bytes() + leases + self.auth.size_bytes() as u64
    }

    /// Like `size_bytes`, but with shared values as they are stored: the memory really taken.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.size_bytes() - self.mvcc.size_bytes() + self.mvcc.stored_bytes()
    }

    /// An upper bound on the size of a checkpoint taken now.
    #[inline]
    #[must_use]
    pub fn checkpoint_bytes(&self) -> u64 {
        self.export_bytes(ExportForm::Patched)
    }

    /// An upper bound on the size of an export in `form` that starts now.
    #[inline]
    #[must_use]
    pub fn export_bytes(&self, form: ExportForm) -> u64 {
        let keys = self.mvcc.export_bytes_max(form) + self.auth.size_bytes() as u64;
        // Chunk headers and their framing add at most 1 % to the records; allow 1/64.
        keys + keys / 64 + METADATA_BYTES + METADATA_LEASE_BYTES * self.leases.len() as u64
    }

    /// A lease's TTL in seconds, raised to the current minimum. The minimum may have been lower
    /// when the lease was granted.
    #[must_use]
    pub fn effective_ttl_s(&self, lease: &Lease) -> i64 {
        effective_ttl_s(lease.ttl_s(), self.config.min_lease_ttl_s)
    }

    /// Checks a command against the quota and the active alarms before it is proposed.
    ///
    /// # Errors
    /// [`Reason::NoSpace`], [`Reason::Corrupt`], [`Reason::NotCapable`].
    pub fn admit(&self, command: &Command) -> Result<(), Reason> {
        if self.exceeds_quota(command) {
            return Err(Reason::NoSpace);
        }
        if command.level() > self.format_level {
            return Err(Reason::NotCapable);
        }
        self.check_alarms(command)
    }

    /// True if the command's cost would bring the store to or above its quota, as etcd checks it.
    #[must_use]
    pub fn exceeds_quota(&self, command: &Command) -> bool {
        let cost = quota::cost_bytes(command);
        cost > 0 && self.quota_usage().is_some_and(|(size, quota)| size + cost >= quota)
    }

    /// The bytes that count against the quota, and the quota, if there is one.
    #[must_use]
    pub fn quota_usage(&self) -> Option<(u64, u64)> {
        Some((self.db_size_bytes(), quota::effective_quota_bytes(self.config.quota_bytes)?))
    }

    /// True if at least three quarters of the quota are used.
    #[must_use]
    pub fn nears_quota(&self) -> bool {
        self.quota_usage().is_some_and(|(size, quota)| size >= quota / 4 * 3)
    }

    /// The command that raises the `NOSPACE` alarm for `member`.
    #[must_use]
    pub fn no_space_alarm(member: MemberId) -> Command {
        Command::Alarm(AlarmRequest {
            action: AlarmAction::Activate as i32,
            member_id: member.0,
            alarm: AlarmType::Nospace as i32,
        })
    }

    /// Keeps revision `at` readable until the pin is dropped or the time `until` passes. This lets
    /// a read in steps finish despite a compaction.
    #[must_use]
    pub fn pin(&self, at: Revision, until: MonoTime) -> Pin {
        self.pins.pin(at, until)
    }

    /// Replaces this state by one received from the leader. Reads in progress lose their pins, and
    /// so fail with `Compacted` if the new state lacks their revision.
    pub(crate) fn replace(&mut self, received: State) -> Remains {
        self.pins.clear();
        std::mem::replace(self, received).into()
    }

    /// Frees the keys, to make room for the snapshot that replaces this state. Until that arrives,
    /// reads of keys fail, and nothing may be applied or exported. All else stays readable.
    pub(crate) fn unload(&mut self) -> Remains {
        let (revision, compacted) = (self.mvcc.revision(), self.mvcc.compacted());
        self.pins.clear();
        self.open_write = None;
        let remains = Remains {
            mvcc: std::mem::take(&mut self.mvcc).into(),
            leases: self.leases.detach_all(),
        };
        self.mvcc.load_revisions(revision, compacted);
        self.mvcc.is_unloaded = true;
        remains
    }

    /// Resets `peak_bytes` to the size that loading a checkpoint of this state would reach. Called
    /// when a checkpoint begins.
    pub(crate) fn restart_peak(&mut self) {
        self.peak_bytes = self.stored_bytes().saturating_sub(self.mvcc.removable_bytes());
    }

    /// False from [`State::unload`] until [`State::replace`].
    #[inline]
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        !self.mvcc.is_unloaded
    }

    /// Removes about `steps` compacted versions, but none that a pinned read needs.
    pub fn compact_slice(&mut self, steps: usize, now: MonoTime) -> RemovalStatus {
        self.mvcc.set_pinned(self.pins.pinned(now));
        match self.mvcc.compact_slice(steps) {
            true => RemovalStatus::More,
            false if self.mvcc.removal_is_blocked() => RemovalStatus::Blocked,
            false => RemovalStatus::Done,
        }
    }

    /// Checks the invariants of the store and the lease table, and that the two agree (LT2).
    /// O(keys).
    pub fn check(&self) {
        self.mvcc.check();
        self.leases.check();
        let mut attached = 0;
        let everything = crate::mvcc::KeyRange::everything();
        self.mvcc.visit(&everything, self.mvcc.revision().next(), &mut |version| {
            if version.lease.0 != 0 {
                let lease = self.leases.get(version.lease).expect("LT2: the lease of a key exists");
                assert!(
                    lease.contains(version.key),
                    "LT2: {:?} is attached to its lease",
                    version.key
                );
                attached += 1;
            }
            std::ops::ControlFlow::Continue(())
        });
        assert_eq!(
            attached,
            self.leases.attached_count(),
            "LT2: no deleted key is attached to a lease"
        );
    }
}
