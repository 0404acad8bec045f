//! The checkpoint space reservation: how much the next checkpoint needs, and how much it has.
//!
//! The reserve has priority over WAL segments. A new segment leaves `missing_bytes` free, and while
//! the reserve `is_short` the WAL refuses ordinary writes and gives up its unused segments.
//!
//! The reserve also includes the size of one segment. Recovery after a crash needs a new segment;
//! on a full disk `release` provides the space, and the remainder still fits a checkpoint.
//!
//! After a checkpoint, the file of the previous checkpoint becomes the next reserve, which is too
//! small if the state has grown. So space for that growth must be free as well, or this checkpoint
//! would be the last one that fits. The space is not preallocated, because that would raise the
//! disk use of every growing store by half. The same holds for the tombstones by which the state
//! grows while a full disk is being emptied.
//!
//! The reserve is in the checkpoint directory. If the WAL is on another file system, no space moves
//! between the reserve and the segments, and `headroom` provides the segment for recovery.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::Io;

use crate::space::Fault;
use crate::space::files::{Reserve, is_usable, random_path, truncate_file};

/// The accounting of the reserve. `Reserver` updates it; the WAL and `Disposal` consult it.
#[derive(Debug, Default)]
pub struct Reservation {
    /// Size of the segment that the next start will create. The reserve includes it, and as much
    /// again for growth of the state between two updates of `checkpoint_bytes`.
    segment_bytes: u64,
    /// Upper bound on the size of the next checkpoint; 0 while unknown.
    pub(super) checkpoint_bytes: Cell<u64>,
    /// Space that segments leave free while `checkpoint_bytes` is unknown.
    estimated_bytes: Cell<u64>,
    /// What the tombstones of future deletes may add to the size of the next checkpoint.
    pub tombstone_bytes: Cell<u64>,
    /// Size of the newest checkpoint file; 0 without one.
    newest_bytes: Cell<u64>,
    /// The largest `peak_bytes` for which the disk had space at the last `verify`.
    largest_bytes: Cell<u64>,
    /// Up to this `peak_bytes`, no further `verify` is needed.
    verified_bytes: Cell<u64>,
    /// The reserve has given up space for a segment that has not been created yet.
    pub(super) is_lending: Cell<bool>,
    pub(super) reserve: RefCell<Option<Reserve>>,
    /// A checkpoint is being written into the reserve, or the file that will be the next reserve
    /// still has its name as the previous checkpoint.
    pub(super) in_use: Cell<bool>,
    /// The last attempt to grow the reserve failed.
    pub(super) allocation_failed: Cell<bool>,
    /// The free space after that attempt, as far as a checkpoint could use it.
    pub(super) spare_bytes: Cell<u64>,
    /// The error of that attempt, unless it failed for lack of space.
    pub fault: Fault,
}

impl Reservation {
    /// An empty reservation. `segment_bytes` is the size of the segment that the next start will
    /// create.
    pub fn new(segment_bytes: u64) -> Reservation {
        Reservation { segment_bytes, largest_bytes: Cell::new(u64::MAX), ..Reservation::default() }
    }

    /// Whether the reserve is too small and failed to grow, or the state has outgrown the disk.
    /// Ordinary writes are then refused, also while a checkpoint uses the reserve: they would grow
    /// the state until no further checkpoint fits.
    pub fn is_short(&self) -> bool {
        self.peak_bytes() > self.largest_bytes.get()
            || (self.allocation_failed.get() && (self.in_use.get() || self.needs_growth()))
    }

    /// How much the state can grow before it outgrows the disk, by the last sample of free space.
    pub fn growth_left_bytes(&self) -> u64 {
        self.largest_bytes.get().saturating_sub(self.peak_bytes())
    }

    /// The size that a checkpoint can reach without any write that adds data.
    fn peak_bytes(&self) -> u64 {
        self.checkpoint_bytes() + self.tombstone_bytes.get()
    }

