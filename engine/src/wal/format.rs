//! The on-disk format of a WAL segment.
//!
//! A segment is a file of 4 KiB blocks. Batches follow each other from block 0 without gaps. The
//! first is the *start batch*, which links the segment to the previous one. All integers are
//! little-endian.
//!
//! A batch of version 1 is padded with zeros to a multiple of 4 KiB. One of version 2 is *packed*:
//! padded only to a multiple of 128 bytes. Either the next batch follows it at once, or the rest of
//! its last block is zeros.
//!
//! ```text
//! batch   0  4  magic "RBWB"
//!         4  2  format version, 1 or 2
//!         6  2  record count (65535 at most)
//!         8  4  crc32 of bytes 0..8 and 12..128
//!        12  4  crc32 of bytes 128.. to the end of the batch, padding included
//!        16  8  log id            random, fixed when the WAL is created
//!        24  8  sequence          of this batch: consecutive, from 1
//!        32  8  epoch             of the run that wrote it
//!        40  8  salt              random, per segment generation
//!        48  8  segment sequence  of this segment's start batch; batches with this or a higher
//!                                 sequence in older segments are void
//!        56  8  chain             checksums of the previous batch: header << 32 | body
//!        64  8  watermark         last batch that was durable when this one was encoded
//!        72  8  term
//!        80  8  vote
//!        88  8  commit
//!        96  4  body bytes, without padding
//!       100  8  previous write    in a start batch, when this run last wrote to the previous
//!                                 segment, in nanoseconds since 1970; else 0
//!       108  4  blank sectors     how many pieces of 512 bytes (128 if packed) have a part of the
//!                                 records, but only zeros; an interrupted write leaves more
//!       112  8  highest term      of the entries and checkpoints in the batch, ordered by term and
//!       120  8  highest index     then by index. Releases up to 0.5.0 wrote zeros from 108 on
//!       128     records
//!
//! record  0  1  type: 1 entry, 2 checkpoint, 3 start
//!         1  1  kind of an entry, else 0
//!         2  2  zeros
//!         4  4  n, length of the payload
//!         8  n  entry:       8 index, 8 term, data
//!               checkpoint:  8 index, 8 term, 8 root hash, file name
//!               start:       8 number of the previous segment (0: none), 8 its salt,
//!                            8 sequence of its last batch, 8 chain of its last batch
//! ```
//!
//! A batch is valid if both checksums match, its log id and salt are those of the segment, and its
//! sequence and chain follow from the previous batch. An invalid batch above the watermark is a
//! torn tail: zeros (never written), another salt (an earlier generation of a recycled segment), or
//! a checksum mismatch, which `recovery::tail` judges. Checksums are CRC-32 with the IEEE
//! polynomial (`crc32fast`).

use bytes::Bytes;
use ringbolt_io::WallTime;
use ringbolt_io::planted::{self, Planted};

use crate::codec::{Reader, header_checksum, u16_at, u32_at, u64_at};
use crate::limits::{COUNTER_MAX, WAL_RECORD_BYTES_MAX};
use crate::types::{RaftIndex, Term};
use crate::wal::types::{Checkpoint, Entry, HardState};

/// The alignment of writes, suitable for direct I/O.
pub const BLOCK_BYTES: usize = 4096;
/// The format version of a batch whose size is whole blocks.
pub const VERSION: u16 = 1;
/// The format version of a batch whose size is only a multiple of `HEADER_BYTES`.
pub const VERSION_PACKED: u16 = 2;
/// Size of a batch header.
pub const HEADER_BYTES: usize = 128;
/// Size of a record's type, kind and length fields.
pub const RECORD_HEADER_BYTES: usize = 8;
/// Encoded size of an entry without its data.
pub const ENTRY_OVERHEAD_BYTES: usize = RECORD_HEADER_BYTES + 16;
/// The limit of the header's 16-bit record count.
pub const BATCH_RECORDS_MAX: usize = 0xffff;

const MAGIC: [u8; 4] = *b"RBWB";
/// The smallest unit that a disk writes completely or not at all.
const SECTOR_BYTES: usize = 512;
const CHECKPOINT_FIXED_BYTES: usize = 24;
const START_BYTES: usize = 32;

