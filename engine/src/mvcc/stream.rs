//! Export and import of the store as a stream of chunks, for checkpoints.
//!
//! Creating the cursor fixes the stream's revision and compacted revision. The stream contains the
//! versions that survive that compaction, then all events up to that revision. Writes may continue
//! during an export, but until the stream ends, no later compaction may remove versions. The caller
//! pauses removal ([`Mvcc::pause_removal`]) or pins the compacted revision.

use std::sync::Arc;

use crate::Revision;
use crate::limits::{CHECKPOINT_EXPORT_BYTES, COUNTER_MAX, EXPORT_SCAN_VERSIONS_MAX};

use super::Mvcc;
use super::bases::{BaseName, Stored};
use super::format::{
    CHUNK_HEADER_BYTES, ChunkHeader, RECORD_HEADER_BYTES, Record, RecordBase, RecordValue,
    chunk_reader, finish_chunk, mark_shared, put_record, record_bytes, start_chunk, take_header,
    take_record,
};
use super::load::LoadedBases;
use super::view::{EventRef, Kind};

/// How an export writes the values that share a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportForm {
    /// In full, for a reader that knows no patches.
    Whole,
    /// As they are stored, with each base once.
    Patched,
}

/// The bases that a stream holds so far.
#[derive(Clone, Debug, Default)]
struct ExportedBases {
    /// For each base id, the base that had it and its number in the stream.
    by_id: Vec<(BaseName, u32)>,
    count: u32,
}

impl ExportedBases {
    fn find(&self, name: BaseName) -> RecordBase<()> {
        let known = self.by_id.get(name.id as usize).filter(|(known, _)| *known == name);
        known.map_or(RecordBase::New(()), |(_, number)| RecordBase::Known(*number))
    }

    fn add(&mut self, name: BaseName) {
        let index = name.id as usize;
        self.by_id.resize(self.by_id.len().max(index + 1), Default::default());
        self.by_id[index] = (name, self.count);
        self.count += 1;
    }
}

/// The position of an export in progress.
#[derive(Clone, Debug)]
pub struct ExportCursor {
    revision: Revision,
    compacted: Revision,
    next: (Revision, u32),
    first: bool,
    ended: bool,
    form: ExportForm,
    bases: ExportedBases,
    /// Blocks the rebase until the stream ends.
    rebase_block: Option<Arc<()>>,
}

impl ExportCursor {
    /// Starts an export of the store at its current revision.
    #[must_use]
    pub fn new(mvcc: &Mvcc, form: ExportForm) -> ExportCursor {
        ExportCursor {
            revision: mvcc.revision(),
            compacted: mvcc.compacted(),
            next: (Revision(0), 0),
            first: true,
            ended: false,
            form,
            bases: ExportedBases::default(),
            rebase_block: (form == ExportForm::Patched).then(|| mvcc.rebase.exports.clone()),
        }
    }

    /// The store's revision when the export started. The stream contains nothing newer.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Whether the whole stream has been read.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended
    }
}

impl Mvcc {
    /// Returns the next chunk of the stream, or `None` after the last. An empty store has one
    /// chunk.
    ///
    /// A chunk has at most `max_bytes`, unless a single record is larger. The work per call is
    /// bounded, so a chunk can be short or empty where most records are already compacted.
    #[must_use]
    pub fn export(&self, cursor: &mut ExportCursor, max_bytes: usize) -> Option<Vec<u8>> {
        if cursor.ended {
            return None;
        }
        let mut chunk = start_chunk(cursor.first, cursor.revision, cursor.compacted);
        chunk.reserve_exact(max_bytes.min(CHECKPOINT_EXPORT_BYTES).saturating_sub(chunk.len()));
        let (mut records, form, mut bases) = (0, cursor.form, std::mem::take(&mut cursor.bases));
        self.export_step(cursor, |event| {
            let name = match (form, self.log.stored(event.record)) {
                (ExportForm::Patched, Stored::Shared { base, .. }) => {
                    Some(self.log.bases.name(*base))
                }
                _ => None,
            };
            let base = name.map(|name| bases.find(name));
            let fits = records == 0 || chunk.len() + record_bytes(event, base) <= max_bytes;
            if fits {
                put_record(&mut chunk, event, base);
                records += 1;
                if let (Some(name), Some(RecordBase::New(()))) = (name, base) {
                    bases.add(name);
                }
            }
            fits
        });
        cursor.bases = bases;
        let shares = form == ExportForm::Patched && self.whole_below_bytes() == 0;
        if shares && !self.boundaries.permissions.is_empty() {
            mark_shared(&mut chunk);
        }
        assert!(chunk.len() >= CHUNK_HEADER_BYTES);
        finish_chunk(&mut chunk, records, cursor.ended);
        Some(chunk)
    }

