//! Reads objects: fetches them ahead, decrypts, unpacks, and checks them against their names.
//!
//! Everything here blocks, so it must run outside the runtime that does the fetching.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};
use std::ops::Range;
use std::rc::Rc;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::{Buf, Bytes};
use indicatif::ProgressBar;
use ringbolt_proto::ringboltpb::{Entry, Position};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::format::{DecodeError, Decoder, Kind, RECORD_HEADER_BYTES, take_entry, take_position};
use super::keys::Identities;
use super::limits::{
    AGE_HEADER_BYTES_MAX, FULL_RECORDS_MAX, METADATA_BYTES_MAX, READ_BYTES, READS_AHEAD,
    SAMPLE_BYTES, SEGMENT_BYTES_MAX, ZSTD_WINDOW_LOG_MAX,
};
use super::name::{Object, Start};
use super::store::{Download, Piece, Store};
use super::{Archive, Fingerprint};

/// Why an object cannot be read. The texts of `Key` and `Object` continue the object's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The store or this machine failed, which says nothing about the object.
    Fatal(String),
    /// No private key fits.
    Key(String),
    /// The object is damaged, foreign or of a newer format.
    Object(String),
    /// The object was listed, and is gone.
    Deleted,
}

/// One record of a log segment.
#[derive(Clone, Debug)]
pub enum Logged {
    /// The next entry.
    Entry(Entry),
    /// The position after the preceding entry.
    Position(Position),
}

/// Reads a list of objects, each once and in order. After an error it must be dropped.
pub struct Reader<'a> {
    fetcher: Fetcher<'a>,
    identities: &'a Identities,
}

struct Fetcher<'a> {
    store: Store,
    runtime: &'a Handle,
    progress: &'a ProgressBar,
    /// The objects whose reads have not all been started, and the next offset in the first.
    waiting: &'a [&'a Object],
    offset: u64,
    reads: VecDeque<JoinHandle<Result<Piece, String>>>,
    download: Download,
    /// The unread rest of the piece that was fetched last, and how many bytes of the current object
    /// follow that piece.
    piece: Bytes,
    left_bytes: u64,
    /// Why a read failed. It is kept here, because zstd and age would replace it with an error of
    /// their own.
    failure: Option<ReadError>,
}

/// Limits the age header, which age would otherwise read without bound.
struct Limited<R> {
    input: R,
    left_bytes: Rc<Cell<u64>>,
}

