//! The encoding of the checkpoint stream: all versions of a store, oldest first, in chunks.
//!
//! ```text
//! chunk (little-endian)
//!   0  u8   format, 1
//!   1  u8   flags: 1 first chunk, 2 last chunk; both may be set
//!   2  u16  zero
//!   4  u32  number of records
//!   8  i64  revision the stream is pinned to
//!  16  i64  compacted revision of the stream, -1 for never
//!  24       records
//!
//! record
//!   0  i64  main revision
//!   8  u32  sub revision
//!  12  u8   kind: 0 put, 1 delete
//!  13  [u8; 3] zero
//!  16  i64  create revision  (0 for a delete)
//!  24  i64  version          (0 for a delete)
//!  32  i64  lease            (0 for a delete)
//!  40  u32  key bytes, at least 1
//!  44  u32  value bytes      (0 for a delete)
//!  48       key, then value
//! ```
//!
//! A chunk is valid if its records fill it exactly, its reserved bytes are zero and its records
//! ascend by (main, sub). Chunks have no checksum: the checkpoint file frames each one with a
//! length and a checksum. The decoder accepts only format 1.

use bytes::Bytes;

use crate::codec::Reader;
use crate::{LeaseId, Revision};

use super::owned::owned;
use super::view::{EventRef, Kind};

/// The format version that this build writes and reads.
const FORMAT: u8 = 1;
const FLAG_FIRST: u8 = 1;
const FLAG_LAST: u8 = 2;
/// The size of a chunk's header, which precedes its first record.
pub(super) const CHUNK_HEADER_BYTES: usize = 24;
/// The size of a record's fixed fields, which precede its key.
pub(super) const RECORD_HEADER_BYTES: usize = 48;

/// The decoded header of a chunk. All chunks of a stream have the same two revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChunkHeader {
    pub(super) first: bool,
    pub(super) last: bool,
    pub(super) records: u32,
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
}

/// One decoded version, which owns copies of its key and value.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) main: Revision,
    pub(super) sub: u32,
    pub(super) kind: Kind,
    pub(super) create: Revision,
    pub(super) version: i64,
    pub(super) lease: LeaseId,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

/// Starts a chunk; [`finish_chunk`] sets the count and the last flag.
pub(super) fn start_chunk(first: bool, revision: Revision, compacted: Revision) -> Vec<u8> {
    let mut out = Vec::with_capacity(CHUNK_HEADER_BYTES);
    out.extend_from_slice(&[FORMAT, if first { FLAG_FIRST } else { 0 }, 0, 0]);
    out.extend_from_slice(&0u32.to_le_bytes());
    out.extend_from_slice(&revision.0.to_le_bytes());
    out.extend_from_slice(&compacted.0.to_le_bytes());
    assert_eq!(out.len(), CHUNK_HEADER_BYTES);
    out
}

/// Writes the record count and the last flag into a chunk begun by [`start_chunk`].
pub(super) fn finish_chunk(chunk: &mut [u8], records: u32, last: bool) {
    chunk[4..8].copy_from_slice(&records.to_le_bytes());
    if last {
        chunk[1] |= FLAG_LAST;
    }
}

/// The encoded size of an event's record.
pub(super) fn record_bytes(event: &EventRef<'_>) -> usize {
    RECORD_HEADER_BYTES + event.key.len() + event.value.len()
}

/// Appends an event to a chunk as one record.
pub(super) fn put_record(out: &mut Vec<u8>, event: &EventRef<'_>) {
    let size = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a request is far below 4 GiB");
    let sub = u32::try_from(event.sub).expect("sub revisions are stored as u32");
    out.extend_from_slice(&event.main.0.to_le_bytes());
    out.extend_from_slice(&sub.to_le_bytes());
    out.extend_from_slice(&[u8::from(event.kind == Kind::Delete), 0, 0, 0]);
    out.extend_from_slice(&event.create.0.to_le_bytes());
    out.extend_from_slice(&event.version.to_le_bytes());
    out.extend_from_slice(&event.lease.0.to_le_bytes());
    out.extend_from_slice(&size(event.key).to_le_bytes());
    out.extend_from_slice(&size(event.value).to_le_bytes());
    out.extend_from_slice(event.key);
    out.extend_from_slice(event.value);
}

