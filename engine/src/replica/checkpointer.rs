//! Checkpoints: the state at one index, written while writes go on, named in the log, and read back
//! at open.
//!
//! ```text
//! log grew beyond max(minimum, state), or has many segments ─► pause removal ─► stream ─► durable
//!     file ─► named in the log ─► durable ─► segments below it released, older files removed
//! ```
//!
//! It is written in the space that the log keeps for it, so a full disk does not prevent it. One
//! that cannot be written is tried again later; it never stops the member. One that cannot be read
//! does: the log behind it is gone.

use ringbolt_io::planted::{self, Planted};
use std::cell::{Cell, RefCell};
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::local::Notify;
use ringbolt_io::{Io, MonoTime, error_text};

use super::Replica;
use super::config::{Mode, OpenError};
use super::stage::Observation;
use crate::checkpoint::{self, Header, LoadError, Section, Written};
use crate::corruption::Corruption;
use crate::limits::{
    CHECKPOINT_CHECK_BYTES_MAX, CHECKPOINT_EXPORT_BYTES, CHECKPOINT_EXPORTS_PER_SLICE_MAX,
    CHECKPOINT_RETRY, SPACE_POLL_INTERVAL, STARTUP_SPACE_POLL_INTERVAL, STARTUP_SPACE_WAIT_MAX,
    TXN_SCAN_KEY_WAL_BYTES,
};
use crate::mvcc::{Chunk, ExportCursor, Importer};
use crate::replica::time_slice::TimeSlice;
use crate::state::{State, StateConfig};
use crate::types::RaftIndex;
use crate::wal::{self, Checkpoint, Failure, Identity, Wal};

/// When the next checkpoint starts.
#[derive(Default)]
pub(super) struct Checkpoints {
    bell: Notify,
    /// Bytes appended since the log was last asked how much it holds.
    unseen_bytes: Cell<u64>,
    /// What applying the log's transactions again takes beside reading them, as bytes of log.
    effort_bytes: Cell<u64>,
    /// The index of the newest one.
    last: Cell<RaftIndex>,
    /// The newest one that this life wrote: file and bytes.
    kept: RefCell<Option<(String, u64)>>,
    /// When the last one was done.
    done: Cell<MonoTime>,
    /// One is wanted however short the log is: for space, or because the last one failed.
    forced: Cell<bool>,
}

/// A checkpoint that the log names.
struct Made {
    written: Written,
    index: RaftIndex,
    took: Duration,
}

/// Why a checkpoint was not made.
enum Miss {
    /// Nothing was tried: the disk has no place for it.
    Space,
    /// The disk; tried again later.
    Disk(io::Error),
    /// The log stopped: so does the member.
    Log(Failure),
}

impl Checkpoints {
    pub(super) fn new() -> Checkpoints {
        // The log may be long already: the first append asks it.
        Checkpoints { unseen_bytes: Cell::new(u64::MAX), ..Checkpoints::default() }
    }

    /// The newest one, as the log names it at open.
    pub(super) fn is_at(&self, index: RaftIndex) {
        self.last.set(index);
    }

    /// A transaction that looks at so much goes into the log.
    pub(super) fn note_effort(&self, looks: u64) {
        if looks > 0 {
            let bytes = looks * TXN_SCAN_KEY_WAL_BYTES;
            self.effort_bytes.set(self.effort_bytes.get() + bytes);
            self.unseen_bytes.set(self.unseen_bytes.get().saturating_add(bytes));
        }
    }

    /// There is no room in the log: what a checkpoint lets go of may help. Not asked for again and
    /// again by each write that is refused.
    pub(super) fn want_space(&self, now: MonoTime) {
        if now.since(self.done.get()) >= CHECKPOINT_RETRY {
            self.force();
        }
    }

    /// The state has shrunk: one is written if that has made it due.
    pub(super) fn look(&self) {
        self.bell.notify();
    }

    /// One is written however short the log is, and however new the last one.
    pub(super) fn force(&self) {
        self.forced.set(true);
        self.bell.notify();
    }
}

impl Replica {
    /// Bytes were appended: starts a checkpoint when the log has outgrown the state.
    pub(super) fn note_appended(&self, log: &Wal, bytes: u64) {
        let minimum = self.config.checkpoint_log_bytes_min;
        let unseen = self.checkpoints.unseen_bytes.get().saturating_add(bytes);
        self.checkpoints.unseen_bytes.set(unseen);
        if unseen < CHECKPOINT_CHECK_BYTES_MAX.min(minimum / 4) {
            return;
        }
        self.checkpoints.unseen_bytes.set(0);
        if self.is_checkpoint_due(log) {
            self.checkpoints.bell.notify();
        }
    }