const TYPE_ENTRY: u8 = 1;
const TYPE_CHECKPOINT: u8 = 2;
const TYPE_START: u8 = 3;

const _: () = assert!(HEADER_BYTES + RECORD_HEADER_BYTES + START_BYTES <= BLOCK_BYTES);
const _: () = assert!(BLOCK_BYTES.is_multiple_of(HEADER_BYTES));
const _: () = assert!(SECTOR_BYTES.is_multiple_of(HEADER_BYTES));

/// The header of a batch. The module's diagram describes the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    pub log_id: u64,
    pub sequence: u64,
    pub epoch: u64,
    pub salt: u64,
    pub segment_sequence: u64,
    pub chain: u64,
    pub watermark: u64,
    /// In a start batch, the time of the last write to the previous segment; 0 if unknown.
    pub previous_write: WallTime,
    /// The hard state as of this batch.
    pub hard_state: HardState,
}

/// The start record: links a segment to the end of the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentStart {
    /// Number of the previous segment; 0 when this is the first.
    pub previous: u64,
    /// Salt of the previous segment.
    pub salt: u64,
    /// Sequence number of its last valid batch.
    pub sequence: u64,
    /// Chain value of that batch.
    pub chain: u64,
}

/// One record of a batch. `Start` occurs only as the first record of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    Entry(Entry),
    Checkpoint(Checkpoint),
    Start(SegmentStart),
}

/// A batch whose checksums have been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    pub header: Header,
    /// The chain value that the next batch must carry.
    pub chain: u64,
    /// Encoded size, including padding.
    pub size: usize,
    pub records: Vec<Record>,
}

/// A verified batch header, which tells how many bytes the whole batch has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peek {
    pub header: Header,
    pub version: u16,
    /// No entry or checkpoint of the batch has a higher term, or that term and a higher index.
    pub highest: (Term, RaftIndex),
    /// Encoded size of the batch, including padding.
    pub size: usize,
}

/// Describes the bytes that were found in place of a valid batch, for a corruption report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodeError(pub String);

impl Record {
    /// Encoded size, including the record header.
    #[must_use]
    pub fn size(&self) -> usize {
        RECORD_HEADER_BYTES
            + match self {
                Record::Entry(entry) => 16 + entry.data.len(),
                Record::Checkpoint(checkpoint) => CHECKPOINT_FIXED_BYTES + checkpoint.file.len(),
                Record::Start(_) => START_BYTES,
            }
    }

    /// The term and index of an entry or a checkpoint.
    fn position(&self) -> Option<(Term, RaftIndex)> {
        match self {
            Record::Entry(entry) => Some((entry.term, entry.index)),
            Record::Checkpoint(checkpoint) => Some((checkpoint.term, checkpoint.index)),
            Record::Start(_) => None,
        }
    }

    /// The Raft entry, if this is an entry record.
    #[must_use]
    pub fn entry(&self) -> Option<&Entry> {
        match self {
            Record::Entry(entry) => Some(entry),
            _ => None,
        }
    }
}

/// Encoded size of a batch with `body_bytes` of records, including header and padding.
#[must_use]
pub fn batch_size(body_bytes: usize) -> usize {
    (HEADER_BYTES + body_bytes).next_multiple_of(BLOCK_BYTES)
}

/// Like `batch_size`, for a packed batch. The next header then never crosses a block boundary.
#[must_use]
pub fn packed_size(body_bytes: usize) -> usize {
    (HEADER_BYTES + body_bytes).next_multiple_of(HEADER_BYTES)
}

/// Whether this build reads batches of `version`.
#[must_use]
pub fn is_known_version(version: u16) -> bool {
    matches!(version, VERSION | VERSION_PACKED)
}

/// The number of zeros that fill up the last block of a batch; 0 if anything else follows it there.
/// `after` starts at the end of the batch and ends at any block boundary.
#[must_use]
pub fn block_padding(after: &[u8]) -> usize {
    let rest = &after[..after.len() % BLOCK_BYTES];
    if rest.iter().all(|byte| *byte == 0) { rest.len() } else { 0 }
}

