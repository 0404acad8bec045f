//! Decides when to write a checkpoint, and writes it while the replica keeps serving.
//!
//! Without checkpoints, the WAL would fill the disk, and every start would have to replay all of
//! it. A checkpoint is due when the cost of a replay, counted in WAL bytes, exceeds both the size
//! of the state and a minimum. It is also due when the WAL has too many segments, or the disk is
//! nearly full.
//!
//! ```text
//! a checkpoint is due
//!   ─► unless it is urgent, wait for a running compaction and for this member's turn
//!   ─► pause the compactor ─► stream the state to a file and sync it
//!   ─► append the checkpoint record to the WAL ─► persist the watermark
//!   ─► release the covered segments ─► let copies of the directory finish
//!   ─► make the previous checkpoint the next reserve
//! ```
//!
//! The file is written into reserved space, so a full disk does not prevent a checkpoint. A failed
//! checkpoint is retried later and does not stop the member. This module uses only the checkpoint
//! files and what is in [`Store`]. Checkpoints are loaded by `store::checkpoint_files`.
//!
//! Invariant CP1: only the holder of [`Exclusive`] records a checkpoint in the WAL. So the last
//! record always names the newest state, even if a snapshot from the leader arrives meanwhile.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringbolt_io::bulk::Throttle;
use ringbolt_io::local::Notify;
use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{Io, MonoTime, error_text};

use super::checkpoint_queue::Place;
use super::compactor::Compactor;
use super::disk::loan::Loan;
use super::stage::Observation;
use super::time_slice::{Fraction, Pace, TimeSlice};
use crate::checkpoint::{self, Header, Section, Written};
use crate::limits::{
    CHECKPOINT_CHECK_BYTES_MAX, CHECKPOINT_DELAY_DIVISOR, CHECKPOINT_EXPORT_BYTES,
    CHECKPOINT_EXPORTS_PER_SLICE_MAX, CHECKPOINT_IDLE_TIME, CHECKPOINT_LEAD_FACTOR,
    CHECKPOINT_NOTICE_DIVISOR, CHECKPOINT_OVERDUE_FACTOR, CHECKPOINT_PACED_BYTES_PER_S,
    CHECKPOINT_PACED_TIME_MAX, CHECKPOINT_RETRY, CHECKPOINT_ROUND_DIVISOR, CHECKPOINT_ROUNDS_MAX,
    CHECKPOINT_SMALL_LOG_BYTES_MIN, CHECKPOINT_SMALL_STATE_FACTOR, CHECKPOINT_YIELD_LEAD_FACTOR,
    PATCH_REPLAY_DIVISOR, REMOVAL_TIME_MAX, SPACE_POLL_INTERVAL, STARTUP_SPACE_POLL_INTERVAL,
    STARTUP_SPACE_WAIT_MAX, SUPERSEDED_FREE_BYTES_MIN, SUPERSEDED_POLL_INTERVAL,
    SUPERSEDED_TIME_BASE, SUPERSEDED_TIME_PER_MB, TXN_SCAN_KEY_WAL_BYTES,
};
use crate::mvcc::{ExportCursor, ExportForm};
use crate::peer::frame::CheckpointPhase;
use crate::space::is_usable;
use crate::state::State;
use crate::store::checkpoint_files::{header_of, planted_metadata_of_a_later_index, remove_stale};
use crate::store::config::{Mode, OpenError, ReplicaConfig};
use crate::types::RaftIndex;
use crate::wal::{self, Checkpoint, Failure, Identity, Ticket, Wal};

/// The checkpoint policy and writer of one keyspace. It writes one checkpoint at a time.
pub(super) struct Checkpointer {
    io: Io,
    directory: PathBuf,
    identity: Identity,
    mode: Mode,
    /// `ReplicaConfig::checkpoint_log_bytes_min`.
    wal_bytes_min: u64,
    /// The time allowed for a status to reach the peers, and for theirs to arrive.
    notice_time: Duration,

