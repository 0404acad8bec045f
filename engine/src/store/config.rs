//! The configuration of a replica, and the errors of opening one.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::contents::InitialContents;
use super::memory_limit::MemoryLimit;
use crate::lease::ttl_min_s;
use crate::limits::WHOLE_PATCHES_DIVISOR;
use crate::mvcc::Importer;
pub use crate::wal::Mode;
use crate::wal::WalConfig;

/// The directory of a WAL that is not in its keyspace's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalDirectory {
    /// Holds the segments and the manifest.
    pub path: PathBuf,
    /// Whether it is on the file system of the keyspace's directory.
    pub shares_file_system: bool,
}

/// One member of `--initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member's `--name`.
    pub name: String,
    /// The member's peer URLs, sorted.
    pub peer_urls: Vec<String>,
}

/// How a keyspace without data finds its cluster. A keyspace with data ignores the lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// Founds a cluster of the listed members, which include the local member. An empty list means
    /// the local member alone.
    New(Vec<InitialMember>),
    /// Joins the running cluster of the listed members, to which the local member has been added.
    Existing(Vec<InitialMember>),
    /// Has the same members as the default keyspace; see `Network::wire_keyspaces`.
    Follow,
}

/// The settings that concern peers.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct ClusterConfig {
    /// The keyspace's name, by which peers ask for it.
    pub keyspace: String,
    /// How to start without data.
    pub bootstrap: Bootstrap,
    /// Removes all other members at startup. etcd's `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// Refuses membership changes that risk the quorum. etcd's `--strict-reconfig-check`.
    pub strict_reconfig_check: bool,
    /// etcd's `--max-learners`.
    pub max_learners: usize,
    /// Makes the leader promote a learner as soon as it has caught up.
    pub auto_promote_learners: bool,
    /// etcd's `--pre-vote`.
    pub pre_vote: bool,
    /// The feature gate `FollowerCommit`. It enables the shortcuts that save a round trip when the
    /// leader and one follower are a quorum: the two confirm a read, or the follower commits an
    /// entry by itself.
    pub has_shortcuts: bool,
    /// The feature gate `LostMachineDetection`. It lets the followers replace a leader whose
    /// machine has stopped answering, before the election timeout.
    pub detects_lost_machines: bool,
    /// Whether other hosts can reach the peer port. A new sole voter then waits a moment before it
    /// serves, in case a cluster there counts it as one of its members. For the same reason, new
    /// voters wait for an election timeout before their first election.
    pub is_reachable: bool,
    /// The URLs at which the peer port is bound.
    pub listen_peer_urls: Vec<String>,
}

impl Default for ClusterConfig {
    /// etcd's defaults.
    fn default() -> ClusterConfig {
        ClusterConfig {
            keyspace: "default".to_owned(),
            bootstrap: Bootstrap::New(Vec::new()),
            force_new_cluster: false,
            strict_reconfig_check: true,
            max_learners: 1,
            auto_promote_learners: false,
            pre_vote: true,
            has_shortcuts: true,
            detects_lost_machines: true,
            is_reachable: false,
            listen_peer_urls: Vec::new(),
        }
    }
}