    /// While the reserve `is_short`, the size of the largest checkpoint for which it and the free
    /// space would suffice; otherwise `None`. A tiny reserve lacks even the margin for a segment,
    /// but still accepts a small checkpoint, because that frees the old checkpoint and its WAL.
    pub fn sufficient_for_bytes(&self) -> Option<u64> {
        let margin = self.required_bytes() - self.checkpoint_bytes();
        let room = self.reserved_bytes().max(self.preallocated_bytes() + self.spare_bytes.get());
        self.is_short().then(|| room.saturating_sub(margin).max(room.min(margin)))
    }

    /// Raises the expected checkpoint size to that of a checkpoint file from an earlier process.
    pub fn note_checkpoint(&self, bytes: u64) {
        self.checkpoint_bytes.set(self.checkpoint_bytes().max(bytes));
    }

    /// Sets the size of the newest checkpoint file, which will become the reserve after the next.
    pub fn set_newest(&self, bytes: u64) {
        self.newest_bytes.set(bytes);
        self.verified_bytes.set(0);
    }

    /// Notes that a new segment has taken free space.
    pub fn note_segment(&self) {
        self.is_lending.set(false);
        self.verified_bytes.set(0);
    }

    /// Records that `free_bytes` are free beside the reserve. Returns whether that is enough for
    /// the next checkpoint and for the reserve of the one after it. The check is due again when the
    /// state outgrows that space or the reserve's target size.
    pub(super) fn verify(&self, free_bytes: u64) -> bool {
        let margin = self.required_for(0);
        let room = free_bytes.saturating_add(self.preallocated_bytes() + self.newest_bytes.get());
        let largest = room.saturating_sub(margin) / 2;
        self.largest_bytes.set(largest);
        let horizon = self.target_bytes() - margin + self.tombstone_bytes.get();
        self.verified_bytes.set(largest.min(horizon));
        self.peak_bytes() <= largest
    }

    /// Raises the expected checkpoint size to the one for which a reserve file of `bytes` was
    /// allocated. It inverts `target_bytes`.
    pub fn note_reserve(&self, bytes: u64) {
        self.note_checkpoint(bytes.saturating_sub(2 * self.segment_bytes) / 9 * 8);
    }

    /// Makes segments leave `bytes` free until the size of the next checkpoint is known.
    pub fn set_estimate(&self, bytes: u64) {
        self.estimated_bytes.set(bytes);
    }

    /// Free disk space that this reserve and the next one need; new segments must not take it.
    pub fn missing_bytes(&self) -> u64 {
        if self.checkpoint_bytes() == 0 {
            return self.estimated_bytes.get();
        }
        let growth =
            self.peak_bytes().saturating_sub(self.newest_bytes.get()) + self.tombstone_bytes.get();
        let wanted = if self.is_lending.get() {
            0
        } else if self.in_use.get() {
            self.target_bytes()
        } else if self.is_too_small() {
            self.target_bytes() + growth
        } else {
            self.required_bytes() + growth
        };
        wanted.saturating_sub(self.reserved_bytes())
    }