    phase: Cell<CheckpointPhase>,
    place: Cell<Place>,
    trigger: Notify,
    /// Set if a checkpoint is needed regardless of the WAL's size: to free space, to retry, or
    /// after a slow replay.
    forced: Cell<bool>,
    /// Set if the next checkpoint must be written even if nothing was applied since the last.
    is_outdated: Cell<bool>,
    /// Set while a checkpoint that `is_outdated` has asked for is being written.
    is_renewing: Cell<bool>,
    /// The checkpoints that `run_once` could not write.
    failures: Cell<u64>,
    /// Bytes appended since `on_append` last checked whether a checkpoint is due.
    unchecked_bytes: Cell<u64>,
    /// The extra cost of replaying the patches and expensive transactions in the WAL, as WAL bytes.
    extra_replay_bytes: Cell<u64>,
    /// The highest `replay_bytes_max` since the last checkpoint. A compaction that shrinks the
    /// state can make a checkpoint due, but not urgent: the WAL is no larger than it was before.
    replay_bytes_peak: Cell<u64>,
    /// Whether the checkpoint in progress may sleep between its time slices. False if it was
    /// requested explicitly, or a snapshot waits for its end.
    may_rest: Cell<bool>,
    /// Set if a snapshot or a defragmentation waits for the checkpoint in progress.
    is_awaited: Cell<bool>,
    /// When the member counts as idle, unless it appends again.
    idle_from: Cell<MonoTime>,
    /// The Raft index of the newest checkpoint.
    last_index: Cell<RaftIndex>,
    /// The Raft index of the checkpoint before the newest.
    previous_index: Cell<RaftIndex>,
    /// The lowest index that a connected follower still needs.
    retained_from: Cell<Option<RaftIndex>>,
    /// Set while a checkpoint is being written or received.
    is_busy: Cell<bool>,
    last_finished: Cell<MonoTime>,
    last_file: RefCell<Option<LastFile>>,
    superseded: RefCell<Option<Superseded>>,
    pub(super) loan: Loan,
}

/// The file of the newest checkpoint.
struct LastFile {
    path: PathBuf,
    bytes: u64,
    /// Whether this process wrote the file. If not, it may come from a copy, and so be sparse or
    /// read-only.
    is_own: bool,
}

/// The files that the newest checkpoint has replaced. They are kept for a while, in case a program
/// is copying the directory.
struct Superseded {
    /// The file name of the newest checkpoint.
    by: String,
    /// The previous checkpoint, whose file becomes the reserved space for the next one. Until then
    /// there is no other reserve (SR2).
    previous: Option<LastFile>,
    kept_until: MonoTime,
}

/// The parts of a replica that the checkpointer works on.
#[derive(Clone, Copy)]
pub(super) struct Store<'a> {
    pub(super) wal: &'a Wal,
    /// Borrowed only between awaits, so that turns can apply entries during a checkpoint.
    pub(super) state: &'a RefCell<State>,
    pub(super) compactor: &'a Compactor,
}

/// The right to write a checkpoint, until it is dropped.
pub(super) struct Exclusive<'a>(&'a Cell<bool>);

impl Drop for Exclusive<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

enum CheckpointError {
    /// The disk has too little space, so nothing was written.
    NoSpace,
    /// Writing the file failed. The checkpoint is retried later.
    Disk(io::Error),
    /// The WAL failed, which stops the member.
    Wal(Failure),
}

impl Checkpointer {
    pub(super) fn new(io: Io, config: &ReplicaConfig, identity: Identity) -> Checkpointer {
        Checkpointer {
            io,
            directory: config.directory.clone(),
            identity,
            mode: config.mode,
            wal_bytes_min: config.checkpoint_log_bytes_min,
            notice_time: 2 * config.heartbeat_interval,
            phase: Cell::default(),
            place: Cell::default(),
            trigger: Notify::default(),
            forced: Cell::new(false),
            is_outdated: Cell::new(false),
            is_renewing: Cell::new(false),
            failures: Cell::new(0),
            // The recovered WAL may already be long, so the first append must check.
            unchecked_bytes: Cell::new(u64::MAX),
            extra_replay_bytes: Cell::new(0),
            replay_bytes_peak: Cell::new(0),
            may_rest: Cell::new(false),
            is_awaited: Cell::new(false),
            idle_from: Cell::default(),
            last_index: Cell::default(),
            previous_index: Cell::default(),
            retained_from: Cell::new(None),
            is_busy: Cell::new(false),
            last_finished: Cell::default(),
            last_file: RefCell::default(),
            superseded: RefCell::default(),
            loan: Loan::default(),
        }
    }

    /// Records the checkpoint that was loaded at startup.
    pub(super) async fn set_loaded(&self, wal: &Wal, record: &Checkpoint) {
        self.last_index.set(record.index);
        let path = self.directory.join(&record.file);
        let bytes = self.io.disk().size(&path).await.ok().flatten();
        if let Some(bytes) = bytes {
            // Correct the size, which the WAL's recovery may have taken from a superseded
            // checkpoint.
            wal.set_newest_checkpoint_bytes(bytes);
        }
        self.last_file.replace(bytes.map(|bytes| LastFile { path, bytes, is_own: false }));
    }

