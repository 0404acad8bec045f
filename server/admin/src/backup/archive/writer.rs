//! Makes objects: a full backup as a stream of parts, a log segment in memory.

use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::{Bytes, BytesMut};
use ringbolt_proto::ringboltpb::{Entry, Position};

use super::format::{Encoder, Kind};
use super::keys::Recipients;
use super::limits::{
    FULL_RECORDS_MAX, METADATA_BYTES_MAX, PART_BYTES, SEGMENT_BYTES_MAX, ZSTD_LEVEL,
};
use super::name::{Format, Lineage, Object, Start};
use super::store::{Store, Upload};
use super::{Fingerprint, digests};

/// An object that is complete and durable.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The name below the location.
    pub name: String,
    /// The stored size.
    pub bytes: u64,
}

/// A full backup on its way to the store. It appears with [`FullWriter::finish`], and never if the
/// writer is dropped. After an error the writer must be dropped.
pub struct FullWriter {
    store: Store,
    packer: Packer,
    upload: Upload,
    stored: Stored,
    digest: Context,
    records: usize,
    metadata_bytes: usize,
}

/// A log segment that is being collected in memory. After an error it must be dropped.
pub struct SegmentWriter {
    packer: Packer,
    after: Position,
    /// The newest position that was written, or `after`.
    end: Position,
    last_index: u64,
    is_encrypted: bool,
}

/// A finished log segment, which can be stored any number of times.
#[derive(Clone, Debug)]
pub struct SealedSegment {
    pub(super) name: String,
    pub(super) data: Bytes,
    end: Position,
}

/// Records go in, and compressed and encrypted bytes collect in `packed`.
struct Packer {
    encoder: Encoder<zstd::Encoder<'static, Cipher>>,
    packed: Packed,
}

enum Cipher {
    Plain(Packed),
    Age(age::stream::StreamWriter<Packed>),
}

/// A shared buffer, because age gives its output back only at the end.
#[derive(Clone, Default)]
struct Packed(Arc<Mutex<BytesMut>>);

impl FullWriter {
    pub(super) async fn begin(
        store: &Store,
        at: &Position,
        lineage: Lineage,
        recipients: &Recipients,
    ) -> Result<FullWriter, String> {
        let name = checked_name(*at, None, lineage, !recipients.is_empty())?;
        let packer = Packer::begin(Kind::Full, at, recipients)?;
        let upload = store.begin(&name).await?;
        let stored = Stored { name, bytes: 0 };
        Ok(FullWriter {
            store: store.clone(),
            packer,
            upload,
            stored,
            digest: Context::new(&SHA256),
            records: 0,
            metadata_bytes: 0,
        })
    }

    /// Adds the next whole chunk of `Mvcc::export`.
    ///
    /// # Errors
    /// The store failed, or the chunk is empty or comes after the metadata.
    pub async fn chunk(&mut self, chunk: &[u8]) -> Result<(), String> {
        if chunk.is_empty() || self.metadata_bytes > 0 {
            return Err("a chunk of keys is empty or follows the metadata".into());
        }
        self.record(Kind::Chunk, chunk).await
    }

    /// Adds the next piece of `State::export_metadata`, after the last chunk.
    ///
    /// # Errors
    /// The store failed, or the metadata is too large.
    pub async fn metadata(&mut self, piece: &[u8]) -> Result<(), String> {
        self.metadata_bytes += piece.len();
        if self.metadata_bytes > METADATA_BYTES_MAX {
            return Err(format!("the metadata has more than {METADATA_BYTES_MAX} bytes"));
        }
        for part in piece.chunks(PART_BYTES) {
            self.record(Kind::Metadata, part).await?;
        }
        Ok(())
    }

    /// Stores the rest. When this returns, the backup is durable and listed.
    ///
    /// # Errors
    /// The store failed, or there was no metadata.
    pub async fn finish(mut self) -> Result<Fingerprint, String> {
        if self.metadata_bytes == 0 {
            return Err("the full backup ended before its metadata".into());
        }
        let mut rest = self.packer.finish()?;
        self.stored.bytes += rest.len() as u64;
        self.digest.update(&rest);
        while rest.len() > PART_BYTES {
            self.upload.part(rest.split_to(PART_BYTES)).await?;
        }
        let object = Object::parse(&self.stored.name, self.stored.bytes);
        let object = object.expect("the name was checked at the beginning");
        let digest = self.digest.finish().as_ref().try_into().expect("it is a SHA-256");
        if object.is_encrypted() {
            digests::put(&self.store, &object, &digest).await?;
        }
        self.upload.finish(rest).await?;
        Ok(Fingerprint { object, digest: Some(digest) })
    }

    async fn record(&mut self, kind: Kind, body: &[u8]) -> Result<(), String> {
        self.records += 1;
        if self.records > FULL_RECORDS_MAX {
            return Err(format!("the full backup has more than {FULL_RECORDS_MAX} chunks"));
        }
        self.packer.encoder.record(kind, &[body]).map_err(cannot_pack)?;
        while let Some(part) = self.packer.packed.take_part() {
            self.stored.bytes += part.len() as u64;
            self.digest.update(&part);
            self.upload.part(part).await?;
        }
        Ok(())
    }
}

