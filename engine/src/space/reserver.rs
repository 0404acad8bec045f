//! Keeps a preallocated `*.reserve` file as large as the `Reservation` requires.
//!
//! ```text
//!         grow                take_reserve           return_reserve
//!   none ──────► reserved ──────────────────► in use ────────────────► reserved, or none
//!     │            │ grow    the file becomes         the previous checkpoint's
//!     ▼            ▼         the new checkpoint       file becomes the reserve
//!    allocation failed: ordinary writes are refused until a retry succeeds
//! ```
//!
//! Invariants:
//! - SR1 No allocation is in flight while a checkpoint has the reserve, so none touches its file.
//! - SR2 There is one reserve: no other is made while it is lent, so no file is forgotten.
//! - SR3 An allocation never shrinks the reserve, so the file has the size that is counted.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use ringbolt_io::{Io, OpenFlags, error_text};

use crate::background::{SingletonTask, Wakeups};
use crate::space::disposal::Disposal;
use crate::space::files::{Reserve, preallocate, random_path, truncate_file};
use crate::space::reservation::Reservation;

/// Grows the reserve in the background and lends it to one checkpoint at a time.
pub struct Reserver {
    io: Io,
    /// The checkpoint directory.
    directory: PathBuf,
    retry_interval: Duration,
    reservation: Rc<Reservation>,
    disposal: Rc<Disposal>,
    wakeups: Rc<Wakeups>,
    task: SingletonTask,
    /// An allocation is in flight.
    growing: Cell<bool>,
    /// The file last lent to a checkpoint. It still exists if the checkpoint did not take it over.
    leftover: RefCell<Option<PathBuf>>,
}

impl Reserver {
    /// A reserver for the checkpoint `directory` that retries a failed allocation after
    /// `retry_interval`. It starts no task yet.
    pub fn new(
        io: &Io,
        directory: PathBuf,
        retry_interval: Duration,
        reservation: Rc<Reservation>,
        disposal: Rc<Disposal>,
        wakeups: Rc<Wakeups>,
    ) -> Reserver {
        Reserver {
            io: io.clone(),
            directory,
            retry_interval,
            reservation,
            disposal,
            wakeups,
            task: SingletonTask::default(),
            growing: Cell::new(false),
            leftover: RefCell::new(None),
        }
    }

    /// Sets the upper bound on the size of the next checkpoint. Does no I/O: if the reserve must
    /// grow, the maintenance task is woken to call `start_if_needed`.
    pub fn set_checkpoint_bytes(&self, bytes: u64) {
        self.reservation.checkpoint_bytes.set(bytes);
        if self.reservation.needs_growth() && !self.growing.get() {
            self.wakeups.maintenance.notify();
        }
    }

    /// Starts the task that grows the reserve, if the reserve is too small and none is running.
    pub fn start_if_needed(self: &Rc<Self>) {
        if self.reservation.needs_growth() {
            self.task.start(&self.io, "wal reserve", self.clone().grow());
        }
    }

    /// Cancels the background task at shutdown.
    pub fn abort(&self) {
        self.task.abort();
    }

    /// Lends the reserve to a checkpoint. Returns the file to write it into, if there is one.
    pub async fn take_reserve(&self) -> Option<PathBuf> {
        self.verify().await;
        self.reservation.in_use.set(true);
        self.reservation.is_lending.set(false);
        self.wait_for_growth().await;
        let mut reserve = self.reservation.reserve.take();
        if let Some(Reserve { bytes, file: Some(path) }) = &reserve {
            reserve = self.replace_oversized(path, *bytes).await.or(reserve);
        }
        let file = reserve.and_then(|reserve| reserve.file);
        self.leftover.borrow_mut().clone_from(&file);
        file
    }

    /// Bytes that are preallocated in a file, after any allocation in flight has completed.
    pub async fn preallocated_bytes(&self) -> u64 {
        self.wait_for_growth().await;
        self.reservation.preallocated_bytes()
    }