    /// Adds a proposed transaction's scan cost to the estimated cost of replaying the WAL.
    #[inline]
    pub(super) fn add_scan_cost(&self, scan_keys: u64) {
        if scan_keys > 0 {
            self.add_replay_cost(scan_keys * TXN_SCAN_KEY_WAL_BYTES);
        }
    }

    /// Adds to the replay cost the work of expanding a logged patch to its value of `value_bytes`.
    pub(super) fn add_patch_cost(&self, value_bytes: u64) {
        self.add_replay_cost(value_bytes / PATCH_REPLAY_DIVISOR);
    }

    fn add_replay_cost(&self, bytes: u64) {
        self.extra_replay_bytes.update(|extra| extra + bytes);
        self.unchecked_bytes.update(|unchecked| unchecked.saturating_add(bytes));
    }

    /// Counts appended bytes, and periodically checks whether a checkpoint is due.
    #[inline]
    pub(super) fn on_append(&self, store: Store<'_>, bytes: u64) {
        self.idle_from.set(self.io.now() + CHECKPOINT_IDLE_TIME);
        let unchecked = self.unchecked_bytes.get().saturating_add(bytes);
        self.unchecked_bytes.set(unchecked);
        if unchecked < CHECKPOINT_CHECK_BYTES_MAX.min(self.wal_bytes_min / 4) {
            return;
        }
        self.unchecked_bytes.set(0);
        self.replay_bytes_peak.set(self.replay_bytes_allowed(store));
        store.wal.set_checkpoint_interval(self.replay_bytes_max(store));
        if self.is_due(store) {
            self.trigger.notify();
        }
    }

    /// Forces a checkpoint to free WAL space, unless one finished within `CHECKPOINT_RETRY` and
    /// none is due. The delay keeps rejected writes from causing back-to-back checkpoints.
    pub(super) fn request_space(&self) {
        if self.io.now().since(self.last_finished.get()) >= CHECKPOINT_RETRY {
            self.forced.set(true);
        }
        self.trigger.notify();
    }

    /// Wakes the checkpoint task, which writes a checkpoint only if one is due.
    pub(super) fn recheck(&self) {
        self.trigger.notify();
    }

    /// Requests a checkpoint regardless of the WAL's size and the age of the last one.
    pub(super) fn force(&self) {
        self.forced.set(true);
        self.trigger.notify();
    }

    /// Makes the checkpoint in progress stop slowing down for the sake of WAL writes.
    pub(super) fn hurry(&self) {
        self.is_awaited.set(true);
    }

    /// The index of the newest checkpoint; 0 without one.
    pub(super) fn last_index(&self) -> RaftIndex {
        self.last_index.get()
    }

    /// The path and the size of the newest checkpoint's file.
    pub(super) fn last_file(&self) -> Option<(PathBuf, u64)> {
        self.last_file.borrow().as_ref().map(|file| (file.path.clone(), file.bytes))
    }

    /// Notes that this file was deleted. The state is written again as soon as it fits.
    pub(super) fn forget_file(&self, wal: &Wal) {
        assert!(self.is_busy.get(), "CP1: no checkpoint is being written");
        self.last_file.take();
        wal.set_newest_checkpoint_bytes(0);
        self.force();
    }

    /// Whether the checkpoint that the WAL names has no file, so that a start would not find it.
    #[inline]
    pub(super) fn lacks_file(&self) -> bool {
        self.last_file.borrow().is_none() && self.last_index.get().0 > 0
    }

    /// Requests a checkpoint that begins after this call, even if no entry was applied since the
    /// last one, because the state is now stored differently.
    pub(super) fn renew(&self) {
        self.is_outdated.set(self.mode != Mode::Memory);
        self.trigger.notify();
    }

    /// Waits for the checkpoint that `renew` has requested. Returns false if an attempt fails.
    pub(super) async fn renewed(&self) -> bool {
        let failures = self.failures.get();
        while self.is_outdated.get() || self.is_renewing.get() {
            if self.failures.get() != failures {
                return false;
            }
            self.io.sleep(STARTUP_SPACE_POLL_INTERVAL).await;
        }
        true
    }

