//! The face of an open log: append, wait, name a checkpoint, release, close.
//!
//! ```text
//! append ─► waiting ─► form ─► in flight (at most K) ─► completed ─► durable ─► acknowledged
//! ```
//!
//! No timers: a batch is formed at once while fewer than K are in flight (W3); otherwise entries
//! gather until one comes back.

use ringbolt_io::planted::{self, Planted};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ringbolt_io::local::Notify;
use ringbolt_io::{Durability, File, Io, TaskHandle, error_text};

use crate::limits::{REVISIONS_RESERVED_BLOCK, WAL_WRITE_TIMES_MAX};
use crate::types::{RaftIndex, Revision};
use crate::wal::create;
use crate::wal::maintenance;
use crate::wal::manifest::ManifestFile;
use crate::wal::recover::{self, RepairHints, WalLock};
use crate::wal::state::{EncodedBatch, InFlight, WalState};
use crate::wal::types::{
    Batch, Checkpoint, Failure, Gauges, Identity, Mode, OpenError, Recovered, Ticket, WalConfig,
};

/// An open log. Clones are handles to the same log; it stays on its shard.
#[derive(Clone)]
pub struct Writer {
    inner: Rc<Inner>,
}

pub(super) struct Inner {
    pub io: Io,
    pub directory: PathBuf,
    /// Holds the checkpoints and their reserve; may equal `directory`.
    pub checkpoint_directory: PathBuf,
    pub state: RefCell<WalState>,
    pub manifest_file: RefCell<Option<ManifestFile>>,
    pub manifests_requested: Cell<u64>,
    pub manifests_written: Cell<u64>,
    /// The keeper waits for the moment of an idle mark: nobody needs to tell it that one is due.
    pub idle_timer_armed: Cell<bool>,
    pub zeroing: SingletonTask,
    pub reserving: SingletonTask,
    pub disposing: SingletonTask,
    /// Files without a name whose space has yet to go back; the first is being cut. Each comes
    /// with the directory it was in.
    pub disposed: RefCell<VecDeque<(File, PathBuf)>>,
    tasks: RefCell<Vec<TaskHandle>>,
    /// Rung when a write was submitted.
    completion_notify: Notify,
    /// Rung when the keeper may have something to do.
    pub maintenance_notify: Notify,
    /// Rung when the flusher may have something to do.
    pub flush_notify: Notify,
    /// The owner's bell.
    owner_notify: RefCell<Option<Rc<Notify>>>,
    waiters: RefCell<Vec<Waker>>,
}

/// A task of which at most one runs at a time.
#[derive(Default)]
pub(super) struct SingletonTask(RefCell<Option<TaskHandle>>);

impl SingletonTask {
    /// Starts `work`, unless the last one still runs.
    pub fn start(&self, io: &Io, name: &'static str, work: impl Future<Output = ()> + 'static) {
        if self.0.borrow().as_ref().is_none_or(TaskHandle::is_finished) {
            self.0.replace(Some(io.spawn(name, work)));
        }
    }

    /// Ends the one that runs, if any does.
    pub fn abort(&self) {
        if let Some(task) = self.0.take() {
            task.abort();
        }
    }
}

impl Writer {
    /// Makes a log in `directory`, which is made too, and opens it.
    ///
    /// # Errors
    /// `Exists` when there is one, `Corrupt` when segments lie there without a mark file, `Io`.
    pub async fn create(
        io: &Io,
        directory: &Path,
        identity: Identity,
        config: WalConfig,
    ) -> Result<(Writer, Recovered), OpenError> {
        create::create(io, directory, identity, &config).await?;
        Writer::open(io, directory, config).await
    }

    /// Opens the log in `directory` and recovers what it holds (W6). When it returns, all of that
    /// is durable and nobody else writes the log.
    ///
    /// # Errors
    /// `Missing`, `Busy`, `Corrupt`, `Version`, `Mode`, `Io`: the log is as it was.
    pub async fn open(
        io: &Io,
        directory: &Path,
        config: WalConfig,
    ) -> Result<(Writer, Recovered), OpenError> {
        let lock = Writer::lock(io, directory).await?;
        Writer::open_locked(io, directory, config, lock).await
    }

