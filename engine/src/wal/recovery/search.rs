//! From the bytes of a segment to its batches: pure, so that it may run beside the shard.

use std::path::PathBuf;

use ringbolt_io::AlignedBuffer;

use crate::limits::WAL_READ_BYTES;
use crate::wal::format::{BLOCK_BYTES, Decoded, Header, Record, VERSION, decode, peek};
use crate::wal::types::{Entry, Identity, OpenError};

const ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// What the owner of a log says of an entry, and whose log it is.
pub type Validator = (Identity, fn(Identity, &Entry) -> Result<(), String>);

/// What a segment holds.
#[derive(Debug, Default)]
pub struct SegmentContents {
    /// The intact batches, by offset.
    pub batches: Vec<(u64, Decoded)>,
    /// Whole headers of batches that are not whole: what they say was durable still was.
    pub torn: Vec<Header>,
    /// What stands at the offsets where batches end.
    pub gaps: Vec<(u64, Gap)>,
    /// The first entry that the owner of the log refuses: offset of the batch, place among its
    /// records, and what it holds. Nothing behind it is ever replayed.
    pub rejected: Option<(u64, usize, String)>,
}

/// What is not a batch of this life.
#[derive(Debug)]
pub struct Gap {
    pub found: String,
    /// Zeros or an earlier life: nothing of this life ever arrived there.
    pub unwritten: bool,
}

/// The next bytes of a segment.
pub struct Chunk {
    /// Where a segment begins: what is looked for in it.
    pub begin: Option<Search>,
    pub bytes: AlignedBuffer,
}

/// A part that was searched: its buffer, and what the segment holds when that was its last.
pub type SearchResult = Result<(AlignedBuffer, Option<SegmentContents>), OpenError>;

/// Searches segments, one after the other, part by part.
pub fn searcher() -> impl FnMut(Chunk) -> SearchResult + Send + 'static {
    let mut current: Option<Search> = None;
    move |chunk| {
        if let Some(search) = chunk.begin {
            current = Some(search);
        }
        let search = current.as_mut().expect("the first part of a segment begins a search");
        search.feed(&chunk.bytes)?;
        let is_done = search.offset >= search.size;
        let found = is_done.then(|| std::mem::take(&mut search.contents));
        Ok((chunk.bytes, found))
    }
}

/// A search for every intact batch of one segment.
pub struct Search {
    pub path: PathBuf,
    /// Bytes to look through, whole blocks.
    pub size: u64,
    pub log_id: u64,
    pub salt: u64,
    pub validator: Validator,
    /// Where the next batch begins or should.
    offset: u64,
    /// Bytes from `offset` on that are not a whole batch yet.
    bytes: Vec<u8>,
    after_batch: bool,
    contents: SegmentContents,
}

enum Probe {
    Batch(Decoded),
    Gap {
        bad: Gap,
        header: Option<Header>,
        skip: usize,
    },
    /// The rest of the batch is still to come.
    Incomplete,
}

impl Search {
    pub fn new(path: PathBuf, size: u64, log_id: u64, salt: u64, check: Validator) -> Self {
        let bytes = Vec::with_capacity(2 * WAL_READ_BYTES);
        let found = SegmentContents::default();
        Search {
            path,
            size,
            log_id,
            salt,
            validator: check,
            offset: 0,
            bytes,
            after_batch: true,
            contents: found,
        }
    }

    /// Takes the next bytes, whole blocks.
    ///
    /// # Errors
    /// `Version` for a batch of a later release, which must never be taken for a torn one.
    fn feed(&mut self, bytes: &[u8]) -> Result<(), OpenError> {
        self.bytes.extend_from_slice(bytes);
        let mut consumed = 0;
        while consumed < self.bytes.len() {
            let skip = match self.probe(&self.bytes[consumed..])? {
                Probe::Incomplete => break,
                Probe::Batch(batch) => {
                    let size = batch.size;
                    self.validate_entries(&batch);
                    self.contents.batches.push((self.offset, batch));
                    self.after_batch = true;
                    size
                }
                Probe::Gap { bad, header, skip } => {
                    self.contents.torn.extend(header);
                    if self.after_batch {
                        self.contents.gaps.push((self.offset, bad));
                    }
                    self.after_batch = false;
                    skip
                }
            };
            consumed += skip;
            self.offset += skip as u64;
        }
        self.bytes.drain(..consumed);
        Ok(())
    }

    /// What stands at the next offset, of which `bytes` are known, a block at least.
    fn probe(&self, bytes: &[u8]) -> Result<Probe, OpenError> {
        let none = |bad, header, skip| Ok(Probe::Gap { bad, header, skip });
        let bad = |found: String, header, skip| none(Gap { found, unwritten: false }, header, skip);
        let unwritten =
            |found: &str| none(Gap { found: found.into(), unwritten: true }, None, BLOCK_BYTES);
        let block = &bytes[..BLOCK_BYTES];
        let peeked = match peek(block) {
            Ok(peeked) => peeked,
            Err(_) if block == ZEROS => return unwritten("zeros"),
            Err(error) => return bad(error.0, None, BLOCK_BYTES),
        };
        if peeked.header.log_id != self.log_id || peeked.header.salt != self.salt {
            return unwritten("a batch of an earlier life of the segment");
        }
        if peeked.version != VERSION {
            let file = self.path.clone();
            return Err(OpenError::Version { file, version: peeked.version });
        }
        if peeked.size as u64 > self.size - self.offset {
            return bad(
                format!("a batch of {} bytes", peeked.size),
                Some(peeked.header),
                BLOCK_BYTES,
            );
        }
        let Some(batch) = bytes.get(..peeked.size) else { return Ok(Probe::Incomplete) };
        match decode(batch) {
            Ok(batch) => Ok(Probe::Batch(batch)),
            // The header is whole, so its extent is known: nothing inside it is a batch of its own.
            Err(error) => bad(error.0, Some(peeked.header), peeked.size),
        }
    }

    /// Notes what the owner of the log refuses first. Whether that matters the chain decides: what
    /// was cut off may be anything.
    fn validate_entries(&mut self, batch: &Decoded) {
        if self.contents.rejected.is_some() {
            return;
        }
        let (identity, check) = self.validator;
        for (position, record) in batch.records.iter().enumerate() {
            let Record::Entry(entry) = record else { continue };
            if let Err(found) = check(identity, entry) {
                self.contents.rejected = Some((self.offset, position, found));
                return;
            }
        }
    }
}