/// The settings of one keyspace on this member.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// This member's name. etcd's `--name`.
    pub name: String,
    /// The keyspace's own directory: checkpoints, and the WAL unless `wal_directory` is set.
    pub directory: PathBuf,
    /// A separate directory for the WAL. The caller checks that the two belong together.
    pub wal_directory: Option<WalDirectory>,
    /// The durability that a write has when it is acknowledged.
    pub mode: Mode,
    /// The advertised peer URLs. A new store derives its ids from them and `cluster_token`.
    pub peer_urls: Vec<String>,
    /// The advertised client URLs.
    pub client_urls: Vec<String>,
    /// etcd's `--initial-cluster-token`.
    pub cluster_token: String,
    /// The etcd version that this member reports, as `X.Y.Z`. The cluster version is `X.Y.0`.
    pub version: String,
    /// The length of a Raft tick, which is also the leader's heartbeat interval.
    pub heartbeat_interval: Duration,
    /// The election timeout in ticks.
    pub election_ticks: usize,
    /// How often `Mode::NoFsync` flushes.
    pub flush_interval: Duration,
    /// The maximum request size. etcd's `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// The maximum number of operations in a transaction. etcd's `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// The space quota as configured: 0 for the default, negative for none.
    pub quota_bytes: i64,
    /// Whether similar values are stored and logged as patches.
    pub shares_values: bool,
    /// The memory limit of the process, if it is known.
    pub memory_limit: Option<Arc<MemoryLimit>>,
    /// A simple token expires this long after its last use.
    pub token_ttl: Duration,
    /// A checkpoint starts when the WAL has grown by this many bytes, or by the state's size if
    /// that is larger.
    pub checkpoint_log_bytes_min: u64,
    /// The WAL's segment, batch and queue sizes; `None` for the defaults.
    pub wal: Option<WalConfig>,
    /// The applied entries that a leader keeps in memory for slow followers.
    pub raft_log_bytes_max: u64,
    /// Whether the old state is unloaded for each snapshot, and not only where memory is short.
    pub always_unloads: bool,
    /// Called with `true` when the directory is found deleted or moved, and with `false` when it is
    /// back, so that the caller can deal with the files that it manages itself.
    pub on_directory_gone: fn(bool),
    /// For the simulation: entries are applied one key at a time, and each such step takes this
    /// long.
    pub slow_slices: Option<Duration>,
    /// What a new keyspace in `Mode::Memory` begins with. It must never get a peer.
    pub initial_contents: Option<InitialContents>,
    /// Bootstrap and membership.
    pub cluster: ClusterConfig,
}

impl ReplicaConfig {
    /// An importer for a checkpoint or a snapshot.
    pub(crate) fn importer(&self) -> Importer {
        match self.whole_bytes_max() {
            0 => Importer::new(),
            bytes_max => Importer::without_sharing(bytes_max / WHOLE_PATCHES_DIVISOR),
        }
    }

    /// With value sharing off, the size up to which existing patches are expanded to whole values
    /// when they are loaded or replayed; 0 with sharing on. The limit is needed because data that
    /// was written with sharing may expand to many times the memory.
    pub(crate) fn whole_bytes_max(&self) -> u64 {
        if self.shares_values { 0 } else { self.stored_bytes_max().unwrap_or(u64::MAX) }
    }

    /// The stored size that the memory limit allows, divided evenly among the keyspaces of the
    /// process.
    pub(crate) fn stored_bytes_max(&self) -> Option<u64> {
        self.memory_limit.as_ref().map(|limit| limit.stored_bytes_max() / limit.keyspaces_count())
    }

    /// Whether the process can grow by `bytes` of page cache and store within its memory limit.
    /// This reads a file.
    pub(crate) fn has_cache_room(&self, bytes: u64) -> bool {
        self.memory_limit.as_ref().is_none_or(|limit| limit.has_room(bytes))
    }

    /// The most bytes that any one buffer of this keyspace may hold now, in addition to that
    /// buffer's own limit. The value falls as the stores fill the memory.
    #[must_use]
    pub fn buffer_bytes(&self) -> u64 {
        self.memory_limit.as_deref().map_or(u64::MAX, MemoryLimit::buffer_bytes)
    }

    /// etcd's defaults for a member called `name` that keeps its data in `directory`.
    #[must_use]
    pub fn new(name: &str, directory: PathBuf, mode: Mode) -> ReplicaConfig {
        ReplicaConfig {
            name: name.to_string(),
            directory,
            wal_directory: None,
            mode,
            peer_urls: vec!["http://localhost:2380".to_string()],
            client_urls: vec!["http://localhost:2379".to_string()],
            cluster_token: "etcd-cluster".to_string(),
            version: "3.7.0".to_string(),
            heartbeat_interval: Duration::from_millis(100),
            election_ticks: 10,
            flush_interval: Duration::from_millis(100),
            max_request_bytes: 1_572_864,
            max_txn_ops: 128,
            quota_bytes: 0,
            shares_values: true,
            memory_limit: None,
            token_ttl: Duration::from_secs(300),
            checkpoint_log_bytes_min: crate::limits::CHECKPOINT_LOG_BYTES_MIN,
            wal: None,
            raft_log_bytes_max: crate::limits::RAFT_LOG_BYTES_MAX,
            always_unloads: false,
            on_directory_gone: |_| (),
            slow_slices: None,
            initial_contents: None,
            cluster: ClusterConfig::default(),
        }
    }

