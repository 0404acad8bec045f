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
//! `keeper::remove_surplus_segments`, `keeper::shrink_unused_segments`.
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

use ringbolt_io::{Io, OpenFlags, error_text};

use crate::wal::segment::shorten;
use crate::wal::types::Mode;
use crate::wal::writer::Inner;

/// End of the name of a reserve.
const SUFFIX: &str = ".reserve";

/// What holds space for the next checkpoint.
#[derive(Debug, Default)]
pub(super) struct Reservation {
    /// What may be written between two looks at it.
    margin_bytes: u64,
    /// What the next life may take for its first segment.
    segment_bytes: u64,
    /// What the next checkpoint takes at most; 0 while nobody said.
    checkpoint_bytes: u64,
    /// What is left free for it while nobody said.
    estimated_bytes: u64,
    reserve: Option<Reserve>,
    /// The next checkpoint is being written in it.
    in_use: bool,
    /// The disk is being asked.
    growing: bool,
    /// The last attempt was refused.
    allocation_failed: bool,
    /// A file that was lent and may be left over.
    leftover: Option<PathBuf>,
}

#[derive(Clone, Debug)]
struct Reserve {
    bytes: u64,
    /// `None` where the file system cannot set space aside: it was seen to be free, no more.
    file: Option<PathBuf>,
}

impl Reservation {
    /// Nothing yet. `margin_bytes` may be written between two looks at it; `segment_bytes` are what
    /// the next life may take for its first segment.
    pub fn new(margin_bytes: u64, segment_bytes: u64) -> Reservation {
        Reservation { margin_bytes, segment_bytes, ..Reservation::default() }
    }

    /// Whether ordinary writes must wait for the reserve.
    pub fn is_short(&self) -> bool {
        self.allocation_failed && self.needs_growth()
    }

    /// A checkpoint of an earlier life took `bytes`.
    pub fn note_checkpoint(&mut self, bytes: u64) {
        self.checkpoint_bytes = self.checkpoint_bytes.max(bytes);
    }

    /// Until somebody says what the next checkpoint takes, `bytes` are left free for it.
    pub fn set_estimate(&mut self, bytes: u64) {
        self.estimated_bytes = bytes;
    }

    /// An earlier life had set `bytes` aside: what it had them for is less, as `target` has it.
    pub fn note_reserve(&mut self, bytes: u64) {
        self.note_checkpoint(bytes.saturating_sub(self.margin_bytes + self.segment_bytes) / 9 * 8);
    }

    /// Bytes of the disk that are meant for it and that it has not got yet.
    pub fn missing_bytes(&self) -> u64 {
        if self.checkpoint_bytes == 0 {
            return self.estimated_bytes;
        }
        if self.in_use || self.needs_growth() {
            return self.target_bytes().saturating_sub(self.reserved_bytes());
        }
        0
    }

    /// Whether there should be more of it.
    fn needs_growth(&self) -> bool {
        !self.in_use && self.checkpoint_bytes > 0 && self.reserved_bytes() < self.required_bytes()
    }

