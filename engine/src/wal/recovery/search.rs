//! Finds the batches in a segment's bytes. It does no I/O, so it can run on a worker thread.

use std::path::PathBuf;

use bytes::Bytes;
use ringbolt_io::AlignedBuffer;

use crate::limits::WAL_READ_BYTES;
use crate::types::{RaftIndex, Term};
use crate::wal::format::{
    BLOCK_BYTES, Decoded, Header, Peek, Record, SegmentStart, block_padding, decode_with,
    is_known_version, is_unfinished, next_candidate, peek, resembles_header,
};
use crate::wal::outline::Run;
use crate::wal::types::{Checkpoint, Entry, Identity, OpenError};

const ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// `WalConfig::validate_entry` and the identity to pass to it.
pub type Validator = (Identity, fn(Identity, &Entry) -> Result<(), String>);

/// The intact batches of a segment, and the gaps between them.
#[derive(Debug, Default)]
pub struct SegmentContents {
    /// The intact batches, by offset.
    pub batches: Vec<(u64, Outline)>,
    /// The batches with an intact header and a bad body, by offset. Their watermarks still count.
    pub torn: Vec<(u64, Torn)>,
    /// The offset and description of each gap between or after the intact batches.
    pub gaps: Vec<(u64, Gap)>,
    /// The first entry that the validator rejected: its batch's offset, and the reason. Replay
    /// never gets past it.
    pub rejected: Option<(u64, String)>,
    /// The highest sequence number among the batches left over from other generations (uses) of
    /// this segment file.
    pub other_sequence: Option<u64>,
}

/// What is known of a batch with an intact header and a bad body.
#[derive(Debug)]
pub struct Torn {
    pub peek: Peek,
    /// Its write provably did not finish.
    pub is_unfinished: bool,
}

/// What recovery keeps of an intact batch.
#[derive(Debug)]
pub struct Outline {
    pub header: Header,
    /// The chain value that the next batch must carry.
    pub chain: u64,
    /// Encoded size, including padding.
    pub size: usize,
    pub parts: Box<[Part]>,
    /// The entries with their data; empty unless `Search::keeps_entries` is set.
    pub entries: Box<[Entry]>,
}

/// A piece of a batch's outline: consecutive entries of one term and kind, or one other record.
#[derive(Debug)]
pub enum Part {
    Entries(Run),
    Checkpoint(Box<Checkpoint>),
    Start(Box<SegmentStart>),
}

impl Outline {
    fn new(batch: &Decoded, keeps_entries: bool) -> Outline {
        let Decoded { header, chain, size, ref records } = *batch;
        let (mut parts, mut entries) = (Vec::with_capacity(1), Vec::new());
        for record in records {
            match record {
                Record::Entry(entry) => {
                    let is_absorbed = match parts.last_mut() {
                        Some(Part::Entries(run)) => run.absorb(entry.run()),
                        _ => false,
                    };
                    if !is_absorbed {
                        parts.push(Part::Entries(entry.run()));
                    }
                    entries.extend(keeps_entries.then(|| entry.clone()));
                }
                Record::Checkpoint(record) => parts.push(Part::Checkpoint(record.clone().into())),
                Record::Start(start) => parts.push(Part::Start(Box::new(*start))),
            }
        }
        Outline { header, chain, size, parts: parts.into(), entries: entries.into() }
    }

    /// The start record, if the batch begins with one.
    pub fn start(&self) -> Option<SegmentStart> {
        match self.parts.first() {
            Some(Part::Start(start)) => Some(**start),
            _ => None,
        }
    }

    /// The highest term and index among the batch's entries and checkpoints.
    pub fn highest(&self) -> (Term, RaftIndex) {
        let positions = self.parts.iter().filter_map(|part| match part {
            Part::Entries(run) => Some((run.term, run.last)),
            Part::Checkpoint(checkpoint) => Some((checkpoint.term, checkpoint.index)),
            Part::Start(_) => None,
        });
        positions.max().unwrap_or_default()
    }

