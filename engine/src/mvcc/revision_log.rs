//! The revision log: the records of all versions, ordered by (main, sub) and stored in chunks.
//!
//! A record's id encodes its location: chunk and slot. The records of one key form a doubly linked
//! *version chain*. The key table points to the newest record and `prev` leads to older ones. The
//! `next` links make it possible to move a record:
//!
//! ```text
//! key table      revision log
//! a ─ head ───► (9,0) put ──prev──► (7,1) tombstone ──prev──► (4,0) put
//!                         ◄──next──                 ◄──next──
//! ```
//!
//! Removing a record leaves a hole in its chunk. [`RevisionLog::repack_step`] later closes the
//! holes and merges adjacent chunks.
//!
//! Invariants, checked by [`RevisionLog::check`]:
//! - RL1: records, including holes, ascend by (main, sub) through the chunks listed in `order`.
//! - RL2: neighbours in a chain point to each other, and (main, sub) descends along `prev`.
//! - RL3: a chunk's `live` equals the number of its records that are not holes.
//! - RL4: each entry of the index over the chains (`chain.rs`) refers to an existing record.

use super::arena::Arena;
use super::bases::{Bases, Stored};
use super::chain::ChainIndex;
use super::keys::{KeyId, Keys};
use super::prefetch::PREFETCH_BATCH;
use super::value::ValueRef;
use super::view::{Kind, Values};
use crate::{LeaseId, Revision};

/// The id of a record: the chunk in the high bits, the slot in the low [`SLOT_BITS`].
pub(super) type RecordId = u32;

/// The null record id, which ends a version chain.
pub(super) const NO_RECORD: u32 = u32::MAX;
const NO_KEY: u32 = u32::MAX;
const NO_CHUNK: u32 = u32::MAX;

/// Log2 of the records per chunk. Small in tests, so that small logs have many chunks.
const SLOT_BITS: u32 = if cfg!(test) { 3 } else { 9 };
const CHUNK_RECORDS: usize = 1 << SLOT_BITS;

/// Cost model for repacking: dropping this many holes takes as long as moving one record.
const HOLES_PER_MOVE: usize = 32;

const CACHE_LINE_BYTES: usize = 64;
/// The cache lines of a value that are prefetched. The hardware prefetcher takes over after them.
const VALUE_PREFETCH_LINES: usize = 4;

/// `extra` of a put that created its key without a lease: `create` equals main, `version` is 1.
const EXTRA_CREATION: u32 = u32::MAX;
/// `extra` of a tombstone.
const EXTRA_TOMBSTONE: u32 = u32::MAX - 1;

/// The stored form of one version, 56 bytes.
#[derive(Debug)]
struct Record {
    value: Stored,
    /// The main revision, as an offset from the chunk's `base`.
    main: u32,
    sub: u32,
    key: KeyId,
    prev: RecordId,
    next: RecordId,
    /// An index into `extras`, or [`EXTRA_CREATION`] or [`EXTRA_TOMBSTONE`].
    extra: u32,
}

const _: () = assert!(size_of::<Record>() == 56);

impl Default for Record {
    /// A hole, which is recognized by `key == NO_KEY`.
    fn default() -> Record {
        Record {
            value: Stored::default(),
            main: 0,
            sub: 0,
            key: NO_KEY,
            prev: NO_RECORD,
            next: NO_RECORD,
            extra: EXTRA_TOMBSTONE,
        }
    }
}

/// Fields stored out of line, because tombstones and creations without a lease do not need them.
#[derive(Clone, Copy, Debug, Default)]
struct Extra {
    create: Revision,
    version: i64,
    lease: LeaseId,
}

#[derive(Debug, Default)]
struct Chunk {
    base: i64,
    records: Vec<Record>,
    live: usize,
}