/// The offset in `block` of the next packed batch header after the first byte, judging by its magic
/// number. Returns the length of `block` if there is none.
#[must_use]
pub fn next_candidate(block: &[u8]) -> usize {
    let mut offsets = (HEADER_BYTES..block.len()).step_by(HEADER_BYTES);
    offsets.find(|at| block[*at..].starts_with(&MAGIC)).unwrap_or(block.len())
}

/// Encodes a batch into `into`, whose length must be its `batch_size` or `packed_size`. Returns its
/// chain value.
pub fn encode(header: &Header, records: &[Record], into: &mut [u8]) -> u64 {
    let body_bytes: usize = records.iter().map(Record::size).sum();
    let version = if into.len() == batch_size(body_bytes) { VERSION } else { VERSION_PACKED };
    assert!(version == VERSION || into.len() == packed_size(body_bytes), "the size of a batch");
    let count = u16::try_from(records.len()).expect("at most BATCH_RECORDS_MAX records");
    let body_bytes = u32::try_from(body_bytes).expect("a record is below WAL_RECORD_BYTES_MAX");
    let mut out = Encoder { bytes: into, at: 0 };
    out.put(&MAGIC);
    out.put(&version.to_le_bytes());
    out.put(&count.to_le_bytes());
    out.put(&[0; 8]);
    for number in [
        header.log_id,
        header.sequence,
        header.epoch,
        header.salt,
        header.segment_sequence,
        header.chain,
        header.watermark,
        header.hard_state.term.0,
        header.hard_state.vote,
        header.hard_state.commit.0,
    ] {
        out.put_u64(number);
    }
    out.put(&body_bytes.to_le_bytes());
    out.put_u64(header.previous_write.0);
    out.put(&[0; 4]);
    let (term, index) = records.iter().filter_map(Record::position).max().unwrap_or_default();
    out.put_u64(term.0);
    out.put_u64(index.0);
    assert_eq!(out.at, HEADER_BYTES, "the header matches its diagram");
    for record in records {
        encode_record(record, &mut out);
    }
    let end = out.at;
    into[end..].fill(0);
    let blank = count_blank_sectors(into);
    into[108..112].copy_from_slice(&blank.to_le_bytes());
    seal(into)
}

/// Counts the sectors of a batch that have a part of its records, but only zeros.
fn count_blank_sectors(batch: &[u8]) -> u32 {
    let body_bytes = usize::try_from(u32_at(batch, 96)).expect("32 bits fit");
    // A packed batch is not aligned to the disk's sectors, so it counts smaller pieces.
    let unit = if u16_at(batch, 4) == VERSION_PACKED { HEADER_BYTES } else { SECTOR_BYTES };
    let sectors = batch[..HEADER_BYTES + body_bytes].chunks(unit);
    sectors.map(|sector| u32::from(sector.iter().all(|byte| *byte == 0))).sum()
}

/// Whether a part of a batch still has what the file held before, so that its write did not finish:
/// a blank sector too many, or a header of an earlier generation. The converse does not hold,
/// because old entry data looks like damage. `batch` must have exactly the size that `peek`
/// returned with `header`.
#[must_use]
pub fn is_unfinished(header: &Header, batch: &[u8]) -> bool {
    let is_older = |it: Peek| it.header.log_id == header.log_id && it.header.salt != header.salt;
    let mut candidates = batch.chunks(HEADER_BYTES).filter(|bytes| bytes.starts_with(&MAGIC));
    count_blank_sectors(batch) > u32_at(batch, 108)
        || candidates.any(|bytes| peek(bytes).is_ok_and(is_older))
}

/// Fills in both checksums and returns the chain value.
fn seal(batch: &mut [u8]) -> u64 {
    let body = crc32fast::hash(&batch[HEADER_BYTES..]);
    batch[12..16].copy_from_slice(&body.to_le_bytes());
    let header = header_checksum(&batch[..HEADER_BYTES]);
    batch[8..12].copy_from_slice(&header.to_le_bytes());
    chain_of(header, body)
}

