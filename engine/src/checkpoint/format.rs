//! The on-disk format of a checkpoint: a header, chunks and a footer. Integers are little-endian.
//!
//! ```text
//! header  0  4  magic "RBCP"
//!         4  2  format version, 1
//!         6  2  zeros
//!         8  4  crc32 of bytes 0..8 and 12..64
//!        12  4  zeros
//!        16  8  cluster id
//!        24  8  index      of the last entry included
//!        32  8  term       of that entry
//!        40  8  revision   of the store at that index
//!        48  8  compacted  revision at that index; -1 if never compacted
//!        56  8  zeros
//!
//! chunk   0  1  section: 1 mvcc, 2 metadata, 255 footer
//!         1  1  flags: 1 the payload continues in the next chunk
//!         2  2  zeros
//!         4  4  n, bytes of data, 1 MiB at most
//!         8  4  crc32 of bytes 0..8 and the data
//!        12  n  data
//!
//! footer        a chunk of section 255, n = 24: 8 number of earlier chunks, 8 total size of
//!               their data, 8 root hash. It ends the file.
//! ```
//!
//! The root hash combines the header's checksum with each chunk's 12-byte header, in order. The
//! WAL's checkpoint record stores it, so an intact checkpoint of another state is rejected. A file
//! without a footer, or with bytes after it, is corrupt; it is never loaded in part.

use crate::codec::{header_checksum, u16_at, u32_at, u64_at};
use crate::limits::COUNTER_MAX;
use crate::types::{ClusterId, RaftIndex, Revision, Term};

/// The only format version that this build reads and writes.
pub(super) const VERSION: u16 = 1;
pub(super) const HEADER_BYTES: usize = 64;
pub(super) const CHUNK_HEADER_BYTES: usize = 12;
/// Size of the footer's data, without its chunk header.
pub(super) const FOOTER_BYTES: usize = 24;

const MAGIC: [u8; 4] = *b"RBCP";
const SECTION_FOOTER: u8 = 255;
const FLAG_MORE: u8 = 1;
const ROOT_SEED: u64 = 0x5242_4350_726f_6f74;

/// Identifies the state that a checkpoint holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The cluster that the state belongs to.
    pub cluster_id: ClusterId,
    /// The last entry that the checkpoint includes.
    pub index: RaftIndex,
    /// The term of that entry.
    pub term: Term,
    /// The store's revision at `index`.
    pub revision: Revision,
    /// The store's compacted revision at `index`.
    pub compacted: Revision,
}

/// The part of the state that a payload belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    /// The versions of all keys, as encoded by `Mvcc::export`.
    Mvcc,
    /// Leases, alarms, members and the cluster version.
    Metadata,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChunkHeader {
    /// `None` for the footer.
    pub section: Option<Section>,
    pub more: bool,
    pub size: usize,
    pub checksum: u32,
}

/// Totals over all chunks, which detect missing or reordered ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Footer {
    pub chunks: u64,
    pub bytes: u64,
    pub root: u64,
}