    /// The Raft indexes of the batch's entries, in order.
    pub fn indexes(&self) -> impl Iterator<Item = u64> + '_ {
        let runs = self.parts.iter().filter_map(|part| match part {
            Part::Entries(run) => Some(*run),
            _ => None,
        });
        runs.flat_map(Run::indexes).map(|index| index.0)
    }
}

/// Bytes that are not a valid batch of the segment's current generation.
#[derive(Debug)]
pub struct Gap {
    pub found: String,
    /// The block has zeros or a batch of an earlier generation, so this generation never wrote it.
    pub unwritten: bool,
    /// The bytes may be a damaged header, rather than entry data of an earlier generation.
    pub resembles_header: bool,
}

/// The next bytes of a segment, as sent to the worker.
pub struct Chunk {
    /// Set on the first chunk of each segment.
    pub begin: Option<Search>,
    pub bytes: AlignedBuffer,
    /// Whether to return the intact batches that end in this chunk, with their entries.
    pub wants_batches: bool,
}

/// The chunk's buffer for reuse, its batches and, after the last chunk, the segment's contents.
pub type SearchResult = Result<(AlignedBuffer, Vec<Decoded>, Option<SegmentContents>), OpenError>;

/// Returns the worker function, which takes the chunks of one segment after another, in order.
pub fn searcher() -> impl FnMut(Chunk) -> SearchResult + Send + 'static {
    let mut current: Option<Search> = None;
    move |mut chunk| {
        if let Some(search) = chunk.begin.take() {
            current = Some(search);
        }
        let search = current.as_mut().expect("a segment's first chunk begins a search");
        let batches = search.consume(&chunk)?;
        let is_done = search.offset >= search.size;
        let found = is_done.then(|| std::mem::take(&mut search.contents));
        Ok((chunk.bytes, batches, found))
    }
}

/// The state of the search through one segment.
pub struct Search {
    pub path: PathBuf,
    /// The number of bytes to search; a multiple of the block size.
    pub size: u64,
    pub log_id: u64,
    pub salt: u64,
    pub validator: Validator,
    /// Whether the outlines keep their entries, which a repair needs.
    pub keeps_entries: bool,
    /// Where the next batch is expected.
    offset: u64,
    /// Buffered bytes from `offset` on that do not yet form a complete batch.
    bytes: Vec<u8>,
    after_batch: bool,
    contents: SegmentContents,
}

enum Probe {
    Batch(Decoded),
    Gap {
        bad: Gap,
        torn: Option<Torn>,
        skip: usize,
    },
    /// The batch continues in the next chunk.
    Incomplete,
}

impl Search {
    /// A search of the first `size` bytes for batches with this `log_id` and `salt`.
    pub fn new(path: PathBuf, size: u64, log_id: u64, salt: u64, validator: Validator) -> Self {
        let bytes = Vec::with_capacity(2 * WAL_READ_BYTES);
        let found = SegmentContents::default();
        Search {
            path,
            size,
            log_id,
            salt,
            validator,
            keeps_entries: false,
            offset: 0,
            bytes,
            after_batch: true,
            contents: found,
        }
    }