/// A chunk's entry in `order`. Its (main, sub) is at or below the chunk's first record, and above
/// all records of earlier chunks.
#[derive(Clone, Copy, Debug)]
struct Span {
    main: i64,
    sub: u32,
    /// [`NO_CHUNK`] once repacking has freed the chunk. The span is dropped when the pass ends.
    chunk: u32,
    /// For a freed chunk: the index of the preceding span, which holds any records that were left.
    merged_into: Option<u32>,
}

/// The two links of a version chain: to the older and to the newer record.
#[derive(Clone, Copy)]
struct Links {
    prev: RecordId,
    next: RecordId,
}

/// A version to append.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) main: Revision,
    pub(super) sub: u32,
    pub(super) key: KeyId,
    pub(super) kind: Kind,
    pub(super) create: Revision,
    pub(super) version: i64,
    pub(super) lease: LeaseId,
    pub(super) value: Stored,
}

/// The decoded form of a record, borrowed from the revision log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Version<'a> {
    pub(super) main: Revision,
    pub(super) sub: u32,
    pub(super) key: KeyId,
    pub(super) kind: Kind,
    pub(super) create: Revision,
    pub(super) version: i64,
    pub(super) lease: LeaseId,
    pub(super) value: ValueRef<'a>,
    pub(super) prev: RecordId,
    pub(super) next: RecordId,
}

/// Main and sub revision. Unlike a [`RecordId`], this still identifies a record after it moves.
pub(super) type FullRevision = (Revision, u32);

/// A record's revision, and the id that it had, which spares a search unless it has moved.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bookmark {
    pub(super) revision: FullRevision,
    pub(super) id: RecordId,
}

/// The progress of a repacking pass: the next span to examine, and the last span that was kept.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RepackCursor {
    next: usize,
    last_kept: Option<usize>,
}

/// The revision log. `order` lists the chunks by ascending revision.
#[derive(Debug, Default)]
pub(super) struct RevisionLog {
    chunks: Arena<Chunk>,
    order: Vec<Span>,
    extras: Arena<Extra>,
    records: u64,
    /// The records removed since the last repacking pass.
    new_holes: usize,
    pub(super) bases: Bases,
    pub(super) chain_index: ChainIndex,
}

impl RevisionLog {
    /// Appends a version and links it as the head of its key's chain. If the superseded version was
    /// the last current one to use its base, returns the size of that base, and otherwise 0.
    pub(super) fn append(&mut self, keys: &mut Keys, entry: Entry) -> u64 {
        self.bases.hold(&entry.value);
        self.bases.hold_head(&entry.value);
        let extra = self.extra_of(&entry);
        let chunk_id = self.chunk_for(entry.main.0, entry.sub);
        let chunk = self.chunks.get_mut(chunk_id);
        let slot = u32::try_from(chunk.records.len()).expect("chunks are small");
        let id = chunk_id << SLOT_BITS | slot;
        let main = u32::try_from(entry.main.0 - chunk.base).expect("chunk_for checked the offset");
        let key = keys.get_mut(entry.key);
        let prev = std::mem::replace(&mut key.head, id);
        chunk.records.push(Record {
            value: entry.value,
            main,
            sub: entry.sub,
            key: entry.key,
            prev,
            next: NO_RECORD,
            extra,
        });
        chunk.live += 1;
        self.records += 1;
        if prev == NO_RECORD {
            return 0;
        }
        self.chain_index.add(entry.key, (entry.main, entry.sub));
        let superseded = self.record_mut(prev);
        superseded.next = id;
        superseded.value.base().map_or(0, |base| self.bases.release_head(base))
    }

