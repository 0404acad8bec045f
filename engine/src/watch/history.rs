//! Reads events from the revision log, for a watcher that has fallen behind its group's ring.
//!
//! ```text
//! small revisions       ──► encoded into one batch, up to the byte limit of the pull
//! an oversized revision ──► `StreamedEvents`, read from the store while the response is sent
//! ```
//! Streaming keeps a single copy of a large event, even if thousands of slow clients wait for it.

use std::cell::Cell;
use std::ops::{ControlFlow, Range};
use std::rc::Rc;

use ringbolt_proto::mvccpb::Event;

use super::batch::{BatchBuilder, BatchLength};
use super::encode::Change;
use super::gaps::Search;
use super::group::Group;
use super::{Batch, Spec};
use crate::limits::{
    WATCH_GAP_CHANGES_MIN, WATCH_HISTORY_EVENTS_MAX, WATCH_HISTORY_SCAN_MAX,
    WATCH_HISTORY_WORK_BYTES,
};
use crate::mvcc::{Deferred, EventRef, Mvcc, RangeEvents};
use crate::types::Revision;

/// The result of reading history for one watcher.
pub(super) enum PastEvents {
    Nothing,
    /// The encoded events of one or more whole revisions.
    Encoded(Batch),
    /// A revision that is too large to buffer, or to scan in one step. It may turn out to have no
    /// event for this watcher.
    Streamed(Revision),
}

impl PastEvents {
    /// The cost of encoding the events, in changes scanned.
    pub(super) fn work(&self) -> usize {
        match self {
            PastEvents::Nothing => 0,
            PastEvents::Encoded(batch) => batch.size() / WATCH_HISTORY_WORK_BYTES,
            PastEvents::Streamed(_) => WATCH_HISTORY_SCAN_MAX,
        }
    }
}

/// Reads the events of `group` in `revisions`, with bounded work. Returns the revision at which the
/// next read must start, and the events found.
pub(super) fn read(
    group: &mut Group,
    mvcc: &Mvcc,
    compacted: Revision,
    search: &mut Search<'_>,
    Range { start, end: until }: Range<Revision>,
    bytes_max: usize,
) -> (Revision, PastEvents) {
    let from = search.skip(start).unwrap_or(start).min(until);
    // Another watcher's gaps lead from event to event at less cost than a lookup.
    let is_known = search.is_before_gap(from);
    let debt = group.scan_debt;
    let indexed = if is_known { None } else { group.look_up(from..until, mvcc) };
    let (cost, is_indexed) = (group.scan_debt - debt, indexed.is_some());
    search.keeps_all =
        indexed.as_ref().is_some_and(|events| cost > WATCH_GAP_CHANGES_MIN * events.keys_count());
    let source = Source { mvcc, compacted, revisions: from..until, indexed };
    let (reached, found) = encode(&group.spec, source, search, bytes_max);
    let skipped = if is_indexed { changes_in(from..reached, mvcc) } else { 0 };
    group.scan_debt = group.scan_debt.saturating_sub(skipped.max(search.scanned));
    search.scanned += cost;
    (reached, found)
}

/// About how many changes there are in `revisions`.
pub(super) fn changes_in(revisions: Range<Revision>, mvcc: &Mvcc) -> usize {
    let changes_from = |revision: Revision| mvcc.changes_since(Revision(revision.0 - 1));
    changes_from(revisions.start).saturating_sub(changes_from(revisions.end))
}

/// The part of history that one read covers.
struct Source<'a> {
    mvcc: &'a Mvcc,
    compacted: Revision,
    revisions: Range<Revision>,
    /// The changes to the watched range. Without them, all changes of the revision log are read.
    indexed: Option<RangeEvents<'a>>,
}