    /// The directory that holds the WAL.
    #[must_use]
    pub fn wal_path(&self) -> &Path {
        self.wal_directory.as_ref().map_or(&self.directory, |wal| &wal.path)
    }

    /// The minimum time without a leader before an election starts.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.heartbeat_interval * u32::try_from(self.election_ticks).unwrap_or(u32::MAX)
    }

    /// The minimum TTL of a lease in seconds, derived from the election timeout.
    #[must_use]
    pub fn lease_ttl_min_s(&self) -> i64 {
        ttl_min_s(self.heartbeat_interval, self.election_ticks)
    }

    /// How long a proposal or a read may wait in the replica. Source: etcd's `ReqTimeout`.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        crate::limits::REQUEST_TIMEOUT + 2 * self.election_timeout()
    }

    /// This member's version with the patch number set to 0, as etcd reports cluster versions.
    #[must_use]
    pub fn cluster_version(&self) -> String {
        let mut parts = self.version.split('.');
        let major = parts.next().unwrap_or_default();
        let minor = parts.next().unwrap_or("0");
        format!("{major}.{minor}.0")
    }
}

/// Why a replica could not be opened.
#[derive(Debug)]
pub enum OpenError {
    /// The WAL is corrupt, locked or inaccessible.
    Wal(crate::wal::OpenError),
    /// The checkpoint that the WAL refers to cannot be loaded.
    Checkpoint(crate::checkpoint::LoadError),
    /// The WAL's checksums match, but an entry is missing or of a kind unknown to this release.
    Entry {
        /// The Raft index of the entry at which this was detected.
        index: u64,
        /// A description of the problem.
        found: String,
    },
    /// A checkpoint holds entries beyond the end of the WAL: the two directories are copies from
    /// different times.
    StaleWal {
        /// The WAL's directory.
        wal: PathBuf,
        /// The checkpoint's file.
        checkpoint: PathBuf,
    },
    /// The member cannot run with these settings, files or peers. The text includes the operator's
    /// next step, if there is one.
    Config(String),
    /// The WAL failed, or a startup command was rejected. The text has no advice for the operator.
    Failed(String),
    /// The keyspace cannot found or join its cluster. The text includes the next step.
    Bootstrap(String),
    /// This member was removed from its cluster.
    Removed,
}

impl OpenError {
    /// What is wrong, and the operator's next step. For damaged files, that step assumes a member
    /// without peers, so a caller that knows better gives its own advice.
    #[must_use]
    pub fn explain(&self) -> (String, Option<String>) {
        match self {
            OpenError::Wal(error) => error.explain(),
            OpenError::Checkpoint(error) => error.explain(),
            OpenError::Entry { index, found } => (format!("log entry {index}: {found}"), None),
            OpenError::StaleWal { wal, checkpoint } => {
                let (wal, file) = (wal.display(), checkpoint.display());
                let next =
                    "start with the current WAL, or restore both directories from the same copy";
                (format!("the WAL in {wal} is older than the checkpoint {file}"), Some(next.into()))
            }
            OpenError::Config(found) | OpenError::Failed(found) | OpenError::Bootstrap(found) => {
                (found.clone(), None)
            }
            OpenError::Removed => {
                ("the member has been permanently removed from the cluster".into(), None)
            }
        }
    }
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::advice::join(self.explain()))
    }
}

impl std::error::Error for OpenError {}
