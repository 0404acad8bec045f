//! Writing a checkpoint, piece by piece.

use std::io;
use std::path::Path;

use ringbolt_io::Io;
use ringbolt_io::bulk::BulkWriter;

use crate::checkpoint::files::file_name;
use crate::checkpoint::format::{
    CHUNK_HEADER_BYTES, Footer, HEADER_BYTES, Header, Section, encode_chunk_header, extend_root,
    initial_root,
};
use crate::limits::{CHECKPOINT_CHUNK_BYTES_MAX, CHECKPOINT_PIECE_BYTES_MAX};

/// A checkpoint being written. Nothing of it counts before `finish`.
pub struct Writer {
    bulk: BulkWriter,
    file: String,
    chunks: u64,
    bytes: u64,
    root: u64,
}

/// A checkpoint that is durable and has its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// Its file name in the directory.
    pub file: String,
    /// Its root hash, to be named in the log.
    pub root: u64,
    /// Its size in bytes.
    pub bytes: u64,
}

impl Writer {
    /// Starts a checkpoint in `directory`, under a name of its own (S2), in the space of the file
    /// `room` if there is one.
    ///
    /// # Errors
    /// The system's; [`ringbolt_io::is_full`] tells a full disk. Never stops the log: try again
    /// later.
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
        Ok(Writer { bulk, file, chunks: 0, bytes: 0, root: initial_root(&bytes) })
    }

    /// Appends one piece of a section; `load` hands on the same pieces in the same order.
    ///
    /// # Errors
    /// The system's. The caller then discards.
    pub async fn write_payload(&mut self, section: Section, payload: &[u8]) -> io::Result<()> {
        assert!(payload.len() <= CHECKPOINT_PIECE_BYTES_MAX, "a piece of {} bytes", payload.len());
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

    /// Ends the checkpoint: durable in content and name when it returns (S1).
    ///
    /// # Errors
    /// The system's. What was written is then stale; `clean` removes it.
    pub async fn finish(self) -> io::Result<Written> {
        let Writer { mut bulk, file, chunks, bytes, root } = self;
        let end = Footer { chunks, bytes, root }.encode();
        let written = async {
            bulk.write(&encode_chunk_header(None, false, &end)).await?;
            bulk.write(&end).await
        };
        if let Err(error) = written.await {
            let _ = bulk.discard().await;
            return Err(error);
        }
        let bytes = bulk.finish().await?;
        Ok(Written { file, root, bytes })
    }

    /// Gives the checkpoint up.
    ///
    /// # Errors
    /// The system's; `clean` removes what stays.
    pub async fn discard(self) -> io::Result<()> {
        self.bulk.discard().await
    }
}
