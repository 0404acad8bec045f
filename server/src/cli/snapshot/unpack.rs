//! Unpacks a snapshot into an unnamed temporary file, which vanishes with the process.
//!
//! The start of the content says how long the database is. So content that is no database, does
//! not fit or never ends is refused before it has filled the disk or the memory.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use ringbolt_connect::quantity::size_text;
use ringbolt_engine::etcd_files::bbolt::read::Layout;
use ringbolt_io::{error_text, process};
use rustix::fs::{MemfdFlags, memfd_create};
use zip::ZipArchive;

use crate::cli::{progress, temporary};
use crate::limits::{ETCD_FILE_READ_BYTES, SNAPSHOT_TAIL_BYTES_MAX};

/// The signatures of all formats that are recognized lie within this many bytes.
pub(super) const SIGNATURE_BYTES: u64 = 512;

/// Files that users take for a snapshot: the offset of a signature, the signature, what to do.
const OTHER_FORMATS: [(usize, &[u8], &str); 7] = [
    (257, b"ustar", "it holds a tar archive; extract the snapshot first"),
    (0, b"SQLite format 3\0", "it is an SQLite database; use `ringbolt-admin import kine`"),
    (0, b"age-encryption.org/", "it is encrypted with age; pipe `age --decrypt` into this command"),
    (0, b"-----BEGIN AGE", "it is encrypted with age; pipe `age --decrypt` into this command"),
    (0, b"\xfd7zXZ\0", "it is compressed with xz; pipe `xz -dc` into this command"),
    (0, b"BZh", "it is compressed with bzip2; pipe `bzip2 -dc` into this command"),
    (0, b"\x04\x22\x4d\x18", "it is compressed with lz4; pipe `lz4 -dc` into this command"),
];

/// Where the unpacked copy goes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scratch<'a> {
    Directory(&'a Path),
    /// No key or value reaches a file system.
    Memory,
}

/// How a snapshot is packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Plain,
    Gzip,
    Zip,
    Zstd,
}

impl Format {
    /// Recognizes the first bytes of a file. A bbolt file starts with zeros.
    pub(super) fn of(start: &[u8]) -> Format {
        match start {
            [0x1f, 0x8b, ..] => Format::Gzip,
            [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => Format::Zip,
            // The second is a skippable frame, with which pzstd starts.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Format::Zstd,
            _ => Format::Plain,
        }
    }

    fn unreadable(self, error: &impl std::fmt::Display) -> String {
        let (error, name) = (error_text(error), format!("{self:?}").to_lowercase());
        match self {
            Format::Plain => format!("cannot read it: {error}"),
            _ => format!("cannot unpack it as {name}: {error}; use another copy"),
        }
    }
}

/// Replaces the `error` of content that is no bbolt file, if its `start` shows what it is.
pub(super) fn explain(start: &[u8], error: String) -> String {
    if Format::of(start) != Format::Plain {
        return "it is compressed twice; unpack it once first".to_owned();
    }
    let has = |at: usize, signature| start.get(at..).is_some_and(|it| it.starts_with(signature));
    let known = OTHER_FORMATS.iter().find(|(at, signature, _)| has(*at, signature));
    known.map_or(error, |(.., advice)| (*advice).to_owned())
}

/// Unpacks input that is read once, from its start.
pub(super) fn stream(
    format: Format,
    from: &mut dyn Read,
    scratch: Scratch<'_>,
) -> Result<File, String> {
    match format {
        Format::Plain => copy_database(format, from, scratch),
        Format::Gzip => copy_database(format, &mut MultiGzDecoder::new(from), scratch),
        Format::Zstd => {
            let mut content =
                zstd::Decoder::new(from).map_err(|error| format.unreadable(&error))?;
            copy_database(format, &mut content, scratch)
        }
        Format::Zip => {
            // A zip's table of contents is at its end, so the whole archive must be stored first.
            // An archive larger than the memory is refused, because its store would not fit anyway.
            let mut archive = Temporary::create(scratch)?;
            let memory = process::memory_bytes().unwrap_or(u64::MAX);
            let limit = memory.min(archive.room_bytes().unwrap_or(u64::MAX) / 2);
            if archive.append(format, &mut from.take(limit + 1), None)? > limit {
                let limit = size_text(limit);
                return Err(format!("it is a zip archive of over {limit}; give it as a file"));
            }
            unzip(archive.file, scratch)
        }
    }
}

/// Unpacks the only file of a zip archive, as k3s and RKE2 write them.
pub(super) fn unzip(file: File, scratch: Scratch<'_>) -> Result<File, String> {
    let unreadable = |error: zip::result::ZipError| Format::Zip.unreadable(&error);
    let mut archive = ZipArchive::new(BufReader::new(file)).map_err(unreadable)?;
    let is_file = |at: &usize| !archive.by_index_data(*at).is_ok_and(|entry| entry.is_dir());
    let files: Vec<usize> = (0..archive.len()).filter(is_file).collect();
    let [only] = files[..] else {
        let count = files.len();
        return Err(format!("it is a zip archive of {count} files; extract the snapshot first"));
    };
    copy_database(Format::Zip, &mut archive.by_index(only).map_err(unreadable)?, scratch)
}

fn copy_database(
    format: Format,
    content: &mut dyn Read,
    scratch: Scratch<'_>,
) -> Result<File, String> {
    let mut head = Vec::new();
    let read = content.take(Layout::HEAD_BYTES).read_to_end(&mut head);
    read.map_err(|error| format.unreadable(&error))?;
    let size = Layout::read(&&head[..]).map_err(|error| explain(&head, error))?.size();
    let mut plain = Temporary::create(scratch)?;
    if let Some(free) = plain.room_bytes().filter(|free| *free < size) {
        let (size, free) = (size_text(size), size_text(free));
        let cause = match scratch {
            Scratch::Directory(_) => format!("it needs {size}, and {free} are free"),
            Scratch::Memory => format!("it needs {size}, and half of the free memory is {free}"),
        };
        return Err(cannot_store(scratch, &cause));
    }
    let limit = size.saturating_add(SNAPSHOT_TAIL_BYTES_MAX);
    let mut content = head.as_slice().chain(content).take(limit.saturating_add(1));
    if plain.append(format, &mut content, Some(size))? > limit {
        return Err(format!(
            "it goes on for more than {} after the end of its database of {}, which no snapshot \
             does; use another copy",
            size_text(SNAPSHOT_TAIL_BYTES_MAX),
            size_text(size)
        ));
    }
    Ok(plain.file)
}

/// A file without a name.
struct Temporary<'a> {
    file: File,
    scratch: Scratch<'a>,
}

