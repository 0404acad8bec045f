//! Software prefetch for long scans.
//!
//! Adjacent keys were written at different times, and adjacent records belong to different keys. A
//! scan therefore chases pointers from key to record to value, with a cache miss at each step. The
//! CPU can overlap about a dozen misses if the loads are independent, so scans load a batch of keys
//! one stage at a time:
//!
//! ```text
//! one by one   key ~~~ record ~~~ value ~~~ key ~~~ record ~~~ value ~~~ key ~~~ …
//! batched      key ~~~ record ~~~ value ~~~
//!              key ~~~ record ~~~ value ~~~    (~~~ is a cache miss)
//!              key ~~~ record ~~~ value ~~~
//! ```
//! A prefetch here is an ordinary load whose result is discarded. It never changes a scan's result.

use smallvec::SmallVec;

use super::Mvcc;
use super::keys::KeyId;
use super::revision_log::{Cursor, NO_RECORD, RecordId};
use super::tree::{Position, Walk};
use super::view::{EventRef, Values};
use crate::Revision;
use crate::limits::CHAIN_INDEX_SPACING;

/// Items prefetched per batch: roughly the number of cache misses a core can have in flight.
pub(super) const PREFETCH_BATCH: usize = 16;

type RecordBatch = SmallVec<RecordId, PREFETCH_BATCH>;

/// A tree walk that prefetches the versions that its keys had at a revision. The batch size doubles
/// from 1 up to [`PREFETCH_BATCH`], so that a short read prefetches little more than it returns.
#[derive(Debug)]
pub(super) struct PrefetchingWalk<'a> {
    mvcc: &'a Mvcc,
    walk: Walk<'a>,
    at: Revision,
    values: Values,
    /// The current batch: `count` keys are prefetched, and `consumed` of them have been returned.
    keys: [KeyId; PREFETCH_BATCH],
    count: usize,
    consumed: usize,
}

impl<'a> PrefetchingWalk<'a> {
    /// Wraps `walk`. `values` selects whether values are prefetched too.
    pub(super) fn new(
        mvcc: &'a Mvcc,
        walk: Walk<'a>,
        at: Revision,
        values: Values,
    ) -> PrefetchingWalk<'a> {
        PrefetchingWalk { mvcc, walk, at, values, keys: [0; PREFETCH_BATCH], count: 0, consumed: 0 }
    }

    fn refill(&mut self) {
        let batch = (2 * self.count).clamp(1, PREFETCH_BATCH);
        (self.count, self.consumed) = (0, 0);
        for (key, (id, _)) in self.keys[..batch].iter_mut().zip(&mut self.walk) {
            *key = id;
            self.count += 1;
        }
        if self.count > 1 {
            let records = prefetch_at(self.mvcc, self.keys[..self.count].iter().copied(), self.at);
            self.mvcc.log.prefetch(&self.mvcc.keys, &records, self.values);
        }
    }
}

impl Iterator for PrefetchingWalk<'_> {
    type Item = KeyId;

    fn next(&mut self) -> Option<KeyId> {
        if self.consumed == self.count {
            self.refill();
        }
        let id = *self.keys[..self.count].get(self.consumed)?;
        self.consumed += 1;
        Some(id)
    }
}

/// Walks the version chains of a batch of keys side by side, towards revision `at`. Returns the
/// records reached. Long chains are left to the search, which has an index for them.
pub(super) fn prefetch_at(
    mvcc: &Mvcc,
    keys: impl Iterator<Item = KeyId>,
    at: Revision,
) -> RecordBatch {
    let mut records: RecordBatch = keys.map(|id| mvcc.keys.get(id).head).collect();
    let rounds = if at < mvcc.written { CHAIN_INDEX_SPACING } else { 0 };
    for _ in 0..rounds {
        let mut has_moved = false;
        for id in records.iter_mut().filter(|id| **id != NO_RECORD) {
            let is_newer = mvcc.log.main(*id) > at;
            *id = std::hint::select_unpredictable(is_newer, mvcc.log.prev(*id), *id);
            has_moved |= is_newer;
        }
        if !has_moved {
            break;
        }
    }
    records.retain(|id| *id != NO_RECORD);
    records
}

impl Mvcc {
    /// Prefetches the newest version of each key.
    pub(super) fn prefetch_newest(&self, keys: &[KeyId], values: Values) {
        let newest = prefetch_at(self, keys.iter().copied(), self.written);
        self.log.prefetch(&self.keys, &newest, values);
    }

    /// Prefetches the newest versions of `count` keys on each side of `position`.
    pub(super) fn prefetch_around(&self, position: &Position, count: usize) {
        let keys = self.tree.around(position, count).map(|(_, id)| id);
        self.prefetch_newest(&SmallVec::<_, PREFETCH_BATCH>::from_iter(keys), Values::Full);
    }

    /// Like [`Mvcc::events_at`], with prefetching, for long scans of the revision log.
    pub(super) fn events_prefetched(
        &self,
        from: (Revision, u32),
    ) -> impl Iterator<Item = EventRef<'_>> {
        let mut ids = self.log.iter_from(from.0, from.1);
        let mut prefetched = RecordBatch::new().into_iter();
        let next = move || {
            prefetched.next().or_else(|| {
                let batch: RecordBatch = ids.by_ref().take(PREFETCH_BATCH).collect();
                self.log.prefetch(&self.keys, &batch, Values::Full);
                prefetched = batch.into_iter();
                prefetched.next()
            })
        };
        std::iter::from_fn(next).map(|id| self.event(id))
    }

    /// Prefetches the next batch of records for the compaction sweep, and the predecessors that the
    /// sweep will remove. Returns the number of records in the batch.
    pub(super) fn prefetch_sweep(&self, cursor: Cursor) -> usize {
        let next: RecordBatch = self.log.iter_at(cursor).take(PREFETCH_BATCH).collect();
        self.log.prefetch(&self.keys, &next, Values::Full);
        let older = next.iter().map(|id| self.log.get(*id).prev).filter(|id| *id != NO_RECORD);
        // Prefetch their values too: the allocator writes to the start of a block that is freed.
        self.log.prefetch(&self.keys, &older.collect::<RecordBatch>(), Values::Full);
        next.len()
    }
}
