//! The face of an open log: append, wait, name a checkpoint, release, close.
//!
//! ```text
//! append ─► waiting ─► form ─► in flight (at most K) ─► completed ─► durable ─► acknowledged
//! ```
//!
//! No timers: a batch is formed at once while fewer than K are in flight (W3); otherwise entries
//! gather until one comes back.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use ringbolt_io::local::Notify;
use ringbolt_io::{Io, TaskHandle};

use crate::types::{RaftIndex, Revision};
use crate::wal::flush::{flush_now, run_flusher};
use crate::wal::group_commit::run_completions;
use crate::wal::open::{self, Opened, WalLock};
use crate::wal::pressure::SegmentPressure;
use crate::wal::recovery::context::LossPolicy;
use crate::wal::repair::ensure_manifest_file;
use crate::wal::shared::Shared;
use crate::wal::types::{
    Batch, Checkpoint, Failure, Gauges, Identity, Mode, OpenError, Recovered, RepairHints, Ticket,
    WalConfig,
};
use crate::wal::{create, files, maintenance};

/// An open log. Clones are handles to the same log; it stays on its shard.
#[derive(Clone)]
pub struct Wal {
    shared: Rc<Shared>,
    /// The tasks that `close` waits for.
    tasks: Rc<RefCell<Vec<TaskHandle>>>,
}

impl Wal {
    /// Makes a log in `directory`, which is made too, and opens it.
    ///
    /// # Errors
    /// `Exists` when there is one, `Corrupt` when segments lie there without a mark file, `Io`.
    pub async fn create(
        io: &Io,
        directory: &Path,
        identity: Identity,
        config: WalConfig,
    ) -> Result<(Wal, Recovered), OpenError> {
        create::create(io, directory, identity, &config).await?;
        Wal::open(io, directory, config).await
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
    ) -> Result<(Wal, Recovered), OpenError> {
        let lock = Wal::lock(io, directory).await?;
        Wal::open_locked(io, directory, config, lock).await
    }

    /// Locks the log in `directory`: from then on nobody else changes what lies there.
    ///
    /// # Errors
    /// `Missing`, `Busy`, `Io`.
    pub async fn lock(io: &Io, directory: &Path) -> Result<WalLock, OpenError> {
        open::lock_wal(io, directory).await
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
    ) -> Result<(Wal, Recovered), OpenError> {
        let opened = open::open(io, directory, config, lock, LossPolicy::Refuse).await?;
        Ok(Wal::start(io, directory, opened))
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
        hints: &RepairHints<'_>,
    ) -> Result<(Wal, Recovered), OpenError> {
        ensure_manifest_file(io, directory, &config, hints).await.map_err(into_unrecoverable)?;
        let lock = open::lock_wal(io, directory).await?;
        let opened = open::open(io, directory, config, lock, LossPolicy::Accept(hints)).await;
        Ok(Wal::start(io, directory, opened.map_err(into_unrecoverable)?))
    }

    /// Whether `directory` holds a log.
    ///
    /// # Errors
    /// `Io`.
    pub async fn exists(io: &Io, directory: &Path) -> Result<bool, OpenError> {
        files::exists(io, directory).await
    }

    /// The mode in which the log in `directory` was last opened. Nothing is changed or locked.
    ///
    /// # Errors
    /// `Corrupt`, `Version`, `Io`.
    pub async fn last_mode(io: &Io, directory: &Path) -> Result<Mode, OpenError> {
        open::last_mode(io, directory).await
    }

    fn start(io: &Io, directory: &Path, opened: Opened) -> (Wal, Recovered) {
        let Opened { state, manifest_file, recovered } = opened;
        let mode = state.config.mode;
        let shared = Rc::new(Shared::new(io, directory, state, manifest_file));
        let mut tasks = vec![io.spawn("wal maintenance", maintenance::run(shared.clone()))];
        if mode != Mode::Memory {
            tasks.push(io.spawn("wal writes", run_completions(shared.clone())));
        }
        if mode == Mode::NoFsync {
            tasks.push(io.spawn("wal flush", run_flusher(shared.clone())));
        }
        (Wal { shared, tasks: Rc::new(RefCell::new(tasks)) }, recovered)
    }