    /// Offers the next records of the stream to `take`, until it returns false or a bounded number
    /// has been scanned. The record that it declines is the first of the next step.
    pub fn export_step(
        &self,
        cursor: &mut ExportCursor,
        mut take: impl FnMut(&EventRef<'_>) -> bool,
    ) {
        assert!(!self.is_unloaded, "an export of a store without its keys");
        assert!(!cursor.ended, "a step after the end of the stream");
        cursor.first = false;
        let (revision, compacted) = (cursor.revision, cursor.compacted);
        let events = self.events_prefetched(cursor.next).take_while(|event| event.main <= revision);
        for (scanned, event) in events.enumerate() {
            if scanned == EXPORT_SCAN_VERSIONS_MAX
                || (self.is_kept(&event, compacted) && !take(&event))
            {
                let sub = u32::try_from(event.sub).expect("sub revisions are stored as u32");
                cursor.next = (event.main, sub);
                return;
            }
        }
        (cursor.ended, cursor.rebase_block) = (true, None);
    }
}

/// A decoded chunk whose records are not yet validated. Decoding does not need the store, so it can
/// run on another thread.
#[derive(Debug)]
pub struct Chunk {
    header: ChunkHeader,
    records: Vec<Record>,
}

impl Chunk {
    /// Decodes a chunk, copying its keys and values.
    ///
    /// # Errors
    /// A message that describes the corruption.
    pub fn read(chunk: &[u8]) -> Result<Chunk, String> {
        let mut reader = chunk_reader(chunk);
        let header = take_header(&mut reader)?;
        let count = usize::try_from(header.records).unwrap_or(usize::MAX);
        let mut records =
            Vec::with_capacity(count.min(reader.remaining().len() / RECORD_HEADER_BYTES));
        for _ in 0..header.records {
            records.push(take_record(&mut reader)?);
        }
        let rest = reader.remaining();
        if !rest.is_empty() {
            return Err(format!("{} trailing bytes after the last record of a chunk", rest.len()));
        }
        Ok(Chunk { header, records })
    }

    /// Makes each value or base that `other` also has at the same revision share the memory of
    /// `other`. A store that is built beside `other` then takes memory only for what differs.
    pub fn share_values_with(&mut self, other: &Mvcc) {
        for record in self.records.iter_mut().filter(|it| it.main <= other.revision) {
            let (RecordValue::Whole(own) | RecordValue::Shared(RecordBase::New(own), _)) =
                &mut record.value
            else {
                continue;
            };
            let same = other.events_at((record.main, record.sub)).next().map(|it| it.value.bytes);
            if let Some(same) = same.filter(|same| **same == *own) {
                own.clone_from(same);
            }
        }
    }
}

/// Builds a store from the chunks of an export. The input is untrusted: any inconsistency is
/// reported as an error, after which the importer must be discarded.
#[derive(Debug, Default)]
pub struct Importer {
    mvcc: Mvcc,
    bases: LoadedBases,
    pinned: Option<(Revision, Revision)>,
    last_revision: Option<(Revision, u32)>,
    ended: bool,
}

impl Importer {
    /// Creates an importer that expects the first chunk of a stream.
    #[must_use]
    pub fn new() -> Importer {
        Importer::default()
    }

    /// Gives up on the stream.
    pub(crate) fn discard(self) -> super::Discarded {
        self.mvcc.into()
    }

    /// Like [`Importer::new`], for a store that shares no values. It builds the stream's patches
    /// into whole values until the store has `bytes_max`, and keeps the others.
    #[must_use]
    pub fn without_sharing(bytes_max: u64) -> Importer {
        let mut importer = Importer::default();
        importer.mvcc.set_sharing(false);
        importer.bases.whole_below_bytes = bytes_max;
        importer
    }

    /// Decodes, validates and imports the next chunk.
    ///
    /// # Errors
    /// A message that describes the corruption.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), String> {
        self.feed_decoded(Chunk::read(chunk)?)
    }

    /// Like [`Importer::feed`], for a chunk that is already decoded.
    ///
    /// # Errors
    /// A message that describes the corruption.
    pub fn feed_decoded(&mut self, chunk: Chunk) -> Result<(), String> {
        self.check_chunk_header(&chunk.header)?;
        let whole_below_bytes = self.mvcc.whole_below_bytes();
        if chunk.header.is_shared {
            // Make no new patches. The writer may have left values whole because they lie across a
            // boundary between permissions, and the boundaries are unknown here.
            self.mvcc.set_sharing(false);
        }
        for record in chunk.records {
            self.import_record(record)?;
        }
        self.mvcc.share_from(whole_below_bytes);
        self.ended = chunk.header.last;
        Ok(())
    }

