//! The checkpoint space reservation: how much the next checkpoint needs, and how much it has.
//!
//! The reserve has priority over WAL segments. A new segment leaves `missing_bytes` free, and while
//! the reserve `is_short` the WAL refuses ordinary writes and gives up its unused segments.
//!
//! The reserve also includes the size of one segment. Recovery after a crash needs a new segment;
//! on a full disk `release` provides the space, and the remainder still fits a checkpoint.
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
    /// Size of the first segment of the next run. As much again allows for growth of the state
    /// between two updates of `checkpoint_bytes`.
    segment_bytes: u64,
    /// Upper bound on the size of the next checkpoint; 0 while unknown.
    pub(super) checkpoint_bytes: Cell<u64>,
    /// Space that segments leave free while `checkpoint_bytes` is unknown.
    estimated_bytes: Cell<u64>,
    pub(super) reserve: RefCell<Option<Reserve>>,
    /// A checkpoint is being written into the reserve.
    pub(super) in_use: Cell<bool>,
    /// The last attempt to grow the reserve failed.
    pub(super) allocation_failed: Cell<bool>,
    /// Why, unless it was for lack of space.
    pub fault: Fault,
}

impl Reservation {
    /// An empty reservation. `segment_bytes` is the size of the first segment of the next run.
    pub fn new(segment_bytes: u64) -> Reservation {
        Reservation { segment_bytes, ..Reservation::default() }
    }

    /// Whether the reserve is too small and failed to grow. Ordinary writes are then refused, also
    /// while a checkpoint uses it: they would grow the state until no further checkpoint fits.
    pub fn is_short(&self) -> bool {
        self.allocation_failed.get() && (self.in_use.get() || self.needs_growth())
    }

    /// While it `is_short`, the size of the largest checkpoint for which it would not be. A tiny
    /// reserve lacks even the margin, but takes a checkpoint that frees the old one and its WAL.
    pub fn sufficient_for_bytes(&self) -> Option<u64> {
        let margin = self.required_bytes() - self.checkpoint_bytes();
        let reserved = self.reserved_bytes();
        self.is_short().then(|| reserved.saturating_sub(margin).max(reserved.min(margin)))
    }

    /// Raises the expected checkpoint size to that of a checkpoint file from an earlier run.
    pub fn note_checkpoint(&self, bytes: u64) {
        self.checkpoint_bytes.set(self.checkpoint_bytes().max(bytes));
    }

    /// Like `note_checkpoint`, for a reserve file of `bytes`: inverts `target_bytes`.
    pub fn note_reserve(&self, bytes: u64) {
        self.note_checkpoint(bytes.saturating_sub(2 * self.segment_bytes) / 9 * 8);
    }

    /// Makes segments leave `bytes` free until the size of the next checkpoint is known.
    pub fn set_estimate(&self, bytes: u64) {
        self.estimated_bytes.set(bytes);
    }

    /// Free disk space that the reserve still has to allocate; new segments must not take it.
    pub fn missing_bytes(&self) -> u64 {
        if self.checkpoint_bytes() == 0 {
            return self.estimated_bytes.get();
        }
        if self.in_use.get() || self.needs_growth() {
            return self.target_bytes().saturating_sub(self.reserved_bytes());
        }
        0
    }

    /// Upper bound on the size of the next checkpoint; 0 while unknown.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.checkpoint_bytes.get()
    }

    /// The current size of the reserve; 0 while a checkpoint has taken it.
    pub fn reserved_bytes(&self) -> u64 {
        self.reserve.borrow().as_ref().map_or(0, |reserve| reserve.bytes)
    }

    pub(super) fn needs_growth(&self) -> bool {
        !self.in_use.get()
            && self.checkpoint_bytes() > 0
            && self.reserved_bytes() < self.required_bytes()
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

    /// A follower with 0 here would never get the snapshot that ends its shortage.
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

    /// The writes that wait for space must not get in while a checkpoint has the reserve.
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