    /// Locks the log in `directory`: from then on nobody else changes what lies there.
    ///
    /// # Errors
    /// `Missing`, `Busy`, `Io`.
    pub async fn lock(io: &Io, directory: &Path) -> Result<WalLock, OpenError> {
        recover::lock_wal(io, directory).await
    }

    /// As `open`, of a log that was claimed.
    ///
    /// # Errors
    /// As `open`.
    pub async fn open_locked(
        io: &Io,
        directory: &Path,
        config: WalConfig,
        lock: WalLock,
    ) -> Result<(Writer, Recovered), OpenError> {
        let opened =
            recover::open(io, directory, config, lock, recover::LossPolicy::Refuse).await?;
        Ok((Writer::start(io, directory, opened.state, opened.manifest_file), opened.recovered))
    }

    /// Opens a log whose acknowledged records are damaged and gives up the entries from the first
    /// damaged one on: `ringbolt recover --accept-loss`. Damage to what the newest checkpoint
    /// covers costs none. A mark file that is gone, or has no whole slot, is made anew from the
    /// segments. The log says so (`Recovered::shortened`) until `fenced` is called.
    ///
    /// # Errors
    /// As `open`; in place of `Corrupt` `Unrecoverable`, where there is neither a mark nor any batch
    /// that names its member, or none that goes on from a checkpoint that is there.
    pub async fn accept_loss(
        io: &Io,
        directory: &Path,
        config: WalConfig,
        known: &RepairHints<'_>,
    ) -> Result<(Writer, Recovered), OpenError> {
        recover::ensure_manifest_file(io, directory, &config, known)
            .await
            .map_err(into_unrecoverable)?;
        let lock = recover::lock_wal(io, directory).await?;
        match recover::open(io, directory, config, lock, recover::LossPolicy::Accept(known)).await {
            Ok(opened) => Ok((
                Writer::start(io, directory, opened.state, opened.manifest_file),
                opened.recovered,
            )),
            Err(error) => Err(into_unrecoverable(error)),
        }
    }

    /// Whether `directory` holds a log.
    ///
    /// # Errors
    /// `Io`.
    pub async fn exists(io: &Io, directory: &Path) -> Result<bool, OpenError> {
        recover::exists(io, directory).await
    }

    /// The mode in which the log in `directory` was last opened. Nothing is changed or locked.
    ///
    /// # Errors
    /// `Corrupt`, `Version`, `Io`.
    pub async fn last_mode(io: &Io, directory: &Path) -> Result<Mode, OpenError> {
        recover::last_mode(io, directory).await
    }

    fn start(io: &Io, directory: &Path, state: WalState, manifest_file: ManifestFile) -> Writer {
        let mode = state.config.mode;
        let inner = Rc::new(Inner {
            io: io.clone(),
            directory: directory.to_path_buf(),
            checkpoint_directory: state.config.checkpoint_directory(directory).to_path_buf(),
            state: RefCell::new(state),
            manifest_file: RefCell::new(Some(manifest_file)),
            manifests_requested: Cell::new(0),
            manifests_written: Cell::new(0),
            idle_timer_armed: Cell::new(false),
            zeroing: SingletonTask::default(),
            reserving: SingletonTask::default(),
            disposing: SingletonTask::default(),
            disposed: RefCell::default(),
            tasks: RefCell::default(),
            completion_notify: Notify::default(),
            maintenance_notify: Notify::default(),
            flush_notify: Notify::default(),
            owner_notify: RefCell::new(None),
            waiters: RefCell::default(),
        });
        let mut tasks = vec![io.spawn("wal keeper", maintenance::run(inner.clone()))];
        if mode != Mode::Memory {
            tasks.push(io.spawn("wal writes", run_completions(inner.clone())));
        }
        if mode == Mode::NoFsync {
            tasks.push(io.spawn("wal flush", maintenance::run_flusher(inner.clone())));
        }
        *inner.tasks.borrow_mut() = tasks;
        Writer { inner }
    }