fn chain_of(header: u32, body: u32) -> u64 {
    u64::from(header) << 32 | u64::from(body)
}

fn encode_record(record: &Record, out: &mut Encoder<'_>) {
    let (record_type, kind) = match record {
        Record::Entry(entry) => (TYPE_ENTRY, entry.kind),
        Record::Checkpoint(_) => (TYPE_CHECKPOINT, 0),
        Record::Start(_) => (TYPE_START, 0),
    };
    let size = record.size() - RECORD_HEADER_BYTES;
    assert!(size <= WAL_RECORD_BYTES_MAX + 16, "a record of {size} bytes");
    let size = u32::try_from(size).expect("checked above");
    out.put(&[record_type, kind, 0, 0]);
    out.put(&size.to_le_bytes());
    match record {
        Record::Entry(entry) => {
            out.put_u64(entry.index.0);
            out.put_u64(entry.term.0);
            out.put(&entry.data);
        }
        Record::Checkpoint(checkpoint) => {
            out.put_u64(checkpoint.index.0);
            out.put_u64(checkpoint.term.0);
            out.put_u64(checkpoint.root);
            out.put(checkpoint.file.as_bytes());
        }
        Record::Start(start) => {
            out.put_u64(start.previous);
            out.put_u64(start.salt);
            out.put_u64(start.sequence);
            out.put_u64(start.chain);
        }
    }
}

/// Verifies and decodes a batch header. `block` must have at least `HEADER_BYTES`.
pub fn peek(block: &[u8]) -> Result<Peek, DecodeError> {
    assert!(block.len() >= HEADER_BYTES, "the block holds a full header");
    if block[..4] != MAGIC {
        let zero = block[..HEADER_BYTES].iter().all(|byte| *byte == 0);
        let bytes = &block[..4];
        return Err(DecodeError(if zero { "zeros".into() } else { format!("bytes {bytes:02x?}") }));
    }
    let stored = u32_at(block, 8);
    let computed = header_checksum(&block[..HEADER_BYTES]);
    if stored != computed {
        return Err(DecodeError(format!("header checksum {computed:08x} (stored {stored:08x})")));
    }
    let body_bytes = usize::try_from(u32_at(block, 96)).expect("32 bits fit");
    let header = Header {
        log_id: u64_at(block, 16),
        sequence: u64_at(block, 24),
        epoch: u64_at(block, 32),
        salt: u64_at(block, 40),
        segment_sequence: u64_at(block, 48),
        chain: u64_at(block, 56),
        watermark: u64_at(block, 64),
        previous_write: WallTime(u64_at(block, 100)),
        hard_state: HardState {
            term: Term(u64_at(block, 72)),
            vote: u64_at(block, 80),
            commit: RaftIndex(u64_at(block, 88)),
        },
    };
    let version = u16_at(block, 4);
    let Header { sequence, epoch, segment_sequence, watermark, hard_state, .. } = header;
    let HardState { term, commit, .. } = hard_state;
    if is_known_version(version) {
        check_counters([sequence, epoch, segment_sequence, watermark, term.0, commit.0])
            .map_err(DecodeError)?;
    }
    let size = if version == VERSION_PACKED { packed_size } else { batch_size };
    let lacks_entries = sequence == segment_sequence || u16_at(block, 6) == 0;
    let highest = match (u64_at(block, 112), u64_at(block, 120)) {
        (0, 0) if !lacks_entries => (term, RaftIndex(COUNTER_MAX)), // It was not recorded.
        (term, index) => (Term(term), RaftIndex(index)),
    };
    Ok(Peek { header, version, highest, size: size(body_bytes) })
}

/// Verifies and decodes a batch. `batch` must have exactly the size that `peek` returned.
pub fn decode(batch: &[u8]) -> Result<Decoded, DecodeError> {
    decode_with(batch, Bytes::copy_from_slice)
}