    /// Prefetches these records with their keys, their successors and, if requested, their values.
    /// The loads within each loop are independent, so their cache misses overlap; see
    /// `prefetch.rs`.
    pub(super) fn prefetch(&self, keys: &Keys, ids: &[RecordId], values: Values) {
        let records = || ids.iter().map(|id| self.record(*id));
        let lines = if values == Values::Full { VALUE_PREFETCH_LINES } else { 0 };
        let mut sink = 0;
        for record in records() {
            sink ^= record.value.own_bytes().len() as u64 ^ u64::from(record.extra);
        }
        for record in records() {
            sink ^= u64::from(keys.get(record.key).head);
            if record.next != NO_RECORD {
                sink ^= u64::from(self.record(record.next).main);
            }
            if record.extra < EXTRA_TOMBSTONE {
                sink ^= self.extras.get(record.extra).version.cast_unsigned();
            }
            for line in record.value.own_bytes().chunks(CACHE_LINE_BYTES).take(lines) {
                sink ^= u64::from(line[0]);
            }
        }
        for record in records() {
            sink ^= u64::from(*keys.get(record.key).bytes.first().unwrap_or(&0));
        }
        std::hint::black_box(sink);
    }

    /// Returns only the main revision of a record, which is cheaper than [`RevisionLog::get`].
    pub(super) fn main(&self, id: RecordId) -> Revision {
        let chunk = self.chunks.get(id >> SLOT_BITS);
        Revision(chunk.base + i64::from(chunk.records[slot_of(id)].main))
    }

    /// Returns only the main and sub revision of a record.
    pub(super) fn revision(&self, id: RecordId) -> FullRevision {
        (self.main(id), self.record(id).sub)
    }

    /// Returns only the predecessor of a record in its chain.
    pub(super) fn prev(&self, id: RecordId) -> RecordId {
        self.record(id).prev
    }

    /// The size of a put's value, and of the bytes that only this record holds; `None` for a
    /// tombstone or [`NO_RECORD`].
    pub(super) fn value_bytes(&self, id: RecordId) -> Option<(usize, usize)> {
        let record = (id != NO_RECORD).then(|| self.record(id))?;
        let sizes = || (self.bases.view(&record.value).len(), record.value.own_bytes().len());
        (record.extra != EXTRA_TOMBSTONE).then(sizes)
    }

    /// How a record stores its value.
    pub(super) fn stored(&self, id: RecordId) -> &Stored {
        &self.record(id).value
    }

    /// Mutable access to a record's stored value, only for replacing its bytes with an identical
    /// copy.
    pub(super) fn stored_mut(&mut self, id: RecordId) -> &mut Stored {
        &mut self.record_mut(id).value
    }