    /// Appends. Submitted at once while fewer than K batches are in flight. Dropping the ticket
    /// forgets the answer, never the act. After a failure the ticket is never acknowledged.
    pub fn append(&self, batch: Batch) -> Ticket {
        tracing::trace!(target: "path", "Writer::append");
        let ticket = self.inner.state.borrow_mut().append(batch);
        self.inner.submit();
        ticket
    }

    /// Names a checkpoint whose file is durable. Its ticket is acknowledged once the record is
    /// flushed, in every mode: only then are older checkpoint files stale.
    pub fn append_checkpoint(&self, checkpoint: Checkpoint) -> Ticket {
        let ticket = self.inner.state.borrow_mut().append_checkpoint(checkpoint);
        self.inner.submit();
        ticket
    }

    /// The last ticket that is acknowledged; all before it are too.
    #[must_use]
    pub fn durable(&self) -> Ticket {
        self.inner.state.borrow().acknowledged
    }

    /// Rings `bell` whenever `durable`, `failure` or `accepts` may have changed.
    pub fn set_notify(&self, notify: Rc<Notify>) {
        *self.inner.owner_notify.borrow_mut() = Some(notify);
    }

    /// Waits for durability of `ticket`.
    ///
    /// # Errors
    /// The failure that stopped the log.
    pub async fn wait_durable(&self, ticket: Ticket) -> Result<(), Failure> {
        std::future::poll_fn(|context| {
            let state = self.inner.state.borrow();
            if state.acknowledged >= ticket {
                return Poll::Ready(Ok(()));
            }
            if let Some(failure) = &state.failure {
                return Poll::Ready(Err(failure.clone()));
            }
            self.inner.register_waiter(context);
            Poll::Pending
        })
        .await
    }

    /// Why the log stopped, once it has (W7).
    #[must_use]
    pub fn failure(&self) -> Option<Failure> {
        self.inner.state.borrow().failure.clone()
    }

    /// Whether an ordinary write of `bytes` may be proposed. False is etcd's NOSPACE: only what
    /// gives space back (compact, delete, revoke) and consensus may still append. It becomes true
    /// by itself when space returns.
    #[must_use]
    pub fn admits_write(&self, bytes: usize) -> bool {
        self.inner.state.borrow().admits_write(bytes)
    }

    /// Whether a proposal of `bytes` finds its place in the log now, behind `ahead` bytes of
    /// others, and leaves `kept` bytes of it. The owner is told when that changes.
    #[must_use]
    pub fn has_capacity(&self, ahead: usize, bytes: usize, kept: u64) -> bool {
        self.inner.state.borrow().has_capacity(ahead, bytes, kept)
    }

    /// Keeps space for a checkpoint of at most `bytes`: while the disk has none, `accepts` is
    /// false. Cheap.
    pub fn reserve_checkpoint_space(&self, bytes: u64) {
        self.inner.reserve_checkpoint_space(bytes);
    }

    /// Gives the space that is kept to a checkpoint that begins now: the file to write it in, if
    /// there is one. `return_reserve` ends that.
    pub async fn take_reserve(&self) -> Option<PathBuf> {
        self.inner.take_reserve().await
    }

    /// Bytes that are set aside for it, and that nobody else can take.
    pub async fn reserved_bytes(&self) -> u64 {
        self.inner.reserved_bytes().await
    }

    /// The checkpoint is there, or it was given up: space is kept for the next. `before` is a
    /// checkpoint file, and its size, that this log's owner wrote since open and needs no more:
    /// its space is kept without going back to the disk.
    pub async fn return_reserve(&self, previous: Option<(&Path, u64)>) {
        self.inner.return_reserve(previous).await;
    }

