//! The reserve of space for one checkpoint (§5.3 of the design): on a full disk a checkpoint can
//! still be written, and what it lets go of is what service goes on with.
//!
//! ```text
//!          grow                       lend                       back
//!   none ────────► held (a file) ─────────────► lent ──────────────────────────► held, or none
//!    │                │ grow                 it becomes the     the checkpoint before becomes
//!    └── refused: ordinary writes wait       checkpoint's file  the reserve of the next
//! ```
//!
//! Segments do not take what it needs: `missing`. Refused, it takes the segments that nobody needs:
//! `keeper::give_up_spare`, `keeper::shrink_unused`.
//!
//! The file has a name that is drawn for it and never used again, so that nothing a process that
//! died still does can touch it; the next open takes it over under another one. It needs no sync:
//! it holds nothing.
//!
//! A start may find no place for the segment that each life needs: `give_back` has it from here,
//! and what remains still holds a checkpoint.
//!
//! The reserve is in the checkpoint directory. If that is on another file system than the WAL, no
//! space passes between the reserve and the segments, and `headroom` serves such a start.

use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringbolt_io::{Io, OpenHow, plain};

use crate::wal::segment::shorten;
use crate::wal::types::Mode;
use crate::wal::writer::Inner;

/// End of the name of a reserve.
const SUFFIX: &str = ".reserve";

/// What holds space for the next checkpoint.
#[derive(Debug, Default)]
pub(super) struct Room {
    /// What may be written between two looks at it.
    margin_bytes: u64,
    /// What the next life may take for its first segment.
    segment_bytes: u64,
    /// What the next checkpoint takes at most; 0 while nobody said.
    checkpoint_bytes: u64,
    /// What is left free for it while nobody said.
    guessed_bytes: u64,
    held: Option<Held>,
    /// The next checkpoint is being written in it.
    lent: bool,
    /// The disk is being asked.
    growing: bool,
    /// The last attempt was refused.
    refused: bool,
    /// A file that was lent and may be left over.
    left: Option<PathBuf>,
}

#[derive(Clone, Debug)]
struct Held {
    bytes: u64,
    /// `None` where the file system cannot set space aside: it was seen to be free, no more.
    file: Option<PathBuf>,
}

impl Room {
    /// Nothing yet. `margin_bytes` may be written between two looks at it; `segment_bytes` are what
    /// the next life may take for its first segment.
    pub fn new(margin_bytes: u64, segment_bytes: u64) -> Room {
        Room { margin_bytes, segment_bytes, ..Room::default() }
    }

    /// Whether ordinary writes must wait for the reserve.
    pub fn is_short(&self) -> bool {
        self.refused && self.is_wanted()
    }

    /// A checkpoint of an earlier life took `bytes`.
    pub fn expect(&mut self, bytes: u64) {
        self.checkpoint_bytes = self.checkpoint_bytes.max(bytes);
    }

    /// Until somebody says what the next checkpoint takes, `bytes` are left free for it.
    pub fn guess(&mut self, bytes: u64) {
        self.guessed_bytes = bytes;
    }

    /// An earlier life had set `bytes` aside: what it had them for is less, as `target` has it.
    pub fn expect_as_reserved(&mut self, bytes: u64) {
        self.expect(bytes.saturating_sub(self.margin_bytes + self.segment_bytes) / 9 * 8);
    }

    /// Bytes of the disk that are meant for it and that it has not got yet.
    pub fn missing(&self) -> u64 {
        if self.checkpoint_bytes == 0 {
            return self.guessed_bytes;
        }
        if self.lent || self.is_wanted() {
            return self.target().saturating_sub(self.held_bytes());
        }
        0
    }

    /// Whether there should be more of it.
    fn is_wanted(&self) -> bool {
        !self.lent && self.checkpoint_bytes > 0 && self.held_bytes() < self.needed()
    }

    /// What the next checkpoint takes at most.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.checkpoint_bytes
    }

    /// Bytes set aside.
    pub fn held_bytes(&self) -> u64 {
        self.held.as_ref().map_or(0, |held| held.bytes)
    }

    fn needed(&self) -> u64 {
        self.checkpoint_bytes + self.segment_bytes + self.margin_bytes / 2
    }

    /// What a reserve of `bytes` should have, if that is far less.
    fn instead_of(&self, bytes: u64) -> Option<u64> {
        Some(self.target()).filter(|target| *target <= bytes / 2)
    }

    /// What is asked for, so that a growing state does not ask each time.
    pub fn target(&self) -> u64 {
        let grown = self.checkpoint_bytes + self.checkpoint_bytes / 8;
        grown + self.segment_bytes + self.margin_bytes
    }
}