/// Filters and encodes the changes of `source`. Returns the same as [`read`].
fn encode(
    spec: &Spec,
    source: Source<'_>,
    search: &mut Search<'_>,
    bytes_max: usize,
) -> (Revision, PastEvents) {
    let Source { mvcc, compacted, revisions: Range { start: from, end: until }, mut indexed } =
        source;
    let (mut batch, mut last) = (BatchBuilder::default(), from);
    // The batch's length and last revision before the revision `last` was added.
    let mut before = (BatchLength::default(), from);
    let (mut reached, mut revision, mut is_streamed) = (until, from, false);
    let (mut events, mut scanned_in_revision) = (mvcc.events(from), 0);
    while let Some(event) = indexed.as_mut().map_or_else(|| events.next(), Iterator::next)
        && event.main < until
    {
        if let Some(end) = search.skip(event.main) {
            (events, indexed) = (mvcc.events(end), None);
            continue;
        }
        let is_new_revision = event.main != std::mem::replace(&mut revision, event.main);
        scanned_in_revision = if is_new_revision { 0 } else { scanned_in_revision + 1 };
        let is_long = scanned_in_revision == WATCH_HISTORY_SCAN_MAX && !is_streamed;
        let is_wanted = spec.matches(&event);
        let is_full = is_streamed
            || batch.size() >= bytes_max
            || batch.length().events >= WATCH_HISTORY_EVENTS_MAX;
        // When the batch is full, scan on to the next matching event and resume there. A compaction
        // of the revisions in between then does not cancel the watcher.
        let is_next = is_wanted && event.main != last;
        let is_spent = (is_new_revision && search.scanned >= WATCH_HISTORY_SCAN_MAX)
            || (is_streamed && scanned_in_revision == WATCH_HISTORY_SCAN_MAX);
        if (is_full && is_next) || is_spent {
            reached = event.main;
            break;
        }
        search.scanned += 1;
        if !is_wanted && !is_long {
            continue;
        }
        search.end_gap(event.main);
        if event.main != last {
            before = (batch.length(), last);
            last = event.main;
        }
        let change = Change::of(&event, spec.prev_kv, mvcc, compacted);
        if is_long || batch.size() + change.field_bytes() > bytes_max {
            is_streamed = before.0.events == 0;
            if is_streamed {
                // Skip the remainder of the revision, which may have a million more events.
                (events, indexed) = (mvcc.events(last.next()), None);
                continue;
            }
            // Take this revision out of the batch again. The next read will stream it on its own.
            (reached, last) = (event.main, before.1);
            batch.truncate(before.0);
            break;
        }
        batch.push(&change);
    }
    search.end_gap(reached);
    let found = match (is_streamed, batch.size() == 0) {
        (true, _) => PastEvents::Streamed(last),
        (false, true) => PastEvents::Nothing,
        (false, false) => PastEvents::Encoded(batch.finish(last)),
    };
    (reached, found)
}

/// The number and the encoded size of a sequence of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventsSize {
    /// The number of events.
    pub events: usize,
    /// The total size of the events, encoded as `WatchResponse.events` fields.
    pub bytes: usize,
}

/// The progress of a size measurement, which [`StreamedEvents::measure_step`] advances.
#[derive(Debug)]
pub struct SizeCursor {
    /// The events counted so far.
    pub size: EventsSize,
    /// The sub revision of the first event counted.
    first: u32,
    /// The sub revision at which the measurement continues.
    sub: u32,
}

/// The sub revisions `first..end`, which hold all events of a group in one long revision. Without
/// it, each watcher of a few of a million deleted keys would scan them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub revision: Revision,
    pub first: u32,
    pub end: u32,
    /// Where the search continues, if the bounds are not final.
    pub search_from: Option<u32>,
}

/// One watcher's events of one oversized revision, read from the store one at a time as they are
/// sent.
///
/// The caller must pin [`StreamedEvents::pin_revision`] until it has read the last event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamedEvents {
    spec: Spec,
    revision: Revision,
    /// The compacted revision at the time of the pull. It decides which `prev_kv` are sent.
    compacted: Revision,
    /// The sub revision at which reading continues.
    sub: u32,
    span: Option<Rc<Cell<Span>>>,
}

impl StreamedEvents {
    pub(super) fn new(
        spec: Spec,
        revision: Revision,
        compacted: Revision,
        span: Option<Rc<Cell<Span>>>,
    ) -> StreamedEvents {
        assert!(revision >= compacted, "{revision} is compacted and cannot be pinned");
        StreamedEvents { spec, revision, compacted, sub: 0, span }
    }

    /// The revision to pin: the one before the events, which holds their `prev_kv`, unless
    /// that is compacted.
    #[must_use]
    pub fn pin_revision(&self) -> Revision {
        Revision(self.revision.0 - 1).max(self.compacted)
    }