/// A reader for `take_header` and `take_record`.
pub(super) fn chunk_reader(chunk: &[u8]) -> Reader<'_> {
    Reader::with_truncation_error(chunk, |needed, left| {
        format!("checkpoint chunk ends {} bytes early", needed - left)
    })
}

/// Reads the chunk header and leaves `reader` at the first record.
pub(super) fn take_header(reader: &mut Reader<'_>) -> Result<ChunkHeader, String> {
    let [format, flags, zero_low, zero_high] = reader.array()?;
    if format != FORMAT {
        return Err(format!("checkpoint chunk of format {format}, this version reads {FORMAT}"));
    }
    if flags & !(FLAG_FIRST | FLAG_LAST) != 0 || zero_low != 0 || zero_high != 0 {
        return Err(format!("checkpoint chunk with unknown flags {flags:#x}"));
    }
    let records = reader.u32()?;
    let revision = Revision(reader.i64()?);
    let compacted = Revision(reader.i64()?);
    let header = ChunkHeader {
        first: flags & FLAG_FIRST != 0,
        last: flags & FLAG_LAST != 0,
        records,
        revision,
        compacted,
    };
    Ok(header)
}

/// Reads the next record of a chunk.
pub(super) fn take_record(reader: &mut Reader<'_>) -> Result<Record, String> {
    let main = Revision(reader.i64()?);
    let sub = reader.u32()?;
    let kind = match reader.array()? {
        [0, 0, 0, 0] => Kind::Put,
        [1, 0, 0, 0] => Kind::Delete,
        other => return Err(format!("checkpoint record of kind {other:?}")),
    };
    let create = Revision(reader.i64()?);
    let version = reader.i64()?;
    let lease = LeaseId(reader.i64()?);
    let key_bytes = reader.size()?;
    let value_bytes = reader.size()?;
    let key = owned(reader.take(key_bytes)?);
    let value = owned(reader.take(value_bytes)?);
    Ok(Record { main, sub, kind, create, version, lease, key, value })
}

#[cfg(test)]
mod tests {
    //! Tests the golden bytes of a chunk, its round trip, and that any truncation is an error.
    use bytes::Bytes;

    use super::*;

    fn sample() -> Vec<u8> {
        let key = Bytes::from_static(b"key");
        let value = Bytes::from_static(b"v1");
        let mut chunk = start_chunk(true, Revision(7), Revision(3));
        let put = EventRef {
            main: Revision(5),
            sub: 2,
            kind: Kind::Put,
            key: &key,
            create: Revision(4),
            version: 9,
            lease: LeaseId(0x1122),
            value: &value,
            record: 0,
        };
        put_record(&mut chunk, &put);
        finish_chunk(&mut chunk, 1, true);
        chunk
    }

    #[test]
    fn golden_chunk() {
        let mut want = vec![1, 3, 0, 0, 1, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0];
        want.extend([3, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]);
        want.extend([4, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
        want.extend([0x22, 0x11, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 2, 0, 0, 0]);
        want.extend(b"keyv1");
        assert_eq!(sample(), want);
    }

    #[test]
    fn round_trips() {
        let bytes = sample();
        let mut reader = chunk_reader(&bytes);
        let header = take_header(&mut reader).expect("head");
        assert!(header.first);
        assert!(header.last);
        assert_eq!(
            (header.records, header.revision, header.compacted),
            (1, Revision(7), Revision(3))
        );
        let record = take_record(&mut reader).expect("record");
        assert_eq!((record.main, record.sub, record.kind), (Revision(5), 2, Kind::Put));
        assert_eq!((&record.key[..], &record.value[..]), (&b"key"[..], &b"v1"[..]));
        assert!(reader.remaining().is_empty());
    }

    #[test]
    fn every_truncation_is_an_error() {
        let bytes = sample();
        for cut in 0..bytes.len() {
            let mut reader = chunk_reader(&bytes[..cut]);
            let read = take_header(&mut reader).and_then(|_| take_record(&mut reader));
            assert!(read.is_err(), "cut at {cut}");
        }
    }
}