/// Whether a file of that name is a reserve: of an earlier life, unless this one made it.
pub(super) fn is_reserve(name: &str) -> bool {
    name.ends_with(SUFFIX)
}

impl Inner {
    /// The next checkpoint takes `bytes` at most.
    pub fn keep_room(&self, bytes: u64) {
        let mut log = self.log.borrow_mut();
        if log.config.mode == Mode::Memory {
            return;
        }
        log.room.checkpoint_bytes = bytes;
        let wanted = log.room.is_wanted() && !log.room.growing;
        drop(log);
        if wanted {
            self.keep.ring();
        }
    }

    /// Gives the reserve to a checkpoint: the file to write it in, where there is one.
    pub async fn lend_room(&self) -> Option<PathBuf> {
        self.log.borrow_mut().room.lent = true;
        self.room_has_grown().await;
        let mut held = self.log.borrow_mut().room.held.take();
        if let Some(Held { bytes, file: Some(path) }) = &held {
            held = self.exchange(path, *bytes).await.or(held);
        }
        let file = held.and_then(|held| held.file);
        self.log.borrow_mut().room.left.clone_from(&file);
        file
    }

    /// Bytes that nobody else can take.
    pub async fn set_aside(&self) -> u64 {
        self.room_has_grown().await;
        let log = self.log.borrow();
        let held = log.room.held.as_ref().filter(|held| held.file.is_some());
        held.map_or(0, |held| held.bytes)
    }

    async fn room_has_grown(&self) {
        std::future::poll_fn(|context| {
            if !self.log.borrow().room.growing {
                return std::task::Poll::Ready(());
            }
            self.await_progress(context);
            std::task::Poll::Pending
        })
        .await;
    }

    /// The checkpoint is written or given up. `before`, a file of this life that nobody needs any
    /// more, and its bytes: it is the reserve from now on, unless it is linked or exchanged.
    pub async fn room_is_back(&self, before: Option<(&Path, u64)>) {
        let mut held = None;
        // The next checkpoint is not written over somebody's copy that is a link.
        if let Some((before, bytes)) = before
            && self.io.disk().is_only_name(before).await.unwrap_or(true)
        {
            held = self.exchange(before, bytes).await;
            let file = fresh_path(&self.io, &self.checkpoint_directory);
            if held.is_none() && self.io.disk().rename(before, &file).await.is_ok() {
                let bytes = self.cut_to_need(&file, bytes).await;
                held = Some(Held { bytes, file: Some(file) });
            }
        }
        {
            let mut log = self.log.borrow_mut();
            log.room.lent = false;
            log.room.held = held;
            let is_wanted = log.room.is_wanted();
            log.room.refused &= is_wanted;
        }
        // One that waits after a refusal need not wait any longer.
        self.reserving.abort();
        self.keep.ring();
    }

    /// A reserve that fits, for a far larger one of `bytes`, which is disposed of. `None`, and that
    /// one stays, where it fits or the disk has no space for both.
    async fn exchange(&self, path: &Path, bytes: u64) -> Option<Held> {
        let target = self.log.borrow().room.instead_of(bytes)?;
        if !self.may_dispose(path, target).await {
            return None;
        }
        let held = hold(&self.io, &self.checkpoint_directory, None, target).await.ok()?;
        if self.dispose(path).await {
            return Some(held);
        }
        // One that stays is found at the next open.
        let _ = self.io.disk().remove(&held.file?).await;
        None
    }

    /// A reserve of `bytes` that a larger state left gives back, in one go, what is far more than
    /// the next checkpoint takes. Gives its size.
    async fn cut_to_need(&self, path: &Path, bytes: u64) -> u64 {
        let Some(target) = self.log.borrow().room.instead_of(bytes) else { return bytes };
        let how = OpenHow { write: true, ..OpenHow::READ };
        let cut = match self.io.disk().open(path, how).await {
            Ok(file) => {
                let _ = file.lock().await;
                file.truncate(target).await.is_ok()
            }
            Err(_) => false,
        };
        if cut { target } else { bytes }
    }
}

