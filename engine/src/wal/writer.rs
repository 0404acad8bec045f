//! `Wal`, the public interface: open, append, wait for durability, release segments, close.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use ringbolt_io::local::Notify;
use ringbolt_io::{Guard, Io, OpenFlags, TaskHandle};

use crate::types::{RaftIndex, Revision};
use crate::wal::flush::{flush_now, run_flusher};
use crate::wal::group_commit::run_completions;
use crate::wal::open::{self, Opened, WalLock, into_unrecoverable};
use crate::wal::pressure::SegmentPressure;
use crate::wal::reader::EntryReader;
use crate::wal::recovery::context::LossPolicy;
use crate::wal::recovery::feed::Feed;
use crate::wal::recovery::reread::Rereader;
use crate::wal::repair::ensure_manifest_file;
use crate::wal::shared::Shared;
use crate::wal::types::{
    Batch, Checkpoint, Entry, Failure, Gauges, Identity, Mode, OpenError, Recovered, RepairHints,
    Ticket, WalConfig,
};
use crate::wal::zero_writer::run_zeroing;
use crate::wal::{create, files, maintenance, read_only};

/// A handle to an open WAL. Clones refer to the same WAL; none may leave its shard.
#[derive(Clone)]
pub struct Wal {
    shared: Rc<Shared>,
    /// The tasks that `close` waits for.
    tasks: Rc<RefCell<Vec<TaskHandle>>>,
}

impl Wal {
    /// Creates `directory` and an empty WAL in it, and opens the WAL.
    ///
    /// # Errors
    /// `Exists` if there is a WAL already, `Corrupt` if there is data but no manifest, `Io`.
    pub async fn create(
        io: &Io,
        directory: &Path,
        identity: Identity,
        config: WalConfig,
    ) -> Result<(Wal, Recovered), OpenError> {
        create::create(io, directory, identity, &config).await?;
        Wal::open(io, directory, config).await
    }

    /// Opens and recovers the WAL in `directory` (W6). On return, the recovered records are durable
    /// and the WAL is locked against other processes.
    ///
    /// # Errors
    /// `Missing`, `Busy`, `Corrupt`, `Version`, `Mode`, `Io`. The WAL's contents are unchanged.
    pub async fn open(
        io: &Io,
        directory: &Path,
        config: WalConfig,
    ) -> Result<(Wal, Recovered), OpenError> {
        let lock = Wal::lock(io, directory).await?;
        Wal::open_locked(io, directory, config, lock, None).await
    }

    /// Finds what `open` would, or with `repair` what `accept_loss` would, and changes no file. The
    /// entries are left to `reread`. The WAL is stopped from the beginning (W7), so it needs no
    /// `close`; it stays locked until it is dropped.
    ///
    /// # Errors
    /// `Missing`, `Busy`, `Corrupt`, `Unrecoverable`, `Version`, `Io`.
    pub async fn open_read_only(
        io: &Io,
        directory: &Path,
        config: &WalConfig,
        repair: Option<&RepairHints<'_>>,
    ) -> Result<(Wal, Recovered), OpenError> {
        let Opened { state, manifest_file, recovered } =
            read_only::open(io, directory, config, repair).await?;
        let shared = Rc::new(Shared::new(io, directory, state, manifest_file));
        Ok((Wal { shared, tasks: Rc::default() }, recovered))
    }

    /// Locks the WAL in `directory`, so that no other process changes its files.
    ///
    /// # Errors
    /// `Missing`, `Busy`, `Io`.
    pub async fn lock(io: &Io, directory: &Path) -> Result<WalLock, OpenError> {
        open::lock_wal(io, directory).await
    }

    /// Like `open`, for a WAL that the caller has already locked. The scan passes the committed
    /// entries to `feed` as it reads them.
    ///
    /// # Errors
    /// The same as `open`.
    pub async fn open_locked(
        io: &Io,
        directory: &Path,
        config: WalConfig,
        lock: WalLock,
        feed: Option<&Feed>,
    ) -> Result<(Wal, Recovered), OpenError> {
        let opened = open::open(io, directory, config, lock, LossPolicy::Refuse, feed).await?;
        Ok(Wal::start(io, directory, opened))
    }

