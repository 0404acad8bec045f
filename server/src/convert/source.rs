//! etcd's files as the source of a conversion.

use std::path::PathBuf;

use ringbolt_engine::replica::{Identity, NewStore};
use ringbolt_engine::state::Members;

/// Where etcd's files are.
pub struct Source {
    /// The folder `member`.
    pub member_dir: PathBuf,
    /// The directory of etcd's WAL.
    pub wal_dir: PathBuf,
    /// etcd's `--max-learners`.
    pub max_learners: usize,
}

/// What etcd's files hold.
pub struct Loaded {
    /// The store to write.
    pub store: NewStore,
    /// The release that wrote the files, such as `3.5`.
    pub version: String,
    /// The entries of etcd's WAL that were applied.
    pub replayed: u64,
    /// What the operator should know.
    pub warnings: Vec<String>,
}

impl Source {
    /// Reads the ids and the member list.
    pub fn members(&self) -> Result<(Identity, Members), String> {
        Err(self.unreadable())
    }

    /// Reads the whole store.
    pub fn load(&self, _: i64, _: &mut dyn FnMut(u64, u64)) -> Result<Loaded, String> {
        Err(self.unreadable())
    }

    fn unreadable(&self) -> String {
        format!("{}: this build cannot read etcd's files", self.member_dir.display())
    }
}