/// Takes over the reserves of earlier lives, each with its size: the largest is kept. Whether any
/// space went back to the disk.
pub(super) async fn take_over(
    io: &Io,
    directory: &Path,
    room: &mut Room,
    mut found: Vec<(u64, PathBuf)>,
) -> io::Result<bool> {
    found.sort();
    let mut is_freed = false;
    while let Some((bytes, path)) = found.pop() {
        let is_kept = room.held.is_none() && bytes > 0 && is_whole(io, &path, bytes).await;
        let file = fresh_path(io, directory);
        if is_kept && io.disk().rename(&path, &file).await.is_ok() {
            room.held = Some(Held { bytes, file: Some(file) });
            continue;
        }
        is_freed = true;
        match io.disk().remove(&path).await {
            // What a dead process began may end after it.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(is_freed)
}

/// Whether nothing of a dead process has the file open, and all its bytes have their place: a copy
/// of a data directory may have left them out.
async fn is_whole(io: &Io, path: &Path, bytes: u64) -> bool {
    let how = OpenHow { write: true, ..OpenHow::READ };
    let Ok(file) = io.disk().open(path, how).await else { return false };
    file.lock().await.is_ok() && file.allocate(bytes).await.is_ok()
}

/// Gives `bytes` of the reserve back to the disk, or all there is. Whether there was any.
pub(super) async fn give_back(
    io: &Io,
    directory: &Path,
    room: &mut Room,
    bytes: u64,
) -> io::Result<bool> {
    let Some(Held { bytes: held, file: Some(path) }) = room.held.take() else { return Ok(false) };
    // A file system may give the space back only when what was cut or removed is durable.
    if held > bytes {
        shorten(io, &path, held - bytes).await?.sync().await?;
        room.held = Some(Held { bytes: held - bytes, file: Some(path) });
    } else {
        io.disk().remove(&path).await?;
        io.disk().sync_dir(directory).await?;
    }
    Ok(true)
}

/// Starts to make or grow the reserve when it is short. One at a time.
pub(super) fn grow_when_short(inner: &Rc<Inner>) {
    let wanted = inner.log.borrow().room.is_wanted();
    if wanted {
        inner.reserving.start(&inner.io, "wal reserve", grow(inner.clone()));
    }
}

/// Makes or grows the reserve. A full disk is waited for.
async fn grow(inner: Rc<Inner>) {
    loop {
        let wait = {
            let mut log = inner.log.borrow_mut();
            if !log.room.is_wanted() || log.stopping {
                // The next need asks the disk anew.
                log.room.refused = false;
                return;
            }
            log.room.growing = true;
            log.config.zero_retry
        };
        let result = grow_once(&inner).await;
        {
            let mut log = inner.log.borrow_mut();
            if let Err(error) = &result
                && !log.room.refused
            {
                let error = plain(error);
                tracing::warn!(%error, "no room to set aside for the next checkpoint");
            }
            log.room.refused = result.is_err();
            log.room.growing = false;
        }
        inner.tell();
        inner.keep.ring();
        if result.is_ok() {
            return;
        }
        inner.io.sleep(wait).await;
    }
}

/// As much as is asked for, or at least as much as is needed.
async fn grow_once(inner: &Inner) -> io::Result<()> {
    let (held, left, target, needed) = {
        let mut log = inner.log.borrow_mut();
        let room = &mut log.room;
        (room.held.clone(), room.left.take(), room.target(), room.needed())
    };
    if let Some(left) = left {
        // It became a checkpoint, or it still lies there.
        let _ = inner.io.disk().remove(&left).await;
    }
    let mut result = hold(&inner.io, &inner.checkpoint_directory, held.as_ref(), target).await;
    if result.is_err() {
        result = hold(&inner.io, &inner.checkpoint_directory, held.as_ref(), needed).await;
    }
    let room = &mut inner.log.borrow_mut().room;
    if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Unsupported) {
        room.held = None;
    }
    room.held = Some(result?);
    Ok(())
}

/// Sets `bytes` aside, in the file that is there or in a fresh one. What is refused changes
/// nothing; `Unsupported` leaves no file.
async fn hold(io: &Io, directory: &Path, held: Option<&Held>, bytes: u64) -> io::Result<Held> {
    let known = held.and_then(|held| held.file.clone());
    let (path, before) = match known {
        Some(path) => (path, held.map_or(0, |held| held.bytes)),
        None => (fresh_path(io, directory), 0),
    };
    let file = io.disk().open(&path, OpenHow::CREATE).await?;
    // The next life sees whether anything is still done to it.
    let _ = file.lock().await;
    let error = match file.allocate(bytes).await {
        Ok(()) => return Ok(Held { bytes, file: Some(path) }),
        Err(error) => error,
    };
    let is_unsupported = error.kind() == io::ErrorKind::Unsupported;
    if before > 0 && !is_unsupported {
        // A part of what was refused may have been given: it goes back.
        file.truncate(before).await?;
    } else {
        drop(file);
        io.disk().remove(&path).await?;
    }
    if is_unsupported && io.disk().free_bytes(directory).await? >= bytes {
        return Ok(Held { bytes, file: None });
    }
    Err(error)
}

fn fresh_path(io: &Io, directory: &Path) -> PathBuf {
    directory.join(format!("{:016x}{SUFFIX}", io.random_u64()))
}