impl Header {
    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4..6].copy_from_slice(&VERSION.to_le_bytes());
        let numbers = [
            self.cluster_id.0,
            self.index.0,
            self.term.0,
            self.revision.0.cast_unsigned(),
            self.compacted.0.cast_unsigned(),
        ];
        for (at, number) in numbers.into_iter().enumerate() {
            bytes[16 + 8 * at..24 + 8 * at].copy_from_slice(&number.to_le_bytes());
        }
        let checksum = header_checksum(&bytes);
        bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes a header. `Ok(Err(version))` is an intact header of another format version. `Err` is
    /// the pair of expected and found for a corruption report.
    pub(super) fn decode(
        bytes: &[u8; HEADER_BYTES],
    ) -> Result<Result<Header, u16>, (String, String)> {
        if bytes[..4] != MAGIC {
            return Err((format!("bytes {MAGIC:02x?}"), format!("bytes {:02x?}", &bytes[..4])));
        }
        let (stored, computed) = (u32_at(bytes, 8), header_checksum(bytes));
        if stored != computed {
            return Err((format!("checksum {stored:08x}"), format!("checksum {computed:08x}")));
        }
        let version = u16_at(bytes, 4);
        if version != VERSION {
            return Ok(Err(version));
        }
        if let Some(counter) =
            [24, 32].map(|at| u64_at(bytes, at)).iter().find(|n| **n > COUNTER_MAX)
        {
            return Err(("an index and a term".into(), format!("a counter of {counter}")));
        }
        Ok(Ok(Header {
            cluster_id: ClusterId(u64_at(bytes, 16)),
            index: RaftIndex(u64_at(bytes, 24)),
            term: Term(u64_at(bytes, 32)),
            revision: Revision(u64_at(bytes, 40).cast_signed()),
            compacted: Revision(u64_at(bytes, 48).cast_signed()),
        }))
    }
}

/// Encodes the header of a chunk with `data`. `section` is `None` for the footer.
pub(super) fn encode_chunk_header(
    section: Option<Section>,
    more: bool,
    data: &[u8],
) -> [u8; CHUNK_HEADER_BYTES] {
    let mut header = [0; CHUNK_HEADER_BYTES];
    header[0] = match section {
        Some(Section::Mvcc) => 1,
        Some(Section::Metadata) => 2,
        None => SECTION_FOOTER,
    };
    header[1] = if more { FLAG_MORE } else { 0 };
    let size = u32::try_from(data.len()).expect("a chunk is CHECKPOINT_CHUNK_BYTES_MAX at most");
    header[4..8].copy_from_slice(&size.to_le_bytes());
    let checksum = chunk_checksum(&header, data);
    header[8..12].copy_from_slice(&checksum.to_le_bytes());
    header
}

/// The CRC-32 of a chunk's section, flags, length and data.
pub(super) fn chunk_checksum(header: &[u8; CHUNK_HEADER_BYTES], data: &[u8]) -> u32 {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&header[..8]);
    checksum.update(data);
    checksum.finalize()
}

/// Decodes a chunk header without verifying its checksum. Fails for an unknown section.
pub(super) fn decode_chunk_header(
    header: &[u8; CHUNK_HEADER_BYTES],
) -> Result<ChunkHeader, String> {
    let section = match header[0] {
        1 => Some(Section::Mvcc),
        2 => Some(Section::Metadata),
        SECTION_FOOTER => None,
        section => return Err(format!("section {section}")),
    };
    let size = usize::try_from(u32_at(header, 4)).expect("32 bits fit");
    Ok(ChunkHeader { section, more: header[1] & FLAG_MORE != 0, size, checksum: u32_at(header, 8) })
}

impl Footer {
    pub(super) fn encode(&self) -> [u8; FOOTER_BYTES] {
        let mut bytes = [0; FOOTER_BYTES];
        for (at, number) in [self.chunks, self.bytes, self.root].into_iter().enumerate() {
            bytes[8 * at..8 * at + 8].copy_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8; FOOTER_BYTES]) -> Footer {
        Footer { chunks: u64_at(bytes, 0), bytes: u64_at(bytes, 8), root: u64_at(bytes, 16) }
    }
}

/// The root hash before the first chunk.
pub(super) fn initial_root(header: &[u8; HEADER_BYTES]) -> u64 {
    mix(ROOT_SEED ^ u64::from(u32_at(header, 8)))
}

/// Adds one chunk to the root hash.
pub(super) fn extend_root(root: u64, header: &[u8; CHUNK_HEADER_BYTES]) -> u64 {
    let root = mix(root ^ u64_at(header, 0));
    mix(root ^ u64::from(u32_at(header, 8)))
}

/// The finalizer of SplitMix64: a bijection in which every input bit affects all output bits.
fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
