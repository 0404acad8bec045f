//! Loads a checkpoint: verifies it and passes its payloads to the caller in order.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::{AlignedBuffer, File, Io, Offload, OpenFlags, error_text};

use crate::advice;
use crate::checkpoint::format::{Header, Section};
use crate::checkpoint::unpack::{Unpacked, Unpacker};
use crate::corruption::Corruption;
use crate::limits::{CHECKPOINT_CHUNKS_AHEAD, CHECKPOINT_READ_BYTES, CHECKPOINT_READS_AHEAD};

/// Why a checkpoint could not be loaded. The caller must discard the payloads it has received.
#[derive(Debug)]
pub enum LoadError {
    /// The file is corrupt or missing. It was not changed.
    Corrupt(Corruption),
    /// A later release wrote the file.
    Version {
        /// The checkpoint.
        file: PathBuf,
        /// The unsupported format version.
        version: u16,
    },
    /// Opening or reading the file failed.
    Io {
        /// The checkpoint.
        file: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl LoadError {
    /// What is wrong, and the next step for a member without peers.
    pub(crate) fn explain(&self) -> (String, Option<String>) {
        match self {
            LoadError::Corrupt(corruption) => {
                let next = "the file was left as it is; restore this directory from a copy";
                (format!("checkpoint {corruption}"), Some(next.to_owned()))
            }
            LoadError::Version { file, version } => advice::later_format(file, *version),
            LoadError::Io { file, source } => {
                (format!("{}: {}", file.display(), error_text(source)), None)
            }
        }
    }
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&advice::join(self.explain()))
    }
}

impl std::error::Error for LoadError {}

/// Where the bytes of a checkpoint come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The disk, if its file system grants direct I/O.
    Disk,
    /// The page cache, whose pages may be stale. The caller must compare the root hash with the
    /// WAL's record, and must load from the disk before it reports an error (W8).
    Cache,
}

/// Loads the checkpoint `file` in `directory` and passes each verified payload to `consume`, whose
/// error is reported as corruption. `root` is the root hash from the WAL's checkpoint record, or
/// `None` if there is no record, as for a file received from a peer.
///
/// # Errors
/// `Corrupt` with file and offset, `Version`, `Io`.
pub async fn load(
    io: &Io,
    directory: &Path,
    file: &str,
    root: Option<u64>,
    mut consume: impl FnMut(Section, &[u8]) -> Result<(), String>,
) -> Result<Header, LoadError> {
    let path = directory.join(file);
    let copy = |section, data: &[u8]| (section, data.to_vec());
    let consume = |(section, data): (Section, Vec<u8>)| consume(section, &data);
    load_prepared(io, &path, Source::Disk, root, copy, consume).await.map(|(header, _)| header)
}

/// Verifies the whole checkpoint `file` in `directory`. Returns its header and root hash, from
/// which a checkpoint record can be built.
///
/// # Errors
/// The same as `load`.
pub async fn inspect(io: &Io, directory: &Path, file: &str) -> Result<(Header, u64), LoadError> {
    load_prepared(io, &directory.join(file), Source::Disk, None, |_, _| (), |()| Ok(())).await
}

/// Like `load`, but also returns the root hash. Each verified payload first goes through `prepare`,
/// a pure function that runs on a worker thread; `consume` gets the result on the shard. Yields
/// regularly to the shard's other tasks.
///
/// # Errors
/// The same as `load`.
pub async fn load_prepared<P: Send + 'static>(
    io: &Io,
    path: &Path,
    source: Source,
    root: Option<u64>,
    prepare: impl Fn(Section, &[u8]) -> P + Send + 'static,
    mut consume: impl FnMut(P) -> Result<(), String>,
) -> Result<(Header, u64), LoadError> {
    let failed = |source| LoadError::Io { file: path.to_path_buf(), source };
    let corrupt = |at, expected, found: String| {
        LoadError::Corrupt(Corruption::new(path, at, expected, found))
    };
    let file = match open(io, path, source).await {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(corrupt(0, "a checkpoint", "no file".into()));
        }
        Err(source) => return Err(failed(source)),
    };
    let size = file.size_at_open();
    let mut unpacker = Unpacker::new(path.to_path_buf(), size, root);
    let unpack = move |bytes: AlignedBuffer| {
        let Unpacked { payloads, outcome } = unpacker.feed(&bytes, &prepare);
        (payloads, outcome, bytes)
    };
    let mut worker = Offload::start(io, unpack);
    if size == 0 {
        // The unpacker reports an empty file.
        worker.submit(AlignedBuffer::zeroed(0));
    }
    let read_bytes = usize::try_from(size).unwrap_or(usize::MAX).min(CHECKPOINT_READ_BYTES);
    let (mut reads, mut spare_buffer) = (VecDeque::new(), None);
    let (mut requested, mut position) = (0, 0);
    loop {
        while position < size && worker.in_flight() < CHECKPOINT_CHUNKS_AHEAD {
            while requested < size && reads.len() < CHECKPOINT_READS_AHEAD {
                let mut buffer =
                    spare_buffer.take().unwrap_or_else(|| AlignedBuffer::zeroed(read_bytes));
                let len = buffer.capacity();
                buffer.set_len(len);
                reads.push_back(file.read_at(buffer, requested));
                requested += len as u64;
            }
            let (count, mut bytes) = reads.pop_front().expect("the next bytes are requested").await;
            let count = count.map_err(failed)?;
            if count == 0 {
                return Err(failed(io::ErrorKind::UnexpectedEof.into()));
            }
            position += count as u64;
            if count < bytes.len() {
                // After a short read, the reads in flight would leave a gap, so they are issued
                // again.
                reads.clear();
                requested = position;
            }
            bytes.set_len(count);
            worker.submit(bytes);
        }
        let (payloads, outcome, bytes) = worker.next_output().await;
        spare_buffer = Some(bytes);
        for (at, payload) in payloads {
            consume(payload).map_err(|found| corrupt(at, "a valid payload", found))?;
        }
        if let Some(end) = outcome {
            return end;
        }
        io.yield_background().await;
    }
}

async fn open(io: &Io, path: &Path, source: Source) -> io::Result<File> {
    if source == Source::Disk {
        return io.disk().open(path, OpenFlags::READ_DIRECT).await;
    }
    let file = io.disk().open(path, OpenFlags::READ).await?;
    // A file that was just restored may be only in the page cache, so sync it. A direct read would
    // write it back by itself.
    let synced = file.sync().await;
    if synced.is_err() {
        // Linux reports a failed writeback only once. Drop the cached pages, or the next start
        // would read them and take the file for durable.
        io.disk().evict(path).await;
    }
    synced.map(|()| file)
}