    /// Ends the loan of `take_reserve`, whether the checkpoint succeeded or not. `previous` is the
    /// path and size of an obsolete checkpoint. It becomes the new reserve, unless it has another
    /// hard link or is replaced by a smaller file.
    pub async fn return_reserve(&self, previous: Option<(&Path, u64)>) {
        let mut reserve = None;
        // A linked file may be an operator's backup; the next checkpoint must not overwrite it.
        if let Some((previous, bytes)) = previous
            && self.io.disk().is_only_name(previous).await.unwrap_or(true)
        {
            reserve = self.replace_oversized(previous, bytes).await;
            let file = random_path(&self.io, &self.directory);
            if reserve.is_none() && self.io.disk().rename(previous, &file).await.is_ok() {
                let bytes = self.truncate_oversized(&file, bytes).await;
                reserve = Some(Reserve { bytes, file: Some(file) });
            }
        }
        self.end_use(reserve);
    }

    /// Lets the next segment take `bytes` of the checkpoint's space, and truncates the reserve if
    /// less is free. Returns false if that would leave no space for the segment that a recovery
    /// needs, or if the segment of the previous loan has not been created yet. No checkpoint may be
    /// using the reserve.
    pub async fn lend_to_segment(&self, bytes: u64) -> bool {
        let reservation = &self.reservation;
        if reservation.is_lending.get() {
            return false;
        }
        assert!(!reservation.in_use.replace(true), "SR2: a checkpoint has the reserve");
        let reserved = self.preallocated_bytes().await;
        let free = self.io.disk().free_bytes(&self.directory).await.unwrap_or(0);
        let mut is_lent = reserved.saturating_add(free) >= bytes + reservation.required_for(0);
        let mut reserve = reservation.reserve.take();
        if let Some(Reserve { bytes: size, file: Some(path) }) = &mut reserve
            && is_lent
            && free < bytes
        {
            let smaller = reserved - (bytes - free);
            let truncated = truncate_file(&self.io, path, smaller).await;
            is_lent = truncated.is_ok();
            if let Ok(file) = truncated {
                *size = smaller;
                // A file system may free the blocks only when the truncation is durable.
                let _ = file.sync().await;
            }
        }
        reservation.is_lending.set(is_lent);
        self.end_use(reserve);
        is_lent
    }

    /// Deletes the reserve if a copy shares its blocks, so that another is allocated. Overwriting
    /// those blocks would need as much free space as a new file.
    pub async fn replace_if_shared(&self) {
        let (reservation, disk) = (&self.reservation, self.io.disk());
        let file = || reservation.reserve.borrow().as_ref().and_then(|it| it.file.clone());
        let Some(path) = file() else { return };
        let is_shared = disk.shares_blocks(&path).await.unwrap_or(false);
        let is_idle = !reservation.in_use.get() && !self.growing.get();
        if is_shared && is_idle && file().as_ref() == Some(&path) {
            reservation.reserve.take();
            // If the removal fails, the next open finds the file.
            let _ = disk.remove(&path).await;
            self.wakeups.maintenance.notify();
        }
    }

    fn end_use(&self, reserve: Option<Reserve>) {
        let reservation = &self.reservation;
        reservation.in_use.set(false);
        assert!(!self.growing.get(), "SR1: the reserve grows while it is lent");
        let other = reservation.reserve.replace(reserve);
        assert!(other.is_none(), "SR2: a second reserve, {other:?}");
        if !reservation.needs_growth() {
            reservation.allocation_failed.set(false);
        }
        // Restart the task, so that it does not sleep out its retry interval.
        self.task.abort();
        self.wakeups.retry_supply.notify();
        self.wakeups.maintenance.notify();
        // The shortage may have ended, and a sole voter has no ticks that would retry its writes.
        self.wakeups.notify_waiters();
    }

    async fn wait_for_growth(&self) {
        std::future::poll_fn(|context| {
            if !self.growing.get() {
                return Poll::Ready(());
            }
            self.wakeups.register_waiter(context);
            Poll::Pending
        })
        .await;
    }

    /// Replaces an oversized file of `bytes` by a new reserve and deletes it gradually. Returns
    /// `None` and keeps the file if it is not oversized, or cannot be disposed of while both exist.
    async fn replace_oversized(&self, path: &Path, bytes: u64) -> Option<Reserve> {
        let target = self.reservation.shrink_target(bytes)?;
        if !self.disposal.may_dispose(path, target).await {
            return None;
        }
        let reserve = preallocate(&self.io, &self.directory, None, target).await.ok()?;
        if self.disposal.dispose(path).await {
            return Some(reserve);
        }
        // If the removal fails, the next open finds the file.
        let _ = self.io.disk().remove(&reserve.file?).await;
        None
    }

