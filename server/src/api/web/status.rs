//! The interface through which the HTTP endpoints read the state of a keyspace.

use std::future::Future;
use std::pin::Pin;

use ringbolt_engine::state::Member;

/// The outcome of a linearizable read. An error is etcd's message.
pub type ReadFuture = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// Completes when [`StatusSource::collect_counts`] has the counts of all shards.
pub type CollectFuture = Pin<Box<dyn Future<Output = ()>>>;

/// The versions reported by `/version`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The etcd version that the server reports.
    pub server: String,
    /// The cluster version, or `None` until it is decided.
    pub cluster: Option<String>,
    /// The storage schema version.
    pub storage: String,
    /// Whether a downgrade is in progress.
    pub is_downgrading: bool,
}

/// The type of an active alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alarm {
    /// The storage quota is exceeded.
    NoSpace,
    /// The members' data is inconsistent.
    Corrupt,
    /// An alarm type that this version does not know.
    Unknown,
}

impl Alarm {
    /// etcd's name for the alarm, as `/health` reports it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Alarm::NoSpace => "NOSPACE",
            Alarm::Corrupt => "CORRUPT",
            Alarm::Unknown => "UNKNOWN",
        }
    }
}

/// The Raft state that `/debug/vars` reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The id of this member.
    pub id: u64,
    /// The current term.
    pub term: u64,
    /// The member voted for in this term, or 0 if none.
    pub vote: u64,
    /// The commit index.
    pub commit: u64,
    /// The id of the leader, or 0 if none is known.
    pub leader: u64,
    /// The applied index.
    pub applied: u64,
    /// On the leader, each member's id and the last index known to be in its log.
    pub matched: Vec<(u64, u64)>,
}

/// The state and health of one keyspace. It lives on the keyspace's home shard.
pub trait StatusSource: 'static {
    /// The active alarms of all members.
    fn alarms(&self) -> Vec<Alarm>;
    /// Whether a leader is known.
    fn has_leader(&self) -> bool;
    /// Whether this member is a non-voting learner.
    fn is_learner(&self) -> bool;
    /// Checks that the local state can be read.
    ///
    /// # Errors
    /// etcd's message for the failure.
    fn read_serializable(&self) -> Result<(), String>;
    /// Checks that a linearizable read (ReadIndex) succeeds.
    fn read_linearizable(&self) -> ReadFuture;
    /// Whether the other keyspaces of the process are ready, with the cause if not. `None` if this
    /// keyspace reports on no others.
    fn keyspaces_ready(&self) -> Option<Result<(), String>>;
    /// The versions for `/version`.
    fn versions(&self) -> Versions;
    /// Fetches the metrics counted on other shards.
    fn collect_counts(&self) -> CollectFuture;
    /// The body of `/metrics`. The counts of other shards are those of the last `collect_counts`.
    fn metrics(&self) -> String;
    /// The Raft state for `/debug/vars`.
    fn raft(&self) -> RaftStatus;
    /// The cluster id, for the `X-Etcd-Cluster-Id` header.
    fn cluster_id(&self) -> u64;
    /// The cluster's members, for `/members`.
    fn members(&self) -> Vec<Member>;
    /// Records the outcome of a `/health` request in the metrics.
    fn count_health(&self, healthy: bool);
    /// Records the outcome of one check in the metrics. `kind` is `livez` or `readyz`.
    fn count_check(&self, kind: &'static str, name: &'static str, passed: bool);
}
