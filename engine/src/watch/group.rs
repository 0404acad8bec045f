//! The watchers with one range and one set of filters, and their ring of recent events.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use smallvec::SmallVec;

use super::batch::BatchBuilder;
use super::history::{Span, changes_in, sub_revision};
use super::{Batch, Spec, WatcherKey};
use crate::limits::{WATCH_HISTORY_SCAN_MAX, WATCH_RANGE_SCAN_KEYS_MAX, WATCH_RANGE_SCAN_KEYS_MIN};
use crate::mvcc::{EventRef, Mvcc, RangeEvents};
use crate::types::Revision;

pub(super) struct Group {
    pub spec: Spec,
    /// Unlike the group's key in the hub, this is never reused.
    pub serial: u64,
    /// The watchers that are not dirty. A publish visits only these, so a stalled watcher costs it
    /// nothing.
    pub idle: SmallVec<WatcherKey, 2>,
    /// The number of dirty watchers.
    pub dirty: usize,
    pub ring: VecDeque<Rc<Batch>>,
    pub ring_from: Revision,
    pub ring_bytes: usize,
    /// The revision that is being published and its events, once it has more than one.
    pub open_batch: Option<Box<(Revision, BatchBuilder)>>,
    /// The revision of the first event for which the idle watchers have yet to be woken.
    pub touched: Option<Revision>,
    /// The range of sub revisions that holds the group's events, in the last revision with very
    /// many changes that was published or read.
    pub span: Option<Rc<Cell<Span>>>,
    /// The cost of the last [`Group::look_up`] that history reads have not yet amortized. The
    /// lookup is not repeated until this reaches zero.
    pub scan_debt: usize,
}

impl Group {
    /// Creates a group without watchers, whose ring begins at `ring_from`.
    pub(super) fn new(spec: Spec, serial: u64, ring_from: Revision) -> Group {
        Group {
            spec,
            serial,
            idle: SmallVec::new(),
            dirty: 0,
            ring: VecDeque::new(),
            ring_from,
            ring_bytes: 0,
            open_batch: None,
            touched: None,
            span: None,
            scan_debt: 0,
        }
    }

    /// Notes a possible event at `revision`. The first one adds the group's key `id` to `queue`.
    pub(super) fn touch(&mut self, id: usize, revision: Revision, queue: &mut VecDeque<usize>) {
        if self.touched.is_none() {
            self.touched = Some(revision);
            queue.push_back(id);
        }
    }

    /// Extends `span` to an event that is being published, if that lies far into a long revision.
    /// Must be called before [`Group::touch`] for the event.
    pub(super) fn extend_span(&mut self, event: &EventRef<'_>) {
        let (revision, sub) = (event.main, sub_revision(event));
        if (sub as usize) < WATCH_HISTORY_SCAN_MAX {
            return;
        }
        if let Some(span) = self.span.as_ref().filter(|span| span.get().revision == revision) {
            return span.update(|span| Span { end: sub + 1, ..span });
        }
        let first = if self.touched.is_some() { 0 } else { sub };
        let span = Span { revision, first, end: sub + 1, search_from: None };
        self.span = Some(Rc::new(Cell::new(span)));
    }

    /// The bounds of the group's events within `revision`, which all its readers share. `None` if
    /// the revision is short, or if `span` is in use for a revision that is being published.
    pub(super) fn span_of(
        &mut self,
        revision: Revision,
        published: Revision,
        mvcc: &Mvcc,
    ) -> Option<Rc<Cell<Span>>> {
        let known = self.span.as_ref().map(|span| span.get().revision);
        if known != Some(revision) {
            let far = mvcc.events_at((revision, super::to_u32(WATCH_HISTORY_SCAN_MAX))).next();
            if known > Some(published) || far?.main != revision {
                return None;
            }
            let span = Span { revision, first: 0, end: 0, search_from: Some(0) };
            self.span = Some(Rc::new(Cell::new(span)));
        }
        self.span.clone()
    }

    /// Adds a batch of one event to the batch of its revision, and returns the bytes added to the
    /// ring. The only event of a revision stays shared with other groups.
    pub(super) fn add(&mut self, event: &Rc<Batch>) -> usize {
        if let Some(first) = self.ring.pop_back_if(|newest| newest.last == event.last) {
            let mut builder = BatchBuilder::default();
            builder.append(&first);
            self.open_batch = Some(Box::new((event.last, builder)));
        }
        let bytes = match self.open_batch.as_deref_mut() {
            Some((revision, builder)) if *revision == event.last => {
                builder.append(event);
                builder.close_full_block();
                event.events_held_bytes()
            }
            _ => {
                self.seal();
                self.ring.push_back(event.clone());
                event.held_bytes()
            }
        };
        self.ring_bytes += bytes;
        bytes
    }

