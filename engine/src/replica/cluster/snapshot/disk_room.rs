//! Deletes a follower's checkpoint when a snapshot from the leader does not fit beside it.
//!
//! A follower on a smaller disk than its peers can fill that disk with one state. It then has no
//! room for the entries that delete keys, nor for a snapshot of the smaller state that results.
//!
//! The member keeps its state in memory and its WAL, so it still votes. If it restarts before it
//! has a checkpoint again, `store::startup` finds the file missing. The member then counts as one
//! that has lost its log, and fetches the store from its peers.
//!
//! Invariants:
//! - DR1 The checkpoint is deleted only for a snapshot that this member's log does not reach, and
//!   only while the other voters that are intact and have disk space are a quorum.
//! - DR2 A member without its checkpoint takes no entries (`DiskSpace::limit_entries`). So it
//!   acknowledges nothing new, and stays too far behind to be elected.

use std::io;

use ringbolt_io::Io;

use crate::limits::WAL_SEGMENTS_SPARE;
use crate::replica::checkpointer::Checkpointer;
use crate::replica::disk::health::Health;
use crate::store::config::ReplicaConfig;
use crate::store::storage::wal_config;
use crate::wal::Wal;

/// The parts of a replica that decide whether a snapshot fits its disk.
#[derive(Clone, Copy)]
pub(in crate::replica) struct DiskRoom<'a> {
    pub(in crate::replica) config: &'a ReplicaConfig,
    pub(in crate::replica) wal: &'a Wal,
    pub(in crate::replica) checkpointer: &'a Checkpointer,
    pub(in crate::replica) health: &'a Health,
    /// A member of a mixed cluster cannot fetch the store again after a restart.
    pub(in crate::replica) is_mixed: bool,
}

impl DiskRoom<'_> {
    /// If the state has outgrown the disk, the size of the largest snapshot that this member can
    /// make room for.
    pub(in crate::replica) fn snapshot_bytes_max(self) -> Option<u64> {
        let beside = self.wal.checkpoint_bytes_max()?;
        let may_delete = !self.health.is_needed() && !self.is_mixed;
        let Some((_, old_bytes)) = self.checkpointer.last_file().filter(|_| may_delete) else {
            return Some(beside);
        };
        let config = wal_config(self.config);
        let spare = WAL_SEGMENTS_SPARE as u64 * config.segment_bytes_first;
        let log = if config.shares_file_system() { self.wal.gauges().bytes } else { 0 };
        // Leave room for the new WAL that a restart would need. And keep the checkpoint unless the
        // disk holds the snapshot twice, or the member would be full again at once.
        let once = (beside + old_bytes).saturating_sub(spare);
        let twice = beside + old_bytes + log.saturating_sub(spare + config.segment_bytes_first);
        Some(once.min(twice / 2).max(beside))
    }

    /// Deletes the checkpoint if a snapshot of up to `bytes` fits only without it. The caller holds
    /// `Checkpointer::exclusive`, and has found that the log lacks the snapshot's last entry.
    ///
    /// # Errors
    /// The file cannot be deleted.
    pub(super) async fn make_room(self, io: &Io, bytes: u64) -> io::Result<()> {
        let is_required = || {
            self.wal.checkpoint_bytes_max().is_some_and(|beside| bytes > beside)
                && self.snapshot_bytes_max() >= Some(bytes)
        };
        let Some((path, _)) = self.checkpointer.last_file().filter(|_| is_required()) else {
            return Ok(());
        };
        let disk = io.disk();
        // Deleting a file that belongs to a copy as well would free nothing.
        let is_only_user =
            disk.is_only_name(&path).await? && !disk.shares_blocks(&path).await.unwrap_or(false);
        if !is_only_user || !is_required() {
            return Ok(());
        }
        tracing::warn!(
            keyspace = self.config.cluster.keyspace,
            file = %path.display(),
            "snapshot-bytes" = bytes,
            "deleting this member's outdated checkpoint to make room for the leader's snapshot"
        );
        disk.remove(&path).await?;
        self.checkpointer.forget_file(self.wal);
        // A file system may free the blocks only when the removal is durable.
        disk.sync_dir(&self.config.directory).await
    }
}