    /// Removes a segment or a checkpoint so that no write waits long for its space to go back.
    /// Where that cannot be done, or the disk is nearly full, the file stays.
    pub async fn dispose(&self, path: &Path) {
        self.inner.dispose(path).await;
    }

    /// Entries below `index` are not needed any more. Segments that hold nothing else are recycled,
    /// but for the reserve of slow followers, and never past the newest durable checkpoint.
    pub fn release_before(&self, index: RaftIndex) {
        let mut state = self.inner.state.borrow_mut();
        state.released = state.released.max(index.0);
        drop(state);
        self.inner.maintenance_notify.notify();
    }

    /// The oldest segments, with nothing but what the newest checkpoint covers.
    #[cfg(test)]
    pub fn covered_segments(&self) -> usize {
        let state = self.inner.state.borrow();
        let newest = state.checkpoint_durable;
        state.sealed.iter().take_while(|segment| newest > 0 && segment.max_index <= newest).count()
    }

    /// Whether there is anybody for whom entries below a checkpoint are kept: not for a sole voter.
    pub fn set_has_followers(&self, has_followers: bool) {
        self.inner.state.borrow_mut().has_followers = has_followers;
    }

    /// The revision ceiling: none above it may be given out yet.
    #[must_use]
    pub fn revision_ceiling(&self) -> Revision {
        self.inner.state.borrow().revision_ceiling
    }

    /// Raises the ceiling to at least `up_to`, by whole blocks. Durable when it returns.
    ///
    /// # Errors
    /// The failure that stopped the log.
    pub async fn reserve_revisions(&self, up_to: Revision) -> Result<(), Failure> {
        let block = REVISIONS_RESERVED_BLOCK;
        let ceiling = {
            let mut state = self.inner.state.borrow_mut();
            if up_to <= state.revision_ceiling {
                return Ok(());
            }
            let rounded = Revision(up_to.0.saturating_add(block - 1) / block * block);
            state.revision_ceiling_next = state.revision_ceiling_next.max(rounded);
            state.revision_ceiling_next
        };
        self.write_manifest().await?;
        let mut state = self.inner.state.borrow_mut();
        state.revision_ceiling = state.revision_ceiling.max(ceiling);
        Ok(())
    }

    /// The fence that follows lost history is committed. Durable when it returns.
    ///
    /// # Errors
    /// The failure that stopped the log.
    pub async fn record_fence(&self) -> Result<(), Failure> {
        self.inner.state.borrow_mut().shortened = false;
        self.write_manifest().await
    }

    /// Writes down how much is durable. What a record replaced may go once this has returned, not
    /// before: a record that nothing vouches for is taken for a torn tail if it rots.
    ///
    /// # Errors
    /// The failure that stopped the log.
    pub async fn persist_watermark(&self) -> Result<(), Failure> {
        self.write_manifest().await
    }

    /// Writes a mark of this moment and waits for it.
    async fn write_manifest(&self) -> Result<(), Failure> {
        let wanted = self.inner.manifests_requested.get() + 1;
        self.inner.manifests_requested.set(wanted);
        self.inner.maintenance_notify.notify();
        std::future::poll_fn(|context| {
            if self.inner.manifests_written.get() >= wanted {
                return Poll::Ready(Ok(()));
            }
            if let Some(failure) = self.failure() {
                return Poll::Ready(Err(failure));
            }
            self.inner.register_waiter(context);
            Poll::Pending
        })
        .await
    }

    /// Whether the files of the log are read and written past the page cache: all or none (W8).
    #[must_use]
    pub fn is_direct(&self) -> bool {
        let state = self.inner.state.borrow();
        let open = state.sealed.iter().chain(&state.active).chain(&state.next);
        let direct = state.constants.direct;
        for segment in open {
            assert_eq!(segment.file.is_direct(), direct, "W8: never mixed");
        }
        direct
    }