    /// Continues the search for the first and last matching event in the revision, so that the
    /// other steps scan only the changes between them. Watchers with the same key range and filters
    /// share the search. Returns true if more steps are needed.
    #[must_use]
    pub fn search_step(&self, mvcc: &Mvcc) -> bool {
        let Some(shared) = &self.span else { return false };
        let mut span = shared.get();
        let Some(from) = span.search_from else { return false };
        let mut changes = self.changes(from, mvcc);
        for event in changes.by_ref().take(WATCH_HISTORY_SCAN_MAX) {
            if self.spec.matches(&event) {
                let sub = sub_revision(&event);
                (span.first, span.end) = (if span.end == 0 { sub } else { span.first }, sub + 1);
            }
        }
        span.search_from = changes.next().map(|event| sub_revision(&event));
        shared.set(span);
        span.search_from.is_some()
    }

    /// Starts measuring how many of the remaining events fit into one message.
    #[must_use]
    pub fn measure(&self) -> SizeCursor {
        SizeCursor { size: EventsSize::default(), first: self.sub, sub: self.sub }
    }

    /// Skips to the first event that `measure` counted, to avoid rescanning the changes before it.
    pub fn seek_to_first(&mut self, measure: &SizeCursor) {
        self.sub = measure.first;
    }

    /// Continues the measurement for a few hundred microseconds.
    ///
    /// Returns `Break(true)` if the next event would bring the message to `bytes_max` or more, and
    /// `Break(false)` at the end of the revision. The first event is always counted.
    pub fn measure_step(
        &self,
        measure: &mut SizeCursor,
        mvcc: &Mvcc,
        bytes_max: usize,
    ) -> ControlFlow<bool> {
        for (scanned, event) in self.changes(measure.sub, mvcc).enumerate() {
            if scanned == WATCH_HISTORY_SCAN_MAX {
                measure.sub = sub_revision(&event);
                return ControlFlow::Continue(());
            }
            if !self.matches(&event, mvcc) {
                continue;
            }
            let EventsSize { events, bytes } = measure.size;
            let bytes = bytes + self.change(&event, mvcc).field_bytes();
            if events > 0 && bytes >= bytes_max {
                return ControlFlow::Break(true);
            }
            if events == 0 {
                measure.first = sub_revision(&event);
            }
            measure.size = EventsSize { events: events + 1, bytes };
        }
        ControlFlow::Break(false)
    }

    /// Returns the next event, however far away it is.
    pub fn next(&mut self, mvcc: &Mvcc) -> Option<Event> {
        let event = self.changes(self.sub, mvcc).find(|event| self.matches(event, mvcc))?;
        self.sub = sub_revision(&event) + 1;
        Some(self.change(&event, mvcc).message())
    }

    /// Passes the next events to `take` until that breaks, with no memory taken for large values.
    /// Each change that is read costs one of `scan_budget`, and the step also ends with that.
    pub fn read_step(
        &mut self,
        mvcc: &Mvcc,
        scan_budget: &mut usize,
        mut take: impl FnMut(Event, Deferred) -> ControlFlow<()>,
    ) {
        for event in self.changes(self.sub, mvcc).take(*scan_budget) {
            *scan_budget -= 1;
            self.sub = sub_revision(&event) + 1;
            if self.matches(&event, mvcc) {
                let mut deferred = Deferred::default();
                let change = self.change(&event, mvcc);
                if take(change.message_with(|it| deferred.key_value(it)), deferred).is_break() {
                    return;
                }
            }
        }
    }

    fn change<'a>(&self, event: &EventRef<'a>, mvcc: &'a Mvcc) -> Change<'a> {
        Change::of(event, self.spec.prev_kv, mvcc, self.compacted)
    }

    /// The changes of the revision from the sub revision `from` on, within the span if it is known.
    fn changes<'a>(
        &self,
        from: u32,
        mvcc: &'a Mvcc,
    ) -> impl Iterator<Item = EventRef<'a>> + use<'a> {
        let span = self.span.as_deref().map(Cell::get).filter(|span| span.search_from.is_none());
        let (first, end) = span.map_or((0, u32::MAX), |span| (span.first, span.end));
        let revision = self.revision;
        mvcc.events_at((revision, from.max(first)))
            .take_while(move |event| event.main == revision && sub_revision(event) < end)
    }

    /// Whether the watcher gets this event. Of two changes to a key in the compacted revision, the
    /// first may be removed at any time, so it is always left out.
    fn matches(&self, event: &EventRef<'_>, mvcc: &Mvcc) -> bool {
        self.spec.matches(event) && mvcc.is_kept(event, self.compacted)
    }
}

pub(super) fn sub_revision(event: &EventRef<'_>) -> u32 {
    u32::try_from(event.sub).expect("sub revisions are stored as u32")
}