    /// Appends. Submitted at once while fewer than K batches are in flight. Dropping the ticket
    /// forgets the answer, never the act. After a failure the ticket is never acknowledged.
    pub fn append(&self, batch: Batch) -> Ticket {
        tracing::trace!(target: "path", "Wal::append");
        let ticket = self.shared.state.borrow_mut().append(batch);
        self.shared.submit();
        ticket
    }

    /// Names a checkpoint whose file is durable. Its ticket is acknowledged once the record is
    /// flushed, in every mode: only then are older checkpoint files stale.
    pub fn append_checkpoint(&self, checkpoint: Checkpoint) -> Ticket {
        let ticket = self.shared.state.borrow_mut().append_checkpoint(checkpoint);
        self.shared.submit();
        ticket
    }

    /// The last ticket that is acknowledged; all before it are too.
    #[must_use]
    pub fn durable(&self) -> Ticket {
        self.shared.state.borrow().acknowledged
    }

    /// Rings `bell` whenever `durable`, `failure` or `accepts` may have changed.
    pub fn set_notify(&self, notify: Rc<Notify>) {
        self.shared.wakeups.set_owner(notify);
    }

    /// Waits for durability of `ticket`.
    ///
    /// # Errors
    /// The failure that stopped the log.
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

    /// Why the log stopped, once it has (W7).
    #[must_use]
    pub fn failure(&self) -> Option<Failure> {
        self.shared.state.borrow().failure.clone()
    }

    /// Whether an ordinary write of `bytes` may be proposed. False is etcd's NOSPACE: only what
    /// gives space back (compact, delete, revoke) and consensus may still append. It becomes true
    /// by itself when space returns.
    #[must_use]
    pub fn admits_write(&self, bytes: usize) -> bool {
        self.shared.state.borrow().admits_write(bytes)
    }

    /// Whether a proposal of `bytes` finds its place in the log now, behind `ahead` bytes of
    /// others, and leaves `kept` bytes of it. The owner is told when that changes.
    #[must_use]
    pub fn has_capacity(&self, ahead: usize, bytes: usize, kept: u64) -> bool {
        self.shared.state.borrow().has_capacity(ahead, bytes, kept)
    }

    /// Keeps space for a checkpoint of at most `bytes`: while the disk has none, `accepts` is
    /// false. Cheap.
    pub fn reserve_checkpoint_space(&self, bytes: u64) {
        if self.shared.state.borrow().config.mode != Mode::Memory {
            self.shared.reserver.set_checkpoint_bytes(bytes);
        }
    }

    /// Gives the space that is kept to a checkpoint that begins now: the file to write it in, if
    /// there is one. `return_reserve` ends that.
    pub async fn take_reserve(&self) -> Option<PathBuf> {
        self.shared.reserver.take_reserve().await
    }

    /// Bytes that are set aside for it, and that nobody else can take.
    pub async fn reserved_bytes(&self) -> u64 {
        self.shared.reserver.preallocated_bytes().await
    }

    /// The checkpoint is there, or it was given up: space is kept for the next. `before` is a
    /// checkpoint file, and its size, that this log's owner wrote since open and needs no more:
    /// its space is kept without going back to the disk.
    pub async fn return_reserve(&self, previous: Option<(&Path, u64)>) {
        self.shared.reserver.return_reserve(previous).await;
    }

    /// Removes a segment or a checkpoint so that no write waits long for its space to go back.
    /// Where that cannot be done, or the disk is nearly full, the file stays.
    pub async fn dispose(&self, path: &Path) {
        self.shared.disposal.dispose(path).await;
    }

    /// Entries below `index` are not needed any more. Segments that hold nothing else are recycled,
    /// but for the reserve of slow followers, and never past the newest durable checkpoint.
    pub fn release_before(&self, index: RaftIndex) {
        let mut state = self.shared.state.borrow_mut();
        state.released = state.released.max(index.0);
        drop(state);
        self.shared.wakeups.maintenance.notify();
    }

    /// The oldest segments, with nothing but what the newest checkpoint covers.
    #[cfg(test)]
    pub fn covered_segments(&self) -> usize {
        let state = self.shared.state.borrow();
        let newest = state.checkpoint_durable;
        state.sealed.iter().take_while(|segment| newest > 0 && segment.max_index <= newest).count()
    }

