//! Bulk jobs that run on the shard itself, through its ordinary disk operations. The simulation
//! uses this backend.

use crate::planted::{self, Planted};
use std::io;
use std::path::{Path, PathBuf};

use super::{Throttle, temporary_path};
use crate::buffer::AlignedBuffer;
use crate::disk::{Durability, File, OpenFlags};
use crate::exec::Io;
use crate::limits::{BULK_CHUNK_BYTES, BULK_SYNC_BYTES, DIRECT_ALIGN_BYTES};

/// The inline backend of `BulkWriter`.
pub(super) struct InlineWriter {
    io: Io,
    file: File,
    target: PathBuf,
    buffer: Option<AlignedBuffer>,
    filled: usize,
    written: u64,
    unsynced: u64,
    /// This backend has no rate limit, so only the pauses of `Throttle::Device` have an effect.
    pub(super) throttle: Throttle,
}

impl InlineWriter {
    /// Creates `<target>.partial`. If the file `reserve` exists, it is renamed and overwritten, so
    /// that its disk space is reused.
    pub(super) async fn create(
        io: &Io,
        target: &Path,
        reserve: Option<&Path>,
    ) -> io::Result<InlineWriter> {
        let temporary = temporary_path(target);
        let taken = match reserve {
            Some(reserve) => io.disk().rename(reserve, &temporary).await.is_ok(),
            None => false,
        };
        let how = OpenFlags { create: true, exclusive: !taken, write: true, direct: true };
        let mut opened = io.disk().open(&temporary, how).await;
        // A `.partial` file that an earlier writer left behind is removed, not reused: that writer,
        // although killed, may still have a write or a truncation in flight, which would hit the
        // finished file.
        if opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
            io.disk().remove(&temporary).await?;
            opened = io.disk().open(&temporary, how).await;
        }
        let file = match opened {
            Ok(file) => file,
            Err(error) => {
                let _ = io.disk().remove(&temporary).await;
                return Err(error);
            }
        };
        if !taken {
            file.truncate(0).await?;
        }
        Ok(InlineWriter {
            io: io.clone(),
            file,
            target: target.to_path_buf(),
            buffer: None,
            filled: 0,
            written: 0,
            unsynced: 0,
            throttle: Throttle::Rate,
        })
    }

    pub(super) async fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let take = bytes.len().min(BULK_CHUNK_BYTES - self.filled);
            let buffer = self.next_slice(take);
            buffer.copy_from_slice(&bytes[..take]);
            self.filled += take;
            bytes = &bytes[take..];
            if self.filled == BULK_CHUNK_BYTES {
                let start = self.io.now();
                self.flush().await?;
                if let Some(rest) = self.throttle.rest_after(self.io.now().since(start)) {
                    self.io.sleep(rest).await;
                }
            }
        }
        Ok(())
    }

    /// Returns the part of the buffer for the next `size` bytes. The buffer grows on demand,
    /// because most files are far smaller than a chunk.
    fn next_slice(&mut self, size: usize) -> &mut [u8] {
        let (filled, needed) = (self.filled, self.filled + size);
        let fits = |buffer: &AlignedBuffer| buffer.capacity() >= needed;
        if !self.buffer.as_ref().is_some_and(fits) {
            let capacity = needed.next_power_of_two().clamp(DIRECT_ALIGN_BYTES, BULK_CHUNK_BYTES);
            let mut larger = AlignedBuffer::zeroed(capacity);
            if let Some(smaller) = &self.buffer {
                larger[..filled].copy_from_slice(&smaller[..filled]);
            }
            self.buffer = Some(larger);
        }
        let buffer = self.buffer.as_mut().expect("allocated above");
        &mut buffer[filled..needed]
    }

    async fn flush(&mut self) -> io::Result<()> {
        let Some(mut buffer) = self.buffer.take() else { return Ok(()) };
        let padded = self.filled.next_multiple_of(DIRECT_ALIGN_BYTES);
        buffer[self.filled..padded].fill(0);
        buffer.set_len(padded);
        let (result, mut buffer) =
            self.file.write_at(buffer, self.written, Durability::System).await;
        result?;
        self.written += self.filled as u64;
        self.unsynced += self.filled as u64;
        self.filled = 0;
        buffer.set_len(buffer.capacity());
        self.buffer = Some(buffer);
        if self.unsynced >= BULK_SYNC_BYTES {
            self.file.sync().await?;
            self.unsynced = 0;
        }
        Ok(())
    }

    /// Truncates the file to its real size, syncs it and closes it. Returns the size in bytes.
    pub(super) async fn finish(mut self) -> io::Result<u64> {
        self.flush().await?;
        self.file.truncate(self.written).await?;
        let is_checkpoint = self.target.extension().is_some_and(|ending| ending == "checkpoint");
        if !(is_checkpoint && planted::is(Planted::CheckpointNotSynced)) {
            self.file.sync().await?;
        }
        Ok(self.written)
    }
}
