//! Computes the memory, the disk space and the quota that a converted or restored store needs. If
//! the store does not fit, the operator then gets a refusal or a warning at once, and not a member
//! that fails later.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ringbolt_connect::quantity::size_text;
use ringbolt_engine::store::NewStore;
use ringbolt_io::process;

use super::limits::WAL_DISK_BYTES;
use crate::config::resolve_path;
use crate::process::fatal::quoted;
use crate::process::memory_limit;

const MIB: u64 = 1024 * 1024;

/// What one store needs. Unit: bytes.
pub struct Needs {
    /// The size that counts against the quota.
    pub store_bytes: u64,
    /// The least memory with which the server takes writes.
    pub memory_bytes: u64,
    /// The checkpoint and the reserve for the next one, without which writes are refused.
    checkpoint_disk_bytes: u64,
    wal_disk_bytes: u64,
}

impl Needs {
    /// The needs of `store`, under this process's memory limit and this `--memory-budget`.
    #[must_use]
    pub fn of(store: &NewStore, configured_budget: u64) -> Needs {
        let entries: usize = store.entries.iter().map(|entry| entry.data.len()).sum();
        let checkpoint = store.state.checkpoint_bytes();
        let (stored_bytes, keys) = (store.state.stored_bytes(), store.state.mvcc.keys_count());
        let memory_bytes = memory_limit::least_bytes(stored_bytes, keys, configured_budget);
        Needs {
            store_bytes: store.state.db_size_bytes(),
            memory_bytes,
            checkpoint_disk_bytes: checkpoint_disk_bytes(checkpoint),
            wal_disk_bytes: WAL_DISK_BYTES + entries as u64,
        }
    }

    /// The needs of a store that is as large as etcd's database, and shares no values.
    #[must_use]
    pub fn estimate(database_bytes: u64, configured_budget: u64) -> Needs {
        Needs {
            store_bytes: database_bytes,
            memory_bytes: memory_limit::least_bytes(database_bytes, 0, configured_budget),
            checkpoint_disk_bytes: checkpoint_disk_bytes(database_bytes),
            wal_disk_bytes: WAL_DISK_BYTES,
        }
    }

    /// The free space that the conversion and the first start take.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.checkpoint_disk_bytes + self.wal_disk_bytes
    }

    /// Checks the memory, and the free space in `data_dir` and in the separate directory `wal`.
    ///
    /// # Errors
    /// What is short, and by how much.
    pub fn check(&self, data_dir: &Path, wal: Option<&Path>) -> Result<(), String> {
        if let Some(memory) = process::memory_bytes().filter(|all| *all < self.memory_bytes) {
            return Err(format!(
                "Ringbolt keeps all keys and their history in memory: this store needs at least \
                 {}, but the process may use {}; raise its memory limit, or start etcd again and \
                 compact",
                size_text(self.memory_bytes),
                size_text(memory)
            ));
        }
        self.check_disks(data_dir, wal).map_err(|short| format!("the conversion needs {short}"))
    }

    /// Checks the free space in `data_dir` and in `wal`, before the store is written.
    ///
    /// # Errors
    /// The space that is needed, where it is short, and the next step.
    pub fn check_disks(&self, data_dir: &Path, wal: Option<&Path>) -> Result<(), String> {
        check_disks((data_dir, self.checkpoint_disk_bytes), (wal, self.wal_disk_bytes))
    }

    /// Advice for a store that takes most of the memory, or of the quota `quota_bytes`.
    #[must_use]
    pub fn warnings(&self, quota_bytes: Option<u64>) -> Vec<String> {
        let (size, mut warnings) = (size_text(self.store_bytes), Vec::new());
        if let Some(quota) = quota_bytes.filter(|quota| self.store_bytes >= quota / 4 * 3) {
            warnings.push(format!(
                "Ringbolt counts {size} for this store, and writes raise a NOSPACE alarm at the \
                 quota of {}; start with --quota-backend-bytes={}",
                size_text(quota),
                (2 * self.store_bytes).next_multiple_of(MIB)
            ));
        }
        if let Some(memory) = process::memory_bytes().filter(|all| self.memory_bytes > all / 2) {
            warnings.push(format!(
                "this store takes {} of the {} of memory that the process may use; raise that \
                 limit before the store grows",
                size_text(self.memory_bytes),
                size_text(memory)
            ));
        }
        warnings
    }
}

/// A checkpoint, and the reserve for the next one.
fn checkpoint_disk_bytes(checkpoint: u64) -> u64 {
    2 * checkpoint + checkpoint / 8
}

/// The space that this user may still fill in the file system of `path`, if that is known.
#[must_use]
pub fn free_bytes(path: &Path) -> Option<u64> {
    let system = rustix::fs::statvfs(path).ok().filter(|system| system.f_blocks > 0)?;
    Some(system.f_bavail.saturating_mul(system.f_frsize))
}

/// Checks the free space for the bytes in a data directory, and for those of a WAL, which may have
/// a separate directory.
pub(super) fn check_disks(
    (data_dir, data_bytes): (&Path, u64),
    (wal, wal_bytes): (Option<&Path>, u64),
) -> Result<(), String> {
    let device = |path: &Path| path.metadata().map(|metadata| metadata.dev()).ok();
    let wal = wal.map(resolve_path);
    let wal = wal.as_deref().and_then(|wal| wal.ancestors().find(|path| path.exists()));
    match wal.filter(|wal| device(wal) != device(data_dir)) {
        None => check_disk(data_dir, data_bytes + wal_bytes),
        Some(wal) => check_disk(data_dir, data_bytes).and_then(|()| check_disk(wal, wal_bytes)),
    }
}

fn check_disk(path: &Path, needed: u64) -> Result<(), String> {
    match free_bytes(path) {
        Some(free) if free < needed => Err(format!(
            "{}, but {} has {} free; make room, and check with: df -h {}",
            size_text(needed),
            path.display(),
            size_text(free),
            quoted(path)
        )),
        _ => Ok(()),
    }
}