    /// Opens a corrupt WAL and drops its entries from the first corrupt one on, for `ringbolt
    /// recover --accept-loss`. Corruption in entries that the newest checkpoint covers loses
    /// nothing. A missing or corrupt manifest is rebuilt from the segments, and a lost WAL from the
    /// checkpoint. `Recovered::shortened` stays set until `record_fence` is called.
    ///
    /// # Errors
    /// The same as `open`, with `Unrecoverable` in place of `Corrupt`: neither a manifest nor a
    /// batch identifies the member, or the remaining entries do not follow an existing checkpoint.
    pub async fn accept_loss(
        io: &Io,
        directory: &Path,
        config: WalConfig,
        hints: &RepairHints<'_>,
    ) -> Result<(Wal, Recovered), OpenError> {
        ensure_manifest_file(io, directory, &config, hints).await.map_err(into_unrecoverable)?;
        let lock = open::lock_wal(io, directory).await?;
        let opened = open::open(io, directory, config, lock, LossPolicy::Accept(hints), None).await;
        Ok(Wal::start(io, directory, opened.map_err(into_unrecoverable)?))
    }

    /// Whether `directory` has a WAL manifest.
    ///
    /// # Errors
    /// `Io`.
    pub async fn exists(io: &Io, directory: &Path) -> Result<bool, OpenError> {
        files::exists(io, directory).await
    }

    /// The mode in which the WAL in `directory` was last opened. Read-only; takes no lock.
    ///
    /// # Errors
    /// `Missing`, `Corrupt`, `Version`, `Io`.
    pub async fn last_mode(io: &Io, directory: &Path) -> Result<Mode, OpenError> {
        Ok(open::read_manifest(io, directory).await?.mode)
    }

    fn start(io: &Io, directory: &Path, opened: Opened) -> (Wal, Recovered) {
        let Opened { state, manifest_file, recovered } = opened;
        let mode = state.config.mode;
        let shared = Rc::new(Shared::new(io, directory, state, manifest_file));
        let mut tasks = vec![io.spawn("wal maintenance", maintenance::run(shared.clone()))];
        if mode != Mode::Memory {
            tasks.push(io.spawn("wal writes", run_completions(shared.clone())));
        }
        if mode == Mode::Safe {
            tasks.push(io.spawn("wal zeroing", run_zeroing(shared.clone())));
        }
        if mode == Mode::NoFsync {
            tasks.push(io.spawn("wal flush", run_flusher(shared.clone())));
        }
        (Wal { shared, tasks: Rc::new(RefCell::new(tasks)) }, recovered)
    }

    /// Returns a guard that notices when the directory of the WAL or of the checkpoints is deleted
    /// or moved. It watches open handles of the manifest, of the active segment and, since no file
    /// in it lasts, of a separate checkpoint directory itself.
    pub async fn guard(&self) -> Rc<Guard> {
        let Shared { io, directory, state, witnesses, .. } = &*self.shared;
        let checkpoints = state.borrow().config.checkpoint_directory(directory).to_path_buf();
        if checkpoints != *directory
            && let Ok(file) = io.disk().open(&checkpoints, OpenFlags::READ).await
        {
            witnesses.borrow_mut().push((file, checkpoints.clone()));
        }
        let mut directories = vec![directory.clone(), checkpoints];
        directories.dedup();
        let shared = Rc::downgrade(&self.shared);
        Guard::new(io, directories, move || {
            let Some(shared) = shared.upgrade() else { return Vec::new() };
            let (mut all, state) = (shared.witnesses.borrow().clone(), shared.state.borrow());
            all.extend(state.active.iter().map(|it| (it.file.clone(), it.path.clone())));
            all
        })
    }

    /// Stops the WAL as a failure does, because its file or directory `missing` is gone. `close`
    /// then leaves the manifest as it is.
    pub fn abandon(&self, missing: &Path) {
        self.shared.fail(missing, &std::io::ErrorKind::NotFound.into());
        self.shared.abort_file_tasks();
        self.shared.wakeups.maintenance.notify();
    }

    /// Appends `batch`. It is submitted at once if the writes in flight allow that, and otherwise
    /// joins the next group commit. Dropping the ticket does not cancel the append. After a failure
    /// the ticket is never acknowledged.
    pub fn append(&self, batch: Batch) -> Ticket {
        tracing::trace!(target: "path", "Wal::append");
        let ticket = self.shared.state.borrow_mut().append(batch);
        self.shared.submit();
        ticket
    }