    /// Searches the next chunk, which consists of whole blocks. If the chunk `wants_batches`,
    /// returns its intact batches, up to the first entry that the validator rejects.
    ///
    /// # Errors
    /// `Version` for a batch of a later release, which must never be taken for a torn write.
    fn consume(&mut self, chunk: &Chunk) -> Result<Vec<Decoded>, OpenError> {
        let (mut batches, copies) = (Vec::new(), self.keeps_entries || chunk.wants_batches);
        self.bytes.extend_from_slice(&chunk.bytes);
        let (buffer, mut consumed) = (Bytes::from(std::mem::take(&mut self.bytes)), 0);
        while consumed < buffer.len() {
            let skip = match self.probe(&buffer, consumed, copies)? {
                Probe::Incomplete => break,
                Probe::Batch(batch) => {
                    let size = batch.size;
                    self.validate_entries(&batch);
                    let outline = Outline::new(&batch, self.keeps_entries);
                    self.contents.batches.push((self.offset, outline));
                    if chunk.wants_batches && self.contents.rejected.is_none() {
                        batches.push(batch);
                    }
                    self.after_batch = true;
                    size
                }
                Probe::Gap { bad, torn, skip } => {
                    if self.after_batch {
                        self.contents.gaps.push((self.offset, bad));
                    }
                    self.after_batch = torn.is_some();
                    self.contents.torn.extend(torn.map(|torn| (self.offset, torn)));
                    skip
                }
            };
            consumed += skip;
            self.offset += skip as u64;
        }
        // No entry refers to the buffer any more, so this copies nothing.
        self.bytes = buffer.into();
        self.bytes.drain(..consumed);
        Ok(batches)
    }

    /// Classifies the data at `self.offset`, which is at `start` in `buffer`. The buffer ends at a
    /// block boundary.
    fn probe(&mut self, buffer: &Bytes, start: usize, copies: bool) -> Result<Probe, OpenError> {
        let bytes = &buffer[start..];
        let none = |bad, torn, skip| Ok(Probe::Gap { bad, torn, skip });
        let resembles_header = resembles_header(bytes, self.salt);
        let bad = |found: String, torn, skip| {
            none(Gap { found, unwritten: false, resembles_header }, torn, skip)
        };
        let block = &bytes[..(bytes.len() - 1) % BLOCK_BYTES + 1];
        let unwritten = |found: &str| {
            let gap = Gap { found: found.into(), unwritten: true, resembles_header };
            none(gap, None, next_candidate(block))
        };
        let peeked = match peek(block) {
            Ok(peeked) => peeked,
            Err(_) if block == &ZEROS[..block.len()] => return unwritten("zeros"),
            Err(error) => return bad(error.0, None, next_candidate(block)),
        };
        if peeked.header.log_id != self.log_id || peeked.header.salt != self.salt {
            let other = &mut self.contents.other_sequence;
            *other = Some(peeked.header.sequence).max(*other);
            return unwritten("a batch of an earlier generation of the segment");
        }
        if !is_known_version(peeked.version) {
            let file = self.path.clone();
            return Err(OpenError::Version { file, version: peeked.version });
        }
        if peeked.size as u64 > self.size - self.offset {
            return bad(
                format!("a batch of {} bytes", peeked.size),
                Some(Torn { peek: peeked, is_unfinished: false }),
                next_candidate(block),
            );
        }
        let Some(batch) = bytes.get(..peeked.size) else { return Ok(Probe::Incomplete) };
        let keep = |body: &[u8]| match copies {
            true => Bytes::copy_from_slice(body),
            false => buffer.slice_ref(body),
        };
        match decode_with(batch, keep) {
            Ok(batch) => {
                let size = batch.size + block_padding(&bytes[batch.size..]);
                Ok(Probe::Batch(Decoded { size, ..batch }))
            }
            // The header is intact, so skip the whole body: entry data could look like a batch.
            Err(error) => {
                let torn =
                    Torn { peek: peeked, is_unfinished: is_unfinished(&peeked.header, batch) };
                bad(error.0, Some(torn), peeked.size)
            }
        }
    }

    /// Records the first entry that the validator rejects. It is not an error yet, because the
    /// batch may turn out not to be in the chain.
    fn validate_entries(&mut self, batch: &Decoded) {
        if self.contents.rejected.is_some() {
            return;
        }
        let (identity, validator) = self.validator;
        for entry in batch.records.iter().filter_map(Record::entry) {
            if let Err(found) = validator(identity, entry) {
                self.contents.rejected =
                    Some((self.offset, format!("entry {}: {found}", entry.index.0)));
                return;
            }
        }
    }
}