    /// The size of the open batch.
    pub(super) fn open_bytes(&self) -> usize {
        self.open_batch.as_ref().map_or(0, |open| open.1.size())
    }

    /// Moves the open batch, whose revision is complete, into the ring.
    pub(super) fn seal(&mut self) {
        if let Some((revision, builder)) = self.open_batch.take().map(|open| *open) {
            self.ring.push_back(Rc::new(builder.finish(revision)));
        }
    }

    /// Empties the ring and skips the remaining events up to `last`. Returns the bytes freed.
    ///
    /// This bounds memory during a publish. Each group concatenates its own copy of a revision's
    /// events, so thousands of ranges over the same keys could otherwise take gigabytes.
    pub(super) fn discard_ring(&mut self, last: Revision) -> usize {
        self.ring = VecDeque::new();
        self.open_batch = None;
        self.ring_from = last.next();
        std::mem::take(&mut self.ring_bytes)
    }

    /// Drops the oldest batch of the ring, and returns the bytes freed.
    pub(super) fn drop_oldest(&mut self) -> usize {
        let old = self.ring.pop_front().expect("the ring is not empty");
        if self.ring.capacity() > 4 * (self.ring.len() + 1) {
            // Shrink the ring, because the budget counts only the batches, not the empty slots.
            self.ring.shrink_to(2 * self.ring.len());
        }
        self.ring_bytes -= old.held_bytes();
        self.ring_from = old.last.next();
        old.held_bytes()
    }

    /// Looks up the group's events in `revisions` in the key index, unless reading the revision log
    /// is cheaper. Adds the keys and versions examined to `scan_debt`.
    ///
    /// Most ranges are quiet, and a client that reconnects resumes all its watchers at once. Each
    /// would scan the changes to all keys. The lookup avoids that, and is abandoned if it costs
    /// more than half of the changes that it could skip.
    pub(super) fn look_up<'a>(
        &mut self,
        revisions: Range<Revision>,
        mvcc: &'a Mvcc,
    ) -> Option<RangeEvents<'a>> {
        let from = revisions.start;
        // A slow watcher of a busy range needs no lookup, and its very next change matches.
        let is_next = || mvcc.events(from).next().is_some_and(|event| self.spec.matches(&event));
        if self.scan_debt > 0 || revisions.is_empty() || is_next() {
            return None;
        }
        let scan_max = (changes_in(revisions, mvcc) / 2)
            .clamp(WATCH_RANGE_SCAN_KEYS_MIN, WATCH_RANGE_SCAN_KEYS_MAX);
        let mut left = scan_max;
        let events = RangeEvents::find(mvcc, &self.spec.range, from, &mut left);
        self.scan_debt = scan_max - left;
        events
    }

    /// The index in the ring of the first batch at or after revision `next`.
    fn ring_index(&self, next: Revision) -> usize {
        // Most watchers need only the newest batch, or none. That avoids the cache misses of a
        // binary search.
        let newest = self.ring.iter().rev().take(2);
        let wanted = newest.take_while(|batch| batch.last >= next).count();
        if wanted < 2 {
            return self.ring.len() - wanted;
        }
        self.ring.partition_point(|batch| batch.last < next)
    }

    /// The revision of the first batch at or after `next`, which must not be below `ring_from`. A
    /// watcher that resumes there is not affected by a compaction of the revisions in between.
    pub(super) fn first_unread(&self, next: Revision) -> Option<Revision> {
        self.ring.get(self.ring_index(next)).map(|unread| unread.last)
    }

    /// Concatenates the batches of `revisions`, up to `bytes_max` but at least one. Returns `None`
    /// if there are none.
    pub(super) fn read_ring(
        &self,
        revisions: Range<Revision>,
        bytes_max: usize,
    ) -> Option<Rc<Batch>> {
        let first = self.ring_index(revisions.start);
        let mut size = 0;
        let fitting = self.ring.range(first..).take_while(|batch| {
            size += batch.size();
            size <= bytes_max && batch.last < revisions.end
        });
        let end = first + fitting.count();
        if end <= first + 1 {
            return self.ring.get(first).filter(|batch| batch.last < revisions.end).cloned();
        }
        let mut joined = BatchBuilder::default();
        joined.reserve(self.ring.range(first..end).map(Rc::as_ref));
        self.ring.range(first..end).for_each(|batch| joined.append(batch));
        Some(Rc::new(joined.finish(self.ring[end - 1].last)))
    }
}
