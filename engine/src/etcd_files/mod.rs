//! etcd's own file formats, for moving in and out: the bbolt database, which is also the snapshot
//! file, and the WAL. Nothing here opens a file.

pub mod bbolt;
pub mod buckets;
pub mod export;
pub mod import;
pub mod log;
pub mod v2_store;

/// A file that the caller has opened for reading.
pub trait ReadAt {
    /// The size of the file.
    fn size(&self) -> u64;

    /// Fills `buffer` with the bytes at `offset`.
    ///
    /// # Errors
    /// An I/O error, or the file ends before the buffer is full.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()>;
}

impl ReadAt for &[u8] {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()> {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.get(offset..));
        let bytes = rest.and_then(|rest| rest.get(..buffer.len()));
        buffer.copy_from_slice(bytes.ok_or(std::io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}
