//! Looking ahead: what a long walk needs soon is asked of the memory together.
//!
//! Neighbours in key order were written at different times, and neighbours in time belong to
//! different keys: keys, records and values of a walk lie far apart, and each tells where the next
//! one is. A walk that takes one after the other waits several times for each; a processor waits
//! for a dozen at once as long as none depends on another:
//!
//! ```text
//! one by one   key ~~~ record ~~~ value ~~~ key ~~~ record ~~~ value ~~~ key ~~~ …
//! together     key ~~~ record ~~~ value ~~~
//!              key ~~~ record ~~~ value ~~~    and all of them are near
//!              key ~~~ record ~~~ value ~~~
//! ```
//! To read a byte is all it takes. Nothing here changes what a walk finds.

use smallvec::SmallVec;

use super::Mvcc;
use super::keys::KeyId;
use super::revision_log::{Cursor, NO_RECORD, RecordId};
use super::tree::Walk;
use super::view::{EventRef, Values};
use crate::Revision;

/// Neighbours that are asked for at once: about as many reads as a core has under way.
pub(super) const PREFETCH_BATCH: usize = 16;

type RecordBatch = SmallVec<[RecordId; PREFETCH_BATCH]>;

/// The keys of a walk, looked at ahead: one, two, four … so that a short read takes hardly more
/// than it hands out.
#[derive(Debug)]
pub(super) struct PrefetchingWalk<'a> {
    mvcc: &'a Mvcc,
    walk: Walk<'a>,
    values: Values,
    /// The first `count` of them were looked at together, and `given` of these handed out.
    keys: [KeyId; PREFETCH_BATCH],
    count: usize,
    consumed: usize,
}

impl<'a> PrefetchingWalk<'a> {
    /// `values` tells whether the newest values of the keys are read, too.
    pub(super) fn new(mvcc: &'a Mvcc, walk: Walk<'a>, values: Values) -> PrefetchingWalk<'a> {
        PrefetchingWalk { mvcc, walk, values, keys: [0; PREFETCH_BATCH], count: 0, consumed: 0 }
    }

    fn refill(&mut self) {
        let batch = (2 * self.count).clamp(1, PREFETCH_BATCH);
        (self.count, self.consumed) = (0, 0);
        for (key, (id, _)) in self.keys[..batch].iter_mut().zip(&mut self.walk) {
            *key = id;
            self.count += 1;
        }
        if self.count > 1 {
            self.mvcc.prefetch_newest(&self.keys[..self.count], self.values);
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

impl Mvcc {
    /// Brings near the newest versions of these keys.
    fn prefetch_newest(&self, keys: &[KeyId], values: Values) {
        let newest = keys.iter().map(|id| self.keys.get(*id).head);
        let newest: RecordBatch = newest.filter(|id| *id != NO_RECORD).collect();
        self.log.prefetch(&self.keys, &newest, values);
    }

    /// The changes from (main, sub) on, for a walk that goes far.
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

    /// Brings near the next records, whole, and what the removal of their predecessors changes. For
    /// how many records that is.
    pub(super) fn prefetch_sweep(&self, cursor: Cursor) -> usize {
        let next: RecordBatch = self.log.iter_at(cursor).take(PREFETCH_BATCH).collect();
        self.log.prefetch(&self.keys, &next, Values::Full);
        let older = next.iter().map(|id| self.log.get(*id).prev).filter(|id| *id != NO_RECORD);
        // Their values are freed, which the allocator notes in the first bytes of each.
        self.log.prefetch(&self.keys, &older.collect::<RecordBatch>(), Values::Full);
        next.len()
    }
}