    /// Whether there is anybody for whom entries below a checkpoint are kept: not for a sole voter.
    pub fn set_has_followers(&self, has_followers: bool) {
        self.shared.state.borrow_mut().has_followers = has_followers;
    }

    /// The revision ceiling: none above it may be given out yet.
    #[must_use]
    pub fn revision_ceiling(&self) -> Revision {
        self.shared.state.borrow().revision_ceiling.durable()
    }

    /// Raises the ceiling to at least `up_to`, by whole blocks. Durable when it returns.
    ///
    /// # Errors
    /// The failure that stopped the log.
    pub async fn reserve_revisions(&self, up_to: Revision) -> Result<(), Failure> {
        let Some(ceiling) = self.shared.state.borrow_mut().revision_ceiling.request(up_to) else {
            return Ok(());
        };
        self.write_manifest().await?;
        self.shared.state.borrow_mut().revision_ceiling.confirm(ceiling);
        Ok(())
    }

    /// The fence that follows lost history is committed. Durable when it returns.
    ///
    /// # Errors
    /// The failure that stopped the log.
    pub async fn record_fence(&self) -> Result<(), Failure> {
        self.shared.state.borrow_mut().shortened = false;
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
        let wanted = self.shared.manifests_requested.get() + 1;
        self.shared.manifests_requested.set(wanted);
        self.shared.wakeups.maintenance.notify();
        std::future::poll_fn(|context| {
            if self.shared.manifests_written.get() >= wanted {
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

    /// Whether the files of the log are read and written past the page cache: all or none (W8).
    #[must_use]
    pub fn is_direct(&self) -> bool {
        let state = self.shared.state.borrow();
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
        self.shared.state.borrow().gauges()
    }

    /// Whether so many segments are in use that a checkpoint must let go of some.
    #[must_use]
    pub fn has_many_segments(&self) -> bool {
        self.shared.state.borrow().segment_pressure() >= SegmentPressure::CheckpointDue
    }

    /// How long each write took that came back since the last question: from when the disk was
    /// given it until it was as durable as the mode says.
    #[must_use]
    pub fn take_write_times(&self) -> Vec<Duration> {
        std::mem::take(&mut self.shared.state.borrow_mut().write_times)
    }

    /// Whether a checkpoint is in a hurry: writes are refused until it is there, or soon.
    #[must_use]
    pub fn needs_checkpoint_urgently(&self) -> bool {
        self.shared.state.borrow().needs_checkpoint_urgently()
    }

    /// Whether a checkpoint should come before anything is appended: another life as short as those
    /// before may find no segment, or no space for one.
    #[must_use]
    pub fn needs_checkpoint_at_startup(&self) -> bool {
        self.shared.state.borrow().needs_checkpoint_at_startup()
    }

    /// Whether only what frees space may go on: one more life without a checkpoint is one too many.
    #[must_use]
    pub fn is_segment_list_full(&self) -> bool {
        self.shared.state.borrow().segment_pressure() == SegmentPressure::Full
    }

    /// Log space taken since the newest checkpoint, in bytes.
    #[must_use]
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.shared.state.borrow().bytes_since_checkpoint()
    }

    /// Writes out what waits, flushes, marks the log clean and lets go of its files. Nothing may
    /// be appended afterwards. What waits for a segment on a full disk is dropped: it was never
    /// acknowledged.
    ///
    /// # Errors
    /// The failure that stopped the log; it is then not clean.
    pub async fn close(&self) -> Result<(), Failure> {
        let shared = &self.shared;
        std::future::poll_fn(|context| shared.poll_drained(context)).await;
        // Space that returns now must not bring it into a log that is about to be clean.
        shared.state.borrow_mut().drop_pending();
        if shared.state.borrow().config.mode == Mode::NoFsync {
            flush_now(shared).await;
        }
        shared.state.borrow_mut().stopping = true;
        shared.zeroing.abort();
        shared.reserver.abort();
        shared.disposal.abort();
        for notify in [&shared.completion_notify, &shared.wakeups.maintenance, &shared.flush_notify]
        {
            notify.notify();
        }
        let tasks = std::mem::take(&mut *self.tasks.borrow_mut());
        for task in tasks {
            task.await;
        }
        let result = maintenance::write_clean_shutdown(shared).await;
        shared.disposal.clear();
        let mut state = shared.state.borrow_mut();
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