    /// Appends the record of a checkpoint whose file is durable. In every mode, the ticket is
    /// acknowledged only after an fsync; older checkpoint files are needed until then.
    pub fn append_checkpoint(&self, checkpoint: Checkpoint) -> Ticket {
        let ticket = self.shared.state.borrow_mut().append_checkpoint(checkpoint);
        self.shared.submit();
        ticket
    }

    /// A reader that starts at or shortly before entry `index`. `None` if no segment has it.
    #[must_use]
    pub fn reader(&self, index: RaftIndex) -> Option<EntryReader> {
        EntryReader::seek(&self.shared.state.borrow(), index)
    }

    /// A cursor over the recovered entries in `range`, none of which may have been released. Each
    /// goes through `prepare` on a worker thread.
    #[must_use]
    pub fn reread<'a, T: Send + 'static>(
        &self,
        recovered: &'a Recovered,
        range: RangeInclusive<RaftIndex>,
        prepare: fn(Entry) -> T,
    ) -> Rereader<'a, T> {
        let state = self.shared.state.borrow();
        let open_file = |path: &Path| {
            let mut segments = state.sealed.iter().chain(&state.active);
            segments.find(|segment| segment.path == path).map(|segment| segment.file.clone())
        };
        Rereader::new(&self.shared.io, &recovered.log, open_file, range, prepare)
    }

    /// The size of the largest entry that may be appended.
    #[must_use]
    pub fn entry_bytes_max(&self) -> usize {
        self.shared.state.borrow().config.entry_bytes_max
    }

    /// The highest acknowledged ticket. All lower tickets are acknowledged too.
    #[must_use]
    pub fn durable(&self) -> Ticket {
        self.shared.state.borrow().acknowledged
    }

    /// Notifies `notify` whenever `durable`, `failure` or `admits_write` may have changed.
    pub fn set_notify(&self, notify: Rc<Notify>) {
        self.shared.wakeups.set_owner(notify);
    }

    /// Waits until `ticket` is acknowledged.
    ///
    /// # Errors
    /// The failure that stopped the WAL.
    pub async fn wait_durable(&self, ticket: Ticket) -> Result<(), Failure> {
        std::future::poll_fn(|context| {
            let state = self.shared.state.borrow();
            if state.acknowledged >= ticket {
                return Poll::Ready(Ok(()));
            }
            if let Some(failure) = &state.failure {
                return Poll::Ready(Err(failure.clone()));
            }
            self.shared.wakeups.register_waiter(context);
            Poll::Pending
        })
        .await
    }

    /// The error that stopped the WAL (W7), if any.
    #[must_use]
    pub fn failure(&self) -> Option<Failure> {
        self.shared.state.borrow().failure.clone()
    }

    /// Whether an ordinary write of `bytes` may be appended. If not, only consensus and operations
    /// that free space (compact, delete, revoke) may still append. The condition clears itself when
    /// space is available again.
    #[must_use]
    pub fn admits_write(&self, bytes: usize) -> bool {
        self.shared.state.borrow().admits_write(bytes)
    }

    /// Whether the disk lacks space for the spare segments or the next checkpoint. This is an early
    /// warning: `admits_write` may still be true.
    #[must_use]
    pub fn is_short_of_space(&self) -> bool {
        let state = self.shared.state.borrow();
        state.is_short_of_space() || state.reservation.is_short()
    }

    /// If the state has outgrown the disk, the size of the largest checkpoint that would fit.
    #[must_use]
    pub fn checkpoint_bytes_max(&self) -> Option<u64> {
        self.shared.state.borrow().reservation.sufficient_for_bytes()
    }

    /// For each file system: the bytes that a state of `checkpoint_bytes` needs in order to accept
    /// writes, and the bytes that were available to it at the last `measure_disks`.
    #[must_use]
    pub fn disk_usage(&self, checkpoint_bytes: u64) -> Vec<(u64, u64)> {
        self.shared.disk_usage(checkpoint_bytes)
    }

    /// Measures the file systems for `disk_usage`.
    pub async fn measure_disks(&self, checkpoint_bytes: u64) {
        self.shared.measure_disks(checkpoint_bytes).await;
    }

    /// If the WAL `is_short_of_space` although no disk is full, the error that keeps it from
    /// creating a file.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let state = self.shared.state.borrow();
        if state.reservation.is_short() {
            state.reservation.fault.text()
        } else if !state.is_short_of_space() {
            None
        } else if state.supply_failed.get() {
            self.shared.supply_fault.text()
        } else {
            self.shared.checkpoint_fault.text()
        }
    }

    /// Records how an attempt to write a checkpoint has ended, so that `fault` can report the
    /// error.
    pub fn note_checkpoint_attempt(&self, error: Option<&std::io::Error>) {
        self.shared.checkpoint_fault.note(error);
    }

    /// While `admits_write` is false, the directory whose disk is full, and what does not fit.
    #[must_use]
    pub fn shortage(&self) -> (PathBuf, &'static str) {
        let (state, wal) = (self.shared.state.borrow(), &*self.shared.directory);
        let (directory, cause) = if state.reservation.is_short() {
            (state.config.checkpoint_directory(wal), "no space for the next checkpoint")
        } else if state.supply_failed.get() {
            (wal, "no space for a WAL segment")
        } else {
            (wal, "too many WAL segments wait for a checkpoint")
        };
        (directory.to_path_buf(), cause)
    }

    /// The directory of the segments.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.shared.directory
    }

    /// Whether an entry of `bytes` may need a segment of its own.
    #[must_use]
    pub fn is_large(&self, bytes: usize) -> bool {
        self.shared.state.borrow().is_large(bytes)
    }

    /// Whether the disk has space for large entries of `bytes` in all, after the pending appends.
    #[must_use]
    pub fn has_ample_space(&self, bytes: usize) -> bool {
        self.shared.state.borrow().has_ample_space(bytes)
    }

    /// Whether the disk has space for a segment that holds an entry of `bytes`.
    #[must_use]
    pub fn can_hold(&self, bytes: usize) -> bool {
        let can_hold = self.shared.state.borrow().can_hold(bytes);
        if !can_hold {
            // The answer rests on a sample of the free space. Have a new sample taken for the next
            // attempt.
            self.shared.wakeups.maintenance.notify();
        }
        can_hold
    }

    /// Whether a proposal of `bytes`, queued after `ahead` bytes of other proposals, fits in the
    /// segments that exist now with `margin` bytes left over. The owner is notified of changes.
    #[must_use]
    pub fn has_capacity(&self, ahead: usize, bytes: usize, margin: u64) -> bool {
        let state = self.shared.state.borrow();
        let requested = state.large_segment_bytes.get();
        let has_capacity = state.has_capacity(ahead, bytes, margin);
        if state.large_segment_bytes.get() != requested {
            self.shared.wakeups.maintenance.notify();
        }
        has_capacity
    }

    /// Sets the expected WAL bytes between two checkpoints, which determine the size of new
    /// segments.
    pub fn set_checkpoint_interval(&self, bytes: u64) {
        self.shared.state.borrow_mut().interval_bytes = bytes;
    }

    /// Reserves disk space for a checkpoint of at most `bytes`, in the background. While that
    /// fails, `admits_write` is false. Cheap enough to call for every batch.
    pub fn reserve_checkpoint_space(&self, bytes: u64) {
        if self.shared.state.borrow().config.mode != Mode::Memory {
            self.shared.reserver.set_checkpoint_bytes(bytes);
        }
    }

    /// Sets by how many bytes the tombstones of deletes may enlarge the checkpoint. That space is
    /// kept free, but not preallocated.
    pub fn set_tombstone_bytes(&self, bytes: u64) {
        self.shared.state.borrow().reservation.tombstone_bytes.set(bytes);
    }

    /// By how much the size given to `reserve_checkpoint_space` can grow before the disk is full.
    #[must_use]
    pub fn growth_left_bytes(&self) -> u64 {
        self.shared.state.borrow().reservation.growth_left_bytes()
    }

    /// Lends the reserved space to a new checkpoint until `return_reserve`. Returns the
    /// preallocated file to write it into, if there is one.
    pub async fn take_reserve(&self) -> Option<PathBuf> {
        self.shared.reserver.take_reserve().await
    }

    /// Sets the size of the newest checkpoint's file.
    pub fn set_newest_checkpoint_bytes(&self, bytes: u64) {
        self.shared.state.borrow().reservation.set_newest(bytes);
    }

    /// Takes space from the checkpoint reserve for a new segment, if an entry of `bytes` fits
    /// nowhere else. Returns whether the reserve has given up the space. Must not be called while a
    /// checkpoint is using the reserve.
    pub async fn borrow_segment(&self, bytes: usize) -> bool {
        let Some(space) = self.shared.state.borrow().space_to_borrow(bytes) else { return false };
        self.shared.reserver.lend_to_segment(space).await
    }

    /// Bytes that are preallocated for the next checkpoint. Waits for an allocation in flight.
    pub async fn reserved_bytes(&self) -> u64 {
        self.shared.reserver.preallocated_bytes().await
    }

    /// Ends `take_reserve`, whether the checkpoint succeeded or not. `previous` is the path and
    /// size of an obsolete checkpoint that is writable and not sparse. Its file becomes the next
    /// reserve, so its space is never exposed to other users of the disk.
    pub async fn return_reserve(&self, previous: Option<(&Path, u64)>) {
        self.shared.reserver.return_reserve(previous).await;
    }

    /// Deletes a segment or checkpoint gradually, so that freeing its blocks does not stall WAL
    /// writes. Leaves the file in place if that is not possible or the disk is nearly full.
    pub async fn dispose(&self, path: &Path) {
        self.shared.disposal.dispose(path).await;
    }

    /// Declares the entries below `index` obsolete. Segments with only such entries are recycled,
    /// unless slow followers or a backup may need them, or no durable checkpoint covers them.
    pub fn release_before(&self, index: RaftIndex) {
        let mut state = self.shared.state.borrow_mut();
        state.released = state.released.max(index.0);
        drop(state);
        self.shared.wakeups.maintenance.notify();
    }

    /// Sets whether the deletion of released segments is postponed. They may be reused either way.
    pub fn set_keeps_released(&self, keeps: bool) {
        self.shared.keeps_released.set(keeps);
        self.shared.wakeups.maintenance.notify();
    }

    /// The number of oldest segments whose entries are all covered by the newest checkpoint.
    #[cfg(test)]
    pub fn covered_segments(&self) -> usize {
        let state = self.shared.state.borrow();
        let newest = state.checkpoint_durable;
        state.sealed.iter().take_while(|segment| newest > 0 && segment.max_index <= newest).count()
    }

    /// Sets whether entries below a checkpoint are retained for followers. A sole voter has none.
    pub fn set_has_followers(&self, has_followers: bool) {
        self.shared.state.borrow_mut().has_followers = has_followers;
    }

    /// Retains the entries from `index` on for a backup, even if a checkpoint covers them, within
    /// the size limits for backups. `None` ends the retention.
    pub fn retain_for_backup(&self, index: Option<RaftIndex>) {
        if std::mem::replace(&mut self.shared.state.borrow_mut().backup_from, index) != index {
            self.shared.wakeups.maintenance.notify();
        }
    }

    /// The highest revision that may be issued without another `reserve_revisions`.
    #[must_use]
    pub fn revision_ceiling(&self) -> Revision {
        self.shared.state.borrow().revision_ceiling.durable()
    }

    /// Raises the revision ceiling to at least `up_to`, in whole blocks. Durable on return.
    ///
    /// # Errors
    /// The failure that stopped the WAL.
    pub async fn reserve_revisions(&self, up_to: Revision) -> Result<(), Failure> {
        let Some(ceiling) = self.shared.state.borrow_mut().revision_ceiling.request(up_to) else {
            return Ok(());
        };
        self.write_manifest().await?;
        self.shared.state.borrow_mut().revision_ceiling.confirm(ceiling);
        Ok(())
    }

    /// Clears the manifest's `shortened` flag and its doubt. Call it once the revision fence, which
    /// jumps the revision ahead after a loss, is committed. Durable on return.
    ///
    /// # Errors
    /// The failure that stopped the WAL.
    pub async fn record_fence(&self) -> Result<(), Failure> {
        self.shared.state.borrow_mut().shortened = false;
        self.shared.state.borrow_mut().doubt = None;
        self.write_manifest().await
    }

    /// Writes the current watermark to the manifest. Call this before deleting data that a record
    /// supersedes: if a record above the stored watermark is corrupted, recovery takes it for a
    /// torn tail and drops it.
    ///
    /// # Errors
    /// The failure that stopped the WAL.
    pub async fn persist_watermark(&self) -> Result<(), Failure> {
        self.write_manifest().await
    }

    /// Has the maintenance task write a manifest of the current state, and waits for it.
    async fn write_manifest(&self) -> Result<(), Failure> {
        let request = self.shared.manifests_requested.get() + 1;
        self.shared.manifests_requested.set(request);
        self.shared.wakeups.maintenance.notify();
        std::future::poll_fn(|context| {
            if self.shared.manifests_written.get() >= request {
                return Poll::Ready(Ok(()));
            }
            if let Some(failure) = self.failure() {
                return Poll::Ready(Err(failure));
            }
            self.shared.wakeups.register_waiter(context);
            Poll::Pending
        })
        .await
    }

    /// Whether the WAL uses direct I/O. That holds for all of its segments or for none (W8).
    #[must_use]
    pub fn is_direct(&self) -> bool {
        let state = self.shared.state.borrow();
        let open = state.sealed.iter().chain(&state.active).chain(&state.next);
        let direct = state.constants.direct;
        for segment in open {
            assert_eq!(
                segment.file.is_direct(),
                direct,
                "W8: direct and buffered I/O are never mixed"
            );
        }
        direct
    }

    /// The current values for metrics and status.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        self.shared.state.borrow().gauges()
    }

    /// Whether so many segments are in use that a checkpoint is due to release some.
    #[must_use]
    pub fn has_many_segments(&self) -> bool {
        self.shared.state.borrow().segment_pressure() >= SegmentPressure::CheckpointDue
    }

    /// Whether a checkpoint is due because the disk is short of space or soon will be.
    #[must_use]
    pub fn needs_checkpoint_for_space(&self) -> bool {
        self.shared.state.borrow().needs_checkpoint_for_space()
    }

    /// The WAL position in bytes, which never decreases.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.shared.state.borrow().position()
    }

    /// Takes the latencies of the writes completed since the last call, each from submission until
    /// it was as durable as the mode requires. At most `WAL_WRITE_TIMES_MAX` are kept.
    #[must_use]
    pub fn take_write_times(&self) -> Vec<Duration> {
        std::mem::take(&mut self.shared.state.borrow_mut().write_times)
    }

    /// Whether writes are refused until a checkpoint completes, or soon will be.
    #[must_use]
    pub fn needs_checkpoint_urgently(&self) -> bool {
        self.shared.state.borrow().needs_checkpoint_urgently()
    }

    /// Whether to checkpoint before the first append. Every unclean restart uses up a segment, and
    /// the next one might find the segment list or the disk full.
    #[must_use]
    pub fn needs_checkpoint_at_startup(&self) -> bool {
        self.shared.state.borrow().needs_checkpoint_at_startup()
    }

    /// Whether the manifest's segment list is full, apart from the slots kept for recovery. No
    /// further segment is prepared until a checkpoint releases some.
    #[must_use]
    pub fn is_segment_list_full(&self) -> bool {
        self.shared.state.borrow().segment_pressure() == SegmentPressure::Full
    }

    /// WAL bytes written after the newest checkpoint's index: what a restart would replay.
    #[must_use]
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.shared.state.borrow().bytes_since_checkpoint()
    }

    /// Writes pending appends, flushes, sets the clean-shutdown flag and closes the files. No
    /// append may follow. Appends that wait for a segment on a full disk are dropped; they were
    /// never acknowledged.
    ///
    /// # Errors
    /// The failure that stopped the WAL. The clean-shutdown flag is then not set.
    pub async fn close(&self) -> Result<(), Failure> {
        let shared = &self.shared;
        std::future::poll_fn(|context| shared.poll_drained(context)).await;
        // Drop the appends that still wait for a segment. Otherwise they would be written during
        // the shutdown if space became free now.
        shared.state.borrow_mut().drop_pending();
        if shared.state.borrow().config.mode == Mode::NoFsync {
            flush_now(shared).await;
        }
        shared.state.borrow_mut().stopping = true;
        shared.abort_file_tasks();
        shared.completion_notify.notify();
        shared.wakeups.maintenance.notify();
        shared.flush_notify.notify();
        shared.zeroing_notify.notify();
        let tasks = std::mem::take(&mut *self.tasks.borrow_mut());
        for task in tasks {
            task.await;
        }
        let result = maintenance::write_clean_shutdown(shared).await;
        shared.disposal.clear();
        shared.witnesses.take();
        let mut state = shared.state.borrow_mut();
        state.sealed.clear();
        (state.active, state.next) = (None, None);
        result
    }
}