    /// The stored size of what has been imported so far.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.mvcc.stored_bytes()
    }

    /// Ends the import and returns the store.
    ///
    /// # Errors
    /// The last chunk was never fed.
    pub fn finish(mut self) -> Result<Mvcc, String> {
        if !self.ended {
            return Err("checkpoint stream without its last chunk".into());
        }
        self.mvcc.jumped_to = self.mvcc.revision;
        Ok(self.mvcc)
    }

    fn check_chunk_header(&mut self, header: &ChunkHeader) -> Result<(), String> {
        if self.ended {
            return Err("chunk after the last chunk".into());
        }
        if header.first != self.pinned.is_none() {
            return Err("first chunk of a checkpoint stream missing or repeated".into());
        }
        let pinned = (header.revision, header.compacted);
        check_revisions(header.revision, header.compacted)?;
        if *self.pinned.get_or_insert(pinned) != pinned {
            return Err("chunk belongs to another checkpoint stream".into());
        }
        if header.first {
            self.mvcc.load_revisions(header.revision, header.compacted);
        }
        Ok(())
    }

    fn import_record(&mut self, record: Record) -> Result<(), String> {
        let position = (record.main, record.sub);
        let invalid = |what: &str| Err(format!("record ({}, {}): {what}", position.0, position.1));
        let (revision, compacted) = self.pinned.expect("the chunk header was checked first");
        check_record(&record, revision, self.last_revision).or_else(invalid)?;
        if record.main < compacted && record.kind == Kind::Delete {
            return invalid("tombstone below the compacted revision");
        }
        let admit = |record: &Record, last| check_follows(record, compacted, last).map(|()| true);
        self.mvcc.load(record, &mut self.bases, admit).or_else(invalid)?;
        self.last_revision = Some(position);
        Ok(())
    }
}

/// Checks the current and the compacted revision of a store that is being loaded.
pub(super) fn check_revisions(revision: Revision, compacted: Revision) -> Result<(), String> {
    if revision < Revision::FIRST
        || compacted < Revision::NEVER
        || compacted > revision
        || revision.0.cast_unsigned() > COUNTER_MAX
    {
        return Err(format!("invalid stream revisions: current {revision}, compacted {compacted}"));
    }
    Ok(())
}

/// Checks the fields of `record`, and that it lies after `last` in a store at `revision`.
pub(super) fn check_record(
    record: &Record,
    revision: Revision,
    last: Option<(Revision, u32)>,
) -> Result<(), &'static str> {
    if record.main <= Revision::FIRST || record.main > revision {
        return Err("revision outside the stream");
    }
    if record.sub == u32::MAX || last.is_some_and(|at| at >= (record.main, record.sub)) {
        return Err("out of order");
    }
    if record.key.is_empty() {
        return Err("empty key");
    }
    if record.version.cast_unsigned() > COUNTER_MAX {
        return Err("version out of range");
    }
    let is_valid = match record.kind {
        Kind::Put => record.version > 0 && record.create.0 > 0 && record.create <= record.main,
        Kind::Delete => {
            record.version == 0
                && record.create.0 == 0
                && record.lease.0 == 0
                && matches!(&record.value, RecordValue::Whole(value) if value.is_empty())
        }
    };
    if is_valid { Ok(()) } else { Err("fields are invalid for the record kind") }
}

/// Checks that `record` is a valid successor of `last`, the (kind, create revision, version) of the
/// key's previous record in the stream.
pub(super) fn check_follows(
    record: &Record,
    compacted: Revision,
    last: Option<(Kind, Revision, i64)>,
) -> Result<(), &'static str> {
    if record.main <= compacted {
        return if last.is_none() {
            Ok(())
        } else {
            Err("more than one compacted version of the key")
        };
    }
    match (record.kind, last) {
        (Kind::Put, Some((Kind::Put, create, version))) => {
            let follows = record.create == create && version.checked_add(1) == Some(record.version);
            if follows { Ok(()) } else { Err("does not follow the previous version") }
        }
        (Kind::Put, _) => {
            let first = record.create == record.main && record.version == 1;
            if first { Ok(()) } else { Err("new key with wrong version or create revision") }
        }
        (Kind::Delete, Some((Kind::Put, ..))) => Ok(()),
        (Kind::Delete, _) => Err("tombstone for a key that is not live"),
    }
}