    /// What an operator sees.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        self.inner.state.borrow().gauges()
    }

    /// Whether so many segments are in use that a checkpoint must let go of some.
    #[must_use]
    pub fn has_many_segments(&self) -> bool {
        self.inner.state.borrow().has_many_segments()
    }

    /// How long each write took that came back since the last question: from when the disk was
    /// given it until it was as durable as the mode says.
    #[must_use]
    pub fn take_write_times(&self) -> Vec<Duration> {
        std::mem::take(&mut self.inner.state.borrow_mut().write_times)
    }

    /// Whether a checkpoint is in a hurry: writes are refused until it is there, or soon.
    #[must_use]
    pub fn needs_checkpoint_urgently(&self) -> bool {
        let state = self.inner.state.borrow();
        state.has_many_segments() || state.is_short_of_space()
    }

    /// Whether a checkpoint should come before anything is appended: another life as short as those
    /// before may find no segment, or no space for one.
    #[must_use]
    pub fn needs_checkpoint_at_startup(&self) -> bool {
        let state = self.inner.state.borrow();
        state.list_is_nearly_full() || state.started_low_on_space
    }

    /// Whether only what frees space may go on: one more life without a checkpoint is one too many.
    #[must_use]
    pub fn is_segment_list_full(&self) -> bool {
        self.inner.state.borrow().list_is_full()
    }

    /// Log space taken since the newest checkpoint, in bytes.
    #[must_use]
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.inner.state.borrow().bytes_since_checkpoint()
    }

    /// Writes out what waits, flushes, marks the log clean and lets go of its files. Nothing may
    /// be appended afterwards. What waits for a segment on a full disk is dropped: it was never
    /// acknowledged.
    ///
    /// # Errors
    /// The failure that stopped the log; it is then not clean.
    pub async fn close(&self) -> Result<(), Failure> {
        let inner = &self.inner;
        std::future::poll_fn(|context| inner.poll_drained(context)).await;
        // Space that returns now must not bring it into a log that is about to be clean.
        inner.state.borrow_mut().drop_pending();
        if inner.state.borrow().config.mode == Mode::NoFsync {
            maintenance::flush_now(inner).await;
        }
        inner.state.borrow_mut().stopping = true;
        for task in [&inner.zeroing, &inner.reserving, &inner.disposing] {
            task.abort();
        }
        for notify in [&inner.completion_notify, &inner.maintenance_notify, &inner.flush_notify] {
            notify.notify();
        }
        let tasks = std::mem::take(&mut *inner.tasks.borrow_mut());
        for task in tasks {
            task.await;
        }
        let result = maintenance::write_clean_shutdown(inner).await;
        inner.disposed.borrow_mut().clear();
        let mut state = inner.state.borrow_mut();
        state.sealed.clear();
        (state.active, state.next) = (None, None);
        result
    }
}

/// What is corrupt where loss is accepted is nothing to go on from.
fn into_unrecoverable(error: OpenError) -> OpenError {
    match error {
        OpenError::Corrupt(corruption) => OpenError::Unrecoverable(corruption),
        error => error,
    }
}

impl Inner {
    /// Forms and submits batches while fewer than K are in flight (W3).
    pub fn submit(&self) {
        let mut submitted = false;
        let mut state = self.state.borrow_mut();
        assert!(!state.stopping, "nothing is appended to a closed log");
        while state.in_flight.len() < state.config.batches_in_flight_max {
            let (sealed, has_pending) = (state.sealed.len(), state.has_pending());
            let batch = state.next_batch();
            if state.sealed.len() != sealed || (batch.is_none() && has_pending) {
                self.maintenance_notify.notify();
            }
            let Some(EncodedBatch { file, path, buffer, offset, sequence }) = batch else { break };
            let durability = match state.config.mode {
                Mode::Safe if planted::is(Planted::AcknowledgedBeforeDurable) => Durability::System,
                Mode::Safe => Durability::Disk,
                Mode::NoFsync | Mode::Memory => Durability::System,
            };
            let started_at = self.io.now();
            let future = Box::pin(file.write_at(buffer, offset, durability));
            let write = InFlight { sequence, offset, path, started_at, future: Some(future) };
            state.in_flight.push_back(write);
            submitted = true;
        }
        let memory = state.config.mode == Mode::Memory;
        drop(state);
        if submitted {
            self.completion_notify.notify();
        }
        if memory {
            self.notify_waiters();
        }
    }

