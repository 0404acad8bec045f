//! What a replica is told when it is opened.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::lease::ttl_min_s;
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

/// How one keyspace is kept by this member.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// This member's name.
    pub name: String,
    /// The keyspace's own directory: checkpoints, and the WAL unless `wal_directory` is set.
    pub directory: PathBuf,
    /// A separate directory for the WAL. The caller checks that the two belong together.
    pub wal_directory: Option<WalDirectory>,
    /// What an acknowledged write has been through.
    pub mode: Mode,
    /// Where other members reach this one. With the token they make the ids of a fresh store.
    pub peer_urls: Vec<String>,
    /// Where clients reach this member.
    pub client_urls: Vec<String>,
    /// etcd's `--initial-cluster-token`.
    pub cluster_token: String,
    /// The version this member speaks, as `X.Y.Z`; the cluster version is its `X.Y.0`.
    pub version: String,
    /// Length of a tick, and of a leader's heartbeat.
    pub heartbeat_interval: Duration,
    /// Ticks without a leader before an election.
    pub election_ticks: usize,
    /// How often `Mode::NoFsync` flushes.
    pub flush_interval: Duration,
    /// The largest command in bytes. etcd's `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// Operations in one transaction at most. etcd's `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// The space quota as configured: 0 for the default, negative for none.
    pub quota_bytes: i64,
    /// Bytes of log after which a checkpoint starts, unless the state is larger.
    pub checkpoint_log_bytes_min: u64,
    /// Sizes and depths of the log; `None` takes the defaults.
    pub wal: Option<WalConfig>,
}

impl ReplicaConfig {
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
            checkpoint_log_bytes_min: crate::limits::CHECKPOINT_LOG_BYTES_MIN,
            wal: None,
        }
    }

    /// The directory that holds the WAL.
    #[must_use]
    pub fn wal_path(&self) -> &Path {
        self.wal_directory.as_ref().map_or(&self.directory, |wal| &wal.path)
    }

    /// How long an election takes to begin without a leader.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.heartbeat_interval * u32::try_from(self.election_ticks).unwrap_or(u32::MAX)
    }

    /// The least time to live of a lease. Unit: seconds.
    #[must_use]
    pub fn lease_ttl_min_s(&self) -> i64 {
        ttl_min_s(self.heartbeat_interval, self.election_ticks)
    }

    /// How long a proposal or a read may wait inside. Source: etcd `ReqTimeout`.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        crate::limits::REQUEST_TIMEOUT + 2 * self.election_timeout()
    }

    /// The version of a cluster whose oldest member is this one.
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
    /// The log.
    Wal(crate::wal::OpenError),
    /// The checkpoint the log names.
    Checkpoint(crate::checkpoint::LoadError),
    /// An entry that is intact but says nothing this release understands.
    Entry {
        /// Its index.
        index: u64,
        /// What is wrong.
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
    /// The configuration.
    Config(String),
    /// The log stopped while it was being opened.
    Failed(String),
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::Wal(error) => error.fmt(f),
            OpenError::Checkpoint(error) => error.fmt(f),
            OpenError::Entry { index, found } => write!(f, "log entry {index}: {found}"),
            OpenError::StaleWal { wal, checkpoint } => write!(
                f,
                "the WAL in {} is older than the checkpoint {}; start with the current WAL, or \
                 restore both directories from the same copy",
                wal.display(),
                checkpoint.display()
            ),
            OpenError::Config(found) | OpenError::Failed(found) => f.write_str(found),
        }
    }
}

impl std::error::Error for OpenError {}
