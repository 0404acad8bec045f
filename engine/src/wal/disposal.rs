//! Space that nobody needs any more goes back to the disk a piece at a time.
//!
//! ```text
//!   dispose: opened, name removed ─► waits ─► cut, sync, pause, cut … ─► closed
//! ```
//!
//! A file system may tell its device of all that is freed at once, and the log's writes then wait
//! behind that (`docs/decisions/space-goes-back-in-pieces.md`). The files here have no name, so
//! neither a stop nor a crash leaves anything to a start. A disk that is nearly full has its space
//! back at once.

use std::io;
use std::path::Path;
use std::rc::Rc;

use ringbolt_io::{File, OpenFlags};

use crate::limits::{
    DISPOSAL_FILES_MAX, DISPOSAL_PAUSE, DISPOSAL_STEPS_PER_SEGMENT, WAL_SEGMENTS_SPARE,
};
use crate::wal::writer::Inner;

impl Inner {
    /// Removes a file's name now and its space by and by. False where that cannot be done or the
    /// space is needed: the file is then left to the caller.
    pub async fn dispose(&self, path: &Path) -> bool {
        if !self.may_dispose(path, 0).await {
            return false;
        }
        let how = OpenFlags { write: true, ..OpenFlags::READ };
        let Ok(file) = self.io.disk().open(path, how).await else { return false };
        if self.io.disk().remove(path).await.is_err() {
            return false;
        }
        self.disposed.borrow_mut().push_back((file, self.directory_of(path).to_path_buf()));
        self.maintenance_notify.notify();
        true
    }

    /// Whether `dispose` takes the file when `bytes` more of the disk are in use.
    pub async fn may_dispose(&self, path: &Path, bytes: u64) -> bool {
        // Somebody's copy that is a link would be cut with it.
        self.io.disk().is_only_name(path).await.unwrap_or(false)
            && self.has_space_to_spare(self.directory_of(path), bytes).await
            && self.disposed.borrow().len() < DISPOSAL_FILES_MAX
    }

    /// The directory of a segment, a checkpoint or a reserve.
    fn directory_of(&self, path: &Path) -> &Path {
        let is_segment = path.parent() == Some(&self.directory);
        if is_segment { &self.directory } else { &self.checkpoint_directory }
    }

    /// Whether `bytes` are free on the file system of `directory` beside what the log may ask of it
    /// next: a reserve and spare segments.
    async fn has_space_to_spare(&self, directory: &Path, bytes: u64) -> bool {
        let free = self.io.disk().free_bytes(directory).await.unwrap_or(0);
        let state = self.state.borrow();
        let segments = WAL_SEGMENTS_SPARE as u64 * state.config.segment_bytes_max;
        // A quota refuses what the file system calls free.
        let (is_short, needed) = if state.config.shares_file_system() {
            (
                state.reservation.is_short() || state.zeroing_failed,
                state.reservation.target_bytes() + segments,
            )
        } else if directory == self.directory {
            (state.zeroing_failed, segments)
        } else {
            (state.reservation.is_short(), state.reservation.target_bytes())
        };
        !is_short && free >= bytes + needed
    }
}

/// Starts to cut down what was disposed of. One task at a time.
pub(super) fn start_disposal_if_needed(inner: &Rc<Inner>) {
    if !inner.disposed.borrow().is_empty() {
        inner.disposing.start(&inner.io, "wal disposal", truncate_all(inner.clone()));
    }
}

async fn truncate_all(inner: Rc<Inner>) {
    loop {
        let Some((file, directory)) = inner.disposed.borrow().front().cloned() else { return };
        // What is left of it goes as it is closed.
        let _ = truncate_gradually(&inner, &file, &directory).await;
        inner.disposed.borrow_mut().pop_front();
        inner.maintenance_notify.notify();
    }
}

async fn truncate_gradually(inner: &Inner, file: &File, directory: &Path) -> io::Result<()> {
    // A loss of power must not bring the name back with half of its file.
    inner.io.disk().sync_dir(directory).await?;
    let step = inner.state.borrow().config.segment_bytes_max / DISPOSAL_STEPS_PER_SEGMENT;
    let mut size = file.size_at_open();
    while size > 0 && inner.has_space_to_spare(directory, 0).await {
        size = size.saturating_sub(step);
        file.truncate(size).await?;
        // Or a journal gathers the pieces of seconds and frees them together.
        file.sync().await?;
        inner.io.sleep(DISPOSAL_PAUSE).await;
    }
    Ok(())
}
