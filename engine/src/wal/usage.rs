//! How much of its disks a keyspace needs, and how much it can have.
//!
//! Most of the files on a roomy disk are WAL, which shrinks when space gets short. So the *need*
//! counts only what cannot shrink, and the *capacity* is the free space plus the size of the
//! keyspace's own files.

use std::path::Path;

use crate::limits::{DISK_ROOMY_FACTOR, WAL_SEGMENTS_SPARE};
use crate::wal::shared::Shared;
use crate::wal::types::Mode;

impl Shared {
    /// The need and the capacity on each file system, in bytes. Empty until they are measured.
    pub fn disk_usage(&self, checkpoint_bytes: u64) -> Vec<(u64, u64)> {
        let needs = self.needed_bytes(checkpoint_bytes);
        needs.into_iter().zip(self.capacities_bytes.borrow().iter().copied()).collect()
    }

    /// Measures the capacity of each file system. If that fails, as when a file is renamed
    /// meanwhile, the previous values are kept.
    pub async fn measure_disks(&self, checkpoint_bytes: u64) {
        let config = self.state.borrow().config.clone();
        if config.mode == Mode::Memory {
            return;
        }
        let mut directories = vec![&*self.directory, config.checkpoint_directory(&self.directory)];
        directories.dedup();
        let file_systems = directories.chunks(if config.shares_file_system() { 2 } else { 1 });
        let mut capacities = Vec::new();
        for (directories, needed) in file_systems.zip(self.needed_bytes(checkpoint_bytes)) {
            let Some(capacity) = self.capacity_bytes(directories, needed).await else { return };
            capacities.push(capacity);
        }
        self.capacities_bytes.replace(capacities);
    }

    /// The bytes on each file system without which `admits_write` refuses writes: the active and
    /// the spare segments, the newest checkpoint, and the reserve for the next one.
    fn needed_bytes(&self, checkpoint_bytes: u64) -> Vec<u64> {
        let state = self.state.borrow();
        let least = state.new_segment_bytes_min();
        // Count a large active segment at its real size. It is replaced only when it is full, and
        // it never fills up while writes are refused.
        let active = state.active.as_ref().map_or(least, |active| active.size.max(least));
        let segments = active + WAL_SEGMENTS_SPARE as u64 * least;
        let peak = checkpoint_bytes + state.reservation.tombstone_bytes.get();
        let checkpoints = peak + state.reservation.required_for(peak);
        match state.config.shares_file_system() {
            true => vec![segments + checkpoints],
            false => vec![segments + state.headroom_bytes(), checkpoints],
        }
    }

    async fn capacity_bytes(&self, directories: &[&Path], needed_bytes: u64) -> Option<u64> {
        let disk = self.io.disk();
        let free = disk.free_bytes(directories[0]).await.ok()?;
        if free / DISK_ROOMY_FACTOR > needed_bytes {
            return Some(free);
        }
        let mut own = 0_u64;
        for directory in directories {
            for name in disk.read_dir(directory).await.ok()? {
                own = own.saturating_add(disk.size(&directory.join(name)).await.ok()??);
            }
        }
        // Sample the free space again: a file that was deleted meanwhile is missing from `own`, but
        // its space is in the second sample.
        Some(own.saturating_add(free.max(disk.free_bytes(directories[0]).await.ok()?)))
    }
}
