//! The bulk plane: long sequential streams that must not disturb the shard.
//!
//! Contract: chunks are written or read in order; a finished writer's file is synced and renamed to
//! its final name, and the directory is synced. Which plane runs the job is the driver's choice:
//! a glommio executor, a plain thread, or the shard's own operations (simulation).
//!
//! ```text
//! shard: BulkWriter ──requests (at most BULK_CHUNKS_MAX chunks)──► thread of the job
//!                   ◄──────────── replies by mailbox ─────────────
//! ```

mod executor;
mod inline;
mod job;
mod threaded;
mod worker;

use std::io;
use std::path::{Path, PathBuf};

use crate::buffer::AlignedBuffer;
use crate::driver::BulkPlane;
use crate::exec::Io;
use crate::limits::{BULK_CHUNK_BYTES, DIRECT_ALIGN_BYTES};

use inline::{InlineReader, InlineWriter};
use threaded::{ThreadedReader, ThreadedWriter};

/// Writes one new file front to back.
pub struct BulkWriter {
    backend: Writer,
}

enum Writer {
    Inline(InlineWriter),
    Threaded(ThreadedWriter),
}

impl BulkWriter {
    /// Starts a file that will be named `target`; until `finish` it is `target` with `.partial`.
    ///
    /// # Errors
    /// The system's; [`is_full`](crate::is_full) tells a full disk.
    pub async fn create(io: &Io, target: &Path) -> io::Result<BulkWriter> {
        BulkWriter::create_from_reserve(io, target, None).await
    }

    /// As `create`, in the space of `room`, a file that nobody else uses: it becomes the new one.
    /// Without `room`, or when it is gone, the new file finds its own space.
    ///
    /// # Errors
    /// As `create`.
    pub async fn create_from_reserve(
        io: &Io,
        target: &Path,
        reserve: Option<&Path>,
    ) -> io::Result<BulkWriter> {
        let backend = match io.driver().bulk_plane() {
            BulkPlane::Inline => Writer::Inline(InlineWriter::create(io, target, reserve).await?),
            plane => Writer::Threaded(ThreadedWriter::create(io, plane, target, reserve).await?),
        };
        Ok(BulkWriter { backend })
    }

    /// Appends bytes. They are on their way when it returns, not yet durable.
    ///
    /// # Errors
    /// The system's, also of earlier bytes. The file is then removed by `discard`.
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.backend {
            Writer::Inline(writer) => writer.write(bytes).await,
            Writer::Threaded(writer) => writer.write(bytes).await,
        }
    }

    /// Ends the file: cut to its real size, synced, renamed, directory synced. Durable when it
    /// returns. Gives the size in bytes.
    ///
    /// # Errors
    /// The system's. Nothing is left of the file then, as far as the disk allows.
    pub async fn finish(self) -> io::Result<u64> {
        match self.backend {
            Writer::Inline(writer) => writer.finish().await,
            Writer::Threaded(writer) => writer.finish().await,
        }
    }

    /// Removes what was written so far.
    ///
    /// # Errors
    /// The system's.
    pub async fn discard(self) -> io::Result<()> {
        match self.backend {
            Writer::Inline(writer) => writer.discard().await,
            Writer::Threaded(writer) => writer.discard().await,
        }
    }
}

/// Reads one file front to back.
pub struct BulkReader {
    backend: Reader,
}

enum Reader {
    Inline(InlineReader),
    Threaded(ThreadedReader),
}

impl BulkReader {
    /// Opens a file.
    ///
    /// # Errors
    /// The system's.
    pub async fn open(io: &Io, path: &Path) -> io::Result<BulkReader> {
        let backend = match io.driver().bulk_plane() {
            BulkPlane::Inline => Reader::Inline(InlineReader::open(io, path).await?),
            plane => Reader::Threaded(ThreadedReader::open(io, plane, path).await?),
        };
        Ok(BulkReader { backend })
    }

    /// Size of the file in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        match &self.backend {
            Reader::Inline(reader) => reader.size(),
            Reader::Threaded(reader) => reader.size(),
        }
    }

    /// The next chunk, `None` at the end. A chunk of this reader that is `spent` is read into
    /// again: fresh memory costs a page fault for each of its pages.
    ///
    /// # Errors
    /// The system's; `UnexpectedEof` when the file became shorter.
    pub async fn next(
        &mut self,
        recycled: Option<AlignedBuffer>,
    ) -> io::Result<Option<AlignedBuffer>> {
        match &mut self.backend {
            Reader::Inline(reader) => reader.next(recycled).await,
            Reader::Threaded(reader) => reader.next(recycled).await,
        }
    }
}

/// Makes a file of `size` zero bytes under its final name `target`, durable in content and name
/// when it returns.
///
/// # Errors
/// The system's; [`is_full`](crate::is_full) tells a full disk.
pub async fn zero_file(io: &Io, target: &Path, size: u64) -> io::Result<()> {
    match io.driver().bulk_plane() {
        BulkPlane::Inline => {}
        plane => return threaded::zero_file(io, plane, target, size).await,
    }
    let mut writer = InlineWriter::create(io, target, None).await?;
    let zeros = vec![0u8; chunk_bytes(size)];
    let mut left = size;
    while left > 0 {
        let take = chunk_bytes(left);
        if let Err(error) = writer.write(&zeros[..take]).await {
            let _ = writer.discard().await;
            return Err(error);
        }
        left -= take as u64;
    }
    writer.finish().await.map(|_| ())
}

/// Bytes of the next chunk where so many are left.
fn chunk_bytes(left: u64) -> usize {
    usize::try_from(left).unwrap_or(usize::MAX).min(BULK_CHUNK_BYTES)
}

/// Room for the next chunk where so many bytes are left.
fn read_buffer(recycled: Option<AlignedBuffer>, left: u64) -> AlignedBuffer {
    let size = chunk_bytes(left).next_multiple_of(DIRECT_ALIGN_BYTES);
    let recycled = recycled.filter(|buffer| buffer.capacity() >= size);
    let mut buffer = recycled.unwrap_or_else(|| AlignedBuffer::zeroed(size));
    buffer.set_len(size);
    buffer
}

/// The name of a file until it is whole.
fn temporary_path(target: &Path) -> PathBuf {
    let mut name = target.as_os_str().to_owned();
    name.push(".partial");
    PathBuf::from(name)
}

/// The directory whose names must be durable for `target` to be.
fn parent_directory(target: &Path) -> &Path {
    match target.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}
