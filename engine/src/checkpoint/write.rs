//! Writes a checkpoint, one payload at a time.

use std::io;
use std::path::Path;
use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_io::bulk::{BulkWriter, Throttle};

use crate::checkpoint::files::file_name;
use crate::checkpoint::format::{
    CHUNK_HEADER_BYTES, Footer, HEADER_BYTES, Header, Section, encode_chunk_header, extend_root,
    initial_root,
};
use crate::limits::{CHECKPOINT_CHUNK_BYTES_MAX, CHECKPOINT_PIECE_BYTES_MAX};

/// A checkpoint being written. Recovery ignores its file until `finish` has renamed it.
pub struct Writer {
    io: Io,
    bulk: BulkWriter,
    file: String,
    chunks: u64,
    bytes: u64,
    root: u64,
}

/// A finished, durable checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// The file name within the checkpoint directory.
    pub file: String,
    /// The root hash, for the WAL's checkpoint record.
    pub root: u64,
    /// The file size.
    pub bytes: u64,
    /// The time to write the last buffers, sync the file and rename it.
    pub sync_time: Duration,
}

impl Writer {
    /// Starts a checkpoint in `directory` under a unique name (CF2). If `reserve` is given, that
    /// preallocated file is reused for it.
    ///
    /// # Errors
    /// An I/O error; [`ringbolt_io::is_disk_full`] identifies ENOSPC. It does not affect the WAL,
    /// and the caller may retry later.
    pub async fn create(
        io: &Io,
        directory: &Path,
        header: Header,
        reserve: Option<&Path>,
    ) -> io::Result<Writer> {
        let file = file_name(header.index, io.random_u64());
        let mut bulk = BulkWriter::create_from_reserve(io, &directory.join(&file), reserve).await?;
        let bytes: [u8; HEADER_BYTES] = header.encode();
        if let Err(error) = bulk.write(&bytes).await {
            let _ = bulk.discard().await;
            return Err(error);
        }
        Ok(Writer { io: io.clone(), bulk, file, chunks: 0, bytes: 0, root: initial_root(&bytes) })
    }

    /// Appends one payload to `section`. `load` returns the same payloads in the same order.
    ///
    /// # Errors
    /// An I/O error. The caller must then call `discard`.
    pub async fn write_payload(&mut self, section: Section, payload: &[u8]) -> io::Result<()> {
        assert!(
            payload.len() <= CHECKPOINT_PIECE_BYTES_MAX,
            "a payload of {} bytes",
            payload.len()
        );
        let mut rest = payload;
        loop {
            let (data, left) = rest.split_at(rest.len().min(CHECKPOINT_CHUNK_BYTES_MAX));
            let header = encode_chunk_header(Some(section), !left.is_empty(), data);
            self.write_chunk(&header, data).await?;
            rest = left;
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    /// The payload bytes appended so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sets the throttle for later payloads.
    pub fn set_throttle(&mut self, throttle: Throttle) {
        self.bulk.set_throttle(throttle);
    }

    async fn write_chunk(
        &mut self,
        header: &[u8; CHUNK_HEADER_BYTES],
        data: &[u8],
    ) -> io::Result<()> {
        self.bulk.write(header).await?;
        self.bulk.write(data).await?;
        self.chunks += 1;
        self.bytes += data.len() as u64;
        self.root = extend_root(self.root, header);
        Ok(())
    }

    /// Writes the footer and renames the file. Its content and name are durable on return (CF1).
    ///
    /// # Errors
    /// An I/O error. `remove_stale` removes any file that is left.
    pub async fn finish(self) -> io::Result<Written> {
        let Writer { io, mut bulk, file, chunks, bytes, root } = self;
        let end = Footer { chunks, bytes, root }.encode();
        let written = async {
            bulk.write(&encode_chunk_header(None, false, &end)).await?;
            bulk.write(&end).await
        };
        if let Err(error) = written.await {
            let _ = bulk.discard().await;
            return Err(error);
        }
        let start = io.now();
        let bytes = bulk.finish().await?;
        Ok(Written { file, root, bytes, sync_time: io.now().since(start) })
    }

    /// Abandons the checkpoint and removes its file.
    ///
    /// # Errors
    /// An I/O error. `remove_stale` removes any file that is left.
    pub async fn discard(self) -> io::Result<()> {
        self.bulk.discard().await
    }
}