    /// Returns only the value of a record, which is cheaper than [`RevisionLog::get`].
    pub(super) fn value(&self, id: RecordId) -> ValueRef<'_> {
        self.bases.view(self.stored(id))
    }

    /// The record itself if it is a put, or else the put that it has deleted, if that is left.
    pub(super) fn last_put(&self, id: RecordId) -> Option<RecordId> {
        let record = self.record(id);
        let put = if record.extra == EXTRA_TOMBSTONE { record.prev } else { id };
        (put != NO_RECORD).then_some(put)
    }

    /// Stores the same value in another way.
    pub(super) fn set_stored(&mut self, id: RecordId, value: Stored) {
        self.bases.hold(&value);
        if self.record(id).next == NO_RECORD {
            self.bases.hold_head(&value);
            if let Some(base) = self.stored(id).base() {
                self.bases.release_head(base);
            }
        }
        let old = std::mem::replace(&mut self.record_mut(id).value, value);
        self.bases.release(&old);
    }

    /// Decodes a record. Panics if `id` refers to a hole.
    pub(super) fn get(&self, id: RecordId) -> Version<'_> {
        let chunk = self.chunks.get(id >> SLOT_BITS);
        let record = &chunk.records[slot_of(id)];
        assert!(record.key != NO_KEY, "the record id refers to a hole");
        let main = Revision(chunk.base + i64::from(record.main));
        let (kind, extra) = match record.extra {
            EXTRA_CREATION => {
                (Kind::Put, Extra { create: main, version: 1, lease: LeaseId::default() })
            }
            EXTRA_TOMBSTONE => (Kind::Delete, Extra::default()),
            extra => (Kind::Put, *self.extras.get(extra)),
        };
        Version {
            main,
            sub: record.sub,
            key: record.key,
            kind,
            create: extra.create,
            version: extra.version,
            lease: extra.lease,
            value: self.bases.view(&record.value),
            prev: record.prev,
            next: record.next,
        }
    }

    /// Returns the version at (main, sub), if it still exists and belongs to `key`.
    pub(super) fn find(&self, at: FullRevision, key: KeyId) -> Option<Version<'_>> {
        Some(self.get(self.record_at(at)?)).filter(|version| version.key == key)
    }

    /// Returns the record at (main, sub), if it still exists.
    pub(super) fn record_at(&self, (main, sub): FullRevision) -> Option<RecordId> {
        let id = self.iter_from(main, sub).next()?;
        (self.revision(id) == (main, sub)).then_some(id)
    }

    /// Returns the record of a bookmark, if it still exists.
    pub(super) fn resolve(&self, Bookmark { revision, id }: Bookmark) -> Option<RecordId> {
        let record = self.chunks.get(id >> SLOT_BITS).records.get(slot_of(id));
        let is_there =
            record.is_some_and(|it| it.key != NO_KEY && (self.main(id), it.sub) == revision);
        if is_there { Some(id) } else { self.record_at(revision) }
    }

    /// Iterates over the record ids from (main, sub) on.
    pub(super) fn iter_from(&self, main: Revision, sub: u32) -> LogIter<'_> {
        self.iter_at(self.cursor(main, sub))
    }

    /// Iterates over the record ids from `cursor` on.
    pub(super) fn iter_at(&self, cursor: Cursor) -> LogIter<'_> {
        LogIter { log: self, cursor }
    }

    /// Returns a cursor at the first record at or after (main, sub). The cursor stays valid if
    /// records are removed, but not if they are moved.
    pub(super) fn cursor(&self, main: Revision, sub: u32) -> Cursor {
        let (span, slot) = self.position(main, sub);
        Cursor { span, slot }
    }

    /// Returns the record at the cursor, skipping holes, and advances the cursor past it.
    pub(super) fn step(&self, cursor: &mut Cursor) -> Option<RecordId> {
        loop {
            let span = self.order.get(cursor.span)?;
            let chunk = (span.chunk != NO_CHUNK).then(|| self.chunks.get(span.chunk));
            // Skip a chunk that has only holes in one step: there may be thousands of them.
            let chunk = chunk.filter(|chunk| chunk.live > 0);
            let Some(record) = chunk.and_then(|chunk| chunk.records.get(cursor.slot)) else {
                cursor.span += 1;
                cursor.slot = 0;
                continue;
            };
            let slot = u32::try_from(cursor.slot).expect("chunks are small");
            cursor.slot += 1;
            if record.key != NO_KEY {
                return Some(span.chunk << SLOT_BITS | slot);
            }
        }
    }

    /// An upper bound on the number of records at or after `main`, rounded up to whole chunks.
    pub(super) fn count_from(&self, main: Revision) -> usize {
        let (span, _) = self.position(main, 0);
        (self.order.len() - span) * CHUNK_RECORDS
    }

    /// The number of chunks that a repacking pass has visited, and the total number.
    pub(super) fn repack_progress(&self, repack: RepackCursor) -> (usize, usize) {
        (repack.next, self.order.len())
    }

    /// Unlinks a record from its chain, leaving a hole.
    pub(super) fn remove(&mut self, keys: &mut Keys, id: RecordId) {
        let Record { key, prev, next, .. } = *self.record(id);
        assert!(key != NO_KEY, "a record is removed once");
        self.chain_index.remove(key, self.revision(id));
        let neighbours = Links { prev, next };
        self.link(keys, key, neighbours, neighbours);
        let chunk = self.chunks.get_mut(id >> SLOT_BITS);
        let record = &mut chunk.records[slot_of(id)];
        record.key = NO_KEY;
        let value = std::mem::take(&mut record.value);
        let extra = record.extra;
        chunk.live -= 1;
        self.records -= 1;
        self.new_holes += 1;
        if extra != EXTRA_CREATION && extra != EXTRA_TOMBSTONE {
            self.extras.remove(extra);
        }
        self.bases.release(&value);
    }

    /// Repacks the next chunk: frees it if it is empty, merges it into the previous chunk if both
    /// fit, or else closes its holes if they make up a quarter of it. Record ids may change.
    ///
    /// Returns the cost in records moved, or `None` when the pass is complete.
    pub(super) fn repack_step(
        &mut self,
        keys: &mut Keys,
        repack: &mut RepackCursor,
    ) -> Option<usize> {
        // A pass visits every chunk, so it is skipped until there are as many new holes as chunks.
        if repack.next == 0 && self.new_holes < self.order.len() {
            return None;
        }
        // The last chunk is left alone, because appends still go there.
        if repack.next + 1 >= self.order.len() {
            self.order.retain(|span| span.chunk != NO_CHUNK);
            self.new_holes = 0;
            return None;
        }
        let index = repack.next;
        repack.next += 1;
        let chunk = self.order[index].chunk;
        if chunk == NO_CHUNK {
            return Some(0);
        }
        let contents = self.chunks.get(chunk);
        if contents.live == 0 {
            let holes = contents.records.len();
            self.chunks.remove(chunk);
            self.drop_span(index, repack.last_kept);
            return Some(holes / HOLES_PER_MOVE);
        }
        if let Some(kept) = repack.last_kept
            && self.can_merge(self.order[kept].chunk, chunk)
        {
            self.drop_span(index, repack.last_kept);
            return Some(self.merge(keys, self.order[kept].chunk, chunk));
        }
        repack.last_kept = Some(index);
        let sparse = contents.live * 4 <= contents.records.len() * 3;
        Some(if sparse { self.close_holes(keys, chunk) } else { 0 })
    }

    /// Frees about `count` records of a [`super::Discarded`] store. Returns false if none was left.
    pub(super) fn drop_some(&mut self, count: usize) -> bool {
        self.chunks.drop_last(count.div_ceil(CHUNK_RECORDS))
            || self.extras.drop_last(count)
            || self.bases.drop_some(count)
            || self.chain_index.drop_some(count)
    }

    /// Checks RL1 to RL4 and the bases.
    pub(super) fn check(&self, keys: &Keys) {
        let mut last = None;
        let mut records = 0;
        for span in &self.order {
            if span.chunk == NO_CHUNK {
                continue;
            }
            assert!(last < Some((span.main, span.sub)), "RL1 spans");
            let chunk = self.chunks.get(span.chunk);
            let mut live = 0;
            for (slot, record) in chunk.records.iter().enumerate() {
                let at = (chunk.base + i64::from(record.main), record.sub);
                assert!(at >= (span.main, span.sub), "RL1 span above its record");
                assert!(last < Some(at), "RL1 records");
                last = Some(at);
                if record.key != NO_KEY {
                    live += 1;
                    let slot = u32::try_from(slot).expect("chunks are small");
                    self.check_links(keys, span.chunk << SLOT_BITS | slot);
                }
            }
            assert_eq!(live, chunk.live, "RL3");
            records += live as u64;
        }
        assert_eq!(records, self.records);
        self.chain_index.check(self);
        self.bases.check(
            self.iter_from(Revision(0), 0)
                .map(|id| (self.stored(id), self.record(id).next == NO_RECORD)),
        );
    }

    fn check_links(&self, keys: &Keys, id: RecordId) {
        let version = self.get(id);
        if version.prev != NO_RECORD {
            let prev = self.get(version.prev);
            assert_eq!(prev.next, id, "RL2 prev");
            assert_eq!(prev.key, version.key, "RL2 key");
            assert!((prev.main, prev.sub) < (version.main, version.sub), "RL2 order");
        }
        if version.next == NO_RECORD {
            assert_eq!(keys.get(version.key).head, id, "RL2 head");
        } else {
            assert_eq!(self.get(version.next).prev, id, "RL2 next");
        }
    }

    /// Returns the span and slot of the first record at or after (main, sub), or of the end of the
    /// log. The slot may be one past the span's last record.
    fn position(&self, main: Revision, sub: u32) -> (usize, usize) {
        let after = self.order.partition_point(|span| (span.main, span.sub) <= (main.0, sub));
        let Some(mut span) = after.checked_sub(1) else { return (0, 0) };
        if self.order[span].chunk == NO_CHUNK {
            let Some(kept) = self.order[span].merged_into else { return (span, 0) };
            span = kept as usize;
        }
        let chunk = self.chunks.get(self.order[span].chunk);
        let slot = chunk.records.partition_point(|record| {
            (chunk.base + i64::from(record.main), record.sub) < (main.0, sub)
        });
        (span, slot)
    }

    /// Returns the chunk to append to. Starts a new one if the last chunk is full, or if `main` is
    /// too far from its base for a `u32` offset.
    fn chunk_for(&mut self, main: i64, sub: u32) -> u32 {
        if let Some(span) = self.order.last() {
            let chunk = self.chunks.get(span.chunk);
            if chunk.records.len() < CHUNK_RECORDS && u32::try_from(main - chunk.base).is_ok() {
                return span.chunk;
            }
        }
        let records = Vec::with_capacity(CHUNK_RECORDS);
        let chunk = self.chunks.insert(Chunk { base: main, records, live: 0 });
        assert!(chunk < NO_CHUNK >> SLOT_BITS, "out of record ids");
        self.order.push(Span { main, sub, chunk, merged_into: None });
        chunk
    }

    fn extra_of(&mut self, entry: &Entry) -> u32 {
        if entry.kind == Kind::Delete {
            return EXTRA_TOMBSTONE;
        }
        let Entry { main, create, version, lease, .. } = *entry;
        if create == main && version == 1 && lease.0 == 0 {
            return EXTRA_CREATION;
        }
        let extra = self.extras.insert(Extra { create, version, lease });
        assert!(extra < EXTRA_TOMBSTONE, "out of indexes for extras");
        extra
    }

    /// Updates the chain around a record that is removed or moved. The older neighbour `prev` gets
    /// `new.next`; the newer neighbour `next`, or else the key's head, gets `new.prev`.
    fn link(&mut self, keys: &mut Keys, key: KeyId, neighbours: Links, new: Links) {
        let Links { prev, next } = neighbours;
        if prev != NO_RECORD {
            self.record_mut(prev).next = new.next;
        }
        if next == NO_RECORD {
            keys.get_mut(key).head = new.prev;
        } else {
            self.record_mut(next).prev = new.prev;
        }
    }

    fn drop_span(&mut self, index: usize, kept: Option<usize>) {
        let span = &mut self.order[index];
        span.chunk = NO_CHUNK;
        span.merged_into = kept.map(|kept| u32::try_from(kept).expect("fewer spans than chunks"));
    }

    fn can_merge(&self, left: u32, right: u32) -> bool {
        let (left, right) = (self.chunks.get(left), self.chunks.get(right));
        let reach = right.records.last().map_or(0, |record| i64::from(record.main));
        left.live + right.live <= CHUNK_RECORDS
            && u32::try_from(right.base + reach - left.base).is_ok()
    }

    /// Moves the records of chunk `right` to the end of chunk `left`. Returns the number moved.
    fn merge(&mut self, keys: &mut Keys, left: u32, right: u32) -> usize {
        let mut moved = 0;
        let (base, live) = (self.chunks.get(right).base, self.chunks.get(right).live);
        if self.chunks.get(left).records.len() + live > CHUNK_RECORDS {
            moved += self.close_holes(keys, left);
        }
        let target = self.chunks.get_mut(left);
        target.records.reserve_exact(live);
        let shift = base - target.base;
        for slot in 0..self.chunks.get(right).records.len() {
            self.prefetch_links(keys, right, slot);
            // Move and relink one record at a time, so that all links stay valid even if a
            // neighbour in the chain is in the same chunk.
            let mut record = std::mem::take(&mut self.chunks.get_mut(right).records[slot]);
            if record.key == NO_KEY {
                continue;
            }
            let target = self.chunks.get_mut(left);
            record.main = u32::try_from(shift + i64::from(record.main))
                .expect("can_merge checked the offset");
            let slot = u32::try_from(target.records.len()).expect("chunks are small");
            target.records.push(record);
            target.live += 1;
            self.relink(keys, left << SLOT_BITS | slot);
            moved += 1;
        }
        self.chunks.remove(right);
        moved
    }

    /// Moves a chunk's records over its holes and shrinks it. Returns the number of records moved.
    fn close_holes(&mut self, keys: &mut Keys, chunk: u32) -> usize {
        let mut filled = 0;
        let mut moved = 0;
        for slot in 0..self.chunks.get(chunk).records.len() {
            self.prefetch_links(keys, chunk, slot);
            // Move and relink one record at a time, for the same reason as in `merge`.
            let records = &mut self.chunks.get_mut(chunk).records;
            if records[slot].key == NO_KEY {
                continue;
            }
            records.swap(filled, slot);
            if filled != slot {
                let filled = u32::try_from(filled).expect("chunks are small");
                self.relink(keys, chunk << SLOT_BITS | filled);
                moved += 1;
            }
            filled += 1;
        }
        let contents = self.chunks.get_mut(chunk);
        assert_eq!(filled, contents.live, "RL3");
        contents.records.truncate(filled);
        contents.records.shrink_to_fit();
        moved
    }

    /// At the start of each batch of slots, prefetches the links that point to the batch's records,
    /// because moving the records will update them.
    fn prefetch_links(&self, keys: &Keys, chunk: u32, slot: usize) {
        if !slot.is_multiple_of(PREFETCH_BATCH) {
            return;
        }
        let records = self.chunks.get(chunk).records[slot..].iter().take(PREFETCH_BATCH);
        let mut sink = 0;
        for record in records.filter(|record| record.key != NO_KEY) {
            sink ^= match record.next {
                NO_RECORD => keys.get(record.key).head,
                next => self.record(next).prev,
            };
            if record.prev != NO_RECORD {
                sink ^= self.record(record.prev).next;
            }
        }
        std::hint::black_box(sink);
    }

    /// Points the chain neighbours of a moved record at its new id.
    fn relink(&mut self, keys: &mut Keys, id: RecordId) {
        let Record { key, prev, next, .. } = *self.record_mut(id);
        self.link(keys, key, Links { prev, next }, Links { prev: id, next: id });
    }

    fn record(&self, id: RecordId) -> &Record {
        &self.chunks.get(id >> SLOT_BITS).records[slot_of(id)]
    }

    fn record_mut(&mut self, id: RecordId) -> &mut Record {
        &mut self.chunks.get_mut(id >> SLOT_BITS).records[slot_of(id)]
    }
}

/// A position in the revision log. Repacking invalidates it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    span: usize,
    slot: usize,
}

impl Cursor {
    /// The number of chunks between `earlier` and this position.
    pub(super) fn chunks_since(self, earlier: Cursor) -> usize {
        self.span.saturating_sub(earlier.span)
    }
}

/// Iterates over record ids in (main, sub) order.
#[derive(Clone, Debug)]
pub(super) struct LogIter<'a> {
    log: &'a RevisionLog,
    cursor: Cursor,
}

impl Iterator for LogIter<'_> {
    type Item = RecordId;

    fn next(&mut self) -> Option<RecordId> {
        self.log.step(&mut self.cursor)
    }
}

fn slot_of(id: RecordId) -> usize {
    id as usize % CHUNK_RECORDS
}