    /// Waits until `run_once` should be called.
    pub(super) async fn triggered(&self) {
        self.trigger.notified().await;
    }

    /// Whether the WAL has too many segments, crowds the disk or would take too long to replay.
    pub(super) fn is_due(&self, store: Store<'_>) -> bool {
        if self.mode == Mode::Memory {
            return false; // This mode never replays.
        }
        store.wal.has_many_segments()
            || store.wal.needs_checkpoint_for_space()
            || self.replay_bytes(store.wal) > self.replay_bytes_max(store)
    }

    /// The estimated cost of a replay at startup, in WAL bytes.
    fn replay_bytes(&self, wal: &Wal) -> u64 {
        wal.bytes_since_checkpoint() + self.extra_replay_bytes.get()
    }

    /// The replay cost above which a checkpoint is due. During a history removal this uses the
    /// state's size from before it. Otherwise the shrinking state would trigger a checkpoint, which
    /// would pause the removal and write the very history that was about to be removed.
    fn replay_bytes_max(&self, store: Store<'_>) -> u64 {
        let before = store.compactor.bytes_before().unwrap_or(0);
        let size = store.state.borrow().stored_bytes().max(before);
        let small = (CHECKPOINT_SMALL_STATE_FACTOR * size).max(CHECKPOINT_SMALL_LOG_BYTES_MIN);
        self.wal_bytes_min.min(small).max(size)
    }

    fn replay_bytes_allowed(&self, store: Store<'_>) -> u64 {
        self.replay_bytes_max(store).max(self.replay_bytes_peak.get())
    }

    fn is_requested(&self) -> bool {
        self.forced.get() || self.is_outdated.get()
    }

    pub(super) fn phase(&self) -> CheckpointPhase {
        self.phase.get()
    }

    fn set_phase(&self, phase: CheckpointPhase, tell: &dyn Fn()) {
        if self.phase.replace(phase) != phase && self.place.get().has_peers {
            tell();
        }
    }

    /// Updates this member's position in the checkpoint queue. Called at every tick and for every
    /// status of a peer.
    pub(super) fn set_place(&self, place: Place) {
        self.place.set(place);
        if self.phase.get() == CheckpointPhase::Waiting {
            self.trigger.notify();
        }
    }

    /// Delays a checkpoint that is due until no history is being removed, and then until this
    /// member's turn. If another compaction has come by then, it waits for both once more. `tell`
    /// sends the phase to the peers. `run_once` must follow.
    pub(super) async fn await_turn(&self, store: Store<'_>, tell: &dyn Fn()) {
        let is_removing = || store.compactor.bytes_before().is_some();
        let step = || self.replay_bytes_allowed(store) / CHECKPOINT_DELAY_DIVISOR;
        for _ in 0..2 {
            let holds = || is_removing() && self.may_delay(store, step());
            self.delay_while(REMOVAL_TIME_MAX, holds).await;
            self.await_peers(store, tell).await;
            if !is_removing() {
                break;
            }
        }
    }

    /// Waits until the peers ahead of this member in the queue have written their checkpoints. The
    /// wait is limited in WAL bytes, not in time, so it suits a disk of any speed. A member further
    /// back may wait longer, so that the members behind a stuck one do not all give up together.
    async fn await_peers(&self, store: Store<'_>, tell: &dyn Fn()) {
        let allowed = self.replay_bytes_allowed(store);
        let step = allowed / CHECKPOINT_DELAY_DIVISOR;
        let excess = self.replay_bytes(store.wal).saturating_sub(allowed).min(step);
        if !self.place.get().has_peers || !self.may_delay(store, u64::MAX) {
            return;
        }
        self.set_phase(CheckpointPhase::Waiting, tell);
        let holds = || self.may_delay(store, excess + allowed / CHECKPOINT_NOTICE_DIVISOR);
        self.delay_while(self.notice_time, holds).await;
        let mut rounds = 0;
        while let ahead @ 1.. = self.place.get().rounds_ahead {
            rounds = ahead.clamp(rounds, CHECKPOINT_ROUNDS_MAX);
            if !self.may_delay(store, excess + rounds * step) {
                break;
            }
            self.triggered().await;
        }
    }

    async fn delay_while(&self, time_max: Duration, holds: impl Fn() -> bool) {
        let end = self.io.now() + time_max;
        while self.io.now() < end && holds() {
            self.io.timeout(end.since(self.io.now()), self.triggered()).await;
        }
    }

