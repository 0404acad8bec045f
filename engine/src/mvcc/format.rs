//! The encoding of the checkpoint stream: all versions of a store, oldest first, in chunks.
//!
//! ```text
//! chunk (little-endian)
//!   0  u8   format: 1, or 2 if a record uses a base or the store shares within boundaries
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
//!  13  u8   form of the value: 0 whole, 1 with a known base, 2 with a new base
//!  14  u16  zero
//!  16  i64  create revision  (0 for a delete)
//!  24  i64  version          (0 for a delete)
//!  32  i64  lease            (0 for a delete)
//!  40  u32  key bytes, at least 1
//!  44  u32  value bytes      (0 for a delete)
//!  48       key, then value
//!
//! value with a known base   u32 number of the base, patch
//! value with a new base     u32 size of the base, base, patch
//! ```
//!
//! A stream numbers its bases from 0 as they appear. An empty patch means the base itself; the
//! others are drawn in `patch/format.rs`.
//!
//! A chunk is valid if its records fill it exactly, its reserved bytes are zero and its records
//! ascend by (main, sub). Chunks have no checksum: the checkpoint file frames each one with a
//! length and a checksum.

use std::sync::Arc;

use bytes::Bytes;

use crate::codec::Reader;
use crate::{LeaseId, Revision};

use super::owned::owned;
use super::view::{EventRef, Kind};

/// The format of a chunk whose values are all whole, which every release reads.
const FORMAT_WHOLE: u8 = 1;
/// The newest format.
const FORMAT: u8 = 2;
const FORM_WHOLE: u8 = 0;
const FORM_KNOWN_BASE: u8 = 1;
const FORM_NEW_BASE: u8 = 2;
const FLAG_FIRST: u8 = 1;
const FLAG_LAST: u8 = 2;
/// The size of a chunk's header, which precedes its first record.
pub(super) const CHUNK_HEADER_BYTES: usize = 24;
/// The size of a record's fixed fields, which precede its key.
pub(super) const RECORD_HEADER_BYTES: usize = 48;
/// What a record with a base has besides the base and the patch.
pub(super) const SHARED_RECORD_BYTES: u64 = 4;

/// The decoded header of a chunk. All chunks of a stream have the same two revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChunkHeader {
    pub(super) first: bool,
    pub(super) last: bool,
    /// See [`mark_shared`].
    pub(super) is_shared: bool,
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
    pub(super) value: RecordValue,
}

/// The value of a decoded record. Its patch is not checked yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RecordValue {
    Whole(Bytes),
    Shared(RecordBase<Bytes>, Option<Arc<[u8]>>),
}

/// The base of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordBase<B> {
    /// The base with this number, which an earlier record has brought.
    Known(u32),
    New(B),
}

/// Starts a chunk; [`finish_chunk`] sets the count and the last flag.
pub(super) fn start_chunk(first: bool, revision: Revision, compacted: Revision) -> Vec<u8> {
    let mut out = Vec::with_capacity(CHUNK_HEADER_BYTES);
    out.extend_from_slice(&[FORMAT_WHOLE, if first { FLAG_FIRST } else { 0 }, 0, 0]);
    out.extend_from_slice(&0u32.to_le_bytes());
    out.extend_from_slice(&revision.0.to_le_bytes());
    out.extend_from_slice(&compacted.0.to_le_bytes());
    assert_eq!(out.len(), CHUNK_HEADER_BYTES);
    out
}

/// Marks a chunk as written by a store that has already chosen which values are patches. An import
/// then leaves the chunk's whole values whole.
pub(super) fn mark_shared(chunk: &mut [u8]) {
    chunk[0] = FORMAT;
}

/// Writes the record count and the last flag into a chunk begun by [`start_chunk`].
pub(super) fn finish_chunk(chunk: &mut [u8], records: u32, last: bool) {
    chunk[4..8].copy_from_slice(&records.to_le_bytes());
    if last {
        chunk[1] |= FLAG_LAST;
    }
}