/// Like [`decode`], but `keep` turns the body into `Bytes`, by copying or sharing it. The entries
/// are slices of those bytes.
pub fn decode_with(
    batch: &[u8],
    keep: impl FnOnce(&[u8]) -> Bytes,
) -> Result<Decoded, DecodeError> {
    let Peek { header, version, size, .. } = peek(batch)?;
    assert_eq!(batch.len(), size, "the caller passes the size from peek");
    let stored = u32_at(batch, 12);
    let computed = crc32fast::hash(&batch[HEADER_BYTES..]);
    if stored != computed && !planted::is(Planted::TornTailAccepted) {
        return Err(DecodeError(format!("body checksum {computed:08x} (stored {stored:08x})")));
    }
    if !is_known_version(version) {
        return Err(DecodeError(format!("format version {version}")));
    }
    let body_bytes = usize::try_from(u32_at(batch, 96)).expect("32 bits fit");
    let count = u16_at(batch, 6);
    // All entries share one allocation: they are applied and dropped at about the same time.
    let body = keep(&batch[HEADER_BYTES..HEADER_BYTES + body_bytes]);
    let mut records = Vec::with_capacity(usize::from(count).min(body_bytes / RECORD_HEADER_BYTES));
    let mut reader = record_reader(&body);
    for _ in 0..count {
        records.push(decode_record(&mut reader, &body).map_err(DecodeError)?);
    }
    let trailing = reader.remaining().len();
    if trailing > 0 {
        return Err(DecodeError(format!("{trailing} bytes after the last record")));
    }
    Ok(Decoded { header, chain: chain_of(u32_at(batch, 8), stored), size, records })
}

fn record_reader(bytes: &[u8]) -> Reader<'_> {
    Reader::with_truncation_error(bytes, |_, _| "a record that ends too early".into())
}

/// Decodes the next record. `reader` reads from `body`; entry data is a zero-copy slice of it.
fn decode_record(reader: &mut Reader<'_>, body: &Bytes) -> Result<Record, String> {
    let [record_type, kind, _, _] = reader.array()?;
    let size = reader.size()?;
    let mut fields = record_reader(reader.take(size)?);
    match record_type {
        TYPE_ENTRY => {
            let (index, term) = (RaftIndex(fields.u64()?), Term(fields.u64()?));
            check_counters([index.0, term.0])?;
            Ok(Record::Entry(Entry { index, term, kind, data: body.slice_ref(fields.remaining()) }))
        }
        TYPE_CHECKPOINT => {
            let (index, term) = (RaftIndex(fields.u64()?), Term(fields.u64()?));
            let root = fields.u64()?;
            check_counters([index.0, term.0])?;
            let file = String::from_utf8(fields.remaining().to_vec())
                .map_err(|_| "a checkpoint name that is not UTF-8")?;
            Ok(Record::Checkpoint(Checkpoint { index, term, root, file }))
        }
        TYPE_START => Ok(Record::Start(SegmentStart {
            previous: fields.u64()?,
            salt: fields.u64()?,
            sequence: fields.u64()?,
            chain: fields.u64()?,
        })),
        record_type => Err(format!("a record of kind {record_type}")),
    }
}

/// Rejects counters that no real WAL can reach, so that later arithmetic cannot overflow.
fn check_counters<const COUNT: usize>(counters: [u64; COUNT]) -> Result<(), String> {
    match counters.iter().find(|counter| **counter > COUNTER_MAX) {
        Some(counter) => Err(format!("a counter of {counter}")),
        None => Ok(()),
    }
}

struct Encoder<'a> {
    bytes: &'a mut [u8],
    at: usize,
}

impl Encoder<'_> {
    fn put(&mut self, bytes: &[u8]) {
        self.bytes[self.at..self.at + bytes.len()].copy_from_slice(bytes);
        self.at += bytes.len();
    }

    fn put_u64(&mut self, number: u64) {
        self.put(&number.to_le_bytes());
    }
}

/// Whether `bytes` may be a damaged batch header: they start with the magic number, or have `salt`
/// at the offset of a header's salt.
#[must_use]
pub fn resembles_header(bytes: &[u8], salt: u64) -> bool {
    bytes.starts_with(&MAGIC) || bytes.get(40..48) == Some(&salt.to_le_bytes())
}

#[cfg(test)]
mod tests;
