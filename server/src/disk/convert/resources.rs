//! Computes the memory, the disk space, the quota and the time that a converted or restored store
//! needs. If the store does not fit, the operator then gets a refusal or a warning at once, and not
//! a member that fails later. `ringbolt-admin assess` reports the same figures in advance.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ringbolt_connect::quantity::size_text;
use ringbolt_engine::Revision;
use ringbolt_engine::limits::{MEMORY_PROCESS_BYTES, MEMORY_WASTE_DIVISOR};
use ringbolt_engine::state::State;
use ringbolt_engine::store::NewStore;
use ringbolt_io::process;

use super::limits::WAL_DISK_BYTES;
use crate::config::resolve_path;
use crate::process::fatal::quoted;
use crate::process::memory_limit;

const MIB: u64 = 1024 * 1024;
/// What a version and its key take in memory, beside the bytes of the key and the value.
const VERSION_BYTES: u64 = 160;
/// What a key takes in addition if it has a lease of its own.
const OWN_LEASE_BYTES: u64 = 384;
/// The most that a conversion's buffers, and freed memory that is still resident, were seen to add.
const TRANSIENT_BYTES_MAX: u64 = 56 * MIB;
/// The throughput of a gp3 volume, which stands for a slow disk.
const SLOW_DISK_BYTES_PER_S: f64 = 125.0 * MIB as f64;

/// What one store needs. Unit: bytes.
pub struct Needs {
    /// The size that counts against the quota.
    pub store_bytes: u64,
    /// What the keys, the values and their history take in memory.
    pub stored_bytes: u64,
    /// The least memory with which the server takes writes.
    pub memory_bytes: u64,
    /// The number of puts and deletes that are not compacted.
    versions: u64,
    /// The checkpoint and the reserve for the next one, without which writes are refused.
    checkpoint_disk_bytes: u64,
    wal_disk_bytes: u64,
}

/// The time of some work, by a model that was fitted on one core of an AMD EPYC.
pub struct Times {
    /// With a disk that is never the bottleneck.
    pub fast: Duration,
    /// With a gp3 volume and an empty page cache.
    pub slow: Duration,
}

impl Needs {
    /// The least that a version takes in etcd's file, beside the bytes of its key and its value.
    pub const ETCD_VERSION_BYTES: u64 = 41;

    /// The needs of `store`, under this `--memory-budget`.
    #[must_use]
    pub fn of(store: &NewStore, configured_budget: u64) -> Needs {
        let entries: usize = store.entries.iter().map(|entry| entry.data.len()).sum();
        let needs = Needs::of_state(&store.state, configured_budget);
        Needs { wal_disk_bytes: needs.wal_disk_bytes + entries as u64, ..needs }
    }

    /// As [`Needs::of`], for a store without pending entries.
    #[must_use]
    pub fn of_state(state: &State, configured_budget: u64) -> Needs {
        let (stored_bytes, keys) = (state.stored_bytes(), state.mvcc.keys_count());
        Needs {
            store_bytes: state.db_size_bytes(),
            stored_bytes,
            memory_bytes: memory_limit::least_bytes(stored_bytes, keys, configured_budget),
            versions: state.mvcc.changes_since(Revision(0)) as u64,
            checkpoint_disk_bytes: checkpoint_disk_bytes(state.checkpoint_bytes()),
            wal_disk_bytes: WAL_DISK_BYTES,
        }
    }

    /// Upper bounds for a store that cannot be read. It uses `database_bytes` of etcd's file, and
    /// has at most so many live `keys`, and so many `versions` including those of the history. The
    /// bounds assume that values share nothing, and that every key has a lease of its own.
    #[must_use]
    pub fn at_most(database_bytes: u64, keys: u64, versions: u64, configured_budget: u64) -> Needs {
        let stored_bytes = database_bytes
            + versions * (VERSION_BYTES - Needs::ETCD_VERSION_BYTES)
            + keys * OWN_LEASE_BYTES;
        Needs {
            store_bytes: database_bytes,
            stored_bytes,
            memory_bytes: memory_limit::least_bytes(stored_bytes, keys, configured_budget),
            versions,
            checkpoint_disk_bytes: checkpoint_disk_bytes(stored_bytes),
            wal_disk_bytes: WAL_DISK_BYTES,
        }
    }