    /// Upper bound on the size of the next checkpoint; 0 while unknown.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.checkpoint_bytes.get()
    }

    /// The current size of the reserve; 0 while a checkpoint has taken it.
    pub fn reserved_bytes(&self) -> u64 {
        self.reserve.borrow().as_ref().map_or(0, |reserve| reserve.bytes)
    }

    /// The part of `reserved_bytes` that a file holds.
    pub(super) fn preallocated_bytes(&self) -> u64 {
        let reserve = self.reserve.borrow();
        reserve.as_ref().filter(|reserve| reserve.file.is_some()).map_or(0, |reserve| reserve.bytes)
    }

    /// Whether the reserve must grow, or the free space beside it must be checked.
    pub(super) fn needs_growth(&self) -> bool {
        !self.in_use.get()
            && self.checkpoint_bytes() > 0
            && (self.is_too_small() || self.peak_bytes() > self.verified_bytes.get())
    }

    pub(super) fn is_too_small(&self) -> bool {
        self.reserved_bytes() < self.required_bytes()
    }

    /// The size below which the reserve must grow.
    pub(super) fn required_bytes(&self) -> u64 {
        self.required_for(self.checkpoint_bytes())
    }

    /// The least reserve for a checkpoint of this size.
    pub fn required_for(&self, checkpoint_bytes: u64) -> u64 {
        checkpoint_bytes + self.segment_bytes + self.segment_bytes / 2
    }

    /// The size to allocate. It exceeds `required_bytes`, so that a growing state allocates rarely.
    pub(super) fn target_bytes(&self) -> u64 {
        let grown = self.checkpoint_bytes() + self.checkpoint_bytes() / 8;
        grown + 2 * self.segment_bytes
    }

    /// The target size, if a reserve of `bytes` is at least twice as large.
    pub(super) fn shrink_target(&self, bytes: u64) -> Option<u64> {
        Some(self.target_bytes()).filter(|target| *target <= bytes / 2)
    }

    /// At startup, adopts the largest usable of the reserve files `found` (size and path) under a
    /// new name, and removes the others. Returns whether any space was freed.
    pub async fn adopt(
        &self,
        io: &Io,
        directory: &Path,
        mut found: Vec<(u64, PathBuf)>,
    ) -> io::Result<bool> {
        found.sort();
        let mut is_freed = false;
        while let Some((bytes, path)) = found.pop() {
            let has_reserve = self.reserve.borrow().is_some();
            let is_kept = !has_reserve && bytes > 0 && is_usable(io, &path, bytes).await;
            let file = random_path(io, directory);
            if is_kept && io.disk().rename(&path, &file).await.is_ok() {
                self.reserve.replace(Some(Reserve { bytes, file: Some(file) }));
                continue;
            }
            is_freed = true;
            match io.disk().remove(&path).await {
                // A rename or removal by a killed process may complete after its death.
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(is_freed)
    }

    /// At startup, frees up to `bytes` of the reserve. Returns whether there was a reserve file.
    pub async fn release(&self, io: &Io, directory: &Path, bytes: u64) -> io::Result<bool> {
        let Some(Reserve { bytes: reserved, file: Some(path) }) = self.reserve.take() else {
            return Ok(false);
        };
        // A file system may free the blocks only when the truncation or removal is durable.
        if reserved > bytes {
            truncate_file(io, &path, reserved - bytes).await?.sync().await?;
            self.reserve.replace(Some(Reserve { bytes: reserved - bytes, file: Some(path) }));
        } else {
            io.disk().remove(&path).await?;
            io.disk().sync_dir(directory).await?;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reserve that is smaller than the margin must still accept a small snapshot. Otherwise a
    /// follower with a full disk would never get the snapshot that ends its shortage.
    #[test]
    fn a_reserve_below_the_margin_still_takes_a_small_snapshot() {
        let reservation = Reservation::new(1000);
        reservation.checkpoint_bytes.set(10_000);
        reservation.allocation_failed.set(true);
        for (bytes, fitting) in [(5000, 3500), (2000, 1500), (1200, 1200)] {
            reservation.reserve.replace(Some(Reserve { bytes, file: None }));
            assert_eq!(reservation.sufficient_for_bytes(), Some(fitting));
        }
    }

    /// A reserve that failed to grow still counts as short while a checkpoint uses it. Otherwise
    /// the writes that wait for space would be let in.
    #[test]
    fn a_short_reserve_stays_short_while_it_is_lent() {
        let reservation = Reservation::new(1000);
        reservation.checkpoint_bytes.set(10_000);
        reservation.in_use.set(true);
        assert!(!reservation.is_short());
        reservation.allocation_failed.set(true);
        assert!(reservation.is_short());
    }
}
