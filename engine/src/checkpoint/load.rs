//! Loading a checkpoint: everything is verified, pieces are handed on in order.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::bulk::BulkReader;
use ringbolt_io::{AlignedBuffer, Io, Offload, error_text};

use crate::checkpoint::format::{Header, Section};
use crate::checkpoint::unpack::{Unpacked, Unpacker};
use crate::corruption::Corruption;
use crate::limits::CHECKPOINT_CHUNKS_AHEAD;

/// Why a checkpoint was not loaded. What was handed on of it must be thrown away.
#[derive(Debug)]
pub enum LoadError {
    /// Its bytes are wrong; the file is left as it is.
    Corrupt(Corruption),
    /// Written by a later version.
    Version {
        /// The file.
        file: PathBuf,
        /// Its format version.
        version: u16,
    },
    /// The system refused.
    Io {
        /// The file.
        file: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LoadError::Corrupt(corruption) => write!(
                f,
                "checkpoint {corruption}; the file was left as it is; restore this directory from \
                 a copy"
            ),
            LoadError::Version { file, version } => write!(
                f,
                "{}: format version {version} is of a later release; start that release",
                file.display()
            ),
            LoadError::Io { file, source } => {
                write!(f, "{}: {}", file.display(), error_text(source))
            }
        }
    }
}

impl std::error::Error for LoadError {}

/// Loads the checkpoint `file` of `directory`, whose root hash is `root` as the log names it
/// (`None`: not named anywhere, as a file that a peer sent). Every verified piece goes to
/// `consume`, which says in words what is wrong with it.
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
    let whole = |section, data: &[u8]| (section, data.to_vec());
    let taken = load_prepared(io, &path, root, whole, |(section, data)| consume(section, &data));
    taken.await.map(|(header, _)| header)
}

/// Reads the checkpoint `file` of `directory` through and gives its head and its root hash, as the
/// log would name it.
///
/// # Errors
/// As `load`.
pub async fn inspect(io: &Io, directory: &Path, file: &str) -> Result<(Header, u64), LoadError> {
    load_prepared(io, &directory.join(file), None, |_, _| (), |()| Ok(())).await
}

/// As `load`, and gives the root hash as well. Each verified piece first goes through `prepare`,
/// which is pure and runs beside the shard; `consume` gets what becomes of it. Others of the shard
/// run meanwhile.
///
/// # Errors
/// As `load`.
pub async fn load_prepared<P: Send + 'static>(
    io: &Io,
    path: &Path,
    root: Option<u64>,
    prepare: impl Fn(Section, &[u8]) -> P + Send + 'static,
    mut consume: impl FnMut(P) -> Result<(), String>,
) -> Result<(Header, u64), LoadError> {
    let failed = |source| LoadError::Io { file: path.to_path_buf(), source };
    let corrupt = |at, expected, found: String| {
        LoadError::Corrupt(Corruption::new(path, at, expected, found))
    };
    let mut reader = match BulkReader::open(io, path).await {
        Ok(reader) => reader,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(corrupt(0, "a checkpoint", "no file".into()));
        }
        Err(source) => return Err(failed(source)),
    };
    let mut unpacker = Unpacker::new(path.to_path_buf(), reader.size(), root);
    let unpack = move |bytes: AlignedBuffer| {
        let Unpacked { payloads, outcome } = unpacker.feed(&bytes, &prepare);
        (payloads, outcome, bytes)
    };
    let mut worker = Offload::start(io, unpack);
    let (mut spent, mut is_read) = (None, false);
    loop {
        while !is_read && worker.in_flight() < CHECKPOINT_CHUNKS_AHEAD {
            let next = reader.next(spent.take()).await.map_err(failed)?;
            is_read = next.is_none();
            // Of an empty file no byte ever comes: it is told so all the same.
            let is_empty = is_read && reader.size() == 0;
            if let Some(bytes) = next.or_else(|| is_empty.then(|| AlignedBuffer::zeroed(0))) {
                worker.submit(bytes);
            }
        }
        let (payloads, outcome, bytes) = worker.next_output().await;
        spent = Some(bytes);
        for (at, payload) in payloads {
            consume(payload).map_err(|found| corrupt(at, "a piece that can be taken in", found))?;
        }
        if let Some(end) = outcome {
            return end;
        }
        io.yield_background().await;
    }
}