    /// The highest resident memory of the conversion and of a restart. For all but small stores it
    /// is below `memory_bytes`, which also has room for clients and for deleting every key.
    #[must_use]
    pub fn peak_bytes(&self) -> u64 {
        // The allocator rounds up keys and values, but not the entries of the store's tables.
        let waste = self.stored_bytes.min(self.store_bytes) / MEMORY_WASTE_DIVISOR;
        let transient = self.stored_bytes.min(TRANSIENT_BYTES_MAX);
        self.stored_bytes + waste + transient + MEMORY_PROCESS_BYTES
    }

    /// The time from the start on etcd's directory until the member serves. `file_bytes` is the
    /// size of etcd's database with its free pages, all of which are read.
    #[must_use]
    pub fn conversion_time(&self, file_bytes: u64) -> Times {
        let nanoseconds = 2.0 * self.store_bytes as f64
            + 5.2 * self.stored_bytes as f64
            + 1200.0 * self.versions as f64;
        // The checkpoint is written, and read again by the start that follows.
        let disk_bytes = file_bytes + self.checkpoint_disk_bytes + self.wal_disk_bytes;
        Times::new(0.2 + nanoseconds / 1e9, disk_bytes as f64)
    }

    /// The time of a later start, which reads a checkpoint and a WAL of up to nearly the same size.
    #[must_use]
    pub fn restart_time(&self) -> Times {
        let nanoseconds = 1.5 * self.stored_bytes as f64 + 450.0 * self.versions as f64;
        Times::new(0.1 + nanoseconds / 1e9, 1.9 * self.stored_bytes as f64)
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

    /// Advice for a store that takes most of the quota `quota_bytes`.
    #[must_use]
    pub fn quota_warning(&self, quota_bytes: Option<u64>) -> Option<String> {
        let quota = quota_bytes.filter(|quota| self.store_bytes >= quota / 4 * 3)?;
        Some(format!(
            "Ringbolt counts {} for this store, and writes raise a NOSPACE alarm at the quota of \
             {}; start with --quota-backend-bytes={}",
            size_text(self.store_bytes),
            size_text(quota),
            (2 * self.store_bytes).next_multiple_of(MIB)
        ))
    }

    /// Advice for a store that takes most of this process's memory, or of the quota `quota_bytes`.
    #[must_use]
    pub fn warnings(&self, quota_bytes: Option<u64>) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.quota_warning(quota_bytes));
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

impl Times {
    fn new(cpu_s: f64, disk_bytes: f64) -> Times {
        let slow_s = cpu_s + disk_bytes / SLOW_DISK_BYTES_PER_S;
        Times { fast: Duration::from_secs_f64(cpu_s), slow: Duration::from_secs_f64(slow_s) }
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

#[cfg(test)]
mod tests {
    use ringbolt_client::sizing;

    use super::*;

    /// The tuner cannot link the engine, so it has the server's rule as a formula. The two must
    /// agree wherever the server reserves the full memory budget.
    #[test]
    fn the_tuner_plans_for_the_memory_that_the_server_demands() {
        for (mib, keys) in [(80, 0), (160, 1 << 20), (900, 50_000), (8000, 3_000_000)] {
            let demanded = memory_limit::least_bytes(mib * MIB, keys, 0);
            let planned = sizing::ram_bytes(mib * MIB, keys);
            assert!(demanded.abs_diff(planned) < 3 * MIB, "{mib} MiB: {demanded}, {planned}");
        }
    }
}