    pub(super) fn is_checkpoint_due(&self, log: &Wal) -> bool {
        if self.config.mode == Mode::Memory {
            return false; // Nothing is to be replayed.
        }
        log.has_many_segments() || self.replay_bytes(log) > self.replay_bytes_max()
    }

    /// What a start would have to apply, as bytes of log.
    fn replay_bytes(&self, log: &Wal) -> u64 {
        log.bytes_since_checkpoint() + self.checkpoints.effort_bytes.get()
    }

    /// How much of that there may be when a checkpoint begins. A state that shrinks counts when it
    /// has: a checkpoint would stop the removal, and write what that was about to take away.
    fn replay_bytes_max(&self) -> u64 {
        let before = self.compaction.bytes_before().unwrap_or(0);
        self.config.checkpoint_log_bytes_min.max(self.state.borrow().size_bytes()).max(before)
    }

    /// Whether a checkpoint that is being written must be there soon: writes are refused without
    /// it, or the log has grown by half of what it may since one was due.
    fn is_checkpoint_late(&self, log: &Wal) -> bool {
        log.needs_checkpoint_urgently() || self.replay_bytes(log) > self.replay_bytes_max() / 2 * 3
    }

    /// Writes a checkpoint if the log is crowded, before this life appends anything: lives that are
    /// killed leave a segment each, and one that is killed here leaves none, for its own is empty.
    ///
    /// # Errors
    /// The log stopped, or it has no place for another life and no checkpoint can be written.
    pub(super) async fn relieve(&self, log: &Wal) -> Result<(), OpenError> {
        if !log.needs_checkpoint_at_startup() {
            return Ok(());
        }
        let start = self.io.now();
        // The files of a process that was killed give their space back when its last write landed.
        while !self.finds_space(log).await && self.io.now().since(start) < STARTUP_SPACE_WAIT_MAX {
            self.io.sleep(STARTUP_SPACE_POLL_INTERVAL).await;
        }
        let source = match self.checkpoint(log).await {
            Ok(()) => return Ok(()),
            Err(Miss::Log(failure)) => return Err(OpenError::Failed(failure.to_string())),
            Err(Miss::Space) => io::ErrorKind::StorageFull.into(),
            Err(Miss::Disk(error)) => error,
        };
        if log.is_segment_list_full() {
            let file = self.config.directory.clone();
            return Err(OpenError::Wal(wal::OpenError::Io { file, source }));
        }
        let error = error_text(&source);
        tracing::warn!(%error, "no checkpoint was written; trying again later");
        self.checkpoints.force();
        Ok(())
    }

    /// The task that writes checkpoints, one at a time.
    pub(super) async fn write_checkpoints(self: Rc<Self>) {
        loop {
            self.checkpoints.bell.notified().await;
            let Some(log) = self.core.borrow().wal.clone() else { return };
            // It may have rung while the last one was written: the log has become short since.
            if !self.checkpoints.forced.take() && !self.is_checkpoint_due(&log) {
                continue;
            }
            match self.checkpoint(&log).await {
                // Whoever wanted space meanwhile has got it, or asks again.
                Ok(()) => self.checkpoints.forced.set(false),
                Err(Miss::Disk(error)) => {
                    let error = error_text(&error);
                    tracing::warn!(%error, "no checkpoint was written; trying again later");
                    self.io.sleep(CHECKPOINT_RETRY).await;
                    self.checkpoints.force();
                }
                Err(Miss::Space) => {
                    tracing::warn!("no storage space for a checkpoint; waiting for it");
                    while !self.finds_space(&log).await {
                        self.io.sleep(SPACE_POLL_INTERVAL).await;
                    }
                    self.checkpoints.force();
                }
                // The next turn finds it and stops the member (W7).
                Err(Miss::Log(failure)) => {
                    tracing::error!(%failure, "the log stopped under a checkpoint");
                    self.notify.notify();
                    return;
                }
            }
        }
    }

    /// Writes one checkpoint of this moment, names it in the log and lets go of what it replaces.
    async fn checkpoint(&self, log: &Wal) -> Result<(), Miss> {
        if self.state.borrow().applied() == self.checkpoints.last.get() {
            return Ok(());
        }
        if !self.finds_space(log).await {
            // Writing until the disk is full would take it from whoever shares it, and what was set
            // aside would be lost.
            return Err(Miss::Space);
        }
        log.reserve_checkpoint_space(self.state.borrow().checkpoint_bytes());
        let room = log.take_reserve().await;
        let made = match self.checkpoint_in(log, room.as_deref()).await {
            Ok(made) => made,
            Err(miss) => {
                log.return_reserve(None).await;
                return Err(miss);
            }
        };
        // The one before becomes the room of the next.
        let kept = (made.written.file.clone(), made.written.bytes);
        let before = self.checkpoints.kept.replace(Some(kept));
        let before = before.map(|(file, bytes)| (self.config.directory.join(file), bytes));
        let before = before.as_ref().map(|(path, bytes)| (path.as_path(), *bytes));
        log.return_reserve(before).await;
        self.remove_others(log, &made.written.file).await;
        self.report(&made);
        Ok(())
    }

