//! The frames of a segment of etcd's WAL.
//!
//! ```text
//!   size  field
//!   8     little-endian. Bits 0-55: L. If bit 63 is set, bits 56-58: P. Zero ends the segment
//!   L     record, protobuf {1 type, 2 checksum, 3 data}
//!   P     zeros up to a multiple of 8
//! ```
//!
//! | type | data |
//! |---|---|
//! | 1 metadata | {1 member id, 2 cluster id} |
//! | 2 entry | {1 type, 2 term, 3 index, 4 data} |
//! | 3 hard state | {1 term, 2 vote, 3 commit} |
//! | 4 checksum | none. Each segment begins with one, which continues the chain |
//! | 5 snapshot | {1 index, 2 term} |
//!
//! A record's checksum is the CRC-32C of the data of all records up to and including itself, across
//! segments. Segments are preallocated, so a write that a crash has torn leaves a bad record in
//! which some sector is all zeros, or one that runs past the end of the file.

use prost::encoding::{bytes, uint64};
use ringbolt_io::error_text;

use crate::etcd_files::ReadAt;
use crate::limits::{ETCD_LOG_READ_BYTES, WAL_RECORD_BYTES_MAX};
use crate::protobuf::Message;
use crate::protobuf::fields::{Field, take};

pub(super) const METADATA: u64 = 1;
pub(super) const ENTRY: u64 = 2;
pub(super) const HARD_STATE: u64 = 3;
pub(super) const CHECKSUM: u64 = 4;
pub(super) const SNAPSHOT: u64 = 5;

const WORD_BYTES: usize = 8;
const SECTOR_BYTES: usize = 512;
/// A record's type, checksum and the length of its data take at most this.
const HEAD_BYTES_MAX: usize = 16;
/// The Castagnoli polynomial, with its bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const LENGTH_MASK: u64 = (1 << 56) - 1;

/// What a segment has at some offset.
pub(super) enum Frame<'a> {
    Record(Record<'a>),
    End,
    /// An incomplete write. It is corruption unless the segment is the last.
    Torn,
}

/// A record whose checksum is right.
pub(super) struct Record<'a> {
    pub(super) kind: u64,
    pub(super) data: &'a [u8],
    /// The checksum that the next record continues.
    pub(super) checksum: u32,
    /// The offset of the next frame.
    pub(super) next: u64,
}

/// A segment with a read-ahead buffer.
pub(super) struct Segment<'a> {
    file: Box<dyn ReadAt + 'a>,
    buffer: Vec<u8>,
    buffer_offset: u64,
}

impl<'a> Segment<'a> {
    pub(super) fn new(file: Box<dyn ReadAt + 'a>) -> Segment<'a> {
        Segment { file, buffer: Vec::new(), buffer_offset: 0 }
    }

    pub(super) fn size(&self) -> u64 {
        self.file.size()
    }

    /// Reads the frame at `offset`. `chain` is the checksum of the record before it, or `None` for
    /// the first record of the oldest segment.
    pub(super) fn frame(&mut self, offset: u64, chain: Option<u32>) -> Result<Frame<'_>, String> {
        let word = match self.read(offset, WORD_BYTES)? {
            [] => return Ok(Frame::End),
            bytes => bytes.first_chunk().copied().map(u64::from_le_bytes),
        };
        let start = offset + WORD_BYTES as u64;
        let (length, padding) = match word {
            None => return Ok(Frame::Torn),
            Some(0) => return self.check_end(start, chain).map(|()| Frame::End),
            Some(word) => decode_length(word)?,
        };
        let bytes = self.read(start, length + padding)?;
        let is_cut = bytes.len() < length + padding;
        let next = start + (length + padding) as u64;
        let decoded = if is_cut { Err(String::new()) } else { decode(&bytes[..length], chain) };
        match decoded {
            Ok((kind, data, checksum)) => Ok(Frame::Record(Record { kind, data, checksum, next })),
            Err(_) if begins_with_record(bytes, length, chain) => {
                Err(format!("a length of {length} bytes before a shorter record"))
            }
            Err(_) if is_cut || has_zero_sector(bytes, start) => Ok(Frame::Torn),
            Err(problem) => Err(problem),
        }
    }

    /// Checks that the frame at `offset`, which looks torn, is not a complete record with one
    /// flipped bit. A value may hold a sector of zeros, so a flip in its record would look like a
    /// torn write, and all records after it would be dropped.
    pub(super) fn check_torn(&mut self, offset: u64, chain: Option<u32>) -> Result<(), String> {
        let word = self.read(offset, WORD_BYTES)?.first_chunk().copied().map(u64::from_le_bytes);
        let Some(word) = word else { return Ok(()) };
        for candidate in std::iter::once(word).chain((0..64).map(|bit| word ^ (1 << bit))) {
            let Ok((length, _)) = decode_length(candidate) else { continue };
            let bytes = self.read(offset + WORD_BYTES as u64, length)?;
            let is_intact = decode(bytes, chain).is_ok();
            let is_explained = match candidate == word {
                // An intact record is torn if only its padding is missing.
                true => !is_intact && is_one_bit_off(bytes, chain),
                false => is_intact,
            };
            if is_explained && bytes.len() == length {
                return Err("one flipped bit, or after a crash a torn write that a start of etcd \
                            would discard"
                    .to_owned());
            }
        }
        Ok(())
    }