    /// Truncates an oversized reserve of `bytes` in one step. Returns its resulting size.
    async fn truncate_oversized(&self, path: &Path, bytes: u64) -> u64 {
        let Some(target) = self.reservation.shrink_target(bytes) else { return bytes };
        let flags = OpenFlags { write: true, ..OpenFlags::READ };
        let is_truncated = match self.io.disk().open(path, flags).await {
            Ok(file) => {
                let _ = file.lock().await;
                file.truncate(target).await.is_ok()
            }
            Err(_) => false,
        };
        if is_truncated { target } else { bytes }
    }

    /// Creates or grows the reserve, retrying until that succeeds or is no longer needed.
    async fn grow(self: Rc<Self>) {
        let reservation = &self.reservation;
        loop {
            if !reservation.needs_growth() {
                // A stale failure must not refuse writes when the reserve next needs to grow.
                // While the reserve is lent, `return_reserve` decides.
                reservation.allocation_failed.update(|failed| failed && reservation.in_use.get());
                return;
            }
            self.growing.set(true);
            let result = self.grow_once().await;
            if let Err(error) = &result
                && !reservation.allocation_failed.get()
            {
                let error = error_text(error);
                tracing::warn!(%error, "cannot reserve disk space for the next checkpoint");
            }
            reservation.spare_bytes.set(if result.is_err() { self.spare_bytes().await } else { 0 });
            reservation.allocation_failed.set(result.is_err());
            // `preallocate` returns `Unsupported` only if the free space is too little as well.
            let error = result.as_ref().err();
            reservation.fault.note(error.filter(|it| it.kind() != io::ErrorKind::Unsupported));
            self.growing.set(false);
            self.wakeups.notify_waiters();
            self.wakeups.maintenance.notify();
            if result.is_ok() {
                return;
            }
            self.io.timeout(self.retry_interval, self.wakeups.retry_reserve.notified()).await;
        }
    }

    /// Completes the reserve, and checks that the space for the next one is free.
    async fn grow_once(&self) -> io::Result<()> {
        let reservation = &self.reservation;
        if reservation.is_lending.get() {
            // Space is lent to a segment that has not been created yet. Even an allocation that
            // fails would take that space for a moment, so none is tried.
            return Err(io::ErrorKind::StorageFull.into());
        }
        if reservation.is_too_small() {
            self.allocate().await?;
        }
        match self.verify().await {
            true => Ok(()),
            false => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    /// The free space after a failure to grow. It does not count if it should have sufficed,
    /// because a quota can deny space that is reported as free.
    async fn spare_bytes(&self) -> u64 {
        let free = self.io.disk().free_bytes(&self.directory).await.unwrap_or(0);
        if free < self.reservation.required_bytes() { free } else { 0 }
    }

    async fn verify(&self) -> bool {
        let free = self.io.disk().free_bytes(&self.directory).await;
        self.reservation.verify(free.unwrap_or(u64::MAX))
    }

    /// Allocates the target size or, failing that, the required size.
    async fn allocate(&self) -> io::Result<()> {
        let reservation = &self.reservation;
        let reserve = reservation.reserve.borrow().clone();
        let (target, required) = (reservation.target_bytes(), reservation.required_bytes());
        if let Some(leftover) = self.leftover.take() {
            // Usually the file is gone, because the checkpoint renamed it.
            let _ = self.io.disk().remove(&leftover).await;
        }
        let mut result = preallocate(&self.io, &self.directory, reserve.as_ref(), target).await;
        if result.is_err() {
            result = preallocate(&self.io, &self.directory, reserve.as_ref(), required).await;
        }
        if result.is_err() && reserve.is_none() {
            // A failed checkpoint has removed the reserve. A file system may free its blocks only
            // when that is durable, and nothing else syncs the directory of a full disk.
            let _ = self.io.disk().sync_dir(&self.directory).await;
        }
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Unsupported) {
            reservation.reserve.replace(None);
        }
        reservation.reserve.replace(Some(result?));
        Ok(())
    }
}