    /// Removes all checkpoints but `keep`: that of an earlier life is as large as its state was.
    async fn remove_others(&self, log: &Wal, keep: &str) {
        let directory = &self.config.directory;
        for (_, file) in checkpoint::list(&self.io, directory).await.unwrap_or_default() {
            if file != keep {
                log.dispose(&directory.join(file)).await;
            }
        }
        clean(&self.io, directory, Some(keep)).await;
    }

    /// Whether a checkpoint has its space, set aside or free. Where nobody tells, writing will.
    async fn finds_space(&self, log: &Wal) -> bool {
        let set_aside = log.reserved_bytes().await;
        let free = self.io.disk().free_bytes(&self.config.directory).await;
        let needed = self.state.borrow().checkpoint_bytes();
        free.map_or(true, |free| free + set_aside >= needed)
    }

    /// When it returns, the checkpoint is named in the log, durable that, and vouched for.
    async fn checkpoint_in(&self, log: &Wal, room: Option<&Path>) -> Result<Made, Miss> {
        let (start, effort_bytes) = (self.io.now(), self.checkpoints.effort_bytes.get());
        let (head, rest, cursor) = self.pin_state();
        let written = self.stream(log, (head, &rest), cursor, room).await;
        self.unpin_state();
        let written = written.map_err(Miss::Disk)?;
        let checkpoint = Checkpoint {
            index: head.index,
            term: head.term,
            root: written.root,
            file: written.file.clone(),
        };
        let ticket = log.append_checkpoint(checkpoint);
        log.wait_durable(ticket).await.map_err(Miss::Log)?;
        log.persist_watermark().await.map_err(Miss::Log)?;
        self.checkpoints.last.set(head.index);
        self.checkpoints.done.set(self.io.now());
        self.checkpoints.effort_bytes.update(|bytes| bytes - effort_bytes);
        log.release_before(head.index.next());
        let took = self.io.now().since(start);
        Ok(Made { written, index: head.index, took })
    }

    /// Fixes what the stream will hold. Removal waits until `unpin_state`.
    fn pin_state(&self) -> (Header, Vec<u8>, ExportCursor) {
        let mut state = self.state.borrow_mut();
        state.mvcc.pause_removal(true);
        self.compaction.pause(true);
        (head_of(self.identity, &state), state.export_metadata(), ExportCursor::new(&state.mvcc))
    }

    fn unpin_state(&self) {
        self.state.borrow_mut().mvcc.pause_removal(false);
        self.compaction.pause(false);
    }

    /// Each piece is a slice of bounded work; others run between two of them.
    async fn stream(
        &self,
        log: &Wal,
        (head, rest): (Header, &[u8]),
        mut cursor: ExportCursor,
        room: Option<&Path>,
    ) -> io::Result<Written> {
        let directory = &self.config.directory;
        let mut writer = checkpoint::Writer::create(&self.io, directory, head, room).await?;
        let (now, pieces_max) = (self.io.now(), CHECKPOINT_EXPORTS_PER_SLICE_MAX);
        let mut portion = TimeSlice::new(now, pieces_max);
        loop {
            let piece = self.state.borrow().mvcc.export(&mut cursor, CHECKPOINT_EXPORT_BYTES);
            let Some(piece) = piece else { break };
            if let Err(error) = writer.write_payload(Section::Mvcc, &piece).await {
                let _ = writer.discard().await;
                return Err(error);
            }
            if portion.is_over(self.io.now()) {
                self.io.yield_background().await;
                if self.is_checkpoint_late(log) {
                    portion.boost();
                }
                portion.begin(self.io.now());
            }
        }
        let mixed = planted::is(Planted::LeasesOfAnotherIndex).then(|| {
            // All but the head: index, term and rolling hash stay.
            [&rest[..28], &self.state.borrow().export_metadata()[28..]].concat()
        });
        let rest = mixed.as_deref().unwrap_or(rest);
        if let Err(error) = writer.write_payload(Section::Metadata, rest).await {
            let _ = writer.discard().await;
            return Err(error);
        }
        writer.finish().await
    }