impl Temporary<'_> {
    fn create(scratch: Scratch<'_>) -> Result<Temporary<'_>, String> {
        let created = match scratch {
            Scratch::Directory(directory) => tempfile::tempfile_in(directory),
            Scratch::Memory => {
                memfd_create("snapshot", MemfdFlags::CLOEXEC).map(File::from).map_err(Into::into)
            }
        };
        let file = created.map_err(|error| cannot_store(scratch, &error_text(&error)))?;
        Ok(Temporary { file, scratch })
    }

    /// How much the file may grow. Half of the free memory stays for the store that is read from
    /// the file, and for other programs.
    fn room_bytes(&self) -> Option<u64> {
        match self.scratch {
            Scratch::Directory(_) => temporary::free_bytes(&self.file),
            Scratch::Memory => temporary::free_memory_bytes().map(|free| free / 2),
        }
    }

    /// Copies all of `from`, and returns its size.
    fn append(
        &mut self,
        format: Format,
        from: &mut dyn Read,
        expected_bytes: Option<u64>,
    ) -> Result<u64, String> {
        let bar = progress::bytes("unpacking", expected_bytes);
        let (mut buffer, mut size) = (vec![0; ETCD_FILE_READ_BYTES], 0);
        loop {
            let piece = match from.read(&mut buffer) {
                Ok(0) => break Ok(size),
                Ok(count) => &buffer[..count],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => break Err(format.unreadable(&error)),
            };
            if let Err(error) = self.file.write_all(piece) {
                break Err(cannot_store(self.scratch, &error_text(&error)));
            }
            size += piece.len() as u64;
            bar.set_position(size);
        }
    }
}

fn cannot_store(scratch: Scratch<'_>, cause: &str) -> String {
    match scratch {
        Scratch::Directory(directory) => format!(
            "cannot unpack it into {}: {cause}; make room there, or unpack it elsewhere first",
            directory.display()
        ),
        Scratch::Memory => {
            format!("cannot unpack it in memory: {cause}; unpack it into a file, and name that")
        }
    }
}
