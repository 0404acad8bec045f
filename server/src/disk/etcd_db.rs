//! Reads etcd's database file for `ringbolt_engine::etcd_files`, without running out of memory.
//!
//! The size of the file says little about the memory that its store needs, because most of its
//! pages may be free. So the reads watch the process's resident memory, and fail with a message
//! before the kernel would kill the process.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use ringbolt_connect::quantity::size_text;
use ringbolt_engine::etcd_files::ReadAt;
use ringbolt_engine::replica::MemoryLimit;
use ringbolt_io::{error_text, process};

use crate::limits::{ETCD_FILE_MEMORY_CHECK_BYTES, ETCD_FILE_READ_BYTES};

/// The size of an etcd database is a multiple of this, so a file's size shows whether a SHA-256
/// digest follows the database.
const SECTOR_BYTES: u64 = 512;
const DIGEST_BYTES: u64 = SHA256_OUTPUT_LEN as u64;

/// A file of etcd, open for reading. It takes no lock.
#[derive(Debug)]
pub struct EtcdFile {
    file: File,
    size: u64,
    /// The memory of the machine or the container, if it is known.
    memory_bytes: Option<u64>,
    /// The bytes read since the last check of the memory.
    unchecked_bytes: Cell<usize>,
}

impl EtcdFile {
    /// Opens the file at `path`.
    ///
    /// # Errors
    /// Any OS error.
    pub fn open(path: &Path) -> io::Result<EtcdFile> {
        EtcdFile::new(File::open(path)?)
    }

    /// Reads from an open regular file, up to its present size.
    ///
    /// # Errors
    /// Any OS error.
    pub fn new(file: File) -> io::Result<EtcdFile> {
        let (size, memory_bytes) = (file.metadata()?.len(), process::memory_bytes());
        Ok(EtcdFile { file, size, memory_bytes, unchecked_bytes: Cell::new(0) })
    }

    /// Reads the first `size` bytes in order, and passes them to `take` in pieces.
    ///
    /// This also fills the page cache. An import reads single pages in key order, which from a
    /// cold disk is many times slower.
    ///
    /// # Errors
    /// Any OS error.
    pub fn read_through(&self, size: u64, take: &mut dyn FnMut(&[u8])) -> io::Result<()> {
        let mut buffer = vec![0; ETCD_FILE_READ_BYTES];
        for offset in (0..size).step_by(ETCD_FILE_READ_BYTES) {
            buffer.truncate(usize::try_from(size - offset).unwrap_or(usize::MAX));
            self.file.read_exact_at(&mut buffer, offset)?;
            take(&buffer);
        }
        Ok(())
    }

    /// Whether the file ends with the SHA-256 digest that `etcdctl snapshot save` appends.
    #[must_use]
    pub fn has_digest(&self) -> bool {
        self.size % SECTOR_BYTES == DIGEST_BYTES
    }

    /// Compares the digest of a file that has one with the file's content. `progress` gets the size
    /// of each piece that is read.
    ///
    /// # Errors
    /// The file cannot be read, or is corrupt.
    pub fn verify_digest(&self, progress: &mut dyn FnMut(u64)) -> Result<(), String> {
        assert!(self.has_digest());
        let (size, mut context) = (self.size - DIGEST_BYTES, Context::new(&SHA256));
        let mut stored = [0; SHA256_OUTPUT_LEN];
        let read = self.read_through(size, &mut |piece| {
            context.update(piece);
            progress(piece.len() as u64);
        });
        let read = read.and_then(|()| self.read_at(&mut stored, size));
        read.map_err(|error| format!("cannot read it: {}", error_text(&error)))?;
        let computed = context.finish();
        if computed.as_ref() == stored {
            return Ok(());
        }
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        Err(format!(
            "it is corrupt: expected sha256 {}, got {}; use another copy",
            hex(&stored),
            hex(computed.as_ref())
        ))
    }

    fn check_memory(&self) -> io::Result<()> {
        let Some(total) = self.memory_bytes else { return Ok(()) };
        // This is the threshold at which a server raises NOSPACE, so whatever a server has stored
        // can also be restored.
        if !MemoryLimit::new(total, 0, process::anonymous_memory_bytes).is_process_full() {
            return Ok(());
        }
        let message = format!(
            "the store does not fit in the {} of memory that this \
             machine or container has, and Ringbolt keeps all data in memory; give it more, or \
             compact the store in etcd first",
            size_text(total)
        );
        Err(io::Error::new(io::ErrorKind::OutOfMemory, message))
    }
}

impl ReadAt for EtcdFile {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.unchecked_bytes.set(self.unchecked_bytes.get() + buffer.len());
        if self.unchecked_bytes.get() >= ETCD_FILE_MEMORY_CHECK_BYTES {
            self.unchecked_bytes.set(0);
            self.check_memory()?;
        }
        self.file.read_exact_at(buffer, offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file is the test's own executable, and the limit is below any process's size.
    #[test]
    fn reads_fail_when_memory_runs_out() {
        let mut file = EtcdFile::open(&std::env::current_exe().unwrap()).unwrap();
        let mut buffer = vec![0; ETCD_FILE_MEMORY_CHECK_BYTES];
        file.read_at(&mut buffer, 0).unwrap();
        file.memory_bytes = Some(4096);
        assert_eq!(file.read_at(&mut buffer, 0).unwrap_err().kind(), io::ErrorKind::OutOfMemory);
    }
}