impl SegmentWriter {
    /// Starts the segment of the entries after `after`.
    ///
    /// # Errors
    /// Compression or encryption could not be set up.
    pub fn new(after: &Position, recipients: &Recipients) -> Result<SegmentWriter, String> {
        Ok(SegmentWriter {
            packer: Packer::begin(Kind::Log, after, recipients)?,
            after: *after,
            end: *after,
            last_index: after.index,
            is_encrypted: !recipients.is_empty(),
        })
    }

    /// Adds the next entries, if any, and the position after the last entry, if it is known.
    ///
    /// # Errors
    /// An entry or the position is out of order, or the segment has become too large.
    pub fn append(&mut self, entries: &[Entry], upto: Option<&Position>) -> Result<(), String> {
        for entry in entries {
            if self.last_index.checked_add(1) != Some(entry.index) {
                return Err(format!("entry {} follows entry {}", entry.index, self.last_index));
            }
            self.packer.encoder.entry(entry).map_err(cannot_pack)?;
            self.last_index = entry.index;
        }
        if let Some(upto) = upto {
            if (upto.cluster_id, upto.index) != (self.after.cluster_id, self.last_index) {
                return Err(format!(
                    "position {} of cluster {:x} follows entry {} of cluster {:x}",
                    upto.index, upto.cluster_id, self.last_index, self.after.cluster_id
                ));
            }
            if upto.index > self.end.index {
                self.packer.encoder.position(Kind::Position, upto).map_err(cannot_pack)?;
                self.end = *upto;
            }
        }
        match self.bytes() {
            ..=SEGMENT_BYTES_MAX => Ok(()),
            _ => Err(format!("a log segment has more than {SEGMENT_BYTES_MAX} bytes")),
        }
    }

    /// True if it has no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.last_index == self.after.index
    }

    /// The size before compression.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.packer.encoder.bytes()
    }

    /// Ends the segment.
    ///
    /// # Errors
    /// The segment is empty, or no position follows its last entry.
    pub fn seal(self) -> Result<SealedSegment, String> {
        if self.is_empty() || self.end.index != self.last_index {
            return Err("a log segment must end with an entry and its position".into());
        }
        let end = self.end;
        let name =
            checked_name(end, Some(Start::of(&self.after)), Lineage::default(), self.is_encrypted)?;
        Ok(SealedSegment { name, data: self.packer.finish()?, end })
    }
}

impl SealedSegment {
    /// The position after its last entry.
    #[must_use]
    pub fn end(&self) -> Position {
        self.end
    }
}

impl Packer {
    fn begin(kind: Kind, position: &Position, recipients: &Recipients) -> Result<Packer, String> {
        let packed = Packed::default();
        let cipher = match recipients.encryptor()? {
            Some(age) => Cipher::Age(age.wrap_output(packed.clone()).map_err(cannot_pack)?),
            None => Cipher::Plain(packed.clone()),
        };
        let mut compressor = zstd::Encoder::new(cipher, ZSTD_LEVEL).map_err(cannot_pack)?;
        // Our SHA-256 covers the same bytes, but `zstd --test` can verify only zstd's own checksum.
        compressor.include_checksum(true).map_err(cannot_pack)?;
        let encoder = Encoder::begin(compressor, kind, position).map_err(cannot_pack)?;
        Ok(Packer { encoder, packed })
    }

    /// Ends all layers, and returns the bytes that were not taken yet.
    fn finish(self) -> Result<Bytes, String> {
        let cipher = self.encoder.finish().and_then(zstd::Encoder::finish).map_err(cannot_pack)?;
        if let Cipher::Age(writer) = cipher {
            writer.finish().map_err(cannot_pack)?;
        }
        Ok(self.packed.lock().split().freeze())
    }
}

impl Write for Cipher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Cipher::Plain(out) => out.write(bytes),
            Cipher::Age(out) => out.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Packed {
    fn take_part(&self) -> Option<Bytes> {
        let mut buffer = self.lock();
        (buffer.len() > PART_BYTES).then(|| buffer.split_to(PART_BYTES).freeze())
    }

    fn lock(&self) -> MutexGuard<'_, BytesMut> {
        self.0.lock().expect("nothing panics while it holds the buffer")
    }
}

impl Write for Packed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Builds an object's name, and checks that it can be parsed again. An object whose name the
/// catalog cannot read would be stored and never found.
fn checked_name(
    end: Position,
    after: Option<Start>,
    lineage: Lineage,
    is_encrypted: bool,
) -> Result<String, String> {
    let object = Object { name: String::new(), bytes: 0, end, after, lineage };
    let name = object.name_in(Format::Two, is_encrypted);
    match Object::parse(&name, 0) {
        Some(_) => Ok(name),
        None => Err(format!("the positions of {name} are invalid")),
    }
}

fn cannot_pack(error: io::Error) -> String {
    format!("cannot pack a backup: {error}")
}