impl<'a> Reader<'a> {
    /// Prepares to read `objects`. `progress` advances by their stored bytes.
    #[must_use]
    pub fn new(
        archive: &Archive,
        runtime: &'a Handle,
        objects: &'a [&'a Object],
        identities: &'a Identities,
        progress: &'a ProgressBar,
    ) -> Reader<'a> {
        let fetcher = Fetcher {
            store: archive.store.clone(),
            runtime,
            progress,
            waiting: objects,
            offset: 0,
            reads: VecDeque::new(),
            download: Download::default(),
            piece: Bytes::new(),
            left_bytes: 0,
            failure: None,
        };
        Reader { fetcher, identities }
    }

    /// Reads the next object, a full backup: passes each chunk of keys to `feed`, and returns the
    /// metadata. The checksum is at the end, so the chunks count only if this succeeds.
    ///
    /// # Errors
    /// The object cannot be read, or `feed` failed.
    pub fn full(
        &mut self,
        object: &Object,
        feed: &mut dyn FnMut(&[u8]) -> Result<(), ReadError>,
    ) -> Result<Vec<u8>, ReadError> {
        self.read(object, |input| {
            let (mut decoder, position) = Decoder::begin(input, Kind::Full)?;
            if !object.ends_at(&position) {
                return Err(misnamed());
            }
            let mut metadata = Vec::new();
            for _ in 0..=FULL_RECORDS_MAX {
                match decoder.record()? {
                    Some((Kind::Chunk, chunk)) if metadata.is_empty() => feed(&chunk)?,
                    Some((Kind::Metadata, piece)) => {
                        if metadata.len() + piece.len() > METADATA_BYTES_MAX {
                            break;
                        }
                        metadata.extend_from_slice(&piece);
                    }
                    Some((kind, _)) => return Err(misplaced(kind)),
                    None => return Ok(metadata),
                }
            }
            Err(ReadError::damaged("it unpacks to more than a full backup can hold"))
        })
    }

    /// Reads and verifies the whole next object, a log segment. Its entries have consecutive
    /// indexes, and its last record is the position in its name.
    ///
    /// # Errors
    /// The object cannot be read.
    pub fn segment(&mut self, object: &Object) -> Result<Vec<Logged>, ReadError> {
        self.read(object, |input| {
            let (mut decoder, mut position) = Decoder::begin(input, Kind::Log)?;
            if Some(Start::of(&position)) != object.after {
                return Err(misnamed());
            }
            let (mut records, mut index, mut bytes) = (Vec::new(), position.index, 0);
            while let Some((kind, body)) = decoder.record()? {
                bytes += RECORD_HEADER_BYTES + body.len();
                if bytes > SEGMENT_BYTES_MAX {
                    return Err(ReadError::damaged("it unpacks to more than a segment can hold"));
                }
                if kind == Kind::Entry && index < object.end.index {
                    let entry = take_entry(body)?;
                    index += 1;
                    if entry.index != index {
                        return Err(ReadError::damaged(format!("entry {index} is missing")));
                    }
                    records.push(Logged::Entry(entry));
                } else if kind == Kind::Position && index > position.index {
                    position = take_position(body)?;
                    if position.index != index {
                        return Err(misplaced(kind));
                    }
                    records.push(Logged::Position(position));
                } else {
                    return Err(misplaced(kind));
                }
            }
            if !object.ends_at(&position) {
                return Err(misnamed());
            }
            // Replace the last position with the one from the object's name, which has fields that
            // the stream lacks, such as the history id.
            records.pop();
            records.push(Logged::Position(object.end));
            Ok(records)
        })
    }

    fn read<T>(
        &mut self,
        object: &Object,
        decode: impl FnOnce(&mut dyn Read) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        assert_eq!((self.fetcher.piece.len(), self.fetcher.left_bytes), (0, 0));
        self.fetcher.left_bytes = object.bytes;
        let result = unpack(&mut self.fetcher, object, self.identities)
            .and_then(|stream| decode(&mut BufReader::new(stream)));
        if let Some(failure) = self.fetcher.failure.take() {
            return Err(failure);
        }
        if result.is_ok() && (self.fetcher.left_bytes > 0 || !self.fetcher.piece.is_empty()) {
            return Err(ReadError::damaged("data follows its end"));
        }
        result
    }
}

/// Fetches an object as a restore does, and compares its stored bytes with their digest. Without a
/// digest, it fetches only the beginning.
pub(super) fn read_back(
    archive: &Archive,
    runtime: &Handle,
    Fingerprint { object, digest }: &Fingerprint,
) -> Result<(), ReadError> {
    let bytes = if digest.is_some() { object.bytes } else { object.bytes.min(SAMPLE_BYTES) };
    let objects = [&Object { bytes, ..object.clone() }];
    let (identities, progress) = (Identities::default(), ProgressBar::hidden());
    let mut fetcher = Reader::new(archive, runtime, &objects, &identities, &progress).fetcher;
    let mut found = Context::new(&SHA256);
    fetcher.left_bytes = bytes;
    while fetcher.left_bytes > 0 {
        found.update(&fetcher.next_piece()?);
    }
    match digest {
        Some(digest) if digest != found.finish().as_ref() => {
            Err(ReadError::damaged("it differs from what was written"))
        }
        _ => Ok(()),
    }
}

impl ReadError {
    /// The error for an object whose contents are wrong.
    #[must_use]
    pub fn damaged(cause: impl std::fmt::Display) -> ReadError {
        ReadError::Object(format!("is damaged: {cause}"))
    }
}

impl From<DecodeError> for ReadError {
    fn from(error: DecodeError) -> ReadError {
        match error {
            DecodeError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                ReadError::damaged("it ends early")
            }
            DecodeError::Io(error) => ReadError::damaged(format!("unpacking fails ({error})")),
            DecodeError::Unknown(text) => ReadError::Object(text),
            DecodeError::Invalid(cause) => ReadError::damaged(cause),
        }
    }
}

