//! The bulk plane: large sequential file I/O (checkpoints) that must not delay the shard.
//!
//! Chunks are written in order. A finished file has been synced and renamed to its final
//! name, and its directory has been synced. The driver chooses where a job runs: on a glommio
//! executor, on a thread with blocking I/O, or on the shard itself (in the simulation).
//!
//! ```text
//! shard: BulkWriter ──requests (at most BULK_CHUNKS_MAX chunks)──► worker thread
//!                   ◄─────────── responses by mailbox ────────────
//! ```

mod executor;
mod inline;
mod job;
mod threaded;
mod worker;
mod worker_file;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::buffer::AlignedBuffer;
use crate::disk::{Disk, OpenFlags};
use crate::driver::BulkPlane;
use crate::exec::Io;
use crate::limits::{BULK_CHUNK_BYTES, BULK_REST_FACTOR, BULK_REST_MAX, DIRECT_ALIGN_BYTES};

use inline::InlineWriter;
use threaded::ThreadedWriter;
pub use worker_file::WorkerFile;

/// Writes a new file sequentially. The file appears under its final name only when it is complete.
pub struct BulkWriter {
    backend: Writer,
    /// The file is renamed and removed on the shard, not on the worker thread, so that the shard's
    /// guards can refuse those calls if the directory was deleted or moved.
    disk: Disk,
    target: PathBuf,
}

enum Writer {
    Inline(InlineWriter),
    Threaded(ThreadedWriter),
}

/// How much a `BulkWriter` slows itself down, to leave the disk to WAL writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Throttle {
    /// The writer writes whole chunks without a pause.
    Off,
    /// The writer writes in small steps, under a rate limit that only a fast device reaches.
    Rate,
    /// As `Rate`, and it also pauses after each step, in proportion to how long that step took.
    Device,
}

impl Throttle {
    /// How long to pause after a write or sync that `took` this long, if at all.
    fn rest_after(self, took: Duration) -> Option<Duration> {
        (self == Throttle::Device).then(|| (took * BULK_REST_FACTOR).min(BULK_REST_MAX))
    }
}

impl BulkWriter {
    /// Creates `<target>.partial`, which `finish` renames to `target`.
    ///
    /// # Errors
    /// Any OS error; [`is_disk_full`](crate::is_disk_full) detects ENOSPC.
    pub async fn create(io: &Io, target: &Path) -> io::Result<BulkWriter> {
        BulkWriter::create_from_reserve(io, target, None).await
    }

    /// Like `create`, but reuses the disk space of the preallocated file `reserve`, which is
    /// renamed and overwritten. The caller must be its only user. If `reserve` is `None` or does
    /// not exist, the new file allocates its own space.
    ///
    /// # Errors
    /// As for `create`.
    pub async fn create_from_reserve(
        io: &Io,
        target: &Path,
        reserve: Option<&Path>,
    ) -> io::Result<BulkWriter> {
        let backend = match io.driver().bulk_plane() {
            BulkPlane::Inline => Writer::Inline(InlineWriter::create(io, target, reserve).await?),
            plane => {
                io.disk().permit_change(target).await?;
                Writer::Threaded(ThreadedWriter::create(io, plane, target, reserve).await?)
            }
        };
        Ok(BulkWriter { backend, disk: io.disk(), target: target.to_path_buf() })
    }

    /// Appends bytes. They may still be buffered on return and are not durable until `finish`.
    ///
    /// # Errors
    /// Any OS error, possibly from an earlier write. The caller then removes the file with
    /// `discard`.
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.backend {
            Writer::Inline(writer) => writer.write(bytes).await,
            Writer::Threaded(writer) => writer.write(bytes).await,
        }
    }

    /// Sets the throttle for later bytes. It is `Throttle::Rate` at first.
    pub fn set_throttle(&mut self, throttle: Throttle) {
        match &mut self.backend {
            Writer::Inline(writer) => writer.throttle = throttle,
            Writer::Threaded(writer) => writer.throttle = throttle,
        }
    }

    /// Truncates the file to its real size, syncs it, renames it and syncs the directory. The file
    /// is durable on return. Returns its size in bytes.
    ///
    /// # Errors
    /// Any OS error. The file is then removed, on a best-effort basis.
    pub async fn finish(self) -> io::Result<u64> {
        let BulkWriter { backend, disk, target } = self;
        let temporary = temporary_path(&target);
        let committed = async {
            let size = match backend {
                Writer::Inline(writer) => writer.finish().await?,
                Writer::Threaded(writer) => writer.finish().await?,
            };
            disk.rename(&temporary, &target).await?;
            disk.sync_dir(parent_directory(&target)).await.map(|()| size)
        };
        let ended = committed.await;
        if ended.is_err() {
            for path in [&target, &temporary] {
                let _ = disk.remove(path).await;
            }
        }
        ended
    }

    /// Abandons the job and removes the partial file.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn discard(self) -> io::Result<()> {
        match self.backend {
            Writer::Inline(writer) => drop(writer),
            Writer::Threaded(writer) => writer.close().await,
        }
        self.disk.remove(&temporary_path(&self.target)).await
    }
}

/// Reads a whole file, with direct I/O if that is granted.
///
/// # Errors
/// Any OS error; `UnexpectedEof` if the file shrank after it was opened.
pub async fn read_all(io: &Io, path: &Path) -> io::Result<Vec<u8>> {
    let file = io.disk().open(path, OpenFlags::READ_DIRECT).await?;
    let mut bytes = Vec::new();
    while let left @ 1.. = file.size_at_open().saturating_sub(bytes.len() as u64) {
        let buffer = AlignedBuffer::zeroed(chunk_bytes(left).next_multiple_of(DIRECT_ALIGN_BYTES));
        let (count, buffer) = file.read_at(buffer, bytes.len() as u64).await;
        let count = count?;
        if count < chunk_bytes(left) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        bytes.extend_from_slice(&buffer[..count]);
    }
    Ok(bytes)
}

/// The size of the next chunk when `left` bytes remain.
fn chunk_bytes(left: u64) -> usize {
    usize::try_from(left).unwrap_or(usize::MAX).min(BULK_CHUNK_BYTES)
}

/// The path that a file has until it is complete.
#[must_use]
pub fn temporary_path(target: &Path) -> PathBuf {
    let mut name = target.as_os_str().to_owned();
    name.push(".partial");
    PathBuf::from(name)
}

/// The directory that must be synced to make the name `target` durable.
pub(crate) fn parent_directory(target: &Path) -> &Path {
    match target.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}