    /// Polls every write in flight; true when one came back.
    fn poll_in_flight(&self, context: &mut Context<'_>) -> bool {
        let mut state = self.state.borrow_mut();
        let mut in_flight = std::mem::take(&mut state.in_flight);
        let mut completed = false;
        for write in &mut in_flight {
            let Some(future) = &mut write.future else { continue };
            let Poll::Ready((result, buffer)) = future.as_mut().poll(context) else { continue };
            completed = true;
            match result {
                Ok(()) => {
                    write.future = None;
                    state.recycle_buffer(buffer);
                    if state.write_times.len() < WAL_WRITE_TIMES_MAX {
                        state.write_times.push(self.io.now().since(write.started_at));
                    }
                }
                Err(error) => {
                    // W7: it stays in flight for ever, so nothing behind it is acknowledged.
                    write.future = Some(Box::pin(std::future::pending()));
                    if state.failure.is_none() {
                        let (file, offset) = (write.path.clone(), Some(write.offset));
                        let (kind, text) = (error.kind(), error_text(&error));
                        state.failure = Some(Failure { file, offset, kind, text });
                    }
                }
            }
        }
        state.in_flight = in_flight;
        completed
    }

    fn poll_writes(&self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            let notified = self.completion_notify.poll_notified(context).is_ready();
            if self.poll_in_flight(context) {
                self.state.borrow_mut().advance_completed();
                if !self.state.borrow().stopping {
                    self.submit();
                }
                self.notify_waiters();
                self.flush_notify.notify();
                let state = self.state.borrow();
                let unpersisted = state.has_unpersisted_watermark() && !self.idle_timer_armed.get();
                if unpersisted || state.releasable_count() > 0 || state.failure.is_some() {
                    self.maintenance_notify.notify();
                }
                continue;
            }
            if self.state.borrow().stopping {
                return Poll::Ready(());
            }
            if !notified {
                return Poll::Pending;
            }
        }
    }

    fn poll_drained(&self, context: &mut Context<'_>) -> Poll<()> {
        let state = self.state.borrow();
        let idle =
            state.in_flight.is_empty() && (!state.has_pending() || state.is_short_of_space());
        if idle || state.failure.is_some() || state.stopping {
            return Poll::Ready(());
        }
        self.register_waiter(context);
        Poll::Pending
    }

    /// Stops the log (W7).
    pub fn fail(&self, file: &Path, error: &std::io::Error) {
        let mut state = self.state.borrow_mut();
        if state.failure.is_none() {
            let (kind, text) = (error.kind(), error_text(error));
            state.failure = Some(Failure { file: file.to_path_buf(), offset: None, kind, text });
        }
        drop(state);
        self.notify_waiters();
    }

    /// Wakes the caller when something changes.
    pub fn register_waiter(&self, context: &Context<'_>) {
        self.waiters.borrow_mut().push(context.waker().clone());
    }

    /// Tells everybody who waits that something changed.
    pub fn notify_waiters(&self) {
        let waiters = std::mem::take(&mut *self.waiters.borrow_mut());
        for waiter in waiters {
            waiter.wake();
        }
        let owner = self.owner_notify.borrow().clone();
        if let Some(notify) = owner {
            notify.notify();
        }
    }
}

/// Takes completions until the log is closed.
async fn run_completions(inner: Rc<Inner>) {
    std::future::poll_fn(|context| inner.poll_writes(context)).await;
}
