//! Gradual deletion of obsolete segments, checkpoints and reserves.
//!
//! ```text
//!   dispose: open, unlink ─► queued ─► truncate, sync, pause, truncate … ─► close
//! ```
//!
//! Deleting a large file at once can make the file system discard all of its blocks at once, which
//! stalls WAL writes (`docs/decisions/checkpoints-and-disk-space.md`). Queued files are already
//! unlinked, so neither a shutdown nor a crash leaves anything to clean up. When the disk is nearly
//! full, the space is freed immediately.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringbolt_io::{File, Io, OpenFlags};

use crate::background::{SingletonTask, Wakeups};
use crate::limits::{
    DISPOSAL_FILES_MAX, DISPOSAL_PAUSE, DISPOSAL_STEPS_PER_SEGMENT, WAL_SEGMENTS_SPARE,
};
use crate::space::reservation::Reservation;

/// Where a keyspace's files are, and how large its segments get.
pub struct DisposalConfig {
    /// The directory of the WAL segments.
    pub wal_directory: PathBuf,
    /// The directory of the checkpoints and the disk space reserve; may equal `wal_directory`.
    pub checkpoint_directory: PathBuf,
    /// Whether the two directories compete for the same free space.
    pub shares_file_system: bool,
    /// Determines the truncation step and the space that spare segments need.
    pub segment_bytes_max: u64,
}

/// A bounded queue of unlinked files, and the task that truncates them one by one.
pub struct Disposal {
    io: Io,
    config: DisposalConfig,
    reservation: Rc<Reservation>,
    supply_failed: Rc<Cell<bool>>,
    wakeups: Rc<Wakeups>,
    task: SingletonTask,
    /// Each file with the directory it was in. The first file is being truncated.
    queue: RefCell<VecDeque<(File, PathBuf)>>,
}

impl Disposal {
    /// An empty queue. The WAL sets `supply_failed` while it cannot create a segment.
    pub fn new(
        io: &Io,
        config: DisposalConfig,
        reservation: Rc<Reservation>,
        supply_failed: Rc<Cell<bool>>,
        wakeups: Rc<Wakeups>,
    ) -> Disposal {
        let (task, queue) = (SingletonTask::default(), RefCell::default());
        Disposal { io: io.clone(), config, reservation, supply_failed, wakeups, task, queue }
    }

    /// Unlinks a file now and frees its space gradually. Returns false and leaves the file to the
    /// caller if that is not possible or the space is needed at once.
    pub async fn dispose(&self, path: &Path) -> bool {
        if !self.may_dispose(path, 0).await {
            return false;
        }
        let flags = OpenFlags { write: true, ..OpenFlags::READ };
        let Ok(file) = self.io.disk().open(path, flags).await else { return false };
        if self.io.disk().remove(path).await.is_err() {
            return false;
        }
        self.queue.borrow_mut().push_back((file, self.directory_of(path).to_path_buf()));
        self.wakeups.maintenance.notify();
        true
    }

    /// Whether `dispose` would accept the file after another `bytes` have been allocated.
    pub(super) async fn may_dispose(&self, path: &Path, bytes: u64) -> bool {
        // Truncating a linked file would destroy the other copy, such as an operator's backup.
        self.io.disk().is_only_name(path).await.unwrap_or(false)
            && self.has_space_to_spare(self.directory_of(path), bytes).await
            && self.queue.borrow().len() < DISPOSAL_FILES_MAX
    }

    /// Whether no file is queued or being truncated.
    pub fn is_idle(&self) -> bool {
        self.queue.borrow().is_empty()
    }

    /// Closes queued files, so that the WAL has enough file descriptors for its `sealed_count`
    /// segments.
    pub fn make_room_for(&self, sealed_count: usize) {
        // Keep at least the first file, which the truncating task is using.
        self.queue.borrow_mut().truncate(DISPOSAL_FILES_MAX.saturating_sub(sealed_count).max(1));
    }

    /// Starts the truncating task, if files are queued and none is running.
    pub fn start_if_needed(self: &Rc<Self>) {
        if !self.is_idle() {
            self.task.start(&self.io, "wal disposal", self.clone().truncate_all());
        }
    }

    /// Cancels the background task at shutdown. The queued files stay open until `clear`.
    pub fn abort(&self) {
        self.task.abort();
    }

    /// Closes all queued files, which frees their remaining space at once.
    pub fn clear(&self) {
        self.queue.borrow_mut().clear();
    }