    /// Whether a checkpoint that is due may still be delayed: nothing needs it urgently, and the
    /// WAL is less than `excess_bytes` past the threshold.
    fn may_delay(&self, store: Store<'_>, excess_bytes: u64) -> bool {
        let bytes_max = self.replay_bytes_allowed(store).saturating_add(excess_bytes);
        self.is_due(store)
            && !self.is_requested()
            && !store.wal.needs_checkpoint_urgently()
            && !store.wal.is_short_of_space()
            && self.replay_bytes(store.wal) < bytes_max
    }

    /// Whether the checkpoint in progress must hurry: the WAL is running out of space
    /// or segments, a client waits for the removal that it has paused, or the replay cost has
    /// reached 1.5 times the threshold.
    fn is_urgent(&self, store: Store<'_>) -> bool {
        store.wal.needs_checkpoint_urgently()
            || store.compactor.is_awaited()
            || self.replay_bytes(store.wal) > self.replay_bytes_allowed(store) / 2 * 3
    }

    /// Whether the checkpoint in progress may slow down to leave the disk to WAL writes: clients
    /// are writing, and nothing needs the checkpoint sooner. `done` is its progress, and
    /// `replay_start` was the replay cost when it began.
    fn may_yield_device(&self, store: Store<'_>, done: Fraction, replay_start: u64) -> bool {
        let grown = self.replay_bytes(store.wal).saturating_sub(replay_start);
        let used = Fraction::of(CHECKPOINT_ROUND_DIVISOR * grown, self.replay_bytes_allowed(store));
        self.io.now() < self.idle_from.get()
            && (done >= used || !self.place.get().has_waiting_peer)
            && !self.is_awaited.get()
            && !self.is_requested()
            && !store.wal.is_short_of_space()
            && !store.compactor.is_needed(&store.state.borrow())
    }

    /// Checkpoints before the first append if the WAL is short of segments or space, or far too
    /// long. Every unclean restart uses up a segment. A crash during this checkpoint does not,
    /// because the new segment is still empty.
    ///
    /// # Errors
    /// The WAL failed, or its segment list is full and no checkpoint can be written.
    pub(super) async fn checkpoint_at_startup(&self, store: Store<'_>) -> Result<(), OpenError> {
        let overdue = self.replay_bytes_max(store).saturating_mul(CHECKPOINT_OVERDUE_FACTOR);
        let is_overdue =
            store.wal.bytes_since_checkpoint() > overdue.max(CHECKPOINT_SMALL_LOG_BYTES_MIN);
        if !is_overdue && !store.wal.needs_checkpoint_at_startup() {
            return Ok(());
        }
        let start = self.io.now();
        // The files of a killed process release their space only after its last write completes.
        while !self.has_space(store).await && self.io.now().since(start) < STARTUP_SPACE_WAIT_MAX {
            self.io.sleep(STARTUP_SPACE_POLL_INTERVAL).await;
        }
        let source = match self.checkpoint(store).await {
            Ok(_) => {
                self.remove_superseded(store.wal).await;
                return Ok(());
            }
            Err(CheckpointError::Wal(failure)) => {
                return Err(OpenError::Failed(failure.to_string()));
            }
            Err(CheckpointError::NoSpace) => io::ErrorKind::StorageFull.into(),
            Err(CheckpointError::Disk(error)) => error,
        };
        if store.wal.is_segment_list_full() {
            let file = self.directory.clone();
            return Err(OpenError::Wal(wal::OpenError::Io { file, source }));
        }
        warn_not_written(&source);
        self.force();
        Ok(())
    }

