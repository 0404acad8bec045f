//! Holds the writes of a plan: in memory while they are few, and then in a file without a name.
//!
//! A record is the size of an encoded [`Write`] in eight bytes, that write, and its value.

use std::borrow::Cow;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use bytes::Bytes;
use prost::Message;
use ringbolt_connect::quantity::size_text;
use ringbolt_io::error_text;
use ringbolt_server::cli::temporary;

use super::limits::{SPOOL_FREE_BYTES_MIN, SPOOL_MEMORY_BYTES, SPOOL_READ_BYTES};
use super::object::Metadata;

/// A put or a deletion, without its value.
#[derive(Clone, PartialEq, Message)]
pub struct Write {
    #[prost(bytes = "bytes", tag = 1)]
    pub key: Bytes,
    /// The `mod_revision` that the plan saw, which the write's transaction compares; 0 if the key
    /// was missing.
    #[prost(int64, tag = 2)]
    pub guard: i64,
    #[prost(int64, tag = 3)]
    pub lease: i64,
    /// `None` for a deletion.
    #[prost(uint64, optional, tag = 4)]
    pub value_bytes: Option<u64>,
    /// The metadata of the object that is put or deleted, if it can be read.
    #[prost(message, optional, tag = 5)]
    pub metadata: Option<Metadata>,
    /// Whether the write puts a Kubernetes object that has no lease.
    #[prost(bool, tag = 6)]
    pub puts_object: bool,
    /// The hash of what users had written in the object that the plan saw, if it can be read.
    #[prost(fixed64, optional, tag = 7)]
    pub guard_content: Option<u64>,
    /// Whether the write deletes a Kubernetes object that has no lease.
    #[prost(bool, tag = 8)]
    pub deletes_object: bool,
}

/// A list of writes that only grows.
#[derive(Default)]
pub struct Spool {
    file: Option<File>,
    file_bytes: u64,
    /// The records after those in the file.
    tail: Vec<u8>,
    count: u64,
    has_objects: bool,
}

/// The bytes that a pass over the spool has read last.
#[derive(Default)]
struct Window<'a> {
    offset: u64,
    bytes: Cow<'a, [u8]>,
}

/// `$TMPDIR`, or else a directory that is usually on a disk.
pub fn temporary_directory() -> PathBuf {
    let is_set = std::env::var_os("TMPDIR").is_some_and(|path| !path.is_empty());
    let on_disk = PathBuf::from("/var/tmp");
    if is_set || !on_disk.is_dir() { std::env::temp_dir() } else { on_disk }
}

impl Spool {
    /// The number of writes.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Appends a write. The value of a deletion is empty.
    pub fn push(&mut self, write: &Write, value: &[u8]) -> Result<(), String> {
        assert_eq!(write.value_bytes.unwrap_or(0), value.len() as u64);
        let encoded = write.encode_to_vec();
        if self.tail.len() + 8 + encoded.len() + value.len() > SPOOL_MEMORY_BYTES {
            self.flush().map_err(|error| describe(&error))?;
        }
        for part in [&(encoded.len() as u64).to_le_bytes()[..], &encoded, value] {
            self.tail.extend_from_slice(part);
        }
        self.count += 1;
        self.has_objects |= write.puts_object || write.deletes_object;
        Ok(())
    }

    /// Each write, with the offset of its value. Stop at the first error.
    pub fn writes(&self) -> impl Iterator<Item = Result<(Write, u64), String>> {
        let (mut offset, mut window) = (0, Window::default());
        let mut next = move || {
            let size = bytes::Buf::get_u64_le(&mut window.read(self, offset, 8)?);
            let write = Write::decode(window.read(self, offset + 8, size)?)?;
            let value_offset = offset + 8 + size;
            offset = value_offset + write.value_bytes.unwrap_or(0);
            Ok((write, value_offset))
        };
        (0..self.count).map(move |_| next().map_err(|error| describe(&error)))
    }

    /// The writes that put or delete an object of Kubernetes. Stop at the first error.
    pub fn object_writes(&self) -> impl Iterator<Item = Result<Write, String>> {
        let writes = self.writes().take_while(|_| self.has_objects).map(|it| Ok(it?.0));
        writes.filter(|it| it.iter().all(|write| write.puts_object || write.deletes_object))
    }

    /// The writes that put an object of Kubernetes. Stop at the first error.
    pub fn objects(&self) -> impl Iterator<Item = Result<Write, String>> {
        self.object_writes().filter(|it| it.iter().all(|write| write.puts_object))
    }

    /// The value of a put.
    pub fn value(&self, write: &Write, offset: u64) -> Result<Option<Bytes>, String> {
        let value = write.value_bytes.map(|size| self.read(offset, size)).transpose();
        Ok(value.map_err(|error| describe(&error))?.map(|value| value.into_owned().into()))
    }

    fn flush(&mut self) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(tempfile::tempfile_in(temporary_directory())?),
        };
        if temporary::free_bytes(file).is_some_and(|free| free < SPOOL_FREE_BYTES_MIN) {
            let least = size_text(SPOOL_FREE_BYTES_MIN);
            return Err(io::Error::other(format!("less than {least} are free")));
        }
        file.write_all_at(&self.tail, self.file_bytes)?;
        self.file_bytes += self.tail.len() as u64;
        self.tail.clear();
        Ok(())
    }

    fn read(&self, offset: u64, size: u64) -> io::Result<Cow<'_, [u8]>> {
        let Some(file) = self.file.as_ref().filter(|_| offset < self.file_bytes) else {
            return Ok(self.tail[index(offset - self.file_bytes)?..][..index(size)?].into());
        };
        let mut bytes = vec![0; index(size)?];
        file.read_exact_at(&mut bytes, offset).map(|()| bytes.into())
    }
}

impl<'a> Window<'a> {
    /// Reads ahead in the file, because a system call for each small record would be slow. The
    /// offsets must ascend.
    fn read(&mut self, spool: &'a Spool, offset: u64, size: u64) -> io::Result<&[u8]> {
        if offset + size > self.offset + self.bytes.len() as u64 {
            let ahead = spool.file_bytes.saturating_sub(offset).min(SPOOL_READ_BYTES);
            *self = Window { offset, bytes: spool.read(offset, size.max(ahead))? };
        }
        Ok(&self.bytes[index(offset - self.offset)?..][..index(size)?])
    }
}

fn index(number: u64) -> io::Result<usize> {
    usize::try_from(number).map_err(io::Error::other)
}

fn describe(error: &io::Error) -> String {
    format!(
        "cannot keep the plan in {:?}: {}; set TMPDIR to a directory with room for its values",
        temporary_directory(),
        error_text(error)
    )
}