    fn directory_of(&self, path: &Path) -> &Path {
        let DisposalConfig { wal_directory, checkpoint_directory, .. } = &self.config;
        let is_segment = path.parent() == Some(wal_directory);
        if is_segment { wal_directory } else { checkpoint_directory }
    }

    /// Whether the file system of `directory` has `bytes` free beyond what the reserve and the
    /// spare segments may need next.
    async fn has_space_to_spare(&self, directory: &Path, bytes: u64) -> bool {
        let free = self.io.disk().free_bytes(directory).await.unwrap_or(0);
        let (reservation, supply_failed) = (&self.reservation, self.supply_failed.get());
        let segments = WAL_SEGMENTS_SPARE as u64 * self.config.segment_bytes_max;
        // Failed allocations count too: a quota can deny space that is reported as free.
        let (is_short, needed) = if self.config.shares_file_system {
            (reservation.is_short() || supply_failed, reservation.target_bytes() + segments)
        } else if directory == self.config.wal_directory {
            (supply_failed, segments)
        } else {
            (reservation.is_short(), reservation.target_bytes())
        };
        !is_short && free >= bytes + needed
    }

    async fn truncate_all(self: Rc<Self>) {
        loop {
            let Some((file, directory)) = self.queue.borrow().front().cloned() else { return };
            // An error is harmless: closing the file frees its remaining space.
            let _ = self.truncate_gradually(&file, &directory).await;
            self.queue.borrow_mut().pop_front();
            drop(file);
            self.wakeups.notify_space_freed();
            self.wakeups.maintenance.notify();
        }
    }

    async fn truncate_gradually(&self, file: &File, directory: &Path) -> io::Result<()> {
        // Make the unlink durable first, or a power loss could bring back a half-truncated file.
        self.io.disk().sync_dir(directory).await?;
        let step = self.config.segment_bytes_max / DISPOSAL_STEPS_PER_SEGMENT;
        let mut size = file.size_at_open();
        while size > 0 && self.has_space_to_spare(directory, 0).await {
            size = size.saturating_sub(step);
            file.truncate(size).await?;
            // Without the sync, the journal would batch several seconds of steps into one discard.
            file.sync().await?;
            self.io.sleep(DISPOSAL_PAUSE).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_io::sim::{SimConfig, World};

    use super::*;
    use crate::limits::{WAL_SEGMENTS_DUE, WAL_SEGMENTS_MAX};

    /// The queue takes all the segments that a checkpoint releases. It gives up their descriptors
    /// when the WAL has grown again, and their space when an allocation fails.
    #[test]
    fn a_whole_wal_is_freed_gradually_unless_its_resources_are_needed() {
        let is_done = Rc::new(Cell::new(false));
        let done = is_done.clone();
        let main = |io: Io| async move {
            let config = DisposalConfig {
                wal_directory: "/data".into(),
                checkpoint_directory: "/data".into(),
                shares_file_system: true,
                segment_bytes_max: 4096,
            };
            let disposal = Disposal::new(&io, config, Rc::default(), Rc::default(), Rc::default());
            let disposal = Rc::new(disposal);
            for number in 0..WAL_SEGMENTS_MAX {
                let path = PathBuf::from(format!("/data/{number}"));
                let file = io.disk().open(&path, OpenFlags::CREATE).await.expect("created");
                file.allocate(4096).await.expect("the disk has space");
                assert!(disposal.dispose(&path).await, "file {number} is deleted at once");
            }
            disposal.start_if_needed();
            io.sleep(20 * DISPOSAL_PAUSE).await;
            assert_eq!(disposal.queue.borrow().len(), WAL_SEGMENTS_MAX - 1);
            disposal.make_room_for(WAL_SEGMENTS_DUE);
            assert_eq!(disposal.queue.borrow().len() + WAL_SEGMENTS_DUE, DISPOSAL_FILES_MAX);
            disposal.supply_failed.set(true);
            io.sleep(5 * DISPOSAL_PAUSE).await;
            assert!(disposal.is_idle());
            done.set(true);
        };
        let mut world = World::new(1, SimConfig::default());
        let machine = world.add_machine();
        world.make_dir(machine, "/data".as_ref());
        world.start(machine, |io| _ = io.spawn("main", main(io.clone())));
        assert!(world.run_until(100 * DISPOSAL_PAUSE, |_| is_done.get()));
    }
}