    /// Writes a checkpoint if one is forced or due, and returns its metrics. After a disk error or
    /// a lack of space, waits and then forces a retry.
    ///
    /// # Errors
    /// The failure that stopped the WAL.
    pub(super) async fn run_once(
        &self,
        store: Store<'_>,
        tell: &dyn Fn(),
    ) -> Result<Option<Observation>, Failure> {
        self.may_rest.set(!self.is_requested());
        // The trigger may date from during the previous checkpoint, which has truncated the WAL.
        if !self.forced.take() && !self.is_outdated.get() && !self.is_due(store) {
            self.set_phase(CheckpointPhase::Idle, tell);
            return Ok(None);
        }
        self.set_phase(CheckpointPhase::Writing, tell);
        let result = self.checkpoint(store).await;
        self.set_phase(CheckpointPhase::Idle, tell);
        self.is_renewing.set(false);
        self.failures.update(|count| count + u64::from(result.is_err()));
        store.wal.note_checkpoint_attempt(match &result {
            Err(CheckpointError::Disk(error)) => Some(error),
            _ => None,
        });
        match result {
            Ok(observation) => {
                // This checkpoint also serves the requests for space that arrived meanwhile.
                self.forced.set(false);
                return Ok(observation);
            }
            Err(CheckpointError::Wal(failure)) => return Err(failure),
            Err(CheckpointError::Disk(error)) => {
                warn_not_written(&error);
                self.io.sleep(CHECKPOINT_RETRY).await;
            }
            Err(CheckpointError::NoSpace) => {
                tracing::warn!("no storage space for a checkpoint; waiting for it");
                while !self.has_space(store).await {
                    self.failures.update(|count| count + 1);
                    // Lend the WAL space from the reserve, unless a snapshot is being received.
                    // That snapshot is using the reserve, and will free the WAL.
                    if !self.is_busy.get() {
                        let _exclusive = self.exclusive(store.wal).await;
                        self.loan.grant(store.wal).await;
                    }
                    self.io.sleep(SPACE_POLL_INTERVAL).await;
                }
                self.loan.end();
            }
        }
        self.force();
        Ok(None)
    }

    /// Writes a checkpoint into the reserved space. Returns `None` if nothing was applied since
    /// the last checkpoint.
    async fn checkpoint(&self, store: Store<'_>) -> Result<Option<Observation>, CheckpointError> {
        let Store { wal, state, .. } = store;
        let _exclusive = self.exclusive(wal).await;
        if !state.borrow().is_loaded() {
            return Ok(None);
        }
        let is_outdated = self.is_outdated.take();
        self.is_renewing.set(is_outdated);
        self.is_awaited.set(is_outdated);
        if state.borrow().applied() == self.last_index.get() && !is_outdated && !self.lacks_file() {
            return Ok(None);
        }
        if !self.has_space(store).await {
            // Writing until ENOSPC would fill the disk for its other users and lose the reserve.
            self.is_outdated.update(|again| again || is_outdated);
            return Err(CheckpointError::NoSpace);
        }
        wal.reserve_checkpoint_space(state.borrow().checkpoint_bytes());
        let reserve = wal.take_reserve().await;
        // The peak size can be reset already, because a checkpoint that fails is retried whatever
        // made it due.
        state.borrow_mut().restart_peak();
        let (written, took) = match self.write_and_record(store, reserve.as_deref()).await {
            Ok(completed) => completed,
            Err(error) => {
                self.is_outdated.update(|again| again || is_outdated);
                wal.return_reserve(None).await;
                return Err(error);
            }
        };
        let previous = self.replace_last_file(wal, &written);
        let (Written { file, bytes, sync_time, .. }, index) = (written, self.last_index.get());
        if previous.is_none() {
            wal.return_reserve(None).await;
        }
        let largest = previous.as_ref().map_or(bytes, |previous| previous.bytes.max(bytes));
        let kept_until = self.io.now() + copy_time(largest);
        self.superseded.replace(Some(Superseded { by: file.clone(), previous, kept_until }));
        if is_outdated || !self.may_keep_superseded(store).await {
            self.remove_superseded(wal).await;
        }
        tracing::info!(file, bytes, index = index.0, ?took, "checkpoint written");
        Ok(Some(Observation::Checkpoint { bytes, took, sync_time }))
    }

    fn replace_last_file(&self, wal: &Wal, written: &Written) -> Option<LastFile> {
        wal.set_newest_checkpoint_bytes(written.bytes);
        let path = self.directory.join(&written.file);
        self.last_file.replace(Some(LastFile { path, bytes: written.bytes, is_own: true }))
    }

    /// Removes the files that the last checkpoint has superseded, after a while. A program that
    /// copies the directory may have listed it before that checkpoint, and then needs them.
    pub(super) async fn retire_superseded(&self, store: Store<'_>) {
        if self.superseded.borrow().is_none() {
            return;
        }
        while !self.forced.get() && self.may_keep_superseded(store).await {
            self.io.timeout(SUPERSEDED_POLL_INTERVAL, self.triggered()).await;
        }
        drop(self.exclusive(store.wal).await);
        self.recheck();
    }

