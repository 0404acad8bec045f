//! A file for random-access reads on the worker thread of an [`Offload`](crate::Offload).

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{chunk_bytes, read_all};
use crate::driver::BulkPlane;
use crate::exec::Io;
use crate::limits::BULK_CHUNK_BYTES;

/// An open file that no longer changes. Its reads block, so do not call them on a shard's thread.
pub struct WorkerFile {
    source: Source,
    size: u64,
}

enum Source {
    /// The whole file in memory. The simulation uses this, because it has no worker thread that
    /// could block on the simulated disk.
    Copy(Vec<u8>),
    File(File),
}

impl WorkerFile {
    /// Opens the file with a blocking call. Use it only for a file that was just written, so that
    /// the call does not have to wait for the disk.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn open(io: &Io, path: &Path) -> io::Result<WorkerFile> {
        if io.driver().bulk_plane() == BulkPlane::Inline {
            let bytes = read_all(io, path).await?;
            return Ok(WorkerFile { size: bytes.len() as u64, source: Source::Copy(bytes) });
        }
        let file = File::open(path)?;
        Ok(WorkerFile { size: file.metadata()?.len(), source: Source::File(file) })
    }

    /// The size of the file.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Reads the whole file once, sequentially, so that later small reads hit the page cache.
    ///
    /// # Errors
    /// Any OS error.
    pub fn prefetch(&self) -> io::Result<()> {
        let mut buffer = vec![0; chunk_bytes(self.size)];
        let read = |at| self.read_at(&mut buffer[..chunk_bytes(self.size - at)], at);
        (0..self.size).step_by(BULK_CHUNK_BYTES).try_for_each(read)
    }

    /// Fills `buffer` with the bytes at `offset`.
    ///
    /// # Errors
    /// Any OS error, or the file ends before the buffer is full.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.source {
            Source::File(file) => file.read_exact_at(buffer, offset),
            Source::Copy(bytes) => {
                let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..));
                io::Read::read_exact(&mut rest.ok_or(ErrorKind::UnexpectedEof)?, buffer)
            }
        }
    }
}
