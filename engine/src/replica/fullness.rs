//! How near a member is to refusing writes, from the sizes that admission compares.

use super::Replica;
use crate::peer::frame::Room;

/// Only a failed allocation shows that a disk is full, so the estimate stays below 1 until then.
const DISK_ESTIMATE_MAX: f64 = 0.99;

/// What a member can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// The keyspace's quota.
    Quota,
    /// The memory limit of the process.
    Memory,
    /// The space for the keyspace's WAL and checkpoints.
    Disk,
}

impl Resource {
    /// Every resource, in the order of the variants.
    pub const ALL: [Resource; 3] = [Resource::Quota, Resource::Memory, Resource::Disk];

    /// The name in metrics, reports and the log.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Resource::Quota => "quota",
            Resource::Memory => "memory",
            Resource::Disk => "disk",
        }
    }
}

impl Replica {
    /// The used part of each resource that has a limit. Writes are refused from 1. This reads a
    /// file of `/proc`. The disk is missing until the first [`Replica::measure_disks`].
    pub fn fullness(&self) -> impl Iterator<Item = (Resource, f64)> + use<> {
        let quota = highest_ratio(self.state().quota_usage());
        let memory = self.memory.as_ref().and_then(|memory| highest_ratio(memory.usage()));
        let ratios = Resource::ALL.into_iter().zip([quota, memory, self.disk_fullness()]);
        ratios.filter_map(|(resource, ratio)| Some((resource, ratio?)))
    }

    /// Measures the disk space, which other programs change too, for [`Replica::fullness`].
    pub async fn measure_disks(&self) {
        let checkpoint_bytes = self.state().checkpoint_bytes();
        if let Some(wal) = self.wal() {
            wal.measure_disks(checkpoint_bytes).await;
        }
    }

    fn disk_fullness(&self) -> Option<f64> {
        let wal = self.wal()?;
        if wal.has_refused() || self.disk.borrow().health().room == Room::Exhausted {
            return Some(1.0);
        }
        let estimate = highest_ratio(wal.disk_usage(self.state().checkpoint_bytes()))?;
        Some(estimate.min(DISK_ESTIMATE_MAX))
    }
}

#[allow(clippy::cast_precision_loss, reason = "a ratio needs no exact size")]
fn highest_ratio(usages: impl IntoIterator<Item = (u64, u64)>) -> Option<f64> {
    usages.into_iter().map(|(used, most)| used as f64 / most.max(1) as f64).reduce(f64::max)
}