impl Fetcher<'_> {
    fn next_piece(&mut self) -> Result<Bytes, ReadError> {
        while self.reads.len() < READS_AHEAD {
            let Some((name, range)) = self.next_range() else { break };
            let store = self.store.clone();
            let read = async move { store.read(&name, range).await };
            self.reads.push_back(self.runtime.spawn(read));
        }
        let read = self.reads.pop_front().expect("objects are read in the order of the list");
        let piece = match self.wait_for(read)? {
            Piece::Read(piece) => piece,
            Piece::Deferred(piece) => {
                let mut download = std::mem::take(&mut self.download);
                let read = async move { Ok((piece.read(&mut download).await?, download)) };
                let (piece, download) = self.wait_for(self.runtime.spawn(read))?;
                self.download = download;
                piece
            }
        };
        let piece = piece.ok_or(ReadError::Deleted)?;
        if piece.len() as u64 != self.left_bytes.min(READ_BYTES) {
            return Err(ReadError::Object("has changed its size meanwhile".into()));
        }
        self.left_bytes -= piece.len() as u64;
        self.progress.inc(piece.len() as u64);
        Ok(piece)
    }

    fn wait_for<T>(&self, task: JoinHandle<Result<T, String>>) -> Result<T, ReadError> {
        let result = self.runtime.block_on(task).unwrap_or_else(|error| Err(error.to_string()));
        result.map_err(ReadError::Fatal)
    }

    fn next_range(&mut self) -> Option<(String, Range<u64>)> {
        while self.offset == self.waiting.first()?.bytes {
            (self.waiting, self.offset) = (&self.waiting[1..], 0);
        }
        let (object, start) = (self.waiting[0], self.offset);
        self.offset = object.bytes.min(start + READ_BYTES);
        Some((object.name.clone(), start..self.offset))
    }
}

impl Read for Fetcher<'_> {
    /// Reads the current object, and returns 0 at its end.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() && self.left_bytes > 0 && self.failure.is_none() {
            match self.next_piece() {
                Ok(piece) => self.piece = piece,
                Err(error) => self.failure = Some(error),
            }
        }
        if self.failure.is_some() {
            return Err(io::ErrorKind::Other.into());
        }
        let size = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..size]);
        Ok(size)
    }
}

impl Drop for Fetcher<'_> {
    fn drop(&mut self) {
        self.reads.iter().for_each(JoinHandle::abort);
    }
}

impl<R: Read> Read for Limited<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let size = self.input.by_ref().take(self.left_bytes.get()).read(buffer)?;
        self.left_bytes.set(self.left_bytes.get() - size as u64);
        Ok(size)
    }
}

/// Stacks decryption and decompression on the stored bytes.
fn unpack<'a>(
    stored: impl Read + 'a,
    object: &Object,
    identities: &Identities,
) -> Result<impl Read + 'a, ReadError> {
    let compressed: Box<dyn BufRead + 'a> = match object.is_encrypted() {
        true => Box::new(BufReader::new(decrypt(stored, identities)?)),
        false => Box::new(BufReader::new(stored)),
    };
    let fatal = |error| ReadError::Fatal(format!("cannot set up zstd: {error}"));
    let mut stream = zstd::Decoder::with_buffer(compressed).map_err(fatal)?;
    stream.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(fatal)?;
    Ok(stream)
}

fn decrypt<R: Read>(stored: R, keys: &Identities) -> Result<impl Read + use<R>, ReadError> {
    if keys.iter().len() == 0 {
        return Err(ReadError::Key("is encrypted; give the private key with --identity".into()));
    }
    let left_bytes = Rc::new(Cell::new(AGE_HEADER_BYTES_MAX));
    let input = BufReader::new(Limited { input: stored, left_bytes: left_bytes.clone() });
    let stream = age::Decryptor::new_buffered(input).and_then(|age| age.decrypt(keys.iter()));
    left_bytes.set(u64::MAX);
    stream.map_err(|error| match error {
        age::DecryptError::NoMatchingKeys => ReadError::Key(
            "is not encrypted to any key of --identity; give the private key of one of its \
             recipients"
                .into(),
        ),
        _ => ReadError::damaged("it has no valid age header"),
    })
}

fn misnamed() -> ReadError {
    ReadError::Object("does not hold what its name says".into())
}

fn misplaced(kind: Kind) -> ReadError {
    ReadError::damaged(format!("a {kind:?} record is out of place"))
}