/// The encoded size of an event's record. Without a `base` its value is whole.
pub(super) fn record_bytes(event: &EventRef<'_>, base: Option<RecordBase<()>>) -> usize {
    RECORD_HEADER_BYTES + event.key.len() + value_bytes(event, base)
}

fn value_bytes(event: &EventRef<'_>, base: Option<RecordBase<()>>) -> usize {
    let shared = size_of::<u32>() + event.value.patch.map_or(0, |patch| patch.len());
    match base {
        None => event.value.len(),
        Some(RecordBase::Known(_)) => shared,
        Some(RecordBase::New(())) => shared + event.value.bytes.len(),
    }
}

/// Appends an event to a chunk as one record.
pub(super) fn put_record(out: &mut Vec<u8>, event: &EventRef<'_>, base: Option<RecordBase<()>>) {
    let size = |size| u32::try_from(size).expect("a request is far below 4 GiB").to_le_bytes();
    let sub = u32::try_from(event.sub).expect("sub revisions are stored as u32");
    let form = match base {
        None => FORM_WHOLE,
        Some(RecordBase::Known(_)) => FORM_KNOWN_BASE,
        Some(RecordBase::New(())) => FORM_NEW_BASE,
    };
    out.extend_from_slice(&event.main.0.to_le_bytes());
    out.extend_from_slice(&sub.to_le_bytes());
    out.extend_from_slice(&[u8::from(event.kind == Kind::Delete), form, 0, 0]);
    out.extend_from_slice(&event.create.0.to_le_bytes());
    out.extend_from_slice(&event.version.to_le_bytes());
    out.extend_from_slice(&event.lease.0.to_le_bytes());
    out.extend_from_slice(&size(event.key.len()));
    out.extend_from_slice(&size(value_bytes(event, base)));
    out.extend_from_slice(event.key);
    match base {
        None => return event.value.append_to(out),
        Some(RecordBase::Known(number)) => out.extend_from_slice(&number.to_le_bytes()),
        Some(RecordBase::New(())) => {
            out.extend_from_slice(&size(event.value.bytes.len()));
            out.extend_from_slice(event.value.bytes);
        }
    }
    out.extend_from_slice(event.value.patch.map_or(&[], |patch| patch));
    mark_shared(out);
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
    if !(FORMAT_WHOLE..=FORMAT).contains(&format) {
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
        is_shared: format == FORMAT,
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
    let (kind, form) = match reader.array()? {
        [0, form @ FORM_WHOLE..=FORM_NEW_BASE, 0, 0] => (Kind::Put, form),
        [1, FORM_WHOLE, 0, 0] => (Kind::Delete, FORM_WHOLE),
        other => return Err(format!("checkpoint record of kind {other:?}")),
    };
    let create = Revision(reader.i64()?);
    let version = reader.i64()?;
    let lease = LeaseId(reader.i64()?);
    let key_bytes = reader.size()?;
    let value_bytes = reader.size()?;
    let key = owned(reader.take(key_bytes)?);
    let value = take_value(form, reader.take(value_bytes)?)?;
    Ok(Record { main, sub, kind, create, version, lease, key, value })
}

fn take_value(form: u8, bytes: &[u8]) -> Result<RecordValue, String> {
    if form == FORM_WHOLE {
        return Ok(RecordValue::Whole(owned(bytes)));
    }
    let mut reader = chunk_reader(bytes);
    let base = if form == FORM_KNOWN_BASE {
        RecordBase::Known(reader.u32()?)
    } else {
        let size = reader.size()?;
        RecordBase::New(owned(reader.take(size)?))
    };
    let patch = reader.remaining();
    Ok(RecordValue::Shared(base, (!patch.is_empty()).then(|| patch.into())))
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
            value: (&value).into(),
            record: 0,
        };
        put_record(&mut chunk, &put, None);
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
        assert_eq!((record.key, record.value), ("key".into(), RecordValue::Whole("v1".into())));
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