    /// What the next checkpoint takes at most.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.checkpoint_bytes
    }

    /// Bytes set aside.
    pub fn reserved_bytes(&self) -> u64 {
        self.reserve.as_ref().map_or(0, |reserve| reserve.bytes)
    }

    fn required_bytes(&self) -> u64 {
        self.checkpoint_bytes + self.segment_bytes + self.margin_bytes / 2
    }

    /// What a reserve of `bytes` should have, if that is far less.
    fn shrink_target(&self, bytes: u64) -> Option<u64> {
        Some(self.target_bytes()).filter(|target| *target <= bytes / 2)
    }

    /// What is asked for, so that a growing state does not ask each time.
    pub fn target_bytes(&self) -> u64 {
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
    pub fn reserve_checkpoint_space(&self, bytes: u64) {
        let mut state = self.state.borrow_mut();
        if state.config.mode == Mode::Memory {
            return;
        }
        state.reservation.checkpoint_bytes = bytes;
        let wanted = state.reservation.needs_growth() && !state.reservation.growing;
        drop(state);
        if wanted {
            self.maintenance_notify.notify();
        }
    }

    /// Gives the reserve to a checkpoint: the file to write it in, where there is one.
    pub async fn take_reserve(&self) -> Option<PathBuf> {
        self.state.borrow_mut().reservation.in_use = true;
        self.wait_for_growth().await;
        let mut reserve = self.state.borrow_mut().reservation.reserve.take();
        if let Some(Reserve { bytes, file: Some(path) }) = &reserve {
            reserve = self.replace_oversized(path, *bytes).await.or(reserve);
        }
        let file = reserve.and_then(|reserve| reserve.file);
        self.state.borrow_mut().reservation.leftover.clone_from(&file);
        file
    }

    /// Bytes that nobody else can take.
    pub async fn reserved_bytes(&self) -> u64 {
        self.wait_for_growth().await;
        let state = self.state.borrow();
        let reserve = state.reservation.reserve.as_ref().filter(|reserve| reserve.file.is_some());
        reserve.map_or(0, |reserve| reserve.bytes)
    }

    async fn wait_for_growth(&self) {
        std::future::poll_fn(|context| {
            if !self.state.borrow().reservation.growing {
                return std::task::Poll::Ready(());
            }
            self.register_waiter(context);
            std::task::Poll::Pending
        })
        .await;
    }

    /// The checkpoint is written or given up. `before`, a file of this life that nobody needs any
    /// more, and its bytes: it is the reserve from now on, unless it is linked or exchanged.
    pub async fn return_reserve(&self, before: Option<(&Path, u64)>) {
        let mut reserve = None;
        // The next checkpoint is not written over somebody's copy that is a link.
        if let Some((before, bytes)) = before
            && self.io.disk().is_only_name(before).await.unwrap_or(true)
        {
            reserve = self.replace_oversized(before, bytes).await;
            let file = random_path(&self.io, &self.checkpoint_directory);
            if reserve.is_none() && self.io.disk().rename(before, &file).await.is_ok() {
                let bytes = self.truncate_oversized(&file, bytes).await;
                reserve = Some(Reserve { bytes, file: Some(file) });
            }
        }
        {
            let mut state = self.state.borrow_mut();
            state.reservation.in_use = false;
            state.reservation.reserve = reserve;
            let is_wanted = state.reservation.needs_growth();
            state.reservation.allocation_failed &= is_wanted;
        }
        // One that waits after a refusal need not wait any longer.
        self.reserving.abort();
        self.maintenance_notify.notify();
    }

    /// A reserve that fits, for a far larger one of `bytes`, which is disposed of. `None`, and that
    /// one stays, where it fits or the disk has no space for both.
    async fn replace_oversized(&self, path: &Path, bytes: u64) -> Option<Reserve> {
        let target = self.state.borrow().reservation.shrink_target(bytes)?;
        if !self.may_dispose(path, target).await {
            return None;
        }
        let reserve = preallocate(&self.io, &self.checkpoint_directory, None, target).await.ok()?;
        if self.dispose(path).await {
            return Some(reserve);
        }
        // One that stays is found at the next open.
        let _ = self.io.disk().remove(&reserve.file?).await;
        None
    }

    /// A reserve of `bytes` that a larger state left gives back, in one go, what is far more than
    /// the next checkpoint takes. Gives its size.
    async fn truncate_oversized(&self, path: &Path, bytes: u64) -> u64 {
        let Some(target) = self.state.borrow().reservation.shrink_target(bytes) else {
            return bytes;
        };
        let how = OpenFlags { write: true, ..OpenFlags::READ };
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
pub(super) async fn adopt(
    io: &Io,
    directory: &Path,
    reservation: &mut Reservation,
    mut found: Vec<(u64, PathBuf)>,
) -> io::Result<bool> {
    found.sort();
    let mut is_freed = false;
    while let Some((bytes, path)) = found.pop() {
        let is_kept =
            reservation.reserve.is_none() && bytes > 0 && is_usable(io, &path, bytes).await;
        let file = random_path(io, directory);
        if is_kept && io.disk().rename(&path, &file).await.is_ok() {
            reservation.reserve = Some(Reserve { bytes, file: Some(file) });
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
async fn is_usable(io: &Io, path: &Path, bytes: u64) -> bool {
    let how = OpenFlags { write: true, ..OpenFlags::READ };
    let Ok(file) = io.disk().open(path, how).await else { return false };
    file.lock().await.is_ok() && file.allocate(bytes).await.is_ok()
}

/// Gives `bytes` of the reserve back to the disk, or all there is. Whether there was any.
pub(super) async fn release(
    io: &Io,
    directory: &Path,
    reservation: &mut Reservation,
    bytes: u64,
) -> io::Result<bool> {
    let Some(Reserve { bytes: reserve, file: Some(path) }) = reservation.reserve.take() else {
        return Ok(false);
    };
    // A file system may give the space back only when what was cut or removed is durable.
    if reserve > bytes {
        shorten(io, &path, reserve - bytes).await?.sync().await?;
        reservation.reserve = Some(Reserve { bytes: reserve - bytes, file: Some(path) });
    } else {
        io.disk().remove(&path).await?;
        io.disk().sync_dir(directory).await?;
    }
    Ok(true)
}

/// Starts to make or grow the reserve when it is short. One at a time.
pub(super) fn start_growth_if_needed(inner: &Rc<Inner>) {
    let wanted = inner.state.borrow().reservation.needs_growth();
    if wanted {
        inner.reserving.start(&inner.io, "wal reserve", grow(inner.clone()));
    }
}

/// Makes or grows the reserve. A full disk is waited for.
async fn grow(inner: Rc<Inner>) {
    loop {
        let wait = {
            let mut state = inner.state.borrow_mut();
            if !state.reservation.needs_growth() || state.stopping {
                // The next need asks the disk anew.
                state.reservation.allocation_failed = false;
                return;
            }
            state.reservation.growing = true;
            state.config.retry_interval
        };
        let result = grow_once(&inner).await;
        {
            let mut state = inner.state.borrow_mut();
            if let Err(error) = &result
                && !state.reservation.allocation_failed
            {
                let error = error_text(error);
                tracing::warn!(%error, "no room to set aside for the next checkpoint");
            }
            state.reservation.allocation_failed = result.is_err();
            state.reservation.growing = false;
        }
        inner.notify_waiters();
        inner.maintenance_notify.notify();
        if result.is_ok() {
            return;
        }
        inner.io.sleep(wait).await;
    }
}

/// As much as is asked for, or at least as much as is needed.
async fn grow_once(inner: &Inner) -> io::Result<()> {
    let (reserve, leftover, target, required) = {
        let mut state = inner.state.borrow_mut();
        let reservation = &mut state.reservation;
        (
            reservation.reserve.clone(),
            reservation.leftover.take(),
            reservation.target_bytes(),
            reservation.required_bytes(),
        )
    };
    if let Some(leftover) = leftover {
        // It became a checkpoint, or it still lies there.
        let _ = inner.io.disk().remove(&leftover).await;
    }
    let mut result =
        preallocate(&inner.io, &inner.checkpoint_directory, reserve.as_ref(), target).await;
    if result.is_err() {
        result =
            preallocate(&inner.io, &inner.checkpoint_directory, reserve.as_ref(), required).await;
    }
    let reservation = &mut inner.state.borrow_mut().reservation;
    if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Unsupported) {
        reservation.reserve = None;
    }
    reservation.reserve = Some(result?);
    Ok(())
}

/// Sets `bytes` aside, in the file that is there or in a fresh one. What is refused changes
/// nothing; `Unsupported` leaves no file.
async fn preallocate(
    io: &Io,
    directory: &Path,
    reserve: Option<&Reserve>,
    bytes: u64,
) -> io::Result<Reserve> {
    let known = reserve.and_then(|reserve| reserve.file.clone());
    let (path, before) = match known {
        Some(path) => (path, reserve.map_or(0, |reserve| reserve.bytes)),
        None => (random_path(io, directory), 0),
    };
    let file = io.disk().open(&path, OpenFlags::CREATE).await?;
    // The next life sees whether anything is still done to it.
    let _ = file.lock().await;
    let error = match file.allocate(bytes).await {
        Ok(()) => return Ok(Reserve { bytes, file: Some(path) }),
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
        return Ok(Reserve { bytes, file: None });
    }
    Err(error)
}

fn random_path(io: &Io, directory: &Path) -> PathBuf {
    directory.join(format!("{:016x}{SUFFIX}", io.random_u64()))
}