    /// Whether the superseded files are recent, and neither the disk nor the next checkpoint needs
    /// their space soon. During the wait, the WAL and the state each grow by at most about
    /// half a checkpoint.
    async fn may_keep_superseded(&self, store: Store<'_>) -> bool {
        let free = self.io.disk().free_bytes(&self.directory).await.unwrap_or(0);
        self.superseded.borrow().as_ref().is_some_and(|it| self.io.now() < it.kept_until)
            && free >= SUPERSEDED_FREE_BYTES_MIN + store.state.borrow().checkpoint_bytes()
            && self.replay_bytes(store.wal) < self.replay_bytes_max(store) / 2
            && !store.wal.needs_checkpoint_urgently()
            && !store.wal.is_short_of_space()
            && !self.is_outdated.get()
    }

    async fn remove_superseded(&self, wal: &Wal) {
        let Some(Superseded { by, previous, .. }) = self.superseded.take() else { return };
        if let Some(LastFile { path, bytes, is_own }) = previous {
            let is_reusable = is_own || is_usable(&self.io, &path, bytes).await;
            wal.return_reserve(is_reusable.then_some((&*path, bytes))).await;
        }
        wal.set_keeps_released(false);
        self.remove_others(wal, &by).await;
    }

    /// Acquires the right to write a checkpoint. Waits until no checkpoint is being written or
    /// received, and removes the superseded files.
    pub(super) async fn exclusive(&self, wal: &Wal) -> Exclusive<'_> {
        while self.is_busy.replace(true) {
            self.may_rest.set(false);
            self.hurry();
            self.io.sleep(STARTUP_SPACE_POLL_INTERVAL).await;
        }
        let exclusive = Exclusive(&self.is_busy);
        self.remove_superseded(wal).await;
        exclusive
    }

    /// Makes a checkpoint from the leader the newest one, once its record with `ticket` is durable.
    pub(super) async fn adopt(
        &self,
        wal: &Wal,
        ticket: Ticket,
        index: RaftIndex,
        written: &Written,
    ) -> Result<(), Failure> {
        wal.wait_durable(ticket).await?;
        wal.persist_watermark().await?;
        self.last_index.set(index);
        self.previous_index.set(index);
        self.replace_last_file(wal, written);
        self.release(wal);
        self.remove_others(wal, &written.file).await;
        Ok(())
    }

    /// Keeps the entries from `index` on for a follower, but none before the previous checkpoint.
    pub(super) fn retain_from(&self, index: Option<RaftIndex>) {
        self.retained_from.set(index);
    }

    /// Releases the segments that the newest checkpoint covers and no follower needs.
    pub(super) fn release(&self, wal: &Wal) {
        let covered = self.last_index.get().next();
        let needed = self.retained_from.get().filter(|_| !wal.needs_checkpoint_urgently());
        let below = needed.unwrap_or(covered).min(covered).max(self.previous_index.get().next());
        wal.release_before(below);
    }

    /// Removes all checkpoints except `keep`. Deletion is gradual where possible, because a
    /// checkpoint left by an earlier run can be large.
    async fn remove_others(&self, wal: &Wal, keep: &str) {
        for (_, file) in checkpoint::list(&self.io, &self.directory).await.unwrap_or_default() {
            if file != keep {
                wal.dispose(&self.directory.join(file)).await;
            }
        }
        remove_stale(&self.io, &self.directory, Some(keep)).await;
    }

    /// Whether reserved and free space together can hold a checkpoint. True if the free space is
    /// unknown: the write itself will then find out.
    async fn has_space(&self, store: Store<'_>) -> bool {
        let reserved = store.wal.reserved_bytes().await;
        let free = self.io.disk().free_bytes(&self.directory).await;
        let needed = store.state.borrow().checkpoint_bytes();
        free.map_or(true, |free| free + reserved >= needed)
    }

    /// Writes the file and its checkpoint record. The covered segments are released only after the
    /// record is durable and below the persisted watermark. Also returns the time taken.
    async fn write_and_record(
        &self,
        store: Store<'_>,
        reserve: Option<&Path>,
    ) -> Result<(Written, Duration), CheckpointError> {
        let (start, extra_replay_bytes) = (self.io.now(), self.extra_replay_bytes.get());
        let header @ Header { index, term, .. } = header_of(self.identity, &store.state.borrow());
        let written = self.write_file(store, header, reserve).await;
        let written = written.map_err(CheckpointError::Disk)?;
        let record = Checkpoint { index, term, root: written.root, file: written.file.clone() };
        assert!(self.is_busy.get(), "CP1: no snapshot has overtaken this state");
        let ticket = store.wal.append_checkpoint(record);
        store.wal.wait_durable(ticket).await.map_err(CheckpointError::Wal)?;
        store.wal.persist_watermark().await.map_err(CheckpointError::Wal)?;
        self.previous_index.set(self.last_index.replace(index));
        self.last_finished.set(self.io.now());
        self.replay_bytes_peak.set(0);
        self.extra_replay_bytes.update(|bytes| bytes - extra_replay_bytes);
        store.wal.set_keeps_released(true);
        self.release(store.wal);
        Ok((written, self.io.now().since(start)))
    }

    /// Streams the current state, which has `header`, to a file in time slices.
    async fn write_file(
        &self,
        store: Store<'_>,
        header: Header,
        reserve: Option<&Path>,
    ) -> io::Result<Written> {
        // While history removal is paused, the cursor reads the keys as they are now, despite later
        // writes.
        let paused = store.compactor.pause(store.state);
        let metadata = store.state.borrow().metadata();
        let mut cursor = ExportCursor::new(&store.state.borrow().mvcc, ExportForm::Patched);
        let (started, wal_start) = (self.io.now(), store.wal.position());
        let replay_start = self.replay_bytes(store.wal);
        let bytes = store.state.borrow().checkpoint_bytes();
        let mut writer =
            checkpoint::Writer::create(&self.io, &self.directory, header, reserve).await?;
        let mut slice = TimeSlice::new(self.io.now(), CHECKPOINT_EXPORTS_PER_SLICE_MAX);
        loop {
            let payload = store.state.borrow().mvcc.export(&mut cursor, CHECKPOINT_EXPORT_BYTES);
            let Some(payload) = payload else { break };
            if let Err(error) = writer.write_payload(Section::Mvcc, &payload).await {
                let _ = writer.discard().await;
                return Err(error);
            }
            if slice.is_over(self.io.now()) {
                let done = Fraction::of(writer.bytes(), bytes);
                let wal_bytes = store.wal.position() - wal_start;
                let lead_bytes = CHECKPOINT_LEAD_FACTOR * wal_bytes;
                let used = Fraction::of_time(self.io.now().since(started), paced_time(bytes));
                let is_behind = writer.bytes() < lead_bytes;
                let is_far_ahead = writer.bytes() >= CHECKPOINT_YIELD_LEAD_FACTOR * wal_bytes;
                let may_rest = self.may_rest.get()
                    && !self.is_requested()
                    && !store.compactor.is_needed(&store.state.borrow());
                let is_urgent = self.is_urgent(store);
                let pace = match may_rest {
                    _ if is_urgent => Pace::Urgent,
                    true => {
                        Pace::Deadline { done, used: used.max(Fraction::of(lead_bytes, bytes)) }
                    }
                    false if is_behind => Pace::Urgent,
                    false => Pace::Eager,
                };
                writer.set_throttle(match self.may_yield_device(store, done, replay_start) {
                    _ if is_behind || is_urgent => Throttle::Off,
                    true if is_far_ahead => Throttle::Device,
                    _ => Throttle::Rate,
                });
                let applied = store.state.borrow().applied();
                slice.next(&self.io, pace, applied).await;
            }
        }
        drop(paused);
        let mut metadata = metadata.encode(&self.io).await;
        if planted::is(Planted::LeasesOfAnotherIndex) {
            metadata = planted_metadata_of_a_later_index(&metadata, &store.state.borrow());
        }
        if let Err(error) = writer.write_payload(Section::Metadata, &metadata).await {
            let _ = writer.discard().await;
            return Err(error);
        }
        writer.finish().await
    }
}

/// The time over which the shard's work for a checkpoint of `bytes` is spread.
fn paced_time(bytes: u64) -> Duration {
    let ms = (bytes / (CHECKPOINT_PACED_BYTES_PER_S / 1000)).next_power_of_two();
    Duration::from_millis(ms).min(CHECKPOINT_PACED_TIME_MAX)
}

/// The time that a program gets to copy a directory whose checkpoint has `bytes`.
fn copy_time(bytes: u64) -> Duration {
    let megabytes = u32::try_from(bytes / 1_000_000).unwrap_or(u32::MAX);
    SUPERSEDED_TIME_BASE + SUPERSEDED_TIME_PER_MB * megabytes
}

fn warn_not_written(error: &io::Error) {
    let error = error_text(error);
    tracing::warn!(%error, "no checkpoint was written; trying again later");
}