    fn report(&self, made: &Made) {
        let Made { written: Written { file, bytes, .. }, index, took } = made;
        tracing::info!(file, bytes, index = index.0, ?took, "checkpoint written");
        self.observe(&Observation::Checkpoint { bytes: *bytes, took: *took });
    }
}

/// A piece of a checkpoint, read beside the shard.
enum Piece {
    Mvcc(Result<Chunk, String>),
    Rest(Vec<u8>),
}

/// What a checkpoint file holds, whole and not yet judged.
pub(super) struct Contents {
    file: String,
    root: u64,
    head: Header,
    importer: Importer,
    rest: Vec<u8>,
}

/// Reads the newest checkpoint in `directory`, if it is whole: most likely it is the one that the
/// log will name.
pub(super) async fn read_newest(io: &Io, directory: &Path) -> Option<Contents> {
    let newest = checkpoint::list(io, directory).await.ok()?.into_iter().max()?;
    read(io, directory, &newest.1, None).await.ok()
}

async fn read(
    io: &Io,
    directory: &Path,
    file: &str,
    root: Option<u64>,
) -> Result<Contents, LoadError> {
    let mut importer = Importer::new();
    let mut rest = Vec::new();
    let prepare = |section, piece: &[u8]| match section {
        Section::Mvcc => Piece::Mvcc(Chunk::read(piece)),
        Section::Metadata => Piece::Rest(piece.to_vec()),
    };
    let consume = |piece| match piece {
        Piece::Mvcc(chunk) => importer.feed_decoded(chunk?),
        Piece::Rest(piece) => {
            rest = piece;
            Ok(())
        }
    };
    let path = directory.join(file);
    let (head, root) = checkpoint::load_prepared(io, &path, root, prepare, consume).await?;
    Ok(Contents { file: file.to_owned(), root, head, importer, rest })
}

/// The state that the checkpoint `named` by the log holds. `early` may be it.
///
/// # Errors
/// What is wrong with the file; it is left as it is.
pub(super) async fn load(
    io: &Io,
    directory: &Path,
    identity: Identity,
    named: &Checkpoint,
    config: StateConfig,
    early: Option<Contents>,
) -> Result<State, OpenError> {
    let early = early.filter(|early| early.file == named.file && early.root == named.root);
    let contents = match early {
        Some(contents) => contents,
        None => {
            let read = read(io, directory, &named.file, Some(named.root));
            read.await.map_err(OpenError::Checkpoint)?
        }
    };
    let Contents { head, importer, rest, .. } = contents;
    let path = directory.join(&named.file);
    let state = importer.finish().and_then(|mvcc| State::import_metadata(config, mvcc, &rest));
    let corrupt = |expected: String, found: String| {
        OpenError::Checkpoint(LoadError::Corrupt(Corruption::new(&path, 0, expected, found)))
    };
    let state = state.map_err(|found| corrupt("a whole state".to_string(), found))?;
    if !state.members.is_empty() {
        let checked = super::storage::check_members(identity, &state.members);
        checked.map_err(|found| corrupt("the members of this log".to_string(), found))?;
    }
    let held = head_of(identity, &state);
    if head != held {
        return Err(corrupt(format!("{held:?}"), format!("{head:?}")));
    }
    let (expected, found) = ((named.index, named.term), (head.index, head.term));
    if expected != found {
        return Err(corrupt(format!("the state of {expected:?}"), format!("{found:?}")));
    }
    Ok(state)
}

/// What a checkpoint of `state` says of itself.
fn head_of(identity: Identity, state: &State) -> Header {
    Header {
        cluster_id: identity.cluster_id,
        index: state.applied(),
        term: state.applied_term(),
        revision: state.mvcc.revision(),
        compacted: state.mvcc.compacted(),
    }
}

/// The newest whole checkpoint in `directory`, as a log would name it.
pub(super) async fn newest(io: &Io, directory: &Path) -> Option<Checkpoint> {
    let mut files = checkpoint::list(io, directory).await.unwrap_or_default();
    files.sort_unstable();
    while let Some((_, file)) = files.pop() {
        if let Ok((head, root)) = checkpoint::inspect(io, directory, &file).await {
            return Some(Checkpoint { index: head.index, term: head.term, root, file });
        }
    }
    None
}

/// Removes checkpoint files that nothing names. A file that stays costs only space.
pub(super) async fn clean(io: &Io, directory: &Path, keep: Option<&str>) {
    if let Err(error) = checkpoint::remove_stale(io, directory, keep).await {
        let error = error_text(&error);
        tracing::warn!(%error, "old checkpoint files stay");
    }
}