    /// Checks that a length of zero really ends the segment, and that no intact record follows at
    /// `start`. One flipped bit can clear a length. A torn write can too, but only a whole sector
    /// at a time.
    fn check_end(&mut self, start: u64, chain: Option<u32>) -> Result<(), String> {
        let bytes = self.read(start, ETCD_LOG_READ_BYTES)?;
        if !start.is_multiple_of(SECTOR_BYTES as u64)
            && begins_with_record(bytes, usize::MAX, chain)
        {
            return Err("a length of zero before a record".to_owned());
        }
        Ok(())
    }

    /// The bytes at `offset`: `size` of them, or those up to the end of the file.
    fn read(&mut self, offset: u64, size: usize) -> Result<&[u8], String> {
        let left = usize::try_from(self.size().saturating_sub(offset)).unwrap_or(usize::MAX);
        let size = size.min(left);
        let at = offset.checked_sub(self.buffer_offset).and_then(|at| usize::try_from(at).ok());
        if let Some(at) = at.filter(|at| at + size <= self.buffer.len()) {
            return Ok(&self.buffer[at..at + size]);
        }
        self.buffer.resize(size.max(ETCD_LOG_READ_BYTES).min(left), 0);
        self.buffer_offset = offset;
        self.file.read_at(&mut self.buffer, offset).map_err(|error| error_text(&error))?;
        Ok(&self.buffer[..size])
    }
}

/// The frame of a record that follows one with the checksum `chain`.
pub(super) fn encode(kind: u64, data: &Vec<u8>, chain: u32) -> Vec<u8> {
    let mut record = Vec::new();
    uint64::encode(1, &kind, &mut record);
    uint64::encode(2, &crc32c::crc32c_append(chain, data).into(), &mut record);
    bytes::encode(3, data, &mut record);
    let word = length_word(record.len());
    record.resize(record.len().next_multiple_of(WORD_BYTES), 0);
    [&word.to_le_bytes()[..], &record].concat()
}

fn length_word(length: usize) -> u64 {
    let padding = length.wrapping_neg() % WORD_BYTES;
    let top = if padding == 0 { 0 } else { 0x80 | padding as u64 };
    top << 56 | length as u64
}

/// Returns the record's length and its padding, L and P. The word lies within one sector, so no
/// torn write can make it invalid.
fn decode_length(word: u64) -> Result<(usize, usize), String> {
    let length = usize::try_from(word & LENGTH_MASK).unwrap_or(usize::MAX);
    if word != length_word(length) || length > WAL_RECORD_BYTES_MAX {
        return Err(format!("an invalid record length ({word:#018x})"));
    }
    Ok((length, length.wrapping_neg() % WORD_BYTES))
}

/// Returns a record's type, data and checksum.
fn decode(bytes: &[u8], chain: Option<u32>) -> Result<(u64, &[u8], u32), String> {
    let record = Message::parse(bytes)?;
    let (kind, found, data) = (record.number(1), record.number(2), record.bytes(3));
    let expected = match chain {
        Some(chain) => crc32c::crc32c_append(chain, data),
        None if kind == CHECKSUM => u32::try_from(found).unwrap_or(0),
        None => return Err("not the start of a segment".to_owned()),
    };
    if found != u64::from(expected) {
        return Err(format!("checksum {found:08x}, expected {expected:08x}"));
    }
    Ok((kind, data, expected))
}

/// Whether an intact record ends before `length`. Then the length word is damaged, which would pass
/// for a torn write and drop all records after it.
fn begins_with_record(bytes: &[u8], length: usize, chain: Option<u32>) -> bool {
    let mut rest = bytes;
    let mut fields = std::iter::from_fn(|| take(&mut rest)).take(3);
    let has_data = fields.any(|(_, field)| matches!(field, Field::Bytes(_)));
    let size = bytes.len() - rest.len();
    has_data && size < length && decode(&bytes[..size], chain).is_ok()
}

/// Whether flipping one bit makes the record intact.
fn is_one_bit_off(bytes: &[u8], chain: Option<u32>) -> bool {
    let mut repaired = bytes.to_vec();
    let is_in_head = (0..8 * bytes.len().min(HEAD_BYTES_MAX)).any(|bit| {
        repaired[bit / 8] ^= 1 << (bit % 8);
        let is_intact = decode(&repaired, chain).is_ok();
        repaired[bit / 8] ^= 1 << (bit % 8);
        is_intact
    });
    let (Ok(record), Some(chain)) = (Message::parse(bytes), chain) else { return is_in_head };
    // A CRC is linear: a flip N bits before the end changes it by x^N modulo the polynomial.
    let data = record.bytes(3);
    let change = record.number(2) ^ u64::from(crc32c::crc32c_append(chain, data));
    let next = |power: &u32| Some((power >> 1) ^ ((power & 1) * POLYNOMIAL));
    let mut powers = std::iter::successors(Some(POLYNOMIAL), next).take(8 * data.len());
    is_in_head || powers.any(|power| u64::from(power) == change)
}

fn has_zero_sector(bytes: &[u8], offset: u64) -> bool {
    let to_boundary = SECTOR_BYTES - usize::try_from(offset % SECTOR_BYTES as u64).unwrap_or(0);
    let (first, rest) = bytes.split_at(to_boundary.min(bytes.len()));
    let mut pieces = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES));
    pieces.any(|piece| piece.iter().all(|byte| *byte == 0))
}
